//! Requests that read the history: watches, ranges at any position, and the reads of transactions.

use std::rc::Rc;

use raft::Index;
use wire::{
    At, BusyReason, Command, EventsRead, HistoryStatus, Op, RangePage, RangeRead, RejectedReason,
    Reply, Request, Step, Written,
};

use super::reads::{Range, ReadQuery};
use super::request_id::RequestId;
use super::shares::{Account, STEP_WORK};
use crate::limits::PAGE_STEPS_MAX;
use crate::node::Node;
use crate::state::history::Gone;
use crate::state::history::change::Moment;
use crate::state::keyspace::past::Allowance;
use crate::state::map::key::KeyRange;

/// A watch that is further behind is answered at once, and the reply tells where to continue.
const SKIPPED_CHANGES_MAX: usize = 1024;

const FUTURE: Reply = Reply::Rejected { reason: RejectedReason::NoSuchPosition };

impl Node {
    pub(super) fn start_range(
        &mut self,
        request: RequestId,
        stale: bool,
        read: RangeRead,
    ) -> Option<Reply> {
        // Only a linearizable read can tell that a position or the level is not reached.
        let is_ahead = matches!(
            read.at, At::Position(position) if self.state.last_applied().index.0 < position
        );
        let wanted = ReadQuery::Range(read.into());
        match stale && !is_ahead && self.state.keyspace.history.has_level() {
            true => self.wait_for_room(request, wanted),
            false => self.read(request, wanted),
        }
    }

    pub(super) fn start_events(&mut self, request: RequestId, read: EventsRead) -> Option<Reply> {
        let (wait_ms, is_within) = (read.wait_ms, read.cursor.is_some());
        let wanted = ReadQuery::Events(read.into());
        match wait_ms > 0 && !is_within && self.state.keyspace.history.has_level() {
            true => self.watch(request, wanted, wait_ms),
            false => self.read(request, wanted),
        }
    }

    pub(super) fn watch(
        &mut self,
        request: RequestId,
        wanted: ReadQuery,
        wait_ms: u32,
    ) -> Option<Reply> {
        let watched =
            wanted.watched().filter(|(_, since)| *since <= self.state.last_applied().index);
        let Some((range, since)) =
            watched.filter(|_| self.allows(&request.caller, &wanted.request()))
        else {
            // This node is behind, or there is no such position or role. It knows once it has
            // applied everything that is committed now.
            return self.read(request, wanted);
        };
        let is_changed = self.state.keyspace.changes_after(range, since).map_or(true, |changes| {
            changes.enumerate().any(|(skipped, change)| {
                self.requests
                    .shares
                    .charge(request.account(), STEP_WORK + change.key.len() / STEP_WORK);
                skipped == SKIPPED_CHANGES_MAX || range.contains(&change.key)
            })
        });
        self.requests.watches.wait(
            request,
            wanted,
            is_changed,
            u64::from(wait_ms) * 1000,
            self.replica.clock.now_us,
        );
        None
    }

    pub(super) fn changes(&self, account: &Rc<Account>, range: &Range, since: Index) -> Reply {
        let applied = self.state.last_applied().index;
        if applied < since {
            return FUTURE;
        }
        self.page(account, |allowance| {
            let (position, changes) = self.state.keyspace.changes(
                range.keys(),
                range.keys_only,
                [since, applied],
                allowance,
            )?;
            // Without a leader, or if it waits for a snapshot or for disk space, this node hears of
            // no changes. Another may.
            Ok(if changes.is_empty() && self.is_behind() {
                self.not_leader()
            } else {
                Reply::Changes { position, changes }
            })
        })
    }

    pub(super) fn events(&self, account: &Rc<Account>, read: &EventsRead) -> Reply {
        let now = Moment { time_ms: self.replica.clock.now_ms(), ..self.state.moment() };
        if let Some(refusal) =
            self.without_history().or((Some(now.position) < read.since).then_some(FUTURE))
        {
            return refusal;
        }
        self.page(account, |allowance| {
            let page = self.state.keyspace.events(read, now, allowance)?;
            Ok(if page.events.is_empty() && self.is_behind() {
                self.not_leader()
            } else {
                Reply::Events(page)
            })
        })
    }

