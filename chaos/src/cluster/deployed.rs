//! Injects faults into a deployed cluster, which is one that chaos has not started itself. chaos
//! reaches each host through a command such as `ssh db1 sudo`, which starts an
//! [agent](crate::agent) there.
//!
//! Each host stores its own faults, each with a deadline. This process therefore has no state that
//! must survive: any later command, on any machine, learns the active faults by asking the hosts.

mod checks; // the checks before the first fault
pub(crate) mod doctor; // the same checks, one by one
pub(crate) mod file; // the cluster file
mod host; // one node, and the way to its host
mod links; // from links to firewall rules
mod session; // the connection to an agent

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use sim::names;

use self::file::{CLIENTS, ClusterFile};
use self::host::Host;
use self::links::Endpoint;
use super::active::{ActiveFault, Until};
use super::conditions::LOSS_MAX;
use super::health::{Contact, Monitor};
use super::{Hosts, NodeState, Order, ms};
use crate::agent::faults::{HostChange, Label, Part, Report};
use crate::agent::firewall::{Action, Rule};
use crate::agent::node::NO_START;
use crate::agent::{Inspection, Request};
use crate::exit::{Exit, Failure};
use crate::fault::aim::{Change, Link};
use crate::fault::effect::Effect;
use crate::fault::target::Layout;
use crate::fault::{Fault, ProcessFault};
use crate::host::link::Policy;
use crate::process::Process;

/// The kinds of faults that a deployed cluster supports. None of them touches a node's files.
pub(crate) const KINDS: [&str; 7] = [
    names::KILL,
    names::RESTART,
    names::PAUSE,
    names::PARTITION,
    names::ONE_WAY,
    names::LOSS,
    names::RESET,
];
/// How long after a fault's planned end the hosts undo it by themselves, if chaos has not healed
/// it.
pub(crate) const GRACE: Duration = Duration::from_secs(10);
/// How long a healed node may take to answer. It may have to load its data.
const ANSWER_WAIT: Duration = Duration::from_secs(60);

/// The nodes of a deployed cluster, and the faults that are active on their hosts.
pub(crate) struct Deployed {
    file: ClusterFile,
    /// The nodes. `identify` sorts the voters to the front.
    hosts: Vec<Host>,
    voters: usize,
    /// The names of the nodes that answered when the hosts were checked.
    answering: BTreeSet<String>,
    endpoints: Vec<Endpoint>,
    /// The links whose firewall rules have passed `check_links`, and need no further check.
    checked_links: BTreeSet<Link>,
    faults: BTreeMap<u64, Spread>,
    /// The process that each node is expected to have, by node index. If it is gone although no
    /// fault affects the node, the node has exited unexpectedly.
    expected: BTreeMap<usize, Process>,
}

/// An active fault of a deployed cluster, with the hosts that carry it out.
struct Spread {
    token: u64,
    /// The hosts on which the fault has not been undone yet.
    hosts: Vec<usize>,
    /// The links that a network fault affects. Empty for a fault that kills or pauses nodes.
    links: Vec<Link>,
    /// What the firewall rules do to the packets on `links`.
    action: Action,
    /// The total effect reported by the hosts on which the fault has already been undone.
    done: Effect,
    /// Whether this process has injected the fault, rather than found it active on the hosts.
    is_ours: bool,
}

impl Deployed {
    /// Creates a `Deployed` from a cluster file, without contacting any host.
    pub(crate) fn new(file: ClusterFile) -> Deployed {
        let hosts = Host::all_of(&file);
        Deployed {
            file,
            voters: hosts.len(),
            hosts,
            answering: BTreeSet::new(),
            endpoints: Vec::new(),
            checked_links: BTreeSet::new(),
            faults: BTreeMap::new(),
            expected: BTreeMap::new(),
        }
    }

    pub(crate) fn file(&self) -> &ClusterFile {
        &self.file
    }

    pub(crate) fn layout(&self) -> Layout {
        let names = self.hosts.iter().map(Host::name).chain([CLIENTS]).map(String::from).collect();
        Layout { names, nodes: self.hosts.len(), voters: self.voters }
    }

    pub(crate) fn contact(&self) -> Contact {
        let endpoints = self.hosts.iter().map(|host| host.entry.client.clone()).collect();
        Contact { endpoints, options: self.file.options.clone() }
    }

    pub(super) fn monitor(&self) -> Monitor {
        Monitor::remote(self.contact())
    }

