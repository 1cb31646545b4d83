//! Checks whether a recording of the operations on a key/value store is linearizable, and explains
//! why if it is not.
//!
//! A recording lists the operations of all clients: get, put, append, delete, cas, scan and
//! transactions. Each has an interval on one clock and an outcome: ok, fail (it never happened) or
//! unknown (it happened at any time after its call, or never). A recording is *linearizable* if
//! every operation can be given a moment within its interval so that a single copy, which executes
//! them in this order, returns the same results.
//!
//! The checker shares no code with the store, reads no clock and uses no random numbers: the same
//! recording gives the same verdict. It assumes that the store is empty at first. It has three
//! tiers, and uses the cheapest one that can decide:
//!
//! 1. The **witness**: if every reply has the position at which the call took effect, the checker
//!    replays this order and compares it with the clock, in O(n log n). A recording that passes is
//!    linearizable, even if the positions are wrong.
//! 2. **Appends** and **registers**: if no value is written twice to a key, the results themselves
//!    show the order. For keys that are both put and appended to, they show most violations.
//! 3. The **search** for an order, key by key, within [`Limits`]. Keys that occur in one operation
//!    are searched together, so transactions are judged as a whole (strict serializability). If
//!    the search proves hard, two weaker tests look for a violation. Writes of unknown outcome do
//!    not slow them down as they do the search.
//!
//! A recording can also be read and written as text, with a JSON object per line ([`read`],
//! [`write()`]). `src/json.rs` lists the fields.
//!
//! ```
//! use checker::{Answer, Call, Recording, Limits, Op, Verdict, check};
//!
//! let mut recording = Recording::new();
//! let put = |value: &str| Call::Put { key: b"x".into(), value: value.into() };
//! recording.push(Op::new(1, put("old"), 10).ok(20, Answer::Done))?;
//! recording.push(Op::new(1, put("new"), 30).ok(40, Answer::Done))?;
//! let get = Op::new(2, Call::Get { key: b"x".into() }, 50);
//! recording.push(get.ok(60, Answer::Value(Some(b"old".into()))))?;
//! let Verdict::Violation(violation) = check(&recording, &Limits::default()) else { panic!() };
//! println!("{violation}"); // the anomaly, the operations that prove it, reasons and a drawing
//! # Ok::<(), checker::OpError>(())
//! ```

mod check; // runs the tiers in order
mod explain; // explains why a search found no order
mod json; // recordings as lines of JSON
mod limits; // the limits of a search
mod model; // the sequential model of the store
mod recording; // the calls of the clients, with their results
mod verdict; // the verdict and its explanation

#[cfg(test)]
mod tests;
mod tiers; // the ways to judge a recording; `check` tries them in order

pub use check::check;
pub use json::{LINE_LEN_MAX, LineError, ReadError, parse, read, write};
pub use limits::Limits;
pub use recording::{Answer, Call, Name, Op, OpError, Outcome, Recording};
pub use verdict::{Anomaly, GaveUp, OPS_MAX, Verdict, Violation};

/// A write that had no effect, and the index of its operation.
type Refused<'r> = (usize, &'r Call);

/// The result of a fast linearizability check of a single key. Each such check (a tier) handles
/// only certain kinds of operations.
enum Judged {
    Fits,
    Broken(Box<Violation>),
    /// This check can neither prove nor refute that the key is linearizable, so the next one must
    /// try.
    Undecided,
}
