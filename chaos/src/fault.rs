//! Faults and their notation: `pause leader`, `partition n1,n2`, `loss 10% n2`, `one-way n1 n3`.
//! The command line, scenarios, plans and records all use it.

pub(crate) mod aim; // the hosts and links that a fault hits
pub(crate) mod effect; // the measured effect of a fault
pub(crate) mod shape; // which links a partition cuts
pub(crate) mod skew; // how a clock is wrong
pub(crate) mod target; // the affected nodes and hosts

use std::fmt;
use std::time::Duration;

use fastrand::Rng;
use sim::names;

use self::aim::Aim;
use self::shape::Shape;
use self::skew::Skew;
use self::target::{Layout, Target};

/// A fault that can be injected into a real cluster, with its targets.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Fault {
    /// A fault of processes or of their files.
    Process(ProcessFault, Target),
    /// Links between nodes are cut.
    Partition(Shape),
    /// Packets from the first target to the second are dropped; the other direction works.
    OneWay(Target, Target),
    /// A fault on all links from and to these hosts.
    Links(LinkFault, Target),
    /// A fault on the links from the first target to the second.
    Link(LinkFault, Target, Target),
    /// The leader hands leadership to this node, or to one that it chooses.
    Transfer(Option<Target>),
}

/// Faults of a process or of its files.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum ProcessFault {
    /// The node is killed with SIGKILL, and stays down until the fault is healed.
    Kill,
    /// The node is killed with SIGKILL, and restarted at once.
    Restart,
    /// A restart in which the disk loses or tears what was not flushed.
    PowerCut,
    /// The node is killed and restarted repeatedly, sometimes while it is still starting.
    CrashLoop,
    /// The node is paused with SIGSTOP.
    Pause,
    /// A restart, with this many bytes cut off the data in one of the node's files.
    Truncate(u64),
    /// A restart, with one flipped bit in one of the node's files.
    Flip,
    /// A restart on a small disk, which is then filled.
    DiskFull,
    /// A restart with an empty data directory.
    Wipe,
    /// A restart with a different peer address.
    Move,
    /// The node is lost for good, with its data, and a new member gets its place.
    Replace,
    /// The node is removed from the cluster and stopped; healing adds it again as a new member.
    Remove,
    /// All other nodes are lost for good, and a new cluster is made of this one.
    Recover,
    /// Every sync takes this much longer.
    SlowDisk(Duration),
    /// The node's clock jumps or runs at the wrong speed.
    ClockSkew(Skew),
}

/// A fault of the packets on a network link.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum LinkFault {
    /// This share of the packets is lost.
    Loss(f64),
    /// Connections are reset.
    Reset,
    /// An additional delay of all packets.
    Delay(Duration),
    /// A random additional delay up to this, drawn per packet; the order is kept.
    Jitter(Duration),
    /// This share of the packets is delayed so that later ones overtake them.
    Reorder(f64),
    /// This share of the packets is duplicated.
    Duplicate(f64),
    /// The bandwidth in bytes per second.
    Rate(u64),
}

/// An error in the text of a fault.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct ParseFaultError(String);

/// The name and the syntax of every fault.
pub(crate) const ALL: [(&str, &str); 25] = [
    (names::KILL, "kill WHO"),
    (names::RESTART, "restart WHO"),
    (names::CRASH_LOOP, "crash-loop WHO"),
    (names::PAUSE, "pause WHO"),
    (names::PARTITION, "partition WHO | halves | ring [ORDER] | bridge [ORDER] | clients [WHO]"),
    (names::ONE_WAY, "one-way FROM TO"),
    (names::LOSS, "loss 10% [WHO | FROM TO]"),
    (names::RESET, "reset [WHO | FROM TO]"),
    (names::DELAY, "delay 50ms [WHO | FROM TO]"),
    (names::JITTER, "jitter 20ms [WHO | FROM TO]"),
    (names::REORDER, "reorder 10% [WHO | FROM TO]"),
    (names::DUPLICATE, "duplicate 10% [WHO | FROM TO]"),
    (names::RATE, "rate 64KiB [WHO | FROM TO]"),
    (names::TRUNCATE, "truncate WHO [BYTES]"),
    (names::FLIP, "flip WHO"),
    (names::DISK_FULL, "disk-full WHO"),
    (names::WIPE, "wipe WHO"),
    (names::MOVE, "move WHO"),
    (names::REPLACE, "replace WHO"),
    (names::REMOVE, "remove WHO"),
    (names::RECOVER, "recover WHO"),
    (names::TRANSFER, "transfer [WHO]"),
    (names::SLOW_DISK, "slow-disk WHO [200ms]"),
    (names::POWER_CUT, "power-cut WHO"),
    (names::CLOCK_SKEW, "clock-skew WHO [+1h | -1h | x2]"),
];

