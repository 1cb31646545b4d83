//! One outgoing connection to a peer: when to dial, to ping and to time out. It has no socket and
//! no clock: the caller passes `now` and carries out the returned actions.

use std::ops::{Index, IndexMut};
use std::time::{Duration, Instant};

use raft::{Incarnation, NodeId};
use wire::Purpose;

use crate::limits::{
    CONNECT_MAX, REDIAL_MIN, REDIAL_REFUSED, SILENT_ELECTIONS_MAX, SNAPSHOT_WINDOW_BYTES_MAX,
    TIMEOUT_US_MAX,
};
use crate::node::Node;

#[derive(Clone, Copy, Debug)]
pub struct LinkTimeouts {
    /// Interval of pings. The next is sent only after the last was answered.
    pub heartbeat: Duration,
    /// The configured election timeout. No pause between two dials is longer.
    pub election: Duration,
}

/// An operation on a socket that a link asks its caller to carry out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkAction {
    /// Connect; then call `connected` or `ended`.
    Dial,
    Ping,
    /// Close the connection. The link already counts it as ended.
    Close(Disconnect),
}

/// How a connection ended. Only the first two prove anything about the peer's process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Disconnect {
    ConnectionRefused,
    /// The peer closed or reset an established connection.
    ByPeer,
    ConnectTimeout,
    Silent,
    /// This node refused the peer, or the peer refused this node, for example because it belongs to
    /// another cluster.
    Refused,
    Failed,
}

/// What connections reveal about the peer's process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerEvent {
    /// The process that we were connected to has ended.
    ProcessGone,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Waiting {
        until: Instant,
    },
    Connecting {
        since: Instant,
    },
    /// Connected, and our `Hello` was sent.
    Greeting {
        since: Instant,
    },
    Up {
        heard: Instant,
        pinged: Instant,
        awaits_pong: bool,
    },
}

/// The state and timers of one outgoing connection to a peer.
#[derive(Clone, Debug)]
pub struct Link {
    timeouts: LinkTimeouts,
    state: State,
    backoff: Duration,
    polled: Instant,
    /// Time that the last ping or greeting took.
    round_trip: Duration,
    /// The incarnation of the peer's process that answered last.
    incarnation: Option<Incarnation>,
    /// Whether the peer has closed an established connection, and no dial has yet shown if its
    /// process is alive.
    ended_by_peer: bool,
}

impl Link {
    /// Creates a link that dials at its first poll.
    pub(super) fn new(timeouts: LinkTimeouts, now: Instant) -> Link {
        let state = State::Waiting { until: now };
        Link {
            timeouts,
            state,
            backoff: REDIAL_MIN,
            polled: now,
            round_trip: Duration::ZERO,
            incarnation: None,
            ended_by_peer: false,
        }
    }

    /// How long the peer may be silent: its timeout, plus two round trips of this connection, since
    /// a lost packet costs at least one.
    fn silence_max(&self, timeout: Duration, answer_under_way: Duration) -> Duration {
        let round_trip = self.round_trip.max(answer_under_way);
        (timeout + 2 * round_trip).min(SILENT_ELECTIONS_MAX * self.timeouts.election).max(timeout)
    }

    fn poll(&mut self, timeout: Duration, now: Instant, jitter: f64) -> Option<LinkAction> {
        if now.duration_since(std::mem::replace(&mut self.polled, now)) > timeout / 2 {
            self.reset_silence(now);
        }
        let (since, answer_under_way, end) = match self.state {
            State::Waiting { until } if until <= now => {
                self.state = State::Connecting { since: now };
                return Some(LinkAction::Dial);
            }
            State::Waiting { .. } => return None,
            State::Connecting { since } => (since, Duration::ZERO, Disconnect::ConnectTimeout),
            State::Greeting { since } => (since, Duration::ZERO, Disconnect::Silent),
            // Bytes that came after the ping belong to a long frame. The ping waits behind it, so
            // its round trip takes at least this long.
            State::Up { heard, pinged, awaits_pong: true } => {
                (heard, heard.saturating_duration_since(pinged), Disconnect::Silent)
            }
            State::Up { heard, .. } => (heard, Duration::ZERO, Disconnect::Silent),
        };
        let timeout = match end {
            Disconnect::ConnectTimeout => timeout.min(CONNECT_MAX).max(self.timeouts.election),
            _ => timeout,
        };
        if now.duration_since(since) >= self.silence_max(timeout, answer_under_way) {
            self.ended(end, now, jitter);
            return Some(LinkAction::Close(end));
        }
        match &mut self.state {
            State::Up { pinged, awaits_pong, .. }
                if !*awaits_pong && now.duration_since(*pinged) >= self.timeouts.heartbeat =>
            {
                *pinged = now;
                *awaits_pong = true;
                Some(LinkAction::Ping)
            }
            _ => None,
        }
    }

