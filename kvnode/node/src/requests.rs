//! Requests of clients: decides whether to accept each, and passes it to the replica. These methods
//! of `Node` connect the pending requests, the state and the replica.

mod access; // what each client may do
pub mod audit; // audit records
mod backups; // backups that are being read
mod cached; // writes of keys that clients cache
mod forwarding; // requests that a follower passes to the leader
mod history; // watches, and reads of the past
mod members; // requests for the cluster itself
mod operators; // pending membership changes and transfers
pub(crate) mod pending; // all pending requests
mod queued; // writes that wait to be proposed or forwarded
mod ranges; // ranges of keys, found by a key in them
pub(crate) mod reads; // pending reads
pub(crate) mod request_id; // where to send a reply
pub(crate) mod scans; // open scans
pub mod shares; // each user's share of memory and time
pub(crate) mod staleness; // how old a stale read may be
mod watches; // watches that wait for a change
pub(crate) mod writes; // pending writes

use std::ops::ControlFlow;
use std::rc::Rc;

use cached::Since;
use queued::QueuedWrite;
use raft::{ClusterId, Index, ProposeError, ReadError};
use reads::{Range, ReadQuery, WaitingRead};
use request_id::{AddressedReply, Caller, ClientId, RequestId, RequestKind};
use shares::{Account, REQUEST_WORK, Resource, STEP_WORK};
use wire::command::{Command, Op};
use wire::hello::{Origin, Refused, Welcome};
use wire::limits::{
    CHANGED_VALUES_LEN_MAX, KEYS_LEN_MAX, LEASES_PER_PAGE_MAX, USERS_LEN_MAX, VALUES_LEN_MAX,
};
use wire::{
    Author, BusyReason, CallId, ClaimState, Credentials, Item, LeaseOp, LeaseStatus, LockClaim,
    LockOp, OWNERS_LEVEL, Page, RejectedReason, Reply, Request, Role, Scan, Step, Value, Watch,
    WriteOutcome,
};
use writes::Cost;

use crate::limits::{self, ENDED_CACHES_MAX};
use crate::node::Node;
use crate::state::keyspace::KEY_BYTES;
use crate::state::locks::ClaimId;
use crate::state::sessions::Admission;

/// The longest encoded `Holder`.
const HOLDER_LEN_MAX: usize = 2 * wire::limits::NAME_LEN_MAX + 12;

impl Node {
    /// A client has greeted. It may name the cluster that it expects.
    pub fn client_greeted(
        &mut self,
        client: ClientId,
        cluster_id: Option<ClusterId>,
        credentials: Credentials,
    ) -> Result<Welcome, Refused> {
        // A node that only waits for its first members is no other cluster yet, and says so.
        let is_waiting = self.is_new() && self.members().count() > 1;
        if let Some(theirs) = cluster_id.filter(|_| !is_waiting) {
            self.check_cluster("client", theirs)?;
        }
        if let Some(message) = self.old_copy.clone() {
            return Err(Refused { reason: wire::RefusedReason::OldCopy, message });
        }
        self.identify(client, credentials)?;
        Ok(self.welcome())
    }

    /// Handles a request, which had been received at `now_us`.
    pub fn request(
        &mut self,
        client: ClientId,
        request_id: u64,
        request: Request<'_>,
        now_us: u64,
    ) {
        self.replica.clock.read(now_us);
        let caller = Rc::clone(self.requests.callers.entry(client).or_default());
        self.handle(client, request_id, caller, request);
    }

    /// Handles a request of a client of this node or of a follower.
    fn handle(
        &mut self,
        client: ClientId,
        request_id: u64,
        caller: Rc<Caller>,
        request: Request<'_>,
    ) {
        let (account, (resource, bytes)) = (self.account_of(&caller), memory_of(&request));
        let (has_room, hold) = (account.has_room(resource), account.hold(resource, bytes));
        let id = RequestId {
            client,
            request_id,
            kind: RequestKind::of(&request),
            received_us: self.replica.clock.now_us,
            caller,
            hold,
        };
        let answer = match request {
            Request::Status | Request::Members => self.serve(id.clone(), request),
            _ if let Err(reason) = request.validate() => Some(Reply::Rejected { reason }),
            // Its keys, sessions and users are older ones, or none.
            _ if self.replica.is_refilling() => Some(self.not_leader()),
            _ if let Some(removed) = self.if_removed() => Some(removed),
            _ if !has_room => Some(Reply::Busy { reason: BusyReason::Waiting }),
            Request::Write { command } if self.must_queue(&id) => {
                // A follower limits by itself what it forwards.
                if id.caller.via.is_none() {
                    self.requests.shares.charge(&account, REQUEST_WORK + bytes);
                }
                let write = QueuedWrite { request: id, command: command.to_vec(), since: None };
                return self.requests.queued.push(write);
            }
            _ if let Some(leader) = self.forwards_to(&id, &request) => {
                self.forward(leader, id.clone(), request)
            }
            _ => self.serve(id.clone(), request),
        };
        self.requests.shares.charge(&account, REQUEST_WORK + bytes);
        self.requests.replies.extend(answer.map(|reply| (id, reply)));
    }

