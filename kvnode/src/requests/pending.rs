use raft::{Index, ReadId};
use wire::{BusyReason, RejectedReason, Reply};

use super::audit::Audit;
use super::cached::CachedWrites;
use super::identities::Identities;
use super::operators::WaitingOperators;
use super::parked::ParkedWrites;
use super::reads::WaitingReads;
use super::request_id::AddressedReply;
use super::scans::Scans;
use super::staleness::Staleness;
use super::watches::Watches;
use super::writes::WaitingWrites;
use crate::limits;
use crate::state::history::History;
use crate::state::locks::ClaimId;
use crate::state::{Applied, Change, WriteResult, payload};

/// Pending requests, and replies to be sent.
pub(crate) struct Requests {
    pub(crate) writes: WaitingWrites,
    pub(crate) reads: WaitingReads,
    pub(crate) scans: Scans,
    pub(crate) watches: Watches,
    pub(crate) staleness: Staleness,
    pub(crate) operators: WaitingOperators,
    pub(crate) parked: ParkedWrites,
    pub(crate) cached: CachedWrites,
    pub(crate) identities: Identities,
    pub(crate) audit: Audit,
    pub(super) replies: Vec<AddressedReply>,
    page_bytes_max: usize,
}

impl Requests {
    pub(crate) fn new(page_bytes_max: usize, seed: u64) -> Requests {
        Requests {
            writes: WaitingWrites::default(),
            reads: WaitingReads::default(),
            scans: Scans::new(page_bytes_max),
            watches: Watches::new(seed),
            staleness: Staleness::default(),
            operators: WaitingOperators::default(),
            parked: ParkedWrites::default(),
            cached: CachedWrites::default(),
            identities: Identities::default(),
            audit: Audit::default(),
            replies: Vec::new(),
            page_bytes_max,
        }
    }

    /// Whether there are new reads, or a reply can be made or sent.
    pub(crate) fn has_work(&self, now_us: u64) -> bool {
        !self.replies.is_empty() || self.reads.has_work() || self.watches.is_due(now_us)
    }

    pub(crate) fn take_replies(&mut self) -> Vec<AddressedReply> {
        std::mem::take(&mut self.replies)
    }

    /// Adds the replies of clients that waited for this entry. A write of keys that were claimed for a cache just before it goes into the log once more, later.
    pub(crate) fn applied(&mut self, applied: &Applied, entry: &[u8]) {
        self.audit.applied(applied, entry);
        let written = match applied.change {
            Change::Write(call, result) => Some((call, reply_to(result))),
            _ => None,
        };
        self.writes.applied(applied.entry.index, written, |request, reply| match reply {
            Reply::Busy { .. } => self.cached.refused(request, payload(entry)),
            reply => self.replies.push((request, reply)),
        });
        self.replies.extend(self.operators.applied(applied.entry.index, matches!(applied.change, Change::Members | Change::Level)));
    }

    /// Entries up to `applied` are applied, or a snapshot has replaced the state: makes reads of the watches that are due. `claims` have got their lock or
    /// ended.
    pub(crate) fn serve_watches(&mut self, history: &History, claims: &[ClaimId], applied: Index, now_us: u64) {
        self.watches.applied(history, applied);
        claims.iter().for_each(|claim| self.watches.claim_changed(claim));
        while let Some(read) = self.watches.pop_due(now_us) {
            self.reads.wait_for_room(read);
        }
    }

    /// This node no longer leads. Clients with pending writes are told at once, not only when the next entry comes.
    pub(crate) fn leadership_lost(&mut self, not_leader: &Reply) {
        self.watches.leadership_lost();
        self.replies.extend(self.cached.leadership_lost().map(|request| (request, not_leader.clone())));
        self.replies.extend(self.writes.leadership_lost());
        self.replies.extend(self.operators.leadership_lost());
    }

    /// The confirmed indexes may never be applied here.
    pub(crate) fn leader_changed(&mut self, not_leader: &Reply) {
        self.replies.extend(self.reads.fail_confirmed().into_iter().map(|request| (request, not_leader.clone())));
    }

    /// Raft has determined the indexes of some reads, and cannot confirm others.
    pub(crate) fn confirmed(&mut self, reads: Vec<(ReadId, Index)>, failed: Vec<ReadId>, not_leader: &Reply) {
        for (batch, index) in reads {
            self.reads.confirmed(batch, index);
        }
        failed.into_iter().for_each(|batch| self.fail_reads(batch, not_leader));
    }

    pub(super) fn fail_reads(&mut self, batch: ReadId, reply: &Reply) {
        self.replies.extend(self.reads.failed(batch).into_iter().map(|request| (request, reply.clone())));
    }

    /// A snapshot has replaced the state, so scans of the old one cannot continue.
    pub(crate) fn state_replaced(&mut self, applied: Index) {
        self.audit.state_replaced(applied);
        self.scans = Scans::new(self.page_bytes_max);
    }

    pub(super) fn is_at_limit(&self) -> bool {
        self.writes.len() + self.reads.len() + self.parked.len() >= limits::WAITING_MAX
            || self.reads.bytes() + self.parked.bytes() >= limits::WAITING_BYTES_MAX
    }
}

fn reply_to(result: WriteResult) -> Reply {
    match result {
        WriteResult::Ran(written) | WriteResult::Repeated(written) => Reply::Written(written),
        WriteResult::Cached => Reply::Busy { reason: BusyReason::Unwanted },
        WriteResult::SessionExpired => Reply::SessionExpired,
        WriteResult::OutOfWindow => Reply::Rejected { reason: RejectedReason::Sequence },
    }
}
