//! Random schedules of crashes, losses, duplicates, reorderings, slow disks and inputs. The cluster
//! checks safety after every input. At the end all faults are healed, and it must serve again.

use proptest::prelude::*;

use crate::cluster::Cluster;

#[derive(Clone, Copy, Debug)]
enum Event {
    Tick {
        node: u8,
        ticks: u8,
    },
    TickAll {
        ticks: u8,
    },
    Deliver {
        at: u8,
    },
    DeliverMany {
        count: u8,
    },
    Drop {
        at: u8,
    },
    Repeat {
        at: u8,
    },
    Propose {
        node: u8,
        count: u8,
    },
    Read {
        node: u8,
    },
    Campaign {
        node: u8,
    },
    LeaderLost {
        node: u8,
    },
    Depose {
        node: u8,
    },
    Unreachable {
        node: u8,
        peer: u8,
    },
    StepDown {
        node: u8,
    },
    HoldSaves {
        node: u8,
    },
    FinishSave {
        node: u8,
    },
    StopHolding {
        node: u8,
    },
    Settle,
    Cut {
        one: u8,
        other: u8,
    },
    Heal,
    Crash {
        node: u8,
        save_survives: bool,
    },
    Restart {
        node: u8,
    },
    TakeSnapshot {
        node: u8,
    },
    Compact {
        node: u8,
        kept: u8,
    },
    Fetch {
        node: u8,
    },
    Install {
        node: u8,
    },
    CrashInstalling {
        node: u8,
    },
    LeaveBehind {
        node: u8,
    },
    /// Adds or removes a voter.
    ChangeMembers {
        node: u8,
        changed: u8,
    },
    Transfer {
        node: u8,
        to: u8,
    },
}

fn event() -> impl Strategy<Value = Event> {
    let byte = any::<u8>;
    prop_oneof![
        6 => Just(Event::Settle),
        2 => (byte(), 1u8..20).prop_map(|(node, ticks)| Event::Tick { node, ticks }),
        8 => (1u8..5).prop_map(|ticks| Event::TickAll { ticks }),
        12 => byte().prop_map(|at| Event::Deliver { at }),
        12 => (1u8..30).prop_map(|count| Event::DeliverMany { count }),
        2 => byte().prop_map(|at| Event::Drop { at }),
        2 => byte().prop_map(|at| Event::Repeat { at }),
        10 => (byte(), 1u8..4).prop_map(|(node, count)| Event::Propose { node, count }),
        4 => byte().prop_map(|node| Event::Read { node }),
        1 => byte().prop_map(|node| Event::Campaign { node }),
        2 => byte().prop_map(|node| Event::LeaderLost { node }),
        2 => byte().prop_map(|node| Event::Depose { node }),
        1 => (byte(), byte()).prop_map(|(node, peer)| Event::Unreachable { node, peer }),
        1 => byte().prop_map(|node| Event::StepDown { node }),
        3 => byte().prop_map(|node| Event::HoldSaves { node }),
        6 => byte().prop_map(|node| Event::FinishSave { node }),
        3 => byte().prop_map(|node| Event::StopHolding { node }),
        2 => (byte(), byte()).prop_map(|(one, other)| Event::Cut { one, other }),
        3 => Just(Event::Heal),
        2 => (byte(), any::<bool>()).prop_map(
            |(node, save_survives)| Event::Crash { node, save_survives }
        ),
        8 => byte().prop_map(|node| Event::Restart { node }),
        3 => byte().prop_map(|node| Event::TakeSnapshot { node }),
        4 => (byte(), 0u8..6).prop_map(|(node, kept)| Event::Compact { node, kept }),
        8 => byte().prop_map(|node| Event::Fetch { node }),
        8 => byte().prop_map(|node| Event::Install { node }),
        1 => byte().prop_map(|node| Event::CrashInstalling { node }),
        6 => byte().prop_map(|node| Event::LeaveBehind { node }),
        1 => (byte(), byte()).prop_map(|(node, changed)| Event::ChangeMembers { node, changed }),
        1 => (byte(), byte()).prop_map(|(node, to)| Event::Transfer { node, to }),
    ]
}

struct Run {
    cluster: Cluster,
    count: u64,
    reads: u64,
}

