//! Reads Jepsen's EDN recordings of registers. Their events are maps with `:process`, `:type`,
//! `:f`, `:value` and, optionally, `:time`, one after the other or in a vector.

use std::collections::BTreeMap;

use checker::{Answer, Call, Op, Recording};
use clojure_reader::edn::{self, Edn};

use crate::report::records::FaultSpan;

/// The time that is assumed to have passed since the previous event, if a Jepsen event has no
/// `:time`.
const STEP_NS: u64 = 1_000_000;

/// Returns whether a text that begins like this is EDN rather than JSON.
pub(super) fn is_edn(start: &[u8]) -> bool {
    let mut marks =
        start.iter().filter(|byte| !byte.is_ascii_whitespace() && !b"[({".contains(byte));
    matches!(marks.next(), Some(b':' | b'#' | b';'))
}

/// Parses an EDN recording, and adds the faults of Jepsen's nemesis to `faults`.
///
/// # Errors
///
/// An event is malformed or does not match its invocation. The message names the line.
pub(super) fn read(text: &str, faults: &mut Vec<FaultSpan>) -> Result<Recording, String> {
    let at = |rest: &str, why: String| {
        format!("line {}: {why}", text[..text.len() - rest.len()].matches('\n').count() + 1)
    };
    let mut rest = skip(text);
    let mut events = Vec::new();
    while !rest.is_empty() {
        let (event, after) =
            edn::read(rest).map_err(|error| at(rest, format!("not EDN: {:?}", error.code)))?;
        events.push((rest, event));
        rest = skip(after);
    }
    // With independent keys every value is `[key value]`, also that of a read that has not
    // returned.
    let has_keys = events.iter().any(|(_, event)| {
        match (word(event, "type"), word(event, "f"), pair(field(event, "value"))) {
            ("invoke", "read", Ok((_, value))) => *value == Edn::Nil,
            _ => false,
        }
    }) || events.iter().any(|(_, event)| {
        word(event, "f") == "cas"
            && pair(field(event, "value")).is_ok_and(|(key, swap)| {
                *key != Edn::Nil && pair(key).is_err() && pair(swap).is_ok()
            })
    });
    let mut reader = Reader { has_keys, ..Reader::default() };
    for (place, event) in &events {
        reader.add(event, faults).map_err(|why| at(place, why))?;
    }
    for op in reader.pending.into_values() {
        reader.recording.push(op).map_err(|error| error.to_string())?;
    }
    Ok(reader.recording)
}

/// Skips blanks, comments, and the brackets around all events.
fn skip(mut text: &str) -> &str {
    loop {
        text = text.trim_start_matches(|it: char| it.is_whitespace() || ",[]()".contains(it));
        if !text.starts_with(';') {
            return text;
        }
        text = text.split_once('\n').map_or("", |(_, rest)| rest);
    }
}

/// Builds a recording by pairing each invocation with its completion.
#[derive(Default)]
struct Reader {
    has_keys: bool,
    now_ns: u64,
    /// The operation that each Jepsen process has invoked but not completed.
    pending: BTreeMap<String, Op>,
    recording: Recording,
}

impl Reader {
    fn add(&mut self, event: &Edn<'_>, faults: &mut Vec<FaultSpan>) -> Result<(), String> {
        // The order of the events counts, as in Jepsen, even where their times disagree.
        self.now_ns = match field(event, "time") {
            Edn::Int(time) => u64::try_from(*time).unwrap_or(0).max(self.now_ns + 1),
            _ => self.now_ns + STEP_NS,
        };
        if word(event, "process") == "nemesis" {
            self.nemesis(word(event, "f"), faults);
            return Ok(());
        }
        let process =
            text(field(event, "process")).ok_or("an event must be a map with :process")?;
        let kind = word(event, "type");
        if kind == "invoke" {
            let op = Op::new(process.as_str(), self.call(event)?, self.now_ns);
            let earlier = self.pending.insert(process, op);
            return earlier
                .map_or(Ok(()), |op| Err(format!("process {} has an open :invoke", op.client)));
        }
        let op = self
            .pending
            .remove(&process)
            .ok_or_else(|| format!("process {process} has no :invoke before this"))?;
        if !self.completes(event, &op.call) {
            return Err(format!(
                "the :f, key or written value differs from the :invoke of process {process}"
            ));
        }
        let op = match (kind, &op.call) {
            ("ok", Call::Get { .. }) => {
                op.ok(self.now_ns, Answer::Value(bytes(self.operand(event)?.1)))
            }
            ("ok", Call::Cas { .. }) => op.ok(self.now_ns, Answer::Flag(true)),
            ("ok", _) => op.ok(self.now_ns, Answer::Done),
            ("fail", _) => op.fail(self.now_ns),
            ("info", _) => op,
            _ => return Err(":type must be :invoke, :ok, :fail or :info".into()),
        };
        self.recording.push(op).map_err(|error| error.to_string())
    }

