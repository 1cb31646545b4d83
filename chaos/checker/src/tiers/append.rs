//! Checks keys that are only appended to, with unique values: a read shows the whole order, so no
//! search is necessary.
//!
//! The longest read gives the order of the appends that it shows; every other read must show a
//! prefix of it. This gives every operation a position, and only the positions and the clock remain
//! to be compared. Appends that no read shows come after all reads.

use crate::model::{Action, Event, Key, Prepared};
use crate::recording::Call;
use crate::tiers::order::{self, Ranked};
use crate::verdict::{Anomaly, Explanation, Violation, show, show_value};
use crate::{Judged, Refused};

/// The operation that wrote a value, or tried to.
#[derive(Clone, Copy)]
pub(crate) enum Writer {
    /// The index of an event that happened or may have happened.
    Event(usize),
    /// The index in the recording of an operation that was refused.
    Refused(usize),
}

/// A dictionary of the values (words) written to one key, which splits the result of a read into
/// the writes that made it.
pub(crate) struct Words {
    /// The words with their writers, sorted by bytes. Each word is reversed if `backwards` is set.
    words: Vec<(Vec<u8>, Writer)>,
    /// Whether values are split from the end, because some words are prefixes of others, and none
    /// is a suffix.
    backwards: bool,
}

impl Words {
    /// Builds the dictionary. Returns `None` if splitting could be ambiguous from both ends.
    pub(crate) fn new(mut words: Vec<(Vec<u8>, Writer)>) -> Option<Words> {
        for backwards in [false, true] {
            if backwards {
                for (word, _) in &mut words {
                    word.reverse();
                }
            }
            words.sort_by(|a, b| a.0.cmp(&b.0));
            // In byte order, a word that is a prefix of others is directly followed by one of them.
            if words.windows(2).all(|pair| !pair[1].0.starts_with(&pair[0].0)) {
                return Some(Words { words, backwards });
            }
        }
        None
    }

    /// Splits `value` into words, and returns the writer and length of each. Returns `None` if it
    /// contains bytes that are no known word.
    pub(crate) fn split(&self, value: &[u8]) -> Option<Vec<(Writer, usize)>> {
        let mut value = value.to_vec();
        if self.backwards {
            value.reverse();
        }
        let mut found = Vec::new();
        let mut rest = &value[..];
        while !rest.is_empty() {
            let (word, by) = self.words
                [..self.words.partition_point(|(word, _)| word.as_slice() <= rest)]
                .last()?;
            rest = rest.strip_prefix(word.as_slice())?;
            found.push((*by, word.len()));
        }
        if self.backwards {
            found.reverse();
        }
        Some(found)
    }
}

/// The input of the check of one append-only key: its events, and the recording that they are from.
struct Case<'a, 'r> {
    prepared: &'a Prepared<'r>,
    key: Key,
    events: &'a [Event<'r>],
}

/// Decides whether a key is linearizable, provided that it has only reads and appends of
/// distinguishable values. Any other key is `Undecided`.
pub(crate) fn judge(
    prepared: &Prepared<'_>,
    key: Key,
    events: &[Event<'_>],
    refused: &[Refused<'_>],
) -> Judged {
    let mut words = Vec::new();
    let mut longest: Option<usize> = None;
    for (index, event) in events.iter().enumerate() {
        match event.action {
            Action::Append { value, .. } if !value.is_empty() => {
                words.push((value.to_vec(), Writer::Event(index)))
            }
            Action::Read { found, .. } if found != Some(b"") => {
                if longest.is_none_or(|longest| len(&events[longest]) < len(event)) {
                    longest = Some(index);
                }
            }
            _ => return Judged::Undecided,
        }
    }
    for (id, write) in refused {
        match write {
            Call::Append { value, .. } if !value.is_empty() => {
                words.push((value.clone(), Writer::Refused(*id)))
            }
            _ => {}
        }
    }
    let Some(words) = Words::new(words) else { return Judged::Undecided };
    match (Case { prepared, key, events }).judge(&words, longest) {
        Some(violation) => Judged::Broken(violation),
        None => Judged::Fits,
    }
}

fn found<'r>(event: &Event<'r>) -> &'r [u8] {
    match event.action {
        Action::Read { found, .. } => found.unwrap_or_default(),
        _ => b"",
    }
}

