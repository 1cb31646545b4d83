//! Injects, maintains and heals faults, and records their effects.
//!
//! One fault at a time can affect a node. Several can affect a link; their policies add up.

use std::time::{Duration, Instant};

use serde::Serialize;

use super::conditions::{self, Connectivity};
use super::record::{Event, Line};
use super::{Cluster, Order, ms};
use crate::exit::{Exit, Failure};
use crate::fault::aim::{Aim, Change};
use crate::fault::effect::Effect;
use crate::fault::shape::Shape;
use crate::fault::{Fault, ProcessFault};

/// How long to wait for an election when a fault needs to know the leader.
const LEADER_WAIT: Duration = Duration::from_secs(5);
/// How long to wait before injecting a fault until the nodes that it spares form a healthy
/// majority. A node that was healed a moment ago needs time to catch up.
const MAJORITY_WAIT: Duration = Duration::from_secs(5);
/// How long a leadership transfer may take. It is longer than an election.
const TRANSFER_WAIT: Duration = Duration::from_secs(10);

/// When a fault ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Until {
    /// The fault lasts until it is healed, but on a deployed cluster for `max-fault-time` at most.
    Healed,
    /// The fault is healed automatically after this time.
    Elapsed(Duration),
    /// The caller will heal the fault after this time. If it does not, the hosts of a deployed
    /// cluster do so a little later.
    Planned(Duration),
}

/// A fault that has been injected and not yet healed.
#[derive(Debug)]
pub(super) struct ActiveFault {
    pub(super) id: u64,
    /// The fault as it was requested, such as `pause leader`.
    pub(super) fault: String,
    pub(super) targets: Vec<String>,
    pub(super) change: Change,
    /// The maximum latency that the fault adds to a disk sync or a network round trip.
    pub(super) slowdown: Duration,
    pub(super) begun: Instant,
    pub(super) until: Option<Instant>,
}

/// The result of injecting a fault.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Injected {
    pub(crate) id: u64,
    /// The fault as it was requested, such as `pause leader`.
    pub(crate) fault: String,
    /// The affected nodes and hosts.
    pub(crate) targets: Vec<String>,
    /// A description of which hosts are cut off from which, if the fault cuts links.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cut: Option<String>,
    /// The fault with its targets resolved to host names, such as `pause n2` for `pause leader`.
    #[serde(skip)]
    pub(crate) exact: Fault,
    #[serde(skip)]
    pub(crate) begun: Instant,
    /// The measured effect of an instantaneous fault, such as a restart, or `None` if the fault is
    /// still active.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) over: Option<Effect>,
}

/// A fault that has ended, and its effect.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Healed {
    pub(crate) id: u64,
    /// The fault as it was requested, such as `pause leader`.
    pub(crate) fault: String,
    /// The affected nodes and hosts.
    pub(crate) targets: Vec<String>,
    pub(crate) effect: Effect,
}

/// An active fault, as `chaos status` shows it.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct FaultStatus {
    pub(crate) id: u64,
    /// The fault as it was requested, such as `pause leader`.
    pub(crate) fault: String,
    /// The affected nodes and hosts.
    pub(crate) targets: Vec<String>,
    /// How long the fault has been active.
    pub(crate) for_ms: u64,
    /// The time until the fault is healed automatically, if it has a deadline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ends_in_ms: Option<u64>,
    /// The fault's effect so far, or `None` if it was not measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) effect: Option<Effect>,
}

impl Cluster {
    /// Chooses the hosts and links that a fault would hit now.
    ///
    /// # Errors
    ///
    /// `Exit::Unsupported` if the hosts do not support the fault, and `Exit::Inconclusive` if no
    /// suitable node exists at this moment. It also fails if the cluster must keep its majority,
    /// and the fault would take that away.
    pub(crate) fn aim(&mut self, fault: &Fault) -> Result<Aim, Failure> {
        self.hosts.get().check(fault)?;
        let aim = self.choose_targets(fault)?;
        if !self.keeps_majority {
            return Ok(aim);
        }
        fault.check(&self.layout).map_err(|why| Exit::Usage.with_message(why))?;
        if !conditions::can_leave_majority(fault, &self.layout) {
            return Err(Exit::Usage.with_message(takes_majority(fault)));
        }
        self.monitor.clone().await_for(MAJORITY_WAIT, || {
            let aim = self.choose_targets(fault)?;
            Ok(self.check_majority_without(fault, &aim)?.map(|()| aim))
        })
    }

