//! Draws the faults of a plan before the run. Each kind has its own random numbers and its own
//! rate: leaving out one does not change others.

use std::collections::BTreeSet;

use data::fake::Rot;
use fastrand::Rng;
use strum::IntoEnumIterator;

use crate::faults::kind::FaultKind;
use crate::faults::{Cut, Fault, Moment, Planned, Target};
use crate::plan::network::LinkQuality;
use crate::plan::stream;

/// The parameters from which a schedule of faults is drawn.
pub(crate) struct Scope {
    pub(crate) node_count: usize,
    /// The time before which no fault begins, except wipes. In most runs the cluster is formed by
    /// then.
    pub(crate) quiet_us: u64,
    pub(crate) end_us: u64,
    pub(crate) election_us: u64,
    /// Mean time between two faults of any kind.
    pub(crate) every_us: u64,
}

/// Returns the relative frequency of a kind of fault, or 0 if it is a property of the whole run and
/// not an event.
fn weight(kind: FaultKind) -> u64 {
    match kind {
        FaultKind::Kills | FaultKind::Cuts | FaultKind::Damage => 8,
        FaultKind::FullDisks => 6,
        FaultKind::PowerCuts | FaultKind::Pauses | FaultKind::SlowSyncs => 4,
        FaultKind::Resets
        | FaultKind::DegradedLinks
        | FaultKind::Replays
        | FaultKind::Transfers
        | FaultKind::Upgrades => 4,
        FaultKind::SyncErrors
        | FaultKind::CrashLoops
        | FaultKind::LateTicks
        | FaultKind::RefusedDials => 2,
        FaultKind::Replacements | FaultKind::Removals | FaultKind::Moves => 2,
        FaultKind::WriteErrors | FaultKind::Wipes | FaultKind::Recoveries => 1,
        FaultKind::Loss
        | FaultKind::Reordering
        | FaultKind::Delays
        | FaultKind::Clocks
        | FaultKind::Queues
        | FaultKind::LateStarts => 0,
    }
}

/// Draws the faults of these kinds, ordered by time.
pub(crate) fn draw(seed: u64, kinds: &BTreeSet<FaultKind>, scope: &Scope) -> Vec<Planned> {
    // Each seed favours different kinds.
    let mut rng = stream(seed, "favourites");
    let favours: Vec<_> =
        FaultKind::iter().map(|kind| (kind, weight(kind) * rng.u64(1..=4))).collect();
    let weight_sum: u64 =
        favours.iter().filter(|(kind, _)| kinds.contains(kind)).map(|(_, weight)| weight).sum();
    let mut faults = Vec::new();
    for (kind, weight) in
        favours.into_iter().filter(|(kind, weight)| kinds.contains(kind) && *weight > 0)
    {
        let mut rng = stream(seed, kind.name());
        let mean_us = scope.every_us * weight_sum / weight;
        // Wipes before the cluster is formed are tested too: other rules apply then.
        let mut at_us = if kind == FaultKind::Wipes { 0 } else { scope.quiet_us };
        loop {
            at_us += rng.u64(1..=2 * mean_us);
            if at_us >= scope.end_us {
                break;
            }
            let fault = draw_one(kind, scope, &mut rng);
            let longer_us = rng.u64(300_000..2_000_000);
            if let Fault::Cut {
                cut: Cut::Isolate(target @ Target::Leader) | Cut::Outbound(target @ Target::Leader),
                for_us,
            } = &fault
            {
                // Perhaps a save of the old leader ends only after another leader has truncated its
                // log.
                let sync_us = for_us + longer_us;
                faults.push(Planned {
                    at_us,
                    fault: Fault::SlowSyncs { target: *target, sync_us, count: 1 },
                });
            }
            faults.push(Planned { at_us, fault });
        }
    }
    faults.sort_by_key(|planned| planned.at_us);
    faults
}

