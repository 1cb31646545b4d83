//! Implements `chaos doctor --cluster`. It runs the same checks as before a test run, but continues
//! after a failure, and reports which faults each host supports.

use super::Deployed;
use crate::exit::Failure;
use crate::fault::ProcessFault;

/// The kinds of faults that need a host's firewall, as listed in the output.
const NETWORK: &str = "partition, one-way, loss, reset";

/// The result of one check.
pub(crate) struct Check {
    /// What was checked, such as `db1 firewall`.
    pub(crate) name: String,
    /// What was found, or why the check has failed.
    pub(crate) outcome: Result<String, Failure>,
    /// The faults and commands that work only if this check passes, such as `kill, restart, run`.
    pub(crate) needed_for: &'static str,
}

impl Deployed {
    /// Checks the cluster and each of its hosts, without changing stored data or injecting a fault.
    pub(crate) fn examine(&mut self) -> Vec<Check> {
        let mut checks = Vec::new();
        let mut add = |name: String, needed_for, outcome: Result<String, Failure>| {
            let works = outcome.is_ok();
            checks.push(Check { name, outcome, needed_for });
            works
        };
        let _ = self.inspect(); // each host's failure is reported below
        let identified = self.identify().and_then(|answering| {
            self.answering = answering;
            Ok(self.monitor().overview_with_lag()?.headline())
        });
        let is_identified = add("cluster".into(), "everything but heal and status", identified);
        if is_identified {
            let prefix = crate::run::plan::prefix::check(&self.contact(), &self.file.prefix);
            let found = format!("may read and write below {}", self.file.prefix);
            add("keys".into(), "run", prefix.map(|_| found));
        }
        for node in 0..self.hosts.len() {
            let name = self.hosts[node].name().to_owned();
            let reached = self.examine_host(node);
            if add(format!("{name} host"), "every fault there", reached) && is_identified {
                add(format!("{name} pause"), "pause", self.examine_node(node, ProcessFault::Pause));
                let killed = self.examine_node(node, ProcessFault::Kill);
                add(format!("{name} kill"), "kill, restart, run", killed);
            }
        }
        if is_identified {
            let found = self.find_endpoints();
            for node in self.hosts_where(|host| host.is_verified) {
                let name = format!("{} firewall", self.hosts[node].name());
                add(name, NETWORK, found.clone().and_then(|()| self.examine_firewall(node)));
            }
        }
        checks
    }

    fn examine_host(&mut self, node: usize) -> Result<String, Failure> {
        let host = &self.hosts[node];
        if !host.has_access() {
            return Err(host.no_access());
        }
        host.failure().cloned().map_or(Ok(()), Err)?;
        self.verify(node, self.answering.contains(host.name()))?;
        Ok(format!("root through {}", self.hosts[node].way()))
    }

    fn examine_node(&self, node: usize, fault: ProcessFault) -> Result<String, Failure> {
        let pid = self.check_node(node, fault)?.pid;
        let host = &self.hosts[node];
        let unit = host.inspection.process.as_ref().and_then(|found| found.unit.as_ref());
        Ok(match unit {
            _ if fault == ProcessFault::Pause => format!("pause: kvnode is process {pid}"),
            Some(unit) if host.entry.start.is_empty() => {
                format!("kill, restart: systemd starts {unit}")
            }
            _ => format!(
                "kill, restart: `{}` should start it (not tried)",
                host.entry.start.join(" ")
            ),
        })
    }

    fn examine_firewall(&mut self, node: usize) -> Result<String, Failure> {
        let layout = self.layout();
        // These are the links whose rules would be on this host.
        let is_filtered_elsewhere =
            |host: usize| self.hosts.get(host).is_some_and(|it| it.is_verified);
        let is_here = |(from, to): &(usize, usize)| {
            *to == node || *from == node && !is_filtered_elsewhere(*to)
        };
        self.check_links(&Vec::from_iter(layout.links().filter(is_here)))?;
        Ok(format!("{NETWORK}: iptables sees the cluster's packets"))
    }
}
