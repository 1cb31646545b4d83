//! Starts, drives and kills the processes of the machines.

use std::collections::BTreeSet;

use data::{Disk, DiskCall, FakeDisk, OpenError, Options, StoreError};
use node::names::Names;
use node::{
    Event as NodeEvent, Node, NodeConfig, NodeError, SnapshotContentError, StopStatus, Stored,
    TooOld,
};
use raft::Incarnation;
use wire::RefusedReason;

use crate::checks::{outcomes, promises};
use crate::clients::{caches, connections};
use crate::faults::effects::Effect;
use crate::faults::inject::InstallTrigger;
use crate::faults::{damage, inject, lost_majority, recovery};
use crate::machine::disk::Process;
use crate::machine::environment::{Simulated, Source, TurnKind};
use crate::machine::outgoing::Outgoing;
use crate::machine::{Host, PlannedDeath, programs};
use crate::network::{links, peers};
use crate::report::failure::{FailureKind, fail_run, must};
use crate::report::trace::record;
use crate::world::World;
use crate::world::event::{Death, Event};

/// The downtime of a node whose server version is too old and is replaced.
const RESTART_US: u64 = 100_000;
/// The downtime of a node whose start has failed on a full disk.
const DISK_FULL_RESTART_US: u64 = 300_000;
/// The downtime of a node that restarts itself to repair damage.
const DAMAGE_RESTART_US: u64 = 50_000;
/// A virtual time that no run reaches, but to which delays can still be added.
pub(crate) const NEVER_US: u64 = u64::MAX / 2;
/// The shortest time until a node with unfinished work gets its next event loop turn.
const TURN_US: u64 = 500;
/// The simulated processor speed: the units of `node::work` that a node does per microsecond.
const WORK_PER_US: usize = 1_000;
/// The least time that a request to a disk takes, if the disk takes time at all.
const REQUEST_US_MIN: u64 = 50;

/// Starts a process on a machine, unless the machine is lost.
pub(crate) fn start(world: &mut World, node: usize) {
    if world.hosts[node].is_lost {
        return;
    }
    // Clients that were connected before a power cut learn only now that their connections are
    // gone.
    connections::reset_connections_of(world, node);
    let now_us = world.now_us;
    let ticks = world.plan.ticks.clone();
    let host = &mut world.hosts[node];
    host.incarnation += 1;
    host.has_no_power = false;
    if world.plan.sabotage && node == 0 {
        let now = host.disk.fork();
        if let Some(backup) = host.backup.replace(now) {
            host.disk.restore(backup);
        }
    }
    host.names = Names::default();
    host.clock.start(now_us, ticks.tick_us);
    host.paused_until_us = 0;
    host.planned_death = None;
    host.tick_postponed = false;
    host.has_request = false;
    host.overtaken = false;
    host.inputs = 0;
    host.delayed = None;
    host.turn_at_us = None;
    host.disk.hold_requests(false); // a start waits for its disk
    if let Some(steps) = host.crash_loop.steps.pop_front() {
        host.disk.stop_after(steps);
        host.planned_death =
            Some(PlannedDeath { death: Death::Power, down_us: host.crash_loop.down_us });
    }
    let options = Options {
        max_log_bytes: Some(world.plan.segments_for),
        replay_bytes: node::limits::replay_bytes(world.plan.memory_bytes[node]),
        ..Options::default()
    };
    if host.damage.is_some() {
        host.former_disks.push((host.identity.node, host.disk.copy()));
    }
    let stored = match Stored::open(host.disk.clone(), &host.identity, options, host.program) {
        Ok(stored) => stored,
        Err(error) => return recovery_failed(world, node, &NodeError::Snapshot(error)),
    };
    if host.damage.is_some() {
        let promised = data::Promised::read(&mut host.disk.fork(), &host.identity);
        let has_cut = promised.is_ok_and(|promised| promised.integrity.cut.is_some());
        host.disk.recovered_from_damage(stored.recovered(), has_cut);
    }
    host.disk.recovered(host.identity.node, stored.recovered());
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
        avoids_leading: world.plan.avoids_leading[node],
        max_data_bytes: world.plan.max_data_bytes[node],
        memory_bytes: world.plan.memory_bytes[node],
        disk_bytes: world.plan.disk_bytes[node],
        max_log_bytes: world.plan.max_log_bytes,
        first_admin: None,
        max_log_entries: world.plan.max_log_entries,
        bounds: world.plan.workload.bounds,
    };
    let started = match Node::new(config, stored, host.clock.micros(now_us)) {
        Ok(started) => started,
        Err(error) => return recovery_failed(world, node, &error),
    };
    host.process = Some(started);
    let id = host.identity.node;
    let incarnation = host.incarnation;
    lost_majority::checker_of(world, node).restarted(id);
    record!(world, "n{} starts, incarnation {incarnation}", node + 1);
    turn(world, node, TurnKind::Start);
    next_tick(world, node, incarnation);
    links::start_links(world, node);
    if world.hosts[node].bootstrap_address.is_some() {
        let busy_us = world.hosts[node].paused_until_us.saturating_sub(now_us);
        world.after(busy_us + 1_000, Event::GreetBootstrapAddress { node, incarnation });
    }
    if recovery::starts_paused(world, node) {
        pause(world, node, NEVER_US);
    }
}

