//! The path of a read: it waits for an index or a change, then for buffer capacity for its reply.
//! It is authorized last, so that the roles at the time of the answer decide.

use data::StoreError;
use raft::{Index, ReadError};
use wire::limits::{LEASES_PER_PAGE_MAX, USERS_LEN_MAX, VALUES_LEN_MAX};
use wire::{
    At, BusyReason, ClaimState, Credentials, EventsRead, KeyRecord, Keys, LeaseStatus, LockClaim,
    Query, RangeRead, RejectedReason, Reply, Role,
};

use super::reads::{WaitingRead, Wanted};
use super::request_id::{AddressedReply, Caller, ClientId, RequestId};
use super::shares::Resource;
use crate::limits;
use crate::new_cluster::old_holders::is_idle_recovery;
use crate::node::Node;
use crate::state::locks::ClaimId;
use crate::state::map::key::KeyRange;
use crate::work::REQUEST_WORK;

/// The longest encoded `Holder`.
const HOLDER_LEN_MAX: usize = 2 * wire::limits::NAME_LEN_MAX + 12;

/// The length of a reply without its keys and values, generously rounded up.
pub(super) const REPLY_OVERHEAD: usize = 64;

impl Node {
    /// Accepts a read, and queues it according to what it must wait for: a change of keys, space
    /// for its reply in the output buffer, or a read index from raft.
    ///
    /// If a read names a position or needs a role that this node does not know, the node may be
    /// behind. Such a read is linearizable, like one that continues within a position.
    pub(super) fn start_read(
        &mut self,
        request: RequestId,
        query: Query,
    ) -> Option<AddressedReply> {
        let applied = self.state.last_applied().index;
        let may_watch = |since| since <= applied && self.access().allows(&request.caller, &query);
        let is_local = match query {
            Query::WaitLock { ref name, token, wait_ms, unused } if may_watch(token) => {
                return self.wait_lock(request, ClaimId::new(name, token), wait_ms, unused);
            }
            // The rest of a list of changes. This node has all changes of the entry after `since`.
            Query::Events(EventsRead { since: Some(since), wait_ms: Some(0), .. })
            | Query::EventsBy {
                read: EventsRead { since: Some(since), wait_ms: Some(0), .. },
                ..
            } if may_watch(since.next()) => true,
            Query::Events(ref read)
                if let (Some(since), Some(wait_ms), None) =
                    (read.since, read.wait_ms, read.cursor)
                    && may_watch(since) =>
            {
                let is_changed =
                    self.has_changes(request.account(), KeyRange::of_events(read), since);
                let wait_us = u64::from(wait_ms) * 1000;
                let now_us = self.replica.clock.now_us;
                self.requests.watches.wait(request, query, is_changed, wait_us, now_us);
                return None;
            }
            Query::Range { stale, ref read, .. } => {
                stale && !matches!(read.at, At::Position(position) if applied.0 < position)
            }
            Query::Get { stale, .. } => stale,
            Query::ScanNext { .. } | Query::Backup { part: 1.. } => true,
            _ => false,
        };
        if is_local {
            self.requests.reads.push_ready(WaitingRead::new(request, query));
        } else if self.is_forming() {
            return Some((request, self.cannot_serve()));
        } else {
            self.requests.reads.wait(WaitingRead::new(request, query));
        }
        None
    }

