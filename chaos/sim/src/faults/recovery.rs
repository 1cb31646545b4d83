//! Ends the faults: first for a majority (the *core*), which must serve while the others are down,
//! cut off or worse; then for all nodes.

use wire::Op;

use crate::checks::end;
use crate::clients::clerks::{self, Call};
use crate::faults::effects::Effect;
use crate::faults::inject::Triggers;
use crate::faults::{Cut, Target};
use crate::machine::disk::Process;
use crate::machine::{LateTicks, SlowSyncs, process};
use crate::network::peers;
use crate::plan::network::LinkQuality;
use crate::plan::strain::SERVES_US;
use crate::plan::{DiskPlan, MinorityState, Ticks};
use crate::report::failure::{FailureKind, fail_run};
use crate::report::trace::record;
use crate::report::words::ended;
use crate::world::World;
use crate::world::event::{Death, Event};

/// Returns the virtual time within which a majority without faults must elect a leader, agree on
/// one log, and answer all pending requests and a new one of each client.
pub(crate) fn bound_us(ticks: &Ticks) -> u64 {
    40 * ticks.election_us() + 20_000_000
}

/// The time between two kills of a node in a crash loop.
const KILL_INTERVAL_US: u64 = 700_000;

/// The time by which a cluster without faults is formed.
const FORMED_US: u64 = 2_000_000;

/// Checks that writes succeeded within the workload's time limits, if it has any.
pub(crate) fn check_progress(world: &World) {
    check_gaps(world);
    check_each_write(world);
}

fn check_gaps(world: &World) {
    let Some(gap_us_max) = world.plan.workload.gap_us_max else { return };
    let writes = world.clerks.calls.iter().filter(|call| call.request.is_write());
    let done = writes.clone().filter(|call| matches!(call.outcome, Some(Ok(_))));
    let mut times_us: Vec<u64> = done.filter_map(|call| call.returned_us).collect();
    times_us.sort_unstable();
    // A new cluster gets twice as long, because it has to connect and to form first. Its first
    // election needs every vote, so it must be repeated if two nodes stand at the same time.
    let mut since_us = gap_us_max.max(SERVES_US);
    for at_us in times_us.into_iter().chain([world.now_us]) {
        // The pause after a burst is no gap: some write must have been waiting for that long.
        let has_waited = |call: &Call| {
            call.called_us + gap_us_max < at_us && call.returned_us.is_none_or(|us| since_us < us)
        };
        if since_us + gap_us_max < at_us && writes.clone().any(has_waited) {
            let since_ms = since_us / 1_000;
            let at_ms = at_us / 1_000;
            let max_ms = gap_us_max / 1_000;
            let detail = format!(
                "no write succeeded from {since_ms} to {at_ms} ms; the limit is {max_ms} ms\n{}",
                end::describe(world)
            );
            fail_run(FailureKind::Liveness, "a healthy majority must keep writing", detail);
        }
        since_us = at_us.max(SERVES_US);
    }
}

fn check_each_write(world: &World) {
    let Some(write_us_max) = world.plan.workload.write_us_max else { return };
    for call in world
        .clerks
        .calls
        .iter()
        .filter(|call| call.request.is_write() && call.called_us >= FORMED_US)
    {
        let due_us = call.called_us + write_us_max;
        let is_done = matches!(call.outcome, Some(Ok(_))) && call.returned_us <= Some(due_us);
        if !is_done && due_us <= world.now_us {
            let detail =
                format!("{call}: {}\n{}", ended(call.outcome.as_ref()), end::describe(world));
            fail_run(
                FailureKind::Liveness,
                "a healthy majority must finish every write in time",
                detail,
            );
        }
    }
}