/// Handles a failed start by scheduling another. Fails the run unless an injected fault or a too
/// old version explains the error.
fn recovery_failed(world: &mut World, node: usize, error: &NodeError) {
    if let Some(error) = too_old(error) {
        programs::is_too_old(world, node, error);
        crash_disk(world, node, Death::Process);
        let incarnation = world.hosts[node].incarnation;
        return world.after(RESTART_US, Event::Restart { node, incarnation });
    }
    let host = &mut world.hosts[node];
    let (effect, death, down_us) = match (cause(error), host.planned_death) {
        (Cause::Stopped, Some(PlannedDeath { death, down_us })) => {
            (Effect::RecoveryInterrupted, death, down_us)
        }
        (Cause::Full, _) if host.is_full => {
            (Effect::RecoveryDiskFull, Death::Process, DISK_FULL_RESTART_US)
        }
        _ => fail_run(
            FailureKind::Safety,
            "a node must be able to restart",
            format!("n{}: {error}", node + 1),
        ),
    };
    world.report.effects[effect] += 1;
    crash_disk(world, node, death);
    let host = &mut world.hosts[node];
    host.has_no_power = death == Death::Power;
    let incarnation = host.incarnation;
    world.after(down_us, Event::Restart { node, incarnation });
}

fn crash_disk(world: &mut World, node: usize, death: Death) {
    let garbles = death == Death::Power && damage::may_garble(world, node);
    let host = &mut world.hosts[node];
    match death {
        Death::Process => host.disk.crash(FakeDisk::kill),
        Death::Power => {
            let lost_before = host.disk.lost_sectors();
            let seed = host.disk_rng.u64(..);
            host.disk.crash(|disk| match garbles {
                true => {
                    world.report.effects[Effect::GarbledSector] +=
                        u64::from(disk.crash_garbling(seed))
                }
                false => disk.crash(seed),
            });
            world.report.effects[Effect::LostSector] += host.disk.lost_sectors() - lost_before;
        }
    }
}

/// Ends a process, and restarts it after `down_us`. With `None`, the restart is left to the caller.
pub(crate) fn kill(world: &mut World, node: usize, death: Death, down_us: Option<u64>) {
    let was_up = world.hosts[node].process.take().is_some();
    if !was_up && (death == Death::Process || world.hosts[node].has_no_power) {
        return;
    }
    // A power cut matters even if the process has ended before: its last writes may still be
    // unsynced in the page cache.
    crash_disk(world, node, death);
    world.report.effects[if death == Death::Power { Effect::PowerLost } else { Effect::Killed }] +=
        1;
    let host = &mut world.hosts[node];
    host.has_no_power = death == Death::Power;
    host.inbox.clear();
    host.delayed = None;
    let incarnation = host.incarnation;
    world.trace.record_state(
        world.now_us,
        node,
        format!(
            "n{} is down{}",
            node + 1,
            if death == Death::Power { " with its machine" } else { "" }
        ),
    );
    if death == Death::Process {
        connections::reset_connections_of(world, node);
    }
    if was_up {
        world.report.kills += 1;
        if let Some(down_us) = down_us {
            world.after(down_us, Event::Restart { node, incarnation });
        }
    }
    links::close_connections(world, node, death);
}

