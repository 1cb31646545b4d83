//! The cut: a restart has cut bytes off the log that may have been acknowledged entries.
//!
//! Usually they were a torn write. So the node cannot insist on them as it does on a floor: a power
//! cut would keep the cluster down for good. But if they were committed, another voter has them. So
//! until a leader has caught it up, the node learns where the logs of its peers end, and votes and
//! stands only for a log that is as up to date as theirs.
//!
//! For a bounded time it needs the reports of all voters, and honours each of them. For as long
//! again it honours those of the peers that it still hears and that could lead. A peer that is not
//! elected by then cannot be, for example because it keeps crashing. Time passes only while a
//! majority is up, because nothing is gained by giving up earlier. A peer with a longer log may
//! know other voters, so the majority may also be one of those.

use alloc::collections::BTreeMap;

use crate::raft::Raft;
use crate::role::Role;
use crate::types::{EntryId, NodeId, Term};

/// The part of the whole wait for which a peer may be silent, and still count as heard.
const SILENCE_PARTS: u32 = 6;

/// What a node tells its peers about its log.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug)]
pub struct LogReport {
    /// The last entry of the log.
    pub last: EntryId,
    /// Whether the log is known to have all that the node has acknowledged.
    pub is_complete: bool,
    /// Whether the node could be elected if its log were the most up to date.
    pub may_lead: bool,
    /// Whether the node's disk is stalled.
    pub disk_stalled: bool,
    /// Whether the node waits for an election, and hears a majority of the voters that it knows.
    pub hears_majority: bool,
}

#[derive(Clone, Hash, Debug)]
pub(crate) struct Cut {
    /// An entry that ranks at least as high as any that may be lost.
    bound: EntryId,
    /// How long absent voters are waited for.
    wait_ticks: u32,
    waited_ticks: u32,
    peers: BTreeMap<NodeId, Peer>,
}

#[derive(Clone, Copy, Hash, Debug)]
struct Peer {
    report: Option<LogReport>,
    silent_ticks: u32,
}

impl Cut {
    fn hears(&self, peer: &Peer) -> bool {
        peer.silent_ticks <= self.wait_ticks / SILENCE_PARTS
    }

    /// Returns the reports of the peers that are still heard.
    fn heard_reports(&self) -> impl Iterator<Item = LogReport> {
        self.peers.values().filter(|peer| self.hears(peer)).flat_map(|peer| peer.report)
    }

    fn report_of(&self, node: NodeId) -> Option<LogReport> {
        self.peers.get(&node)?.report
    }
}

impl Raft {
    /// Reports that the end of the log was cut off in `term`, and may have been acknowledged. The
    /// node then waits for up to `wait_ticks` to learn of all voters' logs before it takes part in
    /// an election. Call it before any input, at every start until [`Raft::has_cut`] has returned
    /// false.
    pub fn set_cut(&mut self, term: Term, wait_ticks: u32) {
        self.cut = Some(Cut {
            bound: EntryId::end_of(term),
            wait_ticks,
            waited_ticks: 0,
            peers: BTreeMap::new(),
        });
        self.check_cut();
    }

    /// Whether the log may still lack acknowledged entries that were cut off.
    pub fn has_cut(&self) -> bool {
        self.cut.is_some()
    }

    /// Returns the ticks for which this node will still wait for absent voters, or `None` if the
    /// cut does not keep it from electing its own log.
    pub fn cut_wait_ticks(&self) -> Option<u32> {
        let cut = self.cut.as_ref().filter(|_| !self.cut_allows(self.log.last()))?;
        cut.wait_ticks.checked_sub(cut.waited_ticks).filter(|ticks| 0 < *ticks)
    }

    /// Returns whether this node has elected a log since the last call without knowing that it has
    /// all committed entries that were cut off.
    pub fn take_unverified_election(&mut self) -> bool {
        core::mem::take(&mut self.has_elected_unverified)
    }

