//! The connections between nodes: three to each peer. The server's own `Link` decides on simulated
//! time when to dial, to keep and to close each. Only its input is simulated: which peers answer,
//! and when.

use node::PeerLinks;
use node::link::{Disconnect, LinkAction, PeerEvent};
use raft::{Incarnation, NodeId};
use wire::hello::PeerHello;
use wire::{Purpose, Refused, RefusedReason};

use crate::faults::effects::Effect;
use crate::faults::moves;
use crate::machine::disk::Process;
use crate::machine::environment::Source;
use crate::machine::{process, programs};
use crate::network::Dial;
use crate::network::addresses::Address;
use crate::report::failure::must;
use crate::report::trace::record;
use crate::world::World;
use crate::world::event::{Death, Event};

/// How long a lookup hangs: glibc makes two attempts of five seconds each.
const LOOKUP_TIMEOUT_US: u64 = 10_000_000;

fn peers_of(world: &World, node: usize) -> impl Iterator<Item = usize> + use<> {
    (0..world.hosts.len()).filter(move |peer| *peer != node)
}

/// Resets the connections of a process that has just started, and begins to dial its peers.
pub(crate) fn start_links(world: &mut World, node: usize) {
    let now = world.hosts[node].clock.instant(world.now_us);
    for peer in peers_of(world, node) {
        *world.network.peer_links(node, peer) =
            PeerLinks::new(world.plan.ticks.link_timeouts(), now);
        for purpose in Purpose::ALL {
            world.network.connection(node, peer, purpose).close();
        }
    }
    serve_links(world, node);
}

/// Dials, pings or disconnects a node's peers as its `Link` state machines request, unless the node
/// is paused or still reading the events from a pause. The server polls the links in every
/// iteration of its event loop; here that happens at every tick and after every change.
pub(crate) fn serve_links(world: &mut World, node: usize) {
    // Otherwise this is called again when the waiting events have been read.
    if world.waking != Some(node) && !process::is_paused(world, node) {
        poll_links(world, node);
    }
}

/// Dials, pings or disconnects a node's peers as its `Link` state machines request, even while the
/// node waits for its disk.
pub(crate) fn poll_links(world: &mut World, node: usize) {
    let now = world.hosts[node].clock.instant(world.now_us);
    for peer in peers_of(world, node) {
        let Some(running) = &world.hosts[node].process else { return };
        let timeout = running.peer_timeout(world.hosts[peer].identity.node);
        for purpose in Purpose::ALL {
            while world.hosts[node].process.is_some()
                && let Some(want) = world.network.poll(node, peer, purpose, timeout, now)
            {
                match want {
                    LinkAction::Dial => dial_peer(world, node, peer, purpose),
                    LinkAction::Ping => world.network.ping(world.now_us, node, peer, purpose),
                    LinkAction::Close(end) => closed(world, node, peer, purpose, end, None),
                }
            }
        }
    }
}

/// Lets a node answer the pings of its peers, and read the replies to its own. It has listened to
/// its sockets since `listens_since_us`.
pub(crate) fn read_pings(world: &mut World, node: usize, listens_since_us: u64) {
    for peer in peers_of(world, node) {
        for purpose in Purpose::ALL {
            if let Some(ping) = &mut world.network.connection(peer, node, purpose).ping
                && ping.answer.is_none()
                && ping.read_us <= world.now_us
            {
                ping.read_us = ping.read_us.max(listens_since_us);
                let host = &world.hosts[node];
                let now_us = host.clock.micros(world.now_us);
                let to = world.hosts[peer].identity.node;
                ping.answer = host.process.as_ref().map(|running| running.timings(to, now_us));
            }
            receive_pong(world, node, peer, purpose);
        }
    }
}

/// Returns whether the peer's machine cannot answer, because it has no power or is cut off. A cut
/// counts only in an in-order network, because otherwise it does not end connections.
fn is_silent(world: &World, node: usize, peer: usize) -> bool {
    let is_cut = world.network.is_in_order() && !world.network.is_open_both_ways(node, peer);
    is_cut || world.hosts[peer].has_no_power
}

