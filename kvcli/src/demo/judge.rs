//! Checks that every acknowledged append happened exactly once, and in its client's order. It uses
//! only the clients' results and the final value, and shares no code with the cluster.
//!
//! The 17th append of client 2 is the token `2.17;`, so every token is unique.

use std::collections::BTreeMap;
use std::fmt;

/// The result of an append, as its client saw it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    /// Acknowledged: must be there once.
    Done,
    /// Not done: must not be there.
    NotDone,
    /// Unknown: may be there once.
    Unknown,
}

/// The token of a client's append.
pub(super) fn token(client: usize, number: usize) -> String {
    format!("{client}.{number};")
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Verdict {
    pub(super) acknowledged: usize,
    pub(super) unknown: usize,
    /// Acknowledged but missing.
    pub(super) lost: usize,
    /// More than one copy.
    pub(super) doubled: usize,
    /// Acknowledged, but before an append that the same client had made earlier.
    pub(super) out_of_order: usize,
    /// Not done or never sent, but there.
    pub(super) unexpected: usize,
}

impl Verdict {
    /// Whether everything is correct. Without any acknowledged append nothing was shown, so the
    /// check fails.
    pub(super) fn holds(&self) -> bool {
        self.acknowledged > 0 && self.lost + self.doubled + self.out_of_order + self.unexpected == 0
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} acknowledged appends: {} lost, {} doubled",
            self.acknowledged, self.lost, self.doubled
        )?;
        let rare = [
            (self.out_of_order, "out of order"),
            (self.unexpected, "never asked for"),
            (self.unknown, "of unknown outcome"),
        ];
        rare.iter()
            .filter(|(count, _)| *count > 0)
            .try_for_each(|(count, what)| write!(f, ", {count} {what}"))
    }
}

/// Compares the final value with `outcomes[client][number]`.
pub(super) fn judge(value: &[u8], outcomes: &[Vec<Outcome>]) -> Verdict {
    let mut verdict = Verdict::default();
    let mut places: BTreeMap<(usize, usize), Vec<usize>> = BTreeMap::new();
    let tokens = value.split_inclusive(|byte| *byte == b';');
    for (place, bytes) in tokens.enumerate() {
        match parse(bytes).filter(|(client, number)| {
            outcomes.get(*client).is_some_and(|sent| *number < sent.len())
        }) {
            Some(id) => places.entry(id).or_default().push(place),
            None => verdict.unexpected += 1,
        }
    }
    for (client, sent) in outcomes.iter().enumerate() {
        let mut last_place = None;
        for (number, outcome) in sent.iter().enumerate() {
            let found = places.get(&(client, number)).map_or(&[][..], Vec::as_slice);
            verdict.doubled += usize::from(found.len() > 1);
            match outcome {
                Outcome::Done => {
                    verdict.acknowledged += 1;
                    verdict.lost += usize::from(found.is_empty());
                    if let Some(place) = found.first() {
                        verdict.out_of_order += usize::from(last_place > Some(*place));
                        last_place = last_place.max(Some(*place));
                    }
                }
                Outcome::NotDone => verdict.unexpected += usize::from(!found.is_empty()),
                Outcome::Unknown => verdict.unknown += 1,
            }
        }
    }
    verdict
}

/// Parses a token in its exact format, such as `2.17;`.
fn parse(bytes: &[u8]) -> Option<(usize, usize)> {
    let text = std::str::from_utf8(bytes).ok()?;
    let (client, number) = text.strip_suffix(';')?.split_once('.')?;
    let id = (client.parse().ok()?, number.parse().ok()?);
    (token(id.0, id.1) == text).then_some(id)
}

#[cfg(test)]
mod tests {
    use Outcome::{Done, NotDone, Unknown};

    use super::*;

    #[test]
    fn all_acknowledged_appends_once_and_in_order_are_correct() {
        let verdict = judge(b"0.0;1.0;0.1;1.1;", &[vec![Done, Done], vec![Done, Done]]);
        assert!(verdict.holds());
        assert_eq!(verdict.to_string(), "4 acknowledged appends: 0 lost, 0 doubled");
    }

    #[test]
    fn a_lost_append_is_found() {
        let verdict = judge(b"0.0;", &[vec![Done, Done]]);
        assert_eq!((verdict.lost, verdict.holds()), (1, false));
        assert_eq!(verdict.to_string(), "2 acknowledged appends: 1 lost, 0 doubled");
    }

    #[test]
    fn a_duplicated_append_is_found_whether_acknowledged_or_not() {
        let verdict = judge(b"0.0;0.1;0.0;0.1;", &[vec![Done, Unknown]]);
        assert_eq!((verdict.doubled, verdict.holds()), (2, false));
    }

    #[test]
    fn an_append_of_unknown_outcome_may_be_present_or_absent() {
        assert!(judge(b"0.0;0.1;", &[vec![Done, Unknown]]).holds());
        let verdict = judge(b"0.0;", &[vec![Done, Unknown]]);
        assert!(verdict.holds());
        assert_eq!(
            verdict.to_string(),
            "1 acknowledged appends: 0 lost, 0 doubled, 1 of unknown outcome"
        );
    }

    #[test]
    fn a_clients_appends_in_the_wrong_order_are_found() {
        let verdict = judge(b"0.1;0.0;0.2;", &[vec![Done, Done, Done]]);
        assert_eq!((verdict.out_of_order, verdict.holds()), (1, false));
    }

    #[test]
    fn an_append_that_was_not_done_is_reported_as_unexpected() {
        // reported as not done
        assert_eq!(judge(b"0.0;0.1;", &[vec![Done, NotDone]]).unexpected, 1);
        assert_eq!(judge(b"0.0;7.0;", &[vec![Done]]).unexpected, 1); // of an unknown client
        assert_eq!(judge(b"0.0;0.1;", &[vec![Done]]).unexpected, 1); // never sent
        assert_eq!(judge(b"0.0;0.", &[vec![Done]]).unexpected, 1); // incomplete
        assert_eq!(judge(b"0.0;0.00;", &[vec![Done]]).unexpected, 1); // in another format
    }

    #[test]
    fn a_run_without_acknowledged_appends_is_a_failure() {
        assert!(!judge(b"", &[vec![], vec![NotDone]]).holds());
    }
}
