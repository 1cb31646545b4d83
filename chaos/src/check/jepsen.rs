//! Turns the events of a Jepsen history into a recording, by pairing each invocation with its
//! completion. The operations are those of a register (`:read`, `:write`, `:cas`), or those of
//! Porcupine's key/value store (`:get`, `:put`, `:append`).

use std::collections::BTreeMap;

use checker::{Answer, Call, Op, Recording};
use clojure_reader::edn::Edn;

use crate::report::records::FaultSpan;

/// The time that is assumed to have passed since the previous event, if an event has no `:time`.
const STEP_NS: u64 = 1_000_000;
/// The maximum number of characters of a message, which may quote a long value.
const MESSAGE_LEN_MAX: usize = 200;

/// An invocation or a completion. A field that the event lacks is nil.
pub(super) struct Event<'t> {
    /// A part of the history's text that begins in the event's first line.
    pub(super) place: &'t str,
    pub(super) process: Edn<'t>,
    /// The field `:type`.
    pub(super) kind: Edn<'t>,
    /// The field `:f`.
    pub(super) function: Edn<'t>,
    pub(super) key: Edn<'t>,
    pub(super) value: Edn<'t>,
    pub(super) time_ns: Option<i64>,
}

impl Event<'_> {
    pub(super) fn is_nemesis(&self) -> bool {
        word(&self.process) == "nemesis"
    }

    /// Returns whether the value has the form `[key value]` of a test with independent keys. A read
    /// has it even before it returns.
    fn has_independent_key(&self) -> bool {
        let Some((key, value)) = as_pair(&self.value) else { return false };
        match (word(&self.kind), word(&self.function)) {
            ("invoke", "read") => *value == Edn::Nil,
            (_, "cas") => *key != Edn::Nil && as_pair(key).is_none() && as_pair(value).is_some(),
            _ => false,
        }
    }
}

/// The reason why a history is refused.
pub(super) struct Mistake<'t> {
    /// A part of the history's text that begins in the line of the mistake.
    pub(super) place: &'t str,
    pub(super) why: String,
}

impl Mistake<'_> {
    /// Returns the message, with the number of the line in the history `text`.
    pub(super) fn describe(&self, text: &str) -> String {
        let offset = self.place.as_ptr().addr() - text.as_ptr().addr();
        let line = text[..offset].matches('\n').count() + 1;
        let more = if self.why.chars().count() > MESSAGE_LEN_MAX { "..." } else { "" };
        format!("line {line}: {:.MESSAGE_LEN_MAX$}{more}", self.why)
    }
}

/// Returns the operations of the clients, and the faults of the nemesis.
///
/// # Errors
///
/// An event is malformed or does not match its invocation.
pub(super) fn pair_up<'t>(
    events: &[Event<'t>],
) -> Result<(Recording, Vec<FaultSpan>), Mistake<'t>> {
    let has_keys = events.iter().any(Event::has_independent_key);
    let mut reader = Reader { has_keys, ..Reader::default() };
    for event in events {
        reader.add(event).map_err(|why| Mistake { place: event.place, why })?;
    }
    for (invocation, op) in reader.pending.into_values() {
        let pushed = reader.recording.push(op);
        pushed.map_err(|error| Mistake { place: invocation.place, why: error.to_string() })?;
    }
    Ok((reader.recording, reader.faults))
}

#[derive(Default)]
struct Reader<'e, 't> {
    /// Whether the history is of a test with independent keys.
    has_keys: bool,
    now_ns: u64,
    /// The operation that each process has invoked but not completed.
    pending: BTreeMap<String, (&'e Event<'t>, Op)>,
    recording: Recording,
    faults: Vec<FaultSpan>,
    /// The index in `faults` of each fault that has not ended, by its name.
    active: BTreeMap<&'e str, usize>,
}

impl<'e, 't> Reader<'e, 't> {
    fn add(&mut self, event: &'e Event<'t>) -> Result<(), String> {
        // The order of the events counts, as in Jepsen, even where their times disagree.
        self.now_ns = match event.time_ns {
            Some(time) => u64::try_from(time).unwrap_or(0).max(self.now_ns + 1),
            None => self.now_ns + STEP_NS,
        };
        if event.is_nemesis() {
            self.nemesis(word(&event.function));
            return Ok(());
        }
        let process = text(&event.process).ok_or("an event must be a map with :process")?;
        let kind = word(&event.kind);
        if !["invoke", "ok", "fail", "info"].contains(&kind) {
            return Err(":type must be :invoke, :ok, :fail or :info".into());
        }
        if kind == "invoke" {
            let op = Op::new(process.as_str(), self.call(event)?, self.now_ns);
            return match self.pending.insert(process, (event, op)) {
                Some((_, op)) => Err(format!("process {} has an open :invoke", op.client)),
                None => Ok(()),
            };
        }
        let (invocation, op) = self
            .pending
            .remove(&process)
            .ok_or_else(|| format!("process {process} has no :invoke before this"))?;
        if event.function != invocation.function || !self.completes(event, &op.call) {
            return Err(format!(
                "the :f, key or written value differs from the :invoke of process {process}"
            ));
        }
        let op = match (kind, &op.call) {
            ("ok", Call::Get { .. }) => op.ok(self.now_ns, Answer::Value(self.found(event)?)),
            ("ok", Call::Cas { .. }) => op.ok(self.now_ns, Answer::Flag(true)),
            ("ok", _) => op.ok(self.now_ns, Answer::Done),
            ("fail", _) => op.fail(self.now_ns),
            _ => op,
        };
        self.recording.push(op).map_err(|error| error.to_string())
    }