    /// Makes a request wait until `claim`, a client's place in a lock's queue, gets the lock or is
    /// released, or until `wait_ms` have passed.
    ///
    /// The claim of a cache holds from the beginning. Its client waits until the claim is unwanted,
    /// which only the leader knows, and then again with `unused` until it has ended.
    fn wait_lock(
        &mut self,
        request: RequestId,
        claim: ClaimId,
        wait_ms: u32,
        unused: bool,
    ) -> Option<AddressedReply> {
        let is_cache = self.state.keyspace.locks.is_cache(&claim);
        if is_cache && !self.replica.raft.is_leader() {
            return Some((request, self.not_leader()));
        }
        let is_decided = match self.claim_state(&claim) {
            ClaimState::Waiting => false,
            ClaimState::Held => !is_cache,
            ClaimState::Unwanted => !unused,
            ClaimState::Ended => true,
        };
        if is_cache && unused {
            let writes = self.requests.cached.unused(claim.token);
            self.write_again(writes);
        }
        let pace_us = if unused && !is_decided { limits::UNUSED_CLAIM_PACE_US } else { 0 };
        let wait_us = u64::from(wait_ms) * 1000;
        let now_us = self.replica.clock.now_us;
        self.requests.watches.wait_at_least(
            pace_us,
            request,
            Query::WaitLock { name: claim.name.to_vec(), token: claim.token, wait_ms, unused },
            is_decided,
            wait_us,
            now_us,
        );
        None
    }

    fn claim_state(&self, claim: &ClaimId) -> ClaimState {
        match self.state.keyspace.locks.state(claim) {
            ClaimState::Held if self.requests.cached.is_unwanted(claim.token) => {
                ClaimState::Unwanted
            }
            state => state,
        }
    }

    /// Asks raft for one read index that serves all linearizable reads that have arrived since the
    /// last call.
    pub(crate) fn start_reads(&mut self) {
        let Some(batch) = self.requests.reads.close_batch() else { return };
        let reply = match self.replica.raft.read(batch) {
            Ok(()) => return,
            Err(ReadError::NoLeader) => self.not_leader(),
            Err(ReadError::Busy) => Reply::Busy { reason: BusyReason::Waiting },
        };
        self.requests.fail_reads(batch, &reply);
    }

    /// Sends the readers of a follower elsewhere, if it gets no more entries because its disk is
    /// stalled.
    pub(crate) fn fail_reads_behind_stall(&mut self) {
        let age_ms = self.requests.staleness.ms(self.replica.clock.now_us).unwrap_or(u64::MAX);
        let is_behind = self.replica.config.election_us_min() / 1_000 <= age_ms;
        if is_behind && self.replica.stalled_us().is_some() && !self.raft().is_leader() {
            let not_leader = self.not_leader();
            self.requests.fail_confirmed_reads(&not_leader);
        }
    }

    /// Makes the reply to a read, or returns `None` if the read must wait. Reads of a client with a
    /// full output buffer are parked, because short requests must not fill the memory with values.
    /// Fails if the disk fails.
    pub(crate) fn answer(
        &mut self,
        read: WaitingRead,
        free_capacity: impl FnOnce(ClientId) -> usize,
    ) -> Result<Option<AddressedReply>, StoreError> {
        self.state.keyspace.assert_between_entries();
        if !read.request.account().may_work() {
            self.requests.deferred_of(read.request.account()).reads.push(read);
            return Ok(None);
        }
        let free_capacity = free_capacity(read.request.client);
        if free_capacity < usize::MAX && self.answer_len_max(&read.wanted) > free_capacity {
            self.requests.shares.charge(read.request.account(), REQUEST_WORK);
            self.requests.reads.park(read);
            return Ok(None);
        }
        let reply = match &read.wanted {
            Wanted::Query(query) => self.reply_to_query(&read.request, query)?,
            Wanted::TxnReads(command, written) => self.transacted(&read.request, command, *written),
            Wanted::Denial(reply, term) if *term == self.replica.raft.term() => (**reply).clone(),
            Wanted::Denial(..) => self.not_leader(),
        };
        Ok(Some((read.request, reply)))
    }