    /// Notes that the connection is established, and that our `Hello` is being sent.
    pub fn connected(&mut self, now: Instant) {
        self.state = State::Greeting { since: now };
    }

    /// Notes that the peer has answered our `Hello`. Returns an event if its process has restarted.
    pub fn greeted(&mut self, incarnation: Incarnation, now: Instant) -> Option<PeerEvent> {
        if let State::Greeting { since } = self.state {
            self.round_trip = now.duration_since(since);
        }
        self.state = State::Up { heard: now, pinged: now, awaits_pong: false };
        self.backoff = REDIAL_MIN;
        self.ended_by_peer = false;
        let before = self.incarnation.replace(incarnation);
        before.is_some_and(|before| before != incarnation).then_some(PeerEvent::ProcessGone)
    }

    /// Restarts the timeout, because bytes have arrived from the peer.
    pub fn heard(&mut self, now: Instant) {
        if let State::Up { heard, .. } = &mut self.state {
            *heard = now;
        }
    }

    /// Notes that a pong has arrived, and returns the round-trip time, or `None` if no ping was
    /// unanswered.
    fn ponged(&mut self, now: Instant) -> Option<Duration> {
        let State::Up { heard, pinged, awaits_pong: awaits_pong @ true } = &mut self.state else {
            return None;
        };
        *heard = now;
        *awaits_pong = false;
        self.round_trip = now.duration_since(*pinged);
        Some(self.round_trip)
    }

    /// Restarts the timeout after this process was paused: the peer was not silent, we did not
    /// read.
    fn reset_silence(&mut self, now: Instant) {
        match &mut self.state {
            State::Up { heard, .. } => *heard = now,
            State::Greeting { since } | State::Connecting { since } => *since = now,
            State::Waiting { .. } => {}
        }
    }

    /// Dials without waiting: the peer is known to be up.
    pub(super) fn dial_now(&mut self, now: Instant) {
        if let State::Waiting { until } = &mut self.state {
            *until = now.min(*until);
        }
    }

    /// Schedules the next dial after a connection has closed or failed. If the peer closed an
    /// established connection, that dial is due at once, because its refusal proves that the
    /// process is gone.
    pub fn ended(&mut self, end: Disconnect, now: Instant, jitter: f64) -> Option<PeerEvent> {
        let was_up = self.is_up();
        if !was_up {
            self.round_trip = Duration::ZERO; // the next path may be another one
        }
        let pause = match end {
            Disconnect::Refused => REDIAL_REFUSED,
            Disconnect::ByPeer if was_up => Duration::ZERO,
            _ => self.backoff,
        };
        if pause > Duration::ZERO {
            self.backoff = (self.backoff * 2).min(self.timeouts.election);
        }
        self.state = State::Waiting { until: now + pause.mul_f64(0.5 + jitter / 2.0) };
        match end {
            Disconnect::ByPeer if was_up => self.ended_by_peer = true,
            Disconnect::ConnectionRefused if self.ended_by_peer => {
                self.ended_by_peer = false;
                return Some(PeerEvent::ProcessGone);
            }
            _ => {}
        }
        None
    }

    /// Returns whether the link is connected, and waits for the answer to its `Hello`.
    pub fn is_greeting(&self) -> bool {
        matches!(self.state, State::Greeting { .. })
    }

    /// Whether messages may be sent.
    pub fn is_up(&self) -> bool {
        matches!(self.state, State::Up { .. })
    }
}

