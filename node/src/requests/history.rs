//! Requests that read the history: watches, ranges at any position, and the reads of transactions.

use std::rc::Rc;

use raft::Index;
use wire::snapshot::Dated;
use wire::{
    At, BusyReason, Command, DecodedOp, EventsRead, HistoryStatus, Query, RangePage, RangeRead,
    RejectedReason, Reply, Step, Written,
};

use super::read_path::REPLY_OVERHEAD;
use super::request_id::RequestId;
use super::shares::Account;
use crate::limits::{CLOCK_TOLERANCE_MS, PAGE_STEPS_MAX};
use crate::node::Node;
use crate::state::history::Gone;
use crate::state::history::change::Moment;
use crate::state::history::labels::Present;
use crate::state::keyspace::past::Allowance;
use crate::state::map::key::KeyRange;
use crate::work::STEP_WORK;

/// How far a requested time may be ahead before it is rejected as the future. The clocks of clients
/// differ.
const CLOCK_SKEW_MS_MAX: u64 = 5_000;

const FUTURE: Reply = Reply::Rejected { reason: RejectedReason::NoSuchPosition };

impl Node {
    /// Returns whether keys of `range` have changed after the log position `since`, so that a watch
    /// can be answered at once. Also true if the watch is too far behind to check that cheaply; its
    /// reply then tells where to continue.
    pub(super) fn has_changes(
        &self,
        account: &Rc<Account>,
        range: KeyRange<'_>,
        since: Index,
    ) -> bool {
        self.state.keyspace.few_changes_after(range, since).is_none_or(|mut changes| {
            changes.any(|change| {
                self.requests.shares.charge(account, STEP_WORK + change.key.len() / STEP_WORK);
                range.contains(change.key)
            })
        })
    }

    /// Answers a watch with a page of the changes after the log position that it names, or with
    /// only those of `user`.
    pub(super) fn events(
        &self,
        request: &RequestId,
        read: &EventsRead,
        user: Option<&str>,
    ) -> Reply {
        // Only a linearizable read is sure to know the level, and the first page is one.
        if user.is_some() && read.wait_ms.is_none() && self.state.level.level < wire::LEVEL_0_5 {
            return match self.replica.may_raise_level(&self.state) {
                true => Reply::Busy { reason: BusyReason::RaisingLevel },
                false => Reply::Rejected { reason: RejectedReason::Level },
            };
        }
        let now = Dated { position: self.state.last_applied().index, wall_ms: self.wall_ms() };
        if Some(now.position) < read.since {
            return FUTURE;
        }
        let visible = self.access().visible_from(&request.caller, KeyRange::of_events(read));
        self.page(request.account(), |allowance| {
            let page = visible.events(&self.state.keyspace, read, user, now, allowance)?;
            // Without a leader, or if it waits for a snapshot or for disk space, this node hears of
            // no changes. Another may.
            Ok(if page.events.is_empty() && self.is_behind() {
                self.not_leader()
            } else {
                Reply::Events(page)
            })
        })
    }

    /// Answers a read of a range with one page, as of the requested position or time.
    pub(super) fn range(
        &self,
        request: &RequestId,
        read: &RangeRead,
        age_ms: Option<u64>,
    ) -> Reply {
        let keyspace = &self.state.keyspace;
        let applied = self.state.last_applied().index;
        let is_level_7 = wire::LEVEL_0_5 <= self.state.level.level;
        let at_time = |wall_ms| self.position_at(KeyRange::of(read), wall_ms);
        // The clock of an earlier leader may have been a little ahead.
        let now_ms = self.wall_ms().min(self.replica.wall_ms().saturating_add(CLOCK_TOLERANCE_MS));
        self.page(request.account(), |allowance| {
            let position = match read.at {
                At::Now => Some(applied),
                At::Position(position) if applied.0 < position => return Ok(FUTURE),
                At::Position(position) => Some(Index(position)),
                At::AgeMs(_) | At::WallMs(_) if self.doubts_the_time() => None,
                // An age counts back from the present, for which this node has no witness.
                At::AgeMs(_) if is_level_7 && self.replica.lacks_other_clocks() => None,
                At::AgeMs(age_ms) => at_time(now_ms.saturating_sub(age_ms))?,
                At::WallMs(wall_ms) if now_ms < wall_ms.saturating_sub(CLOCK_SKEW_MS_MAX) => {
                    return Ok(FUTURE);
                }
                At::WallMs(wall_ms) => at_time(wall_ms)?,
            };
            let Some(position) = position else {
                return Ok(Reply::Rejected { reason: RejectedReason::UnreliableTime });
            };
            if position < applied {
                let range = KeyRange::of(read);
                let visible = self.access().visible_from(&request.caller, range);
                visible.check(keyspace, range, position)?;
            }
            let mut page = keyspace.read_at(read, position, allowance)?;
            if is_level_7 {
                keyspace.add_time_left(&mut page, self.replica.clock.now_ms());
            }
            Ok(Reply::Range(RangePage { revision: self.revision(), age_ms, ..page }))
        })
    }