    fn choose_targets(&mut self, fault: &Fault) -> Result<Aim, Failure> {
        let leader = match fault {
            _ if fault.needs_leader() => Some(self.leader()?),
            Fault::Partition(Shape::Bridge(order)) if order.is_empty() => self.leader_now(),
            _ => None,
        };
        let aim = fault.aim(&self.layout, leader, &mut self.random);
        let aim = aim.map_err(|why| Exit::Usage.with_message(why))?;
        if let Change::Processes(fault, hosts) = &aim.change {
            self.stopped_by(*fault, hosts).iter().try_for_each(|at| self.check_unaffected(*at))?;
        }
        Ok(aim)
    }

    /// Returns the hosts whose processes may be stopped while `fault` is applied to `hosts`: all
    /// nodes for `recover`, and otherwise just `hosts`.
    fn stopped_by(&self, fault: ProcessFault, hosts: &[usize]) -> Vec<usize> {
        if fault == ProcessFault::Recover { (0..self.layout.nodes).collect() } else { hosts.into() }
    }

    /// Checks that the currently healthy voters would still form a majority if `fault`, aimed at
    /// `aim`, were added to the active faults. The inner error says why they would not, and is
    /// worth a retry. The outer error is final: the status cannot be read, or there is a new voter.
    fn check_majority_without(
        &self,
        fault: &Fault,
        aim: &Aim,
    ) -> Result<Result<(), Failure>, Failure> {
        let overview = self.monitor.overview_with_lag()?;
        let voters = Vec::from_iter(overview.rows.iter().filter(|row| row.is_voter()));
        let known = &self.layout.names[..self.layout.voters];
        if let Some(new) = voters.iter().find(|row| !known.iter().any(|name| name == row.name())) {
            let why = format!("{} has become a voter since chaos began: start again", new.name());
            return Err(Exit::Inconclusive.with_message(why));
        }
        let mut causes = Vec::from_iter(
            self.active
                .iter()
                .map(|active| format!("fault {} is active ({})", active.id, active.fault)),
        );
        let mut unfit = Vec::new();
        for (node, name) in self.layout.node_names().iter().enumerate() {
            let row = voters.iter().find(|row| row.name() == name);
            match row.map(|row| &row.problem) {
                Some(None) => continue,
                Some(Some(problem)) => causes.push(format!("{name}: {problem}")),
                None if node < self.layout.voters => causes.push(format!("{name} is no voter")),
                None => {}
            }
            unfit.push(node);
        }
        // A target such as `follower` is drawn again if it has chosen a voter that is unfit.
        let is_unfit = |node: &usize| *node < self.layout.voters && unfit.contains(node);
        if matches!(fault, Fault::Process(..))
            && *fault != aim.exact
            && aim.hosts.iter().all(is_unfit)
        {
            let why = format!("`{fault}` finds no node that is fit: {}", causes.join("; "));
            return Ok(Err(Exit::Inconclusive.with_message(why)));
        }
        let mut changes = self.changes();
        changes.extend([aim.change.clone(), Change::Processes(ProcessFault::Kill, unfit)]);
        if conditions::leave_majority(&self.layout, &changes) {
            return Ok(Ok(()));
        }
        let why = format!("{}; {}", takes_majority(&aim.exact), causes.join("; "));
        Ok(Err(Exit::Inconclusive.with_message(why)))
    }

    /// Injects a fault.
    ///
    /// # Errors
    ///
    /// As for [`Cluster::aim`], or a host fails to apply the fault. The fault is then rolled back,
    /// unless the message says that it stays active.
    pub(crate) fn inject(&mut self, fault: &Fault, until: Until) -> Result<Injected, Failure> {
        self.inject_as(fault, fault, until)
    }

    /// Injects `chosen`, but reports it under the name of `fault`. `chosen` is `fault` with the
    /// nodes that the user has confirmed, such as `pause n2` for `pause leader`.
    pub(crate) fn inject_as(
        &mut self,
        fault: &Fault,
        chosen: &Fault,
        until: Until,
    ) -> Result<Injected, Failure> {
        let Aim { exact, hosts, change } = self.aim(chosen)?;
        self.last_id += 1;
        let id = self.last_id;
        let mut active = ActiveFault {
            id,
            fault: fault.to_string(),
            targets: self.layout.names_of(&hosts),
            change,
            slowdown: fault.slowdown(),
            begun: Instant::now(),
            until: None,
        };
        // A deadline beyond the range of the clock means never.
        if let Until::Elapsed(time) = until {
            active.until = active.begun.checked_add(time);
        }
        let outcome = self.begin(&mut active, until);
        let outcome = outcome.and_then(|done| self.record_begin(&active).map(|()| done));
        let done = match outcome {
            Ok(done) => done,
            Err(failure) => return Err(self.roll_back(active, failure)),
        };
        let mut injected = Injected {
            id,
            fault: active.fault.clone(),
            targets: active.targets.clone(),
            cut: active.change.describe_cut(&self.layout),
            exact,
            begun: active.begun,
            over: None,
        };
        self.active.push(active);
        self.note_conditions(None);
        // A fault that leaves nothing to heal, such as a restart, is over at once.
        if !self.hosts.get().is_in_force(id) {
            injected.over = Some(self.end(id, done)?.effect);
        }
        Ok(injected)
    }