/// Stops injecting faults on a majority of the nodes (`World::core`), which must then serve clients
/// while the other nodes stay impaired.
pub(crate) fn calm_core(world: &mut World) {
    world.calm = true;
    // A cluster cannot form without all members; and a plan without faults needs no phase with a
    // majority only.
    let sound = world.plan.core_order.iter().copied().filter(|node| !world.hosts[*node].wiped);
    world.core = match world.formed && !world.plan.kinds.is_empty() {
        // The new member may be needed for a majority.
        true if world.member_change.is_some() => sound.collect(),
        true => sound
            .filter(|node| world.hosts[*node].damage.is_none())
            .take(world.plan.quorum())
            .collect(),
        false => (0..world.hosts.len()).collect(),
    };
    record!(
        world,
        "faults stop on {}",
        world.core.iter().map(|node| format!("n{}", node + 1)).collect::<Vec<_>>().join(", ")
    );
    world.network.heal();
    world.triggers = Triggers::default();
    for node in 0..world.hosts.len() {
        // A stop cannot be taken back, and would outlast the faults.
        if world.hosts[node].process.as_ref().is_some_and(|running| running.is_stopping()) {
            process::kill(world, node, Death::Process, None);
        }
        if world.core.contains(&node) {
            calm_node(world, node);
        } else {
            apply_minority_state(world, node);
        }
    }
    world.after(0, Event::FindUnreached);
    world.hasten_messages(world.now_us + LinkQuality::GOOD.jitter_us);
    peers::cuts_healed(world);
    write_after_faults(world);
}

/// Ends the faults for all nodes.
pub(crate) fn calm_all(world: &mut World) {
    world.core = (0..world.hosts.len()).collect();
    record!(world, "all faults are over");
    world.network.heal();
    for node in 0..world.hosts.len() {
        calm_node(world, node);
    }
    world.hasten_messages(world.now_us + LinkQuality::GOOD.jitter_us);
    peers::cuts_healed(world);
    if world.report.effects[Effect::AddressChanged] > 0 {
        clerks::restart_clerks(world); // some may know only addresses that no machine has any more
    }
    write_after_faults(world);
}

fn calm_node(world: &mut World, node: usize) {
    world.network.is_calm[node] = true;
    let host = &mut world.hosts[node];
    // A sync in progress may already have met the fault that ends its process: the process then
    // still ends when the sync returns.
    host.disk.disarm();
    host.is_full = false;
    host.late = LateTicks::default();
    host.refuses_until_us = 0;
    host.slow_syncs = SlowSyncs::default();
    host.crash_loop.steps.clear();
    host.disk_plan = DiskPlan { is_blocking: host.disk_plan.is_blocking, ..DiskPlan::good() };
    host.paused_until_us = host.paused_until_us.min(world.now_us);
    let incarnation = host.incarnation;
    let number = host.request_number;
    let has_request = host.has_request;
    if host.process.is_none() {
        return process::start(world, node);
    }
    if has_request {
        world.after(0, Event::RequestDone { node, incarnation, number, took_us: 0 });
    }
    world.after(0, Event::Wake { node, incarnation });
}

/// Impairs a node outside the healthy majority as `Plan::minority_states` says, for example by
/// killing, pausing or isolating it. Its disk faults stay.
fn apply_minority_state(world: &mut World, node: usize) {
    let node_count = world.hosts.len();
    let minority = world.plan.minority_states[node];
    if world.hosts[node].process.is_none() && minority != MinorityState::Down {
        process::start(world, node);
    }
    match minority {
        MinorityState::Down => process::kill(world, node, Death::Process, None),
        MinorityState::Paused if world.hosts[node].process.is_some() => {
            process::pause(world, node, process::NEVER_US)
        }
        MinorityState::Paused => {} // a disk that fails lets it start later: see `starts_paused`
        MinorityState::CutOff => {
            world.network.cut(&Cut::Isolate(Target::Node(node)).links(node_count, None))
        }
        MinorityState::InboundCut => {
            world.network.cut(&Cut::Inbound(Target::Node(node)).links(node_count, None))
        }
        MinorityState::OutboundCut => {
            world.network.cut(&Cut::Outbound(Target::Node(node)).links(node_count, None))
        }
        MinorityState::CrashLooping => {
            let quality = LinkQuality { loss_permille: 500, ..LinkQuality::GOOD };
            for peer in (0..node_count).filter(|peer| *peer != node) {
                world.network.set_temporary_quality(node, peer, None, quality);
                world.network.set_temporary_quality(peer, node, None, quality);
            }
            kill_again(world, node);
        }
    }
}

