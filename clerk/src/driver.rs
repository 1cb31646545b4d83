//! A `Core` with sockets, which runs on the caller's thread.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::os::fd::{AsFd, AsRawFd};
use std::time::{Duration, Instant};

use raft::{ClusterId, Index, NodeId};
use wire::{LeaseStatus, LockClaim, MemberChange, NodeStatus, Query};

use crate::answer::{Answer, FromAnswer};
use crate::core::{ATTEMPT_US_MAX, Core, RequestNumber};
use crate::error::{ClerkError, effective, local};
use crate::handle::blocking::block_on;
use crate::keep_alive::{KeepAlive, Step, since_boot};
use crate::lists;
use crate::lists::Listed;
use crate::options::{Options, new_core};
use crate::overview::{Answers, Overview, Verdict, VoterCount};
use crate::reason::{Reason, Tried};
use crate::request::{Request, TypedRequest};
use crate::requests;
use crate::resume_token::ResumeToken;
use crate::timeout::Timeout;
use crate::transport::{Finished, Transport};

/// The longest time for which one poll blocks. Waking up once an hour costs nothing.
const TURN: Duration = Duration::from_secs(3600);

/// How long a health check lets a member catch up before reporting it as behind, unless the cluster
/// is slow. With an idle leader it learns the commit index with the next heartbeat.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);
/// Interval between status requests to a member that is behind.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// The number of connections through a load balancer that may reach no new member before the
/// remaining members count as unreachable.
const BALANCER_TRIES: u32 = 12;
/// How many times longer than the fastest node the others may take to send their status.
const GRACE_FACTOR: u32 = 3;

/// A client for tools with their own event loop, and for operators' requests. Applications use
/// [`Clerk`](crate::Clerk).
///
/// It has no thread, so it works only while one of its methods runs. It sends any [`Request`], and
/// returns the outcome of a write as data, even if that has changed nothing.
///
/// # Errors
/// The cluster can answer an operator's request with [`ClerkError::Declined`]. Other errors are
/// [the common errors](crate::Clerk#errors).
#[derive(Debug)]
pub struct Driver {
    pub(crate) transport: Transport,
    endpoints: Vec<String>,
    pub(crate) options: Options,
    finished: BTreeMap<RequestNumber, Result<Answer, ClerkError>>,
    /// Requests whose results are dropped.
    forgotten: BTreeSet<RequestNumber>,
}

impl Driver {
    /// Creates a driver for these endpoints, each `HOST:PORT`. The first request connects.
    ///
    /// # Errors
    /// [`ClerkError::Local`] if the token file cannot be read, or if the system provides no poll or
    /// random numbers.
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

    /// Sends a request, and waits for its result.
    ///
    /// # Errors
    /// Only [the common errors](crate::Clerk#errors).
    pub fn execute<T: FromAnswer>(&mut self, request: TypedRequest<T>) -> Result<T, ClerkError> {
        let number = self.submit(request.into(), self.options.timeout);
        self.wait(number)?.decode()
    }

    /// Lists the leases that this user may see, sorted by id.
    ///
    /// # Errors
    /// Only [the common errors](crate::Clerk#errors).
    pub fn leases(&mut self) -> Result<Vec<Listed<LeaseStatus>>, ClerkError> {
        block_on(lists::leases(|request| ready(self.execute(request))))
    }

    /// Lists the holders and waiters of the locks whose names begin with `prefix`.
    ///
    /// # Errors
    /// Only [the common errors](crate::Clerk#errors).
    pub fn locks(
        &mut self,
        prefix: impl AsRef<[u8]>,
    ) -> Result<Vec<Listed<LockClaim>>, ClerkError> {
        block_on(lists::locks(prefix.as_ref(), |request| ready(self.execute(request))))
    }

    /// Sends the next request that acquires or renews a lock or lease, or waits for at most `wait`
    /// until one is due. It returns early when a [watched descriptor](Driver::watch_descriptor) is
    /// readable.
    ///
    /// # Errors
    /// The error of that one request. Continue until [`KeepAlive::has_ended`].
    pub fn keep_alive(&mut self, kept: &mut KeepAlive, wait: Duration) -> Result<(), ClerkError> {
        match kept.next(since_boot(), self.options.timeout, wait) {
            Step::Sleep(time) => self.step(time).map(drop),
            Step::Send(request, timeout) => {
                let number = self.submit(request, timeout);
                // Without its answer, a claim could not be released.
                let outcome = if kept.is_acquiring() {
                    Some(self.wait(number))
                } else {
                    self.wait_for(number, Duration::MAX).transpose()
                };
                let Some(outcome) = outcome else {
                    self.forget(number);
                    return Ok(());
                };
                kept.finished(since_boot(), outcome)
            }
        }
    }