    /// Applies a new fault. Returns the effect of a leadership transfer, which the hosts do not
    /// measure, and an empty effect for any other fault.
    fn begin(&mut self, active: &mut ActiveFault, until: Until) -> Result<Effect, Failure> {
        match &active.change {
            Change::Transfer(to) => {
                let (leader, is_new) = self.transfer(*to)?;
                active.targets = vec![leader];
                return Ok(Effect { transferred: is_new.into(), ..Effect::default() });
            }
            Change::Processes(ProcessFault::SlowDisk(_), _) | Change::Links(..) => {}
            Change::Processes(fault, hosts) => {
                let stopping = self.stopped_by(*fault, hosts);
                self.note_conditions(Some(Change::Processes(ProcessFault::Kill, stopping)));
            }
        }
        let ActiveFault { id, fault, targets, change, .. } = &*active;
        self.hosts.get_mut().begin(&Order { id: *id, fault, targets, change, until })?;
        Ok(Effect::default())
    }

    /// Transfers leadership to node `to`, or with `None` to a node that the leader chooses. Returns
    /// the name of the resulting leader, and whether the leader has changed.
    fn transfer(&mut self, to: Option<usize>) -> Result<(String, bool), Failure> {
        let before = self.leader()?;
        let to = to.map(|node| self.layout.names[node].as_str());
        let leader = self.monitor.driver_for(TRANSFER_WAIT)?.transfer_leader(to);
        let leader = leader.map_err(|error| {
            Exit::Inconclusive.with_message(format!("leadership was not transferred: {error}"))
        })?;
        let name = self.monitor.overview()?.name_of(leader);
        let after = self.layout.find(&name).ok_or_else(|| {
            Exit::Inconclusive
                .with_message(format!("{name} leads, which is not a node of this cluster"))
        })?;
        Ok((name, after != before))
    }

    /// Returns the index of the leader, waiting up to `LEADER_WAIT` for an election.
    fn leader(&self) -> Result<usize, Failure> {
        let why = match self.monitor.runner() {
            Some(_) => "there is no leader: the command `leader` succeeds for no node",
            None => "there is no leader",
        };
        self.monitor.await_for(LEADER_WAIT, || {
            Ok(self.leader_now().ok_or_else(|| Exit::Inconclusive.with_message(why)))
        })
    }

    fn leader_now(&self) -> Option<usize> {
        self.layout.find(&self.monitor.leader()?.name)
    }

    /// Returns whether a process fault, such as a kill or a pause, currently affects this host.
    pub(crate) fn is_held(&self, host: usize) -> bool {
        self.check_unaffected(host).is_err()
    }

    fn check_unaffected(&self, host: usize) -> Result<(), Failure> {
        let holds = |active: &&ActiveFault| self.hosts.get().holds(active.id, host);
        let Some(holder) = self.active.iter().find(holds) else { return Ok(()) };
        Err(Exit::Inconclusive.with_message(format!(
            "{} is already affected by fault {}: {}",
            self.layout.names[host], holder.id, holder.fault
        )))
    }

    /// Returns what each active fault does to the processes and links, leaving out hosts that have
    /// already been restored.
    fn changes(&self) -> Vec<Change> {
        let in_force = |active: &ActiveFault| {
            let mut change = active.change.clone();
            if let Change::Processes(_, hosts) = &mut change {
                hosts.retain(|host| self.hosts.get().holds(active.id, *host));
            }
            change
        };
        self.active.iter().map(in_force).collect()
    }

    /// Records which hosts can reach each other, and updates the latency by which timeouts are
    /// extended. Call this whenever the active faults change. `coming` is a change that is about to
    /// be applied, and is counted as if it already were.
    fn note_conditions(&mut self, coming: Option<Change>) {
        let mut changes = self.changes();
        changes.extend(coming);
        self.connectivity.push(Connectivity::now(&self.layout, &changes));
        self.monitor.slowdown.set(self.active.iter().map(|active| active.slowdown).sum());
    }