/// The links to one peer, one for each `Purpose`.
#[derive(Clone, Debug)]
pub struct PeerLinks([Link; 3]);

impl PeerLinks {
    /// Creates links that all dial at their first poll.
    pub fn new(timeouts: LinkTimeouts, now: Instant) -> PeerLinks {
        PeerLinks(Purpose::ALL.map(|_| Link::new(timeouts, now)))
    }

    /// Restarts the timeouts of all links, because the peer has received part of a long frame.
    /// Other messages may be waiting behind that frame.
    pub fn progress(&mut self, now: Instant) {
        for link in &mut self.0 {
            link.heard(now);
        }
    }

    /// Dials without waiting, because the peer has dialled this node, or has got an address.
    pub fn dial_now(&mut self, now: Instant) {
        for link in &mut self.0 {
            link.dial_now(now);
        }
    }

    /// The next action that is due. Call it for the links in the order of `Purpose::ALL`, and again
    /// until it returns `None`. `timeout` is that of `Node::peer_timeout`.
    pub fn poll(
        &mut self,
        purpose: Purpose,
        timeout: Duration,
        now: Instant,
        jitter: f64,
    ) -> Option<LinkAction> {
        let is_probe = purpose == Purpose::Snapshot && self.is_in_doubt(timeout, now);
        let timeout =
            if is_probe { timeout.max(Duration::from_micros(TIMEOUT_US_MAX)) } else { timeout };
        self[purpose].poll(timeout, now, jitter)
    }

    /// Returns whether the control connection to the peer is down, or has been silent for half of
    /// `timeout`. The peer may be cut off, and then frequent dials reach it soonest. Or it is far
    /// away, and only a long timeout can measure that. So the link for snapshots, which is the
    /// least urgent, serves as a probe with the longest timeout.
    fn is_in_doubt(&self, timeout: Duration, now: Instant) -> bool {
        let control = self[Purpose::Control].state;
        !matches!(control, State::Up { heard, .. } if now < heard + timeout / 2)
    }

    /// Notes a pong, and returns its round trip for `Node::ponged`. Returns `None` if the ping may
    /// have waited behind entries or a snapshot.
    pub fn ponged(&mut self, purpose: Purpose, now: Instant) -> Option<Duration> {
        let measuring =
            if self[Purpose::Control].is_up() { Purpose::Control } else { Purpose::Snapshot };
        self[purpose].ponged(now).filter(|_| purpose == measuring)
    }

    /// Whether a frame of `len` bytes may follow `unsent_len` others on a connection. Otherwise it
    /// is dropped, which the protocol tolerates.
    pub fn has_capacity(
        purpose: Purpose,
        unsent_len: usize,
        len: usize,
        unsent_len_max: usize,
    ) -> bool {
        // More of a snapshot would be repetitions, which only delay the rest on a slow link.
        let is_repeated = purpose == Purpose::Snapshot && SNAPSHOT_WINDOW_BYTES_MAX <= unsent_len;
        unsent_len == 0 || !is_repeated && unsent_len + len <= unsent_len_max
    }
}

impl PeerEvent {
    pub fn report(self, peer: NodeId, node: &mut Node) {
        match self {
            PeerEvent::ProcessGone => node.leader_lost(peer),
        }
    }
}

impl Index<Purpose> for PeerLinks {
    type Output = Link;

    fn index(&self, purpose: Purpose) -> &Link {
        &self.0[purpose.number()]
    }
}

impl IndexMut<Purpose> for PeerLinks {
    fn index_mut(&mut self, purpose: Purpose) -> &mut Link {
        &mut self.0[purpose.number()]
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "there is no other way to make an `Instant`")]
mod tests {
    use super::*;

    const PACE: LinkTimeouts =
        LinkTimeouts { heartbeat: Duration::from_millis(50), election: Duration::from_millis(300) };
    const ONE: Incarnation = Incarnation(1);
    const TWO: Incarnation = Incarnation(2);

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    impl Link {
        /// Polls as a process that was not paused since the last poll.
        fn poll_awake(&mut self, now: Instant) -> Option<LinkAction> {
            self.polled = now;
            self.poll(PACE.election, now, 1.0)
        }
    }

