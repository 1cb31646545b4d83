//! Computes the firewall rules for network faults on a deployed cluster, without installing them. A
//! *link* is the traffic in one direction between two hosts.
//!
//! Two nodes each connect to the other's peer port. So the link from A to B carries two kinds of
//! packets: those of A's connections, which go *to* B's port, and the replies on B's connections,
//! which come *from* A's port. The link between a node and the clients is everything on the node's
//! other ports.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::agent::Route;
use crate::agent::firewall::{Action, Chain, Port, Rule};
use crate::fault::aim::Link;

/// The addresses and ports by which firewall rules recognise the packets of one node.
#[derive(Clone, Debug, Default)]
pub(super) struct Endpoint {
    pub(super) name: String,
    /// The addresses to which peers connect.
    pub(super) dialled: BTreeSet<IpAddr>,
    /// The addresses from which the node's host connects to peers.
    pub(super) sources: BTreeSet<IpAddr>,
    pub(super) peer_port: u16,
    /// The addresses on which the node listens for clients.
    pub(super) for_clients: Vec<SocketAddr>,
    /// Whether chaos may install firewall rules on the node's host.
    pub(super) has_firewall: bool,
}

/// Adds the source and destination addresses of node `from`'s routes to `endpoints`. `routes[to]`
/// holds its routes to node `to`. Its route to itself is ignored, because a host may resolve its
/// own name to a loopback address.
pub(super) fn add_routes(endpoints: &mut [Endpoint], from: usize, routes: &[Vec<Route>]) {
    let count = endpoints.len();
    for (to, routes) in routes.iter().enumerate().take(count).filter(|(to, _)| *to != from) {
        endpoints[to].dialled.extend(routes.iter().map(|route| route.to));
        endpoints[from].sources.extend(routes.iter().map(|route| route.from));
    }
}

/// Returns the node on whose host to filter the link `(from, to)`, and the firewall rules that
/// apply `action` to that link. An index past the end of `endpoints` stands for the clients.
///
/// # Errors
///
/// chaos can use the firewall at neither end of the link, two nodes share an address, or the
/// addresses do not resolve.
pub(super) fn rules(
    endpoints: &[Endpoint],
    (from, to): Link,
    action: Action,
) -> Result<(usize, Vec<Rule>), String> {
    // Packets are dropped where they arrive, as on a real network, or else where they leave.
    let has_firewall = |host: usize| endpoints.get(host).is_some_and(|node| node.has_firewall);
    let name = |host: usize| endpoints.get(host).map_or("the clients", |node| &node.name);
    let (host, chain) = match () {
        () if has_firewall(to) => (to, Chain::Input),
        () if has_firewall(from) => (from, Chain::Output),
        () => {
            return Err(format!(
                "the link from {} to {} has no running node whose host chaos can reach: give the \
                 nodes a command such as run = \"ssh HOST sudo\"",
                name(from),
                name(to)
            ));
        }
    };
    let rule = |from, to, port| Rule { chain, from, to, port, action };
    let mut rules = Vec::new();
    if let (Some(sender), Some(receiver)) = (endpoints.get(from), endpoints.get(to)) {
        let targets = addresses_of(endpoints, to)?;
        for source in addresses_of(endpoints, from)? {
            for target in targets.iter().filter(|target| target.is_ipv4() == source.is_ipv4()) {
                rules.push(rule(source, *target, Port::Destination(receiver.peer_port)));
                rules.push(rule(source, *target, Port::Source(sender.peer_port)));
            }
        }
    } else {
        for (address, port) in endpoints[host].for_clients.iter().flat_map(families) {
            rules.push(match chain {
                Chain::Input => rule(any_like(address), address, Port::Destination(port)),
                Chain::Output => rule(address, any_like(address), Port::Source(port)),
            });
        }
    }
    if rules.is_empty() {
        return Err(format!("the addresses of {} and {} do not resolve", name(from), name(to)));
    }
    Ok((host, rules))
}

/// Returns the IP addresses that identify `node`, and no other node, in the traffic between peers.
/// Fails if another node is dialled at the same address.
fn addresses_of(endpoints: &[Endpoint], node: usize) -> Result<BTreeSet<IpAddr>, String> {
    let Endpoint { name, dialled, sources, .. } = &endpoints[node];
    let mut sources = sources.clone();
    for other in endpoints.iter().filter(|other| other.name != *name) {
        if let Some(address) = dialled.intersection(&other.dialled).next() {
            return Err(format!(
                "{name} and {} have the same address, {address}, so a firewall cannot tell them \
                 apart: give each node its own",
                other.name
            ));
        }
        // Nodes that share a machine connect from their own addresses, whatever the routes say.
        sources.retain(|it| !other.dialled.contains(it) && !other.sources.contains(it));
    }
    Ok(dialled | &sources)
}

