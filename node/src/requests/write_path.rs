//! The path of a write, from its request to its entry in the log. `pending` answers it once that
//! entry is applied.

use std::ops::ControlFlow;
use std::ops::ControlFlow::{Break, Continue};

use raft::{EntryId, ProposeError};
use wire::limits::{CHANGED_VALUES_LEN_MAX, KEY_BYTES};
use wire::{
    Author, BusyReason, Command, DecodedOp, LeaseOp, LockOp, Op, RejectedReason, Reply, Step,
    WriteId, WriteOutcome, Written,
};

use super::access::Action;
use super::cached::Since;
use super::keyed::Keyed;
use super::queued::QueuedWrite;
use super::reads::{WaitingRead, Wanted};
use super::request_id::{Caller, RequestId};
use super::reserve::Reserve;
use super::shares::{Account, Resource};
use super::writes::Cost;
use super::{audit, pending};
use crate::node::Node;
use crate::state::sessions::Admission;
use crate::work::{REQUEST_WORK, STEP_WORK};

/// A write on its way to the log.
pub(super) struct NewWrite<'a> {
    pub(super) request: RequestId,
    /// The encoded form of `write_id` and `op`.
    pub(super) command: &'a [u8],
    pub(super) write_id: WriteId,
    keyed: Option<Keyed<'a>>,
    pub(super) op: DecodedOp<'a>,
    /// The moment at which the write began to wait for clients to stop caching its keys, if it had
    /// to.
    pub(super) since: Option<Since>,
    /// The work (in units of about one copied byte) that the user is charged, whether or not the
    /// write gets a log entry.
    pub(super) work: usize,
}

/// Why a write does not get an entry now.
pub(super) enum Stop {
    /// The user lacks a role.
    Denied(Reply),
    /// The write is invalid, or this node cannot take it now.
    Declined(Reply),
    /// The write has run before, with this result.
    Repeated(Written),
    /// The write waits, and is handled again or answered later.
    Waiting,
}

impl Stop {
    pub(super) fn busy<T>(reason: BusyReason) -> ControlFlow<Stop, T> {
        Break(Stop::Declined(Reply::Busy { reason }))
    }

    pub(super) fn rejected<T>(reason: RejectedReason) -> ControlFlow<Stop, T> {
        Break(Stop::Declined(Reply::Rejected { reason }))
    }
}

impl Node {
    /// Handles a write. Returns its reply, or `None` if it is now pending.
    pub(super) fn write(
        &mut self,
        request: RequestId,
        command: &[u8],
        since: Option<Since>,
    ) -> Option<Reply> {
        let user;
        let (write_id, op, keyed, work) = match Command::decode(command) {
            Ok(Command::Write { write_id, op }) => (write_id, op, None, 0),
            Ok(Command::KeyedWrite { key, write_id, op, .. }) => {
                user = self.key_user(&request.caller);
                let (keyed, write_id) = self.complete_key(key, user.as_deref(), write_id, &op);
                (write_id, op, Some(keyed), command.len()) // it has been hashed
            }
            _ => return Some(Reply::Rejected { reason: RejectedReason::Version }),
        };
        let op = op.decoded();
        let mut write = NewWrite { request, command, write_id, keyed, op, since, work };
        let outcome = self.try_write(&mut write);
        self.requests.shares.charge(write.request.account(), write.work);
        self.audit_write(&write, &outcome);
        self.answer_write(write, outcome)
    }

    /// Takes a write through all checks, and appends it to the log. docs/design/overload.md
    /// explains the steps.
    ///
    /// Their order matters. A denied user must not learn an earlier result. A retry needs neither
    /// the leader nor any quota. And only a write that is within all limits may end the caches of
    /// others.
    fn try_write(&mut self, write: &mut NewWrite<'_>) -> ControlFlow<Stop, (EntryId, Cost)> {
        self.admit(&write.op)?;
        self.check_roles(write)?;
        if let Some(keyed) = &write.keyed {
            self.check_key(write, keyed)?;
        } else {
            self.check_session(write)?;
            self.check_as_leader(write)?;
        }
        self.wait_for_attempt_or_transfer(write)?;
        let cost = self.check_limits(write)?;
        self.pass_caches(write)?;
        Continue((self.propose(write)?, cost))
    }

