//! The checks of a deployed cluster before the first fault: that the cluster file lists exactly the
//! members of one cluster, that each `run` command leads to the host of its node, and that firewall
//! rules would match the cluster's packets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use clerk::ClerkError;
use clerk::internal::KeepAlive;
use wire::address::Address;
use wire::{MemberRole, NodeStatus};

use super::host::Host;
use super::links::{self, Endpoint};
use super::{Deployed, all_succeeded};
use crate::agent::faults::{HostChange, Part, Report};
use crate::agent::firewall::{Action, Port, Rule};
use crate::agent::{Request, Route, sockets};
use crate::cluster::health::{Contact, cannot_ask};
use crate::cluster::ms;
use crate::exit::{Exit, Failure};
use crate::fault::aim::Link;

/// The timeout of a status request to a single node.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// How many connections `verify` opens to a node in each round. If ports are translated on the way,
/// the agent recognises the right host by seeing exactly these numbers arrive.
const TELLTALE_CONNECTIONS: [usize; 4] = [4, 13, 2, 9];
/// The TTL of the lock that keeps other chaos processes from injecting a fault at the same time as
/// this one. It is long enough for the new fault to show in the cluster's status.
const LOCK_TTL: Duration = Duration::from_secs(5);
/// How long to wait for a packet on a link when checking that firewall rules match its traffic.
/// Nodes ping each other with every heartbeat.
const TRAFFIC_WAIT: Duration = Duration::from_secs(5);
/// How long the packet-counting firewall rules of `check_links` stay in place if chaos does not
/// remove them.
const COUNTING_TIME: Duration = Duration::from_secs(30);

impl Deployed {
    /// Checks that the cluster file lists exactly the members of one cluster, and sorts the voters
    /// to the front. Also notes the cluster's id, so that chaos's clients refuse any other cluster.
    /// Returns the names of the nodes that answer.
    ///
    /// # Errors
    ///
    /// `Exit::Usage` if the file is wrong, and `Exit::Late` if no node answers.
    pub(crate) fn identify(&mut self) -> Result<BTreeSet<String>, Failure> {
        let wrong =
            |why: String| Exit::Usage.with_message(format!("{}: {why}", self.file.path.display()));
        let answers = self.ask_nodes();
        let mut statuses: Vec<&NodeStatus> = Vec::new();
        for (host, answer) in self.hosts.iter().zip(&answers) {
            let name = host.name();
            let client = &host.entry.client;
            match answer {
                Some(Err(error @ (ClerkError::Refused { .. } | ClerkError::Denied { .. }))) => {
                    return Err(wrong(format!(
                        "{name} refuses chaos: {error}. The file takes credentials as tls = FILE \
                         or token-file = FILE"
                    )));
                }
                Some(Ok(status)) if status.name != name => {
                    let other = &status.name;
                    return Err(wrong(format!("the node at {client} is {other}, not {name}")));
                }
                Some(Ok(status)) => statuses.push(status),
                Some(Err(_)) | None => {}
            }
        }
        let Some(newest) = statuses.iter().max_by_key(|status| status.applied_index) else {
            let errors = answers.iter().flatten().filter_map(|answer| answer.as_ref().err());
            let errors = String::from_iter(errors.map(|error| format!("; {error}")));
            return Err(Exit::Late.with_message(format!("no node of the cluster answers{errors}")));
        };
        let is_foreign = |status: &&&NodeStatus| {
            let origins = status.origin().zip(newest.origin());
            status.cluster_id != newest.cluster_id || origins.is_some_and(|(a, b)| a != b)
        };
        if let Some(foreign) = statuses.iter().find(is_foreign) {
            let names = format!("{} and {}", newest.name, foreign.name);
            return Err(wrong(format!("{names} belong to different clusters")));
        }
        let members = BTreeMap::from_iter(newest.members.iter().map(|it| (it.name.as_str(), it)));
        if !members.keys().copied().eq(BTreeSet::from_iter(self.hosts.iter().map(Host::name))) {
            let names = Vec::from_iter(members.into_keys()).join(", ");
            return Err(wrong(format!("the cluster's members are {names}: give each one entry")));
        }
        let is_voter = |host: &Host| members[host.name()].role == MemberRole::Voter;
        self.hosts.sort_by_key(|host| !is_voter(host));
        self.voters = self.hosts.iter().filter(|host| is_voter(host)).count();
        for host in &mut self.hosts {
            host.peer_addr = Some(members[host.name()].peer_addr.clone());
        }
        self.file.options.cluster_id = Some(newest.cluster_id);
        self.file.options.origin = newest.origin();
        Ok(statuses.iter().map(|status| status.name.clone()).collect())
    }

