//! Starts, drives and kills the processes of the machines.

use data::{FakeDisk, OpenError, Options, Store, StoreError};
use node::{Event as NodeEvent, ImageError, Node, NodeConfig, NodeError, TooOld};
use raft::Incarnation;
use wire::RefusedReason;

use crate::faults::effects::Effect;
use crate::machine::Host;
use crate::machine::disk::Process;
use crate::machine::environment::{Simulated, Source, TurnKind};
use crate::machine::outgoing::Outgoing;
use crate::report::failure::{FailureKind, broken};
use crate::report::trace::tell;
use crate::world::World;
use crate::world::event::{Death, Event};

/// The downtime of a node that gets another program.
const RESTART_US: u64 = 100_000;
/// The duration of a turn after which work is left.
const TURN_US: u64 = 500;

impl World {
    pub(crate) fn start(&mut self, node: usize) {
        if self.hosts[node].is_lost {
            return;
        }
        // Clients that were connected before a power cut learn only now that their connections are gone.
        self.reset_connections_of(node);
        let (now_us, ticks) = (self.now_us, self.plan.ticks.clone());
        let host = &mut self.hosts[node];
        host.incarnation += 1;
        host.has_no_power = false;
        if self.plan.sabotage && node == 0 {
            let now = host.disk.fork();
            host.backup.replace(now).into_iter().for_each(|backup| host.disk.restore(backup));
        }
        host.clock.start(now_us, ticks.tick_us);
        (host.paused_until_us, host.planned_death, host.tick_postponed) = (0, None, false);
        (host.syncing, host.overtaken, host.inputs, host.waits_for_room) = (false, false, 0, false);
        (host.after_sync, host.turn_at_us) = (None, None);
        host.disk.hold_syncs(host.disk_plan.takes_time());
        if let Some(steps) = host.crash_loop.0.pop_front() {
            host.disk.stop_after(steps);
            host.planned_death = Some((Death::Power, host.crash_loop.1));
        }
        let options = Options { max_log_bytes: Some(self.plan.segments_for), ..Options::default() };
        if host.damage.is_some() {
            host.former_disks.push((host.identity.node, host.disk.copy()));
        }
        let (store, recovered) = match Store::open(host.disk.clone(), &host.identity, options) {
            Ok(opened) => opened,
            Err(error) => return self.recovery_failed(node, &NodeError::Snapshot(error)),
        };
        if host.damage.is_some() {
            host.disk.recovered_from_damage(&recovered);
        }
        host.disk.recovered(host.identity.node, &recovered);
        let config = NodeConfig {
            identity: host.identity.clone(),
            incarnation: Incarnation(host.incarnation),
            seed: host.rng.u64(..),
            client_addr: host.address.for_clients(),
            peer_addr: host.address.for_peers(),
            http_addr: String::new(),
            version: "sim".into(),
            level_max: host.program,
            election_ticks: ticks.election_ticks,
            heartbeat_ticks: ticks.heartbeat_ticks,
            tick_us: ticks.tick_us,
            max_data_bytes: self.plan.max_data_bytes[node],
            max_log_bytes: self.plan.max_log_bytes,
            first_admin: None,
            max_log_entries: self.plan.max_log_entries,
            bounds: self.plan.workload.bounds,
        };
        let started = match Node::new(config, recovered, store, host.clock.micros(now_us)) {
            Ok(started) => started,
            Err(error) => return self.recovery_failed(node, &error),
        };
        host.process = Some(started);
        let (id, incarnation) = (host.identity.node, host.incarnation);
        self.checker_of(node).restarted(id);
        tell!(self, "n{} starts, incarnation {incarnation}", node + 1);
        self.turn(node, TurnKind::Start);
        self.next_tick(node, incarnation);
        self.start_links(node);
        if self.hosts[node].seed.is_some() {
            self.after(1_000, Event::GreetSeed { node, incarnation });
        }
        if self.rests_paused(node) {
            self.pause(node, u64::MAX / 2);
        }
    }