    /// Releases a lock or stops waiting for it, or revokes a lease.
    ///
    /// # Errors
    /// [`ClerkError::LockLost`] or [`ClerkError::LeaseNotFound`] if it was already gone.
    pub fn release(&mut self, kept: &KeepAlive) -> Result<(), ClerkError> {
        let Some((request, timeout)) = kept.release(self.options.timeout) else { return Ok(()) };
        let number = self.submit(request, timeout);
        effective(self.wait(number)?.decode()?).map(drop)
    }

    /// Changes the membership of the cluster, and returns the log index of the change.
    ///
    /// # Errors
    /// [`ClerkError::Declined`] if the change is impossible or unsafe.
    pub fn change_members(&mut self, change: MemberChange) -> Result<Index, ClerkError> {
        self.execute(requests::change_members(change))
    }

    /// Sets the highest level (the version of its operations and formats) that the cluster may
    /// have, or removes that limit with `None`. Returns the log index of the change.
    ///
    /// # Errors
    /// [`ClerkError::Declined`] if the cluster cannot be held at this level.
    pub fn pin_level(&mut self, level: Option<u16>) -> Result<Index, ClerkError> {
        self.execute(requests::pin_level(level))
    }

    /// Hands leadership to the voter with this name, or to any. Returns the new leader.
    ///
    /// # Errors
    /// [`ClerkError::Declined`] if there is no such voter, or it cannot take over.
    pub fn transfer_leader(&mut self, to: Option<&str>) -> Result<NodeId, ClerkError> {
        self.execute(requests::transfer_leader(to.map(str::to_owned)))
    }

    /// Returns the status of the node at this address.
    ///
    /// # Errors
    /// [`ClerkError::NotDone`] if the node cannot be reached, and [`ClerkError::Refused`] if it
    /// refuses this client.
    pub fn status(&mut self, address: &str) -> Result<NodeStatus, ClerkError> {
        self.execute(requests::status(address.into())).map(|status| *status)
    }

    /// Returns the status of the cluster. Asks all endpoints, and all members that they know, at
    /// the same time. No member counts as behind.
    ///
    /// # Errors
    /// Only [`ClerkError::Local`]. The failures of nodes are part of the overview.
    pub fn overview(&mut self) -> Result<Overview, ClerkError> {
        let mut answers = Answers::new();
        self.ask_status(self.endpoints.iter().cloned().collect(), &mut answers)?;
        Ok(Overview::behind(&self.endpoints, answers, None))
    }

    /// Returns the status of the cluster, including which members lag behind. Members that lack
    /// committed entries get a second to catch up, or longer if the cluster is slow.
    ///
    /// # Errors
    /// As for [`overview`](Self::overview).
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

    /// Collects the status of these nodes, and of all members that they know. Once a node has
    /// answered, the others get a grace period, which is returned. It follows the time of the first
    /// answer and the timings that nodes report, so a dead machine costs little time and a slow one
    /// is not missed.
    fn ask_status(
        &mut self,
        mut unasked: BTreeSet<String>,
        answers: &mut Answers,
    ) -> Result<Duration, ClerkError> {
        let began = Instant::now();
        let mut in_flight = BTreeMap::new();
        let mut grace = None;
        while !unasked.is_empty() || !in_flight.is_empty() {
            for address in std::mem::take(&mut unasked) {
                let request = Request::Status { address: address.clone() };
                in_flight.insert(address, self.submit(request, self.options.timeout));
            }
            let left = grace.map_or(TURN, |grace: Duration| grace.saturating_sub(began.elapsed()));
            self.step(left)?;
            if left.is_zero() {
                for number in in_flight.values() {
                    self.cancel(*number);
                }
            }
            for (address, number) in in_flight.clone() {
                let Some(outcome) = self.finished.remove(&number) else { continue };
                let answer = match outcome.and_then(Box::<NodeStatus>::from_answer) {
                    Ok(status) => {
                        let usual = Duration::from_micros(self.options.timeouts.reply_us);
                        let measured = grace.unwrap_or(usual.max(GRACE_FACTOR * began.elapsed()));
                        grace = Some(measured.max(reported_delay(&status)));
                        unasked.extend(Overview::known_addresses(&status).map(str::to_string));
                        Ok(status)
                    }
                    Err(error @ ClerkError::Rejected { .. }) => Err(Some(Reason::Refused {
                        reason: wire::RefusedReason::WrongVersion,
                        message: error.to_string(),
                    })),
                    Err(error) => Err(error.endpoints().last().map(|tried| tried.reason.clone())),
                };
                in_flight.remove(&address);
                answers.insert(address, answer);
            }
            unasked.retain(|address| {
                !answers.contains_key(address) && !in_flight.contains_key(address)
            });
        }
        for endpoint in &self.endpoints {
            self.ask_through_balancer(endpoint, answers)?;
        }
        Ok(grace.unwrap_or_default())
    }

