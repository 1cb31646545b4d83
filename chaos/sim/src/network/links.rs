//! The connections between nodes: three to each peer. The server's own `Link` decides on simulated time when to dial, to keep and to close
//! each. Only its input is simulated: which peers answer, and when.

use node::PeerLinks;
use node::link::{Disconnect, LinkAction, PeerEvent};
use raft::{Incarnation, NodeId};
use wire::hello::PeerHello;
use wire::{Purpose, RefusedReason};

use crate::faults::effects::Effect;
use crate::machine::disk::Process;
use crate::machine::environment::Source;
use crate::network::Dial;
use crate::report::failure::must;
use crate::report::trace::tell;
use crate::world::World;
use crate::world::event::{Death, Event};

impl World {
    fn peers_of(&self, node: usize) -> impl Iterator<Item = usize> + use<> {
        (0..self.hosts.len()).filter(move |peer| *peer != node)
    }

    /// Called when a process has started: it has no connections.
    pub(crate) fn start_links(&mut self, node: usize) {
        let now = self.hosts[node].clock.instant(self.now_us);
        for peer in self.peers_of(node) {
            *self.network.peer_links(node, peer) = PeerLinks::new(self.plan.ticks.pace(), now);
            for purpose in Purpose::ALL {
                self.network.connection(node, peer, purpose).close();
            }
        }
        self.serve_links(node);
    }

    /// Carries out the actions of a node's links. The server polls them in every turn; here that happens at every tick and after every change.
    pub(crate) fn serve_links(&mut self, node: usize) {
        if self.waking == Some(node) || self.is_paused(node) {
            return; // this is called again when the waiting events have been read
        }
        let now = self.hosts[node].clock.instant(self.now_us);
        for peer in self.peers_of(node) {
            for purpose in Purpose::ALL {
                if self.network.connection(node, peer, purpose).pong_at_us.is_some_and(|at_us| at_us <= self.now_us) {
                    self.receive_pong(node, peer, purpose);
                }
                while self.hosts[node].process.is_some()
                    && let Some(want) = self.network.poll(node, peer, purpose, now)
                {
                    match want {
                        LinkAction::Dial => self.dial_peer(node, peer, purpose),
                        LinkAction::Ping => self.network.ping(self.now_us, node, peer, purpose),
                        LinkAction::Close(end) => self.closed(node, peer, purpose, end, None),
                    }
                }
            }
        }
    }

    /// Whether the peer cannot answer. Without connections in order, a cut does not end a connection, so it does not count.
    fn is_silent(&self, node: usize, peer: usize) -> bool {
        let is_cut = self.network.is_in_order() && !self.network.is_open_both_ways(node, peer);
        is_cut || self.hosts[peer].has_no_power || self.is_paused(peer)
    }

    /// Called when the reply to a ping is due. A machine on which that process no longer runs resets the connection.
    fn receive_pong(&mut self, node: usize, peer: usize, purpose: Purpose) {
        let Some(to_incarnation) = self.network.connection(node, peer, purpose).up.filter(|_| !self.is_silent(node, peer)) else { return };
        self.network.connection(node, peer, purpose).pong_at_us = None;
        let host = &self.hosts[peer];
        if host.incarnation == to_incarnation && host.process.is_some() {
            self.network.peer_links(node, peer)[purpose].ponged(self.hosts[node].clock.instant(self.now_us));
        } else {
            self.link_ended(node, peer, purpose, Disconnect::ByPeer);
        }
    }

    // Dials.

    fn dial_peer(&mut self, from: usize, to: usize, purpose: Purpose) {
        let address = self.expected_address(from, to).unwrap_or(self.hosts[to].address);
        let machine = self.addresses.machine(address);
        if self.network.is_open_both_ways(from, machine) && !self.hosts[machine].has_no_power {
            let number = self.network.connection(from, to, purpose).number;
            let dial = Dial { from, incarnation: self.hosts[from].incarnation, to, address, purpose, number };
            self.after_round_trip(from, machine, Event::Dialled(dial));
        }
    }

    fn after_round_trip(&mut self, from: usize, to: usize, event: Event) {
        let delay_us = self.network.delay_us(from, to) + self.network.delay_us(to, from);
        self.after(delay_us, event);
    }

    /// Whether a connection attempt is still current, and `machine` can answer.
    fn is_under_way(&mut self, machine: usize, Dial { from, incarnation, to, purpose, number, .. }: Dial) -> bool {
        let host = &self.hosts[from];
        let is_current =
            host.incarnation == incarnation && host.process.is_some() && self.network.connection(from, to, purpose).number == number;
        is_current && self.network.is_open_both_ways(from, machine) && !self.hosts[machine].has_no_power
    }