    /// `None`: the request is pending.
    fn serve(&mut self, id: RequestId, request: Request<'_>) -> Option<Reply> {
        match request {
            Request::ChangeMembers { .. }
            | Request::PinLevel { .. }
            | Request::TransferLeader { .. }
                if let Some(denied) = self.deny_change(&id, &request) =>
            {
                Some(denied)
            }
            Request::WhoAmI => self.read(id, ReadQuery::Caller),
            Request::Write { command } => self.write(id, command, None),
            Request::Get { key } => self.get(id, key, false),
            Request::GetStale { key } => self.get(id, key, true),
            Request::GetMany { stale, keys } => self.get_many(id, stale, &keys),
            Request::Scan(scan) => self.scan(id, scan),
            Request::ScanNext { scan } => self.wait_for_room(id, ReadQuery::Page(scan)),
            Request::Watch(Watch { from, to, since, keys_only, wait_ms }) => {
                let range =
                    Range { from: from.into(), to: to.map(Into::into), keys_only, limit: None };
                self.watch(id, ReadQuery::Changes(range, since), wait_ms)
            }
            Request::Events(read) => self.start_events(id, read),
            Request::Range { stale, read } => self.start_range(id, stale, read),
            Request::LeaseKeys { lease, from } => {
                self.read(id, ReadQuery::LeaseKeys(lease, from.map(Into::into)))
            }
            Request::Leases { after } => self.read(id, ReadQuery::Leases(after)),
            Request::WaitLock { name, token, wait_ms, unused } => {
                self.wait_lock(id, (name.into(), token), wait_ms, unused)
            }
            Request::Locks { from, after } => {
                self.read(id, ReadQuery::Claims((from.into(), after)))
            }
            Request::Users => self.read(id, ReadQuery::Users),
            Request::Backup { part: 0 } => self.read(id, ReadQuery::Backup(0)),
            Request::Backup { part } => self.wait_for_room(id, ReadQuery::Backup(part)),
            Request::Status => Some(Reply::Status(Box::new(self.status()))),
            Request::ChangeMembers { tried_after, change } => {
                self.change_members(id, tried_after, change)
            }
            Request::PinLevel { level } => self.pin_level(id, level),
            Request::TransferLeader { to } => self.transfer_leader(id, to.as_deref()),
            Request::Members => Some(Reply::Members {
                leader: self.replica.raft.leader(),
                members: self.members().addresses(),
            }),
        }
    }

    /// A turn of the event loop has taken `took_us`, and ends now. Resumes queued writes, and the
    /// reads of users who had used their share of it.
    pub fn end_turn(&mut self, took_us: u64, now_us: u64) {
        self.allow_work(self.replica.config.bounds.turn_work_max);
        self.requests.shares.end_turn(took_us, now_us);
        let due: Vec<_> = self
            .requests
            .deferred
            .extract_if(.., |_, deferred| deferred.account.may_work())
            .collect();
        for (_, mut deferred) in due {
            let is_awaited = |request: &RequestId| {
                request.caller.via.is_some() || self.requests.callers.contains_key(&request.client)
            };
            deferred
                .reads
                .drain(..)
                .filter(|read| is_awaited(&read.request))
                .for_each(|read| self.requests.reads.wait_for_room(read));
        }
        self.start_queued_writes();
    }

