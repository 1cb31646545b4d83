//! One node with its disk as a value, and its possible next inputs.

use std::hash::{DefaultHasher, Hash, Hasher};

use raft::*;

use crate::disk::{Disk, Snapshot};
use crate::observations::Fact;

/// A message in transit.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct InTransit {
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) message: Message,
}

/// The events of a node, apart from messages.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Event {
    /// The node's election timeout runs out.
    Campaign,
    /// The node has received nothing from a leader for the shortest election timeout: now it
    /// accepts vote requests.
    Forget,
    /// A leader without replies steps down, or is asked to.
    StepDown,
    /// A heartbeat is due.
    Beat,
    Propose,
    Read(ReadId),
    /// The connection to a peer broke.
    Break(NodeId),
    /// The pending save is on disk.
    Saved,
    /// The process is killed and restarted at once. A longer downtime would be the same as lost
    /// messages.
    Crash {
        save_survives: bool,
    },
    /// The node restarts without its log and its snapshot.
    Damage {
        knows_end: bool,
    },
    /// A snapshot of everything applied is on disk, and the log before it is dropped.
    Compact,
    /// The requested snapshot has arrived.
    Fetch(Snapshot),
    Install,
    /// The node is killed after renaming a fetched snapshot, but before replacing its log.
    CrashInstalling,
}

/// The messages that a node sends, and the other effects, when it handles one input.
#[derive(Default)]
pub(crate) struct StepOutput {
    pub(crate) in_transit: Vec<InTransit>,
    pub(crate) facts: Vec<Fact>,
    /// Whether the node has begun a disk write in this step that is not finished yet.
    pub(crate) save_is_late: bool,
}

#[derive(Clone)]
pub(crate) struct Node {
    pub(crate) raft: Raft,
    config: Config,
    disk: Disk,
    /// The save under way.
    outstanding: Option<Save>,
    /// The state machine: all applied entries, including those of an installed snapshot.
    pub(crate) applied: Vec<EntryId>,
    /// A snapshot that has arrived, complete, and is not installed yet.
    fetched: Option<Snapshot>,
}

