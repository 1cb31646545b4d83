//! Requests of clients: decides whether to accept each, and passes it to the replica. These methods of `Node` connect the pending requests, the state and the
//! replica.

mod access; // what each client may do
pub(crate) mod audit; // audit records
mod cached; // writes of keys that clients cache
pub(crate) mod identities; // the users of connections
mod members; // requests for the cluster itself
mod operators; // pending membership changes and transfers
pub(crate) mod parked; // writes during a transfer of leadership
pub(crate) mod pending; // all pending requests
mod ranges; // ranges of keys, found by a key in them
pub(crate) mod reads; // pending reads
pub(crate) mod request_id; // where to send a reply
pub(crate) mod scans; // open scans
pub(crate) mod staleness; // how old a stale read may be
mod watches; // watches that wait for a change
pub(crate) mod writes; // pending writes

use raft::{ClusterId, Index, ProposeError, ReadError};
use wire::command::{Command, Op};
use wire::hello::{Refused, Welcome};
use wire::limits::{KEY_LEN_MAX, KEYS_LEN_MAX, LEASES_PER_PAGE_MAX, USERS_LEN_MAX, VALUES_LEN_MAX};
use wire::{
    BusyReason, ClaimState, Item, KeyWrite, LeaseOp, LeaseStatus, LockClaim, LockOp, Page, RejectedReason, Reply, Request, Role, Scan,
    Value, Watch,
};

use crate::limits::{self, ENDED_CACHES_MAX, HISTORY_STEPS_MAX};
use crate::node::Node;
use crate::state::history::Gone;
use crate::state::keyspace::KEY_BYTES;
use crate::state::locks::ClaimId;
use crate::state::sessions::Admission;
use cached::Since;
use identities::Credentials;
use reads::{Range, ReadQuery, WaitingRead};
use request_id::{AddressedReply, ClientId, RequestId, RequestKind};

impl Node {
    /// A client has greeted. It may name the cluster that it expects.
    pub fn client_greeted(
        &mut self,
        client: ClientId,
        cluster_id: Option<ClusterId>,
        credentials: Credentials,
    ) -> Result<Welcome, Refused> {
        cluster_id.map_or(Ok(()), |theirs| self.check_cluster("client", theirs))?;
        self.identify(client, credentials)?;
        Ok(self.welcome())
    }

    /// Handles a request, which had been received at `now_us`.
    pub fn request(&mut self, client: ClientId, request_id: u64, request: Request<'_>, now_us: u64) {
        self.replica.clock.read(now_us);
        let id = RequestId { client, request_id, kind: RequestKind::of(&request), received_us: now_us };
        let answer = match request {
            // Its keys, sessions and users are older ones, or none.
            _ if self.replica.is_refilling() && !matches!(request, Request::Status | Request::Members) => Some(self.not_leader()),
            Request::Write { command } => self.write(id, command, None),
            Request::Get { key } => self.get(id, key, false),
            Request::GetStale { key } => self.get(id, key, true),
            Request::GetMany { stale, keys } => self.get_many(id, stale, &keys),
            Request::Scan(scan) => self.scan(id, scan),
            Request::ScanNext { scan } => self.wait_for_room(id, ReadQuery::Page(scan)),
            Request::Watch(watch) => self.watch(id, watch),
            Request::Leases { after } => self.read(id, ReadQuery::Leases(after)),
            Request::WaitLock { name, token, wait_ms, unused } => self.wait_lock(id, (name.into(), token), wait_ms, unused),
            Request::Locks { from, after } => self.read(id, ReadQuery::Claims((from.into(), after))),
            Request::Users => self.read(id, ReadQuery::Users),
            Request::Status => Some(Reply::Status(Box::new(self.status()))),
            Request::ChangeMembers { tried_after, change } => self.change_members(id, tried_after, change),
            Request::PinLevel { level } => self.pin_level(id, level),
            Request::TransferLeader { to } => self.transfer_leader(id, to.as_deref()),
            Request::Members => Some(Reply::Members { leader: self.replica.raft.leader(), members: self.members().addresses() }),
        };
        self.requests.replies.extend(answer.map(|reply| (id, reply)));
    }