    /// The reply to a connection attempt arrives. The kernel accepts connections also for a paused process.
    pub(crate) fn dialled(&mut self, dial: Dial) {
        let Dial { from, to, address, purpose, .. } = dial;
        let machine = self.addresses.machine(address);
        let Some(_) = self.unless_paused(from, Event::Dialled(dial)).filter(|_| self.is_under_way(machine, dial)) else { return };
        let host = &self.hosts[machine];
        if host.process.is_none() || host.address != address {
            self.report.effects[Effect::NotListening] += 1;
            self.link_ended(from, to, purpose, Disconnect::ConnectionRefused);
            return self.serve_links(from);
        }
        let to_incarnation = host.incarnation;
        let now = self.hosts[from].clock.instant(self.now_us);
        self.network.peer_links(from, to)[purpose].connected(now);
        self.after_round_trip(from, machine, Event::Greets { dial, to_incarnation });
    }

    /// The hellos are exchanged.
    pub(crate) fn greets(&mut self, dial: Dial, to_incarnation: u64) {
        let Dial { from, to, address, purpose, .. } = dial;
        let machine = self.addresses.machine(address);
        for node in [from, machine] {
            let Some(_) = self.unless_paused(node, Event::Greets { dial, to_incarnation }) else { return };
        }
        if !self.is_under_way(machine, dial) {
            return;
        }
        if self.hosts[machine].refuses_until_us > self.now_us {
            self.report.effects[Effect::RefusedConnection] += 1;
            return self.link_ended(from, to, purpose, Disconnect::Refused);
        }
        let to_id = self.hosts[to].identity.node;
        let knows_peer = |node: &Process| node.peers().iter().any(|(id, ..)| *id == to_id);
        if !self.hosts[from].process.as_ref().is_some_and(knows_peer) {
            return self.link_ended(from, to, purpose, Disconnect::Refused); // another member has this address
        }
        if self.hosts[machine].process.is_none() || self.hosts[machine].incarnation != to_incarnation {
            return self.link_ended(from, to, purpose, Disconnect::ByPeer);
        }
        let is_accepted = self.exchange_hellos(from, machine, Some(to_id));
        if machine != to {
            let (from, machine) = (from + 1, machine + 1);
            must!(!is_accepted, "a node accepts only greetings that are meant for it", "n{machine} accepts that of n{from} for {to_id}");
            self.report.effects[Effect::WrongMachine] += 1;
        }
        if !is_accepted {
            return self.link_ended(from, to, purpose, Disconnect::Refused);
        }
        tell!(self, "n{} is connected to n{}: {purpose:?}", from + 1, to + 1);
        let now = self.hosts[from].clock.instant(self.now_us);
        self.network.connection(from, to, purpose).open(to_incarnation);
        let event = self.network.peer_links(from, to)[purpose].greeted(Incarnation(to_incarnation), now);
        self.report_peer_event(from, to, event);
        self.pass_input(from, Source::Peer, |node| node.link_opened(to_id, purpose));
        let now = self.hosts[to].clock.instant(self.now_us);
        self.network.peer_links(to, from).peer_dialled(now);
        self.serve_links(to);
    }

    /// The accepting node checks first; if it accepts, the dialling node checks too. `wanted`: the member that the dialling node wants to reach.
    pub(crate) fn exchange_hellos(&mut self, from: usize, to: usize, wanted: Option<NodeId>) -> bool {
        let hello = |world: &World, node: usize, wanted| world.hosts[node].process.as_ref().map(|node| node.hello(wanted));
        let (Some(hello_from), Some(hello_to)) = (hello(self, from, wanted), hello(self, to, None)) else { return false };
        let theirs = self.hosts[from].identity.cluster_id;
        if self.hosts[to].process.as_ref().is_some_and(|node| node.check_cluster("node", theirs).is_err()) {
            self.report.effects[Effect::OldMemberRefused] += 1;
            return false;
        }
        self.must_be_of_one_cluster(from, to);
        self.accepts_hello(to, from, &hello_from) && self.accepts_hello(from, to, &hello_to)
    }

    fn accepts_hello(&mut self, node: usize, peer: usize, hello: &PeerHello) -> bool {
        let mut answer = Ok(());
        self.with_node(node, Source::Peer, |node| answer = node.greeted(hello));
        let Err(refused) = answer else { return self.hosts[node].process.is_some() };
        tell!(self, "n{} refuses n{}: {}", node + 1, peer + 1, refused.message);
        self.pass_input(peer, Source::Peer, |peer| peer.refused(&refused));
        // The peer wanted to reach the member that had this address before.
        if refused.reason == RefusedReason::WrongVersion {
            self.refused_as_too_old(peer, &refused.message);
        } else if refused.reason != RefusedReason::WrongNode || hello.to.is_none_or(|to| to == self.hosts[node].identity.node) {
            self.check_refused(node, peer, &refused.message);
            self.hosts[peer].refused |= self.hosts[node].process.as_ref().is_some_and(|node| node.status().formed);
        }
        false
    }

