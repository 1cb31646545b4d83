//! Faults in words, for people.

use std::fmt::{self, Display, Formatter};

use super::{Cut, Fault, Moment, Target};

/// Microseconds as milliseconds.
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
            Target::BehindLeader(places) => write!(f, "the node {places} after the leader"),
            Target::All => f.write_str("all nodes"),
        }
    }
}

impl Display for Moment {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Moment::Now => Ok(()),
            Moment::AtStep(steps) => write!(f, " {steps} disk operations later"),
            Moment::InSync(_) => f.write_str(" during its next sync"),
        }
    }
}

impl Display for Cut {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Cut::Isolate(target) => write!(f, "{target} cut off from the others"),
            Cut::Outbound(target) => write!(f, "no message from {target} arrives"),
            Cut::Inbound(target) => write!(f, "no message to {target} arrives"),
            Cut::Pair { from, to, both_ways: true } => {
                write!(f, "no message between {from} and {to} arrives")
            }
            Cut::Pair { from, to, both_ways: false } => {
                write!(f, "no message from {from} to {to} arrives")
            }
            Cut::Halves { order, first, leader_first } => {
                let (one, other) = order.split_at((*first).min(order.len()));
                write!(f, "{} cut off from {}", nodes(one), nodes(other))?;
                f.write_str(if *leader_first { ", the leader in place of the first" } else { "" })
            }
            Cut::Bridge { order } => {
                write!(f, "two halves of {}, connected only by the first", nodes(order))
            }
            Cut::MajoritiesRing { order } => {
                write!(f, "each of {} hears a different majority", nodes(order))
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
                    "power cut at {target}, and {} more during its starts, down for {} each",
                    steps.len(),
                    Ms(*down_us)
                )
            }
            Fault::Pause { target, for_us } => write!(f, "pause {target} for {}", Ms(*for_us)),
            Fault::LateTicks { target, late_us, for_us } => {
                write!(f, "{target} handles ticks up to {} late for {}", Ms(*late_us), Ms(*for_us))
            }
            Fault::Cut { cut, for_us } => write!(f, "{cut} for {}", Ms(*for_us)),
            Fault::Reset { from, to } => write!(f, "reset the connections from {from} to {to}"),
            Fault::RefuseDials { target, for_us } => {
                write!(f, "{target} refuses connections for {}", Ms(*for_us))
            }
            Fault::DegradedLink { from, to, for_us, quality: _ } => {
                write!(f, "a degraded link from {from} to {to} for {}", Ms(*for_us))
            }
            Fault::Replay { from, to, count, pick: _ } => {
                write!(f, "{count} old messages from {from} to {to} are delivered again")
            }
            Fault::SlowSyncs { target, sync_us, count } => {
                write!(f, "{count} syncs of {target} take {} each", Ms(*sync_us))
            }
            Fault::SyncError { target, after_syncs, down_us, power_cut_us: _ } => {
                write!(
                    f,
                    "a sync of {target} fails after {after_syncs} others, down for {}",
                    Ms(*down_us)
                )
            }
            Fault::WriteError { target, after_writes, down_us } => {
                write!(
                    f,
                    "a write of {target} fails after {after_writes} others, down for {}",
                    Ms(*down_us)
                )
            }
            Fault::FullDisk { target, free, for_us } => {
                write!(f, "{free} bytes left on the disk of {target} for {}", Ms(*for_us))
            }
            Fault::Damage { target, rot, down_us: None, .. } => {
                write!(f, "damage a file of {target} ({rot:?})")
            }
            Fault::Damage { target, rot, down_us: Some(down_us), .. } => {
                write!(f, "kill {target} and damage a file ({rot:?}), down for {}", Ms(*down_us))
            }
            Fault::Wipe { node, down_us } => {
                write!(f, "wipe the directory of n{}, down for {}", node + 1, Ms(*down_us))
            }
            Fault::TransferLeader { to: Some(to) } => write!(f, "transfer leadership to {to}"),
            Fault::TransferLeader { to: None } => f.write_str("transfer leadership to any node"),
            Fault::Stop { target, down_us } => {
                write!(f, "stop {target}, down for {}", Ms(*down_us))
            }
            Fault::LoseMachine { node, down_us } => write!(
                f,
                "the machine of n{} is lost, and replaced {} later",
                node + 1,
                Ms(*down_us)
            ),
            Fault::RemoveMember { node, away_us } => {
                write!(
                    f,
                    "remove n{} from the members, and add it again after {}",
                    node + 1,
                    Ms(*away_us)
                )
            }
            Fault::FoundAgain { for_us } => {
                write!(f, "n1 is wiped, and runs as a cluster of its own for {}", Ms(*for_us))
            }
            Fault::LoseMajority { order, down_us, come_back } => {
                let lost = nodes(&order[..=order.len() / 2]);
                let later = if *come_back { ", and they come back" } else { "" };
                write!(
                    f,
                    "{lost} are lost for good, and {} later a new cluster is made of the \
                     others{later}",
                    Ms(*down_us)
                )
            }
            Fault::Install { order, level, every_us, down_us: _ } => {
                write!(
                    f,
                    "{} get a program for level {level}, one every {}",
                    nodes(order),
                    Ms(*every_us)
                )
            }
            Fault::PinLevel { level: Some(level) } => {
                write!(f, "pin the level of the cluster at {level}")
            }
            Fault::PinLevel { level: None } => f.write_str("release the level of the cluster"),
            Fault::Move { nodes: moved, exchange, down_us: _ } => {
                let to = if *exchange && moved.len() > 1 {
                    "the addresses of each other"
                } else {
                    "new addresses"
                };
                write!(f, "{} come back on {to}", nodes(moved))
            }
        }
    }
}