    /// `since`: when the write began to wait for claims of caches, if it has waited.
    fn write(&mut self, request: RequestId, command: &[u8], since: Option<Since>) -> Option<Reply> {
        let Ok(Command::Write { call, op }) = Command::decode(command) else {
            return Some(Reply::Rejected { reason: RejectedReason::Version });
        };
        if let Err(reason) = op.validate() {
            return Some(Reply::Rejected { reason });
        }
        if self.state.level.level < op.level() {
            // A rejection is final, so only a leader that has applied all levels, and will not raise it now, may give it.
            let is_final = self.replica.raft.own_term_committed() && !self.replica.may_raise_level(&self.state);
            return Some(match self.replica.raft.is_leader() {
                true if is_final => Reply::Rejected { reason: RejectedReason::Level },
                true => Reply::Busy { reason: BusyReason::Uncommitted },
                false => self.not_leader(),
            });
        }
        if let Some(denied) = self.deny_write(request.client, &op) {
            self.audit_denied(request.client, &denied, &op);
            return Some(denied);
        }
        // A reply kept in the session table is valid on any node: its entry is applied here, so it is committed.
        if let Admission::Repeated(written) = self.state.sessions.check(&call) {
            self.replica.coverage.mark("a repeated call is answered from the session table");
            self.audit_answered(request.client, &op, &written);
            return Some(Reply::Written(written));
        }
        if self.is_forming() {
            return Some(self.cannot_serve());
        }
        if !self.replica.raft.is_leader() {
            return Some(self.not_leader());
        }
        if self.requests.is_at_limit() {
            return Some(Reply::Busy { reason: BusyReason::Waiting });
        }
        if self.requests.writes.join(request, &call) {
            return None;
        }
        if self.replica.raft.transferring_to().is_some() {
            self.requests.parked.add(request, command);
            return None;
        }
        let is_unwanted = match op {
            Op::Lease(LeaseOp::Keep { lease }) => self.requests.cached.is_unwanted(Index(lease.0.get())),
            Op::Lock(LockOp::Cache { prefix, .. }) => since.is_none() && self.has_writers_waiting(prefix),
            _ => false,
        };
        if is_unwanted {
            return Some(Reply::Busy { reason: BusyReason::Unwanted });
        }
        if let Some(reason) = self.lacks_room(&op, command.len()) {
            return Some(Reply::Busy { reason });
        }
        if let Some(claim) = self.cache_against(&op) {
            if self.requests.cached.is_full() {
                return Some(Reply::Busy { reason: BusyReason::Unwanted });
            }
            self.requests.cached.wait(claim, since, self.replica.clock.now_us, request, command);
            return None;
        }
        match self.end_caches(&op).and_then(|()| self.replica.append(command)) {
            Ok(id) => {
                self.requests.writes.wait(id.index, request, call, command.len(), op.key_count());
                self.audit_appended(self.author(request.client), id, None);
                None
            }
            Err(ProposeError::NotLeader { .. }) => Some(self.not_leader()),
            Err(ProposeError::Busy) => Some(Reply::Busy { reason: BusyReason::Uncommitted }),
        }
    }

    /// The token of a cache claim that this write must wait for. Notifies the clients of all conflicting claims that these are unwanted.
    fn cache_against(&mut self, op: &Op<'_>) -> Option<Index> {
        let (locks, cached) = (&self.state.keyspace.locks, &mut self.requests.cached);
        let mut claims = locks.caches_against(op);
        claims.retain(|(_, token)| cached.is_used(*token));
        for claim in &claims {
            if cached.want_end(claim.1) {
                self.requests.watches.claim_changed(claim);
            }
        }
        // Clients confirm in about the order in which they were told. A write that waited for the first would be handled again after each.
        claims.last().map(|(_, token)| *token)
    }

    /// Whether writers wait for the end of claims of such keys. New claims wait until these writers are done.
    fn has_writers_waiting(&self, prefix: &[u8]) -> bool {
        let claims = self.state.keyspace.locks.caches_against(&Op::DeletePrefix { prefix });
        claims.iter().any(|(_, token)| self.requests.cached.is_unwanted(*token) && self.requests.cached.is_used(*token))
    }

