//! The outgoing connections to all peers, three to each: what is due, and when to log that a peer
//! is lost or back.

pub(crate) mod bootstrap; // the addresses of `--peer`
pub(crate) mod dial; // the source address of a connection
pub(crate) mod resolver; // name lookups

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use node::limits::{SILENT_ELECTIONS_MAX, TIMEOUT_US_MAX};
use node::link::{Disconnect, Link, LinkAction, LinkTimeouts, PeerEvent, PeerLinks};
use node::names::Names;
use raft::{Incarnation, NodeId};
use wire::Purpose;
use wire::address::Address;

use super::connection::{CloseReason, ConnectionKey};

/// The time after which a peer that has never answered is logged as unreachable. Twice the election
/// timeout applies if that is longer.
const FIRST_GREETING_MIN: Duration = Duration::from_secs(2);

/// The minimum interval between two checks of the timers for dialling and pinging peers, just below
/// the shortest tick. A busy node has several event-loop turns per millisecond, and no timer needs
/// that precision.
const POLL_INTERVAL_MIN: Duration = Duration::from_micros(900);

pub(crate) struct Links {
    timeouts: LinkTimeouts,
    peers: BTreeMap<NodeId, Peer>,
    names: Names<Vec<SocketAddr>>,
    random: fastrand::Rng,
    /// When the timers for dialling and pinging peers were last checked. `None` forces a check,
    /// since a dial may be due.
    polled: Option<Instant>,
}

struct Peer {
    name: String,
    address: Address,
    /// The socket address that was dialled last, out of those that `address` resolves to.
    socket: Option<SocketAddr>,
    /// Whether the last dial has failed, so that the next dial tries the next of the socket
    /// addresses that `address` resolves to.
    tries_next: bool,
    links: PeerLinks,
    /// The outgoing connection to this peer for each kind of traffic, indexed by `Purpose::number`.
    slots: [Slot; 3],
    reachability: Reachability,
    /// Whether to dial the peer without TLS, because it dialled us that way or refused TLS. Matters
    /// only with `--insecure`.
    is_plain: bool,
    /// The lookup error that was logged last. It is not logged again with every attempt.
    logged_error: Option<String>,
}

/// The current outgoing connection to a peer for one kind of traffic, if there is one.
#[derive(Default)]
struct Slot {
    key: Option<ConnectionKey>,
    /// Whether the connection was last dialled without TLS.
    is_plain: bool,
}

/// Whether a peer was reachable when last seen, so that only changes are logged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Reachability {
    Unknown { since: Instant },
    Reached,
    Lost,
}

#[derive(Debug)]
pub(crate) enum ConnectionAction {
    Dial { peer: NodeId, purpose: Purpose },
    Ping { key: ConnectionKey },
    Close { peer: NodeId, purpose: Purpose, key: ConnectionKey, end: Disconnect },
}

impl Links {
    pub(crate) fn new(timeouts: LinkTimeouts, seed: u64) -> Links {
        Links {
            timeouts,
            peers: BTreeMap::new(),
            names: Names::default(),
            random: fastrand::Rng::with_seed(seed),
            polled: None,
        }
    }

    /// Returns the interval between pings.
    pub(crate) fn heartbeat(&self) -> Duration {
        self.timeouts.heartbeat
    }

    /// Returns how long an accepted connection of a peer may be silent. The peer sends pings all
    /// the time.
    pub(crate) fn peer_silent_max(&self) -> Duration {
        2 * Duration::from_micros(TIMEOUT_US_MAX).max(SILENT_ELECTIONS_MAX * self.timeouts.election)
    }