    /// Reconnects to an endpoint that may be a load balancer, to get the status of members that do
    /// not answer directly. Any endpoint that no member announces may be one.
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
        let mut useless_tries = 0;
        while !missing.is_empty() && useless_tries < BALANCER_TRIES {
            let options = Options { cluster_id, origin, ..self.options.clone() };
            let Ok(status) = Self::new([endpoint], options)?.status(endpoint) else { break };
            match missing.iter().position(|member| member.id == status.id) {
                Some(at) => {
                    drop(answers.insert(missing.swap_remove(at).client_addr, Ok(Box::new(status))))
                }
                None => useless_tries += 1,
            }
        }
        Ok(())
    }

    /// Changes the verdict `NoQuorum` to `Partial` if the cluster still serves. Members that this
    /// client cannot reach may still follow a leader. A linearizable read proves that a majority
    /// does.
    fn confirm(&mut self, mut overview: Overview, timeout: Timeout) -> Overview {
        let VoterCount { voters, up: answering } = overview.voters();
        let leader = overview.rows.iter().find_map(|row| row.status()?.leader);
        if overview.verdict == Verdict::NoQuorum && answering < voters && leader.is_some() {
            let number = self.submit(Request::Read(Query::position(false)), timeout);
            if self.wait(number).is_ok() {
                overview.verdict = Verdict::Partial;
            }
        }
        overview
    }

    /// Starts a request without waiting for it. Any number may be in flight; a session sends 64
    /// writes at a time.
    pub fn submit(&mut self, request: Request, timeout: impl Into<Timeout>) -> RequestNumber {
        let now_us = self.transport.now_us();
        self.transport.core_mut(0).submit(now_us, request, timeout.into())
    }

    /// Starts to repeat a write of unknown outcome, so that it takes effect at most once.
    ///
    /// # Panics
    /// If the token belongs to another write: see [`ResumeToken::is_of`].
    pub fn submit_resumed(
        &mut self,
        token: ResumeToken,
        request: Request,
        timeout: impl Into<Timeout>,
    ) -> RequestNumber {
        let now_us = self.transport.now_us();
        self.transport.core_mut(0).resume(now_us, request, token, timeout.into())
    }

    /// Uses one session for all writes until [`leave_session`](Driver::leave_session), even if the
    /// outcome of some is unknown. Then one resume token covers all of them.
    pub fn hold_session(&mut self) {
        self.transport.core_mut(0).hold_session();
    }

    /// Ends the session started by `hold_session`. If the outcome of any write is unknown, returns
    /// a token for the next write, which must have this [digest](ResumeToken::digest_of). Once any
    /// clerk has [resumed](Driver::submit_resumed) it, none of the older writes can take effect any
    /// more. That holds after an answer, and after [`ClerkError::Unknown`] without a token, which
    /// means that the cluster has evicted the session; then repeat the next write.
    pub fn leave_session(&mut self, next_digest: u32) -> Option<ResumeToken> {
        self.transport.core_mut(0).leave_session(next_digest)
    }

    /// Returns the expected cluster, or the one that was chosen for the first request other than a
    /// status.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.transport.core(0).cluster_id()
    }

    /// Returns the cluster's origin (a hash that tells apart clusters with the same id), or `None`
    /// if no node has reported it yet.
    pub fn origin(&self) -> Option<u64> {
        self.transport.core(0).origin
    }

    /// Returns the number of connections so far on which a server has answered this client's
    /// `Hello`. If the number is the same before and after a request, the answer did not come from
    /// a node that was started or restarted in between.
    pub fn greeting_count(&self) -> u64 {
        self.transport.core(0).greeting_count
    }

    /// Returns the server addresses to which this client may send requests: the endpoints that it
    /// was given, and the addresses of the members that it has learned.
    pub fn addresses(&self) -> Vec<String> {
        self.transport.core(0).addresses()
    }

    /// Blocks until a submitted request has finished, and returns its answer.
    ///
    /// # Errors
    /// The request's own error, or [`ClerkError::Local`] if polling fails.
    pub fn wait(&mut self, number: RequestNumber) -> Result<Answer, ClerkError> {
        loop {
            if let Some(outcome) = self.finished.remove(&number) {
                return outcome;
            }
            self.step(TURN)?;
        }
    }

    /// Handles events for at most `wait`, and returns the finished requests as soon as there are
    /// any.
    ///
    /// # Errors
    /// [`ClerkError::Local`] if polling fails.
    pub fn turn(&mut self, wait: Duration) -> Result<Vec<Finished>, ClerkError> {
        if self.finished.is_empty() {
            self.step(wait)?;
        }
        Ok(std::mem::take(&mut self.finished).into_iter().collect())
    }

    /// Cancels a request, which the next call of `turn` reports as if it had timed out.
    pub fn cancel(&mut self, number: RequestNumber) {
        let now_us = self.transport.now_us();
        self.transport.core_mut(0).cancel(now_us, number);
    }

    /// Returns whether all requests have finished and their results were taken.
    pub fn is_idle(&self) -> bool {
        self.finished.is_empty() && self.transport.core(0).requests_in_flight() == 0
    }

    /// Returns the servers that a running request has tried so far.
    pub fn tried(&self, number: RequestNumber) -> Vec<Tried> {
        self.transport.core(0).tried(number)
    }

    /// Makes waits return early when this descriptor becomes readable, for example for signals.
    ///
    /// # Errors
    /// [`ClerkError::Local`] if the descriptor cannot be polled, or is already watched.
    pub fn watch_descriptor(&mut self, descriptor: &impl AsFd) -> Result<(), ClerkError> {
        self.transport.watch(descriptor.as_fd().as_raw_fd()).map_err(local("watching a descriptor"))
    }

    /// Undoes `watch_descriptor`. Call it before closing the descriptor.
    ///
    /// # Errors
    /// [`ClerkError::Local`] if the descriptor is not watched.
    pub fn unwatch_descriptor(&mut self, descriptor: &impl AsFd) -> Result<(), ClerkError> {
        self.transport
            .unwatch(descriptor.as_fd().as_raw_fd())
            .map_err(local("watching a descriptor"))
    }

    /// Waits for a request that was submitted without a deadline, and applies the driver's timeout
    /// from now on. If `stop` returns true after an event, this cancels the request and returns
    /// `None`.
    ///
    /// # Errors
    /// As for [`wait`](Self::wait).
    pub fn wait_within_timeout(
        &mut self,
        number: RequestNumber,
        mut stop: impl FnMut() -> bool,
    ) -> Result<Option<Answer>, ClerkError> {
        let began_us = self.transport.now_us();
        loop {
            // Read first, then check the time: the reply may have come before the caller began to
            // wait.
            self.step(Duration::ZERO)?;
            if let Some(outcome) = self.finished.remove(&number) {
                return outcome.map(Some);
            }
            if stop() {
                self.forget(number);
                return Ok(None);
            }
            let timeout_us =
                self.transport.core(0).extended_timeout_us(began_us, self.options.timeout);
            let left = Duration::from_micros(
                timeout_us.saturating_sub(self.transport.now_us() - began_us),
            );
            if left.is_zero() {
                self.cancel(number);
            } else {
                self.step(left)?;
            }
        }
    }

    /// Cancels a request, and drops its result.
    pub fn forget(&mut self, number: RequestNumber) {
        if self.finished.remove(&number).is_none() {
            self.forgotten.insert(number);
            self.cancel(number);
        }
    }

    /// Waits for a request for at most `wait`, or until a watched descriptor is readable. Returns
    /// `None` if the request is still running.
    ///
    /// # Errors
    /// As for [`wait`](Self::wait).
    pub fn wait_for(
        &mut self,
        number: RequestNumber,
        wait: Duration,
    ) -> Result<Option<Answer>, ClerkError> {
        let began = Instant::now();
        let mut is_over = false;
        loop {
            if let Some(outcome) = self.finished.remove(&number) {
                return outcome.map(Some);
            }
            if is_over {
                return Ok(None);
            }
            let left = wait.saturating_sub(began.elapsed());
            is_over = self.step(left)? || left.is_zero();
        }
    }

    /// Handles events for at most `wait`, and stores the results of finished requests. Returns
    /// whether a watched descriptor is readable.
    ///
    /// # Errors
    /// [`ClerkError::Local`] if polling fails.
    pub fn step(&mut self, wait: Duration) -> Result<bool, ClerkError> {
        let finished = &mut self.finished;
        let forgotten = &mut self.forgotten;
        let mut keep = |_: usize, _: &mut Core, _: u64, (number, outcome): Finished| {
            if !forgotten.remove(&number) {
                finished.insert(number, outcome);
            }
        };
        self.transport.turn(wait, &mut keep).map_err(local("waiting for the network"))
    }
}

/// Estimates from one node's measured round trips how long the other members may take to reply.
fn reported_delay(status: &NodeStatus) -> Duration {
    let setup = &status.setup;
    let timeouts_us = setup.measured.round_trips.iter().map(|peer| peer.timeout_us);
    // A configured timeout says nothing about the speed of a member.
    let raised_us = timeouts_us.filter(|us| setup.election_us < *us).max().unwrap_or(0);
    Duration::from_micros(raised_us.saturating_add(raised_us / 2).min(ATTEMPT_US_MAX))
}