    /// Logs the end of the claims of caches that this write would violate. None of them is used any more.
    fn end_caches(&mut self, op: &Op<'_>) -> Result<(), ProposeError> {
        let claims = self.state.keyspace.locks.caches_against(op).into_iter().map(|(_, token)| token);
        let tokens: Vec<Index> = claims.filter(|token| !self.requests.cached.is_ending(*token)).collect();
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

    /// Answers writes that have waited for long, so that their clients retry instead of treating this node as dead.
    pub(crate) fn answer_late_writes(&mut self) {
        let late = self.requests.cached.take_late(self.replica.clock.now_us);
        self.requests.replies.extend(late.into_iter().map(|request| (request, Reply::Busy { reason: BusyReason::Unwanted })));
    }

    /// Handles writes that have waited for the end of a claim.
    fn write_again(&mut self, writes: Vec<(Since, (RequestId, Vec<u8>))>) {
        for (since, (request, command)) in writes {
            let answer = self.write(request, &command, Some(since));
            self.requests.replies.extend(answer.map(|reply| (request, reply)));
        }
    }

    /// Whether the transfer is over: this node is still the leader, knows the next leader, or has waited for one as long as a transfer may take.
    pub(crate) fn can_release_parked(&self) -> bool {
        let raft = &self.replica.raft;
        self.requests.parked.len() > 0
            && raft.transferring_to().is_none()
            && (raft.leader().is_some() || self.replica.is_long_without_leader())
    }

    /// Handles the parked writes like new ones.
    pub(crate) fn release_parked(&mut self) {
        if !self.can_release_parked() {
            return;
        }
        for (request, command) in self.requests.parked.take() {
            let answer = self.write(request, &command, None);
            self.requests.replies.extend(answer.map(|reply| (request, reply)));
        }
    }

    fn get(&mut self, request: RequestId, key: &[u8], stale: bool) -> Option<Reply> {
        if let Err(reason) = wire::command::validate_key(key) {
            return Some(Reply::Rejected { reason });
        }
        if stale {
            self.wait_for_room(request, ReadQuery::StaleValue(key.into()))
        } else {
            self.read(request, ReadQuery::Value(key.into()))
        }
    }

    fn get_many(&mut self, request: RequestId, stale: bool, keys: &[&[u8]]) -> Option<Reply> {
        if let Err(reason) = wire::validate_keys(keys) {
            return Some(Reply::Rejected { reason });
        }
        let keys = keys.iter().map(|key| Box::from(*key)).collect();
        if stale { self.wait_for_room(request, ReadQuery::StaleValues(keys)) } else { self.read(request, ReadQuery::Values(keys)) }
    }

    fn scan(&mut self, request: RequestId, scan: Scan<'_>) -> Option<Reply> {
        let Scan { stale, keys_only, from, to, limit } = scan;
        let range = Range { from: from.into(), to: to.map(Into::into), keys_only, limit };
        if stale { self.wait_for_room(request, ReadQuery::StaleScan(range)) } else { self.read(request, ReadQuery::Scan(range)) }
    }

    fn watch(&mut self, request: RequestId, watch: Watch<'_>) -> Option<Reply> {
        let Watch { from, to, since, keys_only, wait_ms } = watch;
        if from.len().max(to.map_or(0, <[u8]>::len)) > KEY_LEN_MAX {
            return Some(Reply::Rejected { reason: RejectedReason::KeyTooLong });
        }
        let range = Range { from: from.into(), to: to.map(Into::into), keys_only, limit: None };
        if self.state.last_applied().index < since || !self.may_read_range(request.client, &range) {
            // This node is behind, or there is no such position or role. It knows once it has applied everything that is committed now.
            return self.read(request, ReadQuery::Changes(range, since));
        }
        if !self.may_watch() {
            return Some(Reply::Busy { reason: BusyReason::Waiting });
        }
        let is_changed = match self.state.keyspace.history.after(since) {
            // If it has looked at too many changes of other keys, the reply tells the client where to continue.
            Ok(mut changes) => changes.by_ref().take(HISTORY_STEPS_MAX).any(|change| range.concerns(&change)) || changes.next().is_some(),
            Err(Gone(oldest)) => return Some(Reply::PositionGone { oldest }),
        };
        let wanted = ReadQuery::Changes(range, since);
        self.requests.watches.wait(request, wanted, is_changed, u64::from(wait_ms) * 1000, self.replica.clock.now_us);
        None
    }

    fn may_watch(&self) -> bool {
        !self.requests.watches.is_full() && self.requests.reads.bytes() < 2 * limits::WAITING_BYTES_MAX
    }

    /// Answers when the claim holds its lock, has ended, or has waited for long enough. The claim of a cache holds from the beginning: its client waits until it is
    /// unwanted, which only the leader knows, and then, `unused`, until it has ended.
    fn wait_lock(&mut self, request: RequestId, claim: ClaimId, wait_ms: u32, unused: bool) -> Option<Reply> {
        if claim.0.len() > KEY_LEN_MAX {
            return Some(Reply::Rejected { reason: RejectedReason::KeyTooLong });
        }
        let role = if unused { Role::Write } else { Role::Read };
        if self.state.last_applied().index < claim.1 || !self.may(request.client, role, &claim.0) {
            return self.read(request, ReadQuery::Claim(claim)); // as for a watch: this node is behind, or there is no such claim or role
        }
        if !self.may_watch() {
            return Some(Reply::Busy { reason: BusyReason::Waiting });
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
        self.requests.watches.wait_at_least(pace_us, request, ReadQuery::Claim(claim), is_decided, wait_us, now_us);
        None
    }

    fn claim_state(&self, claim: &ClaimId) -> ClaimState {
        match self.state.keyspace.locks.state(claim) {
            ClaimState::Held if self.requests.cached.is_unwanted(claim.1) => ClaimState::Unwanted,
            state => state,
        }
    }

    /// A stale read waits only for room for its reply, not for a leader. So pending linearizable reads do not keep it out.
    fn wait_for_room(&mut self, request: RequestId, wanted: ReadQuery) -> Option<Reply> {
        if self.requests.reads.bytes() >= 2 * limits::WAITING_BYTES_MAX {
            return Some(Reply::Busy { reason: BusyReason::Waiting });
        }
        self.requests.reads.wait_for_room(WaitingRead { request, wanted });
        None
    }

    /// A linearizable read: raft determines the index to read at.
    fn read(&mut self, request: RequestId, wanted: ReadQuery) -> Option<Reply> {
        if self.is_forming() {
            return Some(self.cannot_serve());
        }
        if self.requests.is_at_limit() {
            return Some(Reply::Busy { reason: BusyReason::Waiting });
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

    /// Makes the next reply to a read. Reads of a client with a full output buffer stay parked: requests of a few bytes must not fill the memory with
    /// values.
    pub(crate) fn next_answer(&mut self, mut room: impl FnMut(ClientId) -> usize) -> Option<AddressedReply> {
        while let Some(read) = self.requests.reads.pop_ready() {
            let room = room(read.request.client);
            if room < usize::MAX && self.answer_len_max(&read.wanted) > room {
                self.requests.reads.park(read);
                continue;
            }
            let client = read.request.client;
            if let Some(denied) = self.deny_read(client, &read.wanted) {
                return Some((read.request, denied));
            }
            let reply = match read.wanted {
                ReadQuery::Value(key) => Reply::Value { value: self.value(&key), position: self.state.last_applied().index },
                ReadQuery::StaleValue(key) => Reply::StaleValue {
                    value: self.value(&key),
                    position: self.state.last_applied().index,
                    age_ms: self.requests.staleness.ms(self.replica.clock.now_us),
                },
                ReadQuery::Values(keys) => self.values(&keys, None),
                ReadQuery::StaleValues(keys) => self.values(&keys, self.requests.staleness.ms(self.replica.clock.now_us)),
                ReadQuery::Scan(range) => self.open_scan(client, &range, None),
                ReadQuery::StaleScan(range) => self.open_scan(client, &range, self.requests.staleness.ms(self.replica.clock.now_us)),
                ReadQuery::Changes(range, since) => self.changes(&range, since),
                ReadQuery::Page(scan) => self.requests.scans.next(&mut self.state.keyspace, client, scan, &self.replica.clock),
                ReadQuery::Leases(after) => {
                    let (leases, last) = self.state.keyspace.leases.list(after, LEASES_PER_PAGE_MAX, self.replica.clock.now_ms());
                    Reply::Leases { position: self.state.last_applied().index, last, leases }
                }
                // Without a leader this node does not hear that others release the lock. Another may.
                ReadQuery::Claim(claim) => match self.claim_state(&claim) {
                    ClaimState::Waiting if self.is_behind() => self.not_leader(),
                    ClaimState::Held if self.state.keyspace.locks.is_cache(&claim) && !self.replica.raft.is_leader() => self.not_leader(),
                    state => Reply::Claim { position: self.state.last_applied().index, state },
                },
                ReadQuery::Claims(after) => self.claims(client, &after),
                ReadQuery::Users => Reply::Users { position: self.state.last_applied().index, users: self.state.users.list() },
            };
            return Some((read.request, reply));
        }
        None
    }

    fn changes(&self, range: &Range, since: Index) -> Reply {
        let (applied, bytes_max) = (self.state.last_applied().index, self.replica.config.bounds.page_bytes_max);
        if applied < since {
            return Reply::Rejected { reason: RejectedReason::NoSuchPosition };
        }
        match self.state.keyspace.history.read(since, applied, bytes_max, range.keys_only, |change| range.concerns(change)) {
            // Without a leader, or if it waits for a snapshot or for disk space, this node hears of no changes. Another may.
            Ok((_, changes)) if changes.is_empty() && self.is_behind() => self.not_leader(),
            Ok((position, changes)) => Reply::Changes { position, changes },
            Err(Gone(oldest)) => Reply::PositionGone { oldest },
        }
    }

    /// Whether the leader may have committed more than this node has applied, for some time.
    pub(crate) fn is_behind(&self) -> bool {
        let age_ms = self.requests.staleness.ms(self.replica.clock.now_us);
        self.replica.raft.leader().is_none() || age_ms.is_none_or(|age_ms| age_ms > limits::BEHIND_MS)
    }

    fn claims(&self, client: ClientId, (from, after): &ClaimId) -> Reply {
        let is_later = |claim: &LockClaim| (claim.name != **from || claim.token > *after) && self.may(client, Role::Read, &claim.name);
        let mut later = self.state.keyspace.claims(from, self.replica.clock.now_ms()).filter(is_later).peekable();
        let (mut claims, mut bytes) = (Vec::new(), 0);
        while bytes < self.replica.config.bounds.page_bytes_max
            && let Some(claim) = later.next()
        {
            bytes += size_of::<LockClaim>() + claim.name.len();
            claims.push(claim);
        }
        Reply::Locks { position: self.state.last_applied().index, last: later.peek().is_none(), claims }
    }

    fn value(&self, key: &[u8]) -> Option<Value> {
        self.state.keyspace.get(key, self.replica.clock.now_ms())
    }

    /// Those of the keys that exist. They must fit into one reply, since they are read at one position.
    fn values(&self, keys: &[Box<[u8]>], age_ms: Option<u64>) -> Reply {
        if self.values_len(keys) > VALUES_LEN_MAX {
            return Reply::Rejected { reason: RejectedReason::TooLarge };
        }
        let item = |key: &[u8]| {
            let Value { version, modified, value, lease } = self.value(key)?;
            Some(Item { key: key.to_vec(), version, modified, value, lease })
        };
        let items = keys.iter().filter_map(|key| item(key)).collect();
        Reply::Page(Page { scan: 0, position: self.state.last_applied().index, age_ms, last: true, items })
    }

    fn values_len(&self, keys: &[Box<[u8]>]) -> usize {
        keys.iter().map(|key| self.state.keyspace.value_len(key)).sum()
    }

    fn open_scan(&mut self, client: ClientId, range: &Range, age_ms: Option<u64>) -> Reply {
        if !self.requests.scans.may_open(client) {
            return Reply::Busy { reason: BusyReason::Waiting };
        }
        let position = self.state.last_applied().index;
        self.requests.scans.open(&mut self.state.keyspace, position, client, range, age_ms, &self.replica.clock)
    }

    /// Upper bound of the reply's length. For a page it is the largest possible, without a look at the keys.
    fn answer_len_max(&self, wanted: &ReadQuery) -> usize {
        match wanted {
            ReadQuery::Value(key) | ReadQuery::StaleValue(key) => 64 + self.state.keyspace.value_len(key),
            ReadQuery::Values(keys) | ReadQuery::StaleValues(keys) => self.values_len(keys).min(VALUES_LEN_MAX) + KEYS_LEN_MAX,
            ReadQuery::Claim(_) => 64,
            ReadQuery::Scan(_) | ReadQuery::StaleScan(_) | ReadQuery::Page(_) | ReadQuery::Claims(_) => {
                self.replica.config.bounds.page_bytes_max
            }
            ReadQuery::Changes(_, since) => {
                64 + self.state.keyspace.history.len_after(*since).min(self.replica.config.bounds.page_bytes_max)
            }
            ReadQuery::Leases(_) => LEASES_PER_PAGE_MAX * size_of::<LeaseStatus>(),
            ReadQuery::Users => USERS_LEN_MAX,
        }
    }

    /// The client has read its output, so parked replies may fit now.
    pub fn client_has_room(&mut self, client: ClientId) {
        self.requests.reads.unpark(client);
    }

    /// The client has disconnected: drops its scans and pending requests.
    pub fn client_gone(&mut self, client: ClientId) {
        self.requests.identities.client_gone(client);
        self.requests.parked.client_gone(client);
        self.requests.watches.client_gone(client);
        self.requests.cached.client_gone(client);
        self.requests.reads.client_gone(client);
        self.requests.scans.client_gone(&mut self.state.keyspace, client);
    }

    /// Why this leader has no room for a write. If it is about to hand over to a node that has room, the reason is one after which clients try again.
    fn lacks_room(&mut self, op: &Op<'_>, command_len: usize) -> Option<BusyReason> {
        let (data_bytes, adds_data) = (self.data_bytes_after(op, command_len), !only_deletes(op));
        let replica = &mut self.replica;
        let majority_has_room = replica.raft.majority_has_room();
        let has_space = if adds_data { majority_has_room && !replica.is_disk_full() } else { replica.has_room_for_deletes() };
        if !has_space {
            return Some(if majority_has_room { BusyReason::Uncommitted } else { BusyReason::NoSpace });
        }
        if adds_data && replica.config.max_data_bytes.is_some_and(|max| max < data_bytes) {
            return Some(if replica.hand_over_for_memory(data_bytes) { BusyReason::Uncommitted } else { BusyReason::Full });
        }
        replica.log_is_full().then_some(BusyReason::Log)
    }

    /// Memory of keys and values once this command and all proposed ones are applied.
    fn data_bytes_after(&self, op: &Op<'_>, command_len: usize) -> u64 {
        // The keys of a transaction take little space in the log.
        let keys = (self.requests.writes.transaction_keys() + op.key_count()) as u64;
        let proposed = (self.replica.raft.uncommitted_bytes() + command_len) as u64 + KEY_BYTES * keys;
        self.state.keyspace.data_bytes() + proposed
    }

    /// Whether the cluster is not formed yet, as far as this node knows. If another node leads, this one may just be behind, for example after a
    /// restart while it waits for a snapshot.
    fn is_forming(&self) -> bool {
        !self.state.members.formed() && self.replica.raft.leader().is_none_or(|leader| leader == self.replica.id())
    }

    fn cannot_serve(&self) -> Reply {
        if let Some(message) = self.replica.announcements.refused.clone() {
            return Reply::Unavailable { message };
        }
        let me = self.replica.id();
        Reply::Forming { missing: self.state.members.missing(|node| node == me || self.replica.announcements.is_accepted(node)) }
    }

    pub(crate) fn not_leader(&self) -> Reply {
        let leader = self.replica.raft.leader().filter(|leader| *leader != self.replica.id());
        let client_addr = leader.map_or(String::new(), |leader| self.members().client_addr(leader).to_owned());
        Reply::NotLeader { leader, client_addr }
    }
}

/// Whether memory cannot grow.
fn only_deletes(op: &Op<'_>) -> bool {
    match op {
        Op::Transaction(transaction) => transaction.writes().all(|write| matches!(write, KeyWrite::Delete { .. })),
        op => matches!(
            op,
            Op::Delete { .. }
                | Op::DeletePrefix { .. }
                | Op::Lease(LeaseOp::Keep { .. } | LeaseOp::Revoke { .. })
                | Op::Lock(LockOp::Release { .. })
        ),
    }
}
