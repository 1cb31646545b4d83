//! A stale read is found behind so many writes of unknown outcome that no search can try them all.

use crate::recording::{Answer, Call, Op, Recording};
use crate::{Limits, Verdict, check};

/// The recording of one key, in which no request is sent before the previous one is answered.
#[derive(Clone, Default)]
struct Sequence(Recording);

impl Sequence {
    /// Begins with a put of 0, and then `count` calls that time out.
    fn with_timeouts(count: u64, call: impl Fn(u64) -> Call) -> Sequence {
        (0..count).map(call).fold(Sequence::default().done(put(0)), Sequence::timed_out)
    }

    fn add(mut self, call: Call, answer: Option<Answer>) -> Sequence {
        let now = 10 * self.0.ops().len() as u64;
        let op = Op::new(now, call, now);
        let op = if let Some(answer) = answer { op.ok(now + 5, answer) } else { op };
        self.0.push(op).unwrap();
        self
    }

    fn timed_out(self, call: Call) -> Sequence {
        self.add(call, None)
    }

    fn done(self, call: Call) -> Sequence {
        self.add(call, Some(Answer::Done))
    }

    fn read(self, words: &[u64]) -> Sequence {
        let value = words.iter().copied().flat_map(word).collect();
        self.add(Call::Get { key: b"x".into() }, Some(Answer::Value(Some(value))))
    }

    fn assert_last_read_is_wrong(&self) {
        let verdict = check(&self.0, &Limits::default());
        let Verdict::Violation(violation) = verdict else { panic!("{verdict:?}") };
        let last = self.0.ops().len() - 1;
        assert!(violation.culprit == last && violation.ops.contains(&(last - 1)), "{violation}");
    }

    fn assert_linearizable(&self) {
        assert_eq!(check(&self.0, &Limits::default()), Verdict::Linearizable);
    }
}

fn word(number: u64) -> Vec<u8> {
    format!("{number},").into_bytes()
}

fn put(value: u64) -> Call {
    Call::Put { key: b"x".into(), value: word(value) }
}

fn append(value: u64) -> Call {
    Call::Append { key: b"x".into(), value: word(value) }
}

fn cas(expect: u64, value: u64) -> Call {
    Call::Cas { key: b"x".into(), expect: Some(word(expect)), value: word(value) }
}

/// Returns a put or a cas of a value that no other `number` writes.
fn unique(number: u64) -> Call {
    if number.is_multiple_of(2) { put(number + 1) } else { cas(number, number + 1) }
}

/// Returns a put or a cas of one of five values.
fn repeated(number: u64) -> Call {
    if number.is_multiple_of(2) { put(number % 5) } else { cas(number / 5 % 5, number % 5) }
}

#[test]
fn a_stale_read_after_many_timeouts_is_a_violation() {
    for count in [30, 500] {
        for call in [unique, repeated, |number| append(number + 1)] {
            let start = Sequence::with_timeouts(count, call).done(put(1000)).done(put(2000));
            start.clone().read(&[1000]).assert_last_read_is_wrong();
            start.read(&[2000]).assert_linearizable();
        }
    }
}

#[test]
fn a_read_that_misses_an_append_after_many_timeouts_is_a_violation() {
    let start = Sequence::with_timeouts(100, unique).done(put(1000)).done(append(2000));
    start.done(append(3000)).read(&[1000, 2000]).assert_last_read_is_wrong();
}

#[test]
fn a_write_that_timed_out_explains_an_old_value_only_once() {
    let start = Sequence::with_timeouts(100, repeated).timed_out(put(1000));
    let once = start.done(put(1000)).done(put(2000)).read(&[1000]);
    once.assert_linearizable();
    once.done(put(2000)).read(&[1000]).assert_last_read_is_wrong();
}

#[test]
fn a_cas_that_timed_out_explains_an_old_value_only_if_it_can_have_swapped() {
    let start = Sequence::with_timeouts(500, |number| cas(number / 5 % 5, number % 5));
    start.clone().done(put(1)).done(put(2)).read(&[1]).assert_linearizable();
    start.done(put(1)).done(put(2000)).read(&[1]).assert_last_read_is_wrong();
}
