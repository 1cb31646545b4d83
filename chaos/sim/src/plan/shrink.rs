//! Finds a smaller plan that fails in the same way. The parts that are left out are described by a
//! value that fits on a command line, so the smaller run can be repeated without a file.

use std::collections::BTreeSet;
use std::fmt;

use crate::faults::Planned;
use crate::faults::kind::FaultKind;
use crate::plan::Plan;
use crate::report::failure::Failure;
use crate::run::Run;

/// The faults, clients and running time that are removed from a failing run's `Plan` to make it
/// smaller.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Omissions {
    /// Kinds of faults that are left out.
    pub without: BTreeSet<FaultKind>,
    /// The indexes of the scheduled faults that are kept, or `None` to keep all.
    pub faults: Option<BTreeSet<usize>>,
    /// The number of clerks, if reduced.
    pub clerks: Option<usize>,
    /// Whether clerks and their connections have no faults.
    pub calm_clerks: bool,
    /// The time in milliseconds at which the faults end, if that is earlier than drawn.
    pub end_ms: Option<u64>,
}

impl Omissions {
    /// Returns a copy of the originally drawn `plan` without these parts.
    pub fn of(&self, plan: &Plan) -> Plan {
        let mut smaller = plan.clone();
        smaller.faults = self.happening(plan).map(|number| plan.faults[number].clone()).collect();
        for kind in &self.without {
            smaller = smaller.without(*kind);
        }
        if self.calm_clerks {
            smaller.workload = smaller.workload.calm();
        }
        smaller.workload.clerk_count =
            self.clerks.unwrap_or(usize::MAX).min(plan.workload.clerk_count);
        smaller.faulty_us = self.end_us(plan);
        smaller
    }

    /// Returns the indexes in `plan.faults` of the faults that these omissions do not remove.
    pub fn happening(&self, plan: &Plan) -> impl Iterator<Item = usize> {
        let happens = |(number, planned): &(usize, &Planned)| {
            let is_kept = self.faults.as_ref().is_none_or(|kept| kept.contains(number));
            is_kept
                && planned.at_us < self.end_us(plan)
                && !self.without.contains(&planned.fault.kind())
        };
        plan.faults.iter().enumerate().filter(happens).map(|(number, _)| number)
    }

    fn end_us(&self, plan: &Plan) -> u64 {
        self.end_ms.map_or(u64::MAX, |end_ms| end_ms.saturating_mul(1_000)).min(plan.faulty_us)
    }
}

/// Formats the omissions as command-line options, each with a space before it.
impl fmt::Display for Omissions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |f: &mut fmt::Formatter<'_>, flag: &str, items: Vec<String>| {
            write!(f, " --{flag} {}", items.join(","))
        };
        if !self.without.is_empty() {
            list(f, "without", self.without.iter().map(ToString::to_string).collect())?;
        }
        match &self.faults {
            Some(none) if none.is_empty() => f.write_str(" --faults none")?,
            Some(kept) => list(f, "faults", kept.iter().map(ToString::to_string).collect())?,
            None => {}
        }
        if let Some(clerks) = self.clerks {
            write!(f, " --clerks {clerks}")?;
        }
        if self.calm_clerks {
            f.write_str(" --calm-clerks")?;
        }
        if let Some(end_ms) = self.end_ms {
            write!(f, " --end {end_ms}ms")?;
        }
        Ok(())
    }
}

/// The result of [`shrink`]: the smallest failing plan that it found.
#[derive(Debug)]
pub struct Shrunk {
    pub omissions: Omissions,
    /// The failure of the smallest plan, which violates the same rule as the original.
    pub failure: Failure,
    /// The number of plans that were tried.
    pub tried: u64,
}

/// Reduces a plan that fails with `omissions` left out, as long as it still violates the same rule:
/// first the duration, then faults by halves and one by one, kinds of faults, and clerks. Before
/// each try `go_on` gets the number of tries so far, and decides whether to go on.
pub fn shrink(
    plan: &Plan,
    omissions: Omissions,
    failure: &Failure,
    go_on: &mut dyn FnMut(u64) -> bool,
) -> Shrunk {
    let mut search =
        Search { plan, best: Shrunk { omissions, failure: failure.clone(), tried: 0 }, go_on };
    loop {
        let before = search.best.omissions.clone();
        search.shorten();
        search.drop_faults();
        search.drop_kinds();
        search.drop_clerks();
        // After one of these steps the others may be able to remove more.
        if search.best.omissions == before {
            return search.best;
        }
    }
}

