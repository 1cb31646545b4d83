//! The schedule of faults, drawn from the seed before the run begins. The effects are recorded in
//! `faults.jsonl`.

pub(super) mod admission; // the checks and the consent before a run on a deployed cluster
pub(crate) mod prefix; // the keys of a run in a shared cluster
pub(crate) mod scenario; // the settings of a run
pub(super) mod sizes; // limits on logs and snapshots

use std::time::Duration;

use fastrand::Rng;
use serde::Serialize;
use serde::ser::SerializeStruct as _;
use sim::names;

use crate::cluster::conditions::can_leave_majority;
use crate::fault::shape::Shape;
use crate::fault::target::Layout;
use crate::fault::{Fault, ProcessFault};
use crate::host::network::Backend;

/// The cluster for which faults are scheduled, and the limits on which faults are allowed in it.
#[derive(Clone, Debug)]
pub(crate) struct Scope {
    pub(crate) layout: Layout,
    /// Whether the cluster is a deployed one (`--cluster`), which may have other clients, instead
    /// of one that chaos starts.
    pub(crate) is_deployed: bool,
    /// Whether faults must leave a majority up, connected and reachable by clients. That holds for
    /// a deployed cluster without `--allow-outage`.
    pub(crate) keeps_majority: bool,
}

impl Scope {
    /// Returns the scope of a cluster that chaos starts, with this many nodes and client hosts.
    pub(crate) fn local(nodes: usize, clients: usize) -> Scope {
        Scope {
            layout: Layout::numbered(nodes, clients),
            is_deployed: false,
            keeps_majority: false,
        }
    }

    /// Returns whether `fault` is possible in this cluster and, if `keeps_majority` is set, can be
    /// injected without taking the majority away.
    pub(crate) fn admits(&self, fault: &Fault) -> bool {
        fault.check(&self.layout).is_ok()
            && (!self.keeps_majority || can_leave_majority(fault, &self.layout))
    }
}

/// A fault with its start time and its duration.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Step {
    pub(crate) at: Duration,
    pub(crate) hold: Duration,
    pub(crate) fault: Fault,
    /// The node that led when this fault began in the original run, if `chaos replay` is repeating
    /// one.
    pub(crate) leader: Option<String>,
}

impl Step {
    /// Returns a warning if `chaos replay` repeats this fault under another leader, so that the
    /// nodes it names no longer have their original roles as leader or follower.
    pub(crate) fn change_of_roles(&self, leader: Option<&str>) -> Option<String> {
        let then = self.leader.as_deref()?;
        let now = leader.unwrap_or("no node");
        let words = self.fault.to_string();
        let place = |node| words.split(' ').position(|word| word.split(',').any(|it| it == node));
        let is_ordered = matches!(self.fault, Fault::Partition(Shape::Ring(_) | Shape::Bridge(_)));
        (place(then) != place(now) || (is_ordered && then != now))
            .then(|| format!("{then} led in the original run, but {now} leads in this one"))
    }

    /// Returns whether the fault is `recover`, which rebuilds the cluster from one node. That
    /// changes the versions of keys, and prolongs leases, locks and cache reservations.
    pub(crate) fn recovers(&self) -> bool {
        matches!(self.fault, Fault::Process(ProcessFault::Recover, ..))
    }
}

impl Serialize for Step {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let mut line = serializer.serialize_struct("Step", 3)?;
        line.serialize_field("at_ms", &ms(self.at))?;
        line.serialize_field("for_ms", &ms(self.hold))?;
        line.serialize_field("inject", &self.fault.to_string())?;
        line.end()
    }
}

/// A kind of fault, such as `kill`, from which a random fault schedule can choose.
pub(crate) struct Kind {
    /// The kind's name in `--faults`.
    pub(crate) name: &'static str,
    /// The faults of this kind from which one is drawn. A fault that is listed twice is twice as
    /// likely.
    forms: &'static [&'static str],
    /// Whether the fault must not overlap with others, because it disables so much of the cluster
    /// that they would prove nothing.
    alone: bool,
}

