//! Spreads requests over connections. A node reads no more from a connection with 64 unanswered
//! requests, so watches could block writes on it, and writes could delay renewals.

use std::collections::BTreeMap;
use std::time::Duration;

use wire::Query;

use crate::answer::Answer;
use crate::core::{ConnectionId, RequestNumber};
use crate::driver::Driver;
use crate::error::{ClerkError, local};
use crate::options::{Options, new_core};
use crate::request::Request;
use crate::resume_token::ResumeToken;
use crate::timeout::Timeout;
use crate::transport::Transport;

/// The number of requests in flight on one lane (a session with its own connections) before the
/// next lane is used.
const REQUESTS_MAX: usize = 64;
/// The maximum number of lanes (sessions with their own connections) for each class of requests
/// other than renewals. Further requests queue.
const LANES_MAX: usize = 8;
/// The maximum number of lanes (sessions with their own connections) for renewals of locks and
/// leases. They get more, because a lease may expire while its renewal queues.
const UPKEEP_LANES_MAX: usize = 32;
/// The number of low bits of a connection id that count within a lane (a session with its own
/// connections). The high bits are the lane's number.
const CONNECTION_BITS: u32 = 40;

/// The class of requests that a lane (a session with its own connections) carries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Plain,
    /// Reads of pages, as in a scan, whose replies may be long and must not hold up writes.
    Pages,
    /// Acquires, renews or releases a lock or lease.
    Upkeep,
    /// Long polls for changes of keys or for a lock, which a node may leave unanswered for seconds.
    Waiting,
}

/// The lanes of a clerk, each of which is a core with its own session and connections. `T`
/// identifies who waits for a request.
pub(super) struct Lanes<T> {
    pub(super) transport: Transport,
    endpoints: Vec<String>,
    pub(super) options: Options,
    /// The class of requests that each lane (a session with its own connections) carries, by lane
    /// number. It is empty before the first request.
    kinds: Vec<Kind>,
    in_flight: BTreeMap<(usize, RequestNumber), T>,
}

pub(super) type Outcome = Result<Answer, ClerkError>;

impl<T> Lanes<T> {
    pub(super) fn new(endpoints: Vec<String>, options: Options) -> Result<Lanes<T>, ClerkError> {
        let transport = Transport::new([new_core(&endpoints, &options)?], &options)
            .map_err(local("making a poll"))?;
        Ok(Lanes { transport, endpoints, options, kinds: Vec::new(), in_flight: BTreeMap::new() })
    }

    pub(super) fn submit(
        &mut self,
        kind: Kind,
        request: Request,
        resumed: Option<ResumeToken>,
        timeout: Timeout,
        caller: T,
    ) {
        let lane = match &request {
            Request::Next(cursor) => usize::try_from(cursor.connection.0 >> CONNECTION_BITS)
                .ok()
                .filter(|lane| *lane < self.kinds.len())
                .unwrap_or(0),
            Request::Read(Query::Events(_) | Query::WaitLock { .. }) => self.choose(Kind::Waiting),
            Request::Read(Query::Range { .. }) => self.choose(Kind::Pages),
            // The reply to a renewal lacks the TTL, so a caller may have to read that, too.
            Request::Read(Query::LeaseKeys { from: None, .. }) => self.choose(Kind::Upkeep),
            request if request.is_renewal() => self.choose(Kind::Upkeep),
            _ => self.choose(kind),
        };
        let now_us = self.transport.now_us();
        let core = self.transport.core_mut(lane);
        let number = match resumed {
            Some(token) => core.resume(now_us, request, token, timeout),
            None => core.submit(now_us, request, timeout),
        };
        self.in_flight.insert((lane, number), caller);
    }

    /// Returns the number of a lane (a session with its own connections) of this kind with free
    /// capacity, adding one if the limit allows, or else the least loaded.
    fn choose(&mut self, kind: Kind) -> usize {
        let lanes = || (0..self.kinds.len()).filter(|lane| self.kinds[*lane] == kind);
        let load = |lane: &usize| self.transport.core(*lane).requests_in_flight();
        // Waiting requests leave capacity for requests for the members.
        if let Some(lane) =
            lanes().find(|lane| load(lane) + usize::from(kind == Kind::Waiting) < REQUESTS_MAX)
        {
            return lane;
        }
        let least_loaded = lanes().min_by_key(load).unwrap_or(0);
        let next = self.kinds.len();
        let lanes_max = if kind == Kind::Upkeep { UPKEEP_LANES_MAX } else { LANES_MAX };
        if kind != Kind::Waiting && lanes().count() >= lanes_max {
            return least_loaded;
        }
        if next > 0 {
            let Ok(mut core) = new_core(&self.endpoints, &self.options) else {
                return least_loaded;
            };
            core.inherit(self.transport.core(0), ConnectionId((next as u64) << CONNECTION_BITS));
            self.transport.add(core);
        }
        self.kinds.push(kind);
        next
    }

    /// Runs for at most `wait`, and returns the requests that have finished.
    pub(super) fn turn(&mut self, wait: Duration) -> std::io::Result<Vec<(T, Outcome)>> {
        let mut finished = Vec::new();
        self.transport.turn(wait, &mut |lane, _, _, (number, outcome)| {
            finished.extend(self.in_flight.remove(&(lane, number)).map(|caller| (caller, outcome)))
        })?;
        Ok(finished)
    }

    pub(super) fn callers(&self) -> impl Iterator<Item = &T> {
        self.in_flight.values()
    }

    /// Returns a client for another thread. It knows the present members, since the endpoints may
    /// have left the cluster.
    pub(super) fn driver(&self) -> Result<Driver, ClerkError> {
        let mut driver = Driver::new(&self.endpoints, self.options.clone())?;
        driver.transport.started = self.transport.started;
        driver.transport.core_mut(0).inherit(self.transport.core(0), ConnectionId(1));
        Ok(driver)
    }
}

#[cfg(test)]
mod tests {
    use wire::{LeaseId, LeaseOp, Op};

    use super::*;

    #[test]
    fn a_lease_renewal_shares_no_connection_with_other_writes_or_with_scans() {
        let mut lanes = Lanes::new(vec!["n1:1".into()], Options::default()).unwrap();
        let lease = LeaseId::granted_at(raft::Index(3));
        for request in [
            Op::delete(b"k").into(),
            Op::Lease(LeaseOp::Keep { lease }).into(),
            Request::Read(Query::LeaseKeys { lease, from: None }),
            crate::Range::default().into(),
        ] {
            lanes.submit(Kind::Plain, request, None, Duration::MAX.into(), ());
        }
        assert!(lanes.in_flight.keys().map(|(lane, _)| *lane).eq([0, 1, 1, 2]));
    }

    #[test]
    fn two_thousand_lease_renewals_are_spread_over_sessions_instead_of_queueing() {
        let mut lanes = Lanes::new(vec!["n1:1".into()], Options::default()).unwrap();
        let lease = LeaseId::granted_at(raft::Index(3));
        for _ in 0..2_000 {
            let renewal = Op::Lease(LeaseOp::Keep { lease }).into();
            lanes.submit(Kind::Plain, renewal, None, Duration::MAX.into(), ());
        }
        assert_eq!(lanes.transport.core(0).requests_in_flight(), REQUESTS_MAX);
    }
}