/// The longest delay of a packet.
const TIME_MAX: Duration = Duration::from_secs(3600);
/// The number of bytes that `truncate` cuts off by default.
const TRUNCATE_BYTES: u64 = 512;
/// The default delay of a sync on a slow disk.
const SYNC_DELAY: Duration = Duration::from_millis(200);
/// The default clock skew, which is one hour ahead.
const SKEW: Skew = Skew::Offset { ms: 3_600_000 };

/// The number of random choices of targets that are tried for each possible leader before a fault
/// is rejected. It is enough for `one-way one one` to pick two different nodes.
const DRAWS: u64 = 16;

impl Fault {
    /// Parses a fault from its words, such as `["pause", "leader"]`.
    ///
    /// # Errors
    ///
    /// The name is unknown or the arguments are wrong. The message shows what is valid.
    pub(crate) fn parse<W: AsRef<str>>(words: &[W]) -> Result<Fault, ParseFaultError> {
        let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
        let Some((&name, rest)) = words.split_first() else {
            return Err(ParseFaultError("name a fault, for example `kill leader`".into()));
        };
        let Some((_, usage)) = ALL.iter().find(|(known, _)| *known == name) else {
            let known: Vec<&str> = ALL.iter().map(|(name, _)| *name).collect();
            return Err(ParseFaultError(format!(
                "unknown fault {name}: choose from {}",
                known.join(", ")
            )));
        };
        Fault::parse_rest(name, rest)
            .map_err(|why| ParseFaultError(format!("{}: {why}; usage: {usage}", words.join(" "))))
    }

