//! The models: the start of each search, and the number of events of each kind.

use raft::*;
use test_support::effort;

use crate::disk::Disk;
use crate::node::{Event, Node};
use crate::search::{Seen, search};

/// The kinds of events, such as crashes and proposals, that may each happen only a limited number
/// of times in an exhaustive search.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Campaign,
    Forget,
    StepDown,
    Beat,
    Propose,
    Read,
    Break,
    Crash,
    Damage,
    Compact,
    /// A message is duplicated: it is delivered, and also stays in flight.
    Repeat,
    /// A node's disk write stays unfinished while other events happen.
    LateSave,
}

pub(crate) const KINDS: usize = 12;
/// The value in a `Budget` that lets a search use a kind of event any number of times.
const ANY: u8 = u8::MAX;

impl Event {
    /// Returns the kind of event whose limit in a search this event counts against, or `None` if it
    /// may happen any number of times.
    pub(crate) fn kind(&self) -> Option<Kind> {
        match self {
            Event::Campaign => Some(Kind::Campaign),
            Event::Forget => Some(Kind::Forget),
            Event::StepDown => Some(Kind::StepDown),
            Event::Beat => Some(Kind::Beat),
            Event::Propose => Some(Kind::Propose),
            Event::Read(_) => Some(Kind::Read),
            Event::Break(_) => Some(Kind::Break),
            Event::Crash { .. } | Event::CrashInstalling => Some(Kind::Crash),
            Event::Damage { .. } => Some(Kind::Damage),
            Event::Compact => Some(Kind::Compact),
            Event::Saved | Event::Fetch(_) | Event::Install => None,
        }
    }
}

/// How many more events of each `Kind` a search may try in one sequence of events.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Budget(pub(crate) [u8; KINDS]);

impl Budget {
    const fn nothing() -> Budget {
        Budget([0; KINDS])
    }

    const fn and(mut self, count: u8, kind: Kind) -> Budget {
        self.0[kind as usize] = count;
        self
    }
}

/// The scenario of an exhaustive search over three Raft nodes: the events that set up its initial
/// state, and the events that it tries in every order.
#[derive(Clone, Copy)]
pub(crate) struct Model {
    pub(crate) name: &'static str,
    pub(crate) nodes: fn() -> [Node; 3],
    /// Whether the three nodes start in the same state, so that the first event need only be tried
    /// on one.
    pub(crate) is_symmetric: bool,
    /// The events that set up the search's initial state, each with its node. All messages are
    /// delivered in between.
    pub(crate) before: &'static [(u8, Event)],
    pub(crate) left: Budget,
    depths: Depths,
    /// The minimum of terms, commits, reads and snapshot installs that the search must encounter.
    /// With fewer the test fails, because it would prove nothing.
    pub(crate) expected: Seen,
}

/// The maximum length of the event sequences that a search tries: one for ordinary test runs, and
/// one for `cargo xtask soak explore`.
#[derive(Clone, Copy)]
struct Depths {
    in_tests: usize,
    deep: usize,
}

fn node(id: u64, append_bytes_max: usize, disk: Disk) -> Node {
    let config = Config {
        id: NodeId(id),
        incarnation: Incarnation(1),
        seed: id,
        election_ticks: 1 << 20, // nobody's clock decides here
        heartbeat_ticks: 1,
        append_bytes_max,
        inflight_appends_max: 64,
        inflight_bytes_max: 8 << 20,
        uncommitted_bytes_max: 16 << 20,
        unsaved_bytes_max: 16 << 20,
    };
    Node::new(config, disk)
}

fn disk(term: u64, terms: &[u64]) -> Disk {
    let meta = |(index, term): (u64, &u64)| EntryMeta {
        index: Index(index),
        term: Term(*term),
        payload_len: 10,
        kind: EntryKind::Command,
    };
    let entries = (1..).zip(terms).map(meta).collect();
    Disk { hard_state: HardState { term: Term(term), voted_for: None }, entries, ..Disk::default() }
}

const ALL: usize = 1 << 20; // bytes in an append: more than there are

/// The search scenario from which others are derived: node 1 leads term 1, and all nodes have its
/// no-op entry and know that it is committed.
const LED: Model = Model {
    name: "",
    nodes: || [1, 2, 3].map(|id| node(id, ALL, Disk::default())),
    is_symmetric: false,
    before: &[(1, Event::Campaign), (1, Event::Beat)],
    left: Budget::nothing(),
    depths: Depths { in_tests: 0, deep: 0 },
    expected: Seen { term_max: 1, committed_max: 1, reads: 0, installs: 0 },
};

/// A search scenario with the first elections, with a crash before, during or after any disk write.
const ELECTIONS: Model = Model {
    name: "elections",
    is_symmetric: true,
    before: &[],
    left: Budget::nothing().and(2, Kind::Campaign).and(1, Kind::Crash).and(ANY, Kind::LateSave),
    depths: Depths { in_tests: 11, deep: 17 },
    ..LED
};