/// Shuts a process down gracefully, as on SIGTERM. As in the server, the node first hands over
/// leadership, answers its writes, and ends its log with an empty batch which proves that the rest
/// was synced.
pub(crate) fn stop(world: &mut World, node: usize, incarnation: u64, down_us: u64) {
    let is_paused = is_paused(world, node);
    let host = &mut world.hosts[node];
    let Some(running) =
        host.process.as_mut().filter(|_| host.incarnation == incarnation && !world.calm)
    else {
        return;
    };
    let is_over = !is_paused
        && match running.advance_stop(BTreeSet::new(), false) {
            StopStatus::Repairing
            | StopStatus::RepairStalled
            | StopStatus::HandingOver
            | StopStatus::Draining
            | StopStatus::AwaitingPeers => false,
            StopStatus::Drained | StopStatus::TimedOut => {
                running.abandon_writes();
                !running.has_work()
            }
        };
    if !is_over {
        turn(world, node, TurnKind::Timer);
        return world.after(TURN_US, Event::Stop { node, incarnation, down_us });
    }
    world.report.effects[Effect::Stopped] += 1;
    match running.seal() {
        Ok(()) => kill(world, node, Death::Process, Some(down_us)),
        Err(error) => exit_with_error(world, node, &error),
    }
}

// Time.

/// Pauses a process; events for it wait.
pub(crate) fn pause(world: &mut World, node: usize, until_us: u64) {
    let host = &mut world.hosts[node];
    host.paused_until_us = host.paused_until_us.max(until_us);
    record!(world, "n{} is paused", node + 1);
    let host = &world.hosts[node];
    let incarnation = host.incarnation;
    let for_us = host.paused_until_us - world.now_us;
    world.after(for_us, Event::Wake { node, incarnation });
}

pub(crate) fn is_paused(world: &World, node: usize) -> bool {
    world.hosts[node].paused_until_us > world.now_us
}

/// Returns the event, or `None` if the node is paused: then the event is kept until the end of the
/// pause.
pub(crate) fn unless_paused(world: &mut World, node: usize, event: Event) -> Option<Event> {
    if !is_paused(world, node) {
        return Some(event);
    }
    world.hosts[node].inbox.push(event);
    None
}

/// Ends a pause. As in the real loop, peers are read before ticks are counted, so no election
/// starts while a heartbeat of the leader is unread. Clients are read afterwards.
pub(crate) fn wake(world: &mut World, node: usize, incarnation: u64) {
    if world.hosts[node].incarnation != incarnation
        || world.hosts[node].process.is_none()
        || is_paused(world, node)
    {
        return; // the pause was extended: another event will end it
    }
    let is_away = |world: &World| is_paused(world, node) || world.hosts[node].process.is_none();
    if let Some(delayed) = world.hosts[node].delayed.take() {
        peers::send_all(world, node, delayed);
    }
    if !is_away(world) && world.hosts[node].clients_are_next {
        read_inbox(world, node, Source::Client);
    }
    if is_away(world) {
        return; // it is busy again, or has ended
    }
    read_inbox(world, node, Source::Peer);
    if !is_away(world) {
        read_inbox(world, node, Source::Client);
    }
    links::poll_links(world, node);
    if std::mem::take(&mut world.hosts[node].tick_postponed) {
        next_tick(world, node, incarnation);
    }
}

/// Handles the waiting events of peers or of clients in one turn. The two alternate as in the real
/// loop, also if each keeps the process busy.
fn read_inbox(world: &mut World, node: usize, source: Source) {
    let host = &mut world.hosts[node];
    let of_clients = source == Source::Client;
    host.clients_are_next = !of_clients;
    let events: Vec<Event> =
        host.inbox.extract_if(.., |event| matches!(event, Event::Wire(_)) == of_clients).collect();
    if of_clients && events.is_empty() {
        return;
    }
    world.waking = Some(node);
    if !of_clients {
        links::read_pings(world, node, world.now_us);
    }
    for event in events {
        world.handle(event);
    }
    world.waking = None;
    turn(world, node, if of_clients { TurnKind::Continued } else { TurnKind::Timer });
}

pub(crate) fn tick(world: &mut World, node: usize, incarnation: u64) {
    if world.hosts[node].incarnation != incarnation || world.hosts[node].process.is_none() {
        return;
    }
    if is_paused(world, node) {
        world.hosts[node].tick_postponed = true;
        return;
    }
    links::read_pings(world, node, 0);
    turn(world, node, TurnKind::Timer);
    damage::check_repaired(world, node);
    links::serve_links(world, node);
    next_tick(world, node, incarnation);
}