    fn parse_rest(name: &str, rest: &[&str]) -> Result<Fault, String> {
        let process = |fault| match rest {
            [who] => Ok(Fault::Process(fault, who.parse()?)),
            [] => Err("the target is missing".to_owned()),
            [_, extra, ..] => Err(format!("unexpected {extra}")),
        };
        let link = |fault, targets: &[&str]| match targets {
            [] => Ok(Fault::Links(fault, Target::All)),
            [who] => Ok(Fault::Links(fault, who.parse()?)),
            [from, to] => Ok(Fault::Link(fault, from.parse()?, to.parse()?)),
            [_, _, extra, ..] => Err(format!("unexpected {extra}")),
        };
        // A number, then the targets.
        let with_amount = |make: &dyn Fn(&str) -> Result<LinkFault, String>| match rest {
            [] => Err("the amount is missing".to_owned()),
            [figure, targets @ ..] => link(make(figure)?, targets),
        };
        match name {
            names::KILL => process(ProcessFault::Kill),
            names::RESTART => process(ProcessFault::Restart),
            names::POWER_CUT => process(ProcessFault::PowerCut),
            names::CRASH_LOOP => process(ProcessFault::CrashLoop),
            names::PAUSE => process(ProcessFault::Pause),
            names::FLIP => process(ProcessFault::Flip),
            names::DISK_FULL => process(ProcessFault::DiskFull),
            names::WIPE => process(ProcessFault::Wipe),
            names::MOVE => process(ProcessFault::Move),
            names::REPLACE => process(ProcessFault::Replace),
            names::REMOVE => process(ProcessFault::Remove),
            names::RECOVER => process(ProcessFault::Recover),
            names::TRUNCATE => match rest {
                [who, bytes] => {
                    Ok(Fault::Process(ProcessFault::Truncate(size(bytes)?), who.parse()?))
                }
                _ => process(ProcessFault::Truncate(TRUNCATE_BYTES)),
            },
            names::SLOW_DISK => match rest {
                [who, delay] => {
                    Ok(Fault::Process(ProcessFault::SlowDisk(time(delay)?), who.parse()?))
                }
                _ => process(ProcessFault::SlowDisk(SYNC_DELAY)),
            },
            names::CLOCK_SKEW => match rest {
                [who, skew] => {
                    Ok(Fault::Process(ProcessFault::ClockSkew(skew.parse()?), who.parse()?))
                }
                _ => process(ProcessFault::ClockSkew(SKEW)),
            },
            names::TRANSFER => match rest {
                [] => Ok(Fault::Transfer(None)),
                [who] => Ok(Fault::Transfer(Some(who.parse()?))),
                [_, extra, ..] => Err(format!("unexpected {extra}")),
            },
            names::PARTITION => Ok(Fault::Partition(Shape::parse(rest)?)),
            names::ONE_WAY => match rest {
                [from, to] => Ok(Fault::OneWay(from.parse()?, to.parse()?)),
                _ => Err("it needs two targets".to_owned()),
            },
            names::RESET => link(LinkFault::Reset, rest),
            names::LOSS => with_amount(&|figure| Ok(LinkFault::Loss(fraction(figure)?))),
            names::REORDER => with_amount(&|figure| Ok(LinkFault::Reorder(fraction(figure)?))),
            names::DUPLICATE => with_amount(&|figure| Ok(LinkFault::Duplicate(fraction(figure)?))),
            names::DELAY => with_amount(&|figure| Ok(LinkFault::Delay(time(figure)?))),
            names::JITTER => with_amount(&|figure| Ok(LinkFault::Jitter(time(figure)?))),
            names::RATE => with_amount(&|figure| Ok(LinkFault::Rate(size(figure)?))),
            _ => Err("it is not implemented".to_owned()),
        }
    }
}