    /// Returns a table row for each node: its name, its client address, and how chaos reaches its
    /// host, such as `ssh db1 sudo`, or `-` if it cannot.
    pub(crate) fn describe(&self) -> Vec<[String; 3]> {
        let row = |host: &Host| {
            let way = if host.has_access() { host.way() } else { "-".into() };
            [host.name().into(), host.entry.client.clone(), way]
        };
        self.hosts.iter().map(row).collect()
    }

    /// Asks every host to which chaos has access for its node's process and faults, and stores the
    /// replies. If one host fails, the others are still asked.
    pub(crate) fn inspect(&mut self) -> Result<(), Failure> {
        let hosts = self.hosts_where(Host::has_access);
        if hosts.is_empty() {
            return Err(self.hosts[0].no_access());
        }
        self.inspect_hosts(&hosts)
    }

    fn inspect_hosts(&mut self, hosts: &[usize]) -> Result<(), Failure> {
        let mut failures = Vec::new();
        for (host, reply) in self.ask_each::<Inspection>(hosts, |_| Request::Inspect) {
            self.hosts[host].inspection = reply.map_err(|it| failures.push(it)).unwrap_or_default();
        }
        Failure::of_all(failures).map_or(Ok(()), Err)
    }

    /// Prepares for injecting faults: claims the hosts, so that no other chaos process can inject
    /// any, checks them against the cluster file, and finds the addresses for firewall rules.
    ///
    /// # Errors
    ///
    /// A host is unreachable or claimed by another chaos process, a permission is missing, or the
    /// cluster file does not match the cluster.
    pub(crate) fn prepare(&mut self) -> Result<(), Failure> {
        let hosts = self.hosts_where(Host::has_access);
        all_succeeded(self.ask_each::<()>(&hosts, |_| Request::Claim))?;
        self.inspect()?;
        self.answering = self.identify()?;
        for node in self.hosts_where(Host::has_access) {
            self.verify(node, self.answering.contains(self.hosts[node].name()))?;
        }
        self.find_endpoints()
    }

    /// Gives up the claims that `prepare` took on the hosts, so that other chaos processes can
    /// inject faults.
    pub(crate) fn release(&mut self) -> Result<(), Failure> {
        let hosts = self.hosts_where(Host::has_access);
        all_succeeded(self.ask_each::<()>(&hosts, |_| Request::Release))
    }

    /// Checks that every node can be killed and restarted, and remembers its process, so that
    /// `check_running` notices an unexpected exit.
    pub(crate) fn check_all_nodes(&mut self) -> Result<(), Failure> {
        for node in 0..self.hosts.len() {
            let process = self.check_node(node, ProcessFault::Kill)?;
            self.expected.insert(node, process);
        }
        Ok(())
    }

    /// Checks that `fault` can be injected into `node`, and returns the node's process.
    fn check_node(&self, node: usize, fault: ProcessFault) -> Result<Process, Failure> {
        let no_node = || Exit::Usage.with_message("chaos has no way to the processes of clients");
        let host = self.hosts.get(node).ok_or_else(no_node)?;
        let name = host.name();
        match &host.inspection.process {
            _ if !host.has_access() => Err(host.no_access()),
            None => Err(Exit::Inconclusive.with_message(format!("{name} is not running"))),
            Some(_) if !host.is_verified => {
                Err(Exit::Inconclusive.with_message(format!("{name} does not answer")))
            }
            Some(found)
                if fault != ProcessFault::Pause
                    && found.unit.is_none()
                    && host.entry.start.is_empty() =>
            {
                Err(Exit::Unsupported.with_message(format!("{name}: {NO_START}")))
            }
            Some(found) => Ok(found.process),
        }
    }

    /// Starts tracking the faults that were active on the hosts at their last inspection, such as
    /// those of an earlier command, and returns them.
    pub(super) fn adopt_faults(&mut self) -> Vec<ActiveFault> {
        let layout = self.layout();
        let mut parts = BTreeMap::<(u64, u64), Vec<(usize, &Report)>>::new();
        for (node, host) in self.hosts.iter().enumerate() {
            for report in &host.inspection.faults {
                let Some(label) = &report.label else { continue };
                parts.entry((label.id, report.token)).or_default().push((node, report));
            }
        }
        let mut adopted = Vec::new();
        for ((mut id, token), parts) in parts {
            let Some((_, report)) = parts.iter().find(|(_, it)| it.left_ms.is_some()) else {
                continue;
            };
            // Two controllers that reach different hosts may have used the same number.
            while self.faults.contains_key(&id) {
                id += 1;
            }
            let hosts = Vec::from_iter(parts.iter().map(|(host, _)| *host));
            let Label { fault, targets, links, .. } = report.label.clone().expect("it is filtered");
            let find = |[from, to]: &[String; 2]| layout.find(from).zip(layout.find(to));
            let action = links.as_ref().map_or(Action::Count, |(action, _)| *action);
            let (change, links) = match links {
                Some((action, names)) => {
                    let links = Vec::from_iter(names.iter().filter_map(find));
                    (Change::Links(policy_of(action), links.clone()), links)
                }
                // A pause takes a node out of the cluster just as a kill does.
                None => (Change::Processes(ProcessFault::Kill, hosts.clone()), Vec::new()),
            };
            let now = Instant::now();
            let begun = now.checked_sub(Duration::from_millis(report.age_ms)).unwrap_or(now);
            let until = report.left_ms.and_then(|ms| now.checked_add(Duration::from_millis(ms)));
            let slowdown = Duration::ZERO;
            adopted.push(ActiveFault { id, fault, targets, change, slowdown, begun, until });
            let done = Effect::default();
            self.faults.insert(id, Spread { token, hosts, links, action, done, is_ours: false });
        }
        adopted
    }