    /// Only a node with a wiped disk may be refused, and one that is no member.
    pub(crate) fn check_refused(&self, node: usize, peer: usize, message: &str) {
        let host = &self.hosts[peer];
        let checker = self.former.as_ref().filter(|_| host.is_former).map_or(&self.checker, |former| &former.checker);
        let may_be = host.wiped || !checker.members().contains(host.identity.node);
        must!(may_be, "members with their disks are accepted", "n{} refuses n{}: {message}", node + 1, peer + 1);
    }

    // Ends.

    /// A connection has ended, or could not be opened.
    fn link_ended(&mut self, node: usize, peer: usize, purpose: Purpose, end: Disconnect) {
        let (now, jitter) = (self.hosts[node].clock.instant(self.now_us), self.network.jitter());
        let event = self.network.peer_links(node, peer)[purpose].ended(end, now, jitter);
        self.closed(node, peer, purpose, end, event);
    }

    /// Closes a connection whose `Link` already knows about the end.
    fn closed(&mut self, node: usize, peer: usize, purpose: Purpose, end: Disconnect, event: Option<PeerEvent>) {
        let was_up = self.network.connection(node, peer, purpose).close();
        self.report.effects[Effect::SilentPeer] += u64::from(was_up && end == Disconnect::Silent);
        self.report.breaks += u64::from(was_up && purpose == Purpose::Entries);
        let member = self.hosts[peer].identity.node;
        self.pass_input(node, Source::Peer, |node| node.link_closed(member, purpose));
        if was_up {
            tell!(self, "n{} is no longer connected to n{}: {purpose:?}, {end:?}", node + 1, peer + 1);
        }
        self.report_peer_event(node, peer, event);
    }

    fn report_peer_event(&mut self, node: usize, peer: usize, event: Option<PeerEvent>) {
        if let Some(event) = event {
            tell!(self, "n{} learns that the process of n{} is gone", node + 1, peer + 1);
            let peer = self.hosts[peer].identity.node;
            self.pass_input(node, Source::Peer, |node| event.report(peer, node));
        }
    }

    /// A process has ended. Its messages in transit are still delivered. If its machine still runs, the kernel closes its connections.
    pub(crate) fn close_connections(&mut self, node: usize, death: Death) {
        for peer in self.peers_of(node) {
            for purpose in Purpose::ALL {
                self.network.connection(node, peer, purpose).close();
                self.network.connection(peer, node, purpose).stop_reading();
            }
            if death == Death::Process && self.network.is_open_both_ways(peer, node) {
                let delay_us = self.network.delay_us(node, peer);
                self.tell_end(peer, node, delay_us);
            }
        }
    }

    fn tell_end(&mut self, node: usize, gone: usize, delay_us: u64) {
        let up = Purpose::ALL.into_iter().find_map(|purpose| self.network.connection(node, gone, purpose).up);
        if let Some(to_incarnation) = up {
            let incarnation = self.hosts[node].incarnation;
            self.after(delay_us, Event::Ended { node, incarnation, gone, to_incarnation });
        }
    }

    /// A node learns that its connections to this incarnation of a peer have ended.
    pub(crate) fn ended(&mut self, node: usize, incarnation: u64, gone: usize, to_incarnation: u64) {
        if self.hosts[node].incarnation != incarnation || self.hosts[node].process.is_none() {
            return;
        }
        let Some(_) = self.unless_paused(node, Event::Ended { node, incarnation, gone, to_incarnation }) else { return };
        for purpose in Purpose::ALL {
            if self.network.connection(node, gone, purpose).up == Some(to_incarnation) {
                self.link_ended(node, gone, purpose, Disconnect::ByPeer);
            }
        }
        self.serve_links(node);
    }

    /// Resets the connections from a node to a peer; messages in transit are lost. Returns whether there were any.
    pub(crate) fn reset(&mut self, node: usize, peer: usize) -> bool {
        let is_connected = Purpose::ALL.into_iter().any(|purpose| self.network.connection(node, peer, purpose).up.is_some());
        if is_connected {
            Purpose::ALL.into_iter().for_each(|purpose| self.network.connection(node, peer, purpose).stop_reading());
            self.tell_end(node, peer, 0);
        }
        is_connected
    }

    /// A node closes all connections with a peer, in both directions: it would refuse the peer's next hello.
    pub(crate) fn close_peer(&mut self, node: usize, peer: usize) {
        for (from, to) in [(node, peer), (peer, node)] {
            for purpose in Purpose::ALL {
                self.network.connection(from, to, purpose).stop_reading();
                if self.network.connection(from, to, purpose).up.is_some() {
                    self.link_ended(from, to, purpose, Disconnect::Refused);
                }
            }
        }
    }
}