/// Reads the reply to a ping, if it is due. A machine on which that process no longer runs resets
/// the connection.
fn receive_pong(world: &mut World, node: usize, peer: usize, purpose: Purpose) {
    let connection = world.network.connection(node, peer, purpose);
    let (Some(to_incarnation), Some(ping)) = (connection.up, connection.ping) else { return };
    if world.now_us < ping.read_us + ping.back_us
        || ping.answer.is_none() && process::is_paused(world, peer)
        || is_silent(world, node, peer)
    {
        return;
    }
    world.network.connection(node, peer, purpose).ping = None;
    let host = &world.hosts[peer];
    let Some(answering) = host.process.as_ref().filter(|_| host.incarnation == to_incarnation)
    else {
        return link_ended(world, node, peer, purpose, Disconnect::ByPeer);
    };
    let member = host.identity.node;
    let asking = world.hosts[node].identity.node;
    let answer_now = || answering.timings(asking, host.clock.micros(world.now_us));
    let timings = ping.answer.unwrap_or_else(answer_now);
    let host = &mut world.hosts[node];
    let took =
        world.network.peer_links(node, peer).ponged(purpose, host.clock.instant(world.now_us));
    if let (Some(running), Some(took)) = (&mut host.process, took) {
        running.ponged(member, took, timings, host.clock.micros(world.now_us));
    }
}

// Dials.

fn dial_peer(world: &mut World, from: usize, to: usize, purpose: Purpose) {
    let name = moves::expected_address(world, from, to).unwrap_or(world.hosts[to].address);
    let Some(address) = look_up(world, from, name) else {
        return link_ended(world, from, to, purpose, Disconnect::Failed);
    };
    let machine = world.addresses.machine(address);
    if world.network.is_open_both_ways(from, machine) && !world.hosts[machine].has_no_power {
        let number = world.network.connection(from, to, purpose).number;
        let dial =
            Dial { from, incarnation: world.hosts[from].incarnation, to, address, purpose, number };
        after_round_trip(world, from, machine, Event::Dialled(dial));
    }
}

/// Resolves a name for a node, and returns the last address that the node knows for it. A lookup
/// either succeeds at once, or hangs.
fn look_up(world: &mut World, node: usize, name: Address) -> Option<Address> {
    let text = name.for_peers();
    if world.hosts[node].names.begin_lookup(&text) {
        let machine = world.addresses.machine(name);
        let named = &world.hosts[machine];
        let has_gone_down = named.process.is_none() && named.incarnation > 0;
        if named.is_nameless || has_gone_down && world.plan.loses_name[machine] {
            let incarnation = world.hosts[node].incarnation;
            world.after(LOOKUP_TIMEOUT_US, Event::LookupFailed { node, incarnation, name });
        } else {
            world.hosts[node].names.looked_up(&text, Some(name));
        }
    }
    world.hosts[node].names.address(&text)
}

pub(crate) fn lookup_failed(world: &mut World, node: usize, incarnation: u64, name: Address) {
    if world.hosts[node].incarnation == incarnation {
        record!(world, "n{} gives up the lookup of {}", node + 1, name.for_peers());
        world.hosts[node].names.looked_up(&name.for_peers(), None);
    }
}

fn after_round_trip(world: &mut World, from: usize, to: usize, event: Event) {
    let delay_us = world.network.delay_us(from, to) + world.network.delay_us(to, from);
    world.after(delay_us, event);
}

/// Returns whether a connection attempt is still current, and `machine` can answer.
fn is_under_way(
    world: &mut World,
    machine: usize,
    Dial { from, incarnation, to, purpose, number, .. }: Dial,
) -> bool {
    let host = &world.hosts[from];
    let is_current = host.incarnation == incarnation
        && host.process.is_some()
        && world.network.connection(from, to, purpose).number == number;
    is_current
        && world.network.is_open_both_ways(from, machine)
        && !world.hosts[machine].has_no_power
}