    fn record_begin(&mut self, active: &ActiveFault) -> Result<(), Failure> {
        let links =
            if let Change::Links(_, links) = &active.change { Some(links.len()) } else { None };
        let line = Line {
            event: Event::Begin,
            id: active.id,
            fault: active.fault.clone(),
            targets: &active.targets,
            links,
            cut: active.change.describe_cut(&self.layout),
            backend: links.map(|_| self.backend()),
            effect: None,
        };
        self.record(active.begun, &line)
    }

    fn record(&mut self, at: Instant, line: &Line<'_>) -> Result<(), Failure> {
        let written = self.record.as_mut().map_or(Ok(()), |record| record.write(at, line));
        written
            .map_err(|error| Exit::Io.with_message(format!("cannot write faults.jsonl: {error}")))
    }

    /// Undoes a fault that has failed halfway. If that fails too, the fault stays active, so that
    /// it can be healed later.
    fn roll_back(&mut self, active: ActiveFault, mut failure: Failure) -> Failure {
        let id = active.id;
        if let Err(second) = self.hosts.get_mut().end(id) {
            self.active.push(ActiveFault { until: None, ..active });
            failure = failure.exit.with_message(format!(
                "{failure}; undoing it failed, too, so it stays active as fault {id}: {second}"
            ));
        }
        self.note_conditions(None);
        failure
    }

    /// Undoes one fault. If that fails, the fault stays active.
    pub(crate) fn heal(&mut self, id: u64) -> Result<Healed, Failure> {
        self.end(id, Effect::default())
    }

    /// Undoes fault `id` and records its end. The reported effect is the one that the hosts have
    /// measured, plus `done`.
    fn end(&mut self, id: u64, done: Effect) -> Result<Healed, Failure> {
        let at = self.active.iter().position(|active| active.id == id);
        let at = at.ok_or_else(|| Exit::Usage.with_message(format!("fault {id} is not active")))?;
        let effect = self.hosts.get_mut().end(id)?.with(&done);
        let ActiveFault { fault, targets, .. } = self.active.remove(at);
        self.note_conditions(None);
        let line = Line {
            event: Event::End,
            id,
            fault: fault.clone(),
            targets: &targets,
            links: None,
            cut: None,
            backend: None,
            effect: Some(effect),
        };
        self.record(Instant::now(), &line)?;
        Ok(Healed { id, fault, targets, effect })
    }

    /// Returns the ids of the active faults in the order in which to heal them. Network faults come
    /// first, so that a healed node can be reached. Within each group, the newest comes first.
    pub(crate) fn healing_order(&self) -> Vec<u64> {
        let mut faults = Vec::from_iter(self.active.iter().rev());
        faults.sort_by_key(|active| !matches!(active.change, Change::Links(..)));
        faults.iter().map(|active| active.id).collect()
    }

    /// Heals all active faults. If one cannot be healed, the others are still tried, and the first
    /// error is returned.
    pub(crate) fn heal_all(&mut self) -> Result<Vec<Healed>, Failure> {
        let outcomes: Vec<Result<Healed, Failure>> =
            self.healing_order().into_iter().map(|id| self.heal(id)).collect();
        outcomes.into_iter().collect()
    }

    /// Returns the active faults, the oldest first.
    pub(crate) fn faults(&self) -> Vec<FaultStatus> {
        let now = Instant::now();
        let describe = |active: &ActiveFault| FaultStatus {
            id: active.id,
            fault: active.fault.clone(),
            targets: active.targets.clone(),
            for_ms: ms(now - active.begun),
            ends_in_ms: active.until.map(|until| ms(until.saturating_duration_since(now))),
            effect: None,
        };
        self.active.iter().map(describe).collect()
    }

    /// Returns the active faults with their effects so far. This may query the firewall of every
    /// host.
    pub(crate) fn faults_with_effects(&mut self) -> Result<Vec<FaultStatus>, Failure> {
        let mut faults = self.faults();
        for fault in &mut faults {
            fault.effect = Some(self.hosts.get_mut().effect(fault.id)?);
        }
        Ok(faults)
    }

    /// Heals the faults whose deadline has passed.
    pub(super) fn heal_due(&mut self) -> Result<(), Failure> {
        let now = Instant::now();
        let mut due = Vec::new();
        for active in &mut self.active {
            // If healing fails, that is reported once, and the fault stays active until a command
            // heals it.
            if active.until.take_if(|until| *until <= now).is_some() {
                due.push(active.id);
            }
        }
        let outcomes = Vec::from_iter(due.into_iter().map(|id| self.heal(id).map(drop)));
        outcomes.into_iter().collect()
    }
}

/// Returns the message for a fault that is refused because the cluster must keep its majority.
pub(crate) fn takes_majority(fault: &Fault) -> String {
    format!("`{fault}` would leave clients without a majority, which needs --allow-outage")
}