impl Run {
    fn node(&self, byte: u8) -> u64 {
        u64::from(byte) % self.count + 1
    }

    fn up(&self, byte: u8) -> Option<u64> {
        Some(self.node(byte)).filter(|node| self.cluster.is_up(*node))
    }

    /// Chooses the node that gets a client's request: mostly the leader, or one that still believes
    /// that it leads.
    fn asked(&self, byte: u8) -> Option<u64> {
        let believes =
            |node: &u64| self.cluster.is_up(*node) && self.cluster.raft(*node).is_leader();
        match byte {
            0..80 => self.up(byte),
            80..160 => self.cluster.ids().into_iter().find(believes),
            160.. => self.cluster.leader(),
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Tick { node, ticks } => {
                if let Some(node) = self.up(node) {
                    self.cluster.tick(node, u32::from(ticks));
                }
            }
            Event::TickAll { ticks } => {
                for node in self.cluster.ids().repeat(usize::from(ticks)) {
                    if self.cluster.is_up(node) {
                        self.cluster.tick(node, 1);
                    }
                }
            }
            Event::Deliver { at } => self.deliver(at),
            Event::DeliverMany { count } => {
                for _ in 0..count {
                    self.deliver(0);
                }
            }
            Event::Drop { at } => {
                self.take(at);
            }
            Event::Repeat { at } => {
                if !self.cluster.queue.is_empty() {
                    let at = usize::from(at) % self.cluster.queue.len();
                    self.cluster.queue.push_back(self.cluster.queue[at].clone());
                }
            }
            Event::Propose { node, count } => {
                if let Some(node) = self.asked(node) {
                    for _ in 0..count {
                        let _refused_if_not_leader = self.cluster.propose(node);
                    }
                    self.cluster.turn(node);
                }
            }
            Event::Read { node } => {
                if let Some(node) = self.asked(node) {
                    self.reads += 1;
                    let _refused_without_leader = self.cluster.read(node, self.reads);
                    self.cluster.turn(node);
                }
            }
            Event::Campaign { node } => {
                if let Some(node) = self.up(node) {
                    self.cluster.input(node, raft::Raft::campaign);
                    self.cluster.turn(node);
                }
            }
            Event::LeaderLost { node } => {
                if let Some((node, leader)) =
                    self.up(node).and_then(|node| Some((node, self.cluster.raft(node).leader()?)))
                {
                    self.cluster.input(node, |raft| raft.leader_lost(leader));
                    self.cluster.turn(node);
                }
            }
            // The leader is cut off without noticing it, and another one is elected.
            Event::Depose { node } => {
                if let (Some(node), Some(leader)) = (self.up(node), self.cluster.leader())
                    && node != leader
                {
                    self.cluster.isolate(leader);
                    let up: Vec<u64> = self
                        .cluster
                        .ids()
                        .into_iter()
                        .filter(|node| self.cluster.is_up(*node))
                        .collect();
                    for node in &up {
                        self.cluster.input(*node, |raft| raft.leader_lost(raft::NodeId(leader)));
                    }
                    self.cluster.input(node, raft::Raft::campaign);
                    self.cluster.settle();
                }
            }
            Event::Unreachable { node, peer } => {
                let peer = raft::NodeId(self.node(peer));
                if let Some(node) = self.up(node) {
                    self.cluster.input(node, |raft| raft.peer_unreachable(peer));
                }
            }
            Event::StepDown { node } => {
                if let Some(node) = self.up(node) {
                    self.cluster.input(node, raft::Raft::step_down);
                }
            }
            Event::HoldSaves { node } => self.cluster.hold_saves(self.node(node)),
            Event::FinishSave { node } => {
                if let Some(node) = self.up(node) {
                    self.cluster.finish_save(node);
                }
            }
            Event::StopHolding { node } => {
                if let Some(node) = self.up(node) {
                    self.cluster.stop_holding(node);
                }
            }
            Event::Settle => self.cluster.settle(),
            Event::Cut { one, other } => self.cluster.cut(self.node(one), self.node(other)),
            Event::Heal => self.cluster.heal(),
            Event::Crash { node, save_survives } => {
                if let Some(node) = self.up(node) {
                    if save_survives {
                        self.cluster.crash_after_save(node);
                    } else {
                        self.cluster.crash(node);
                    }
                }
            }
            Event::Restart { node } => {
                let node = self.node(node);
                if !self.cluster.is_up(node) {
                    self.cluster.restart(node);
                }
            }
            Event::TakeSnapshot { node } => {
                let has_new_entries = |node: &u64| {
                    self.cluster.raft(*node).snapshot().index
                        < self.cluster.raft(*node).applied_index()
                };
                if let Some(node) = self.up(node).filter(has_new_entries) {
                    self.cluster.take_snapshot(node);
                }
            }
            // The last entries are often kept, for followers that are only a little behind.
            Event::Compact { node, kept } => {
                if let Some(node) = self.up(node) {
                    let base = self.cluster.raft(node).log().base();
                    let snapshot = self.cluster.raft(node).snapshot();
                    let to = snapshot.index.0.saturating_sub(u64::from(kept));
                    if base.index.0 < to {
                        self.cluster.compact(node, raft::Index(to));
                    }
                }
            }
            // The first node that has a snapshot to fetch or to install: most nodes have none.
            Event::Fetch { node } => {
                _ = self.all_up_from(node).into_iter().any(|node| self.cluster.fetch(node))
            }
            Event::Install { node } => {
                _ = self.all_up_from(node).into_iter().any(|node| self.cluster.install(node))
            }
            Event::CrashInstalling { node } => {
                if let Some(node) = self.up(node) {
                    self.cluster.crash_installing(node);
                }
            }
            // A node is cut off while the leader commits entries and compacts its log, so it will
            // probably need a snapshot.
            Event::LeaveBehind { node: byte } => {
                if let (Some(node), Some(leader)) = (self.up(byte), self.cluster.leader())
                    && node != leader
                {
                    self.cluster.isolate(node);
                    let _refused_if_deposed = self.cluster.propose(leader);
                    self.cluster.settle();
                    self.handle(Event::TakeSnapshot { node: u8::try_from(leader - 1).unwrap() });
                    self.handle(Event::Compact {
                        node: u8::try_from(leader - 1).unwrap(),
                        kept: 0,
                    });
                    self.cluster.heal();
                    if byte < 128 {
                        self.cluster.beat(leader);
                    }
                }
            }
            Event::ChangeMembers { node, changed } => {
                if let Some(node) = self.asked(node) {
                    let changed = raft::NodeId(self.node(changed));
                    let mut membership = self.cluster.raft(node).membership().clone();
                    if !membership.voters.remove(&changed) {
                        membership.learners.remove(&changed);
                        membership.voters.insert(changed);
                    } else if changed.0.is_multiple_of(2) {
                        membership.learners.insert(changed);
                    }
                    if !membership.voters.is_empty() {
                        let _refused_if_unsettled =
                            self.cluster.propose_membership(node, membership);
                        self.cluster.turn(node);
                    }
                }
            }
            Event::Transfer { node, to } => {
                if let Some(node) = self.asked(node) {
                    let to = raft::NodeId(self.node(to));
                    let _refused_if_behind =
                        self.cluster.input(node, |raft| raft.transfer_leadership(Some(to)));
                    self.cluster.turn(node);
                }
            }
        }
    }