/// Handles the reply to a connection attempt. The kernel accepts connections also for a paused
/// process.
pub(crate) fn dialled(world: &mut World, dial: Dial) {
    let Dial { from, to, address, purpose, .. } = dial;
    let machine = world.addresses.machine(address);
    let Some(_) = process::unless_paused(world, from, Event::Dialled(dial))
        .filter(|_| is_under_way(world, machine, dial))
    else {
        return;
    };
    let host = &world.hosts[machine];
    if host.process.is_none() || host.address != address {
        world.report.effects[Effect::NotListening] += 1;
        link_ended(world, from, to, purpose, Disconnect::ConnectionRefused);
        return serve_links(world, from);
    }
    let to_incarnation = host.incarnation;
    let now = world.hosts[from].clock.instant(world.now_us);
    world.network.peer_links(from, to)[purpose].connected(now);
    after_round_trip(world, from, machine, Event::Greets { dial, to_incarnation });
}

/// Performs the handshake on a new connection, and opens the connection if both nodes accept.
pub(crate) fn greets(world: &mut World, dial: Dial, to_incarnation: u64) {
    let Dial { from, to, address, purpose, .. } = dial;
    let machine = world.addresses.machine(address);
    for node in [from, machine] {
        let Some(_) = process::unless_paused(world, node, Event::Greets { dial, to_incarnation })
        else {
            return;
        };
    }
    if !is_under_way(world, machine, dial) {
        return;
    }
    if world.hosts[machine].refuses_until_us > world.now_us {
        world.report.effects[Effect::RefusedConnection] += 1;
        return link_ended(world, from, to, purpose, Disconnect::Refused);
    }
    let to_id = world.hosts[to].identity.node;
    let knows_peer = |node: &Process| node.peers().iter().any(|(id, ..)| *id == to_id);
    if !world.hosts[from].process.as_ref().is_some_and(knows_peer) {
        // The dialling node does not know the member on that machine.
        return link_ended(world, from, to, purpose, Disconnect::Refused);
    }
    if world.hosts[machine].process.is_none() || world.hosts[machine].incarnation != to_incarnation
    {
        return link_ended(world, from, to, purpose, Disconnect::ByPeer);
    }
    let is_accepted = exchange_hellos(world, from, machine, Some(to_id));
    if machine != to {
        let from = from + 1;
        let machine = machine + 1;
        must!(
            !is_accepted,
            "a node must refuse a handshake that is meant for another",
            "n{machine} accepted the handshake of n{from} for {to_id}"
        );
        world.report.effects[Effect::WrongMachine] += 1;
    }
    if !is_accepted {
        return link_ended(world, from, to, purpose, Disconnect::Refused);
    }
    record!(world, "n{} is connected to n{}: {purpose:?}", from + 1, to + 1);
    let now = world.hosts[from].clock.instant(world.now_us);
    world.network.connection(from, to, purpose).open(to_incarnation);
    let event =
        world.network.peer_links(from, to)[purpose].greeted(Incarnation(to_incarnation), now);
    report_peer_event(world, from, to, event);
    process::pass_input(world, from, Source::Peer, |node| node.link_opened(to_id, purpose));
    let from_id = world.hosts[from].identity.node;
    process::pass_input(world, to, Source::Peer, |node| node.link_accepted(from_id, purpose));
    let now = world.hosts[to].clock.instant(world.now_us);
    world.network.peer_links(to, from).dial_now(now);
    serve_links(world, to);
}

/// Lets two nodes check each other's greetings, the accepting node first, and returns whether both
/// accept. `wanted` is the member that the dialling node wants to reach.
pub(crate) fn exchange_hellos(
    world: &mut World,
    from: usize,
    to: usize,
    wanted: Option<NodeId>,
) -> bool {
    let hello = |world: &World, node: usize, wanted| {
        world.hosts[node].process.as_ref().map(|node| node.hello(wanted))
    };
    let (Some(hello_from), Some(hello_to)) = (hello(world, from, wanted), hello(world, to, None))
    else {
        return false;
    };
    if world.hosts[from].is_former != world.hosts[to].is_former {
        greet_other_cluster(
            world,
            Greeting { node: from, hello: &hello_from },
            Greeting { node: to, hello: &hello_to },
        );
        return false;
    }
    accepts_hello(world, to, from, &hello_from) && accepts_hello(world, from, to, &hello_to)
}