fn next_tick(world: &mut World, node: usize, incarnation: u64) {
    let host = &mut world.hosts[node];
    if host.incarnation != incarnation {
        return;
    }
    let late_us = if world.now_us < host.late.until_us {
        host.late.delay_us_max
    } else {
        world.plan.clocks[node].late_us
    };
    let late_us = if late_us > 0 { host.rng.u64(0..=late_us) } else { 0 };
    world.report.effects[Effect::LateTick] += u64::from(late_us > 0);
    let delay_us = host.clock.until_tick_us(world.now_us) + late_us;
    world.after(delay_us, Event::Tick { node, incarnation });
}

// Turns.

/// Passes an input to a running node. At random, the node's event loop runs now or only after
/// further inputs, because the real loop also handles all that has arrived at once.
pub(crate) fn pass_input(
    world: &mut World,
    node: usize,
    source: Source,
    input: impl FnOnce(&mut Process),
) {
    let host = &mut world.hosts[node];
    let is_due = world.waking != Some(node)
        && host.paused_until_us <= world.now_us
        && host.rng.u32(0..3) > 0;
    let Some(running) = &mut host.process else { return };
    if is_due && (source == Source::Peer || running.gather_us().is_none()) {
        return with_node(world, node, source, input);
    }
    input(running);
    host.inputs += 1;
    if is_due {
        let wait_us = running.gather_us().unwrap_or(0);
        let incarnation = host.incarnation;
        world.report.effects[Effect::Gathered] += u64::from(wait_us > 0);
        world.after(wait_us, Event::TurnDue { node, incarnation });
    }
}

/// Passes `input` to a node, and runs one iteration of its event loop.
pub(crate) fn with_node(
    world: &mut World,
    node: usize,
    source: Source,
    input: impl FnOnce(&mut Process),
) {
    let mut input = Some(input);
    turn(
        world,
        node,
        TurnKind::Input(source, &mut |process| {
            if let Some(input) = input.take() {
                input(process);
            }
        }),
    );
}

/// Runs the event loop iteration that a node has asked for, unless the node has restarted since.
pub(crate) fn turn_due(world: &mut World, node: usize, incarnation: u64) {
    let host = &mut world.hosts[node];
    if host.incarnation == incarnation {
        host.turn_at_us.take_if(|at_us| *at_us <= world.now_us);
        turn(world, node, TurnKind::Timer);
    }
}