    fn up(start: Instant) -> Link {
        let mut link = Link::new(PACE, start);
        assert_eq!(link.poll_awake(start), Some(LinkAction::Dial));
        link.connected(start);
        assert_eq!(link.greeted(ONE, start), None);
        assert!(link.is_up());
        link
    }

    #[test]
    fn a_new_link_connects_at_once_and_only_once() {
        let start = Instant::now();
        let mut link = Link::new(PACE, start);
        assert_eq!(link.poll_awake(start), Some(LinkAction::Dial));
        assert_eq!(link.poll_awake(start), None);
    }

    #[test]
    fn a_link_pings_once_per_heartbeat_while_it_is_connected() {
        let start = Instant::now();
        let mut link = up(start);
        assert_eq!(link.poll_awake(start + ms(49)), None);
        assert_eq!(link.poll_awake(start + ms(50)), Some(LinkAction::Ping));
        link.ponged(start + ms(51));
        assert_eq!(link.poll_awake(start + ms(99)), None);
        assert_eq!(link.poll_awake(start + ms(100)), Some(LinkAction::Ping));
        assert_eq!(link.poll_awake(start + ms(300)), None, "that one is not answered yet");
    }

    /// After how many ms without any input the link is closed.
    fn closed_after(link: &mut Link, start: Instant) -> u64 {
        (0..)
            .find(|after| {
                matches!(
                    link.poll_awake(start + ms(*after)),
                    Some(LinkAction::Close(Disconnect::Silent))
                )
            })
            .expect("it is closed")
    }

    #[test]
    fn parts_of_a_long_frame_keep_a_link_open_and_extend_its_timeout() {
        let start = Instant::now();
        let mut link = up(start);
        assert_eq!(link.poll_awake(start + ms(50)), Some(LinkAction::Ping));
        for n in 2..=80 {
            link.heard(start + ms(50 * n));
            assert_eq!(
                link.poll_awake(start + ms(50 * n + 49)),
                None,
                "{n}: the ping waits behind four seconds of entries"
            );
        }
        assert_eq!(closed_after(&mut link, start + ms(4000)), 3000, "but not for ever");

        let mut link = up(start);
        assert_eq!(link.poll_awake(start + ms(50)), Some(LinkAction::Ping));
        link.heard(start + ms(250));
        assert_eq!(
            closed_after(&mut link, start + ms(250)),
            700,
            "300, and twice the 200 that the answer has taken so far"
        );
    }

    #[test]
    fn the_timeout_of_a_link_follows_its_last_round_trip() {
        let start = Instant::now();
        let mut link = up(start);
        for (now, round_trip, closed) in [(1000, 250, 800), (2000, 1, 302)] {
            link.reset_silence(start + ms(now));
            assert_eq!(link.poll_awake(start + ms(now)), Some(LinkAction::Ping));
            link.ponged(start + ms(now + round_trip));
            assert_eq!(closed_after(&mut link.clone(), start + ms(now + round_trip)), closed);
        }
    }

    #[test]
    fn only_the_snapshot_link_uses_the_longest_connect_timeout_for_a_silent_peer() {
        let start = Instant::now();
        for (timeout, expected) in [(300, [300, 300, 2_500]), (2_000, [2_000, 2_000, 2_500])] {
            let mut links = PeerLinks::new(PACE, start);
            let closed_after = Purpose::ALL.map(|purpose| {
                (0..20_000).find(|after| {
                    let action = links.poll(purpose, ms(timeout), start + ms(*after), 1.0);
                    action == Some(LinkAction::Close(Disconnect::ConnectTimeout))
                })
            });
            assert_eq!(closed_after, expected.map(Some));
        }
    }

    #[test]
    fn silence_closes_a_link_but_does_not_prove_that_the_process_is_gone() {
        let start = Instant::now();
        let mut link = up(start);
        link.heard(start + ms(100));
        link.poll_awake(start + ms(399));
        assert!(link.is_up());
        assert_eq!(link.poll_awake(start + ms(400)), Some(LinkAction::Close(Disconnect::Silent)));
        assert_eq!(link.poll_awake(start + ms(420)), Some(LinkAction::Dial));
        assert_eq!(
            link.ended(Disconnect::ConnectionRefused, start + ms(421), 1.0),
            None,
            "we ended it, not the peer"
        );
    }