    fn reply_to_query(&mut self, request: &RequestId, query: &Query) -> Result<Reply, StoreError> {
        if let Some(denied) = self.deny_read(&request.caller, query) {
            return Ok(denied);
        }
        let position = self.state.last_applied().index;
        let clock = &self.replica.clock;
        let age_ms = if query.is_stale() { self.requests.staleness.ms(clock.now_us) } else { None };
        Ok(match query {
            Query::Get { keys, .. } => self.records(keys, age_ms),
            Query::Range { view: true, read, .. } if read.can_use_view() => {
                self.open_scan(request, read, age_ms)
            }
            Query::Range { read, .. } => self.range(request, read, age_ms),
            Query::ScanNext { scan } => {
                self.requests.scans.next(&mut self.state.keyspace, request.client, *scan, clock)
            }
            Query::Events(read) => self.events(request, read, None),
            Query::EventsBy { user, read } => self.events(request, read, Some(user)),
            Query::Leases { after } => self.leases(&request.caller, *after),
            Query::LeaseKeys { lease, from } => self.lease_keys(*lease, from.as_deref()),
            Query::WaitLock { name, token, .. } => self.claim(&ClaimId::new(name, *token)),
            Query::Locks { from, after } => self.claims(request, ClaimId::new(from, *after)),
            Query::Users => Reply::Users { position, users: self.state.users.list() },
            Query::WhoAmI => self.identity(&request.caller.credentials),
            Query::WhoIs { token } => {
                self.identity(&Credentials { token: Some(*token), ..Credentials::default() })
            }
            Query::Backup { part } => {
                self.requests.backups.part(&mut self.state, request.client, *part, clock)
            }
            Query::Base => self.requests.backups.base(&mut self.state, request.client, clock),
            Query::Log { after } => self.log_page(*after)?,
        })
    }

    fn identity(&self, credentials: &Credentials) -> Reply {
        Reply::Caller {
            user: self.state.users.with_credentials(credentials).cloned(),
            enforced: self.access().restricts(credentials),
        }
    }

    fn claim(&self, claim: &ClaimId) -> Reply {
        match self.claim_state(claim) {
            // Without a leader this node does not hear that others release the lock. Another may.
            ClaimState::Waiting if self.is_behind() => self.not_leader(),
            ClaimState::Held
                if self.state.keyspace.locks.is_cache(claim) && !self.replica.raft.is_leader() =>
            {
                self.not_leader()
            }
            state => Reply::Claim {
                position: self.state.last_applied().index,
                state,
                details: self.state.keyspace.locks.details(claim).cloned().unwrap_or_default(),
            },
        }
    }

    /// Returns a page of the leases that the caller may see.
    pub(crate) fn leases(&self, caller: &Caller, after: u64) -> Reply {
        let all = &self.state.keyspace.leases;
        let user = self.access().user(caller);
        let time_ms = self.replica.clock.now_ms();
        let is_restricted = self.access().restricts(&caller.credentials);
        let (mut leases, last) = match is_restricted && !user.may(Role::Read, b"") {
            true => all.list_of(&user.name, after, LEASES_PER_PAGE_MAX, time_ms),
            false => all.list(after, LEASES_PER_PAGE_MAX, time_ms),
        };
        // A client may ask for one lease by listing from the id before it.
        leases.retain(|status| status.lease.0.get() - 1 == after || !is_idle_recovery(all, status));
        let holders =
            leases.iter().filter_map(|status| all.holder(status.lease)).cloned().collect();
        Reply::Leases { position: self.state.last_applied().index, last, leases, holders, time_ms }
    }

    fn lease_keys(&self, lease: wire::LeaseId, from: Option<&[u8]>) -> Reply {
        let leases = &self.state.keyspace.leases;
        let (mut next, _) = leases.list(lease.0.get() - 1, 1, self.replica.clock.now_ms());
        let mut later = from.into_iter().flat_map(|from| leases.keys_from(lease, from)).peekable();
        let mut keys = Vec::new();
        let mut bytes = 0;
        while let Some(key) = later.next_if(|_| bytes < self.replica.config.bounds.page_bytes_max) {
            bytes += size_of::<Vec<u8>>() + key.len();
            keys.push(key.to_vec());
        }
        let status = next.pop_if(|next| next.lease == lease);
        let rest = later.next().map(<[u8]>::to_vec);
        Reply::LeaseKeys(wire::LeaseKeys { revision: self.revision(), status, rest, keys })
    }