/// All kinds of faults that can be drawn, in the order in which error messages list them.
pub(crate) const KINDS: [Kind; 25] = [
    Kind {
        name: names::KILL,
        forms: &["kill leader", "kill leader", "kill follower", "kill minority", "kill all"],
        alone: true,
    },
    Kind {
        name: names::RESTART,
        forms: &["restart leader", "restart one", "restart all", "restart all"],
        alone: true,
    },
    Kind { name: names::CRASH_LOOP, forms: &["crash-loop one", "crash-loop leader"], alone: true },
    Kind {
        name: names::PAUSE,
        forms: &["pause leader", "pause leader", "pause follower", "pause minority"],
        alone: false,
    },
    Kind {
        name: names::PARTITION,
        forms: &[
            "partition leader",
            "partition halves",
            "partition minority",
            "partition ring",
            "partition bridge",
            "partition clients leader",
        ],
        alone: false,
    },
    Kind {
        name: names::ONE_WAY,
        forms: &["one-way leader follower", "one-way follower leader"],
        alone: false,
    },
    Kind {
        name: names::LOSS,
        forms: &["loss 5% all", "loss 30% one", "loss 100% c1"],
        alone: false,
    },
    Kind { name: names::RESET, forms: &["reset one", "reset leader"], alone: false },
    Kind { name: names::DELAY, forms: &["delay 20ms all", "delay 100ms one"], alone: false },
    Kind { name: names::JITTER, forms: &["jitter 30ms all"], alone: false },
    Kind { name: names::REORDER, forms: &["reorder 10% all"], alone: false },
    Kind { name: names::DUPLICATE, forms: &["duplicate 10% all"], alone: false },
    Kind { name: names::RATE, forms: &["rate 128KiB one"], alone: false },
    Kind {
        name: names::TRUNCATE,
        forms: &["truncate follower", "truncate leader", "truncate one 20000"],
        alone: true,
    },
    Kind { name: names::FLIP, forms: &["flip follower", "flip leader"], alone: true },
    Kind { name: names::DISK_FULL, forms: &["disk-full one", "disk-full leader"], alone: true },
    Kind { name: names::WIPE, forms: &["wipe follower"], alone: true },
    Kind { name: names::MOVE, forms: &["move leader", "move minority", "move all"], alone: true },
    Kind {
        name: names::REPLACE,
        forms: &["replace leader", "replace follower", "replace minority"],
        alone: true,
    },
    Kind {
        name: names::REMOVE,
        forms: &["remove leader", "remove follower", "remove minority"],
        alone: true,
    },
    // Any other node may lack acknowledged writes.
    Kind { name: names::RECOVER, forms: &["recover leader"], alone: true },
    Kind { name: names::TRANSFER, forms: &[names::TRANSFER], alone: false },
    Kind {
        name: names::SLOW_DISK,
        forms: &["slow-disk leader", "slow-disk majority 50ms"],
        alone: true,
    },
    Kind {
        name: names::POWER_CUT,
        forms: &["power-cut leader", "power-cut majority", "power-cut all", "power-cut all"],
        alone: true,
    },
    // Only jumps are drawn, because under a fast clock leases may rightly expire early.
    Kind {
        name: names::CLOCK_SKEW,
        forms: &["clock-skew leader +1h", "clock-skew one -1h"],
        alone: true,
    },
];

/// The default kinds: faults of processes and connections that every host supports.
pub(crate) const DEFAULT_KINDS: [&str; 8] = [
    names::KILL,
    names::RESTART,
    names::CRASH_LOOP,
    names::PAUSE,
    names::PARTITION,
    names::ONE_WAY,
    names::LOSS,
    names::RESET,
];
/// The word in `--faults` for every kind that is possible in this cluster and on this host.
pub(crate) const ALL: &str = "all";
/// The value of `--faults` that asks for a run without faults.
pub(crate) const NONE: &str = "none";
/// The kinds of faults that the iptables backend does not support.
const ONLY_WITH_TUN: [&str; 5] =
    [names::DELAY, names::JITTER, names::REORDER, names::DUPLICATE, names::RATE];

/// Replaces `all` by every kind that is possible in this cluster and on this host.
pub(crate) fn named(names: Vec<String>, scope: &Scope, backend: Backend) -> Vec<String> {
    if !names.iter().any(|name| name == ALL) {
        return names;
    }
    let can = |kind: &&Kind| {
        kind.fits(scope) && (backend == Backend::Tun || !ONLY_WITH_TUN.contains(&kind.name))
    };
    let mut all: Vec<String> = KINDS.iter().filter(can).map(|kind| kind.name.to_owned()).collect();
    // Other names that are not among these are kept, so that they are refused with a reason.
    let others: Vec<String> =
        names.into_iter().filter(|name| name != ALL && !all.contains(name)).collect();
    all.extend(others);
    all
}