const REPLICATION: Model = Model {
    name: "replication",
    left: Budget::nothing()
        .and(1, Kind::Campaign)
        .and(1, Kind::Forget)
        .and(1, Kind::Propose)
        .and(1, Kind::Crash)
        .and(ANY, Kind::LateSave),
    depths: Depths { in_tests: 14, deep: 30 },
    expected: Seen { term_max: 2, committed_max: 3, ..LED.expected },
    ..LED
};

/// A search scenario with duplicated and reordered appends.
const DUPLICATES: Model = Model {
    name: "duplicates",
    left: Budget::nothing()
        .and(2, Kind::Propose)
        .and(1, Kind::Repeat)
        .and(1, Kind::Campaign)
        .and(1, Kind::Forget),
    depths: Depths { in_tests: 10, deep: 16 },
    expected: Seen { committed_max: 3, ..LED.expected },
    ..LED
};

/// A search scenario for the Raft paper's figure 8. Each append has one entry, so that an older one
/// can reach a majority before the first of the leader's own term.
const FIGURE_8: Model = Model {
    name: "figure 8",
    nodes: || [node(1, 1, disk(2, &[1])), node(2, 1, disk(2, &[2])), node(3, 1, disk(2, &[]))],
    before: &[],
    left: Budget::nothing().and(2, Kind::Campaign).and(1, Kind::Forget),
    depths: Depths { in_tests: 17, deep: 60 },
    expected: Seen { term_max: 4, committed_max: 2, ..LED.expected },
    ..LED
};

/// A search scenario that starts with three logs of different lengths, with entries of two terms.
const DIVERGED_LOGS: Model = Model {
    name: "diverged logs",
    nodes: || {
        [
            node(1, ALL, disk(2, &[1, 1])),
            node(2, ALL, disk(2, &[1, 2])),
            node(3, ALL, disk(2, &[1])),
        ]
    },
    before: &[],
    left: Budget::nothing().and(2, Kind::Campaign).and(1, Kind::Beat).and(1, Kind::LateSave),
    depths: Depths { in_tests: 11, deep: 17 },
    expected: Seen { term_max: 3, committed_max: 3, ..LED.expected },
    ..LED
};

/// A search scenario in which the longest log has the older term, and there are only elections, so
/// that the search can be deep.
const LONGER_LOG_OF_OLDER_TERM: Model = Model {
    name: "longer log of an older term",
    nodes: || {
        [
            node(1, ALL, disk(2, &[1, 1, 1])),
            node(2, ALL, disk(2, &[1, 2])),
            node(3, ALL, disk(2, &[1])),
        ]
    },
    left: Budget::nothing().and(2, Kind::Campaign),
    depths: Depths { in_tests: 18, deep: 40 },
    ..DIVERGED_LOGS
};

/// A search scenario with logs that differ, one election, and a heartbeat that reaches followers
/// before any append.
const HEARTBEATS: Model = Model {
    name: "heartbeats",
    left: Budget::nothing().and(1, Kind::Campaign).and(1, Kind::Beat),
    depths: Depths { in_tests: 18, deep: 40 },
    ..LONGER_LOG_OF_OLDER_TERM
};

/// A search scenario in which a leader is deposed, and any node may get a read.
const READS: Model = Model {
    name: "reads",
    left: Budget::nothing()
        .and(1, Kind::Campaign)
        .and(1, Kind::Forget)
        .and(1, Kind::Propose)
        .and(1, Kind::Read),
    depths: Depths { in_tests: 14, deep: 40 },
    expected: Seen { term_max: 2, committed_max: 3, reads: 1, installs: 0 },
    ..LED
};

/// A search scenario with an election and two reads, each of which is confirmed by its own round of
/// heartbeats.
const READ_ROUNDS: Model = Model {
    name: "read rounds",
    left: Budget::nothing().and(1, Kind::Campaign).and(1, Kind::Forget).and(2, Kind::Read),
    depths: Depths { in_tests: 13, deep: 40 },
    expected: Seen { term_max: 2, committed_max: 2, reads: 1, installs: 0 },
    ..LED
};

/// A search scenario with reads before and after a restart of a node.
const RESTARTS: Model = Model {
    name: "restarts",
    left: Budget::nothing().and(1, Kind::Crash).and(1, Kind::Propose).and(2, Kind::Read),
    depths: Depths { in_tests: 12, deep: 15 },
    expected: Seen { committed_max: 2, reads: 1, ..LED.expected },
    ..LED
};

/// A search scenario in which a node answers a heartbeat in a term that it then forgets in a crash.
/// That is possible because these replies do not wait for the disk.
const HEARTBEAT_REPLIES: Model = Model {
    name: "heartbeat replies",
    left: Budget::nothing()
        .and(1, Kind::Campaign)
        .and(1, Kind::Forget)
        .and(1, Kind::Crash)
        .and(1, Kind::Read)
        .and(2, Kind::LateSave),
    depths: Depths { in_tests: 13, deep: 40 },
    expected: Seen { term_max: 2, committed_max: 2, reads: 1, installs: 0 },
    ..LED
};

