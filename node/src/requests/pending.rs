//! All pending requests of a node, and what happens to them when the state or the leader changes.

use std::collections::BTreeMap;
use std::rc::Rc;

use raft::{Index, ReadId};
use wire::{
    BusyReason, Command, KeyRecord, RangePage, RejectedReason, Reply, WriteOutcome, Written,
};

use super::audit::Audit;
use super::backups::Backups;
use super::cached::CachedWrites;
use super::callers::Callers;
use super::forwarding::Forwarding;
use super::operators::WaitingOperators;
use super::queued::{QueuedWrite, QueuedWrites};
use super::reads::{WaitingRead, WaitingReads, Wanted};
use super::request_id::AddressedReply;
use super::scans::Scans;
use super::shares::{Account, Shares, is_within_share};
use super::staleness::Staleness;
use super::watches::Watches;
use super::withdrawals::Withdrawals;
use super::writes::WaitingWrites;
use crate::state::history::History;
use crate::state::locks::ClaimId;
use crate::state::{Applied, Change, WriteResult, payload};
use crate::work::{REQUEST_WORK, STEP_WORK};

/// Pending requests, and replies to be sent.
pub struct Requests {
    pub(crate) writes: WaitingWrites,
    pub(super) withdrawals: Withdrawals,
    pub(crate) reads: WaitingReads,
    pub(crate) scans: Scans,
    pub(crate) backups: Backups,
    pub(crate) watches: Watches,
    pub(crate) staleness: Staleness,
    pub(crate) operators: WaitingOperators,
    /// Writes that have arrived while this leader hands over. They wait for the outcome, so that
    /// their clients go straight to the next leader.
    pub(crate) awaiting_transfer: Vec<QueuedWrite>,
    pub(super) queued: QueuedWrites,
    /// The reads that are postponed because their user has used up its share of a turn of the event
    /// loop, by the id of the user's `Account`.
    pub(super) deferred: BTreeMap<u64, Deferred>,
    pub shares: Shares,
    pub(crate) forwarding: Forwarding,
    pub(crate) cached: CachedWrites,
    pub(crate) callers: Callers,
    pub audit: Audit,
    pub(super) replies: Vec<AddressedReply>,
    /// At most one record of an earlier get, whose memory the next get reuses. A list, a key and a
    /// value would otherwise cost three allocations.
    pub(super) spare_records: Vec<KeyRecord>,
    page_bytes_max: usize,
}

/// The reads of one user that wait for a later turn.
#[derive(Default)]
pub(super) struct Deferred {
    pub(super) account: Rc<Account>,
    pub(super) reads: Vec<WaitingRead>,
}

impl Requests {
    pub(crate) fn new(page_bytes_max: usize, memory_bytes: Option<u64>, seed: u64) -> Requests {
        Requests {
            writes: WaitingWrites::default(),
            withdrawals: Withdrawals::default(),
            reads: WaitingReads::default(),
            scans: Scans::new(page_bytes_max),
            backups: Backups::default(),
            watches: Watches::new(seed),
            staleness: Staleness::default(),
            operators: WaitingOperators::default(),
            awaiting_transfer: Vec::new(),
            queued: QueuedWrites::default(),
            deferred: BTreeMap::new(),
            shares: Shares::new(memory_bytes),
            forwarding: Forwarding::new(seed),
            cached: CachedWrites::default(),
            callers: Callers::default(),
            audit: Audit::default(),
            replies: Vec::new(),
            spare_records: Vec::new(),
            page_bytes_max,
        }
    }

    /// Whether there are new reads, or a reply can be sent.
    pub(crate) fn has_work(&self, now_us: u64) -> bool {
        !self.replies.is_empty()
            || self.reads.has_new()
            || self.watches.is_due(now_us)
            || self.forwarding.has_work()
            || self.audit.has_records()
    }

    /// Keeps the buffers of a sent reply for the next get.
    #[inline]
    pub(crate) fn recycle(&mut self, reply: Reply) {
        if let Reply::Records { records, .. } = reply
            && records.len() == 1
        {
            self.spare_records = records;
        }
    }

    pub(crate) fn take_replies(&mut self) -> Vec<AddressedReply> {
        std::mem::take(&mut self.replies)
    }

    /// Queues the replies to the clients that waited for this applied entry. If its write had no
    /// effect because a client had just begun to cache its keys, the write is kept to be proposed
    /// again.
    pub(crate) fn applied(&mut self, applied: &Applied, entry: &[u8]) {
        self.audit.applied(applied);
        self.withdrawals.forget_up_to(applied.entry);
        let written = match applied.change {
            Change::Write(write_id, result) => Some((write_id, reply_to(result))),
            _ => None,
        };
        self.writes.applied(applied.entry.index, written, |request, reply| match reply {
            // Below level 7 an entry lacks the idempotency key, so only the client can repeat it.
            Reply::Busy { reason: BusyReason::Unwanted }
                if !request.is_keyed || wire::is_keyed_write(payload(entry)) =>
            {
                self.cached.refused(request, as_requested(entry))
            }
            Reply::Written(
                written @ Written { outcome: WriteOutcome::Decided { has_reads: true, .. }, .. },
            ) => {
                let wanted = Wanted::TxnReads(as_requested(entry), written);
                self.reads.push_ready(WaitingRead { request, wanted });
            }
            reply => self.replies.push((request, reply)),
        });
        self.replies.extend(self.operators.applied(
            applied.entry.index,
            matches!(applied.change, Change::Members | Change::Level),
        ));
    }

