//! Formats faults as sentences for traces and reports.

use std::fmt::{self, Display, Formatter};

use super::{Cut, Fault, Moment, Target};

/// A duration in microseconds that is displayed in milliseconds, rounded up.
struct Ms(u64);

impl Display for Ms {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms", self.0.div_ceil(1_000))
    }
}

fn nodes(order: &[usize]) -> String {
    order.iter().map(|node| format!("n{}", node + 1)).collect::<Vec<_>>().join(", ")
}

impl Display for Target {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Target::Node(node) => write!(f, "n{}", node + 1),
            Target::Leader => f.write_str("the leader"),
            Target::BehindLeader(places) => write!(f, "follower {places}"),
            Target::All => f.write_str("all nodes"),
        }
    }
}

impl Display for Moment {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Moment::Now => Ok(()),
            Moment::AtStep(steps) => write!(f, " after {steps} more disk operations"),
            Moment::InSync(_) => f.write_str(" during its next sync"),
        }
    }
}

impl Display for Cut {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Cut::Isolate(target) => write!(f, "isolate {target} from the other nodes"),
            Cut::Outbound(target) => write!(f, "drop all messages from {target}"),
            Cut::Inbound(target) => write!(f, "drop all messages to {target}"),
            Cut::Pair { from, to, both_ways: true } => {
                write!(f, "drop all messages between {from} and {to}")
            }
            Cut::Pair { from, to, both_ways: false } => {
                write!(f, "drop all messages from {from} to {to}")
            }
            Cut::Halves { first, leader_first: true, .. } => {
                write!(f, "isolate the leader in a group of {first}")
            }
            Cut::Halves { order, first, leader_first: false } => {
                let (one, other) = order.split_at((*first).min(order.len()));
                write!(f, "isolate {} from {}", nodes(one), nodes(other))
            }
            Cut::Bridge { order } => {
                write!(f, "split the cluster into halves that only n{} connects", order[0] + 1)
            }
            Cut::MajoritiesRing { order } => {
                write!(f, "let each of {} reach a different majority", nodes(order))
            }
        }
    }
}

impl Display for Fault {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Kill { target, moment, down_us } => {
                write!(f, "kill {target}{moment}, down for {}", Ms(*down_us))
            }
            Fault::KillAfterReadRequest { delay_us, down_us } => {
                write!(
                    f,
                    "kill the next node that asks the leader for a read, {} later, down for {}",
                    Ms(*delay_us),
                    Ms(*down_us)
                )
            }
            Fault::PowerCut { target, moment, down_us } => {
                write!(
                    f,
                    "power cut at {target}{moment}, down for {} at most",
                    Ms(down_us.iter().copied().max().unwrap_or(0))
                )
            }
            Fault::PowerCutInInstall { steps, down_us } => {
                write!(
                    f,
                    "power cut at the next node that installs a snapshot, {steps} disk operations \
                     later, down for {}",
                    Ms(*down_us)
                )
            }
            Fault::PowerCutInTruncation { down_us } => {
                write!(
                    f,
                    "power cut at the next node that removes conflicting entries, down for {}",
                    Ms(*down_us)
                )
            }
            Fault::CrashLoop { target, steps, down_us } => {
                write!(
                    f,
                    "power cut at {target}, and {} more while it restarts, down for {} each",
                    steps.len(),
                    Ms(*down_us)
                )
            }
            Fault::Pause { target, for_us } => write!(f, "pause {target} for {}", Ms(*for_us)),
            Fault::LateTicks { target, late_us, for_us } => {
                write!(
                    f,
                    "delay the timers of {target} by up to {} for {}",
                    Ms(*late_us),
                    Ms(*for_us)
                )
            }
            Fault::Cut { cut, for_us } => write!(f, "{cut} for {}", Ms(*for_us)),
            Fault::Reset { from, to } => write!(f, "reset the connections from {from} to {to}"),
            Fault::RefuseDials { target, for_us } => {
                write!(f, "{target} refuses connections for {}", Ms(*for_us))
            }
            Fault::DegradedLink { from, to, for_us, quality: _ } => {
                write!(f, "degrade the link from {from} to {to} for {}", Ms(*for_us))
            }
            Fault::Replay { from, to, count, pick: _ } => {
                write!(f, "deliver old messages from {from} to {to} again (up to {count})")
            }
            Fault::SlowSyncs { target, sync_us, count } => {
                write!(f, "slow down the next {count} fsyncs of {target} to {} each", Ms(*sync_us))
            }
            Fault::SyncError { target, after_syncs, down_us, power_cut_us: _ } => {
                write!(
                    f,
                    "fail an fsync of {target} after {after_syncs} more, down for {}",
                    Ms(*down_us)
                )
            }
            Fault::WriteError { target, after_writes, down_us } => {
                write!(
                    f,
                    "fail a disk write of {target} after {after_writes} more, down for {}",
                    Ms(*down_us)
                )
            }
            Fault::FullDisk { target, free, for_us } => {
                write!(f, "leave {free} bytes free on the disk of {target} for {}", Ms(*for_us))
            }
            Fault::Damage { target, rot, down_us: None, .. } => {
                write!(f, "damage a file of {target} ({rot:?})")
            }
            Fault::Damage { target, rot, down_us: Some(down_us), .. } => {
                write!(f, "kill {target} and damage a file ({rot:?}), down for {}", Ms(*down_us))
            }
            Fault::DamageTail { target, rot, blocks, down_us, .. } => write!(
                f,
                "cut the power of {target} and damage {blocks} of the last blocks of the log \
                 ({rot:?}), down for {}",
                Ms(*down_us)
            ),
            Fault::Wipe { node, down_us } => {
                write!(f, "wipe the directory of n{}, down for {}", node + 1, Ms(*down_us))
            }
            Fault::TransferLeader { to: Some(to) } => write!(f, "transfer leadership to {to}"),
            Fault::TransferLeader { to: None } => f.write_str("transfer leadership to any node"),
            Fault::Stop { target, down_us } => {
                write!(f, "stop {target}, down for {}", Ms(*down_us))
            }
            Fault::LoseMachine { node, down_us } => {
                write!(f, "destroy n{}, and replace it {} later", node + 1, Ms(*down_us))
            }
            Fault::RemoveMember { node, away_us } => {
                write!(f, "remove member n{}, and add it back after {}", node + 1, Ms(*away_us))
            }
            Fault::FoundAgain { for_us } => {
                write!(f, "wipe n1, and run it as a separate cluster for {}", Ms(*for_us))
            }
            Fault::LoseMajority { order, down_us, come_back } => {
                let lost = nodes(&order[..=order.len() / 2]);
                let later = if *come_back { "; the lost nodes then return" } else { "" };
                write!(f, "lose {lost}, and recover from the rest after {}{later}", Ms(*down_us))
            }
            Fault::Install { order, level, every_us, down_us: _ } => {
                write!(
                    f,
                    "install a version for level {level} on {}, one node every {}",
                    nodes(order),
                    Ms(*every_us)
                )
            }
            Fault::PinLevel { level: Some(level) } => {
                write!(f, "pin the level of the cluster at {level}")
            }
            Fault::PinLevel { level: None } => f.write_str("unpin the level of the cluster"),
            Fault::Move { nodes: moved, exchange, down_us: _ } => {
                let to = if *exchange && moved.len() > 1 {
                    "swapped addresses"
                } else {
                    "a new address"
                };
                write!(f, "restart {} with {to}", nodes(moved))
            }
        }
    }
}