    /// Asks all nodes for their status in parallel. A node that is known to be paused is skipped,
    /// and its result is `None`.
    fn ask_nodes(&self) -> Vec<Option<Result<NodeStatus, ClerkError>>> {
        let contact = self.contact();
        let is_paused =
            |host: &Host| host.inspection.process.as_ref().is_some_and(|it| it.is_paused);
        let paused = self.hosts_where(is_paused);
        let status = &|node: usize| {
            let ask =
                || contact.only(node).driver(STATUS_TIMEOUT)?.status(&contact.endpoints[node]);
            (!paused.contains(&node)).then(ask)
        };
        std::thread::scope(|scope| {
            let threads =
                Vec::from_iter((0..self.hosts.len()).map(|node| scope.spawn(move || status(node))));
            threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
        })
    }

    /// Checks that the agent of `node` runs on that node's host, and not on a host of a similar
    /// cluster. chaos opens connections to the node, and the agent must see them arrive: either
    /// from chaos's source ports or, if NAT changes those, the exact number from a single address.
    ///
    /// `does_answer` says whether the node has answered a status request. If not, it cannot be
    /// checked, and its host is trusted only if a fault of that node is active there, because the
    /// host was checked when that fault was injected.
    pub(super) fn verify(&mut self, node: usize, does_answer: bool) -> Result<(), Failure> {
        let contact = self.contact().only(node);
        let host = &mut self.hosts[node];
        if !does_answer {
            host.is_verified = host.inspection.faults.iter().any(|it| it.left_ms.is_some());
            return Ok(());
        }
        let mut arrivals = Arrivals::InNumber;
        for count in TELLTALE_CONNECTIONS {
            if arrivals == Arrivals::InNumber {
                arrivals = watch_arrivals(host, &contact, count)?;
            }
        }
        let found = match arrivals {
            Arrivals::FromOurPorts | Arrivals::InNumber => {
                host.is_verified = true;
                return Ok(());
            }
            Arrivals::NoNode => "no kvnode",
            Arrivals::Others => "another kvnode",
        };
        Err(Exit::Usage.with_message(format!(
            "{}: {} answers at {}, but on the host of its entry ({}) {found} listens on that port: \
             correct its `run` or its `client`",
            self.file.path.display(),
            host.name(),
            host.entry.client,
            host.way()
        )))
    }

    /// Takes a short-lived lock in the cluster, to keep other chaos processes from injecting a
    /// fault at the same time. This is skipped if chaos has access to the hosts of a majority of
    /// the voters, because its claims on those hosts already exclude the others.
    pub(crate) fn exclude_others(&self) -> Result<(), Failure> {
        if 2 * self.hosts[..self.voters].iter().filter(|host| host.has_access()).count()
            > self.voters
        {
            return Ok(());
        }
        let name = format!("{}inject", self.file.prefix);
        let cannot = |why: String| {
            Exit::Inconclusive.with_message(format!(
                "chaos reaches no majority of the hosts, so it needs the lock {name}: {why}"
            ))
        };
        let mut driver = self.contact().driver(STATUS_TIMEOUT).map_err(cannot_ask)?;
        // Nobody renews or releases it, so it lasts for its TTL.
        let mut lock = KeepAlive::lock(&name, false, wire::ClaimDetails::default(), LOCK_TTL);
        self.monitor().await_for(3 * LOCK_TTL, || {
            driver
                .keep_alive(&mut lock, LOCK_TTL / 5)
                .map_err(|error| cannot(error.to_string()))?;
            Ok(if lock.is_held() { Ok(()) } else { Err(cannot("another chaos has it".into())) })
        })
    }