    /// Asks the hosts whether fault `id` is already over on all of them, because its deadline has
    /// passed or another command has healed it.
    pub(crate) fn has_ended(&mut self, id: u64) -> Result<bool, Failure> {
        self.inspect()?;
        Ok(self.reports_of(id).all(|report| report.left_ms.is_none()))
    }

    /// Returns notes to show beside the list of active faults: to which hosts chaos has no access,
    /// and which nodes are down or paused for a reason other than a fault.
    pub(crate) fn remarks(&self) -> Vec<String> {
        let remark = |(node, host): (usize, &Host)| {
            let is_held = self.faults.values().any(|fault| fault.holds(node));
            if !host.has_access() {
                Some(format!("{}. Until then chaos cannot see its faults", host.no_access()))
            } else if host.failure().is_none() && !host.is_running() && !is_held {
                Some(format!("{} is down or paused, but not by a fault of chaos", host.name()))
            } else {
                None
            }
        };
        self.hosts.iter().enumerate().filter_map(remark).collect()
    }

    /// Lets the next request to each host whose connection has failed try to connect again.
    pub(crate) fn retry_lost_hosts(&mut self) {
        self.hosts.iter_mut().for_each(Host::retry);
    }

    fn hosts_where(&self, is_wanted: impl Fn(&Host) -> bool) -> Vec<usize> {
        (0..self.hosts.len()).filter(|host| is_wanted(&self.hosts[*host])).collect()
    }

    /// Sends `request(host)` to each of `hosts`, and only then collects the replies, so that the
    /// hosts work in parallel. Returns each host's index with its reply.
    fn ask_each<T: DeserializeOwned>(
        &mut self,
        hosts: &[usize],
        request: impl Fn(usize) -> Request,
    ) -> Vec<(usize, Result<T, Failure>)> {
        for host in hosts {
            self.hosts[*host].send(&request(*host));
        }
        hosts.iter().map(|host| (*host, self.hosts[*host].receive())).collect()
    }

    fn rules_for(&self, link: Link, action: Action) -> Result<(usize, Vec<Rule>), Failure> {
        links::rules(&self.endpoints, link, action)
            .map_err(|why| Exit::Unsupported.with_message(why))
    }

    /// Returns the reports on fault `id` from the last inspection of the hosts on which this
    /// process has not undone it yet.
    fn reports_of(&self, id: u64) -> impl Iterator<Item = &Report> {
        self.faults.get(&id).into_iter().flat_map(|fault| {
            let reports = fault.hosts.iter().flat_map(|host| &self.hosts[*host].inspection.faults);
            reports.filter(|report| report.token == fault.token)
        })
    }

    /// Splits `change` into the work for each host (a kill, a pause or firewall rules), after
    /// checking that it can take effect.
    fn parts_of(&mut self, change: &Change) -> Result<BTreeMap<usize, HostChange>, Failure> {
        match change {
            Change::Processes(fault, nodes) => {
                self.check_running()?;
                let change = if *fault == ProcessFault::Pause {
                    HostChange::Pause
                } else {
                    HostChange::Kill
                };
                let part =
                    |node: &usize| self.check_node(*node, *fault).map(|_| (*node, change.clone()));
                nodes.iter().map(part).collect()
            }
            Change::Links(policy, links) => {
                let is_down = |node: usize| self.hosts.get(node).is_some_and(Host::is_down);
                if links.iter().all(|(from, _)| is_down(*from)) {
                    let why = "that would meet no packet, because its senders are not running";
                    return Err(Exit::Inconclusive.with_message(why));
                }
                // The host of a node that is down cannot be verified, and its links to clients and
                // to other such nodes carry nothing.
                let is_idle = |node: usize| {
                    self.hosts.get(node).is_none_or(|host| host.is_down() && !host.is_verified)
                };
                let mut links = links.clone();
                links.retain(|(from, to)| !is_idle(*from) || !is_idle(*to));
                self.check_links(&links)?;
                let mut parts = BTreeMap::<usize, Vec<Rule>>::new();
                for link in links {
                    let (host, rules) = self.rules_for(link, action_of(policy))?;
                    parts.entry(host).or_default().extend(rules);
                }
                Ok(parts
                    .into_iter()
                    .map(|(host, rules)| (host, HostChange::Rules(rules)))
                    .collect())
            }
            Change::Transfer(_) => Ok(BTreeMap::new()),
        }
    }