    /// Returns whether `event` has the key and the written value of `call`. A completion that is
    /// not `:ok` may have nil or a reason, such as `:timed-out`, in place of its value.
    fn completes(&self, event: &Event<'_>, call: &Call) -> bool {
        let is_reason =
            |value: &Edn<'_>| word(&event.kind) != "ok" && matches!(value, Edn::Nil | Edn::Key(_));
        self.call(event).is_ok_and(|completed| completed == *call)
            || is_reason(&event.value)
            || self
                .operand(event)
                .is_ok_and(|(key, value)| call.key() == Some(&key[..]) && is_reason(value))
    }

    /// Returns the key and the value of an event.
    fn operand<'a>(&self, event: &'a Event<'a>) -> Result<(Vec<u8>, &'a Edn<'a>), String> {
        match &event.key {
            _ if self.has_keys => {
                pair(&event.value).map(|(key, value)| (key.to_string().into(), value))
            }
            Edn::Nil => Ok((b"register".into(), &event.value)),
            Edn::Str(key) => Ok((key.as_bytes().into(), &event.value)),
            key => Ok((key.to_string().into(), &event.value)),
        }
    }

    /// Returns the value that a read has found.
    fn found(&self, event: &Event<'_>) -> Result<Option<Vec<u8>>, String> {
        let (_, value) = self.operand(event)?;
        if word(&event.function) == "get" { string(value) } else { Ok(bytes(value)) }
    }

    fn call(&self, event: &Event<'_>) -> Result<Call, String> {
        let (key, value) = self.operand(event)?;
        let set = |key, value: Option<Vec<u8>>| match value {
            Some(value) => Call::Put { key, value },
            None => Call::Delete { key },
        };
        Ok(match word(&event.function) {
            "read" => Call::Get { key },
            "write" => set(key, bytes(value)),
            "cas" => {
                let (old, new) = pair(value)?;
                let value = bytes(new).ok_or("a :cas cannot write nil")?;
                Call::Cas { key, expect: bytes(old), value }
            }
            "get" | "put" | "append" if event.key == Edn::Nil => {
                return Err(format!("{} needs a :key", event.function));
            }
            "get" => Call::Get { key },
            "put" => set(key, string(value)?),
            "append" => match string(value)? {
                Some(value) => Call::Append { key, value },
                // Appending nothing must not create the key.
                None => Call::Transaction { checks: Vec::new(), writes: Vec::new() },
            },
            _ => {
                return Err(format!(
                    ":f is {}, but only :read, :write, :cas, :get, :put and :append can be checked",
                    event.function
                ));
            }
        })
    }

    /// Starts a fault, or ends all, for an action of Jepsen's nemesis. A nemesis logs each action
    /// twice, and by convention the name of an action tells whether it ends faults.
    fn nemesis(&mut self, action: &'e str) {
        if ["stop", "heal", "resume"].iter().any(|word| action.starts_with(word)) {
            for index in std::mem::take(&mut self.active).into_values() {
                self.faults[index].to_ns = self.now_ns;
            }
        } else if !self.active.contains_key(action) {
            self.active.insert(action, self.faults.len());
            self.faults.push(FaultSpan {
                name: action.into(),
                from_ns: self.now_ns,
                to_ns: u64::MAX,
                ..FaultSpan::default()
            });
        }
    }
}

/// Returns a keyword without its colon; empty if `value` is no keyword.
fn word<'a>(value: &'a Edn<'_>) -> &'a str {
    if let Edn::Key(word) = value { word } else { "" }
}

fn as_pair<'a>(value: &'a Edn<'a>) -> Option<(&'a Edn<'a>, &'a Edn<'a>)> {
    match value {
        Edn::Vector(items) | Edn::List(items) if items.len() == 2 => Some((&items[0], &items[1])),
        _ => None,
    }
}

fn pair<'a>(value: &'a Edn<'a>) -> Result<(&'a Edn<'a>, &'a Edn<'a>), String> {
    as_pair(value).ok_or_else(|| format!("expected a pair such as [1 2], found {value}"))
}

fn text(value: &Edn<'_>) -> Option<String> {
    (*value != Edn::Nil).then(|| value.to_string())
}

/// Returns a value of a register.
fn bytes(value: &Edn<'_>) -> Option<Vec<u8>> {
    text(value).map(String::into_bytes)
}

/// Returns a value of Porcupine's store, in which a missing key reads as the empty string.
fn string(value: &Edn<'_>) -> Result<Option<Vec<u8>>, String> {
    match value {
        Edn::Nil => Ok(None),
        Edn::Str(text) => Ok((!text.is_empty()).then(|| text.as_bytes().into())),
        _ => Err(format!("expected a string, found {value}")),
    }
}