impl Node {
    /// Starts one of three voters from `disk`.
    pub(crate) fn new(config: Config, mut disk: Disk) -> Node {
        let membership = Membership::of_voters((1..=3).map(NodeId));
        let recovered = Recovered { membership, ..disk.recover() };
        let applied = disk.snapshot.clone().map_or_else(Vec::new, |snapshot| snapshot.applied);
        Node {
            raft: Raft::new(config.clone(), recovered),
            config,
            disk,
            outstanding: None,
            applied,
            fetched: None,
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.config.id
    }

    /// Hashes the node's state, so that nodes with equal hashes behave the same.
    pub(crate) fn hash(&self) -> u128 {
        let half = |salt: u64| {
            let mut hasher = DefaultHasher::new();
            (
                salt,
                self.config.id,
                self.config.incarnation,
                &self.applied,
                &self.fetched,
                &self.disk,
            )
                .hash(&mut hasher);
            if let Some(Save { id: _, hard_state, commit_index, entries }) = &self.outstanding {
                (hard_state, commit_index, entries).hash(&mut hasher);
            }
            self.raft.hash_without_clocks(&mut hasher);
            u128::from(hasher.finish())
        };
        half(1) << 64 | half(2)
    }

    /// Returns the node's possible next events. A read is listed only once, with a placeholder id.
    pub(crate) fn events(&self) -> Vec<Event> {
        let raft = &self.raft;
        let mut events = Vec::new();
        if self.outstanding.is_some() {
            events.extend([Event::Saved, Event::Crash { save_survives: true }]);
        }
        events.push(Event::Crash { save_survives: false });
        events.extend([true, false].map(|knows_end| Event::Damage { knows_end }));
        if raft.is_leader() {
            events.extend([Event::StepDown, Event::Beat, Event::Propose]);
            events.extend(raft.progress().map(|(peer, _)| Event::Break(peer)));
        } else {
            events.push(Event::Campaign);
        }
        if raft.role() == RoleName::Follower && raft.leader().is_some() {
            events.push(Event::Forget);
        }
        if raft.leader().is_some() {
            events.push(Event::Read(ReadId(0)));
        }
        if raft.log().base().index < raft.applied_index()
            && raft.snapshot().index < raft.applied_index()
            && raft.applied_index() <= raft.log().stable_index()
        {
            events.push(Event::Compact);
        }
        if self.can_install() {
            events.extend([Event::Install, Event::CrashInstalling]);
        }
        events
    }

    /// Returns the leader and the last entry of the snapshot that this node should fetch now, if
    /// any.
    pub(crate) fn wanted_snapshot(&self) -> Option<(NodeId, EntryId)> {
        self.raft.wanted_snapshot().filter(|_| self.fetched.is_none())
    }

    pub(crate) fn snapshot(&self) -> Option<&Snapshot> {
        self.disk.snapshot.as_ref()
    }

    /// Returns the term of the entry that the node's disk holds at a position, in the log or in a
    /// snapshot.
    pub(crate) fn on_disk(&self, index: Index) -> Option<Term> {
        let in_snapshot = self
            .snapshot()
            .and_then(|snapshot| snapshot.applied.iter().find(|entry| entry.index == index));
        in_snapshot.map(|entry| entry.term).or_else(|| self.disk.term_at(index))
    }

    fn can_install(&self) -> bool {
        let is_needed = |snapshot: &Snapshot| self.raft.needs_snapshot(snapshot.last());
        self.fetched.as_ref().is_some_and(is_needed)
            && !self.raft.is_leader()
            && !self.raft.has_outstanding_save()
    }

    pub(crate) fn receive(&mut self, packet: &InTransit, saves_late: bool) -> StepOutput {
        self.step(saves_late, |node, _| node.raft.step(packet.from, packet.message.clone()))
    }

    pub(crate) fn handle(&mut self, event: &Event, saves_late: bool) -> StepOutput {
        match event {
            Event::Crash { save_survives } => {
                if let Some(save) = self.outstanding.take().filter(|_| *save_survives) {
                    self.disk.write(&save);
                }
                return self.restart(self.raft.floor());
            }
            Event::Damage { knows_end } => {
                let Disk { hard_state, base, entries, .. } = std::mem::take(&mut self.disk);
                let last = if *knows_end {
                    entries.last().map_or(base, |meta| meta.id())
                } else {
                    EntryId::end_of(hard_state.term)
                };
                self.disk.hard_state = if *knows_end {
                    hard_state
                } else {
                    HardState { term: hard_state.term.next(), voted_for: None }
                };
                return self.restart(
                    self.raft.floor().into_iter().chain([last]).max_by_key(|floor| floor.rank()),
                );
            }
            Event::CrashInstalling => {
                self.disk.snapshot = self.fetched.take();
                return self.restart(self.raft.floor());
            }
            _ => {}
        }
        self.step(saves_late, |node, output| match event {
            Event::Campaign => node.raft.campaign(),
            Event::Forget => {
                let leader = node.raft.leader().expect("it follows");
                node.raft.leader_lost(leader);
            }
            Event::StepDown => node.raft.step_down(),
            Event::Beat => node.raft.tick(1),
            Event::Propose => _ = node.raft.propose(10).expect("a leader that is not busy"),
            Event::Read(read) => {
                node.raft.read(*read).expect("there is a leader to ask");
                output.facts.push(Fact::ReadStarted(*read));
            }
            Event::Break(peer) => node.raft.peer_unreachable(*peer),
            Event::Saved => {
                let save = node.outstanding.take().expect("a save is under way");
                node.disk.write(&save);
                node.raft.saved(save.id);
            }
            Event::Compact => {
                let snapshot = Snapshot {
                    applied: node.applied.clone(),
                    membership: node.raft.membership().clone(),
                };
                let last = snapshot.last();
                node.disk.snapshot = Some(snapshot);
                node.raft.snapshot_taken(last);
                node.raft.compact(last.index);
                node.disk.compact(last.index);
            }
            Event::Fetch(snapshot) => node.fetched = Some(snapshot.clone()),
            Event::Install => {
                let snapshot = node.fetched.take().expect("a snapshot has arrived");
                let last = snapshot.last();
                node.applied.clone_from(&snapshot.applied);
                let membership = snapshot.membership.clone();
                node.disk.snapshot = Some(snapshot);
                node.disk.replace_log(last, node.raft.hard_state());
                let id = node.raft.install(last, membership);
                node.raft.saved(id);
                output.facts.push(Fact::Installed);
            }
            Event::Crash { .. } | Event::CrashInstalling | Event::Damage { .. } => {
                unreachable!("done above")
            }
        })
    }

    fn restart(&mut self, floor: Option<EntryId>) -> StepOutput {
        self.config.incarnation.0 += 1;
        *self = Node::new(self.config.clone(), self.disk.clone());
        self.raft.set_floor(floor);
        self.step(false, |_, _| {})
    }

    /// Passes one input to the node, and then processes all its output: sends messages, saves,
    /// sends the messages that waited for the save, and applies entries.
    fn step(
        &mut self,
        saves_late: bool,
        input: impl FnOnce(&mut Node, &mut StepOutput),
    ) -> StepOutput {
        let mut output = StepOutput::default();
        let led = self.raft.is_leader();
        let commit_index = self.raft.commit_index();
        self.checked(|node| input(node, &mut output));
        while self.raft.has_ready() {
            let ready = self.checked(|node| node.raft.take_ready());
            self.send(ready.appends, &mut output);
            if let Some(save) = ready.save {
                if saves_late {
                    self.outstanding = Some(save);
                    output.save_is_late = true;
                } else {
                    self.disk.write(&save);
                    self.checked(|node| node.raft.saved(save.id));
                }
            }
            self.release(&mut output);
        }
        self.release(&mut output); // after `saved`, even if nothing else is ready
        if self.raft.is_leader() && !led {
            output.facts.push(Fact::Leads { term: self.raft.term(), leader: self.id() });
        }
        for index in (commit_index.0 + 1..=self.raft.commit_index().0).map(Index) {
            output
                .facts
                .push(Fact::Committed { entry: self.entry(index), known_in: self.raft.term() });
        }
        output
    }

    /// Returns the committed entry at `index`, from the log or the applied entries.
    pub(crate) fn entry(&self, index: Index) -> EntryId {
        let in_log = self.raft.log().term_at(index).map(|term| EntryId { index, term });
        let applied = || self.applied.iter().find(|entry| entry.index == index).copied();
        in_log.or_else(applied).expect("what is committed is in the log or was applied")
    }

    fn checked<T>(&mut self, input: impl FnOnce(&mut Node) -> T) -> T {
        let before = self.raft.facts();
        let result = input(self);
        self.raft.check(&before);
        result
    }

    fn release(&mut self, output: &mut StepOutput) {
        let released = self.checked(|node| node.raft.take_released());
        self.send(released.promises, output);
        if let Some((first, last)) = released.committed {
            for index in (first.0..=last.0).map(Index) {
                self.applied.push(self.entry(index));
            }
            self.checked(|node| node.raft.applied(last));
        }
        output
            .facts
            .extend(released.reads.into_iter().map(|(read, index)| Fact::Served { read, index }));
        output.facts.extend(released.reads_failed.into_iter().map(Fact::Failed));
    }

    fn send(&self, messages: Vec<(NodeId, Message)>, output: &mut StepOutput) {
        let from = self.id();
        for (to, message) in messages {
            let candidate = match &message {
                Message::RequestVote { .. } => Some(from),
                Message::RequestVoteReply { vote_granted: true, .. } => Some(to),
                _ => None,
            };
            if let (Some(candidate), Some(term)) = (candidate, message.term()) {
                output.facts.push(Fact::Voted { term, voter: from, candidate });
            }
            output.in_transit.push(InTransit { from, to, message });
        }
    }
}