    fn resume_write(&mut self, request: RequestId, command: &[u8], since: Option<Since>) {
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

    /// `since`: when the write began to wait for claims of caches, if it has waited.
    fn write(
        &mut self,
        mut request: RequestId,
        command: &[u8],
        since: Option<Since>,
    ) -> Option<Reply> {
        let account = Rc::clone(request.account());
        let Ok(Command::Write { call, op }) = Command::decode(command) else {
            return Some(Reply::Rejected { reason: RejectedReason::Version });
        };
        if let Err(reason) = op.validate() {
            return Some(Reply::Rejected { reason });
        }
        if self.state.level.level < op.level() {
            // A rejection is final, so only a leader that has applied all levels, and will not
            // raise it now, may give it.
            let is_final = self.replica.has_applied_own_term(&self.state)
                && !self.replica.may_raise_level(&self.state);
            return Some(match self.replica.raft.is_leader() {
                true if is_final => Reply::Rejected { reason: RejectedReason::Level },
                true => Reply::Busy { reason: BusyReason::Uncommitted },
                false => self.not_leader(),
            });
        }
        if let Some(denied) = self.deny_change(&request, &Request::Write { command }) {
            return Some(denied);
        }
        // A reply kept in the session table is valid on any node: its entry is applied here, so it
        // is committed.
        if let Admission::Repeated(written) =
            self.state.sessions.check(self.owner(&request.caller), &call)
        {
            self.replica.coverage.mark("a repeated call is answered from the session table");
            self.audit_repeated(&request, written.position);
            if let WriteOutcome::Decided { .. } = written.outcome {
                return self.wait_for_room(request, ReadQuery::TxnReads(command.to_vec(), written));
            }
            return Some(Reply::Written(written));
        }
        if self.is_forming() {
            return Some(self.cannot_serve());
        }
        if !self.replica.raft.is_leader() {
            return Some(self.not_leader());
        }
        // The first write of a new cluster waits for the level, so that the history has it.
        if self.state.keyspace.is_new() && self.replica.may_raise_level(&self.state) {
            return Some(Reply::Busy { reason: BusyReason::Uncommitted });
        }
        if let Some(refused) = self.prevent_lockout(&request.caller, &op) {
            return Some(refused);
        }
        if self.requests.writes.join(&request, &call) {
            return None;
        }
        if self.replica.raft.transferring_to().is_some() {
            self.requests.parked.push((request, command.to_vec()));
            return None;
        }
        let cost = match self.limit_write(&request, &op, command.len(), since.is_some()) {
            ControlFlow::Continue(cost) => cost,
            ControlFlow::Break(refused) => return Some(refused),
        };
        let claims = self.state.keyspace.locks.caches.against(&op);
        self.requests.shares.charge(&account, STEP_WORK * claims.len());
        let awaited = self.notify_caches(&claims);
        // Pending claims count like waiting writes, so that a burst of them cannot go far beyond
        // their limit.
        if since.is_none() && (awaited.is_some() || matches!(op, Op::Lock(LockOp::Cache { .. }))) {
            let Some(hold) = account.try_hold(Resource::CachedWrites, command.len()) else {
                return Some(Reply::Busy { reason: BusyReason::Unwanted });
            };
            request.hold = hold;
        }
        if let Some(claim) = awaited {
            self.requests.cached.wait(claim, since, self.replica.clock.now_us, request, command);
            return None;
        }
        let authored = self.with_author(&request.caller, call, op);
        match self
            .end_caches(claims)
            .and_then(|()| self.replica.append(authored.as_deref().unwrap_or(command)))
        {
            Ok(id) => {
                self.audit_appended(&request, id, || audit::operations(&op));
                self.requests.writes.wait(id.index, request, call, cost);
                None
            }
            Err(ProposeError::NotLeader { .. }) => Some(self.not_leader()),
            Err(ProposeError::Busy) => Some(Reply::Busy { reason: BusyReason::Uncommitted }),
        }
    }

    /// Counts the work that a write will cause. Returns the reply if that, or anything else that it
    /// needs, is above a limit.
    fn limit_write(
        &mut self,
        request: &RequestId,
        op: &Op<'_>,
        command_len: usize,
        has_waited: bool,
    ) -> ControlFlow<Reply, Cost> {
        let (account, keyspace) = (request.account(), &self.state.keyspace);
        let (work, is_unwanted) = match *op {
            Op::Lease(LeaseOp::Keep { lease }) => {
                (0, self.requests.cached.is_unwanted(Index(lease.0.get())))
            }
            Op::Lock(LockOp::Cache { prefix, .. }) => {
                let others = keyspace.locks.caches.against(&Op::DeletePrefix { prefix });
                // New claims wait until the writers of these keys are done.
                let has_writers = others.iter().any(|token| {
                    self.requests.cached.is_unwanted(*token) && self.requests.cached.is_used(*token)
                });
                let is_at_limit = account.is_limited()
                    && keyspace.locks.caches.count_of(self.owner(&request.caller))
                        >= limits::USER_CACHES_MAX;
                (STEP_WORK * others.len(), is_at_limit || has_writers && !has_waited)
            }
            Op::User(_) => {
                (STEP_WORK * (self.state.users.encoded_len() + self.requests.watches.len()), false)
            }
            _ => match keyspace.changed_len(op) {
                len if len > CHANGED_VALUES_LEN_MAX => {
                    return ControlFlow::Break(Reply::Rejected {
                        reason: RejectedReason::TooLarge,
                    });
                }
                len => (len + REQUEST_WORK * op.key_count().saturating_sub(1), false),
            },
        };
        self.requests.shares.charge(account, work);
        let work = work + self.charge_examined(account, op);
        let reason = if is_unwanted {
            BusyReason::Unwanted
        } else if !account.has_room(Resource::Audit) {
            BusyReason::Audit
        } else if let Some(reason) = self.lacks_room(account, op, command_len) {
            reason
        } else if self.replica.log_is_full() && !request.is_renewal() {
            BusyReason::Log
        } else {
            let transaction_keys = Some(op.key_count()).filter(|count| *count > 1).unwrap_or(0);
            return ControlFlow::Continue(Cost { bytes: command_len, work, transaction_keys });
        };
        ControlFlow::Break(Reply::Busy { reason })
    }

    /// The command with its author, if the state needs that.
    fn with_author(&self, caller: &Caller, call: CallId, op: Op<'_>) -> Option<Vec<u8>> {
        let host = if op.has_holder() {
            caller.credentials.from.rsplit_once(':').map_or("", |(host, _)| host)
        } else {
            ""
        };
        let author = Author { user: self.owner(caller), host: host.trim_matches(['[', ']']) };
        (OWNERS_LEVEL <= self.state.level.level && author != Author::default()).then(|| {
            let mut command = Vec::with_capacity(256);
            Command::WriteBy { author, call, op }.encode(&mut command);
            command
        })
    }

    /// Tells the clients of these claims of caches that they are unwanted. Returns one that a write
    /// must wait for.
    fn notify_caches(&mut self, claims: &[Index]) -> Option<Index> {
        let cached = &mut self.requests.cached;
        for token in claims {
            if cached.want_end(*token)
                && let Some(claim) = self.state.keyspace.locks.cache(*token)
            {
                self.requests.watches.claim_changed(&claim);
            }
        }
        // Clients confirm in about the order in which they were told. A write that waited for the
        // first would be handled again after each.
        claims.iter().copied().rfind(|token| cached.is_used(*token))
    }

    /// Logs the end of these claims of caches. None of them is used any more.
    fn end_caches(&mut self, mut tokens: Vec<Index>) -> Result<(), ProposeError> {
        tokens.retain(|token| !self.requests.cached.is_ending(*token));
        for tokens in tokens.chunks(ENDED_CACHES_MAX) {
            let mut payload = Vec::new();
            Command::EndCaches { tokens: tokens.to_vec() }.encode(&mut payload);
            self.replica.append(&payload)?;
            tokens.iter().for_each(|token| self.requests.cached.ending(*token));
        }
        Ok(())
    }

    /// These claims have ended, or have got their lock.
    pub(crate) fn claims_changed(&mut self, claims: &[ClaimId]) {
        let refused = self.requests.cached.take_refused(self.replica.clock.now_us);
        self.write_again(refused);
        for claim in claims {
            let writes = self.requests.cached.ended(claim.1);
            self.write_again(writes);
        }
    }

    /// Answers writes that have waited for long, so that their clients retry instead of treating
    /// this node as dead.
    pub(crate) fn answer_late_writes(&mut self) {
        let late = self.requests.cached.take_late(self.replica.clock.now_us);
        self.requests.replies.extend(
            late.into_iter().map(|request| (request, Reply::Busy { reason: BusyReason::Unwanted })),
        );
    }

    /// Handles writes that have waited for the end of a claim.
    fn write_again(&mut self, writes: Vec<(Since, (RequestId, Vec<u8>))>) {
        for (since, (request, command)) in writes {
            self.resume_write(request, &command, Some(since));
        }
    }

    /// Whether the transfer is over: this node is still the leader, knows the next leader, or has
    /// waited for one as long as a transfer may take.
    pub(crate) fn can_release_parked(&self) -> bool {
        let raft = &self.replica.raft;
        !self.requests.parked.is_empty()
            && raft.transferring_to().is_none()
            && (raft.leader().is_some() || self.replica.is_long_without_leader())
    }

    /// Handles the parked writes like new ones.
    pub(crate) fn release_parked(&mut self) {
        if !self.can_release_parked() {
            return;
        }
        for (request, command) in std::mem::take(&mut self.requests.parked) {
            self.resume_write(request, &command, None);
        }
    }

    fn get(&mut self, request: RequestId, key: &[u8], stale: bool) -> Option<Reply> {
        if stale {
            self.wait_for_room(request, ReadQuery::StaleValue(key.into()))
        } else {
            self.read(request, ReadQuery::Value(key.into()))
        }
    }

    fn get_many(&mut self, request: RequestId, stale: bool, keys: &[&[u8]]) -> Option<Reply> {
        let keys = keys.iter().map(|key| Box::from(*key)).collect();
        if stale {
            self.wait_for_room(request, ReadQuery::StaleValues(keys))
        } else {
            self.read(request, ReadQuery::Values(keys))
        }
    }

    fn scan(&mut self, request: RequestId, scan: Scan<'_>) -> Option<Reply> {
        let Scan { stale, keys_only, from, to, limit } = scan;
        let range = Range { from: from.into(), to: to.map(Into::into), keys_only, limit };
        if stale {
            self.wait_for_room(request, ReadQuery::StaleScan(range))
        } else {
            self.read(request, ReadQuery::Scan(range))
        }
    }

    /// Answers when the claim holds its lock, has ended, or has waited for long enough. The claim
    /// of a cache holds from the beginning: its client waits until it is unwanted, which only the
    /// leader knows, and then, `unused`, until it has ended.
    fn wait_lock(
        &mut self,
        request: RequestId,
        claim: ClaimId,
        wait_ms: u32,
        unused: bool,
    ) -> Option<Reply> {
        if self.state.last_applied().index < claim.1
            || !self.allows(
                &request.caller,
                &Request::WaitLock { name: &claim.0, token: claim.1, wait_ms, unused },
            )
        {
            // as for a watch: this node is behind, or there is no such claim or role
            return self.read(request, ReadQuery::Claim(claim));
        }
        let is_cache = self.state.keyspace.locks.is_cache(&claim);
        if is_cache && !self.replica.raft.is_leader() {
            return Some(self.not_leader());
        }
        let is_decided = match self.claim_state(&claim) {
            ClaimState::Waiting => false,
            ClaimState::Held => !is_cache,
            ClaimState::Unwanted => !unused,
            ClaimState::Ended => true,
        };
        if is_cache && unused {
            let writes = self.requests.cached.unused(claim.1);
            self.write_again(writes);
        }
        let pace_us = if unused && !is_decided { limits::UNUSED_CLAIM_PACE_US } else { 0 };
        let (wait_us, now_us) = (u64::from(wait_ms) * 1000, self.replica.clock.now_us);
        self.requests.watches.wait_at_least(
            pace_us,
            request,
            ReadQuery::Claim(claim),
            is_decided,
            wait_us,
            now_us,
        );
        None
    }

    fn claim_state(&self, claim: &ClaimId) -> ClaimState {
        match self.state.keyspace.locks.state(claim) {
            ClaimState::Held if self.requests.cached.is_unwanted(claim.1) => ClaimState::Unwanted,
            state => state,
        }
    }

    /// A stale read waits only for room for its reply, not for a leader. So pending linearizable
    /// reads do not keep it out.
    fn wait_for_room(&mut self, request: RequestId, wanted: ReadQuery) -> Option<Reply> {
        self.requests.reads.wait_for_room(WaitingRead { request, wanted });
        None
    }

    /// A linearizable read: raft determines the index to read at.
    fn read(&mut self, request: RequestId, wanted: ReadQuery) -> Option<Reply> {
        if self.is_forming() {
            return Some(self.cannot_serve());
        }
        self.requests.reads.wait(WaitingRead { request, wanted });
        None
    }

    /// Asks raft for one index for all new reads.
    pub(crate) fn start_reads(&mut self) {
        let Some(batch) = self.requests.reads.close_batch() else { return };
        let reply = match self.replica.raft.read(batch) {
            Ok(()) => return,
            Err(ReadError::NoLeader) => self.not_leader(),
            Err(ReadError::Busy) => Reply::Busy { reason: BusyReason::Waiting },
        };
        self.requests.fail_reads(batch, &reply);
    }

    /// Makes the reply to a read. Reads of a client with a full output buffer stay parked:
    /// requests of a few bytes must not fill the memory with values.
    pub(crate) fn answer(
        &mut self,
        read: WaitingRead,
        room: impl FnOnce(ClientId) -> usize,
    ) -> Option<AddressedReply> {
        if !read.request.account().may_work() {
            self.requests.deferred_of(read.request.account()).reads.push(read);
            return None;
        }
        let room = room(read.request.client);
        if room < usize::MAX && self.answer_len_max(&read.wanted) > room {
            self.requests.shares.charge(read.request.account(), REQUEST_WORK);
            self.requests.reads.park(read);
            return None;
        }
        let client = read.request.client;
        if let ReadQuery::TxnReads(command, written) = &read.wanted {
            let reply = self.transacted(&read.request, command, *written);
            return Some((read.request, reply));
        }
        if let Some(denied) = self.deny_read(&read.request.caller, &read.wanted.request()) {
            return Some((read.request, denied));
        }
        let reply = match read.wanted {
            ReadQuery::Value(key) => {
                Reply::Value { value: self.value(&key), position: self.state.last_applied().index }
            }
            ReadQuery::StaleValue(key) => Reply::StaleValue {
                value: self.value(&key),
                position: self.state.last_applied().index,
                age_ms: self.requests.staleness.ms(self.replica.clock.now_us),
            },
            ReadQuery::Values(keys) => self.values(&keys, None),
            ReadQuery::StaleValues(keys) => {
                self.values(&keys, self.requests.staleness.ms(self.replica.clock.now_us))
            }
            ReadQuery::Scan(range) => self.open_scan(&read.request, &range, None),
            ReadQuery::StaleScan(range) => self.open_scan(
                &read.request,
                &range,
                self.requests.staleness.ms(self.replica.clock.now_us),
            ),
            ReadQuery::Changes(range, since) => self.changes(read.request.account(), &range, since),
            ReadQuery::Events(events) => self.events(read.request.account(), &events),
            ReadQuery::Range(range) => self.range(read.request.account(), &range),
            ReadQuery::LeaseKeys(lease, from) => self.lease_keys(lease, from.as_deref()),
            ReadQuery::TxnReads(..) => unreachable!("it was answered above"),
            ReadQuery::Backup(part) => {
                self.requests.backups.part(&mut self.state, client, part, &self.replica.clock)
            }
            ReadQuery::Page(scan) => self.requests.scans.next(
                &mut self.state.keyspace,
                client,
                scan,
                &self.replica.clock,
            ),
            ReadQuery::Leases(after) => self.leases(&read.request.caller, after),
            // Without a leader this node does not hear that others release the lock. Another
            // may.
            ReadQuery::Claim(claim) => match self.claim_state(&claim) {
                ClaimState::Waiting if self.is_behind() => self.not_leader(),
                ClaimState::Held
                    if self.state.keyspace.locks.is_cache(&claim)
                        && !self.replica.raft.is_leader() =>
                {
                    self.not_leader()
                }
                state => Reply::Claim { position: self.state.last_applied().index, state },
            },
            ReadQuery::Claims(after) => self.claims(&read.request, after),
            ReadQuery::Caller => Reply::Caller {
                user: self.state.users.with_credentials(&read.request.caller.credentials).cloned(),
                enforced: self.is_restricted(),
            },
            ReadQuery::Users => Reply::Users {
                position: self.state.last_applied().index,
                users: self.state.users.list(),
            },
        };
        Some((read.request, reply))
    }

    /// Whether the leader may have committed more than this node has applied, for some time.
    pub(crate) fn is_behind(&self) -> bool {
        let age_ms = self.requests.staleness.ms(self.replica.clock.now_us);
        self.replica.raft.leader().is_none()
            || age_ms.is_none_or(|age_ms| age_ms > self.behind_ms())
    }

    fn behind_ms(&self) -> u64 {
        limits::BEHIND_MS + self.extra_timeout_us() / 1_000
    }

    /// Whether that has lasted for longer than an election usually does.
    pub(crate) fn is_cut_off(&self) -> bool {
        let now_us = self.replica.clock.now_us;
        self.requests
            .staleness
            .ms(now_us)
            .unwrap_or(now_us.saturating_sub(self.counters.started_us) / 1000)
            > self.behind_ms()
    }

    fn leases(&self, caller: &Caller, after: u64) -> Reply {
        let (all, user, time_ms) =
            (&self.state.keyspace.leases, self.user(caller), self.replica.clock.now_ms());
        let (leases, last) = match self.is_restricted() && !user.may(Role::Read, b"") {
            true => all.list_of(&user.name, after, LEASES_PER_PAGE_MAX, time_ms),
            false => all.list(after, LEASES_PER_PAGE_MAX, time_ms),
        };
        let holders =
            leases.iter().filter_map(|status| all.holder(status.lease)).cloned().collect();
        Reply::Leases { position: self.state.last_applied().index, last, leases, holders, time_ms }
    }

    fn lease_keys(&self, lease: wire::LeaseId, from: Option<&[u8]>) -> Reply {
        let leases = &self.state.keyspace.leases;
        let (mut next, _) = leases.list(lease.0.get() - 1, 1, self.replica.clock.now_ms());
        let mut later = from.into_iter().flat_map(|from| leases.keys_from(lease, from)).peekable();
        let (mut keys, mut bytes) = (Vec::new(), 0);
        while let Some(key) = later.next_if(|_| bytes < self.replica.config.bounds.page_bytes_max) {
            bytes += size_of::<Vec<u8>>() + key.len();
            keys.push(key.to_vec());
        }
        let (status, rest) =
            (next.pop_if(|next| next.lease == lease), later.next().map(<[u8]>::to_vec));
        Reply::LeaseKeys(wire::LeaseKeys { revision: self.revision(), status, rest, keys })
    }

    /// The claims that the user may read. It does not look at the others.
    fn claims(&self, request: &RequestId, after: ClaimId) -> Reply {
        let (keyspace, time_ms) = (&self.state.keyspace, self.replica.clock.now_ms());
        let granted = self.user(&request.caller).grants.iter().map(|grant| &grant.prefix[..]);
        let mut prefixes: Vec<&[u8]> =
            if self.is_restricted() { granted.collect() } else { vec![b""] };
        self.requests
            .shares
            .charge(request.account(), (REQUEST_WORK + after.0.len()) * prefixes.len());
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        let later = prefixes.into_iter().flat_map(|prefix| {
            keyspace
                .claims(after.clone().max((prefix.into(), Index(0))), time_ms)
                .take_while(|claim| claim.name.starts_with(prefix))
        });
        let (mut later, mut claims, mut holders, mut bytes) =
            (later.peekable(), Vec::new(), Vec::new(), 0);
        while let Some(claim) = later.next_if(|_| bytes < self.replica.config.bounds.page_bytes_max)
        {
            bytes += size_of::<LockClaim>() + HOLDER_LEN_MAX + claim.name.len();
            holders.extend(keyspace.locks.holder(&(claim.name[..].into(), claim.token)).cloned());
            claims.push(claim);
        }
        Reply::Locks {
            position: self.state.last_applied().index,
            last: later.peek().is_none(),
            claims,
            holders,
            time_ms,
        }
    }

    fn value(&self, key: &[u8]) -> Option<Value> {
        self.state.keyspace.get(key, self.replica.clock.now_ms())
    }

    /// Those of the keys that exist. They must fit into one reply, since they are read at one
    /// position.
    fn values(&self, keys: &[Box<[u8]>], age_ms: Option<u64>) -> Reply {
        if self.values_len(keys) > VALUES_LEN_MAX {
            return Reply::Rejected { reason: RejectedReason::TooLarge };
        }
        let item = |key: &[u8]| {
            let Value { version, modified, value, lease } = self.value(key)?;
            Some(Item { key: key.to_vec(), version, modified, value, lease })
        };
        let items = keys.iter().filter_map(|key| item(key)).collect();
        Reply::Page(Page {
            scan: 0,
            position: self.state.last_applied().index,
            age_ms,
            last: true,
            items,
        })
    }

    fn values_len(&self, keys: &[Box<[u8]>]) -> usize {
        keys.iter().map(|key| self.state.keyspace.value_len(key)).sum()
    }

    fn open_scan(&mut self, request: &RequestId, range: &Range, age_ms: Option<u64>) -> Reply {
        if !self.requests.scans.may_open(request.client)
            || !request.account().has_room(Resource::Scans)
        {
            return Reply::Busy { reason: BusyReason::Waiting };
        }
        let position = self.state.last_applied().index;
        self.requests.scans.open(
            &mut self.state.keyspace,
            position,
            request,
            range,
            age_ms,
            &self.replica.clock,
        )
    }

    /// Upper bound of the reply's length. For a page it is the largest possible, without a look at
    /// the keys.
    fn answer_len_max(&self, wanted: &ReadQuery) -> usize {
        match wanted {
            ReadQuery::Value(key) | ReadQuery::StaleValue(key) => {
                64 + self.state.keyspace.value_len(key)
            }
            ReadQuery::Values(keys) | ReadQuery::StaleValues(keys) => {
                self.values_len(keys).min(VALUES_LEN_MAX) + KEYS_LEN_MAX
            }
            ReadQuery::Claim(_) | ReadQuery::Caller => 64,
            ReadQuery::Backup(_) => limits::PAGE_BYTES_MAX,
            ReadQuery::Scan(_)
            | ReadQuery::StaleScan(_)
            | ReadQuery::Page(_)
            | ReadQuery::Range(_)
            | ReadQuery::TxnReads(..)
            | ReadQuery::LeaseKeys(..)
            | ReadQuery::Claims(_) => self.replica.config.bounds.page_bytes_max,
            ReadQuery::Changes(..) | ReadQuery::Events(_) => self.changes_len(wanted),
            ReadQuery::Leases(_) => {
                LEASES_PER_PAGE_MAX * (size_of::<LeaseStatus>() + HOLDER_LEN_MAX)
            }
            ReadQuery::Users => USERS_LEN_MAX,
        }
    }

    /// The client has read its output, so parked replies may fit now.
    pub fn client_has_room(&mut self, client: ClientId) {
        self.requests.reads.unpark(client);
    }

    /// The client has disconnected: drops its scans and pending requests.
    pub fn client_gone(&mut self, client: ClientId) {
        if self.requests.callers.remove(&client).is_none() {
            return;
        }
        self.requests.parked.retain(|(request, _)| request.client != client);
        self.requests.watches.client_gone(client);
        self.requests.cached.client_gone(client);
        self.requests.backups.close(&mut self.state, client);
        self.requests.reads.client_gone(client);
        self.requests.scans.client_gone(&mut self.state.keyspace, client);
    }

    /// Why this leader has no room for a write. If it is about to hand over to a node that has
    /// room, the reason is one after which clients try again.
    fn lacks_room(
        &mut self,
        account: &Account,
        op: &Op<'_>,
        command_len: usize,
    ) -> Option<BusyReason> {
        let (data_bytes, adds_data) = (self.data_bytes_after(op, command_len), !only_deletes(op));
        let replica = &mut self.replica;
        let majority_has_room = replica.raft.majority_has_room();
        let has_space = if adds_data {
            majority_has_room && !replica.is_disk_full()
        } else {
            replica.has_room_for_deletes()
        };
        if !has_space {
            return Some(if majority_has_room {
                BusyReason::Uncommitted
            } else {
                BusyReason::NoSpace
            });
        }
        if adds_data
            && replica
                .config
                .max_data_bytes
                .is_some_and(|max| !pending::may_grow(account, data_bytes, max))
        {
            // A user is refused before memory is full, so only a leader with clearly more would
            // help.
            let data_bytes =
                if account.is_limited() { data_bytes + data_bytes / 6 } else { data_bytes };
            return Some(if replica.hand_over_for_memory(data_bytes) {
                BusyReason::Uncommitted
            } else {
                BusyReason::Full
            });
        }
        (adds_data && replica.pace_write(command_len)).then_some(BusyReason::Log)
    }

    /// Memory of keys and values once this command and all proposed ones are applied.
    fn data_bytes_after(&self, op: &Op<'_>, command_len: usize) -> u64 {
        // The keys of a transaction take little space in the log.
        let pending = self.requests.writes.cost();
        let keys = (pending.transaction_keys + op.key_count()) as u64;
        let proposed = (pending.bytes + command_len) as u64 + KEY_BYTES * keys;
        self.state.keyspace.data_bytes() + proposed
    }

    /// Whether the cluster is not formed yet, as far as this node knows. If another node leads,
    /// this one may just be behind, for example after a restart while it waits for a snapshot.
    fn is_forming(&self) -> bool {
        !self.state.members.formed()
            && self.replica.raft.leader().is_none_or(|leader| leader == self.replica.id())
    }

    /// For the greeting of a client.
    pub(crate) fn origin(&self) -> Origin {
        if self.members().formed() {
            return self.members().origin().map_or(Origin::Unknown, Origin::Known);
        }
        match self.cannot_serve() {
            Reply::Unavailable { message } => Origin::Unavailable { message },
            Reply::Forming { missing } if self.is_forming() => Origin::Forming { missing },
            _ => Origin::Unavailable {
                message: "it has not received the state of the cluster yet".to_owned(),
            },
        }
    }

    fn cannot_serve(&self) -> Reply {
        if let Some(message) = self.replica.announcements.refused.clone() {
            return Reply::Unavailable { message };
        }
        let me = self.replica.id();
        Reply::Forming {
            missing: self
                .state
                .members
                .missing(|node| node == me || self.replica.announcements.is_accepted(node)),
        }
    }

    pub(crate) fn not_leader(&self) -> Reply {
        let leader = self.replica.raft.leader().filter(|leader| *leader != self.replica.id());
        let client_addr =
            leader.map_or(String::new(), |leader| self.members().client_addr(leader).to_owned());
        Reply::NotLeader { leader, client_addr }
    }
}

/// What a pending request holds, and how many bytes of it.
fn memory_of(request: &Request<'_>) -> (Resource, usize) {
    match request {
        // its keys are also in a tree
        Request::Watch(_) | Request::Events(_) | Request::WaitLock { .. } => {
            (Resource::Watches, 2 * request.content_len())
        }
        Request::GetStale { .. }
        | Request::GetMany { stale: true, .. }
        | Request::Scan(Scan { stale: true, .. })
        | Request::Range { stale: true, .. }
        | Request::Backup { .. }
        | Request::ScanNext { .. } => (Resource::LocalReads, request.content_len()),
        Request::Write { command } if is_renewal(command) => (Resource::Renewals, 0),
        _ => (Resource::Requests, request.content_len()),
    }
}

fn is_renewal(command: &[u8]) -> bool {
    // Longer commands need not be decoded.
    const RENEWAL_LEN_MAX: usize = 64;
    command.len() <= RENEWAL_LEN_MAX
        && matches!(
            Command::decode(command),
            Ok(Command::Write { op: Op::Lease(LeaseOp::Keep { .. }), .. })
        )
}

/// Whether the data cannot grow. The users have a small limit of their own.
fn only_deletes(op: &Op<'_>) -> bool {
    match op {
        op if let Some(txn) = op.txn() => !txn.all_steps().any(Step::stores),
        op => matches!(
            op,
            Op::Delete { .. }
                | Op::DeletePrefix { .. }
                | Op::Lease(LeaseOp::Keep { .. } | LeaseOp::Revoke { .. })
                | Op::Lock(LockOp::Release { .. })
                | Op::History(_)
                | Op::User(_)
        ),
    }
}