fn len(event: &Event<'_>) -> usize {
    found(event).len()
}

impl Case<'_, '_> {
    fn judge(&self, words: &Words, longest: Option<usize>) -> Option<Box<Violation>> {
        let order = match longest {
            Some(longest) => match self.split(words, longest) {
                Ok(order) => order,
                Err(violation) => return Some(violation),
            },
            None => Vec::new(),
        };
        // The number of appends in a read, by its length in bytes.
        let mut ends = vec![0];
        ends.extend(order.iter().scan(0, |end, (_, len)| {
            *end += len;
            Some(*end)
        }));
        // Each state of the key is identified by the number of appends in it.
        let mut ranked = Vec::with_capacity(self.events.len());
        let mut shown = vec![false; self.events.len()];
        for (place, (index, _)) in order.iter().enumerate() {
            shown[*index] = true;
            ranked.push(Ranked { state: place as u64 + 1, is_read: false, index: *index });
        }
        for (index, event) in self.events.iter().enumerate() {
            if let Action::Append { .. } = event.action {
                if !shown[index] && !event.maybe {
                    ranked.push(Ranked { state: order.len() as u64 + 1, is_read: false, index });
                }
                continue;
            }
            let longest = longest.expect("there is a read");
            if !found(&self.events[longest]).starts_with(found(event)) {
                return Some(self.fork(words, longest, index));
            }
            match ends.binary_search(&len(event)) {
                Ok(count) => ranked.push(Ranked { state: count as u64, is_read: true, index }),
                Err(_) => {
                    return Some(
                        self.split(words, index).err().unwrap_or_else(|| self.torn(longest, index)),
                    );
                }
            }
        }
        let (behind, ahead) = order::contradiction(self.events, ranked)?;
        Some(self.order_violation(&order, &shown, behind, ahead))
    }

    /// Splits the result of a read into the appends that made it, as pairs of event index and
    /// length. Returns a violation if a part was never appended or occurs twice.
    fn split(&self, words: &Words, read: usize) -> Result<Vec<(usize, usize)>, Box<Violation>> {
        let id = self.events[read].id;
        let Some(split) = words.split(found(&self.events[read])) else {
            return Err(self.violation(
                Anomaly::PhantomValue,
                &[id],
                &[Explanation::Of(id, "shows bytes that no client appended".into())],
            ));
        };
        let mut seen = vec![false; self.events.len()];
        let mut order = Vec::with_capacity(split.len());
        for (by, len) in split {
            let index = match by {
                Writer::Event(index) => index,
                Writer::Refused(op) => {
                    let why =
                        Explanation::Of(id, "shows the value of an append that was refused".into());
                    return Err(self.violation(Anomaly::PhantomValue, &[id, op], &[why]));
                }
            };
            if std::mem::replace(&mut seen[index], true) {
                let append = self.events[index].id;
                let why = Explanation::Of(
                    id,
                    format!("shows {} twice; it was appended once", self.word(index)),
                );
                return Err(self.violation(Anomaly::Duplicate, &[id, append], &[why]));
            }
            order.push((index, len));
        }
        Ok(order)
    }

    fn word(&self, append: usize) -> String {
        match self.events[append].action {
            Action::Append { value, .. } => show(value),
            _ => String::new(),
        }
    }