    /// Rejects an operation that is invalid, or that needs a higher cluster level (the version of
    /// operations and formats).
    fn admit(&self, op: &DecodedOp<'_>) -> ControlFlow<Stop> {
        if let Err(reason) = op.validate() {
            return Stop::rejected(reason);
        }
        if self.state.level.level < op.level() {
            // A rejection is final, so only a leader that has applied all levels, and will not
            // raise it now, may give it.
            return if !self.replica.raft.is_leader() {
                Break(Stop::Declined(self.not_leader()))
            } else if !self.replica.has_applied_own_term(&self.state) {
                Stop::busy(BusyReason::Applying)
            } else if self.replica.may_raise_level(&self.state) {
                Stop::busy(BusyReason::RaisingLevel)
            } else {
                Stop::rejected(RejectedReason::Level)
            };
        }
        Continue(())
    }

    fn check_roles(&self, write: &NewWrite<'_>) -> ControlFlow<Stop> {
        let action = Action::Write(&write.write_id, &write.op);
        match self.access().deny_change(&write.request, action, &self.requests.withdrawals) {
            None => Continue(()),
            Some(reply @ Reply::Refused { .. }) => Break(Stop::Denied(reply)),
            Some(reply) => Break(Stop::Declined(reply)),
        }
    }

    /// Stops a write that has run before. A result in the session table is valid on any node,
    /// because its entry is committed.
    fn check_session(&mut self, write: &NewWrite<'_>) -> ControlFlow<Stop> {
        let admission =
            self.state.sessions.check(self.access().owner(&write.request.caller), &write.write_id);
        let Admission::Repeated(written) = admission else { return Continue(()) };
        self.replica.coverage.mark("a repeated call is answered from the session table");
        Break(Stop::Repeated(written))
    }

    pub(super) fn check_as_leader(&self, write: &NewWrite<'_>) -> ControlFlow<Stop> {
        let refusal = if self.is_forming() {
            Some(self.cannot_serve())
        } else if !self.replica.raft.is_leader() {
            Some(self.not_leader())
        } else {
            self.access().prevent_lockout(&write.request.caller, write.op.op())
        };
        refusal.map_or(Continue(()), |reply| Break(Stop::Declined(reply)))
    }

    /// Makes a write wait if an earlier attempt of it is in the log, or while this leader hands
    /// over.
    fn wait_for_attempt_or_transfer(&mut self, write: &NewWrite<'_>) -> ControlFlow<Stop> {
        if self.requests.writes.join(&write.request, &write.write_id) {
            return Break(Stop::Waiting);
        }
        if self.replica.raft.transferring_to().is_some() {
            self.requests.awaiting_transfer.push(QueuedWrite {
                request: write.request.clone(),
                command: write.command.to_vec(),
                since: None,
            });
            return Break(Stop::Waiting);
        }
        Continue(())
    }

    /// Counts the work that a write will cause, and checks it against the node's limits.
    fn check_limits(&mut self, write: &mut NewWrite<'_>) -> ControlFlow<Stop, Cost> {
        let account = write.request.account();
        let op = &write.op;
        let bytes = write.command.len();
        let changed_len = self.state.keyspace.changed_len(op);
        let key_count = op.key_count();
        if changed_len.appended + changed_len.read > CHANGED_VALUES_LEN_MAX {
            return Stop::rejected(RejectedReason::TooLarge);
        }
        let work = match *op.op() {
            Op::Lock(LockOp::Cache { prefix, .. }) => STEP_WORK * self.caches_of(prefix).len(),
            Op::User(_) => {
                STEP_WORK * (self.state.users.encoded_len() + self.requests.watches.len())
            }
            _ => changed_len.read + REQUEST_WORK * key_count.saturating_sub(1),
        };
        write.work += work;
        let work = work + self.charge_examined(account, op);
        if !account.has_quota(Resource::Audit) {
            return Stop::busy(BusyReason::Audit);
        }
        self.check_disk_space(op)?;
        let reserve_bytes = self.check_memory(account, op, bytes)?;
        if self.replica.log_is_full() && !write.request.is_renewal() {
            Stop::busy(BusyReason::Log)
        } else {
            let transaction_keys = if key_count > 1 { key_count } else { 0 };
            Continue(Cost { bytes, work, transaction_keys, reserve_bytes })
        }
    }

    fn propose(&mut self, write: &NewWrite<'_>) -> ControlFlow<Stop, EntryId> {
        let NewWrite { ref request, command, ref op, .. } = *write;
        self.replica.expire_leases(&self.state);
        // A write of keys expires nothing itself. Without an entry in front that does, it would
        // report its lease as ended while the keys of that lease can still be read.
        if self.uses_overdue_lease(op) {
            self.replica.append_expiry();
        }
        self.claim_for_old_holder(op.op())?;
        self.replica.keys_since_expiry += op.key_count();
        let authored = self.with_author(&request.caller, write);
        let entry = self.append_command(authored.as_deref().unwrap_or(command))?;
        if let Op::User(change) = op.op() {
            self.requests.withdrawals.proposed(entry, change);
        }
        Continue(entry)
    }

