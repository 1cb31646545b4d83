//! Tracks which hosts can reach each other under the active faults, and how much latency the faults
//! add.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::fault::aim::{Change, Link};
use crate::fault::target::Layout;
use crate::fault::{Fault, ProcessFault};
use crate::host::link::Policy;

/// The highest packet loss at which a link still counts as connected. TCP stalls at higher rates.
pub(super) const LOSS_MAX: f64 = 0.2;
/// The number of disk syncs or network round trips that one request may need, including those for
/// connecting. Timeouts grow by this multiple of an injected delay.
const STEPS_PER_REQUEST: u32 = 10;
/// The longest injected delay of a sync or round trip for which timeouts are extended. A longer
/// delay counts as a hang.
const STEP_MAX: Duration = Duration::from_secs(3);

/// Which hosts are up and can reach each other, starting at the time `since`.
pub(crate) struct Connectivity {
    pub(crate) since: Instant,
    /// For each host, nodes first: the nodes with which it can exchange packets. A node that is up
    /// reaches itself.
    pub(crate) reaches: Vec<Vec<usize>>,
    /// Whether an active fault may make a node cut off the end of its log.
    pub(crate) may_cut_log: bool,
}

impl Connectivity {
    /// Returns the connectivity that the faults in `changes` leave from now on.
    pub(super) fn now(layout: &Layout, changes: &[Change]) -> Connectivity {
        let may_cut_log = changes.iter().any(|change| {
            matches!(change, Change::Processes(ProcessFault::Flip | ProcessFault::Truncate(_), _))
        });
        Connectivity { since: Instant::now(), reaches: reaches(layout, changes), may_cut_log }
    }

    /// Returns whether all voters are up and reach each other.
    pub(crate) fn has_all_voters(&self, layout: &Layout) -> bool {
        let reaches_all = |nodes: &Vec<usize>| (0..layout.voters).all(|node| nodes.contains(&node));
        self.reaches[..layout.voters].iter().all(reaches_all)
    }
}

/// The time that the active faults add to a sync or a round trip. Clones share the value.
#[derive(Clone, Default)]
pub(crate) struct Slowdown {
    us: Arc<AtomicU64>,
}

impl Slowdown {
    pub(super) fn set(&self, slowdown: Duration) {
        self.us.store(u64::try_from(slowdown.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(super) fn extend(&self, timeout: Duration) -> Duration {
        extend(timeout, Duration::from_micros(self.us.load(Ordering::Relaxed)))
    }
}

/// Adapts a timeout to syncs or round trips that take `slowdown` longer than usual.
pub(crate) fn extend(timeout: Duration, slowdown: Duration) -> Duration {
    if slowdown <= STEP_MAX { timeout + STEPS_PER_REQUEST * slowdown } else { timeout }
}

/// Returns the combination of all network faults (cut, loss, delay and so on) that `changes` apply
/// to `link`.
pub(super) fn policy_of<'c>(link: Link, changes: impl Iterator<Item = &'c Change>) -> Policy {
    let on_it = |change: &Change| match change {
        Change::Links(policy, links) if links.contains(&link) => Some(*policy),
        _ => None,
    };
    changes.filter_map(on_it).fold(Policy::default(), Policy::and)
}

/// Returns, for each host, the nodes with which it can exchange packets while the faults in
/// `changes` are active.
fn reaches(layout: &Layout, changes: &[Change]) -> Vec<Vec<usize>> {
    let stops = |change: &Change, host| match change {
        Change::Processes(ProcessFault::SlowDisk(_) | ProcessFault::ClockSkew(_), _) => false,
        Change::Processes(_, hosts) => hosts.contains(&host),
        Change::Links(..) | Change::Transfer(_) => false,
    };
    let sends = |from: usize, to: usize| {
        let policy = policy_of((from, to), changes.iter());
        let is_down = changes.iter().any(|change| stops(change, from));
        !is_down && !policy.cut && !policy.reset && policy.loss <= LOSS_MAX
    };
    let reached_by =
        |host| (0..layout.nodes).filter(|node| sends(host, *node) && sends(*node, host)).collect();
    (0..layout.names.len()).map(reached_by).collect()
}

/// Returns whether more than half of the voters all reach each other, and a client reaches them.
/// Clients send their requests only to the first `asked` nodes. There are few voters, so this tries
/// every subset.
pub(crate) fn has_majority(reaches: &[Vec<usize>], layout: &Layout, asked: usize) -> bool {
    let voters = layout.voters;
    (0..1_usize << voters).any(|subset| {
        let group: Vec<usize> = (0..voters).filter(|node| subset >> node & 1 == 1).collect();
        let reaches_all = |host: usize| group.iter().all(|node| reaches[host].contains(node));
        voters < 2 * group.len()
            && group[0] < asked
            && group.iter().copied().all(reaches_all)
            && layout.clients().any(reaches_all)
    })
}

/// Returns whether a majority can still serve clients while the faults in `changes` are active.
pub(super) fn leave_majority(layout: &Layout, changes: &[Change]) -> bool {
    has_majority(&reaches(layout, changes), layout, layout.nodes)
}

/// Returns whether some choice of nodes for `fault` leaves an otherwise healthy cluster with a
/// majority. Only a sample of the random choices is tried.
pub(crate) fn can_leave_majority(fault: &Fault, layout: &Layout) -> bool {
    fault.sample_aims(layout).flatten().any(|aim| leave_majority(layout, &[aim.change]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_leaves_a_majority_only_if_enough_voters_stay_connected_and_reachable() {
        for (words, nodes, voters, expected) in [
            ("kill leader", 3, 3, true),
            ("kill leader", 2, 2, false),
            ("pause n1,n2", 3, 3, false),
            ("pause n1,n2", 5, 5, true),
            ("pause n1,n2", 5, 3, false),
            ("kill n1,n4,n5", 5, 3, true),
            ("restart all", 3, 3, false),
            ("partition halves", 4, 4, false),
            ("partition bridge", 3, 3, true),
            ("partition ring", 5, 5, false),
            ("partition clients leader", 3, 3, true),
            ("partition clients", 3, 3, false),
            ("loss 5%", 3, 3, true),
            ("loss 50%", 3, 3, false),
            ("reset", 3, 3, false),
        ] {
            let fault = Fault::parse(&Vec::from_iter(words.split(' '))).unwrap();
            let layout = Layout { voters, ..Layout::numbered(nodes, 1) };
            assert_eq!(can_leave_majority(&fault, &layout), expected, "{words}: {layout:?}");
        }
    }
}