    /// Returns what this node's peers must know about its log, in case they lead or have a cut.
    pub fn log_report(&self) -> LogReport {
        LogReport {
            last: self.log.last(),
            is_complete: self.floor.is_none() && self.cut.is_none(),
            may_lead: self.is_eligible() && !self.disk_full,
            disk_stalled: self.disk_stalled,
            hears_majority: self.hears_majority(),
        }
    }

    /// Notes that a peer is up, and what it says about its log, if anything. The report must have
    /// been made after this process started. Call it regularly for each peer that answers.
    pub fn peer_reported(&mut self, from: NodeId, report: Option<LogReport>) {
        self.follower_reported(from, report.is_some_and(|report| report.disk_stalled));
        let is_leader = self.leader() == Some(from);
        let Some(cut) = &mut self.cut else { return };
        cut.peers.insert(from, Peer { report, silent_ticks: 0 });
        // A log that ends in its leader's own term has all that is, or can yet be, committed.
        if let Some(LogReport { last, .. }) = report
            && is_leader
            && last.term == self.hard_state.term
            && last.rank() < cut.bound.rank()
        {
            cut.bound = last;
            self.check_cut();
        }
    }

    pub(crate) fn tick_cut(&mut self, ticks: u32) {
        let Some(cut) = &mut self.cut else { return };
        for peer in cut.peers.values_mut() {
            peer.silent_ticks = peer.silent_ticks.saturating_add(ticks);
        }
        let own = self.log.last().rank();
        let is_up = cut.heard_reports().any(|it| it.hears_majority && own < it.last.rank());
        if (is_up || self.hears_majority())
            && let Some(cut) = &mut self.cut
        {
            cut.waited_ticks = cut.waited_ticks.saturating_add(ticks);
        }
    }

    /// Whether a majority has answered this node's pre-vote, or is heard while it has a cut.
    fn hears_majority(&self) -> bool {
        let has_answered = |voter| match &self.role {
            Role::PreCandidate(tally) => tally.answers.contains_key(&voter),
            _ => false,
        };
        let is_heard = |voter| {
            let Some(cut) = &self.cut else { return false };
            voter == self.config.id || cut.peers.get(&voter).is_some_and(|peer| cut.hears(peer))
        };
        self.membership.is_quorum(|voter| has_answered(voter) || is_heard(voter))
    }

    /// Whether the cut lets this node vote or stand for a log that ends with `last`.
    pub(crate) fn cut_allows(&self, last: EntryId) -> bool {
        let Some(cut) = self.cut.as_ref().filter(|cut| last.rank() < cut.bound.rank()) else {
            return true;
        };
        if cut.waited_ticks < cut.wait_ticks {
            return self.has_all_reports_up_to(cut, last);
        }
        if cut.wait_ticks <= cut.waited_ticks / 2 {
            return true;
        }
        let reports = cut.heard_reports();
        reports.filter(|report| report.may_lead).all(|report| report.last.rank() <= last.rank())
    }

    /// Notes that this node has helped to elect a log that ends with `last`. That is a risk unless
    /// every majority has a voter whose log is complete, and not ahead of it.
    pub(crate) fn elects(&mut self, last: EntryId) {
        let Some(cut) = self.cut.as_ref().filter(|cut| last.rank() < cut.bound.rank()) else {
            return;
        };
        let is_doubtful = |voter| !cut.report_of(voter).is_some_and(|report| report.is_complete);
        if !self.has_all_reports_up_to(cut, last) || self.membership.is_quorum(is_doubtful) {
            self.coverage.mark("a node elects a leader without knowing what it has cut off");
            self.has_elected_unverified = true;
        }
    }

    /// Whether all other voters have reported, and none has a log beyond `last`.
    fn has_all_reports_up_to(&self, cut: &Cut, last: EntryId) -> bool {
        let mut others = self.membership.voters.iter().filter(|voter| **voter != self.config.id);
        others.all(|voter| cut.report_of(*voter).is_some_and(|it| it.last.rank() <= last.rank()))
    }

    /// Forgets the cut once the log on disk has all that may have been lost.
    pub(crate) fn check_cut(&mut self) {
        if self.cut.as_ref().is_some_and(|cut| self.has_saved_up_to(cut.bound)) {
            self.cut = None;
        }
    }
}