    pub(super) fn range(&self, account: &Rc<Account>, read: &RangeRead) -> Reply {
        if let Some(refusal) = self.without_history() {
            return refusal;
        }
        let (keyspace, applied) = (&self.state.keyspace, self.state.last_applied().index);
        self.page(account, |allowance| {
            let position = match read.at {
                At::Now => applied,
                At::Position(position) if applied.0 < position => return Ok(FUTURE),
                At::Position(position) => Index(position),
                At::AgeMs(age_ms) => keyspace.history.position_at(
                    KeyRange::of(read),
                    self.replica.clock.now_ms().checked_sub(age_ms),
                )?,
            };
            let page = keyspace.read_at(read, position, allowance)?;
            Ok(Reply::Range(RangePage { revision: self.revision(), ..page }))
        })
    }

    /// The transaction has taken effect, and the reply says so even if the user has lost the roles
    /// for its reads since.
    pub(super) fn transacted(
        &mut self,
        request: &RequestId,
        command: &[u8],
        written: Written,
    ) -> Reply {
        let may_see = |step: &Step<'_>| match step {
            Step::Read(read) => {
                self.allows(&request.caller, &Request::Range { stale: false, read: read.clone() })
            }
            _ => true,
        };
        let txn = Command::decode(command)
            .ok()
            .and_then(Command::into_write)
            .and_then(|(_, _, op)| op.txn());
        let has_reads =
            |txn: &wire::Txn<'_>| txn.all_steps().any(|step| matches!(step, Step::Read(_)));
        if request.caller.via.is_some() && txn.as_ref().is_some_and(has_reads) {
            // The follower adds the reads, as soon as it has applied the entry.
            self.replica.raft.tell_commit_index();
            return Reply::Written(written);
        }
        let allowed = txn.filter(|txn| txn.all_steps().all(may_see));
        let (reads, steps) =
            allowed.map_or((None, 0), |txn| self.state.keyspace.reads_of(&txn, written));
        self.requests.shares.charge_anyone(request.account(), STEP_WORK * steps);
        Reply::Transacted { written, reads }
    }

    /// Counts the keys that a full transaction will examine on every node, and returns that work.
    pub(super) fn charge_examined(&self, account: &Rc<Account>, op: &Op<'_>) -> usize {
        let Op::Txn { .. } = op else { return 0 };
        let next =
            Moment { position: self.state.last_applied().index.next(), ..self.state.moment() };
        let work = op.txn().map_or(0, |txn| self.state.keyspace.plan_work(&txn, next));
        self.requests.shares.charge_anyone(account, work);
        work
    }

    /// About the length of the reply to a watch, if it is short. A short one is made even if the
    /// output of all clients is at its limit.
    pub(super) fn changes_len(&self, wanted: &ReadQuery) -> usize {
        let page_bytes = self.replica.config.bounds.page_bytes_max;
        let len = wanted.watched().and_then(|(range, since)| {
            self.state.keyspace.changes_len(range, since, SKIPPED_CHANGES_MAX)
        });
        64 + len.map_or(page_bytes, |len| len.min(page_bytes))
    }

    /// The position of the last change of any key.
    pub(super) fn revision(&self) -> Index {
        self.state.keyspace.history.revision().min(self.state.last_applied().index)
    }

    pub(crate) fn history_status(&self) -> Option<HistoryStatus> {
        let history = &self.state.keyspace.history;
        history.has_level().then(|| HistoryStatus {
            oldest: history.oldest_readable(KeyRange::ALL),
            age_ms: self
                .replica
                .clock
                .now_ms()
                .saturating_sub(history.oldest(KeyRange::ALL).time_ms),
            bytes: history.bytes(),
            budget_bytes: if history.is_replicated() { history.budget() } else { 0 },
        })
    }

    /// The reply below level 5.
    fn without_history(&self) -> Option<Reply> {
        (!self.state.keyspace.history.has_level()).then(|| {
            match self.replica.may_raise_level(&self.state) {
                true => Reply::Busy { reason: BusyReason::Uncommitted },
                false => Reply::Rejected { reason: RejectedReason::Level },
            }
        })
    }

    /// Makes one page, and counts its work.
    fn page(
        &self,
        account: &Rc<Account>,
        read: impl FnOnce(&mut Allowance) -> Result<Reply, Gone>,
    ) -> Reply {
        let bytes = self.replica.config.bounds.page_bytes_max.max(1);
        let mut left = Allowance { steps: PAGE_STEPS_MAX, bytes };
        let reply = read(&mut left);
        self.requests
            .shares
            .charge_anyone(account, STEP_WORK * (PAGE_STEPS_MAX - left.steps) + bytes - left.bytes);
        let everywhere = self.state.keyspace.history.is_replicated();
        reply.unwrap_or_else(|Gone(oldest)| Reply::PositionGone { oldest, everywhere })
    }
}