    /// A start has failed. That is allowed if the disk was told to fail, or is full; the start is repeated.
    fn recovery_failed(&mut self, node: usize, error: &NodeError) {
        if let Some(error) = too_old(error) {
            self.is_too_old(node, error);
            self.crash_disk(node, Death::Process);
            let incarnation = self.hosts[node].incarnation;
            return self.after(RESTART_US, Event::Restart { node, incarnation });
        }
        let host = &mut self.hosts[node];
        let (effect, death, down_us) = match (cause(error), host.planned_death) {
            (Cause::Stopped, Some((death, down_us))) => (Effect::RecoveryInterrupted, death, down_us),
            (Cause::Full, _) if host.is_full => (Effect::RecoveryDiskFull, Death::Process, 300_000),
            _ => broken(FailureKind::Safety, "a node restarts with its disk", format!("n{}: {error}", node + 1)),
        };
        self.report.effects[effect] += 1;
        self.crash_disk(node, death);
        let host = &mut self.hosts[node];
        host.has_no_power = death == Death::Power;
        let incarnation = host.incarnation;
        self.after(down_us, Event::Restart { node, incarnation });
    }

    fn crash_disk(&mut self, node: usize, death: Death) {
        let garbles = death == Death::Power && self.may_garble(node);
        let host = &mut self.hosts[node];
        match death {
            Death::Process => host.disk.crash(FakeDisk::kill),
            Death::Power => {
                let lost_before = host.disk.lost_sectors();
                let seed = host.disk_rng.u64(..);
                host.disk.crash(|disk| match garbles {
                    true => self.report.effects[Effect::GarbledSector] += u64::from(disk.crash_garbling(seed)),
                    false => disk.crash(seed),
                });
                self.report.effects[Effect::LostSector] += host.disk.lost_sectors() - lost_before;
            }
        }
    }

    /// Ends a process and restarts it after `down_us`; `None`: the caller restarts it.
    pub(crate) fn kill(&mut self, node: usize, death: Death, down_us: Option<u64>) {
        let was_up = self.hosts[node].process.take().is_some();
        if !was_up && (death == Death::Process || self.hosts[node].has_no_power) {
            return;
        }
        // A power cut matters even if the process has ended before: its last writes may still be unsynced in the page cache.
        self.crash_disk(node, death);
        self.report.effects[if death == Death::Power { Effect::PowerLost } else { Effect::Killed }] += 1;
        let host = &mut self.hosts[node];
        host.has_no_power = death == Death::Power;
        host.inbox.clear();
        host.after_sync = None;
        let incarnation = host.incarnation;
        self.trace.is(self.now_us, node, format!("n{} is down{}", node + 1, if death == Death::Power { ", and its machine" } else { "" }));
        if death == Death::Process {
            self.reset_connections_of(node);
        }
        if was_up {
            self.report.kills += 1;
            if let Some(down_us) = down_us {
                self.after(down_us, Event::Restart { node, incarnation });
            }
        }
        self.close_connections(node, death);
    }

    /// A process has got SIGTERM. As in the server, it hands over between its turns, finishes its work, and seals its log.
    pub(crate) fn stop(&mut self, node: usize, incarnation: u64, down_us: u64) {
        let is_paused = self.is_paused(node);
        let host = &mut self.hosts[node];
        let Some(running) = host.process.as_mut().filter(|_| host.incarnation == incarnation && !self.calm) else { return };
        if is_paused || host.syncing || running.hand_over() || running.has_work() {
            self.turn(node, TurnKind::Timer);
            return self.after(TURN_US, Event::Stop { node, incarnation, down_us });
        }
        self.report.effects[Effect::Stopped] += 1;
        match running.seal() {
            Ok(()) => self.kill(node, Death::Process, Some(down_us)),
            Err(error) => self.die_of(node, &error),
        }
    }

    // Time.

    /// Pauses a process; events for it wait.
    pub(crate) fn pause(&mut self, node: usize, until_us: u64) {
        let host = &mut self.hosts[node];
        host.paused_until_us = host.paused_until_us.max(until_us);
        tell!(self, "n{} is paused", node + 1);
        let host = &self.hosts[node];
        let (incarnation, for_us) = (host.incarnation, host.paused_until_us - self.now_us);
        self.after(for_us, Event::Wake { node, incarnation });
    }

    pub(crate) fn is_paused(&self, node: usize) -> bool {
        self.hosts[node].paused_until_us > self.now_us
    }

    /// Returns the event, or `None` if the node is paused: then the event is kept until the end of the pause.
    pub(crate) fn unless_paused(&mut self, node: usize, event: Event) -> Option<Event> {
        if !self.is_paused(node) {
            return Some(event);
        }
        self.hosts[node].inbox.push(event);
        None
    }