    /// Returns all running nodes, beginning with the one that `byte` selects.
    fn all_up_from(&self, byte: u8) -> Vec<u64> {
        (0..self.count)
            .map(|offset| (u64::from(byte) + offset) % self.count + 1)
            .filter(|node| self.cluster.is_up(*node))
            .collect()
    }

    fn take(&mut self, at: u8) -> Option<crate::cluster::Envelope> {
        let len = self.cluster.queue.len();
        if len == 0 { None } else { self.cluster.queue.remove(usize::from(at) % len) }
    }

    fn deliver(&mut self, at: u8) {
        if let Some(envelope) = self.take(at) {
            self.cluster.deliver(envelope);
        }
    }

    /// Ends all faults. Within a few timeouts there must be a leader, and a new entry must be
    /// committed on all nodes.
    fn recover(&mut self) {
        self.cluster.heal();
        for node in self.cluster.ids() {
            if self.cluster.is_up(node) {
                self.cluster.stop_holding(node);
            } else {
                self.cluster.restart(node);
            }
        }
        self.cluster.settle();
        let mut proposed = None;
        for _ in 0..400 {
            self.cluster.tick_all();
            for node in self.cluster.ids() {
                self.cluster.fetch(node);
                self.cluster.install(node);
            }
            let Some(leader) = self.cluster.leader() else { continue };
            if proposed.is_none() {
                proposed = self.cluster.propose(leader).ok(); // it may still be handing over
                self.cluster.settle();
            }
            let Some(id) = proposed else { continue };
            let members: Vec<u64> =
                self.cluster.raft(leader).membership().members().map(|member| member.0).collect();
            let log = self.cluster.raft(leader).log();
            if log.base().index < id.index && !log.holds(id) {
                proposed = None; // lost with an old leader, legally
                continue;
            }
            let applied = |node: &u64| {
                self.cluster.member(*node).applied.last().is_some_and(|last| id.index <= last.index)
            };
            if members.iter().all(applied) {
                return;
            }
        }
        let state: Vec<String> = self
            .cluster
            .ids()
            .into_iter()
            .map(|node| crate::cluster::notation(self.cluster.raft(node)))
            .collect();
        panic!("no progress in 400 ticks without faults: {state:?}");
    }
}