    /// Builds the violation for two reads, neither of which is a prefix of the other.
    fn fork(&self, words: &Words, one: usize, other: usize) -> Box<Violation> {
        let orders = match (self.split(words, one), self.split(words, other)) {
            (Ok(one), Ok(other)) => [one, other],
            (Err(violation), _) | (_, Err(violation)) => return violation,
        };
        let common = orders[0].iter().zip(&orders[1]).take_while(|(a, b)| a == b).count();
        let one = self.events[one].id;
        let other = self.events[other].id;
        let mut ops = vec![one, other];
        let mut why = vec![Explanation::Text(format!(
            "Both reads agree on the order of appends up to number {common}"
        ))];
        for (read, order) in [one, other].into_iter().zip(&orders) {
            if let Some((append, _)) = order.get(common) {
                ops.push(self.events[*append].id);
                why.push(Explanation::Of(read, format!("then shows {}", self.word(*append))));
            }
        }
        why.push(Explanation::Text(
            "An append adds at the end, so a single copy cannot have shown both".into(),
        ));
        self.violation(Anomaly::Fork, &ops, &why)
    }

    fn torn(&self, longest: usize, read: usize) -> Box<Violation> {
        let longest = self.events[longest].id;
        let read = self.events[read].id;
        self.violation(
            Anomaly::PhantomValue,
            &[read, longest],
            &[Explanation::Of(read, "shows only a part of an append".into())],
        )
    }

    /// Builds the violation in which `behind` comes after `ahead` in the order that the reads show,
    /// but had returned before `ahead` was called.
    fn order_violation(
        &self,
        order: &[(usize, usize)],
        shown: &[bool],
        behind: usize,
        ahead: usize,
    ) -> Box<Violation> {
        let last = &self.events[behind];
        let first = &self.events[ahead];
        let is_append = |event: &Event<'_>| matches!(event.action, Action::Append { .. });
        let mut ops = vec![first.id, last.id];
        let mut why = vec![Explanation::Before(last.id, first.id)];
        let anomaly = match (is_append(last), is_append(first)) {
            (true, true) => {
                why.push(Explanation::Of(
                    last.id,
                    format!("comes after {} in every read that shows both", self.word(ahead)),
                ));
                let both = self.events.iter().find(|event| {
                    len(event) > 0 && order.iter().map(|(_, len)| len).sum::<usize>() == len(event)
                });
                ops.extend(both.map(|event| event.id));
                if shown[behind] { Anomaly::ReorderedWrites } else { Anomaly::LostWrite }
            }
            (true, false) if shown[behind] => {
                why.push(Explanation::Of(first.id, format!("does not show {}", self.word(behind))));
                let seen = self.events.iter().find(|event| len(event) > len(first));
                if let Some(seen) = seen {
                    ops.push(seen.id);
                    why.push(Explanation::Of(seen.id, "does".into()));
                }
                Anomaly::StaleRead
            }
            (true, false) => {
                why.push(Explanation::Of(
                    first.id,
                    format!("does not show {}, nor does any other read", self.word(behind)),
                ));
                Anomaly::LostWrite
            }
            (false, true) => {
                why.push(Explanation::Of(
                    last.id,
                    format!("shows {} before any client appended it", self.word(ahead)),
                ));
                Anomaly::PhantomValue
            }
            (false, false) => {
                let (append, _) = order[self.count(order, first)];
                ops.push(self.events[append].id);
                why.push(Explanation::Of(last.id, format!("shows {}", self.word(append))));
                why.push(Explanation::Of(
                    first.id,
                    format!("no longer shows that, but {}", show_value(Some(found(first)))),
                ));
                Anomaly::NonMonotonicRead
            }
        };
        self.violation(anomaly, &ops, &why)
    }

    /// Returns the number of appended values that make up the result of `read`.
    fn count(&self, order: &[(usize, usize)], read: &Event<'_>) -> usize {
        let mut end = 0;
        for (count, (_, word_len)) in order.iter().enumerate() {
            end += word_len;
            if end > len(read) {
                return count;
            }
        }
        order.len()
    }

    fn violation(&self, anomaly: Anomaly, ops: &[usize], why: &[Explanation]) -> Box<Violation> {
        Violation::new(
            self.prepared.recording,
            anomaly,
            Some(self.prepared.keys[self.key]),
            ops,
            why,
        )
    }
}