    /// Updates the list of members. A changed address is used from the next dial on. Returns the
    /// connections to removed members, to be closed.
    pub(crate) fn set_members(
        &mut self,
        members: Vec<(NodeId, String, String)>,
        now: Instant,
    ) -> Vec<ConnectionKey> {
        let gone: Vec<NodeId> = self
            .peers
            .keys()
            .filter(|id| members.iter().all(|(member, ..)| member != *id))
            .copied()
            .collect();
        let peers = gone.iter().filter_map(|id| self.peers.remove(id)).collect::<Vec<_>>();
        for (id, name, address) in members {
            // A member's address was checked when it joined; skip one that this version cannot
            // parse.
            let Ok(address) = address.parse::<Address>() else { continue };
            match self.peers.get_mut(&id) {
                Some(peer) => {
                    peer.name = name; // the log corrects what a greeting has claimed
                    peer.address = address;
                }
                None => {
                    let peer = Peer {
                        name,
                        address,
                        socket: None,
                        tries_next: false,
                        links: PeerLinks::new(self.timeouts, now),
                        slots: Default::default(),
                        reachability: Reachability::Unknown { since: now },
                        is_plain: false,
                        logged_error: None,
                    };
                    self.peers.insert(id, peer);
                    self.polled = None;
                }
            }
        }
        self.names.retain(|name| self.peers.values().any(|peer| peer.address.to_string() == name));
        peers
            .into_iter()
            .flat_map(|peer| peer.slots.into_iter().filter_map(|slot| slot.key))
            .collect()
    }

    /// Appends the dials, pings and closes that are due to `due`. `timeout` says how long a peer
    /// may take to answer.
    pub(crate) fn poll(
        &mut self,
        timeout: impl Fn(NodeId) -> Duration,
        now: Instant,
        due: &mut Vec<ConnectionAction>,
    ) {
        if self.polled.is_some_and(|polled| now - polled < POLL_INTERVAL_MIN) {
            return;
        }
        self.polled = Some(now);
        for (&id, peer) in &mut self.peers {
            for (slot, purpose) in peer.slots.iter_mut().zip(Purpose::ALL) {
                while let Some(action) =
                    peer.links.poll(purpose, timeout(id), now, self.random.f64())
                {
                    match (action, slot.key) {
                        (LinkAction::Dial, _) => {
                            due.push(ConnectionAction::Dial { peer: id, purpose })
                        }
                        (LinkAction::Ping, Some(key)) => due.push(ConnectionAction::Ping { key }),
                        (LinkAction::Close(end), Some(key)) => {
                            slot.key = None;
                            due.push(ConnectionAction::Close { peer: id, purpose, key, end });
                        }
                        (_, None) => {}
                    }
                }
            }
        }
    }

    /// Returns the name of a member, as this node knows it.
    pub(crate) fn name(&self, peer: NodeId) -> Option<&str> {
        Some(&self.peers.get(&peer)?.name)
    }

    /// Returns where to dial a peer now. Calls `look_up` if its name is due for a lookup. Returns
    /// `None` if the name has no address yet.
    pub(crate) fn destination(
        &mut self,
        peer: NodeId,
        look_up: impl FnOnce(&Address),
    ) -> Option<SocketAddr> {
        let peer = self.peers.get_mut(&peer)?;
        if let Some(socket) = peer.address.literal() {
            return Some(socket);
        }
        let name = peer.address.to_string();
        if self.names.begin_lookup(&name) {
            look_up(&peer.address);
        }
        // The peer listens on only one of the addresses of its name.
        let all = self.names.address(&name)?;
        let step = usize::from(std::mem::take(&mut peer.tries_next));
        let last = all.iter().position(|socket| Some(*socket) == peer.socket);
        peer.socket = Some(all[last.map_or(0, |index| (index + step) % all.len())]);
        peer.socket
    }

    /// Records the result of a name lookup. Peers whose name has resolved for the first time are
    /// dialled at once.
    pub(crate) fn resolved(
        &mut self,
        address: &Address,
        outcome: Result<Vec<SocketAddr>, String>,
        now: Instant,
    ) {
        let is_first = self.names.looked_up(&address.to_string(), outcome.as_ref().ok().cloned());
        for peer in self.peers.values_mut().filter(|peer| peer.address == *address) {
            if let Err(error) = &outcome {
                peer.log_once(error);
            } else if is_first {
                peer.links.dial_now(now);
            }
        }
    }