    /// Ends a pause. As in the real loop, peers are read before ticks are counted, so no election starts while a heartbeat of the leader
    /// is unread. Clients are read afterwards.
    pub(crate) fn wake(&mut self, node: usize, incarnation: u64) {
        if self.hosts[node].incarnation != incarnation || self.hosts[node].process.is_none() || self.is_paused(node) {
            return; // the pause was extended: another event will end it
        }
        self.sync_returned(node);
        if self.is_paused(node) || self.hosts[node].process.is_none() {
            return; // the next save has begun, or the process has ended
        }
        let (of_clients, of_peers): (Vec<_>, Vec<_>) = self.hosts[node].inbox.drain(..).partition(|event| matches!(event, Event::Wire(_)));
        self.take_in_one_turn(node, of_peers);
        if !of_clients.is_empty() {
            self.take_in_one_turn(node, of_clients);
        }
        self.serve_links(node);
        if std::mem::take(&mut self.hosts[node].tick_postponed) {
            self.next_tick(node, incarnation);
        }
    }

    fn take_in_one_turn(&mut self, node: usize, events: Vec<Event>) {
        self.waking = Some(node);
        events.into_iter().for_each(|event| self.handle(event));
        self.waking = None;
        self.turn(node, TurnKind::Timer);
    }

    pub(crate) fn tick(&mut self, node: usize, incarnation: u64) {
        if self.hosts[node].incarnation != incarnation || self.hosts[node].process.is_none() {
            return;
        }
        if self.is_paused(node) {
            self.hosts[node].tick_postponed = true;
            return;
        }
        self.turn(node, TurnKind::Timer);
        self.check_repaired(node);
        self.serve_links(node);
        self.next_tick(node, incarnation);
    }

    fn next_tick(&mut self, node: usize, incarnation: u64) {
        let host = &mut self.hosts[node];
        if host.incarnation != incarnation {
            return;
        }
        let (late_until_us, late_us) = host.late;
        let late_us = if self.now_us < late_until_us { late_us } else { self.plan.clocks[node].late_us };
        let late_us = if late_us > 0 { host.rng.u64(0..=late_us) } else { 0 };
        self.report.effects[Effect::LateTick] += u64::from(late_us > 0);
        let delay_us = host.clock.until_tick_us(self.now_us) + late_us;
        self.after(delay_us, Event::Tick { node, incarnation });
    }

    // Turns.

    /// Passes an input to a running node, and drives the node now or with a later input: a turn of the real loop reads all that has arrived.
    pub(crate) fn pass_input(&mut self, node: usize, source: Source, input: impl FnOnce(&mut Process)) {
        let host = &mut self.hosts[node];
        let is_due = self.waking != Some(node) && host.paused_until_us <= self.now_us && host.rng.u32(0..3) > 0;
        let Some(running) = &mut host.process else { return };
        if is_due && (source == Source::Peer || running.gather_us().is_none()) {
            return self.with_node(node, source, input);
        }
        input(running);
        host.inputs += 1;
        if is_due {
            let (wait_us, incarnation) = (running.gather_us().unwrap_or(0), host.incarnation);
            self.report.effects[Effect::Gathered] += u64::from(wait_us > 0);
            self.after(wait_us, Event::TurnDue { node, incarnation });
        }
    }

    /// Runs a turn of a node with this input.
    pub(crate) fn with_node(&mut self, node: usize, source: Source, input: impl FnOnce(&mut Process)) {
        let mut input = Some(input);
        self.turn(node, TurnKind::Input(source, &mut |process| input.take().into_iter().for_each(|input| input(process))));
    }

    /// The node has asked for a turn at this time.
    pub(crate) fn turn_due(&mut self, node: usize, incarnation: u64) {
        let host = &mut self.hosts[node];
        if host.incarnation == incarnation {
            host.turn_at_us.take_if(|at_us| *at_us <= self.now_us);
            self.turn(node, TurnKind::Timer);
        }
    }