/// A node and the greeting that it sends.
#[derive(Clone, Copy)]
struct Greeting<'a> {
    node: usize,
    hello: &'a PeerHello,
}

/// Exchanges greetings between nodes of different clusters, and checks that one refuses the other,
/// which ignores the refusal.
fn greet_other_cluster(world: &mut World, from: Greeting<'_>, to: Greeting<'_>) {
    let complaint = |world: &World, node: usize| {
        world.hosts[node].process.as_ref().map(|node| node.status().refused).unwrap_or_default()
    };
    for (Greeting { node: peer, hello }, Greeting { node, .. }) in [(from, to), (to, from)] {
        let before = complaint(world, peer);
        if let Err(Refused { message, .. }) = pass_hello(world, node, peer, hello) {
            world.report.effects[Effect::OldMemberRefused] += 1;
            let after = complaint(world, peer);
            must!(
                hello.origin.is_none() || after.is_empty() || after == before,
                "a node must ignore refusals from another cluster",
                "n{} believes n{}: {message}",
                peer + 1,
                node + 1
            );
            return;
        }
    }
    must!(
        [from, to].iter().any(|Greeting { node, hello }| {
            hello.origin.is_none() || world.hosts[*node].process.is_none()
        }),
        "nodes of different clusters must refuse each other",
        "n{} accepts n{}",
        to.node + 1,
        from.node + 1
    );
}

/// Passes the greeting of `peer` to `node`, and passes a refusal back to `peer`.
fn pass_hello(
    world: &mut World,
    node: usize,
    peer: usize,
    hello: &PeerHello,
) -> Result<(), Refused> {
    let cluster_id = world.hosts[peer].identity.cluster_id;
    let mut refusal = None;
    process::with_node(world, node, Source::Peer, |node| {
        let answer = node.check_peer(cluster_id, hello).and_then(|()| node.greeted(hello));
        refusal = answer.err().map(|refused| (refused, node.refuser()));
    });
    let Some((refused, by)) = refusal else { return Ok(()) };
    record!(world, "n{} refuses n{}: {}", node + 1, peer + 1, refused.message);
    process::pass_input(world, peer, Source::Peer, |peer| {
        peer.refused(hello.to.unwrap_or(by.node), refused.clone(), Some(&by));
    });
    Err(refused)
}

fn accepts_hello(world: &mut World, node: usize, peer: usize, hello: &PeerHello) -> bool {
    let Err(refused) = pass_hello(world, node, peer, hello) else {
        return world.hosts[node].process.is_some();
    };
    // `WrongNode` is no error if the peer wanted the member that had this address before.
    if refused.reason == RefusedReason::WrongVersion {
        programs::refused_as_too_old(world, peer, &refused.message);
    } else if refused.reason != RefusedReason::WrongNode
        || hello.to.is_none_or(|to| to == world.hosts[node].identity.node)
    {
        check_refused(world, node, peer, &refused.message);
        world.hosts[peer].refused |=
            world.hosts[node].process.as_ref().is_some_and(|node| node.status().formed);
    }
    false
}

/// Checks that `node` was right to refuse `peer`, which must have a wiped disk or be no member.
pub(crate) fn check_refused(world: &World, node: usize, peer: usize, message: &str) {
    let host = &world.hosts[peer];
    let checker = world
        .former
        .as_ref()
        .filter(|_| host.is_former)
        .map_or(&world.checker, |former| &former.checker);
    let may_be = host.wiped || !checker.members().contains(host.identity.node);
    must!(
        may_be,
        "a member with its own disk must be accepted",
        "n{} refuses n{}: {message}",
        node + 1,
        peer + 1
    );
}

// Closing connections.

/// Tells a node's `Link` that a connection has ended or could not be opened, and closes the
/// connection.
fn link_ended(world: &mut World, node: usize, peer: usize, purpose: Purpose, end: Disconnect) {
    let now = world.hosts[node].clock.instant(world.now_us);
    let jitter = world.network.jitter();
    let event = world.network.peer_links(node, peer)[purpose].ended(end, now, jitter);
    closed(world, node, peer, purpose, end, event);
}