/// Returns the kind of fault with this name.
pub(crate) fn kind(name: &str) -> Option<&'static Kind> {
    KINDS.iter().find(|kind| kind.name == name)
}

/// The time without faults at the beginning, so that the cluster is known to work.
const QUIET: Duration = Duration::from_secs(2);
/// The time without faults at the end, in which the clients see the recovery.
const AFTERWARDS: Duration = Duration::from_secs(1);

impl Kind {
    /// Returns the faults of this kind that are possible in this cluster.
    fn faults(&self, scope: &Scope) -> Vec<Fault> {
        let fault = |form: &&str| {
            Fault::parse(&form.split(' ').collect::<Vec<_>>()).expect("our own words")
        };
        self.forms.iter().map(fault).filter(|fault| scope.admits(fault)).collect()
    }

    /// Returns whether any fault of this kind is possible in this cluster.
    pub(crate) fn fits(&self, scope: &Scope) -> bool {
        !self.faults(scope).is_empty()
    }
}

/// The shortest duration of a fault: a shorter one may have no effect.
const HOLD_MIN: Duration = Duration::from_millis(300);

/// Returns how long one fault and the pause after it may take, so that `kinds` different faults fit
/// into a run of length `time`.
fn share(kinds: usize, time: Duration) -> Duration {
    time.saturating_sub(QUIET + AFTERWARDS) / u32::try_from(kinds.max(1)).unwrap_or(u32::MAX)
}

/// Returns the shortest run in which this many kinds of faults can occur.
pub(crate) fn time_min(kinds: usize) -> Duration {
    QUIET + AFTERWARDS + HOLD_MIN * 3 / 2 * u32::try_from(kinds).unwrap_or(u32::MAX)
}

/// Draws the schedule of a run. Every kind occurs, and none occurs twice as often as another.
pub(crate) fn draw(names: &[String], scope: &Scope, time: Duration, seed: u64) -> Vec<Step> {
    let mut rng = Rng::with_seed(seed);
    let known = names.iter().filter_map(|name| kind(name)).map(|kind| (kind, kind.faults(scope)));
    let kinds: Vec<(&Kind, Vec<Fault>)> = known.filter(|(_, faults)| !faults.is_empty()).collect();
    let mut steps = Vec::new();
    let mut deck: Vec<&(&Kind, Vec<Fault>)> = Vec::new();
    let share = share(kinds.len(), time);
    let mut at = QUIET;
    let end = time.saturating_sub(AFTERWARDS);
    while !kinds.is_empty() {
        if deck.is_empty() {
            deck = kinds.iter().collect();
            rng.shuffle(&mut deck);
        }
        let Some((drawn, faults)) = deck.pop() else { break };
        // In a short run faults are short too, so that there are several.
        let hold = Duration::from_millis(rng.u64(700..4_000)).min(time / 8).min(share * 2 / 3);
        if at + hold > end {
            break;
        }
        let fault = rng.choice(faults).expect("only such kinds are drawn").clone();
        steps.push(Step { at, hold, fault, leader: None });
        // Sometimes the next begins before this has ended. Two together could take the majority.
        let overlaps = !scope.keeps_majority
            && !drawn.alone
            && deck.last().is_some_and(|(next, _)| !next.alone)
            && rng.u32(..3) == 0;
        at += if overlaps {
            hold / 2
        } else {
            hold + Duration::from_millis(rng.u64(200..1_500)).min(time / 16).min(share / 3)
        };
    }
    steps
}