    /// Runs a turn of a node, checks the node, and sends its messages.
    fn turn(&mut self, node: usize, kind: TurnKind<'_>) {
        let now_us = self.now_us;
        let host = &mut self.hosts[node];
        let Host { identity, is_former, process, disk, clock, waits_for_room, planned_death, .. } = host;
        let Some(running) = process else { return };
        if let Some((steps, down_us)) =
            self.triggers.in_install.pop_if(|_| planned_death.is_none() && running.store().incoming_len().is_some())
        {
            *planned_death = Some((Death::Power, down_us));
            disk.stop_behind_rename(steps);
        }
        if host.paused_until_us > now_us {
            // The process has begun to wait for its disk at this same instant.
            if let TurnKind::Input(_, input) = kind {
                host.inputs += 1;
                input(running);
            }
            return;
        }
        let (checker, ledger) = match &mut self.former {
            Some(former) if *is_former => (&mut former.checker, &mut former.ledger),
            _ => (&mut self.checker, &mut self.clerks.ledger),
        };
        let had_inputs = std::mem::take(&mut host.inputs) > 0;
        self.report.batches += u64::from(had_inputs);
        let applied_before = ledger.last_index();
        let outgoing = Outgoing::new(identity.node, disk, ledger, &mut self.sent);
        let (network, report) = (&mut self.network, &mut self.report);
        let has_input = had_inputs || matches!(kind, TurnKind::Input(..));
        let mut environment = Simulated {
            node,
            process: running,
            kind,
            now_us,
            clock,
            disk,
            network,
            outgoing,
            checker,
            report,
            waits_for_room,
            truncations: 0,
            is_unchecked: has_input,
        };
        let driven = environment.run();
        let Simulated { outgoing, truncations, .. } = environment;
        let sent = outgoing.finish();
        let turn_at_us = running.next_turn_us().map(|due_us| clock.true_us(due_us).max(now_us + TURN_US));
        let holds_less = disk.take_holds_less();
        self.report.truncations += truncations;
        self.report.leader_changes = self.checker.leader_changes;
        host.overtaken |= truncations > 0 && host.syncing;
        let events = running.take_events();
        let newest = running.store().snapshot().map(|newest| newest.meta.last);
        if holds_less {
            self.check_acknowledged(node);
        }
        for lease in std::mem::take(&mut self.clerks.ledger.timed_out) {
            self.check_timed_out(lease);
        }
        if self.clerks.ledger.last_index() != applied_before {
            self.check_caches();
        }
        let host = &mut self.hosts[node];
        if newest.is_some() && host.newest_snapshot != newest {
            host.newest_snapshot = newest;
            self.report.snapshots += 1;
        }
        if let Some(at_us) = turn_at_us.filter(|at_us| host.turn_at_us.is_none_or(|planned_us| *at_us < planned_us)) {
            host.turn_at_us = Some(at_us);
            let incarnation = host.incarnation;
            self.after(at_us - now_us, Event::TurnDue { node, incarnation });
        }
        for event in events {
            match event {
                NodeEvent::Installed { .. } => self.report.installs += 1,
                NodeEvent::Disk(data::Notice::Repaired) => self.report.effects[Effect::Repaired] += 1,
                NodeEvent::Formed => self.formed = true,
                NodeEvent::Refused { node: peer, refused } => {
                    let Some(peer) = self.place_of(node, peer) else { continue };
                    if refused.reason == RefusedReason::OldCopy {
                        self.after(0, Event::GreetAgain { node, peer });
                        continue;
                    }
                    self.check_refused(node, peer, &refused.message);
                    // Between two turns, as all other actions of links.
                    self.after(0, Event::ClosePeer { node, peer });
                }
                _ => {}
            }
        }
        if let Some(running) = &self.hosts[node].process {
            self.trace.look(now_us, node, running);
        }
        if sent.before.asks || sent.behind.as_ref().is_some_and(|behind| behind.asks) {
            self.fire_read_triggers(node);
        }
        self.carry(node, sent.before);
        let host = &mut self.hosts[node];
        if driven.is_ok() && host.disk.sync_is_held() && !host.syncing {
            self.sync_begins(node);
            if truncations > 0 {
                self.fire_truncation_triggers(node);
            }
        }
        let behind = sent.behind.unwrap_or_default();
        let host = &mut self.hosts[node];
        if host.syncing && !host.disk_plan.background_sync {
            host.after_sync.get_or_insert(behind);
        } else {
            self.carry(node, behind);
        }
        if let Err(error) = driven {
            self.die_of(node, &error);
        }
    }