    /// Undoes fault `id` on every host that still has it. If one host fails, the others still go
    /// on.
    fn undo(&mut self, id: u64) -> Result<(), Failure> {
        let Some(mut fault) = self.faults.remove(&id) else { return Ok(()) };
        let end = |_| Request::End { token: fault.token };
        let mut failures = Vec::new();
        for (host, reply) in self.ask_each::<Option<Report>>(&fault.hosts, end) {
            match reply.and_then(|report| self.verify_undone(host, &fault).map(|()| report)) {
                Ok(report) => {
                    // A host that has rebooted knows nothing of the fault, and no longer has it.
                    let report = report.unwrap_or_default();
                    self.warn(host, &report);
                    fault.done = fault.done.with(&report.effect);
                    fault.hosts.retain(|other| *other != host);
                }
                Err(failure) => failures.push(failure),
            }
        }
        self.faults.insert(id, fault);
        Failure::of_all(failures).map_or(Ok(()), Err)
    }

    /// Confirms to the host of `node` that `fault` is healed there. If the fault had killed or
    /// paused the node, this first waits until the node answers again. Without the confirmation,
    /// the host starts the node again whenever it is asked to end the fault.
    fn verify_undone(&mut self, node: usize, fault: &Spread) -> Result<(), Failure> {
        let can_ask =
            !self.faults.values().any(|other| other.cuts_off_clients(node, self.hosts.len()));
        let monitor = self.monitor();
        let host = &mut self.hosts[node];
        if fault.holds(node) {
            monitor.await_for(ANSWER_WAIT, || {
                let mut driver = monitor.driver()?;
                let answer =
                    if can_ask { driver.status(&host.entry.client).map(drop) } else { Ok(()) };
                host.inspection = host.ask(&Request::Inspect)?;
                let late = |why| Exit::Late.with_message(format!("{} {why}", host.name()));
                let exited = || late("has exited again after its start: its log says why".into());
                let found = host.inspection.process.as_ref().ok_or_else(exited)?;
                self.expected.entry(node).and_modify(|expected| *expected = found.process);
                Ok(answer.map_err(|error| late(format!("runs, but does not answer: {error}"))))
            })?;
            if !can_ask {
                return Ok(());
            }
        }
        host.ask(&Request::Close { token: fault.token, forget: fault.is_ours })
    }

    fn warn(&self, host: usize, report: &Report) {
        if let Some(warning) = &report.warning {
            // A closed stderr must not keep a fault from being healed.
            let _ = writeln!(std::io::stderr(), "warning: {}: {warning}", self.hosts[host].name());
        }
    }
}

impl Hosts for Deployed {
    fn check(&self, fault: &Fault) -> Result<(), Failure> {
        check_kind(fault.kind())
    }

    fn begin(&mut self, order: &Order<'_>) -> Result<(), Failure> {
        let parts = self.parts_of(order.change)?;
        let lasts = match order.until {
            Until::Healed => self.file.fault_time_max,
            Until::Elapsed(time) => time,
            Until::Planned(time) => time + GRACE,
        };
        let mut label = Label {
            id: order.id,
            fault: order.fault.into(),
            targets: order.targets.into(),
            links: None,
        };
        let token = fastrand::u64(..);
        let hosts = Vec::from_iter(parts.keys().copied());
        let done = Effect::default();
        let mut fault = Spread {
            token,
            hosts: hosts.clone(),
            links: Vec::new(),
            action: Action::Count,
            done,
            is_ours: true,
        };
        if let Change::Links(policy, links) = order.change {
            let names = self.layout().names;
            let named = links.iter().map(|(from, to)| [names[*from].clone(), names[*to].clone()]);
            fault.action = action_of(policy);
            label.links = Some((fault.action, named.collect()));
            fault.links.clone_from(links);
        }
        self.faults.insert(order.id, fault);
        let begin = |host: usize| {
            let change = parts[&host].clone();
            Request::Begin(Part { token, label: Some(label.clone()), change, lasts_ms: ms(lasts) })
        };
        for (host, report) in self.ask_each::<Report>(&hosts, begin) {
            self.warn(host, &report?);
        }
        if let Change::Processes(ProcessFault::Restart, _) = order.change {
            self.undo(order.id)?;
        }
        Ok(())
    }