impl Fault {
    /// Returns the name of the fault's kind, such as `pause`.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Fault::Process(fault, _) => fault.name(),
            Fault::Partition(_) => names::PARTITION,
            Fault::OneWay(..) => names::ONE_WAY,
            Fault::Links(fault, _) | Fault::Link(fault, ..) => fault.name(),
            Fault::Transfer(_) => names::TRANSFER,
        }
    }

    /// Checks that the fault is possible in this cluster, for some leader and some choice of random
    /// targets. The error says why it is not.
    pub(crate) fn check(&self, layout: &Layout) -> Result<(), String> {
        let mut why = String::new();
        for aim in self.sample_aims(layout) {
            match aim {
                Ok(_) => return Ok(()),
                Err(reason) => why = reason,
            }
        }
        Err(why)
    }

    /// Resolves the fault to hosts and links `DRAWS` times for each possible leader, with different
    /// random choices. Each item is one such result, or the reason why that attempt is impossible.
    pub(crate) fn sample_aims(&self, layout: &Layout) -> impl Iterator<Item = Result<Aim, String>> {
        let tries =
            (0..layout.voters).flat_map(|leader| (0..DRAWS).map(move |seed| (leader, seed)));
        tries.map(|(leader, seed)| {
            self.check_size(layout.nodes)?;
            let aim = self.aim(layout, Some(leader), &mut Rng::with_seed(seed))?;
            self.check_hosts(&aim.hosts, layout.nodes)?;
            Ok(aim)
        })
    }

    fn check_size(&self, nodes: usize) -> Result<(), String> {
        let needed = match self {
            Fault::Transfer(None) | Fault::Partition(Shape::Halves) => 2,
            Fault::Partition(Shape::Bridge(_)) => 3,
            Fault::Partition(Shape::Ring(_)) => 4,
            _ => 1,
        };
        if nodes < needed { Err(format!("it needs at least {needed} nodes")) } else { Ok(()) }
    }

    /// Fails if this is a process fault that cannot be applied to `hosts`, such as a kill of a
    /// client's host. `nodes` is the number of nodes in the cluster.
    fn check_hosts(&self, hosts: &[usize], nodes: usize) -> Result<(), String> {
        let Fault::Process(fault, _) = self else { return Ok(()) };
        match fault {
            _ if hosts.iter().any(|host| *host >= nodes) => {
                Err("a client's host runs no node".into())
            }
            ProcessFault::Replace | ProcessFault::Remove if 2 * hosts.len() >= nodes => {
                Err("a majority must be left to accept new members".into())
            }
            ProcessFault::Recover if hosts.len() != 1 || nodes < 3 => {
                Err("name exactly one survivor, in a cluster of three or more nodes".into())
            }
            _ => Ok(()),
        }
    }

    /// Returns this fault with `map` applied to each of its targets.
    pub(crate) fn map_targets(&self, mut map: impl FnMut(&Target) -> Target) -> Fault {
        match self {
            Fault::Process(fault, who) => Fault::Process(*fault, map(who)),
            Fault::Partition(Shape::Isolate(who)) => Fault::Partition(Shape::Isolate(map(who))),
            Fault::Partition(Shape::Clients(who)) => Fault::Partition(Shape::Clients(map(who))),
            Fault::Partition(_) => self.clone(),
            Fault::OneWay(from, to) => Fault::OneWay(map(from), map(to)),
            Fault::Links(fault, who) => Fault::Links(*fault, map(who)),
            Fault::Link(fault, from, to) => Fault::Link(*fault, map(from), map(to)),
            Fault::Transfer(to) => Fault::Transfer(to.as_ref().map(map)),
        }
    }

    /// Returns this fault with a random node in place of the targets `leader` and `follower`, for
    /// systems without a leader.
    pub(crate) fn without_roles(&self) -> Fault {
        self.map_targets(|who| if who.needs_leader() { Target::One } else { who.clone() })
    }

    /// Returns the most latency that the fault adds to a sync or a round trip.
    pub(crate) fn slowdown(&self) -> Duration {
        use LinkFault::{Delay, Jitter};
        match self {
            Fault::Process(ProcessFault::SlowDisk(time), _) => *time,
            Fault::Links(Delay(time) | Jitter(time), _)
            | Fault::Link(Delay(time) | Jitter(time), ..) => 2 * *time,
            _ => Duration::ZERO,
        }
    }

    /// Returns whether the fault is certain to force a change of leader if it lasts long enough, as
    /// `kill leader` is.
    pub(crate) fn deposes(&self) -> bool {
        use ProcessFault::{CrashLoop, Kill, Pause, PowerCut, Restart};
        match self {
            // After a fault of all nodes, the same one may lead again.
            Fault::Process(Kill | Restart | PowerCut | CrashLoop | Pause, who)
            | Fault::Partition(Shape::Isolate(who)) => *who == Target::Leader,
            Fault::Transfer(None) => true,
            _ => false,
        }
    }
}

/// Formats a duration without spaces, such as `1s500ms`.
fn one_word(time: Duration) -> String {
    humantime::format_duration(time).to_string().replace(' ', "")
}

/// Parses a percentage such as `10%` into a fraction above 0 and at most 1.
fn fraction(text: &str) -> Result<f64, String> {
    let percent: f64 = text
        .strip_suffix('%')
        .and_then(|number| number.parse().ok())
        .ok_or(format!("{text} is not a percentage"))?;
    if percent > 0.0 && percent <= 100.0 {
        Ok(percent / 100.0)
    } else {
        Err(format!("{text} must be above 0% and at most 100%"))
    }
}

/// Parses the delay of a packet. Longer delays than an hour are refused: a cut does the same.
pub(crate) fn time(text: &str) -> Result<Duration, String> {
    let time =
        cli::parse_duration(text).map_err(|error| format!("{text} is not a duration: {error}"))?;
    if !time.is_zero() && time <= TIME_MAX {
        Ok(time)
    } else {
        Err(format!("{text} must be above 0 and at most 1h"))
    }
}