    /// Returns whether `event` is the completion of `call`. A completion that is not `:ok` may have
    /// nil or a reason, such as `:timed-out`, in place of its value.
    fn completes(&self, event: &Edn<'_>, call: &Call) -> bool {
        let function = match call {
            Call::Get { .. } => "read",
            Call::Cas { .. } => "cas",
            _ => "write",
        };
        let is_reason = |value: &Edn<'_>| {
            word(event, "type") != "ok" && matches!(value, Edn::Nil | Edn::Key(_))
        };
        word(event, "f") == function
            && (self.call(event).is_ok_and(|completed| completed == *call)
                || is_reason(field(event, "value"))
                || self
                    .operand(event)
                    .is_ok_and(|(key, value)| call.key() == Some(&key[..]) && is_reason(value)))
    }

    /// Returns the key and the value of an event.
    fn operand<'a>(&self, event: &'a Edn<'a>) -> Result<(Vec<u8>, &'a Edn<'a>), String> {
        let value = field(event, "value");
        if !self.has_keys {
            return Ok((b"register".into(), value));
        }
        pair(value).map(|(key, value)| (key.to_string().into(), value))
    }

    fn call(&self, event: &Edn<'_>) -> Result<Call, String> {
        let (key, value) = self.operand(event)?;
        Ok(match (word(event, "f"), bytes(value)) {
            ("read", _) => Call::Get { key },
            ("write", Some(value)) => Call::Put { key, value },
            ("write", None) => Call::Delete { key },
            ("cas", _) => {
                let (old, new) = pair(value)?;
                Call::Cas {
                    key,
                    expect: bytes(old),
                    value: bytes(new).ok_or("a :cas cannot write nil")?,
                }
            }
            _ => {
                return Err(format!(
                    ":f is {}, but a register has only :read, :write and :cas",
                    field(event, "f")
                ));
            }
        })
    }

    /// Starts or ends a fault in `faults` for an action of Jepsen's nemesis. A nemesis logs each
    /// action twice, and by convention the name of an action tells whether it ends faults.
    fn nemesis(&self, action: &str, faults: &mut Vec<FaultSpan>) {
        let mut active = faults.iter_mut().filter(|fault| fault.to_ns == u64::MAX);
        if ["stop", "heal", "resume"].iter().any(|word| action.starts_with(word)) {
            for fault in active {
                fault.to_ns = self.now_ns;
            }
        } else if !active.any(|fault| fault.name == action) {
            faults.push(FaultSpan {
                name: action.into(),
                from_ns: self.now_ns,
                to_ns: u64::MAX,
                ..FaultSpan::default()
            });
        }
    }
}

fn field<'a>(event: &'a Edn<'a>, name: &'static str) -> &'a Edn<'a> {
    static NIL: Edn<'static> = Edn::Nil;
    let event = if let Edn::Tagged(_, record) = event { record } else { event };
    let Edn::Map(fields) = event else { return &NIL };
    fields.get(&Edn::Key(name.into())).unwrap_or(&NIL)
}

/// Returns the keyword in a field, without its colon; empty if there is none.
fn word<'a>(event: &'a Edn<'a>, name: &'static str) -> &'a str {
    if let Edn::Key(word) = field(event, name) { word } else { "" }
}

fn pair<'a>(value: &'a Edn<'a>) -> Result<(&'a Edn<'a>, &'a Edn<'a>), String> {
    match value {
        Edn::Vector(items) | Edn::List(items) if items.len() == 2 => Ok((&items[0], &items[1])),
        _ => Err(format!("expected a pair such as [1 2], found {value}")),
    }
}

fn text(value: &Edn<'_>) -> Option<String> {
    (*value != Edn::Nil).then(|| value.to_string())
}

fn bytes(value: &Edn<'_>) -> Option<Vec<u8>> {
    text(value).map(String::into_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edn_completion_that_mismatches_its_invocation_is_refused_with_its_line() {
        for (completion, is_valid) in [
            (":ok :f :write :value [1 2]", true),
            (":info :f :write :value :timed-out", true),
            (":fail :f :write :value [1 nil]", true),
            (":ok :f :read :value [1 2]", false),
            (":ok :f :write :value [3 2]", false),
            (":ok :f :write :value [1 3]", false),
            (":fail :f :write :value [1 3]", false),
        ] {
            let lines = [
                "{:process 0 :type :invoke :f :read :value [1 nil]}",
                "{:process 1 :type :invoke :f :write :value [1 2]}",
                &format!("{{:process 1 :type {completion}}}"),
            ];
            let error = read(&lines.join("\n"), &mut Vec::new()).err();
            assert_eq!(error.is_none(), is_valid, "{completion}: {error:?}");
            assert!(error.is_none_or(|why| why.starts_with("line 3: the :f")), "{completion}");
        }
    }
}
