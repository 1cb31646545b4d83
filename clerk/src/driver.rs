//! A `Core` with sockets, which runs on the caller's thread.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::os::fd::{AsFd, AsRawFd};
use std::time::{Duration, Instant};

use raft::{ClusterId, Index, NodeId};
use wire::{LeaseStatus, LockClaim, MemberChange, NodeStatus, Query};

use crate::answer::{Answer, FromAnswer};
use crate::core::{ATTEMPT_US_MAX, CallNumber, Core};
use crate::error::{ClerkError, effective, local};
use crate::handle::blocking::block_on;
use crate::keep_alive::{KeepAlive, Step, since_boot};
use crate::lists;
use crate::lists::Listed;
use crate::options::{Options, new_core};
use crate::overview::{Answers, Overview, Verdict};
use crate::reason::{Reason, Tried};
use crate::request::{Request, TypedRequest};
use crate::requests;
use crate::resume_token::ResumeToken;
use crate::timeout::Timeout;
use crate::transport::{Finished, Transport};

/// Longest wait of one turn. Waking up once an hour costs nothing.
const TURN: Duration = Duration::from_secs(3600);

/// Time for a member to catch up before it counts as behind, unless the cluster is slow. With an
/// idle leader it learns the commit index with the next heartbeat.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);
/// Interval between status requests to a member that is behind.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// Connections to a load balancer that may reach no new member, before the others count as not
/// answering.
const BALANCER_TRIES: u32 = 12;

/// A client for tools with their own event loop, and for operators' requests. Applications use
/// [`Clerk`](crate::Clerk).
///
/// It has no thread, so it works only while one of its methods runs. It sends any [`Request`], and
/// returns the outcome of a write as data, even if that has changed nothing.
///
/// # Errors
/// The cluster can answer an operator's request with [`ClerkError::Declined`]. Other errors are
/// [those of every call](crate::Clerk#errors).
#[derive(Debug)]
pub struct Driver {
    pub(crate) transport: Transport,
    endpoints: Vec<String>,
    pub(crate) options: Options,
    finished: BTreeMap<CallNumber, Result<Answer, ClerkError>>,
    /// Calls whose results are dropped.
    forgotten: BTreeSet<CallNumber>,
}

impl Driver {
    /// `endpoints` are `HOST:PORT` (see [`parse_endpoint`](crate::parse_endpoint)). The first call
    /// connects.
    pub fn new(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        options: Options,
    ) -> Result<Driver, ClerkError> {
        let endpoints: Vec<String> = endpoints.into_iter().map(Into::into).collect();
        let options = options.read_token_file()?;
        let transport = Transport::new([new_core(&endpoints, &options)?], &options)
            .map_err(local("making a poll"))?;
        Ok(Driver {
            transport,
            endpoints,
            options,
            finished: BTreeMap::new(),
            forgotten: BTreeSet::new(),
        })
    }

    /// Makes a call, and waits for its answer.
    pub fn call<T: FromAnswer>(&mut self, request: TypedRequest<T>) -> Result<T, ClerkError> {
        let call = self.submit(request.into(), self.options.timeout);
        self.wait(call)?.decode()
    }

    /// The leases that this user may see, by id.
    pub fn leases(&mut self) -> Result<Vec<Listed<LeaseStatus>>, ClerkError> {
        block_on(lists::leases(|request| ready(self.call(request))))
    }

    /// The holders and waiters of the locks with this prefix.
    pub fn locks(
        &mut self,
        prefix: impl AsRef<[u8]>,
    ) -> Result<Vec<Listed<LockClaim>>, ClerkError> {
        block_on(lists::locks(prefix.as_ref(), |request| ready(self.call(request))))
    }

