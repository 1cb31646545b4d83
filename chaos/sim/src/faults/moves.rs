//! Machines that come back on other addresses. The nodes must find each other as long as one of
//! them is where the others expect it. Otherwise the operator starts them with `--peer`.

use node::Node;
use node::limits::BOOTSTRAP_RETRY_US;

use crate::clients::clerks;
use crate::faults::effects::Effect;
use crate::machine::process;
use crate::network::addresses::Address;
use crate::network::links;
use crate::report::trace::record;
use crate::world::World;
use crate::world::event::{Death, Event};

/// The interval at which the operator looks for nodes that cannot find each other.
const UNREACHED_US: u64 = 1_000_000;

/// Kills these nodes, and restarts them on new addresses or, with `exchange`, on each other's.
/// `down_us` is indexed by node.
pub(crate) fn move_machines(world: &mut World, nodes: &[usize], exchange: bool, down_us: &[u64]) {
    let nodes: Vec<usize> =
        nodes.iter().copied().filter(|node| !world.hosts[*node].is_lost).collect();
    let before: Vec<Address> = nodes.iter().map(|node| world.hosts[*node].address).collect();
    for (place, node) in nodes.iter().copied().enumerate() {
        process::kill(world, node, Death::Process, Some(down_us[node]));
        let address = if exchange && nodes.len() > 1 {
            let address = before[(place + 1) % nodes.len()];
            world.addresses.give(address, node);
            address
        } else {
            world.addresses.add(node)
        };
        record!(world, "n{} has moved to {}", node + 1, address.for_peers());
        world.hosts[node].address = address;
        world.report.effects[Effect::AddressChanged] += 1;
    }
    if nodes.len() == world.hosts.len() {
        let first = world.hosts[nodes[0]].address;
        for node in &nodes[1..] {
            world.hosts[*node].bootstrap_address = Some(first);
        }
        clerks::restart_clerks(world);
    }
}

/// Returns the address that `node` has for `peer`, or `None` if `node` is down or does not know
/// that member.
pub(crate) fn expected_address(world: &World, node: usize, peer: usize) -> Option<Address> {
    let id = world.hosts[peer].identity.node;
    let peers = world.hosts[node].process.as_ref().map(Node::peers)?;
    peers
        .into_iter()
        .find(|(member, ..)| *member == id)
        .map(|(.., address)| Address::parse(&address))
}

/// Restarts nodes with `--peer` if the running ones form groups that know no address of each other.
/// This runs periodically after the end of the faults.
pub(crate) fn connect_unreached(world: &mut World) {
    world.after(UNREACHED_US, Event::FindUnreached);
    let is_member = |node: &usize| {
        let host = &world.hosts[*node];
        host.process.is_some()
            && !host.refused
            && !host.is_former
            && world.checker.members().contains(host.identity.node)
    };
    let mut unreached: Vec<usize> = world.core.iter().copied().filter(is_member).collect();
    unreached.sort_by_key(|node| !world.hosts[*node].wiped);
    let Some(first) = unreached.pop() else { return };
    let mut found = vec![first];
    let mut next = 0;
    while !unreached.is_empty() {
        let Some(node) = found.get(next).copied() else {
            let isolated = unreached.remove(0);
            world.hosts[isolated].bootstrap_address = Some(world.hosts[first].address);
            process::kill(world, isolated, Death::Process, None);
            process::start(world, isolated);
            found.push(isolated);
            continue;
        };
        next += 1;
        if world.hosts[node].wiped {
            continue; // the others may refuse it, so they do not find each other through it
        }
        let knows = |node, peer: usize| {
            expected_address(world, node, peer) == Some(world.hosts[peer].address)
        };
        let (known, others) =
            unreached.into_iter().partition(|other| knows(node, *other) || knows(*other, node));
        unreached = others;
        found.extend::<Vec<usize>>(known);
    }
}

/// Sends a node's greeting to its bootstrap address (`--peer`), and schedules a retry if it is not
/// answered.
pub(crate) fn greet_bootstrap_address(world: &mut World, node: usize, incarnation: u64) {
    let host = &world.hosts[node];
    let Some(bootstrap_address) = host
        .bootstrap_address
        .filter(|_| host.incarnation == incarnation && host.process.is_some())
    else {
        return;
    };
    let machine = world.addresses.machine(bootstrap_address);
    let host = &world.hosts[machine];
    let is_there = host.process.is_some()
        && host.address == bootstrap_address
        && host.refuses_until_us <= world.now_us;
    if is_there
        && world.network.is_open_both_ways(node, machine)
        && !process::is_paused(world, node)
        && !process::is_paused(world, machine)
    {
        if machine == node {
            return; // the node has greeted itself, and stops trying
        }
        if links::exchange_hellos(world, node, machine, None) {
            record!(
                world,
                "n{} has found n{} at {}",
                node + 1,
                machine + 1,
                bootstrap_address.for_peers()
            );
            world.report.effects[Effect::SeedAnswered] += 1;
            let now = world.hosts[machine].clock.instant(world.now_us);
            world.network.peer_links(machine, node).dial_now(now);
            return links::serve_links(world, machine);
        }
    }
    world.after(BOOTSTRAP_RETRY_US, Event::GreetBootstrapAddress { node, incarnation });
}