/// Runs one iteration of a node's event loop, checks the node's invariants, and sends its messages.
fn turn(world: &mut World, node: usize, kind: TurnKind<'_>) {
    let now_us = world.now_us;
    let host = &mut world.hosts[node];
    let Host { identity, is_former, process, disk, clock, planned_death, .. } = host;
    let Some(running) = process else { return };
    if let Some(InstallTrigger { steps, down_us }) = world
        .triggers
        .in_install
        .pop_if(|_| planned_death.is_none() && running.store().incoming_len().is_some())
    {
        *planned_death = Some(PlannedDeath { death: Death::Power, down_us });
        disk.stop_behind_rename(steps);
    }
    if host.paused_until_us > now_us {
        // The process has become busy at this same instant.
        if let TurnKind::Input(_, input) = kind {
            host.inputs += 1;
            input(running);
        }
        return;
    }
    let (checker, ledger) = match &mut world.former {
        Some(former) if *is_former => (&mut former.checker, &mut former.ledger),
        _ => (&mut world.checker, &mut world.clerks.ledger),
    };
    let had_inputs = std::mem::take(&mut host.inputs) > 0;
    world.report.batches += u64::from(had_inputs);
    // Calls that block count as work of the turn. Other requests end with an event.
    let is_start = matches!(kind, TurnKind::Start);
    let sync_us = match (host.slow_syncs.remaining, host.disk_plan.is_blocking) {
        (1.., _) => host.slow_syncs.sync_us,
        (0, true) => host.disk_plan.sync_us(&mut host.disk_rng),
        (0, false) => host.disk_plan.sync_us_min,
    };
    disk.set_times(host.disk_plan.speed, sync_us);
    disk.hold_requests(host.disk_plan.holds_requests());
    disk.take_blocking_syncs();
    let waits_before = disk.waits();
    let usage_before = disk.usage();
    let work_before = running.work_done();
    let applied_before = ledger.last_index();
    let outgoing = Outgoing::new(identity.node, disk, ledger, &mut world.sent);
    let has_input = had_inputs || matches!(kind, TurnKind::Input(..));
    let mut environment = Simulated {
        process: running,
        kind,
        now_us,
        clock,
        disk,
        outgoing,
        checker,
        report: &mut world.report,
        truncations: 0,
        is_unchecked: has_input,
        passes: 0,
    };
    let driven = environment.run();
    let Simulated { outgoing, truncations, .. } = environment;
    let sent = outgoing.finish();
    let turn_at_us =
        running.next_turn_us().map(|due_us| clock.true_us(due_us).max(now_us + TURN_US));
    let syncs = disk.take_blocking_syncs();
    host.slow_syncs.remaining = host.slow_syncs.remaining.saturating_sub(syncs);
    let disk_us = disk.usage().took_us() - usage_before.took_us();
    // A start applies the whole log, and a repair is rare.
    let may_wait = is_start || host.damage.is_some() || !host.disk_plan.holds_requests();
    must!(
        may_wait || disk_us == 0 && syncs == 0 && disk.waits() == waits_before,
        "a running node must not wait for its disk",
        "n{} has waited for {} requests, {syncs} syncs, and {disk_us} us of other calls",
        node + 1,
        disk.waits() - waits_before
    );
    let work_us = disk_us + ((running.work_done() - work_before) / WORK_PER_US) as u64;
    let may_have_lost = disk.take_may_have_lost();
    world.report.truncations += truncations;
    world.report.leader_changes = world.checker.leader_changes;
    host.overtaken |= truncations > 0 && host.has_request;
    let events = running.take_events();
    let newest = running.store().snapshot().map(|newest| newest.meta.last);
    if may_have_lost {
        promises::check_acknowledged(world, node);
    }
    for lease in std::mem::take(&mut world.clerks.ledger.expired) {
        outcomes::check_expiry(world, lease);
    }
    if world.clerks.ledger.last_index() != applied_before {
        caches::check_caches(world);
    }
    let host = &mut world.hosts[node];
    if newest.is_some() && host.newest_snapshot != newest {
        host.newest_snapshot = newest;
        world.report.snapshots += 1;
    }
    if let Some(at_us) =
        turn_at_us.filter(|at_us| host.turn_at_us.is_none_or(|planned_us| *at_us < planned_us))
    {
        host.turn_at_us = Some(at_us);
        let incarnation = host.incarnation;
        world.after(at_us - now_us, Event::TurnDue { node, incarnation });
    }
    for event in events {
        match event {
            NodeEvent::Installed { .. } => world.report.installs += 1,
            NodeEvent::Disk(data::Notice::Repaired) => world.report.effects[Effect::Repaired] += 1,
            NodeEvent::Formed => world.formed = true,
            NodeEvent::Refused { node: peer, refused } => {
                let Some(peer) = peers::place_of(world, node, peer) else { continue };
                if refused.reason == RefusedReason::OldCopy {
                    world.after(0, Event::GreetAgain { node, peer });
                    continue;
                }
                links::check_refused(world, node, peer, &refused.message);
                // Between two turns, as all other actions of links.
                world.after(0, Event::ClosePeer { node, peer });
            }
            _ => {}
        }
    }
    if let Some(running) = &world.hosts[node].process {
        world.trace.record_node(now_us, node, running);
    }
    if sent.delayed.iter().chain([&sent.at_once]).any(|sent| sent.requests_read_index) {
        inject::fire_read_triggers(world, node);
    }
    // A turn can begin at the instant at which a pause ends, before `wake` has sent these.
    if let Some(earlier) = world.hosts[node].delayed.take() {
        peers::send_all(world, node, earlier);
    }
    peers::send_all(world, node, sent.at_once);
    let host = &mut world.hosts[node];
    if driven.is_ok() && host.disk.is_held() && !host.has_request {
        request_begins(world, node);
        if truncations > 0 {
            inject::fire_truncation_triggers(world, node);
        }
    }
    match sent.delayed {
        Some(delayed) if driven.is_err() => peers::send_all(world, node, delayed),
        delayed => world.hosts[node].delayed = delayed,
    }
    if let Err(error) = driven {
        exit_with_error(world, node, &error);
    } else if work_us >= TURN_US || disk_us > 0 {
        worked(world, node, work_us);
    }
}