    /// Makes the next call for a lock or lease, or waits for at most `wait` until one is due. It
    /// returns early when a [watched descriptor](Driver::watch_descriptor) is readable. An error is
    /// that of one call: continue until [`KeepAlive::has_ended`].
    pub fn keep_alive(&mut self, kept: &mut KeepAlive, wait: Duration) -> Result<(), ClerkError> {
        match kept.next(since_boot(), self.options.timeout, wait) {
            Step::Sleep(time) => self.step(time).map(drop),
            Step::Call(request, timeout) => {
                let call = self.submit(request, timeout);
                // Without its answer, a claim could not be released.
                let outcome = if kept.is_acquiring() {
                    Some(self.wait(call))
                } else {
                    self.wait_for(call, Duration::MAX).transpose()
                };
                let Some(outcome) = outcome else {
                    self.forget(call);
                    return Ok(());
                };
                kept.finished(since_boot(), outcome)
            }
        }
    }

    /// Releases a lock or stops waiting for it, or revokes a lease. [`ClerkError::LockLost`],
    /// [`ClerkError::LeaseNotFound`]: it had ended.
    pub fn release(&mut self, kept: &KeepAlive) -> Result<(), ClerkError> {
        let Some((request, timeout)) = kept.release(self.options.timeout) else { return Ok(()) };
        let call = self.submit(request, timeout);
        effective(self.wait(call)?.decode()?).map(drop)
    }

    /// Changes the membership of the cluster. Returns the log index of the new one.
    pub fn change_members(&mut self, change: MemberChange) -> Result<Index, ClerkError> {
        self.call(requests::change_members(change))
    }

    /// Sets the highest level that the cluster may have; `None`: the highest that all members
    /// support. Returns the log index of the change.
    pub fn pin_level(&mut self, level: Option<u16>) -> Result<Index, ClerkError> {
        self.call(requests::pin_level(level))
    }

    /// Hands leadership to the voter with this name, or to any. Returns the new leader.
    pub fn transfer_leader(&mut self, to: Option<&str>) -> Result<NodeId, ClerkError> {
        self.call(requests::transfer_leader(to.map(str::to_owned)))
    }

    /// The status of the node at this address.
    pub fn status(&mut self, address: &str) -> Result<NodeStatus, ClerkError> {
        self.call(requests::status(address.into())).map(|status| *status)
    }

    /// The status of the cluster. Asks all endpoints, and all members that they know, at the same
    /// time. No member counts as behind.
    pub fn overview(&mut self) -> Result<Overview, ClerkError> {
        let mut answers = Answers::new();
        self.ask_status(self.endpoints.iter().cloned().collect(), &mut answers)?;
        Ok(Overview::behind(&self.endpoints, answers, None))
    }

    /// Like `overview`, but members that lack committed entries are asked again for a second, or
    /// longer if the cluster is slow. If they stay behind, they cannot replace another member now.
    pub fn health(&mut self) -> Result<Overview, ClerkError> {
        let mut answers = Answers::new();
        let grace = self.ask_status(self.endpoints.iter().cloned().collect(), &mut answers)?;
        let goal = Overview::behind(&self.endpoints, answers.clone(), None).committed();
        let timeout = self.options.timeout.shortened_to(CATCH_UP_MAX.max(grace));
        let until = Instant::now() + timeout.shortest();
        loop {
            let is_behind =
                |status: &NodeStatus| goal.is_some_and(|goal| status.applied_index < goal);
            let behind =
                answers.iter().filter(|(_, answer)| answer.as_deref().is_ok_and(is_behind));
            let behind: BTreeSet<String> = behind.map(|(address, _)| address.clone()).collect();
            if behind.is_empty() || until <= Instant::now() {
                return Ok(self.confirm(Overview::behind(&self.endpoints, answers, goal), timeout));
            }
            self.step(LOOK_AGAIN)?;
            self.ask_status(behind, &mut answers)?;
        }
    }

