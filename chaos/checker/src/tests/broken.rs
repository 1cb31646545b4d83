//! Four deliberate errors in the checker (see [`crate::broken`]): the other tests must detect each.

use super::{bad, brute, good};
use crate::broken::{BROKEN, Broken};

/// Removes the error again, also after a panic, because the thread may run another test.
struct Break;

impl Break {
    fn begin(broken: Broken) -> Break {
        BROKEN.set(Some(broken));
        Break
    }
}

impl Drop for Break {
    fn drop(&mut self) {
        BROKEN.set(None);
    }
}

fn rejects_a_good_history() -> bool {
    (0..30).any(|seed| !good::rejected(seed..seed + 1).is_empty())
}

fn accepts_a_bad_history() -> bool {
    (0..30).any(|seed| !bad::not_caught(seed..seed + 1).is_empty())
}

fn misjudges_a_short_history() -> bool {
    (0..2000).any(|seed| !brute::disagreements(seed..seed + 1).0.is_empty())
}

#[test]
fn a_checker_that_treats_unknown_as_failed_is_detected() {
    let _break = Break::begin(Broken::UnknownIsFailed);
    assert!(rejects_a_good_history());
    assert!(misjudges_a_short_history());
}

#[test]
fn a_checker_with_half_open_intervals_is_detected() {
    let _break = Break::begin(Broken::HalfOpenIntervals);
    assert!(rejects_a_good_history());
    assert!(misjudges_a_short_history());
}

#[test]
fn a_checker_that_drops_a_key_is_detected() {
    let _break = Break::begin(Broken::KeyDropped);
    assert!(accepts_a_bad_history());
    assert!(misjudges_a_short_history());
}

#[test]
fn a_checker_that_accepts_every_history_is_detected() {
    let _break = Break::begin(Broken::AcceptsAll);
    assert!(accepts_a_bad_history());
    assert!(misjudges_a_short_history());
}

#[test]
fn the_correct_checker_is_right_about_all_histories() {
    assert!(!rejects_a_good_history());
    assert!(!accepts_a_bad_history());
    assert!(!misjudges_a_short_history());
}