/// Blocks a process for `work_us`, the time that the work of its last event loop turn takes.
fn worked(world: &mut World, node: usize, work_us: u64) {
    let host = &mut world.hosts[node];
    host.paused_until_us = host.paused_until_us.max(world.now_us) + work_us;
    let incarnation = host.incarnation;
    let for_us = host.paused_until_us - world.now_us;
    record!(world, "n{} works for {work_us} us", node + 1);
    world.after(for_us, Event::Wake { node, incarnation });
}

/// Draws the duration of the request in flight, and schedules its end.
fn request_begins(world: &mut World, node: usize) {
    let host = &mut world.hosts[node];
    host.has_request = true;
    host.request_number += 1;
    let incarnation = host.incarnation;
    let number = host.request_number;
    let is_sync = host.disk.held() == Some(DiskCall::Sync);
    let latency_us = if !is_sync {
        REQUEST_US_MIN
    } else if host.slow_syncs.remaining > 0 {
        host.slow_syncs.remaining -= 1;
        host.slow_syncs.sync_us
    } else {
        host.disk_plan.sync_us(&mut host.disk_rng)
    };
    let took_us = latency_us + host.disk.transfer_us();
    world.after(took_us, Event::RequestDone { node, incarnation, number, took_us });
    if is_sync {
        inject::fire_sync_triggers(world, node, took_us);
    }
}

pub(crate) fn request_done(
    world: &mut World,
    node: usize,
    incarnation: u64,
    number: u64,
    took_us: u64,
) {
    let host = &mut world.hosts[node];
    if host.incarnation != incarnation || !host.has_request || host.request_number != number {
        return;
    }
    record!(world, "the disk of n{} completes a request after {took_us} us", node + 1);
    let host = &mut world.hosts[node];
    host.has_request = false;
    world.report.overtaken_saves += u64::from(std::mem::take(&mut host.overtaken));
    let is_slow = took_us > world.plan.ticks.election_us();
    world.report.slow_syncs += u64::from(is_slow);
    world.report.effects[Effect::SlowSync] += u64::from(is_slow);
    host.disk.finish_request_after(took_us);
    turn(world, node, TurnKind::Timer); // a paused process gets its turn when it wakes
}

/// Ends a process whose event loop turn returned `error`, and fails the run if nothing explains the
/// error. A disk that was told to stop or to fail ends its process in the middle of its work;
/// messages that were sent before are still delivered. A node also stops if its program is too old.
/// It must not stop for any other reason, and least of all because its disk is full.
fn exit_with_error(world: &mut World, node: usize, error: &NodeError) {
    if let Some(error) = too_old(error) {
        programs::is_too_old(world, node, error);
        return kill(world, node, Death::Process, Some(RESTART_US));
    }
    let host = &world.hosts[node];
    let (death, down_us) = match (cause(error), host.planned_death) {
        (Cause::Stopped, Some(PlannedDeath { death, down_us })) => (death, down_us),
        (Cause::SyncError, _) => {
            world.report.effects[Effect::SyncError] += 1;
            (Death::Process, host.error_down_us)
        }
        (Cause::WriteError, _) => {
            world.report.effects[Effect::WriteError] += 1;
            (Death::Process, host.error_down_us)
        }
        _ if host.damage.is_some() && error.needs_restart() => (Death::Process, DAMAGE_RESTART_US),
        _ => fail_run(
            FailureKind::Safety,
            "a node must not stop unless its disk fails",
            format!("n{}: {error}", node + 1),
        ),
    };
    kill(world, node, death, Some(down_us));
}

/// Returns the details of `error` if it says that the server version is too old.
pub(crate) fn too_old(error: &NodeError) -> Option<&TooOld> {
    match error {
        NodeError::TooOld(error)
        | NodeError::SnapshotContent { error: SnapshotContentError::TooOld(error), .. } => {
            Some(error)
        }
        _ => None,
    }
}

/// Why a node stopped.
enum Cause {
    Stopped,
    SyncError,
    WriteError,
    Full,
    /// No injected disk fault explains the error.
    Other,
}

fn cause(error: &NodeError) -> Cause {
    let source = match error {
        NodeError::Store(StoreError::Io { source, .. })
        | NodeError::Snapshot(OpenError::Io { source, .. }) => source,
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
