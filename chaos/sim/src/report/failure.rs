//! A failed run, as a value. A check that finds a violated rule unwinds the stack, and so do the
//! assertions inside nodes, which do not depend on the simulator. `catch` turns both into one
//! value.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::fmt;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use crate::report::trace::Seconds;

/// The failure of a run. Its text begins with the last events and ends with the rule.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    pub seed: u64,
    pub kind: FailureKind,
    /// The violated rule. The text is the same for every violation of the rule, so that a smaller
    /// run can be compared. An assertion of a node is identified by its place in the source.
    pub rule: String,
    /// A description of the violation, with the observed values.
    pub detail: String,
    /// The virtual time of the violation, in microseconds.
    pub at_us: u64,
    /// The events before the failure, the newest last, if they were recorded (`run` does that).
    pub last_events: Vec<String>,
}

/// The kinds of failures, the worst first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum FailureKind {
    /// Something happened that must never happen.
    Safety,
    /// Something did not happen in time, although no fault prevented it.
    Liveness,
    /// No violation is known, but the checker reached its limits.
    Undecided,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.kind;
        for event in &self.last_events {
            writeln!(f, "{event}")?;
        }
        write!(
            f,
            "seed {} at {} s, {kind}: {}: {}",
            self.seed,
            Seconds(self.at_us),
            self.rule,
            self.detail
        )
    }
}

impl std::error::Error for Failure {}

/// A violated rule, without the time and the seed.
#[derive(Debug)]
pub(crate) struct Violation {
    pub(crate) kind: FailureKind,
    pub(crate) rule: String,
    pub(crate) detail: String,
}

/// Ends the run because of a violated rule.
pub(crate) fn fail_run(kind: FailureKind, rule: &str, detail: String) -> ! {
    // Unlike `panic_any` this does not call the panic hook.
    panic::resume_unwind(Box::new(Violation { kind, rule: rule.into(), detail }))
}

/// Checks a safety rule: `must!(leader == id, "election safety", "{term} has two leaders")`.
macro_rules! must {
    ($holds:expr, $rule:expr, $($detail:tt)+) => {
        if !$holds && !$crate::report::failure::is_tolerated($rule) {
            $crate::report::failure::fail_run(
                $crate::report::failure::FailureKind::Safety, $rule, format!($($detail)+)
            );
        }
    };
}
pub(crate) use must;

thread_local! {
    static CATCHING: Cell<bool> = const { Cell::new(false) };
    /// The source location of the last panic of this thread.
    static PANIC_LOCATION: RefCell<String> = const { RefCell::new(String::new()) };
    /// The rules that were violated so far inside [`tolerate`], or `None` outside it.
    static TOLERATED: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Runs `work`, and lets it continue after violations of safety rules, to show their consequences.
/// Returns its result and the violated rules.
pub(crate) fn tolerate<T>(work: impl FnOnce() -> T) -> (Result<T, Violation>, Vec<String>) {
    TOLERATED.set(Some(Vec::new()));
    (catch(work), TOLERATED.take().unwrap_or_default())
}

/// Returns whether this thread is inside [`tolerate`], and if so records the violated rule.
pub(crate) fn is_tolerated(rule: &str) -> bool {
    TOLERATED.with_borrow_mut(|rules| {
        let Some(rules) = rules else { return false };
        if rules.iter().all(|known| known != rule) {
            rules.push(rule.into());
        }
        true
    })
}

/// Runs `work` and catches panics, without a message on the terminal. Other threads keep the
/// program's panic hook.
pub(crate) fn catch<T>(work: impl FnOnce() -> T) -> Result<T, Violation> {
    static HOOKED: Once = Once::new();
    HOOKED.call_once(|| {
        let others = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !CATCHING.get() {
                return others(info);
            }
            let place = info
                .location()
                .map_or_else(|| "nowhere".into(), |at| format!("{}:{}", at.file(), at.line()));
            PANIC_LOCATION.set(place);
        }));
    });
    let outer = CATCHING.replace(true);
    // After a failure the state is only read, for the report.
    let done = panic::catch_unwind(AssertUnwindSafe(work));
    CATCHING.set(outer);
    done.map_err(violation_of)
}

fn violation_of(panic: Box<dyn Any + Send>) -> Violation {
    let panic = match panic.downcast::<Violation>() {
        Ok(fail_run) => return *fail_run,
        Err(panic) => panic,
    };
    let message = panic
        .downcast_ref::<String>()
        .cloned()
        .or_else(|| panic.downcast_ref::<&str>().map(|message| (*message).into()));
    let rule = format!("assertion at {}", PANIC_LOCATION.take());
    Violation {
        kind: FailureKind::Safety,
        rule,
        detail: message.unwrap_or_else(|| "no message".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caught_failure_names_its_rule() {
        assert_eq!(catch(|| 7).expect("nothing is wrong"), 7);
        let terms = (3, 3);
        let caught =
            catch(|| must!(terms.0 < terms.1, "terms rise", "{} after {}", terms.1, terms.0))
                .expect_err("they do not");
        assert_eq!(
            (caught.kind, caught.rule.as_str(), caught.detail.as_str()),
            (FailureKind::Safety, "terms rise", "3 after 3")
        );
        let late = catch(|| fail_run(FailureKind::Liveness, "converges", "it did not".into()))
            .expect_err("it says so");
        assert_eq!((late.kind, late.rule.as_str()), (FailureKind::Liveness, "converges"));
    }

    #[test]
    fn a_violation_is_tolerated_only_on_request_and_is_still_reported() {
        let violate = || must!(false, "a rule", "");
        let (done, rules) = tolerate(|| (violate(), violate()));
        assert!(done.is_ok() && rules == ["a rule"]);
        assert!(tolerate(|| panic!("a bug")).0.is_err());
        assert!(catch(violate).is_err());
    }

    #[test]
    fn an_assertion_is_identified_by_its_location_and_not_by_its_values() {
        let assertion = |value: u64| {
            catch(move || assert_eq!(value, 0, "value {value}")).expect_err("it fails")
        };
        let one = assertion(1);
        let two = assertion(2);
        assert_eq!(one.rule, two.rule);
        assert!(
            one.rule.starts_with("assertion at chaos/sim/src/report/failure.rs:"),
            "{}",
            one.rule
        );
        assert!(
            one.detail.contains("value 1") && two.detail.contains("value 2"),
            "{one:?} {two:?}"
        );
    }
}