    /// Draws the duration of a sync, and schedules its end.
    fn sync_begins(&mut self, node: usize) {
        let host = &mut self.hosts[node];
        host.syncing = true;
        host.sync_number += 1;
        let (incarnation, number) = (host.incarnation, host.sync_number);
        let took_us = match &mut host.slow_syncs {
            (0, _) => host.disk_plan.sync_us(&mut host.disk_rng),
            (left, slow_us) => {
                *left -= 1;
                *slow_us
            }
        };
        let background_sync = host.disk_plan.background_sync;
        self.after(took_us, Event::SyncDone { node, incarnation, number, took_us });
        self.fire_sync_triggers(node, took_us);
        if background_sync {
            return;
        }
        // The process handles no event until the sync has returned and the messages that waited for it are sent.
        tell!(self, "n{} waits {took_us} us until it has synced", node + 1);
        let host = &mut self.hosts[node];
        host.paused_until_us = host.paused_until_us.max(self.now_us + took_us + 1);
        let for_us = host.paused_until_us - self.now_us;
        self.after(for_us, Event::Wake { node, incarnation });
    }

    pub(crate) fn sync_done(&mut self, node: usize, incarnation: u64, number: u64, took_us: u64) {
        let host = &mut self.hosts[node];
        if host.incarnation != incarnation || !host.syncing || host.sync_number != number {
            return;
        }
        tell!(self, "n{} has synced, after {took_us} us", node + 1);
        let host = &mut self.hosts[node];
        host.syncing = false;
        self.report.overtaken_saves += u64::from(std::mem::take(&mut host.overtaken));
        let is_slow = took_us > self.plan.ticks.election_us();
        self.report.slow_syncs += u64::from(is_slow);
        self.report.effects[Effect::SlowSync] += u64::from(is_slow);
        host.disk.set_sync_us(took_us);
        host.disk.finish_sync();
        if host.after_sync.is_none() {
            self.turn(node, TurnKind::Timer);
            self.hosts[node].disk.set_sync_us(0);
        } else if host.paused_until_us <= self.now_us + 1 {
            self.sync_returned(node);
        }
        // Otherwise the process is paused as well, and continues at the end of the pause.
    }

    /// A process that has waited for its disk continues at the same point, before it reads new events or counts the ticks that have passed.
    fn sync_returned(&mut self, node: usize) {
        let host = &mut self.hosts[node];
        let Some(behind) = host.after_sync.take_if(|_| !host.syncing) else { return };
        let paused_until_us = std::mem::take(&mut host.paused_until_us);
        self.carry(node, behind);
        self.turn(node, TurnKind::AfterSync);
        let host = &mut self.hosts[node];
        host.disk.set_sync_us(0);
        host.paused_until_us = host.paused_until_us.max(paused_until_us);
    }

    /// A disk that was told to stop or to fail ends its process in the middle of its work; messages that were sent before are still delivered.
    /// A node also stops if its program is too old. It must not stop for any other reason, and least of all because its disk is full.
    fn die_of(&mut self, node: usize, error: &NodeError) {
        if let Some(error) = too_old(error) {
            self.is_too_old(node, error);
            return self.kill(node, Death::Process, Some(RESTART_US));
        }
        let host = &self.hosts[node];
        let (death, down_us) = match (cause(error), host.planned_death) {
            (Cause::Stopped, Some(planned)) => planned,
            (Cause::SyncError, _) => {
                self.report.effects[Effect::SyncError] += 1;
                (Death::Process, host.error_down_us)
            }
            (Cause::WriteError, _) => {
                self.report.effects[Effect::WriteError] += 1;
                (Death::Process, host.error_down_us)
            }
            _ if host.damage.is_some() && error.needs_restart() => (Death::Process, 100 * TURN_US),
            _ => broken(FailureKind::Safety, "a node stops only when its disk fails", format!("n{}: {error}", node + 1)),
        };
        self.kill(node, death, Some(down_us));
    }
}

/// The error that names the version that must be installed.
pub(crate) fn too_old(error: &NodeError) -> Option<&TooOld> {
    match error {
        NodeError::TooOld(error) | NodeError::Image { error: ImageError::TooOld(error), .. } => Some(error),
        _ => None,
    }
}

/// Why a node stopped.
enum Cause {
    Stopped,
    SyncError,
    WriteError,
    Full,
    /// No fault of the disk explains it.
    Other,
}

fn cause(error: &NodeError) -> Cause {
    let source = match error {
        NodeError::Store(StoreError::Io { source, .. }) | NodeError::Snapshot(OpenError::Io { source, .. }) => source,
        _ => return Cause::Other,
    };
    match data::FakeError::of(source) {
        Some(data::FakeError::Stopped) => Cause::Stopped,
        Some(data::FakeError::Sync) => Cause::SyncError,
        Some(data::FakeError::Write) => Cause::WriteError,
        None if source.kind() == std::io::ErrorKind::StorageFull => Cause::Full,
        None => Cause::Other,
    }
}