pub(crate) fn size(text: &str) -> Result<u64, String> {
    let size = cli::parse_size(text)
        .map_err(|error| format!("{text} is not a number of bytes: {error}"))?;
    if size > 0 { Ok(size) } else { Err("0 bytes have no effect".to_owned()) }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Process(ProcessFault::Truncate(bytes), who) => {
                write!(f, "truncate {who} {bytes}")
            }
            Fault::Process(fault @ ProcessFault::SlowDisk(delay), who) => {
                write!(f, "{} {who} {}", fault.name(), one_word(*delay))
            }
            Fault::Process(fault @ ProcessFault::ClockSkew(skew), who) => {
                write!(f, "{} {who} {skew}", fault.name())
            }
            Fault::Process(fault, who) => write!(f, "{} {who}", fault.name()),
            Fault::Partition(shape) => write!(f, "partition {shape}"),
            Fault::OneWay(from, to) => write!(f, "one-way {from} {to}"),
            Fault::Links(fault, who) => write!(f, "{fault} {who}"),
            Fault::Link(fault, from, to) => write!(f, "{fault} {from} {to}"),
            Fault::Transfer(None) => f.write_str(names::TRANSFER),
            Fault::Transfer(Some(to)) => write!(f, "transfer {to}"),
        }
    }
}

impl LinkFault {
    /// Returns the fault's name on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            LinkFault::Loss(_) => names::LOSS,
            LinkFault::Reset => names::RESET,
            LinkFault::Delay(_) => names::DELAY,
            LinkFault::Jitter(_) => names::JITTER,
            LinkFault::Reorder(_) => names::REORDER,
            LinkFault::Duplicate(_) => names::DUPLICATE,
            LinkFault::Rate(_) => names::RATE,
        }
    }
}

impl ProcessFault {
    /// Returns the fault's name on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            ProcessFault::Kill => names::KILL,
            ProcessFault::Restart => names::RESTART,
            ProcessFault::PowerCut => names::POWER_CUT,
            ProcessFault::CrashLoop => names::CRASH_LOOP,
            ProcessFault::Pause => names::PAUSE,
            ProcessFault::Truncate(_) => names::TRUNCATE,
            ProcessFault::Flip => names::FLIP,
            ProcessFault::DiskFull => names::DISK_FULL,
            ProcessFault::Wipe => names::WIPE,
            ProcessFault::Move => names::MOVE,
            ProcessFault::Replace => names::REPLACE,
            ProcessFault::Remove => names::REMOVE,
            ProcessFault::Recover => names::RECOVER,
            ProcessFault::SlowDisk(_) => names::SLOW_DISK,
            ProcessFault::ClockSkew(_) => names::CLOCK_SKEW,
        }
    }
}