    /// Returns whether no question by time can be answered now, because the clocks disagree or
    /// have just jumped.
    fn doubts_the_time(&self) -> bool {
        self.replica.wall_clock.is_disputed || self.replica.has_unrecorded_doubt(&self.state)
    }

    /// Returns the log position that shows these keys as they were at `wall_ms`, or `None` if the
    /// timestamps around it are unreliable.
    fn position_at(&self, range: KeyRange<'_>, wall_ms: u64) -> Result<Option<Index>, Gone> {
        let keyspace = &self.state.keyspace;
        let position = keyspace.position_at(range, wall_ms)?;
        let now = Present { time_ms: self.replica.clock.now_ms(), wall_ms: self.replica.wall_ms() };
        let error_ms = keyspace.history.clocks.error_ms(wall_ms);
        let is_certain = !keyspace.history.is_mislabelled(range, position, wall_ms, now)
            && (error_ms == 0 || keyspace.is_unchanged_around(range, wall_ms, error_ms));
        Ok(is_certain.then_some(position))
    }

    /// Makes the reply to a transaction that has taken effect, with the results of its read steps.
    /// If the user has since lost the roles for those, the reply reports the outcome without them.
    pub(super) fn transacted(
        &mut self,
        request: &RequestId,
        command: &[u8],
        written: Written,
    ) -> Reply {
        let may_see = |step: &Step<'_>| match step {
            Step::Read(read) => {
                // A retry may name other keys than the write that ran, perhaps long ago.
                let position = match read.at {
                    At::Position(position) => Index(position).min(written.position),
                    _ => written.position.prev(),
                };
                let range = KeyRange::of(read);
                let visible = self.access().visible_from(&request.caller, range);
                self.access().allows(&request.caller, &Query::range(read.clone(), false))
                    && visible.check(&self.state.keyspace, range, position).is_ok()
            }
            _ => true,
        };
        let txn = Command::decode(command)
            .ok()
            .and_then(Command::into_write)
            .and_then(|(_, _, op)| op.decode_txn());
        if request.caller.via.is_some() {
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

    /// Counts the keys that every node will examine in a transaction's ranges. Returns that work.
    pub(super) fn charge_examined(&self, account: &Rc<Account>, op: &DecodedOp<'_>) -> usize {
        let Some(txn) = op.txn().filter(|txn| txn.has_ranges()) else { return 0 };
        let next =
            Moment { position: self.state.last_applied().index.next(), ..self.state.moment() };
        let work = self.state.keyspace.plan_work(txn, next);
        self.requests.shares.charge_anyone(account, work);
        work
    }

    /// Estimates the length of the reply to a watch. A short reply is made even if the output of
    /// all clients is at its limit.
    pub(super) fn changes_len(&self, read: &EventsRead) -> usize {
        let page_bytes = self.replica.config.bounds.page_bytes_max;
        let len = read
            .since
            .and_then(|since| self.state.keyspace.changes_len(KeyRange::of_events(read), since));
        REPLY_OVERHEAD + len.map_or(page_bytes, |len| len.min(page_bytes))
    }

    /// Returns the log position of the last change of any key.
    pub(super) fn revision(&self) -> Index {
        self.state.keyspace.history.revision().min(self.state.last_applied().index)
    }

    pub(crate) fn history_status(&self) -> HistoryStatus {
        self.state.keyspace.history.status(self.wall_ms())
    }

    /// Returns the wall-clock timestamp that a change of a key would get now. It is never before
    /// that of the last change.
    fn wall_ms(&self) -> u64 {
        self.replica.wall_ms().max(self.state.keyspace.history.wall_ms())
    }

    /// Runs `read` with the limits on steps and bytes of one page of results, and charges the work
    /// that it did to the user's `account`.
    fn page(
        &self,
        account: &Rc<Account>,
        read: impl FnOnce(&mut Allowance) -> Result<Reply, Gone>,
    ) -> Reply {
        let bytes = self.replica.config.bounds.page_bytes_max.max(1);
        let mut left = Allowance::of_page(bytes);
        let reply = read(&mut left);
        self.requests
            .shares
            .charge_anyone(account, STEP_WORK * (PAGE_STEPS_MAX - left.steps) + bytes - left.bytes);
        let everywhere = self.state.keyspace.history.is_replicated();
        reply.unwrap_or_else(|Gone(oldest)| Reply::PositionGone { oldest, everywhere })
    }
}