fn run(count: u64, events: &[Event]) {
    let mut run = Run { cluster: Cluster::new(count), count, reads: 0 };
    for event in events {
        run.handle(*event);
    }
    run.recover();
    let logs: Vec<_> = run
        .cluster
        .ids()
        .into_iter()
        .map(|node| run.cluster.member(node).applied.clone())
        .collect();
    let shortest = logs.iter().map(Vec::len).min().unwrap();
    assert!(logs.iter().all(|log| log[..shortest] == logs[0][..shortest]));
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: test_support::effort::share(192),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn three_nodes_stay_safe_under_random_faults_and_commit_again_afterwards(
        events in proptest::collection::vec(event(), 1..600)
    ) {
        run(3, &events);
    }

    #[test]
    fn five_nodes_stay_safe_under_random_faults_and_commit_again_afterwards(
        events in proptest::collection::vec(event(), 1..600)
    ) {
        run(5, &events);
    }
}

/// Checks that the random event sequences of the property tests really lead to elections, commits,
/// reads, snapshots and membership changes.
#[test]
fn random_schedules_exercise_leaders_commits_reads_snapshots_and_membership_changes() {
    use proptest::strategy::ValueTree;
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut terms = 0;
    let mut committed = 0;
    let mut reads = 0;
    let mut compactions = 0;
    let mut installs = 0;
    let mut changes = 0;
    for _ in 0..20 {
        let events =
            proptest::collection::vec(event(), 600).new_tree(&mut runner).unwrap().current();
        let mut run = Run { cluster: Cluster::new(3), count: 3, reads: 0 };
        for event in &events {
            run.handle(*event);
        }
        terms += run
            .cluster
            .ids()
            .into_iter()
            .map(|node| run.cluster.raft(node).term().0)
            .max()
            .unwrap();
        committed += run.cluster.safety.committed.len();
        reads += run.cluster.safety.reads_served;
        compactions += run.cluster.safety.compactions;
        installs += run.cluster.safety.installs;
        changes += run.cluster.committed_changes();
    }
    let happened = format!(
        "{terms} terms, {committed} commits, {reads} reads, {compactions} compactions, {installs} \
         installs, {changes} changes in 20 runs"
    );
    assert!(
        50 < terms
            && 300 < committed
            && 50 < reads
            && 50 < compactions
            && 10 < installs
            && 5 < changes,
        "{happened}"
    );
}

#[test]
fn the_same_seed_and_the_same_inputs_give_the_same_run() {
    let run = |seed| {
        let configs = (1..=3)
            .map(|id| (crate::cluster::config(id, seed + id), crate::cluster::Start::default()));
        let mut cluster = Cluster::build(3, configs.collect());
        for _ in 0..60 {
            cluster.tick_all();
        }
        let leader = cluster.leader().expect("a leader within 60 ticks");
        cluster.crash(leader);
        for _ in 0..60 {
            cluster.tick_all();
        }
        cluster.trace
    };
    assert_eq!(run(1), run(1));
    assert_ne!(run(1), run(2), "the seed decides who times out first");
}