impl fmt::Display for LinkFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())?;
        match self {
            LinkFault::Loss(fraction)
            | LinkFault::Reorder(fraction)
            | LinkFault::Duplicate(fraction) => {
                write!(f, " {}%", fraction * 100.0)
            }
            LinkFault::Delay(time) | LinkFault::Jitter(time) => {
                write!(f, " {}", one_word(*time))
            }
            LinkFault::Rate(bytes) => write!(f, " {bytes}"),
            LinkFault::Reset => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Fault, ParseFaultError> {
        Fault::parse(&line.split(' ').collect::<Vec<_>>())
    }

    #[test]
    fn every_fault_is_printed_as_it_is_parsed() {
        for line in [
            "kill leader",
            "restart all",
            "power-cut majority",
            "crash-loop follower",
            "move all",
            "replace one",
            "remove minority",
            "recover leader",
            "transfer",
            "transfer n2",
            "pause n1,n3",
            "partition n1,n2",
            "partition leader",
            "partition halves",
            "partition minority",
            "partition ring",
            "partition bridge",
            "partition clients",
            "partition clients leader",
            "one-way n1 n3",
            "loss 10% n2",
            "reset all",
            "reset n1 n2",
            "delay 50ms n1 n3",
            "jitter 1s500ms all",
            "reorder 2.5% all",
            "duplicate 100% minority",
            "rate 65536 majority",
            "truncate n2 512",
            "flip n2",
            "disk-full leader",
            "wipe n5",
            "partition bridge n2,n1,n3",
            "slow-disk n1 1s500ms",
            "clock-skew leader -1h",
            "clock-skew n1 +250ms",
            "clock-skew n1 x1.5",
        ] {
            assert_eq!(parse(line).unwrap().to_string(), line);
            assert_eq!(parse(line).unwrap().kind(), line.split(' ').next().unwrap());
        }
        assert_eq!(parse("rate 64KiB").unwrap().to_string(), "rate 65536 all");
        assert_eq!(parse("truncate n2").unwrap().to_string(), "truncate n2 512");
        for (name, usage) in ALL {
            assert!(usage.starts_with(name), "{usage}");
        }
    }

    #[test]
    fn only_faults_certain_to_hit_the_leader_are_expected_to_force_a_leader_change() {
        for line in [
            "kill leader",
            "restart leader",
            "crash-loop leader",
            "pause leader",
            "partition leader",
            "transfer",
        ] {
            assert!(parse(line).unwrap().deposes(), "{line}");
        }
        for line in [
            "kill minority",
            "pause all",
            "pause n1",
            "partition halves",
            "partition clients leader",
            "one-way leader n1",
            "flip leader",
            "transfer n1",
        ] {
            assert!(!parse(line).unwrap().deposes(), "{line}");
        }
    }

    #[test]
    fn a_fault_is_rejected_if_the_cluster_has_too_few_nodes_for_it() {
        let fits =
            |line: &str, nodes: usize| parse(line).unwrap().check(&Layout::numbered(nodes, 1));
        for (line, nodes_min) in [
            ("kill leader", 1),
            ("pause all", 1),
            ("loss 5% all", 1),
            ("reset c1 n1", 1),
            ("partition clients leader", 1),
            ("wipe follower", 2),
            ("partition leader", 2),
            ("partition halves", 2),
            ("one-way leader follower", 2),
            ("one-way n1 leader", 2),
            ("one-way one one", 2),
            ("transfer", 2),
            ("transfer follower", 2),
            ("remove leader", 3),
            ("kill minority", 3),
            ("partition bridge", 3),
            ("partition minority", 3),
            ("partition ring", 4),
            ("kill n5", 5),
        ] {
            for nodes in 1..=6 {
                assert_eq!(
                    fits(line, nodes).is_ok(),
                    nodes >= nodes_min,
                    "{line} among {nodes}: {:?}",
                    fits(line, nodes)
                );
            }
        }
        for line in [
            "kill c1",
            "partition ring n1,n2",
            "kill c2",
            "one-way leader leader",
            "partition all",
            "delay 1s n1 n1",
            "remove majority",
            "transfer all",
        ] {
            assert!(fits(line, 5).is_err(), "{line}");
        }
    }

    #[test]
    fn the_error_for_an_invalid_fault_shows_the_valid_syntax() {
        let with_message = |line: &str, word: &str| {
            let error = parse(line).unwrap_err().to_string();
            assert!(error.contains(word), "{line}: {error}");
        };
        with_message("explode n1", "unknown fault explode: choose from kill, ");
        with_message("kill", "kill: the target is missing; usage: kill WHO");
        with_message("kill n1 n2", "unexpected n2");
        with_message("loss n1", "n1 is not a percentage");
        with_message("loss 0%", "must be above 0%");
        with_message("loss 101%", "must be above 0%");
        with_message("delay 50", "is not a duration");
        for line in ["delay 0ms", "jitter 0s n1", "delay 3601s", "delay 10000000000000000000s n1"] {
            with_message(line, "above 0 and at most 1h");
        }
        assert_eq!(parse("delay 1h").unwrap().to_string(), "delay 1h all");
        for skew in ["1h", "+0s", "x0", "x1", "xNaN", "x1e9", "+900y"] {
            with_message(&format!("clock-skew n1 {skew}"), "must be a jump");
        }
        with_message("rate 0", "0 bytes");
        with_message("one-way n1", "two targets");
        with_message("partition", "usage: partition WHO");
        with_message("pause n1,", "an empty name");
    }
}