/// Returns whether a node must be paused as soon as it starts. It is outside the majority whose
/// faults have ended, and a fault of its disk may have delayed its start until now. Without the
/// pause it could lead for ever, and no client would reach it.
pub(crate) fn starts_paused(world: &World, node: usize) -> bool {
    world.calm
        && !world.core.contains(&node)
        && world.plan.minority_states[node] == MinorityState::Paused
}

/// Returns whether this node may be restarted. It may not if it is meant to stay down while only a
/// majority is healthy.
pub(crate) fn may_start(world: &World, node: usize) -> bool {
    world.core.contains(&node) || world.plan.minority_states[node] != MinorityState::Down
}

pub(crate) fn kill_again(world: &mut World, node: usize) {
    if !world.core.contains(&node) {
        process::kill(world, node, Death::Process, Some(KILL_INTERVAL_US / 2));
        world.after(KILL_INTERVAL_US, Event::KillAgain { node });
    }
}

/// Starts as many new clerks as the workload has, and lets each write once. The timeout is long,
/// because a write of a bulk load may wait for the load's earlier writes.
fn write_after_faults(world: &mut World) {
    for _ in 0..world.plan.workload.clerk_count {
        let clerk = clerks::add_clerk(world, None);
        write_late(world, clerk);
    }
}

/// Starts the final write, from a new client, to prove that the cluster serves. If it fails,
/// another client tries: a leader may not know yet that the followers' disks have free space again.
pub(crate) fn begin_last_write(world: &mut World) {
    let clerk = clerks::add_clerk(world, None);
    world.last_write = Some(write_late(world, clerk));
}

fn write_late(world: &mut World, clerk: u64) -> usize {
    let value = format!("late {};", world.clerks.calls.len()).into_bytes();
    let may_be_full = world.plan.max_data_bytes.iter().all(Option::is_some);
    let op = if may_be_full { Op::delete(b"h0") } else { Op::put(b"h0", &value) };
    clerks::submit(world, clerk, op.into(), bound_us(&world.plan.ticks))
}

/// Returns whether the write from [`begin_last_write`] has succeeded. Older clients may be told
/// that their sessions have expired, which is allowed; a new one must get through.
pub(crate) fn last_write_is_done(world: &World) -> bool {
    world.last_write.is_some_and(|call| matches!(world.clerks.calls[call].outcome, Some(Ok(_))))
}

/// Returns whether the healthy majority agrees on a leader and a log, and all requests have been
/// answered.
pub(crate) fn core_agrees(world: &World) -> bool {
    let running = || {
        world
            .core
            .iter()
            .filter(|node| !world.hosts[**node].refused)
            .map(|node| world.hosts[*node].process.as_ref())
    };
    let leads = |node: &Process| node.raft().is_leader().then(|| node.raft().id());
    let Some(leader) = running().flatten().find_map(leads) else { return false };
    let applied = running().flatten().map(|node| node.raft().applied_index()).max();
    let agrees = |node: &Process| {
        node.leader() == Some(leader) && Some(node.raft().applied_index()) == applied
    };
    world.clerks.are_idle() && running().all(|process| process.is_some_and(agrees))
}

/// Returns the message for a liveness failure, which describes the nodes and says why no fault
/// explains the delay.
pub(crate) fn liveness_report(world: &World) -> String {
    let name = |node: &usize| format!("n{}", node + 1);
    let core: Vec<String> = world.core.iter().map(name).collect();
    let minority = (0..world.hosts.len()).filter(|node| !world.core.contains(node));
    let minority: Vec<String> = minority
        .map(|node| format!("{} is {}", name(&node), world.plan.minority_states[node]))
        .collect();
    let minority =
        if minority.is_empty() { "no node has a fault".to_owned() } else { minority.join(", ") };
    let last_write = world
        .last_write
        .map_or("none yet".into(), |call| ended(world.clerks.calls[call].outcome.as_ref()));
    let faults = world.report.effects[Effect::PowerLost] + world.report.effects[Effect::Killed];
    format!(
        "{} of {} nodes ({}) are up, connected and reachable by clients, with intact disks; \
         {minority}. The earlier crashes ({faults}) are over, so no fault explains the delay (last \
         write: {last_write}):\n{}",
        core.len(),
        world.hosts.len(),
        core.join(", "),
        end::describe(world)
    )
}
