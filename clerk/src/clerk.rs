//! The blocking client: a `Core` with sockets.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, AsRawFd};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use raft::{ClusterId, Index, NodeId};
pub use tls::Client as Tls;
use wire::{
    AccessToken, Expect, LeaseId, LeaseOp, LeaseStatus, MemberChange, NewLease, NodeStatus, Op, SessionId, Value, WriteOutcome, Written,
};

use crate::ask::Ask;
use crate::core::{Answer, CallNumber, Core, CoreConfig, Timeouts};
use crate::error::ClerkError;
use crate::overview::{Answers, Overview, Verdict};
use crate::reason::{Reason, Tried};
use crate::token::Token;
use crate::token_file::read_token;
pub use crate::transport::Finished;
use crate::transport::{Transport, micros};

/// The default timeout of a call.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait of one turn. Waking up once an hour costs nothing.
const TURN: Duration = Duration::from_secs(3600);

/// Time for a member to catch up before it counts as behind. With an idle leader it learns the commit index with the next heartbeat.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);
/// Interval between status requests to a member that is behind or silent.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// Connections to a load balancer that may reach no new member, before the others count as not answering.
const BALANCER_TRIES: u32 = 12;

/// Settings of a clerk.
#[derive(Clone, Debug)]
pub struct Options {
    /// For a whole call, with all retries.
    pub timeout: Duration,
    /// Timeouts after which another server is tried.
    pub timeouts: Timeouts,
    /// The expected cluster. Nodes of another one refuse the connection.
    pub cluster_id: Option<ClusterId>,
    /// The certificates for TLS. `None`: without TLS.
    pub tls: Option<Tls>,
    /// The token of the user, if it has one. It is only sent with TLS, and to nodes on this machine.
    pub token: Option<AccessToken>,
    /// A file with the token, instead of `token`. It is read again for each connection and after each denial, so the token can be rotated.
    pub token_file: Option<PathBuf>,
}

impl Default for Options {
    fn default() -> Options {
        Options { timeout: DEFAULT_TIMEOUT, timeouts: Timeouts::default(), cluster_id: None, tls: None, token: None, token_file: None }
    }
}

/// The result of [`Clerk::get`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reading {
    /// `None`: the key does not exist.
    pub value: Option<Value>,
    /// The log index at which it was read.
    pub position: Index,
}

/// The result of [`Clerk::get_stale`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StaleReading {
    /// `None`: the key does not exist.
    pub value: Option<Value>,
    /// The log index at which it was read. Later writes are not included.
    pub position: Index,
    /// Milliseconds since the node was up to date with its leader. `None`: not since it started.
    pub age_ms: Option<u64>,
}

/// A client of one cluster. It finds and follows the leader, and retries what is safe to retry.
#[derive(Debug)]
pub struct Clerk {
    transport: Transport,
    pub(crate) endpoints: Vec<String>,
    pub(crate) options: Options,
    finished: BTreeMap<CallNumber, Result<Answer, ClerkError>>,
    /// Calls whose results are dropped.
    forgotten: BTreeSet<CallNumber>,
    /// The last transaction of unknown outcome.
    pub(crate) unsettled: Option<Ask>,
}