    /// Returns whether `op` may change keys, and names a lease that has run out but is not removed
    /// yet.
    fn uses_overdue_lease(&self, op: &DecodedOp<'_>) -> bool {
        let leases = &self.state.keyspace.leases;
        let now_ms = self.replica.clock.now_ms();
        let is_overdue = |lease| leases.contains(lease) && !leases.is_alive(lease, now_ms);
        leases.has_expired(now_ms)
            && op.op().may_change_keys()
            && op.leases().into_iter().any(is_overdue)
    }

    pub(super) fn append_command(&mut self, command: &[u8]) -> ControlFlow<Stop, EntryId> {
        match self.replica.append(command) {
            Ok(entry) => Continue(entry),
            Err(ProposeError::NotLeader { .. }) => Break(Stop::Declined(self.not_leader())),
            Err(ProposeError::Busy) => Stop::busy(self.replica.why_log_is_busy()),
        }
    }

    fn audit_write(&mut self, write: &NewWrite<'_>, outcome: &ControlFlow<Stop, (EntryId, Cost)>) {
        let NewWrite { request, op, .. } = write;
        match outcome {
            Continue((entry, _)) => {
                self.auditor().appended(request, *entry, || audit::operations(op))
            }
            Break(Stop::Denied(_)) => {
                self.auditor().denied(request, || audit::operations(op).swap_remove(0))
            }
            Break(Stop::Repeated(written)) => self.auditor().repeated(request, written.position),
            Break(Stop::Declined(_) | Stop::Waiting) => {}
        }
    }

    /// Returns the reply to a write if `outcome` already decides it. Otherwise returns `None`, and
    /// the request waits, for example until its entry is applied.
    fn answer_write(
        &mut self,
        NewWrite { request, command, write_id, .. }: NewWrite<'_>,
        outcome: ControlFlow<Stop, (EntryId, Cost)>,
    ) -> Option<Reply> {
        match outcome {
            Continue((entry, cost)) => {
                self.requests.writes.wait(entry.index, request, write_id, cost)
            }
            Break(Stop::Repeated(written))
                if matches!(written.outcome, WriteOutcome::Decided { has_reads: true, .. }) =>
            {
                let wanted = Wanted::TxnReads(command.to_vec(), written);
                self.requests.reads.push_ready(WaitingRead { request, wanted });
            }
            Break(Stop::Repeated(written)) => return Some(Reply::Written(written)),
            // A denial is final. The next leader may have granted the role or the lease already.
            Break(Stop::Denied(reply)) => {
                let wanted = Wanted::Denial(Box::new(reply), self.replica.raft.term());
                self.requests.reads.wait(WaitingRead { request, wanted });
            }
            Break(Stop::Declined(reply)) => return Some(reply),
            Break(Stop::Waiting) => {}
        }
        None
    }

    /// Refuses a write as busy if this leader or a majority lacks the disk space for it. If a
    /// majority has space, the reason is `HandingOver`, so that the client retries at the next
    /// leader.
    fn check_disk_space(&self, op: &DecodedOp<'_>) -> ControlFlow<Stop> {
        let replica = &self.replica;
        let majority_has_space = replica.raft.majority_has_space();
        let has_space = if only_deletes(op) {
            replica.has_space_for_deletes()
        } else {
            majority_has_space && !replica.is_disk_full()
        };
        if has_space {
            Continue(())
        } else if majority_has_space {
            Stop::busy(BusyReason::HandingOver)
        } else {
            Stop::busy(BusyReason::NoSpace)
        }
    }

    /// Refuses a write as busy if this leader lacks the memory for it, and hands the leadership
    /// over if another member has enough. For an accepted write, returns how many bytes it may take
    /// from the reserve (the extra memory of a full store), which is usually 0.
    fn check_memory(
        &mut self,
        account: &Account,
        op: &DecodedOp<'_>,
        command_len: usize,
    ) -> ControlFlow<Stop, u64> {
        let Some(max) = self.replica.config.max_data_bytes else { return Continue(0) };
        let data_bytes = self.data_bytes_after(op, command_len);
        if only_deletes(op) || pending::may_grow(account, data_bytes, max) {
            return Continue(0);
        }
        let reserve = Reserve { keyspace: &self.state.keyspace, account, max };
        let growth = self.state.keyspace.growth(op);
        if reserve.admits(op.op(), growth, self.requests.writes.cost().reserve_bytes) {
            return Continue(growth.bytes_max);
        }
        // The proposed writes usually take much less than they might.
        if reserve.admits(op.op(), growth, 0) {
            return Stop::busy(BusyReason::Applying);
        }
        // A user is refused before memory is full, so only a leader with clearly more would help.
        let data_bytes =
            if account.is_limited() { data_bytes + data_bytes / 6 } else { data_bytes };
        Stop::busy(if self.replica.hand_over_for_memory(data_bytes) {
            BusyReason::HandingOver
        } else {
            BusyReason::Full
        })
    }