    /// Asks these nodes and all members that they know. Once a node has answered, the others get a
    /// grace period, which is returned. It follows the time of the first answer and the timings
    /// that nodes report, so a dead machine costs little time and a slow one is not missed.
    fn ask_status(
        &mut self,
        mut unasked: BTreeSet<String>,
        answers: &mut Answers,
    ) -> Result<Duration, ClerkError> {
        let began = Instant::now();
        let mut calls = BTreeMap::new();
        let mut grace = None;
        while !unasked.is_empty() || !calls.is_empty() {
            for address in std::mem::take(&mut unasked) {
                let request = Request::Status { address: address.clone() };
                calls.insert(address, self.submit(request, self.options.timeout));
            }
            let left = grace.map_or(TURN, |grace: Duration| grace.saturating_sub(began.elapsed()));
            self.step(left)?;
            if left.is_zero() {
                calls.values().for_each(|call| self.give_up(*call));
            }
            for (address, call) in calls.clone() {
                let Some(outcome) = self.finished.remove(&call) else { continue };
                let answer = match outcome.and_then(Box::<NodeStatus>::from_answer) {
                    Ok(status) => {
                        let usual = Duration::from_micros(self.options.timeouts.reply_us);
                        let measured = grace.unwrap_or(usual.max(3 * began.elapsed()));
                        grace = Some(measured.max(reported_delay(&status)));
                        unasked.extend(Overview::known_addresses(&status).map(str::to_string));
                        Ok(status)
                    }
                    Err(error @ ClerkError::Rejected { .. }) => Err(Some(Reason::Refused(
                        wire::RefusedReason::WrongVersion,
                        error.to_string(),
                    ))),
                    Err(error) => Err(error.endpoints().last().map(|tried| tried.reason.clone())),
                };
                calls.remove(&address);
                answers.insert(address, answer);
            }
            unasked
                .retain(|address| !answers.contains_key(address) && !calls.contains_key(address));
        }
        for endpoint in &self.endpoints {
            self.ask_through_balancer(endpoint, answers)?;
        }
        Ok(grace.unwrap_or_default())
    }

    /// An endpoint that no member announces may be a load balancer. Then new connections to it
    /// reach members that do not answer directly.
    fn ask_through_balancer(
        &self,
        endpoint: &str,
        answers: &mut Answers,
    ) -> Result<(), ClerkError> {
        let Some(Ok(first)) = answers.get(endpoint).cloned() else { return Ok(()) };
        if Overview::known_addresses(&first).any(|address| address == endpoint) {
            return Ok(());
        }
        let cluster_id = Some(first.cluster_id);
        let origin = first.origin();
        let mut missing = first.members;
        missing.retain(|member| {
            !member.client_addr.is_empty()
                && answers.values().flatten().all(|status| status.id != member.id)
        });
        let mut vain = 0;
        while !missing.is_empty() && vain < BALANCER_TRIES {
            let options = Options { cluster_id, origin, ..self.options.clone() };
            let Ok(status) = Self::new([endpoint], options)?.status(endpoint) else { break };
            match missing.iter().position(|member| member.id == status.id) {
                Some(at) => {
                    drop(answers.insert(missing.swap_remove(at).client_addr, Ok(Box::new(status))))
                }
                None => vain += 1,
            }
        }
        Ok(())
    }

    /// Members that this client cannot reach may still follow a leader. A linearizable read proves
    /// that a majority does.
    fn confirm(&mut self, mut overview: Overview, timeout: Timeout) -> Overview {
        let (voters, answering) = overview.voters();
        let leader = overview.rows.iter().find_map(|row| row.status()?.leader);
        if overview.verdict == Verdict::NoQuorum && answering < voters && leader.is_some() {
            let call = self.submit(Request::Read(Query::position(false)), timeout);
            if self.wait(call).is_ok() {
                overview.verdict = Verdict::Partial;
            }
        }
        overview
    }

    /// Starts a call without waiting for it. Any number may be in flight; a session sends 64 writes
    /// at a time.
    pub fn submit(&mut self, request: Request, timeout: impl Into<Timeout>) -> CallNumber {
        let now_us = self.transport.now_us();
        self.transport.core_mut(0).submit(now_us, request, timeout.into())
    }