/// Returns the address and port of `listener` for each IP version that it accepts: a listener on
/// `[::]` also accepts IPv4.
fn families(listener: &SocketAddr) -> Vec<(IpAddr, u16)> {
    let mut addresses = vec![listener.ip()];
    if listener.ip() == Ipv6Addr::UNSPECIFIED {
        addresses.push(Ipv4Addr::UNSPECIFIED.into());
    }
    addresses.into_iter().map(|address| (address, listener.port())).collect()
}

fn any_like(address: IpAddr) -> IpAddr {
    if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the endpoints of three nodes. `route(from, to)` gives the source and destination
    /// address with which one node connects to another, counting nodes from 1.
    fn nodes(route: impl Fn(usize, usize) -> [String; 2]) -> Vec<Endpoint> {
        let node = |number: usize| Endpoint {
            name: format!("n{number}"),
            peer_port: 7217,
            for_clients: vec!["[::]:7117".parse().unwrap()],
            has_firewall: true,
            ..Endpoint::default()
        };
        let mut nodes = Vec::from_iter((1..=3).map(node));
        for from in 0..3 {
            let routes = [0, 1, 2].map(|to| {
                let [from, to] = route(from + 1, to + 1).map(|address| address.parse().unwrap());
                vec![Route { from, to }]
            });
            add_routes(&mut nodes, from, &routes);
        }
        nodes
    }

    fn shown(nodes: &[Endpoint], link: Link) -> Result<String, String> {
        let (host, rules) = rules(nodes, link, Action::Drop)?;
        let show = |it: &Rule| format!("{} {}>{} {:?}", it.chain, it.from, it.to, it.port);
        Ok(format!("n{}: {}", host + 1, Vec::from_iter(rules.iter().map(show)).join(", ")))
    }

    fn three_machines(from: usize, to: usize) -> [String; 2] {
        let address = |node| if from == to { "127.0.1.1".into() } else { format!("10.0.0.{node}") };
        [address(from), address(to)]
    }

    #[test]
    fn firewall_rules_of_a_link_match_the_peer_ports_whether_or_not_the_nodes_share_a_machine() {
        let one_machine = |_, to| [format!("10.0.0.{to}"), format!("10.0.0.{to}")];
        for nodes in [nodes(three_machines), nodes(one_machine)] {
            let expected = "n2: INPUT 10.0.0.1>10.0.0.2 Destination(7217), \
                            INPUT 10.0.0.1>10.0.0.2 Source(7217)";
            assert_eq!(shown(&nodes, (0, 1)).unwrap(), expected);
        }
    }

    #[test]
    fn firewall_rules_match_both_addresses_of_a_node_that_listens_on_one_and_dials_from_another() {
        let nodes = nodes(|from, to| [format!("10.9.0.{from}"), format!("10.0.0.{to}")]);
        let shown = shown(&nodes, (0, 1)).unwrap();
        assert!(shown.contains("10.9.0.1>10.0.0.2 Destination"), "{shown}");
        assert!(shown.contains("10.0.0.1>10.9.0.2 Source"), "{shown}");
    }

    #[test]
    fn client_traffic_is_filtered_on_the_host_of_the_node_for_both_ipv4_and_ipv6() {
        let nodes = nodes(three_machines);
        let inward = "n1: INPUT ::>:: Destination(7117), INPUT 0.0.0.0>0.0.0.0 Destination(7117)";
        assert_eq!(shown(&nodes, (3, 0)).unwrap(), inward);
        let outward = "n1: OUTPUT ::>:: Source(7117), OUTPUT 0.0.0.0>0.0.0.0 Source(7117)";
        assert_eq!(shown(&nodes, (0, 3)).unwrap(), outward);
    }

    #[test]
    fn a_link_is_filtered_at_the_sender_if_chaos_cannot_use_the_firewall_of_the_receiver() {
        let mut nodes = nodes(three_machines);
        nodes[1].has_firewall = false;
        nodes[2].has_firewall = false;
        assert!(shown(&nodes, (0, 1)).unwrap().starts_with("n1: OUTPUT 10.0.0.1>10.0.0.2"));
        assert!(shown(&nodes, (1, 2)).unwrap_err().contains("from n2 to n3 has no running node"));
    }

    #[test]
    fn firewall_rules_are_refused_for_nodes_that_share_an_ip_address() {
        let nodes = nodes(|_, _| ["127.0.0.1".into(), "127.0.0.1".into()]);
        assert!(shown(&nodes, (0, 1)).unwrap_err().contains("have the same address, 127.0.0.1"));
    }
}
