//! Machines that come back on other addresses. The nodes must find each other as long as one of them is where the others expect it. Otherwise the
//! operator starts them with `--peer`.

use node::Node;
use node::limits::SEED_RETRY_US;

use crate::faults::effects::Effect;
use crate::network::addresses::Address;
use crate::report::trace::tell;
use crate::world::World;
use crate::world::event::{Death, Event};

/// The interval at which the operator looks for nodes that cannot find each other.
const UNREACHED_US: u64 = 1_000_000;

impl World {
    /// Machines are shut down, and start again on other addresses: on new ones, or on those of each other. `down_us` is by position.
    pub(crate) fn move_machines(&mut self, nodes: &[usize], exchange: bool, down_us: &[u64]) {
        let nodes: Vec<usize> = nodes.iter().copied().filter(|node| !self.hosts[*node].is_lost).collect();
        let before: Vec<Address> = nodes.iter().map(|node| self.hosts[*node].address).collect();
        for (place, node) in nodes.iter().copied().enumerate() {
            self.kill(node, Death::Process, Some(down_us[node]));
            let address = if exchange && nodes.len() > 1 {
                let address = before[(place + 1) % nodes.len()];
                self.addresses.give(address, node);
                address
            } else {
                self.addresses.add(node)
            };
            tell!(self, "n{} has moved to {}", node + 1, address.for_peers());
            self.hosts[node].address = address;
            self.report.effects[Effect::AddressChanged] += 1;
        }
        if nodes.len() == self.hosts.len() {
            let first = self.hosts[nodes[0]].address;
            nodes[1..].iter().for_each(|node| self.hosts[*node].seed = Some(first));
            self.restart_clerks();
        }
    }

    /// The address at which a node expects the member of another machine.
    pub(crate) fn expected_address(&self, node: usize, peer: usize) -> Option<Address> {
        let id = self.hosts[peer].identity.node;
        let peers = self.hosts[node].process.as_ref().map(Node::peers)?;
        peers.into_iter().find(|(member, ..)| *member == id).map(|(.., address)| Address::parse(&address))
    }

    /// After the end of the faults: restarts nodes with `--peer` if the running ones are in groups that know no address of each other.
    pub(crate) fn connect_unreached(&mut self) {
        self.after(UNREACHED_US, Event::FindUnreached);
        let is_member = |node: &usize| {
            let host = &self.hosts[*node];
            host.process.is_some() && !host.refused && !host.is_former && self.checker.members().contains(host.identity.node)
        };
        let mut unreached: Vec<usize> = self.core.iter().copied().filter(is_member).collect();
        unreached.sort_by_key(|node| !self.hosts[*node].wiped);
        let Some(first) = unreached.pop() else { return };
        let mut found = vec![first];
        let mut next = 0;
        while !unreached.is_empty() {
            let Some(node) = found.get(next).copied() else {
                let isolated = unreached.remove(0);
                self.hosts[isolated].seed = Some(self.hosts[first].address);
                self.kill(isolated, Death::Process, None);
                self.start(isolated);
                found.push(isolated);
                continue;
            };
            next += 1;
            if self.hosts[node].wiped {
                continue; // the others may refuse it, so they do not find each other through it
            }
            let knows = |node, peer: usize| self.expected_address(node, peer) == Some(self.hosts[peer].address);
            let (known, others) = unreached.into_iter().partition(|other| knows(node, *other) || knows(*other, node));
            unreached = others;
            found.extend::<Vec<usize>>(known);
        }
    }

    /// A node greets the address of `--peer`, again and again until it is answered.
    pub(crate) fn greet_seed(&mut self, node: usize, incarnation: u64) {
        let host = &self.hosts[node];
        let Some(seed) = host.seed.filter(|_| host.incarnation == incarnation && host.process.is_some()) else { return };
        let machine = self.addresses.machine(seed);
        let host = &self.hosts[machine];
        let is_there = host.process.is_some() && host.address == seed && host.refuses_until_us <= self.now_us;
        if is_there && self.network.is_open_both_ways(node, machine) && !self.is_paused(node) && !self.is_paused(machine) {
            if machine == node {
                return; // the answer says so
            }
            if self.exchange_hellos(node, machine, None) {
                tell!(self, "n{} has found n{} at {}", node + 1, machine + 1, seed.for_peers());
                self.report.effects[Effect::SeedAnswered] += 1;
                let now = self.hosts[machine].clock.instant(self.now_us);
                self.network.peer_links(machine, node).peer_dialled(now);
                return self.serve_links(machine);
            }
        }
        self.after(SEED_RETRY_US, Event::GreetSeed { node, incarnation });
    }
}