fn draw_one(kind: FaultKind, scope: &Scope, rng: &mut Rng) -> Fault {
    let node_count = scope.node_count;
    let anybody = |rng: &mut Rng| Target::Node(rng.usize(0..node_count));
    let somebody = |rng: &mut Rng| {
        if rng.u32(0..3) == 0 { Target::Leader } else { Target::Node(rng.usize(0..node_count)) }
    };
    let down_us = |rng: &mut Rng| rng.u64(10_000..2_000_000);
    match kind {
        FaultKind::Kills if rng.u32(0..6) == 0 => Fault::KillAfterReadRequest {
            delay_us: rng.u64(1_000..60_000),
            down_us: rng.u64(500..10_000),
        },
        FaultKind::Kills => Fault::Kill {
            target: if rng.u32(0..8) == 0 { Target::All } else { somebody(rng) },
            moment: if rng.bool() { Moment::AtStep(rng.u64(0..12)) } else { Moment::Now },
            down_us: down_us(rng),
        },
        // Power cuts at random times would almost never hit these cases, so they are triggered by
        // the first node that reaches the state.
        FaultKind::PowerCuts if rng.u32(0..4) == 0 => {
            Fault::PowerCutInInstall { steps: rng.u64(0..3), down_us: down_us(rng) }
        }
        FaultKind::PowerCuts if rng.u32(0..6) == 0 => {
            Fault::PowerCutInTruncation { down_us: down_us(rng) }
        }
        FaultKind::PowerCuts => Fault::PowerCut {
            target: if rng.u32(0..3) == 0 { Target::All } else { somebody(rng) },
            moment: match rng.u32(0..6) {
                0 => Moment::Now,
                1 => Moment::AtStep(rng.u64(0..12)),
                _ => Moment::InSync(rng.u64(0..1000)),
            },
            down_us: (0..node_count).map(|_| down_us(rng)).collect(),
        },
        FaultKind::CrashLoops => Fault::CrashLoop {
            target: if rng.u32(0..4) == 0 { Target::All } else { somebody(rng) },
            steps: (0..rng.usize(1..6)).map(|_| rng.u64(0..10)).collect(),
            down_us: rng.u64(10_000..200_000),
        },
        FaultKind::Pauses => {
            Fault::Pause { target: somebody(rng), for_us: rng.u64(10_000..3_000_000) }
        }
        FaultKind::LateTicks => Fault::LateTicks {
            target: somebody(rng),
            late_us: rng.u64(1_000..200_000),
            for_us: rng.u64(100_000..3_000_000),
        },
        FaultKind::Cuts => {
            // About as long as an election takes, or any duration.
            let for_us = if rng.u32(0..3) == 0 {
                rng.u64(scope.election_us..2 * scope.election_us)
            } else {
                rng.u64(100_000..3_000_000)
            };
            Fault::Cut { cut: draw_cut(node_count, rng), for_us }
        }
        FaultKind::Resets => Fault::Reset {
            from: somebody(rng),
            to: if rng.u32(0..3) == 0 { Target::All } else { anybody(rng) },
        },
        FaultKind::RefusedDials => {
            Fault::RefuseDials { target: somebody(rng), for_us: rng.u64(100_000..3_000_000) }
        }
        FaultKind::DegradedLinks => {
            let quality = LinkQuality {
                base_us: rng.u64(0..200_000),
                jitter_us: rng.u64(1_000..200_000),
                loss_permille: rng.u32(0..500),
                duplicate_permille: rng.u32(0..300),
                bytes_per_ms: rng.bool().then(|| rng.u64(5..200)),
            };
            Fault::DegradedLink {
                from: somebody(rng),
                to: anybody(rng),
                quality,
                for_us: rng.u64(100_000..3_000_000),
            }
        }
        FaultKind::Replays => Fault::Replay {
            from: somebody(rng),
            to: if rng.bool() { Target::All } else { anybody(rng) },
            pick: rng.u64(..),
            count: rng.u32(1..20),
        },
        FaultKind::SlowSyncs => Fault::SlowSyncs {
            target: somebody(rng),
            sync_us: rng.u64(1_000..3_000_000),
            count: if rng.bool() { 1 } else { rng.u32(1..20) },
        },
        FaultKind::SyncErrors => Fault::SyncError {
            target: somebody(rng),
            after_syncs: rng.u64(0..10),
            down_us: rng.u64(10_000..500_000),
            power_cut_us: rng.bool().then(|| rng.u64(20_000..1_500_000)),
        },
        FaultKind::WriteErrors => Fault::WriteError {
            target: somebody(rng),
            after_writes: rng.u64(0..20),
            down_us: rng.u64(10_000..500_000),
        },
        FaultKind::FullDisks => {
            // Long enough that the log needs another segment, for which there is no space.
            // A leader with a full disk steps down, so pending saves are found on followers.
            let target = match rng.u32(0..6) {
                0 => Target::All,
                1 => somebody(rng),
                _ => Target::BehindLeader(rng.usize(1..node_count)),
            };
            let longest_us = if target == Target::All { 3_000_000 } else { 8_000_000 };
            let free = if rng.bool() { rng.u64(0..100) } else { rng.u64(0..5_000) };
            Fault::FullDisk { target, free, for_us: rng.u64(1_000_000..longest_us) }
        }
        FaultKind::Transfers if rng.u32(0..3) == 0 => Fault::Stop {
            target: [Target::Leader, Target::Leader, Target::All, anybody(rng)][rng.usize(0..4)],
            down_us: down_us(rng),
        },
        FaultKind::Transfers => {
            // Usually to another node: a transfer to the leader itself does nothing.
            let to = match rng.u32(0..4) {
                0 => None,
                1 => Some(anybody(rng)),
                _ => Some(Target::BehindLeader(rng.usize(1..node_count))),
            };
            Fault::TransferLeader { to }
        }
        FaultKind::Replacements if rng.u32(0..3) == 0 => {
            Fault::FoundAgain { for_us: rng.u64(100_000..1_500_000) }
        }
        FaultKind::Replacements => Fault::LoseMachine {
            node: rng.usize(0..node_count),
            down_us: rng.u64(10_000..1_000_000),
        },
        FaultKind::Removals => {
            Fault::RemoveMember { node: rng.usize(0..node_count), away_us: rng.u64(0..1_000_000) }
        }
        FaultKind::Recoveries => {
            let mut order: Vec<usize> = (0..node_count).collect();
            rng.shuffle(&mut order);
            Fault::LoseMajority {
                order,
                down_us: rng.u64(10_000..1_000_000),
                come_back: rng.bool(),
            }
        }
        FaultKind::Upgrades if rng.u32(0..4) == 0 => Fault::PinLevel {
            level: rng.bool().then(|| rng.u16(wire::LEVEL_MIN..=wire::LEVEL_MAX + 1)),
        },
        FaultKind::Upgrades => {
            let mut order: Vec<usize> = (0..node_count).collect();
            rng.shuffle(&mut order);
            order.truncate(if rng.u32(0..3) == 0 { rng.usize(1..=node_count) } else { node_count });
            Fault::Install {
                order,
                level: rng.u16(wire::LEVEL_MIN..=wire::LEVEL_MAX + 1),
                every_us: rng.u64(0..500_000),
                down_us: rng.u64(10_000..300_000),
            }
        }
        FaultKind::Moves => {
            let mut nodes: Vec<usize> = (0..node_count).collect();
            rng.shuffle(&mut nodes);
            let count = [1, rng.usize(1..=node_count), node_count][rng.usize(0..3)];
            nodes.truncate(count);
            Fault::Move {
                nodes,
                exchange: rng.bool(),
                down_us: (0..node_count).map(|_| down_us(rng)).collect(),
            }
        }
        FaultKind::Damage if rng.bool() => Fault::DamageTail {
            target: if rng.u32(0..3) == 0 { Target::All } else { somebody(rng) },
            rot: Rot::OF_BLOCKS[rng.usize(..Rot::OF_BLOCKS.len())],
            blocks: if rng.bool() { 1 } else { rng.usize(2..=6) },
            pick: rng.u64(..),
            down_us: down_us(rng) / 4,
        },
        FaultKind::Damage => {
            let rot = Rot::ALL[rng.usize(..Rot::ALL.len())];
            // The watched disk cannot tell what is durable in a file that was cut while it is open.
            let is_down = rng.bool() || matches!(rot, Rot::Truncated | Rot::Deleted);
            Fault::Damage {
                target: somebody(rng),
                rot,
                pick: rng.u64(..),
                down_us: is_down.then(|| down_us(rng) / 4),
            }
        }
        FaultKind::Wipes => {
            Fault::Wipe { node: rng.usize(0..node_count), down_us: rng.u64(10_000..2_000_000) }
        }
        FaultKind::Loss
        | FaultKind::Reordering
        | FaultKind::Delays
        | FaultKind::Clocks
        | FaultKind::Queues
        | FaultKind::LateStarts => {
            unreachable!("{kind} is not a scheduled fault")
        }
    }
}

fn draw_cut(node_count: usize, rng: &mut Rng) -> Cut {
    let mut order: Vec<usize> = (0..node_count).collect();
    rng.shuffle(&mut order);
    let somebody = |rng: &mut Rng| {
        if rng.u32(0..4) > 0 { Target::Leader } else { Target::Node(rng.usize(0..node_count)) }
    };
    match rng.u32(0..12) {
        // An isolated leader accepts writes that are never committed: its log is truncated when it
        // comes back.
        0..4 => Cut::Isolate(somebody(rng)),
        4 => Cut::Outbound(somebody(rng)),
        5 => Cut::Inbound(somebody(rng)),
        6 => Cut::Pair {
            from: somebody(rng),
            to: Target::Node(rng.usize(0..node_count)),
            both_ways: rng.bool(),
        },
        7..10 => Cut::Halves { order, first: rng.usize(1..node_count), leader_first: rng.bool() },
        10 => Cut::Bridge { order },
        _ => Cut::MajoritiesRing { order },
    }
}