    /// Asks the hosts for their routes, to find the addresses and ports by which firewall rules can
    /// match each node's packets.
    pub(super) fn find_endpoints(&mut self) -> Result<(), Failure> {
        let mut endpoints = Vec::from_iter(self.hosts.iter().map(endpoint_of));
        let addresses = self.hosts.iter().map(|host| host.peer_addr.clone().unwrap_or_default());
        let request = Request::Routes(addresses.collect());
        let verified = self.hosts_where(|host| host.is_verified);
        for (from, routes) in self.ask_each::<Vec<Vec<Route>>>(&verified, |_| request.clone()) {
            links::add_routes(&mut endpoints, from, &routes?);
        }
        self.endpoints = endpoints;
        Ok(())
    }

    /// Checks that firewall rules for `links` would match their traffic, by briefly adding rules
    /// that only count packets. Also checks that the firewalls accept rules for packet loss and
    /// resets.
    ///
    /// # Errors
    ///
    /// `Exit::Unsupported` if a firewall does not support a rule, or if a link between running
    /// nodes shows no packets.
    pub(crate) fn check_links(&mut self, links: &[Link]) -> Result<(), Failure> {
        let links = Vec::from_iter(links.iter().filter(|link| !self.checked_links.contains(link)));
        let mut parts = BTreeMap::<usize, Vec<Rule>>::new();
        let mut silent = Vec::new();
        for link in links.iter().copied() {
            let (host, rules) = self.rules_for(*link, Action::Count)?;
            let part = parts.entry(host).or_default();
            // Replies need a request, but a node pings or dials its peers whatever has happened.
            let is_request = |(_, rule): &(usize, &Rule)| matches!(rule.port, Port::Destination(_));
            let numbers = (part.len()..).zip(&rules).filter(is_request).map(|(number, _)| number);
            let numbers = Vec::from_iter(numbers);
            if !numbers.is_empty() && self.should_carry_packets(*link) {
                silent.push((*link, host, numbers));
            }
            part.extend(rules);
        }
        for rules in parts.values_mut() {
            // No packet goes to port 0.
            let idle = Rule { port: Port::Destination(0), ..rules[0] };
            rules.extend([Action::Lose(0.5), Action::Reset].map(|action| Rule { action, ..idle }));
        }
        let token = fastrand::u64(..);
        let hosts = Vec::from_iter(parts.keys().copied());
        let begin = |host: usize| {
            let change = HostChange::Rules(parts[&host].clone());
            Request::Begin(Part { token, label: None, change, lasts_ms: ms(COUNTING_TIME) })
        };
        let begun = all_succeeded(self.ask_each::<Report>(&hosts, begin));
        let counted = begun.and_then(|()| self.await_packets(token, silent));
        let ended =
            all_succeeded(self.ask_each::<Option<Report>>(&hosts, |_| Request::End { token }));
        let close = |_| Request::Close { token, forget: true };
        let closed = ended.and_then(|()| all_succeeded(self.ask_each::<()>(&hosts, close)));
        counted.and(closed)?;
        self.checked_links.extend(links);
        Ok(())
    }

    /// Returns whether both ends of a link run, and no fault affects it in either direction.
    fn should_carry_packets(&self, (from, to): Link) -> bool {
        let is_down = |node: usize| {
            self.hosts.get(node).is_some_and(|host| !self.answering.contains(host.name()))
        };
        let is_faulty = |link| self.faults.values().any(|fault| fault.links.contains(&link));
        !(is_down(from) || is_down(to) || is_faulty((from, to)) || is_faulty((to, from)))
    }