struct Search<'a> {
    plan: &'a Plan,
    best: Shrunk,
    go_on: &'a mut dyn FnMut(u64) -> bool,
}

impl Search<'_> {
    /// Runs the plan with these omissions, and returns whether it violates the same rule. If so, it
    /// becomes the best result.
    fn fails(&mut self, omissions: Omissions) -> bool {
        if omissions == self.best.omissions || !(self.go_on)(self.best.tried) {
            return false;
        }
        self.best.tried += 1;
        match Run::new(&omissions.of(self.plan)).finish() {
            Err(failure) if failure.rule == self.best.failure.rule => {
                self.best.omissions = omissions;
                self.best.failure = failure;
                true
            }
            _ => false,
        }
    }

    fn with(&self, change: impl FnOnce(&mut Omissions)) -> Omissions {
        let mut omissions = self.best.omissions.clone();
        change(&mut omissions);
        omissions
    }

    /// Moves the end of the faults to just after the failure, and then bisects for an earlier end,
    /// to within 100 ms.
    fn shorten(&mut self) {
        let at_ms = self.best.failure.at_us / 1_000 + 1;
        let omissions = self.with(|omissions| omissions.end_ms = Some(at_ms));
        if at_ms * 1_000 < self.best.omissions.end_us(self.plan) {
            self.fails(omissions);
        }
        let mut fails_at = self.best.omissions.end_us(self.plan) / 1_000;
        let mut passes_at = 0;
        while fails_at - passes_at > 100 {
            let middle = (fails_at + passes_at) / 2;
            let omissions = self.with(|omissions| omissions.end_ms = Some(middle));
            if self.fails(omissions) {
                fails_at = middle;
            } else {
                passes_at = middle;
            }
        }
    }

    fn drop_faults(&mut self) {
        let now: Vec<usize> = self.best.omissions.happening(self.plan).collect();
        minimal(now, |faults| {
            let omissions =
                self.with(|omissions| omissions.faults = Some(faults.iter().copied().collect()));
            self.fails(omissions)
        });
    }

    fn drop_kinds(&mut self) {
        for kind in &self.plan.kinds {
            let now = self.best.omissions.of(self.plan);
            let other = Plan { kinds: now.kinds.clone(), ..now.without(*kind) };
            // A kind whose events have all been removed need not be named.
            if now.kinds.contains(kind) && format!("{now:?}") != format!("{other:?}") {
                let omissions = self.with(|omissions| omissions.without.extend([*kind]));
                self.fails(omissions);
            }
        }
    }

    fn drop_clerks(&mut self) {
        if !self.best.omissions.calm_clerks {
            let omissions = self.with(|omissions| omissions.calm_clerks = true);
            self.fails(omissions);
        }
        let mut fewer = 0;
        while fewer < self.best.omissions.of(self.plan).workload.clerk_count {
            let omissions = self.with(|omissions| omissions.clerks = Some(fewer));
            if self.fails(omissions) {
                return;
            }
            fewer = (2 * fewer).max(1);
        }
    }
}

/// Returns a subset of the items that still fails, and from which no item can be left out: delta
/// debugging, by complements.
fn minimal<T: Copy>(mut items: Vec<T>, mut fails: impl FnMut(&[T]) -> bool) -> Vec<T> {
    let mut chunk = items.len();
    while chunk > 0 {
        let mut from = 0;
        let mut dropped = false;
        while from < items.len() {
            let to = (from + chunk).min(items.len());
            let rest = [&items[..from], &items[to..]].concat();
            if fails(&rest) {
                items = rest;
                dropped = true;
            } else {
                from = to;
            }
        }
        // Repeated one by one until nothing changes: removing one item may make another
        // unnecessary.
        chunk = if chunk == 1 && dropped { 1 } else { chunk / 2 };
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shrinking_keeps_only_the_items_needed_for_the_failure() {
        for needed in [
            vec![],
            vec![0],
            vec![99],
            vec![3, 50],
            vec![1, 2, 3, 97],
            (0..100).step_by(9).collect(),
        ] {
            let mut tried = 0;
            let found = minimal((0..100).collect(), |items| {
                tried += 1;
                needed.iter().all(|item| items.contains(item))
            });
            assert_eq!(found, needed);
            assert!(tried < 40 * (needed.len() + 1), "{tried} tries for {needed:?}");
        }
    }

    #[test]
    fn shrinking_keeps_one_of_two_items_that_each_cause_the_failure() {
        let found = minimal((0..20).collect(), |items| items.contains(&4) || items.contains(&15));
        assert_eq!(found.len(), 1);
    }
}