    /// Turns the watches that are due into ready reads, after the state has advanced to `applied`.
    /// `claims` are the clients' places in lock queues, or reservations for caches, that were
    /// granted or released.
    pub(crate) fn serve_watches(
        &mut self,
        history: &History,
        claims: &[ClaimId],
        applied: Index,
        now_us: u64,
    ) {
        self.watches.applied(history, applied);
        for claim in claims {
            self.watches.claim_changed(claim);
        }
        while let Some(read) = self.watches.pop_due(now_us) {
            self.reads.push_ready(read);
        }
    }

    /// Answers the requests that only a leader could finish, so that their clients retry at once.
    pub(crate) fn leadership_lost(&mut self, not_leader: &Reply) {
        self.watches.leadership_lost();
        self.replies
            .extend(self.cached.leadership_lost().map(|request| (request, not_leader.clone())));
        self.replies.extend(self.writes.leadership_lost());
        self.replies.extend(self.operators.leadership_lost());
    }

    /// Fails the reads that wait for their read index, because this node may never apply it.
    pub(crate) fn fail_confirmed_reads(&mut self, not_leader: &Reply) {
        self.replies.extend(
            self.reads.fail_confirmed().into_iter().map(|request| (request, not_leader.clone())),
        );
    }

    /// Stores the read indexes that raft has confirmed, and answers the `failed` reads with
    /// `not_leader`.
    pub(crate) fn confirmed(
        &mut self,
        reads: Vec<(ReadId, Index)>,
        failed: Vec<ReadId>,
        not_leader: &Reply,
    ) {
        for (batch, index) in reads {
            self.reads.confirmed(batch, index);
        }
        for batch in failed {
            self.fail_reads(batch, not_leader);
        }
    }

    pub(super) fn fail_reads(&mut self, batch: ReadId, reply: &Reply) {
        self.replies
            .extend(self.reads.failed(batch).into_iter().map(|request| (request, reply.clone())));
    }

    /// Closes all scans and backups, after a snapshot has replaced the state that they were
    /// reading.
    pub(crate) fn state_replaced(&mut self, applied: Index) {
        self.audit.skip_to(applied);
        self.scans = Scans::new(self.page_bytes_max);
        self.backups = Backups::default();
    }

    pub(super) fn deferred_of(&mut self, account: &Rc<Account>) -> &mut Deferred {
        self.deferred
            .entry(account.id)
            .or_insert_with(|| Deferred { account: Rc::clone(account), ..Deferred::default() })
    }

    /// Charges the user who wrote the entry at `index` with the growth of the data from `before` to
    /// `after` bytes. Only growth close to the memory limit `max` counts.
    pub(crate) fn count_growth(&self, index: Index, before: u64, after: u64, max: u64) {
        if let Some(account) = self.writes.account_at(index) {
            let shared = after.saturating_sub(unshared_bytes(max));
            account.growth_bytes.update(|own| (own + after).saturating_sub(before).min(shared));
        }
    }
}

fn reply_to(result: WriteResult) -> Reply {
    match result {
        WriteResult::Executed(written) | WriteResult::Repeated(written) => Reply::Written(written),
        WriteResult::Cached => Reply::Busy { reason: BusyReason::Unwanted },
        WriteResult::SessionExpired => Reply::SessionExpired,
        WriteResult::OutOfWindow => Reply::Rejected { reason: RejectedReason::Sequence },
        WriteResult::Refused(refusal) => super::keyed::reply_to(refusal),
    }
}

/// Returns the part of the memory for data that is first come, first served. Keys have no owner, so
/// only the last eighth is divided among users.
fn unshared_bytes(max: u64) -> u64 {
    max - max / 8
}

/// Returns whether a write of this user may grow the data to `data_bytes`, given the limit `max`.
pub(super) fn may_grow(account: &Account, data_bytes: u64, max: u64) -> bool {
    let shared = data_bytes.saturating_sub(unshared_bytes(max));
    let own = (account.growth_bytes.get() + account.pending_bytes() as u64).min(shared);
    if account.is_limited() {
        is_within_share(own, shared, max - unshared_bytes(max))
    } else {
        data_bytes <= max
    }
}

/// Encodes the write in an entry as its client has sent it, without the author.
fn as_requested(entry: &[u8]) -> Vec<u8> {
    if wire::is_keyed_write(payload(entry)) {
        return payload(entry).to_vec(); // a leader replaces all that it has added
    }
    let (_, write_id, op) = Command::decode(payload(entry))
        .ok()
        .and_then(Command::into_write)
        .expect("it was applied as a write");
    let mut command = Vec::new();
    wire::encode_write(&write_id, &op, &mut command);
    command
}

/// The work of making and sending a reply.
pub(crate) fn reply_work(reply: &Reply) -> usize {
    STEP_WORK
        + match reply {
            Reply::Records { records, .. } | Reply::Range(RangePage { records, .. }) => records
                .iter()
                .map(|record| 4 * STEP_WORK + record.key.len() + record.value.len())
                .sum(),
            Reply::Locks { claims, .. } => {
                claims.iter().map(|claim| REQUEST_WORK + claim.name.len() + claim.value.len()).sum()
            }
            Reply::Leases { leases, .. } => leases.len() * REQUEST_WORK,
            Reply::Caller { user: Some(user), .. } => {
                user.grants.iter().map(|grant| 4 * STEP_WORK + grant.prefix.len()).sum()
            }
            Reply::Transacted { reads: Some(pages), .. } => {
                pages.iter().flat_map(|page| &page.records).map(|record| record.encoded_len()).sum()
            }
            Reply::LeaseKeys(page) => page.keys.iter().map(|key| 4 * STEP_WORK + key.len()).sum(),
            Reply::Log(page) => page.entries.len(),
            Reply::Status(_) => 16 * REQUEST_WORK,
            _ => 0,
        }
}