    fn is_in_force(&self, id: u64) -> bool {
        self.faults.get(&id).is_some_and(|fault| !fault.hosts.is_empty())
    }

    fn holds(&self, id: u64, host: usize) -> bool {
        self.faults.get(&id).is_some_and(|fault| fault.holds(host))
    }

    fn effect(&mut self, id: u64) -> Result<Effect, Failure> {
        Ok(self.reports_of(id).fold(Effect::default(), |sum, report| sum.with(&report.effect)))
    }

    fn end(&mut self, id: u64) -> Result<Effect, Failure> {
        self.undo(id)?;
        Ok(self.faults.remove(&id).map(|fault| fault.done).unwrap_or_default())
    }

    fn turn(&mut self) -> Result<(), Failure> {
        let verified = self.hosts.iter_mut().filter(|host| host.is_verified);
        let lost = verified.filter_map(|host| host.check_alive().err());
        Failure::of_all(lost.collect()).map_or(Ok(()), Err)
    }

    fn check_running(&mut self) -> Result<(), Failure> {
        if self.expected.is_empty() {
            return Ok(());
        }
        self.inspect()?;
        for (node, expected) in &self.expected {
            let host = &self.hosts[*node];
            let found = host.inspection.process.as_ref().map(|found| found.process);
            let is_held = self.faults.values().any(|fault| fault.holds(*node));
            if !is_held && found != Some(*expected) {
                return Err(Exit::Late.with_message(format!(
                    "{} ({}) has exited, although chaos did not kill it: its log says why",
                    host.name(),
                    host.way()
                )));
            }
        }
        Ok(())
    }

    fn node_states(&mut self) -> Vec<NodeState> {
        let state = |host: &Host| {
            let process = host.inspection.process.as_ref();
            let word = match process {
                _ if !host.has_access() => "-",
                _ if host.failure().is_some() => "unreachable",
                Some(process) if process.is_paused => "paused",
                Some(_) => "running",
                None => "down",
            };
            let (address, _) = host.entry.client.rsplit_once(':').unwrap_or_default();
            NodeState {
                process: word.into(),
                pid: process.map(|found| found.process.pid.cast_unsigned()),
                address: address.into(),
                ..NodeState::default()
            }
        };
        self.hosts.iter().map(state).collect()
    }
}

impl Spread {
    /// Returns whether this fault cuts `node` off from the clients, and therefore from chaos.
    /// `clients` is the host index that stands for all clients.
    fn cuts_off_clients(&self, node: usize, clients: usize) -> bool {
        let is_hit = self.links.contains(&(node, clients)) || self.links.contains(&(clients, node));
        is_hit && !matches!(self.action, Action::Lose(share) if share <= LOSS_MAX)
    }

    fn holds(&self, node: usize) -> bool {
        self.links.is_empty() && self.hosts.contains(&node)
    }
}

/// Fails if a deployed cluster does not support this kind of fault.
pub(crate) fn check_kind(kind: &str) -> Result<(), Failure> {
    if KINDS.contains(&kind) {
        return Ok(());
    }
    Err(Exit::Unsupported.with_message(format!(
        "{kind} needs a cluster that chaos has started. A deployed one supports {}",
        KINDS.join(", ")
    )))
}

fn action_of(policy: &Policy) -> Action {
    match policy {
        Policy { cut: true, .. } => Action::Drop,
        Policy { reset: true, .. } => Action::Reset,
        Policy { loss, .. } => Action::Lose(*loss),
    }
}

fn policy_of(action: Action) -> Policy {
    let good = Policy::default();
    match action {
        Action::Count => good,
        Action::Drop => Policy { cut: true, ..good },
        Action::Reset => Policy { reset: true, ..good },
        Action::Lose(loss) => Policy { loss, ..good },
    }
}

/// Returns `Ok` if every host's reply is a success, and otherwise all their errors combined into
/// one.
fn all_succeeded<T>(replies: Vec<(usize, Result<T, Failure>)>) -> Result<(), Failure> {
    let failures = replies.into_iter().filter_map(|(_, reply)| reply.err());
    Failure::of_all(failures.collect()).map_or(Ok(()), Err)
}