    /// Like `submit`, for a write of unknown outcome.
    ///
    /// # Panics
    /// If the token belongs to another write: see [`ResumeToken::is_of`].
    pub fn submit_resumed(
        &mut self,
        token: ResumeToken,
        request: Request,
        timeout: impl Into<Timeout>,
    ) -> CallNumber {
        let now_us = self.transport.now_us();
        self.transport.core_mut(0).resume(now_us, request, token, timeout.into())
    }

    /// Uses one session for all writes until [`leave_session`](Driver::leave_session), even if the
    /// outcome of some is unknown. Then one token settles all of them.
    pub fn hold_session(&mut self) {
        self.transport.core_mut(0).hold_session();
    }

    /// Ends the session started by `hold_session`. If the outcome of any write is unknown, returns
    /// a token for the next write, which must have this [digest](ResumeToken::digest_of). Once any
    /// clerk has [resumed](Driver::submit_resumed) it, none of the older writes can take effect any
    /// more. That holds after an answer, and after [`ClerkError::Unknown`] without a token, which
    /// means that the cluster has forgotten the session; then repeat the next write.
    pub fn leave_session(&mut self, next_digest: u32) -> Option<ResumeToken> {
        self.transport.core_mut(0).leave_session(next_digest)
    }

    /// The expected cluster, or the one that was chosen for the first call other than a status.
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
        self.transport
            .unwatch(descriptor.as_fd().as_raw_fd())
            .map_err(local("watching a descriptor"))
    }

    /// Like `wait`, for a call without a deadline. Calls `stop` after every event; returns `None`
    /// if that has ended the call.
    pub fn wait_within_timeout(
        &mut self,
        call: CallNumber,
        mut stop: impl FnMut() -> bool,
    ) -> Result<Option<Answer>, ClerkError> {
        let began_us = self.transport.now_us();
        loop {
            // Read first, then check the time: the reply may have come before the caller began to
            // wait.
            self.step(Duration::ZERO)?;
            if let Some(outcome) = self.finished.remove(&call) {
                return outcome.map(Some);
            }
            if stop() {
                self.forget(call);
                return Ok(None);
            }
            let timeout_us =
                self.transport.core(0).extended_timeout_us(began_us, self.options.timeout);
            let left = Duration::from_micros(
                timeout_us.saturating_sub(self.transport.now_us() - began_us),
            );
            if left.is_zero() {
                self.give_up(call);
            } else {
                self.step(left)?;
            }
        }
    }

    /// Ends a call, and drops its result.
    pub fn forget(&mut self, call: CallNumber) {
        if self.finished.remove(&call).is_none() {
            self.forgotten.insert(call);
            self.give_up(call);
        }
    }

    /// Like `wait`, but returns `None` after this time, or when a watched descriptor is readable.
    /// The call continues.
    pub fn wait_for(
        &mut self,
        call: CallNumber,
        wait: Duration,
    ) -> Result<Option<Answer>, ClerkError> {
        let began = Instant::now();
        let mut is_over = false;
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

    /// Runs for at most `wait`, and keeps the results of calls. Returns whether a watched
    /// descriptor is readable.
    pub fn step(&mut self, wait: Duration) -> Result<bool, ClerkError> {
        let finished = &mut self.finished;
        let forgotten = &mut self.forgotten;
        let mut keep = |_: usize, _: &mut Core, _: u64, (call, outcome): Finished| {
            if !forgotten.remove(&call) {
                finished.insert(call, outcome);
            }
        };
        self.transport.turn(wait, &mut keep).map_err(local("waiting for the network"))
    }
}

/// How long other members may take to answer, judging by this one.
fn reported_delay(status: &NodeStatus) -> Duration {
    let setup = &status.setup;
    let timeouts_us = setup.measured.round_trips.iter().map(|peer| peer.timeout_us);
    // A configured timeout says nothing about the speed of a member.
    let raised_us = timeouts_us.filter(|us| setup.election_us < *us).max().unwrap_or(0);
    Duration::from_micros(raised_us.saturating_add(raised_us / 2).min(ATTEMPT_US_MAX))
}