    /// Waits until the firewall has counted a packet on each link in `silent`. Each entry holds a
    /// link, the host that counts its packets, and the indexes of its rules there. `token`
    /// identifies the counting rules on the hosts.
    fn await_packets(
        &mut self,
        token: u64,
        mut silent: Vec<(Link, usize, Vec<usize>)>,
    ) -> Result<(), Failure> {
        let monitor = self.monitor();
        let layout = self.layout();
        monitor.await_for(TRAFFIC_WAIT, || {
            if silent.iter().any(|((from, _), ..)| *from >= layout.nodes) {
                monitor.overview()?; // chaos is a client, too
            }
            self.inspect_hosts(&self.hosts_where(|host| host.is_verified))?;
            silent.retain(|(_, host, numbers)| {
                let reports = &self.hosts[*host].inspection.faults;
                let report = reports.iter().find(|report| report.token == token);
                let packets = |number: &usize| report.and_then(|it| *it.packets.get(*number)?);
                !numbers.iter().any(|number| packets(number) > Some(0))
            });
            let Some(((from, to), host, _)) = silent.first() else { return Ok(Ok(())) };
            let [from, to, host] = [from, to, host].map(|host| &layout.names[*host]);
            Ok(Err(Exit::Unsupported.with_message(format!(
                "a network fault would have no effect: the firewall of {host} has seen no packet \
                 from {from} to {to} in {TRAFFIC_WAIT:?}. Something else may block that link or \
                 translate its addresses. Nodes that share a machine must each listen on their own \
                 address"
            ))))
        })
    }
}

/// Whether the agent of a host has seen the test connections that chaos has opened to a node.
#[derive(PartialEq)]
enum Arrivals {
    /// All test connections have arrived, recognised by their source ports.
    FromOurPorts,
    /// The source ports do not match, as behind NAT, but the number of new connections from one
    /// address is exactly the number that chaos has opened.
    InNumber,
    /// The new connections, if there are any, match the test connections neither by port nor by
    /// number.
    Others,
    /// No `kvnode` listens on the node's client port on that host.
    NoNode,
}

/// Opens `count` connections to a node, and asks the agent of its host what has arrived meanwhile.
fn watch_arrivals(host: &mut Host, contact: &Contact, count: usize) -> Result<Arrivals, Failure> {
    let our_ports = || {
        let ours = sockets::of_process(std::process::id().cast_signed());
        BTreeSet::from_iter(ours.iter().map(|socket| socket.local.port()))
    };
    let before: Option<BTreeSet<SocketAddr>> = host.ask(&Request::Clients)?;
    let earlier_ports = our_ports();
    let connect = |_| {
        let mut driver = contact.driver(STATUS_TIMEOUT)?;
        driver.status(&host.entry.client).map(|_| driver)
    };
    let connections: Result<Vec<_>, _> = (0..count).map(connect).collect();
    let _open = connections.map_err(cannot_ask)?;
    let ports = &our_ports() - &earlier_ports;
    let during: Option<BTreeSet<SocketAddr>> = host.ask(&Request::Clients)?;
    let Some((before, during)) = before.zip(during) else { return Ok(Arrivals::NoNode) };
    let arrived = &during - &before;
    let from_our_ports = arrived.iter().filter(|client| ports.contains(&client.port())).count();
    let sent_by = |one: &SocketAddr| arrived.iter().filter(|other| other.ip() == one.ip()).count();
    Ok(if from_our_ports >= count {
        Arrivals::FromOurPorts
    } else if arrived.iter().any(|client| sent_by(client) == count) {
        Arrivals::InNumber
    } else {
        Arrivals::Others
    })
}

/// Returns the addresses and ports of a node, as far as they are known without the hosts' routes.
fn endpoint_of(host: &Host) -> Endpoint {
    let peer = host.peer_addr.as_ref().and_then(|address| address.parse::<Address>().ok());
    let peer_port = peer.as_ref().map_or(0, |address| address.port);
    let listeners = match &host.inspection.process {
        Some(process) => process.listeners.clone(),
        // It may be started while a fault of its links lasts.
        None => host.usual_listeners(),
    };
    Endpoint {
        name: host.name().to_owned(),
        dialled: peer.iter().filter_map(|address| Some(address.literal()?.ip())).collect(),
        sources: BTreeSet::new(),
        peer_port,
        for_clients: listeners.into_iter().filter(|it| it.port() != peer_port).collect(),
        has_firewall: host.is_verified,
    }
}