    /// Memory of keys and values once this command and all proposed ones are applied.
    fn data_bytes_after(&self, op: &DecodedOp<'_>, command_len: usize) -> u64 {
        // The keys of a transaction take little space in the log.
        let pending = self.requests.writes.cost();
        let keys = (pending.transaction_keys + op.key_count()) as u64;
        let proposed = (pending.bytes + command_len) as u64 + KEY_BYTES * keys;
        self.state.keyspace.data_bytes() + proposed
    }

    /// Encodes the command again with what the leader adds: its user and host, and the session of
    /// its idempotency key. Returns `None` if the state needs none of them.
    fn with_author(&self, caller: &Caller, write: &NewWrite<'_>) -> Option<Vec<u8>> {
        let NewWrite { write_id, keyed, ref op, .. } = *write;
        let host = if op.has_holder() {
            caller.credentials.from.rsplit_once(':').map_or("", |(host, _)| host)
        } else {
            ""
        };
        let author = Author {
            user: self.access().author(caller, op.op()),
            host: host.trim_matches(['[', ']']),
        };
        let op = *op.op();
        let is_level_7 = wire::LEVEL_0_5 <= self.state.level.level;
        let command = match keyed {
            Some(Keyed { key, .. }) if is_level_7 => {
                Command::KeyedWrite { key, author, write_id, op }
            }
            _ if is_level_7
                && author.user.is_empty()
                && (op.may_change_keys() || matches!(op, Op::User(_)))
                && let Some(user) = self.access().borrow_name_in(&caller.credentials) =>
            {
                Command::OpenWrite { user, host: author.host, write_id, op }
            }
            _ if author != Author::default() => Command::WriteBy { author, write_id, op },
            Some(_) => Command::Write { write_id, op },
            None => return None,
        };
        let mut encoded = Vec::with_capacity(write.command.len() + 256);
        command.encode(&mut encoded);
        Some(encoded)
    }

    /// Handles a write again that has waited for a cache or for a transfer of leadership.
    pub(super) fn resume_write(
        &mut self,
        request: RequestId,
        command: &[u8],
        since: Option<Since>,
    ) {
        if self.must_queue(&request) {
            return self.requests.queued.push(QueuedWrite {
                request,
                command: command.to_vec(),
                since,
            });
        }
        self.requests.shares.charge(request.account(), REQUEST_WORK + command.len());
        let answer = self.write(request.clone(), command, since);
        self.requests.replies.extend(answer.map(|reply| (request, reply)));
    }

    /// Returns whether writes wait for a transfer of leadership that is now over: this node is
    /// still the leader, knows the next leader, or has waited for one as long as a transfer may
    /// take.
    pub(crate) fn is_transfer_over(&self) -> bool {
        let raft = &self.replica.raft;
        !self.requests.awaiting_transfer.is_empty()
            && raft.transferring_to().is_none()
            && (raft.leader().is_some() || self.replica.is_long_without_leader())
    }

    /// Resumes the writes that have awaited a transfer of leadership, once that is over.
    pub(crate) fn resume_after_transfer(&mut self) {
        if !self.is_transfer_over() {
            return;
        }
        for QueuedWrite { request, command, since } in
            std::mem::take(&mut self.requests.awaiting_transfer)
        {
            self.resume_write(request, &command, since);
        }
    }
}

/// Returns whether an operation cannot grow the data. Changes of users and archives count as such,
/// because they have small limits of their own.
fn only_deletes(op: &DecodedOp<'_>) -> bool {
    match op.op() {
        Op::Key { write, .. } => write.traits().deletes,
        _ if let Some(txn) = op.txn() => !txn.all_steps().any(Step::stores),
        op => matches!(
            op,
            Op::Lease(LeaseOp::Keep { .. } | LeaseOp::Revoke { .. })
                | Op::Lock(LockOp::Release { .. })
                | Op::History(_)
                | Op::Archive(_)
                | Op::User(_)
        ),
    }
}