/// Closes a simulated connection between two nodes, and tells the dialling node. Its `Link` state
/// machine must already know of the disconnect.
fn closed(
    world: &mut World,
    node: usize,
    peer: usize,
    purpose: Purpose,
    end: Disconnect,
    event: Option<PeerEvent>,
) {
    let was_up = world.network.connection(node, peer, purpose).close();
    world.report.effects[Effect::SilentPeer] += u64::from(was_up && end == Disconnect::Silent);
    world.report.breaks += u64::from(was_up && purpose == Purpose::Entries);
    let member = world.hosts[peer].identity.node;
    process::pass_input(world, node, Source::Peer, |node| node.link_closed(member, purpose));
    if was_up {
        record!(
            world,
            "n{} is no longer connected to n{}: {purpose:?}, {end:?}",
            node + 1,
            peer + 1
        );
    }
    report_peer_event(world, node, peer, event);
}

fn report_peer_event(world: &mut World, node: usize, peer: usize, event: Option<PeerEvent>) {
    if let Some(event) = event {
        record!(world, "n{} learns that the process of n{} is gone", node + 1, peer + 1);
        let peer = world.hosts[peer].identity.node;
        process::pass_input(world, node, Source::Peer, |node| event.report(peer, node));
    }
}

/// Closes the peer connections of a process that has ended. Its messages in transit are still
/// delivered. If its machine still runs, the kernel closes its connections.
pub(crate) fn close_connections(world: &mut World, node: usize, death: Death) {
    for peer in peers_of(world, node) {
        for purpose in Purpose::ALL {
            world.network.connection(node, peer, purpose).close();
            world.network.connection(peer, node, purpose).stop_reading();
        }
        if death == Death::Process && world.network.is_open_both_ways(peer, node) {
            let delay_us = world.network.delay_us(node, peer);
            tell_end(world, peer, node, delay_us);
        }
    }
}

fn tell_end(world: &mut World, node: usize, gone: usize, delay_us: u64) {
    let up = Purpose::ALL
        .into_iter()
        .find_map(|purpose| world.network.connection(node, gone, purpose).up);
    if let Some(to_incarnation) = up {
        let incarnation = world.hosts[node].incarnation;
        world.after(delay_us, Event::Ended { node, incarnation, gone, to_incarnation });
    }
}

/// Tells a node that its connections to this incarnation of the peer `gone` have ended.
pub(crate) fn ended(
    world: &mut World,
    node: usize,
    incarnation: u64,
    gone: usize,
    to_incarnation: u64,
) {
    if world.hosts[node].incarnation != incarnation || world.hosts[node].process.is_none() {
        return;
    }
    let Some(_) = process::unless_paused(
        world,
        node,
        Event::Ended { node, incarnation, gone, to_incarnation },
    ) else {
        return;
    };
    for purpose in Purpose::ALL {
        if world.network.connection(node, gone, purpose).up == Some(to_incarnation) {
            link_ended(world, node, gone, purpose, Disconnect::ByPeer);
        }
    }
    serve_links(world, node);
}

/// Resets the connections from a node to a peer; messages in transit are lost. Returns whether
/// there were any.
pub(crate) fn reset(world: &mut World, node: usize, peer: usize) -> bool {
    let is_connected = Purpose::ALL
        .into_iter()
        .any(|purpose| world.network.connection(node, peer, purpose).up.is_some());
    if is_connected {
        for purpose in Purpose::ALL {
            world.network.connection(node, peer, purpose).stop_reading();
        }
        tell_end(world, node, peer, 0);
    }
    is_connected
}

/// Closes all connections, in both directions, between a node and a peer that it now refuses.
pub(crate) fn close_peer(world: &mut World, node: usize, peer: usize) {
    for (from, to) in [(node, peer), (peer, node)] {
        for purpose in Purpose::ALL {
            world.network.connection(from, to, purpose).stop_reading();
            if world.network.connection(from, to, purpose).up.is_some() {
                link_ended(world, from, to, purpose, Disconnect::Refused);
            }
        }
    }
}