    pub(crate) fn dialled(&mut self, peer: NodeId, purpose: Purpose, key: ConnectionKey) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.slots[purpose.number()] = Slot { key: Some(key), is_plain: peer.is_plain };
        }
    }

    pub(crate) fn connected(&mut self, peer: NodeId, purpose: Purpose, now: Instant) {
        if let Some(link) = self.link(peer, purpose) {
            link.connected(now);
        }
    }

    pub(crate) fn greeted(
        &mut self,
        peer: NodeId,
        purpose: Purpose,
        incarnation: Incarnation,
        now: Instant,
    ) -> Option<PeerEvent> {
        let peer = self.peers.get_mut(&peer)?;
        if purpose == Purpose::Control {
            if peer.reachability == Reachability::Lost {
                tracing::info!("{} is back", peer.name);
            }
            peer.reachability = Reachability::Reached;
            peer.logged_error = None;
        }
        peer.links[purpose].greeted(incarnation, now)
    }

    pub(crate) fn is_up(&mut self, peer: NodeId, purpose: Purpose) -> bool {
        self.link(peer, purpose).is_some_and(|link| link.is_up())
    }

    pub(crate) fn heard(&mut self, peer: NodeId, purpose: Purpose, now: Instant) {
        if let Some(link) = self.link(peer, purpose) {
            link.heard(now);
        }
    }

    pub(crate) fn progress(&mut self, peer: NodeId, now: Instant) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.links.progress(now);
        }
    }

    /// Records a pong from a peer. Returns the round-trip time if `PeerLinks::ponged` has measured
    /// one.
    pub(crate) fn ponged(
        &mut self,
        peer: NodeId,
        purpose: Purpose,
        now: Instant,
    ) -> Option<Duration> {
        self.peers.get_mut(&peer)?.links.ponged(purpose, now)
    }

    /// Records that a connection has closed or could not be made. Ignored if `key` is not the
    /// link's current connection.
    pub(crate) fn ended(
        &mut self,
        peer: NodeId,
        purpose: Purpose,
        key: Option<ConnectionKey>,
        reason: &CloseReason,
        now: Instant,
    ) -> Option<PeerEvent> {
        self.polled = None;
        let jitter = self.random.f64();
        let first_greeting_max = self.first_greeting_max();
        let peer = self.peers.get_mut(&peer)?;
        let slot = &mut peer.slots[purpose.number()];
        let link = &mut peer.links[purpose];
        if slot.key != key {
            return None;
        }
        slot.key = None;
        let was_greeting = link.is_greeting();
        let was_plain = slot.is_plain;
        let event = link.ended(reason.disconnect(), now, jitter);
        if purpose == Purpose::Control {
            if was_greeting {
                peer.is_plain = !was_plain; // it may want the other way
            }
            peer.note_unreachable(reason, first_greeting_max, now);
        }
        event
    }

    /// Logs a peer as unreachable if the connection for control messages to it has timed out
    /// (`ConnectionAction::Close`).
    pub(crate) fn timed_out(
        &mut self,
        peer: NodeId,
        purpose: Purpose,
        reason: &CloseReason,
        now: Instant,
    ) {
        let first_greeting_max = self.first_greeting_max();
        if let Some(peer) = self.peers.get_mut(&peer)
            && purpose == Purpose::Control
        {
            peer.note_unreachable(reason, first_greeting_max, now);
        }
    }

    fn first_greeting_max(&self) -> Duration {
        FIRST_GREETING_MIN.max(2 * self.timeouts.election)
    }

    pub(crate) fn contains(&self, peer: NodeId) -> bool {
        self.peers.contains_key(&peer)
    }

    /// Skips the reconnection delay for a peer that has just dialled us, and notes whether it used
    /// TLS.
    pub(crate) fn dial_now(&mut self, peer: NodeId, has_tls: bool, now: Instant) {
        let Some(peer) = self.peers.get_mut(&peer) else { return };
        peer.is_plain = !has_tls;
        peer.links.dial_now(now);
        self.polled = None;
    }

    /// Returns whether to dial this peer without TLS.
    pub(crate) fn is_plain(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.is_plain)
    }

    fn link(&mut self, peer: NodeId, purpose: Purpose) -> Option<&mut Link> {
        Some(&mut self.peers.get_mut(&peer)?.links[purpose])
    }
}