const SNAPSHOTS: Model = Model {
    name: "snapshots",
    left: Budget::nothing()
        .and(1, Kind::Propose)
        .and(2, Kind::Compact)
        .and(1, Kind::Beat)
        .and(1, Kind::Crash)
        .and(1, Kind::LateSave),
    depths: Depths { in_tests: 12, deep: 40 },
    expected: Seen { committed_max: 2, installs: 1, ..LED.expected },
    ..LED
};

/// A search scenario in which up to two nodes lose their logs around an election.
const DAMAGE: Model = Model {
    name: "damage",
    left: Budget::nothing().and(2, Kind::Damage).and(1, Kind::Propose).and(1, Kind::Campaign),
    depths: Depths { in_tests: 13, deep: 40 },
    expected: Seen { term_max: 2, committed_max: 2, ..LED.expected },
    ..LED
};

/// A search scenario in which a node loses its log, and crashes while it gets entries or a snapshot
/// again.
const REFILL: Model = Model {
    name: "refill",
    left: Budget::nothing()
        .and(1, Kind::Damage)
        .and(1, Kind::Break)
        .and(1, Kind::Compact)
        .and(1, Kind::Crash)
        .and(1, Kind::LateSave),
    depths: Depths { in_tests: 12, deep: 40 },
    expected: Seen { installs: 1, ..LED.expected },
    ..LED
};

/// Tries every order of the events of `model`, and panics if one violates Raft's safety. The depth
/// is the model's default for tests, unless `KVRAFT_EXPLORE` is `deep` or a number.
fn explore(model: Model) {
    let Depths { in_tests, deep } = model.depths;
    let asked = std::env::var("KVRAFT_EXPLORE").ok();
    let depth = match asked.as_deref() {
        None if effort::is_quick() => in_tests - 2,
        None => in_tests,
        Some("deep") => deep,
        Some(depth) => depth.parse().expect("KVRAFT_EXPLORE is `deep` or a depth"),
    };
    match search(model, depth) {
        Ok(searched) => {
            println!("\n{searched}");
            let Seen { term_max, committed_max, reads, installs } = searched.seen;
            let has_seen = model.expected.term_max <= term_max
                && model.expected.committed_max <= committed_max;
            assert!(
                depth < in_tests
                    || (has_seen
                        && model.expected.reads <= reads
                        && model.expected.installs <= installs),
                "too little happens: {:?} is to be seen at least",
                model.expected
            );
        }
        Err(violation) => {
            panic!("{}: {}\n  {}", model.name, violation.why, violation.path.join("\n  "))
        }
    }
}

#[test]
fn raft_is_safe_in_every_event_order_with_crashes_during_elections() {
    explore(ELECTIONS);
}

#[test]
#[ignore = "full tier"]
fn raft_is_safe_in_every_event_order_during_log_replication() {
    explore(REPLICATION);
}

#[test]
fn raft_is_safe_in_every_event_order_with_duplicates_of_appends() {
    explore(DUPLICATES);
}

#[test]
#[ignore = "full tier"]
fn raft_is_safe_in_every_event_order_in_figure_8_of_the_paper() {
    explore(FIGURE_8);
}

#[test]
fn raft_is_safe_in_every_event_order_starting_from_diverged_logs() {
    explore(DIVERGED_LOGS);
}

#[test]
#[ignore = "full tier"]
fn raft_is_safe_in_every_event_order_when_a_node_has_a_longer_log_of_older_term() {
    explore(LONGER_LOG_OF_OLDER_TERM);
}

#[test]
fn raft_is_safe_in_every_event_order_when_heartbeats_overtake_appends() {
    explore(HEARTBEATS);
}

#[test]
fn raft_is_safe_in_every_event_order_with_reads_while_a_leader_is_deposed() {
    explore(READS);
}

#[test]
fn raft_is_safe_in_every_event_order_with_two_read_rounds_around_an_election() {
    explore(READ_ROUNDS);
}

#[test]
#[ignore = "full tier"]
fn raft_is_safe_in_every_event_order_when_a_node_restarts_around_a_read() {
    explore(RESTARTS);
}

#[test]
#[ignore = "full tier"]
fn raft_is_safe_in_every_event_order_with_heartbeat_replies_in_an_unsaved_term() {
    explore(HEARTBEAT_REPLIES);
}

#[test]
fn raft_is_safe_in_every_event_order_while_snapshots_are_taken_and_installed() {
    explore(SNAPSHOTS);
}

#[test]
fn raft_is_safe_in_every_event_order_when_disk_damage_destroys_logs() {
    explore(DAMAGE);
}

#[test]
fn raft_is_safe_in_every_event_order_with_a_crash_while_a_lost_log_is_refilled() {
    explore(REFILL);
}