/// Returns whether one of these faults must lead to a new leader.
pub(crate) fn deposes(steps: &[Step]) -> bool {
    // Faults shorter than an election timeout do not depose a leader.
    steps.iter().any(|step| step.fault.deposes() && step.hold >= Duration::from_secs(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local(nodes: usize) -> Scope {
        Scope::local(nodes, 1)
    }

    #[test]
    fn a_schedule_that_must_keep_the_majority_has_no_fault_of_all_nodes_and_no_overlaps() {
        let kinds = crate::cluster::deployed::KINDS.map(String::from);
        let takes_majority = |keeps_majority| {
            let scope = Scope { keeps_majority, ..local(5) };
            let steps = draw(&kinds, &scope, Duration::from_secs(3600), 7);
            let is_total = |step: &Step| {
                let words = step.fault.to_string();
                ["kill all", "restart all", "partition ring"].contains(&words.as_str())
            };
            let overlaps = steps.windows(2).any(|pair| pair[1].at < pair[0].at + pair[0].hold);
            [steps.iter().any(is_total), overlaps]
        };
        assert_eq!(takes_majority(true), [false, false]);
        assert_eq!(takes_majority(false), [true, true]);
    }

    fn all() -> Vec<String> {
        KINDS.iter().map(|kind| kind.name.to_owned()).collect()
    }

    #[test]
    fn all_means_every_fault_that_the_cluster_and_the_host_support() {
        let names = |nodes, backend| named(vec![ALL.to_owned()], &local(nodes), backend);
        assert_eq!(names(5, Backend::Tun), all());
        assert_eq!(names(5, Backend::Iptables).len(), all().len() - ONLY_WITH_TUN.len());
        assert!(!names(1, Backend::Tun).contains(&"one-way".to_owned()));
        let some = vec!["kill".to_owned()];
        assert_eq!(named(some.clone(), &local(5), Backend::Tun), some);
        assert!(
            named(vec!["all".to_owned(), "kil".to_owned()], &local(3), Backend::Tun)
                .contains(&"kil".to_owned()),
            "a slip is not passed over"
        );
    }

    #[test]
    fn the_same_seed_gives_the_same_fault_schedule() {
        let time = Duration::from_secs(60);
        assert_eq!(draw(&all(), &local(5), time, 7), draw(&all(), &local(5), time, 7));
        assert_ne!(draw(&all(), &local(5), time, 7), draw(&all(), &local(5), time, 8));
    }

    #[test]
    fn every_kind_of_fault_is_drawn_and_every_drawn_fault_is_valid() {
        let steps = draw(&all(), &local(5), Duration::from_secs(120), 7);
        for kind in &KINDS {
            assert!(
                steps.iter().any(|step| step.fault.kind() == kind.name),
                "{} in {steps:?}",
                kind.name
            );
            for form in kind.forms {
                Fault::parse(&form.split(' ').collect::<Vec<_>>()).expect(form);
            }
        }
    }

    #[test]
    fn a_run_that_is_long_enough_contains_every_kind_of_fault() {
        for (count, seed) in
            (1..=KINDS.len()).flat_map(|count| (0..50).map(move |seed| (count, seed)))
        {
            let names = &all()[..count];
            let time = time_min(count).max(Duration::from_secs(5));
            let steps = draw(names, &local(5), time, seed);
            for name in names {
                assert!(
                    steps.iter().any(|step| step.fault.kind() == name),
                    "{name} in {time:?} from seed {seed}: {steps:?}"
                );
            }
            assert!(steps.iter().all(|step| step.hold >= HOLD_MIN), "{steps:?}");
        }
    }

    #[test]
    fn random_schedules_leave_the_start_and_the_end_of_a_run_free_of_faults() {
        for seed in 0..200 {
            let time = Duration::from_secs(5 + seed % 60);
            let steps =
                draw(&all(), &local(1 + usize::try_from(seed % 7).expect("a few")), time, seed);
            assert!(!steps.is_empty(), "{time:?}");
            assert!(
                steps
                    .iter()
                    .all(|step| step.at >= QUIET && step.at + step.hold <= time - AFTERWARDS),
                "{steps:?}"
            );
        }
    }

    #[test]
    fn faults_that_affect_too_many_nodes_do_not_overlap_with_others() {
        for seed in 0..200 {
            let steps = draw(&all(), &local(5), Duration::from_secs(120), seed);
            for pair in steps.windows(2).filter(|pair| pair[1].at < pair[0].at + pair[0].hold) {
                for step in pair {
                    let kind = kind(step.fault.kind()).expect("a kind");
                    assert!(!kind.alone, "{pair:?}");
                }
            }
        }
    }

    #[test]
    fn repeating_a_fault_warns_if_its_target_node_has_gained_or_lost_leadership() {
        for (words, warns) in [
            ("kill n1", true),
            ("kill n2,n3", true),
            ("kill n3", false),
            ("kill n1,n2", false),
            ("one-way n1 n2", true),
            ("partition bridge n1,n2,n3", true),
        ] {
            let fault = Fault::parse(&Vec::from_iter(words.split(' '))).expect(words);
            let step = Step { at: QUIET, hold: HOLD_MIN, fault, leader: Some("n1".into()) };
            assert_eq!(step.change_of_roles(Some("n2")).is_some(), warns, "{words}");
            assert_eq!(step.change_of_roles(Some("n1")), None);
        }
    }
}