impl Peer {
    /// Records that the connection for control messages to this peer is down, and logs that once. A
    /// refusal is logged elsewhere, with its reason.
    fn note_unreachable(
        &mut self,
        reason: &CloseReason,
        first_greeting_max: Duration,
        now: Instant,
    ) {
        self.tries_next = self.reachability != Reachability::Reached;
        match self.reachability {
            _ if matches!(reason.disconnect(), Disconnect::Refused) => {
                self.reachability = Reachability::Lost
            }
            Reachability::Reached => {
                self.reachability = Reachability::Lost;
                tracing::warn!("{} ({}) is lost: {reason}", self.name, self.address);
            }
            Reachability::Unknown { since } if now.duration_since(since) >= first_greeting_max => {
                self.reachability = Reachability::Lost;
                let socket = self.socket.filter(|_| self.address.literal().is_none());
                let at = socket.map(|it| format!(" at {}", it.ip())).unwrap_or_default();
                tracing::warn!("{} ({}) does not answer{at}: {reason}", self.name, self.address);
            }
            Reachability::Unknown { .. } | Reachability::Lost => {}
        }
    }

    fn log_once(&mut self, what: &str) {
        if self.logged_error.as_deref() != Some(what) {
            tracing::warn!("{} ({}): {what}", self.name, self.address);
            self.logged_error = Some(what.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use slotmap::KeyData;

    use super::*;

    const PACE: LinkTimeouts =
        LinkTimeouts { heartbeat: Duration::from_millis(50), election: Duration::from_millis(300) };

    fn closed(links: &mut Links, now: Instant) -> Vec<Purpose> {
        let mut due = Vec::new();
        links.poll(|_| PACE.election, now, &mut due);
        due.into_iter()
            .filter_map(|due| {
                if let ConnectionAction::Close { purpose, .. } = due { Some(purpose) } else { None }
            })
            .collect()
    }

    #[test]
    fn a_tls_mismatch_with_a_peer_switches_between_tls_and_plain_for_the_next_dial() {
        let peer = NodeId(2);
        let start = Instant::now();
        let mut links = Links::new(PACE, 1);
        links.set_members(vec![(peer, "n2".into(), "127.0.0.1:7217".into())], start);
        let refused = |what: &str| CloseReason::from(tls::Refusal(what.to_owned()));
        let mut dial = |is_connected: bool, reason: &CloseReason| {
            let key = KeyData::from_ffi(1).into();
            links.dialled(peer, Purpose::Control, key);
            if is_connected {
                links.connected(peer, Purpose::Control, start);
            }
            links.ended(peer, Purpose::Control, Some(key), reason, start);
            links.is_plain(peer)
        };
        assert!(
            !dial(false, &CloseReason::Link(Disconnect::ConnectionRefused)),
            "it says nothing about TLS"
        );
        assert!(dial(true, &refused("it does not use TLS")));
        assert!(dial(false, &CloseReason::Link(Disconnect::ConnectionRefused)));
        assert!(!dial(true, &refused("this address expects TLS")));
        links.dial_now(peer, false, start);
        assert!(links.is_plain(peer), "it has just dialled without");
    }

    #[test]
    fn progress_on_a_long_frame_keeps_all_links_to_the_peer_from_timing_out() {
        let peer = NodeId(2);
        let start = Instant::now();
        let mut links = Links::new(PACE, 1);
        links.set_members(vec![(peer, "n2".into(), "127.0.0.1:7217".into())], start);
        assert_eq!(closed(&mut links, start), []);
        for (number, purpose) in (1..).zip(Purpose::ALL) {
            links.dialled(peer, purpose, KeyData::from_ffi(number).into());
            links.connected(peer, purpose, start);
            assert_eq!(links.greeted(peer, purpose, Incarnation(1), start), None);
        }
        let at = |ms| start + Duration::from_millis(ms);
        for ms in (0..4000).step_by(10) {
            if ms % 50 == 0 {
                links.progress(peer, at(ms));
            }
            assert_eq!(closed(&mut links, at(ms)), [], "after {ms} ms");
        }
        let later = (4_000..15_000).step_by(10).flat_map(|ms| closed(&mut links, at(ms)));
        assert_eq!(later.collect::<Vec<_>>(), Purpose::ALL);
    }

    #[test]
    fn the_ip_addresses_of_a_peers_host_name_are_dialled_in_turn_until_one_answers() {
        let peer = NodeId(2);
        let now = Instant::now();
        let key = KeyData::from_ffi(1).into();
        let all: [SocketAddr; 2] = ["[fd00::2]:1", "10.0.0.2:1"].map(|it| it.parse().unwrap());
        let mut links = Links::new(PACE, 1);
        links.set_members(vec![(peer, "n2".into(), "db2:1".into())], now);
        links.resolved(&"db2:1".parse().unwrap(), Ok(all.into()), now);
        let mut dial = |is_answered: bool| {
            let socket = links.destination(peer, |_| {}).unwrap();
            assert_eq!(links.destination(peer, |_| {}), Some(socket), "for all its links");
            links.dialled(peer, Purpose::Control, key);
            if is_answered {
                links.connected(peer, Purpose::Control, now);
                links.greeted(peer, Purpose::Control, Incarnation(1), now);
            }
            let reason = CloseReason::Link(Disconnect::ByPeer);
            links.ended(peer, Purpose::Control, Some(key), &reason, now);
            socket
        };
        let dialled = [false, false, false, true, true].map(&mut dial);
        assert_eq!(dialled, [all[0], all[1], all[0], all[1], all[1]]);
    }

    #[test]
    fn a_link_that_its_peer_has_closed_dials_again_without_a_delay() {
        let peer = NodeId(2);
        let now = Instant::now();
        let key = KeyData::from_ffi(1).into();
        let mut links = Links::new(PACE, 1);
        links.set_members(vec![(peer, "n2".into(), "127.0.0.1:7217".into())], now);
        links.poll(|_| PACE.election, now, &mut Vec::new());
        links.dialled(peer, Purpose::Control, key);
        links.connected(peer, Purpose::Control, now);
        links.greeted(peer, Purpose::Control, Incarnation(1), now);
        links.ended(peer, Purpose::Control, Some(key), &CloseReason::Link(Disconnect::ByPeer), now);
        let mut due = Vec::new();
        links.poll(|_| PACE.election, now, &mut due);
        assert!(
            matches!(due[..], [ConnectionAction::Dial { purpose: Purpose::Control, .. }]),
            "{due:?}"
        );
    }

    #[test]
    fn a_peer_is_dialled_at_once_if_it_is_a_new_member_or_has_just_dialled_this_node() {
        let peer = NodeId(2);
        let now = Instant::now();
        let dials = |links: &mut Links| {
            let mut due = Vec::new();
            links.poll(|_| PACE.election, now, &mut due);
            due.iter().filter(|action| matches!(action, ConnectionAction::Dial { .. })).count()
        };
        let mut links = Links::new(PACE, 1);
        assert_eq!(dials(&mut links), 0);
        links.set_members(vec![(peer, "n2".into(), "127.0.0.1:7217".into())], now);
        assert_eq!(dials(&mut links), Purpose::ALL.len());
        links.ended(
            peer,
            Purpose::Control,
            None,
            &CloseReason::Link(Disconnect::ConnectionRefused),
            now,
        );
        assert_eq!(dials(&mut links), 0, "it pauses after a refusal");
        links.dial_now(peer, false, now);
        assert_eq!(dials(&mut links), 1);
    }
}