    #[test]
    fn a_pause_of_this_process_does_not_count_as_silence_of_the_peer() {
        let start = Instant::now();
        let mut link = up(start);
        assert_eq!(link.poll(PACE.election, start + ms(5000), 1.0), Some(LinkAction::Ping));
        assert!(link.is_up());
    }

    #[test]
    fn a_refused_reconnect_after_a_closed_connection_proves_that_the_process_is_gone() {
        let start = Instant::now();
        let mut link = up(start);
        assert_eq!(link.ended(Disconnect::ByPeer, start, 1.0), None);
        assert_eq!(link.poll_awake(start), Some(LinkAction::Dial));
        assert_eq!(
            link.ended(Disconnect::ConnectionRefused, start, 1.0),
            Some(PeerEvent::ProcessGone)
        );
        assert_eq!(link.poll_awake(start), None, "now there is a pause");
        assert_eq!(link.poll_awake(start + ms(20)), Some(LinkAction::Dial));
        assert_eq!(
            link.ended(Disconnect::ConnectionRefused, start + ms(20), 1.0),
            None,
            "told once"
        );
    }

    #[test]
    fn a_peer_process_counts_as_gone_after_a_refused_reconnect_but_not_after_a_timeout() {
        let start = Instant::now();
        let mut link = up(start);
        link.ended(Disconnect::ByPeer, start, 1.0);
        link.poll_awake(start);
        assert_eq!(
            link.poll_awake(start + ms(300)),
            Some(LinkAction::Close(Disconnect::ConnectTimeout))
        );
        assert_eq!(link.poll_awake(start + ms(320)), Some(LinkAction::Dial));
        assert_eq!(
            link.ended(Disconnect::ConnectionRefused, start + ms(320), 1.0),
            Some(PeerEvent::ProcessGone)
        );
    }

    #[test]
    fn a_new_incarnation_proves_the_old_process_gone_and_the_same_one_does_not() {
        let start = Instant::now();
        let mut link = up(start);
        for (incarnation, news) in [(ONE, None), (TWO, Some(PeerEvent::ProcessGone)), (TWO, None)] {
            link.ended(Disconnect::ByPeer, start, 1.0);
            assert_eq!(link.poll_awake(start), Some(LinkAction::Dial));
            link.connected(start);
            assert_eq!(link.greeted(incarnation, start), news);
        }
    }

    #[test]
    fn after_refusals_the_reconnect_delay_grows_to_one_election_timeout() {
        let start = Instant::now();
        let mut link = Link::new(PACE, start);
        let mut now = start;
        let mut pauses = Vec::new();
        for _ in 0..7 {
            assert_eq!(link.poll_awake(now), Some(LinkAction::Dial));
            link.ended(Disconnect::ConnectionRefused, now, 1.0);
            let State::Waiting { until } = link.state else { panic!("{:?}", link.state) };
            pauses.push(until.duration_since(now));
            now = until;
        }
        assert_eq!(pauses, [20, 40, 80, 160, 300, 300, 300].map(ms));
    }

    #[test]
    fn a_connection_without_a_welcome_is_closed() {
        let start = Instant::now();
        let mut link = Link::new(PACE, start);
        link.poll_awake(start);
        link.connected(start + ms(10));
        assert_eq!(link.poll_awake(start + ms(309)), None);
        assert_eq!(link.poll_awake(start + ms(310)), Some(LinkAction::Close(Disconnect::Silent)));
    }

    #[test]
    fn a_link_reconnects_one_second_after_its_peer_refused_it() {
        let start = Instant::now();
        let mut link = up(start);
        link.ended(Disconnect::Refused, start, 1.0);
        assert_eq!(link.poll_awake(start + ms(999)), None);
        assert_eq!(link.poll_awake(start + ms(1000)), Some(LinkAction::Dial));
    }
}