    /// Returns a page of the claims (places in lock queues, or prefixes reserved for caches) that
    /// the user may read, without spending work on the others.
    fn claims(&self, request: &RequestId, after: ClaimId) -> Reply {
        let keyspace = &self.state.keyspace;
        let time_ms = self.replica.clock.now_ms();
        let granted = self.access().user(&request.caller).prefixes(Role::Read);
        let is_restricted = self.access().restricts(&request.caller.credentials);
        let mut prefixes: Vec<&[u8]> = if is_restricted { granted.collect() } else { vec![b""] };
        self.requests
            .shares
            .charge(request.account(), (REQUEST_WORK + after.name.len()) * prefixes.len());
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        let later = prefixes.into_iter().flat_map(|prefix| {
            keyspace
                .claims(after.clone().max(ClaimId::new(prefix, Index(0))), time_ms)
                .take_while(|claim| claim.name.starts_with(prefix))
        });
        let mut later = later.peekable();
        let mut claims = Vec::new();
        let mut holders = Vec::new();
        let mut bytes = 0;
        while let Some(claim) = later.next_if(|_| bytes < self.replica.config.bounds.page_bytes_max)
        {
            bytes += size_of::<LockClaim>() + HOLDER_LEN_MAX + claim.name.len() + claim.value.len();
            holders.extend(keyspace.locks.holder(&ClaimId::new(&claim.name, claim.token)).cloned());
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

    /// Answers a get with the keys that exist. They must fit into one reply, since they are read at
    /// one position.
    fn records(&mut self, keys: &Keys, age_ms: Option<u64>) -> Reply {
        let keyspace = &self.state.keyspace;
        let now_ms = self.replica.clock.now_ms();
        let records = match (keys.single(), &mut self.requests.spare_records[..]) {
            (Some(key), [spare]) => match keyspace.get_into(spare, key, now_ms) {
                true => std::mem::take(&mut self.requests.spare_records),
                false => Vec::new(),
            },
            _ => {
                if self.values_len(keys) > VALUES_LEN_MAX {
                    return Reply::Rejected { reason: RejectedReason::TooLarge };
                }
                keys.iter().filter_map(|key| keyspace.get(key, now_ms)).collect()
            }
        };
        Reply::Records { position: self.state.last_applied().index, age_ms, records }
    }

    fn values_len(&self, keys: &Keys) -> usize {
        keys.iter().map(|key| self.state.keyspace.value_len(key)).sum()
    }

    fn open_scan(&mut self, request: &RequestId, range: &RangeRead, age_ms: Option<u64>) -> Reply {
        if !self.requests.scans.may_open(request.client)
            || !request.account().has_quota(Resource::Scans)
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
    fn answer_len_max(&self, wanted: &Wanted) -> usize {
        let page_bytes_max = self.replica.config.bounds.page_bytes_max;
        let Wanted::Query(query) = wanted else { return page_bytes_max };
        match query {
            Query::Get { keys, .. } => {
                let keys_len: usize = keys.iter().map(|key| KeyRecord::OVERHEAD + key.len()).sum();
                REPLY_OVERHEAD + keys_len + self.values_len(keys).min(VALUES_LEN_MAX)
            }
            Query::WaitLock { name, token, .. } => {
                let details = self.state.keyspace.locks.details(&ClaimId::new(name, *token));
                REPLY_OVERHEAD + details.map_or(0, |details| details.value.len())
            }
            Query::WhoAmI | Query::WhoIs { .. } => REPLY_OVERHEAD,
            Query::LeaseKeys { from: None, .. } => REPLY_OVERHEAD + size_of::<LeaseStatus>(),
            Query::Backup { .. } | Query::Base => limits::PAGE_BYTES_MAX,
            Query::Range { .. }
            | Query::ScanNext { .. }
            | Query::LeaseKeys { .. }
            | Query::Log { .. }
            | Query::Locks { .. } => page_bytes_max,
            Query::Events(read) | Query::EventsBy { read, .. } => self.changes_len(read),
            Query::Leases { .. } => {
                LEASES_PER_PAGE_MAX * (size_of::<LeaseStatus>() + HOLDER_LEN_MAX)
            }
            Query::Users => USERS_LEN_MAX,
        }
    }
}