impl Clerk {
    /// `endpoints` are `HOST:PORT` (see [`parse_endpoint`](crate::parse_endpoint)). The first call connects.
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>, options: Options) -> Result<Clerk, ClerkError> {
        let endpoints: Vec<String> = endpoints.into_iter().map(Into::into).collect();
        let transport = Transport::new([new_core(&endpoints, &options)?], options.tls.clone()).map_err(local("making a poll"))?;
        Ok(Clerk { transport, endpoints, options, finished: BTreeMap::new(), forgotten: BTreeSet::new(), unsettled: None })
    }

    /// Sets the value of `key`.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Written, ClerkError> {
        self.write(Op::Put { key: key.as_ref(), value: value.as_ref() })
    }

    /// Appends `value` to the value of `key`. A missing key counts as empty.
    pub fn append(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Written, ClerkError> {
        self.write(Op::Append { key: key.as_ref(), value: value.as_ref() })
    }

    /// Deletes `key`. `Written::outcome` tells whether it existed.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<Written, ClerkError> {
        self.write(Op::Delete { key: key.as_ref() })
    }

    /// Deletes all keys that begin with `prefix`, at one position, however many. Returns how many there were.
    pub fn delete_prefix(&mut self, prefix: impl AsRef<[u8]>) -> Result<u64, ClerkError> {
        match self.write(Op::DeletePrefix { prefix: prefix.as_ref() })?.outcome {
            WriteOutcome::DeletedMany(count) => Ok(count),
            _ => unreachable!("the core answers what was asked"),
        }
    }

    /// Sets the value of `key` if it is as expected. `Written::outcome` tells whether it was.
    pub fn cas(&mut self, key: impl AsRef<[u8]>, expect: Expect<'_>, value: impl AsRef<[u8]>) -> Result<Written, ClerkError> {
        self.write(Op::Cas { key: key.as_ref(), expect, value: value.as_ref() })
    }

    /// Adds `amount` to the number in decimal text under `key`. A missing key counts as 0. `Written::outcome` has the sum, or the reason why there is
    /// none.
    pub fn incr(&mut self, key: impl AsRef<[u8]>, amount: i64) -> Result<Written, ClerkError> {
        self.write(Op::Incr { key: key.as_ref(), amount })
    }

    /// Sets the value of `key`, which is deleted when its lease ends. A lease of its own has the position of the result as its id.
    /// `WriteOutcome::LeaseNotFound`: nothing was written.
    pub fn put_leased(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: impl Into<NewLease>,
    ) -> Result<Written, ClerkError> {
        self.write(Op::PutLeased { key: key.as_ref(), expect: None, lease: lease.into(), value: value.as_ref() })
    }

    /// Grants a lease, which ends `ttl` after its last renewal, with all keys that were written under it. It never ends early; after the loss of a
    /// leader it may end later.
    pub fn grant_lease(&mut self, ttl: Duration) -> Result<LeaseId, ClerkError> {
        let written = self.write(Op::Lease(LeaseOp::Grant { ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX) }))?;
        Ok(LeaseId::granted_at(written.position))
    }

    /// Renews a lease: its TTL restarts, no earlier than the start of this call. Returns false if it does not exist, or has ended.
    pub fn keep_lease(&mut self, lease: LeaseId) -> Result<bool, ClerkError> {
        Ok(self.write(Op::Lease(LeaseOp::Keep { lease }))?.outcome != WriteOutcome::LeaseNotFound)
    }

    /// Ends a lease, and deletes its keys. Returns false if it does not exist, or has ended.
    pub fn revoke_lease(&mut self, lease: LeaseId) -> Result<bool, ClerkError> {
        Ok(self.write(Op::Lease(LeaseOp::Revoke { lease }))?.outcome != WriteOutcome::LeaseNotFound)
    }

    /// All leases, by id.
    pub fn leases(&mut self) -> Result<Vec<LeaseStatus>, ClerkError> {
        let mut all: Vec<LeaseStatus> = Vec::new();
        loop {
            let after = all.last().map_or(0, |last| last.lease.0.get());
            let call = self.submit(Ask::Leases { after }, self.options.timeout);
            let Answer::Leases { leases, last } = self.wait(call)? else { unreachable!("the core answers what was asked") };
            all.extend(leases);
            if last {
                return Ok(all);
            }
        }
    }

    /// Reads `key`, with the effects of all calls that finished before this one began.
    pub fn get(&mut self, key: impl Into<Vec<u8>>) -> Result<Reading, ClerkError> {
        let call = self.submit(Ask::Get { key: key.into() }, self.options.timeout);
        match self.wait(call)? {
            Answer::Value { value, position } => Ok(Reading { value, position }),
            _ => unreachable!("the core answers what was asked"),
        }
    }

    /// Reads what any one node has applied under `key`, even without a leader. The result says how old it may be.
    pub fn get_stale(&mut self, key: impl Into<Vec<u8>>) -> Result<StaleReading, ClerkError> {
        let call = self.submit(Ask::GetStale { key: key.into() }, self.options.timeout);
        match self.wait(call)? {
            Answer::StaleValue { value, position, age_ms } => Ok(StaleReading { value, position, age_ms }),
            _ => unreachable!("the core answers what was asked"),
        }
    }

    /// Changes the membership of the cluster. Returns the log index of the new one.
    pub fn change_members(&mut self, change: MemberChange) -> Result<Index, ClerkError> {
        let call = self.submit(Ask::ChangeMembers(change), self.options.timeout);
        match self.wait(call)? {
            Answer::Changed { position } => Ok(position),
            _ => unreachable!("the core answers what was asked"),
        }
    }

    /// Sets the highest level that the cluster may have; `None`: the highest that all members support. Returns the log index of the change.
    pub fn pin_level(&mut self, level: Option<u16>) -> Result<Index, ClerkError> {
        let call = self.submit(Ask::PinLevel { level }, self.options.timeout);
        match self.wait(call)? {
            Answer::Changed { position } => Ok(position),
            _ => unreachable!("the core answers what was asked"),
        }
    }

    /// Hands leadership to the voter with this name, or to any. Returns the new leader.
    pub fn transfer_leader(&mut self, to: Option<&str>) -> Result<NodeId, ClerkError> {
        let call = self.submit(Ask::TransferLeader { to: to.map(str::to_owned) }, self.options.timeout);
        match self.wait(call)? {
            Answer::Transferred { leader } => Ok(leader),
            _ => unreachable!("the core answers what was asked"),
        }
    }

    /// Settles a write of unknown outcome, perhaps from another process. It takes effect at most once.
    ///
    /// # Panics
    /// If the token belongs to another write: see [`Token::is_of`].
    pub fn resume(&mut self, token: Token, ask: Ask) -> Result<Written, ClerkError> {
        let call = self.submit_resumed(token, ask, self.options.timeout);
        self.wait_written(call)
    }

    /// The status of the node at this address.
    pub fn status(&mut self, address: &str) -> Result<NodeStatus, ClerkError> {
        let call = self.submit(Ask::Status { address: address.into() }, self.options.timeout);
        match self.wait(call)? {
            Answer::Status(status) => Ok(*status),
            _ => unreachable!("the core answers what was asked"),
        }
    }

    /// The status of the cluster. Asks all endpoints, and all members that they know, at the same time. No member counts as behind.
    pub fn overview(&mut self) -> Result<Overview, ClerkError> {
        let mut answers = Answers::new();
        self.ask_status(self.endpoints.iter().cloned().collect(), &mut answers)?;
        Ok(Overview::new(answers, None))
    }

    /// Like `overview`, but members that lack committed entries are asked again for up to a second. If they stay behind, they cannot replace another
    /// member now.
    pub fn health(&mut self) -> Result<Overview, ClerkError> {
        let mut answers = Answers::new();
        self.ask_status(self.endpoints.iter().cloned().collect(), &mut answers)?;
        let goal = Overview::new(answers.clone(), None).committed();
        let until = Instant::now() + CATCH_UP_MAX.min(self.options.timeout);
        loop {
            let is_behind = |status: &NodeStatus| goal.is_some_and(|goal| status.applied_index < goal);
            let behind = answers.iter().filter(|(_, answer)| answer.as_deref().is_ok_and(is_behind));
            let behind: BTreeSet<String> = behind.map(|(address, _)| address.clone()).collect();
            if behind.is_empty() || until <= Instant::now() {
                return Ok(self.confirm(Overview::new(answers, goal)));
            }
            self.step(LOOK_AGAIN)?;
            self.ask_status(behind, &mut answers)?;
        }
    }

    /// Asks these nodes and all members that they know. Silent ones are asked again for three times as long as the first answer took, so that a dead
    /// machine costs little time and a distant one does not count as dead.
    fn ask_status(&mut self, mut unasked: BTreeSet<String>, answers: &mut Answers) -> Result<(), ClerkError> {
        let began = Instant::now();
        let (mut limit, mut timeout) = (if answers.is_empty() { self.options.timeout } else { Duration::ZERO }, self.options.timeout);
        let mut usual_reply_us = None;
        while !unasked.is_empty() {
            let calls: Vec<(String, CallNumber)> = std::mem::take(&mut unasked)
                .into_iter()
                .map(|address| (address.clone(), self.submit(Ask::Status { address }, timeout)))
                .collect();
            for (address, call) in calls {
                let answer = match self.wait(call) {
                    Ok(Answer::Status(status)) => {
                        limit = limit.min(3 * began.elapsed());
                        unasked.extend(Overview::known_addresses(&status).map(str::to_string));
                        Ok(status)
                    }
                    Ok(_) => unreachable!("the core answers what was asked"),
                    Err(error @ ClerkError::Local { .. }) => return Err(error),
                    Err(error) => Err(error.endpoints().last().map(|tried| tried.reason.clone())),
                };
                answers.insert(address, answer);
            }
            unasked.retain(|address| !answers.contains_key(address));
            if unasked.is_empty() && began.elapsed() < limit {
                // Pause: while a connection is being made, every call fails at once.
                self.step(LOOK_AGAIN)?;
                let is_silent = |answer: &Result<_, Option<Reason>>| matches!(answer, Err(Some(reason)) if reason.is_silence());
                unasked.extend(answers.iter().filter(|(_, answer)| is_silent(answer)).map(|(address, _)| address.clone()));
                timeout = limit.saturating_sub(began.elapsed());
                let before_us = self.transport.core_mut(0).set_reply_timeout_us(micros(timeout));
                usual_reply_us.get_or_insert(before_us);
            }
        }
        usual_reply_us.map(|reply_us| self.transport.core_mut(0).set_reply_timeout_us(reply_us));
        self.endpoints.iter().try_for_each(|endpoint| self.ask_through_balancer(endpoint, answers))
    }

    /// An endpoint that no member announces may be a load balancer. Then new connections to it reach members that do not answer directly.
    fn ask_through_balancer(&self, endpoint: &str, answers: &mut Answers) -> Result<(), ClerkError> {
        let Some(Ok(first)) = answers.get(endpoint).cloned() else { return Ok(()) };
        if Overview::known_addresses(&first).any(|address| address == endpoint) {
            return Ok(());
        }
        let mut missing = first.members;
        missing.retain(|member| !member.client_addr.is_empty() && answers.values().flatten().all(|status| status.id != member.id));
        let mut vain = 0;
        while !missing.is_empty() && vain < BALANCER_TRIES {
            let options = Options { cluster_id: self.cluster_id(), ..self.options.clone() };
            let Ok(status) = Self::new([endpoint], options)?.status(endpoint) else { break };
            match missing.iter().position(|member| member.id == status.id) {
                Some(at) => drop(answers.insert(missing.swap_remove(at).client_addr, Ok(Box::new(status)))),
                None => vain += 1,
            }
        }
        Ok(())
    }

    /// Members that this client cannot reach may still follow a leader. A linearizable read proves that a majority does.
    fn confirm(&mut self, mut overview: Overview) -> Overview {
        let (voters, answering) = overview.voters();
        let leader = overview.rows.iter().find_map(|row| row.status()?.leader);
        if overview.verdict == Verdict::NoQuorum && answering < voters && leader.is_some() {
            let call = self.submit(Ask::GetMany { keys: Vec::new(), stale: false }, CATCH_UP_MAX.min(self.options.timeout));
            if self.wait(call).is_ok() {
                overview.verdict = Verdict::Partial;
            }
        }
        overview
    }

    pub(crate) fn write(&mut self, op: Op<'_>) -> Result<Written, ClerkError> {
        let call = self.submit(op.into(), self.options.timeout);
        self.wait_written(call)
    }

    pub(crate) fn wait_written(&mut self, call: CallNumber) -> Result<Written, ClerkError> {
        match self.wait(call)? {
            Answer::Written(written) => Ok(written),
            _ => unreachable!("the core answers what was asked"),
        }
    }

    /// Starts a call without waiting for it. Any number may be in flight; a session sends 64 writes at a time.
    pub fn submit(&mut self, ask: Ask, timeout: Duration) -> CallNumber {
        let now_us = self.transport.now_us();
        self.transport.core_mut(0).submit(now_us, ask, micros(timeout))
    }

    /// Like `submit`, for a write of unknown outcome.
    ///
    /// # Panics
    /// If the token belongs to another write: see [`Token::is_of`].
    pub fn submit_resumed(&mut self, token: Token, ask: Ask, timeout: Duration) -> CallNumber {
        let now_us = self.transport.now_us();
        self.transport.core_mut(0).resume(now_us, ask, token, micros(timeout))
    }

    /// Uses one session for all writes until [`leave_session`](Clerk::leave_session), even if the outcome of some is unknown. Then one token settles
    /// all of them.
    pub fn hold_session(&mut self) {
        self.transport.core_mut(0).hold_session();
    }

    /// Ends the session started by `hold_session`. If the outcome of any write is unknown, returns a token for the next write, which must have this
    /// [digest](Token::digest_of). Once any clerk has [resumed](Clerk::resume) it, none of the older writes can take effect any more. That holds
    /// after an answer, and after [`ClerkError::Unknown`] without a token, which means that the cluster has forgotten the session; then repeat the
    /// next write.
    pub fn leave_session(&mut self, next_digest: u32) -> Option<Token> {
        self.transport.core_mut(0).leave_session(next_digest)
    }

    /// The expected cluster, or that of the first server that answered.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.transport.core(0).cluster_id()
    }

    /// Waits for a call.
    pub fn wait(&mut self, call: CallNumber) -> Result<Answer, ClerkError> {
        loop {
            if let Some(outcome) = self.finished.remove(&call) {
                return outcome;
            }
            self.step(TURN)?;
        }
    }

    /// Runs for at most `wait`, and returns calls as soon as any have finished.
    pub fn turn(&mut self, wait: Duration) -> Result<Vec<Finished>, ClerkError> {
        if self.finished.is_empty() {
            self.step(wait)?;
        }
        Ok(std::mem::take(&mut self.finished).into_iter().collect())
    }

    /// Ends a call as if it had timed out, with the next turn.
    pub fn give_up(&mut self, call: CallNumber) {
        let now_us = self.transport.now_us();
        self.transport.core_mut(0).give_up(now_us, call);
    }

    /// Whether all calls have finished and their results were taken.
    pub fn is_idle(&self) -> bool {
        self.finished.is_empty() && self.transport.core(0).calls_in_flight() == 0
    }

    /// The servers that a running call has tried so far.
    pub fn tried(&self, call: CallNumber) -> Vec<Tried> {
        self.transport.core(0).tried(call)
    }

    /// Lets turns end when this descriptor is readable. Use it for signals, for example.
    pub fn watch_descriptor(&mut self, descriptor: &impl AsFd) -> Result<(), ClerkError> {
        self.transport.watch(descriptor.as_fd().as_raw_fd()).map_err(local("watching a descriptor"))
    }

    /// Undoes `watch_descriptor`. Call it before closing the descriptor.
    pub fn unwatch_descriptor(&mut self, descriptor: &impl AsFd) -> Result<(), ClerkError> {
        self.transport.unwatch(descriptor.as_fd().as_raw_fd()).map_err(local("watching a descriptor"))
    }

    /// Like `wait`, for a call without a deadline. Calls `stop` after every event; returns `None` if that has ended the call.
    pub(crate) fn wait_within_timeout(&mut self, call: CallNumber, mut stop: impl FnMut() -> bool) -> Result<Option<Answer>, ClerkError> {
        let began = Instant::now();
        loop {
            // Read first, then check the time: the reply may have come before the caller began to wait.
            self.step(Duration::ZERO)?;
            if let Some(outcome) = self.finished.remove(&call) {
                return outcome.map(Some);
            }
            if stop() {
                self.forget(call);
                return Ok(None);
            }
            let left = self.options.timeout.saturating_sub(began.elapsed());
            if left.is_zero() {
                self.give_up(call);
            } else {
                self.step(left)?;
            }
        }
    }

    /// Ends a call, and drops its result.
    pub(crate) fn forget(&mut self, call: CallNumber) {
        if self.finished.remove(&call).is_none() {
            self.forgotten.insert(call);
            self.give_up(call);
        }
    }

    /// Like `wait`, but returns `None` after this time, or when a watched descriptor is readable. The call continues.
    pub(crate) fn wait_for(&mut self, call: CallNumber, wait: Duration) -> Result<Option<Answer>, ClerkError> {
        let (began, mut is_over) = (Instant::now(), false);
        loop {
            if let Some(outcome) = self.finished.remove(&call) {
                return outcome.map(Some);
            }
            if is_over {
                return Ok(None);
            }
            let left = wait.saturating_sub(began.elapsed());
            is_over = self.step(left)? || left.is_zero();
        }
    }

    /// Returns whether a watched descriptor is readable.
    pub(crate) fn step(&mut self, wait: Duration) -> Result<bool, ClerkError> {
        let (finished, forgotten) = (&mut self.finished, &mut self.forgotten);
        let mut keep = |_: usize, _: &mut Core, _: u64, (call, outcome): Finished| {
            if !forgotten.remove(&call) {
                finished.insert(call, outcome);
            }
        };
        self.transport.turn(wait, &mut keep).map_err(local("waiting for the network"))
    }
}

/// A core with a new session.
pub fn new_core(endpoints: &[String], options: &Options) -> Result<Core, ClerkError> {
    let random = || getrandom::u64().map_err(|error| local("drawing a session")(std::io::Error::other(error.to_string())));
    let read = |path: &PathBuf| read_token(path).map_err(|error| std::io::Error::new(error.kind(), format!("{}: {error}", path.display())));
    let token = options.token_file.as_ref().map(read).transpose().map_err(local("reading the token"))?;
    let mut core = Core::new(CoreConfig {
        endpoints: endpoints.to_vec(),
        session: SessionId(u128::from(random()?) << 64 | u128::from(random()?)),
        seed: random()?,
        cluster_id: options.cluster_id,
        token: token.or_else(|| options.token.clone()),
        timeouts: options.timeouts,
    });
    core.refresh_while_idle();
    // A pipe can be read only once.
    if let Some(path) = options.token_file.clone().filter(|path| path.is_file()) {
        core.set_token_source(move || read_token(&path).ok());
    }
    Ok(core)
}

/// An error of this process, not of the cluster.
pub fn local(doing: &'static str) -> impl FnOnce(std::io::Error) -> ClerkError {
    move |source| ClerkError::Local { doing, source }
}
