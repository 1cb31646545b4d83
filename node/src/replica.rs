//! One member of a Raft group: raft, its log and snapshots on disk, and the exchange with its
//! peers. It does not interpret commands; the state is passed in where a snapshot is taken or
//! installed.

pub(crate) mod announcements; // disk ids and addresses that members announce
pub(crate) mod clock; // cluster time
mod clock_notes; // logs the jumps of the wall clock
pub(crate) mod digests; // comparing the states of replicas
mod disk_space; // reactions to a full disk
mod history_limit; // fits the history to the machines
mod idempotency; // the limit and the expiry of idempotency keys
mod integrity; // doubts about the log
mod level; // the level of the cluster
mod log_readers; // reads the log for archivers
mod read_for_peers; // reads the disk for those that are behind
pub(crate) mod repair; // scrubs, repairs and refills
pub(crate) mod roster; // the members, for a node without its log
mod samples; // the last durations of syncs or round trips
mod scheduler; // who uses the disk next
mod slow_members; // followers that are slower than the writers
mod snapshots; // taking, sending and receiving snapshots
mod succession; // when a leader hands over, and to whom
mod timing; // measured timeouts
mod wall_clock; // the time that a majority agrees with

use announcements::{AnnouncedDisk, Announcements, last_start};
use clock::ClusterClock;
use clock_notes::BootTimes;
use data::{Recovered, Store, StoreError};
use digests::Digests;
use disk_space::Space;
use history_limit::HistoryFit;
use log_readers::LogReaders;
use raft::{
    CoverageMarks, EntryHeader, EntryId, EntryKind, Index, MembershipError, NodeId, ProposeError,
    Raft, SaveId,
};
use read_for_peers::PeerReads;
use repair::Repairs;
use scheduler::Scheduler;
use slow_members::SlowMembers;
use snapshots::Snapshots;
use succession::Succession;
use timing::Timing;
use wall_clock::WallClock;
use wire::BusyReason;
use wire::command::{Announce, Command, Member};
use wire::hello::{PeerHello, Refused, RefusedReason};
use wire::limits::MEMBERS_MAX;

use crate::checked_entry::CheckedEntry;
use crate::config::NodeConfig;
use crate::error::NodeError;
use crate::event::Event;
use crate::limits;
use crate::outbox::Outbox;
use crate::state::members::{Members, membership_of};
use crate::state::{Applied, Change, State};

/// One member of a Raft group: the algorithm, its files, and what it knows about its peers.
pub struct Replica {
    pub(crate) config: NodeConfig,
    pub(crate) raft: Raft,
    pub(crate) store: Store,
    pub(crate) clock: ClusterClock,
    pub(crate) wall_clock: WallClock,
    boot_times: BootTimes,
    pub(crate) announcements: Announcements,
    pub(crate) digests: Digests,
    pub(crate) timing: Timing,
    pub(crate) repairs: Repairs,
    /// The time since which this process reports an election in spite of a cut.
    unverified_since_us: u64,
    pub(crate) scheduler: Scheduler,
    pub(crate) peer_reads: PeerReads,
    log_readers: LogReaders,
    pub(crate) snapshots: Snapshots,
    slow_members: SlowMembers,
    /// The last measurement of a nearly full disk. `None` if there is plenty of space, or it is
    /// unknown.
    space: Option<Space>,
    files_measured_us: u64,
    succession: Succession,
    /// Whether the last event has reported the disk as full.
    disk_full: bool,
    /// The time at which the last save ended.
    saved_us: u64,
    /// Entries in the last save.
    last_batch_count: u64,
    ticks_without_leader: u32,
    /// The last entry in which this leader has raised the cluster level (the version of operations
    /// and formats).
    level_raised: EntryId,
    /// The last `Expire` entry that this leader has logged, whose only purpose is to expire leases.
    last_expiry: EntryId,
    /// The number of keys in the writes that were proposed after `last_expiry`.
    pub(crate) keys_since_expiry: usize,
    pub(crate) history: HistoryFit,
    /// The commit index that this leader has last seen.
    committed: Index,
    /// The time at which `committed` last advanced.
    committed_us: u64,
    /// The time at which followers are sent the commit index, unless an append has carried it by
    /// then.
    pub(crate) tell_commit_at_us: Option<u64>,
    /// Whether a tick has passed since the last `maintain`.
    ticked: bool,
    pub(crate) events: Vec<Event>,
    pub(crate) coverage: CoverageMarks,
}

impl Replica {
    /// Creates a replica from its recovered log. `state` is the state in the node's snapshot.
    pub(crate) fn new(
        config: NodeConfig,
        recovered: Recovered,
        store: Store,
        state: &State,
        now_us: u64,
    ) -> Replica {
        let snapshot = state.position;
        let raft = Raft::new(
            raft::Config {
                id: config.identity.node,
                incarnation: config.incarnation,
                seed: config.seed,
                election_ticks: config.election_ticks,
                heartbeat_ticks: config.heartbeat_ticks,
                append_bytes_max: limits::APPEND_BYTES_MAX,
                inflight_appends_max: limits::INFLIGHT_APPENDS_MAX,
                inflight_bytes_max: limits::INFLIGHT_BYTES_MAX,
                uncommitted_bytes_max: limits::UNCOMMITTED_BYTES_MAX,
                unsaved_bytes_max: limits::UNSAVED_BYTES_MAX,
            },
            raft::Recovered {
                hard_state: recovered.hard_state,
                commit_index: recovered.commit_index,
                applied_index: snapshot.last.index,
                base: recovered.base,
                snapshot: snapshot.last,
                entries: recovered.entries,
                membership: state.members.membership(),
            },
        );
        let timing = Timing::new(config.tick_us);
        let last_entry_ms = recovered.last_time_ms.max(snapshot.time_ms);
        Replica {
            announcements: Announcements::new(config.hello(raft.term(), raft.log().last())),
            config,
            raft,
            store,
            clock: ClusterClock::at_start(last_entry_ms, now_us),
            wall_clock: WallClock::default(),
            boot_times: BootTimes::default(),
            digests: Digests::default(),
            timing,
            repairs: Repairs::default(),
            unverified_since_us: now_us,
            scheduler: Scheduler::default(),
            peer_reads: PeerReads::default(),
            log_readers: LogReaders::default(),
            slow_members: SlowMembers::default(),
            snapshots: Snapshots::new(now_us),
            space: None,
            files_measured_us: 0,
            succession: Succession::default(),
            disk_full: false,
            saved_us: now_us,
            last_batch_count: 0,
            ticks_without_leader: 0,
            level_raised: EntryId::default(),
            last_expiry: EntryId::default(),
            keys_since_expiry: 0,
            history: HistoryFit::default(),
            committed: Index(0),
            committed_us: 0,
            tell_commit_at_us: None,
            ticked: false,
            events: Vec::new(),
            coverage: CoverageMarks::default(),
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.config.identity.node
    }

    /// Whether raft needs no vote but this node's.
    pub(crate) fn is_sole_voter(&self) -> bool {
        self.raft.membership().is_sole_voter(self.id())
    }

    pub(crate) fn tick(&mut self, ticks: u32, now_us: u64) {
        self.clock.read(now_us);
        self.adapt_timeouts(ticks);
        self.run_clock_if_serving();
        self.raft.tick(ticks);
        self.snapshots.tick();
        self.check_slow_members();
        self.ticks_without_leader = if self.raft.leader().is_some() {
            0
        } else {
            self.ticks_without_leader.saturating_add(ticks)
        };
        self.ticked = true;
    }

    /// Updates the monotonic time, and sends the commit index if that is due.
    pub(crate) fn pass_time(&mut self, now_us: u64) {
        self.clock.read(now_us);
        if self.tell_commit_at_us.take_if(|at_us| *at_us <= now_us).is_some() {
            self.raft.tell_commit_index();
        }
    }

    /// After a new commit, a leader restarts the timer that tells its followers. Call it before the
    /// entries are applied: that may take many turns.
    pub(crate) fn schedule_commit_update(&mut self) {
        if self.raft.is_leader() && self.committed < self.raft.commit_index() {
            self.committed = self.raft.commit_index();
            self.committed_us = self.clock.now_us;
            self.tell_commit_at_us = Some(self.clock.now_us + limits::TELL_COMMIT_AFTER_US);
        }
    }

    // The log.

    /// Appends `Expire` entries if this leader has leases that are due, because leases expire only
    /// when an entry is applied. While any leases exist, it also appends one if nothing was logged
    /// for `LEASE_CLOCK_MS`, to record the cluster time.
    ///
    /// While an earlier `Expire` is pending, another follows only after `KEYS_PER_EXPIRY_MAX`
    /// written keys.
    pub(crate) fn expire_leases(&mut self, state: &State) {
        let leases = &state.keyspace.leases;
        if leases.count() == 0 {
            return;
        }
        let now_ms = self.clock.now_ms();
        let is_due = leases.has_expired(now_ms);
        // If all nodes fail, the time of leases goes on from the last entry.
        let is_old = now_ms.saturating_sub(self.clock.last_entry_ms) >= limits::LEASE_CLOCK_MS;
        if !(is_due || is_old) || !self.accepts_renewals() || !self.raft.is_leader() {
            return;
        }
        let entry_count = if self.is_pending(self.last_expiry, state) {
            usize::from(limits::KEYS_PER_EXPIRY_MAX <= self.keys_since_expiry)
        } else {
            leases.entries_to_expire(now_ms, limits::EXPIRIES_AT_ONCE_MAX).max(1)
        };
        for _ in 0..entry_count {
            // If the log is busy, the next tick tries again.
            let Some(entry) = self.append_expiry() else { return };
            if is_due && entry.index == state.last_applied().index.next() {
                self.coverage.mark("a lease ends although nobody writes");
            }
        }
    }

    /// Appends an `Expire` entry, and returns its id. Returns `None` if the log takes no entry now.
    pub(crate) fn append_expiry(&mut self) -> Option<EntryId> {
        let mut payload = Vec::new();
        Command::Expire.encode(&mut payload);
        self.last_expiry = self.append(&payload).ok()?;
        self.keys_since_expiry = 0;
        Some(self.last_expiry)
    }

    fn accepts_renewals(&self) -> bool {
        self.has_space_for_deletes()
    }

    /// Whether this node leads, and has applied all entries of earlier leaders.
    pub(crate) fn has_applied_own_term(&self, state: &State) -> bool {
        self.raft.is_leader() && state.last_applied().term == self.raft.term()
    }

    /// Returns whether an entry that this node appended as leader is of the current term and not
    /// yet applied.
    fn is_pending(&self, entry: EntryId, state: &State) -> bool {
        entry.term == self.raft.term() && state.last_applied().index < entry.index
    }

    /// Whether the log is too long to accept writes: most of it is not committed, so no snapshot
    /// can shorten it yet.
    pub(crate) fn log_is_full(&self) -> bool {
        self.raft.uncommitted_bytes() as u64
            > self.config.log_limit(self.store.snapshot()).saturating_mul(4)
    }

    /// Appends an entry as leader.
    pub(crate) fn append(&mut self, command: &[u8]) -> Result<EntryId, ProposeError> {
        let entry = self.raft.propose(payload_len(command))?;
        self.encode(entry, EntryKind::Command, command);
        Ok(entry)
    }

    /// Returns the reason to give a client when raft refuses a proposal as busy: a transfer of
    /// leadership, or too many uncommitted entries.
    pub(crate) fn why_log_is_busy(&self) -> BusyReason {
        match self.raft.transferring_to() {
            Some(_) => BusyReason::HandingOver,
            None => BusyReason::Uncommitted,
        }
    }

    /// Appends a membership as leader. It is in effect at once.
    pub(crate) fn append_membership(
        &mut self,
        members: &[Member],
    ) -> Result<EntryId, MembershipError> {
        let mut payload = Vec::new();
        wire::encode_membership(members, &mut payload);
        let entry = self.raft.propose_membership(membership_of(members), payload_len(&payload))?;
        self.encode(entry, EntryKind::Membership, &payload);
        Ok(entry)
    }

    /// Encodes the empty entry that raft appends at the start of a leader's term.
    pub(crate) fn encode_first_entry(&mut self) {
        let last = self.raft.log().last_index();
        if self.raft.is_leader() && last > self.store.last_index() {
            assert_eq!(
                last,
                self.store.last_index().next(),
                "raft itself appends one entry at a time, the first of a term"
            );
            self.encode(EntryId { index: last, term: self.raft.term() }, EntryKind::NoOp, &[]);
        }
    }

    /// Encodes an entry. Followers get and store the same bytes.
    fn encode(&mut self, entry: EntryId, kind: EntryKind, payload: &[u8]) {
        let header = EntryHeader {
            term: entry.term,
            time_ms: self.clock.now_ms(),
            wall_ms: self.label_ms(),
            payload_len: payload_len(payload),
            kind,
        };
        self.clock.entry(header.time_ms);
        let len = (raft::ENTRY_HEADER_LEN + payload.len()) as u64;
        self.snapshots.sender.log_grew(len);
        self.slow_members.written_bytes += len;
        self.store.stage(entry.index, &[&header.encode(), payload]);
    }

    /// Stores the encoded entry that raft has accepted from a leader.
    pub(crate) fn stage(&mut self, members: &Members, index: Index, entry: &CheckedEntry<'_>) {
        self.clock.entry(entry.time_ms);
        self.store.stage(index, &[entry.encoded]);
        if let Some(membership) = &entry.membership {
            self.raft.membership_appended(index, membership.clone());
        }
        self.announcements.appended(index, entry.announced);
        self.disks_changed(members, entry.announced.map(|announced| announced.node));
    }

    pub(crate) fn applied(&mut self, members: &Members, applied: &Applied) {
        self.announcements.applied(applied.entry.index);
        self.repairs.is_roster_due |=
            matches!(applied.change, Change::Members | Change::Member(_) | Change::Level);
        match applied.change {
            Change::Members => {
                self.disks_changed(members, None);
                self.refuse_removed(members);
            }
            Change::Member(node) => {
                self.announcements.announced(node);
                self.disks_changed(members, Some(node));
                self.refuse_removed(members); // the cluster may have got its origin
            }
            Change::Nothing | Change::Level | Change::Write(..) => {}
        }
    }

    /// Drops applied entries from memory, except those that a follower or an archiver is about to
    /// get, so that they need not be read again.
    pub(crate) fn evict(&mut self, applied: Index) {
        let sent = self
            .raft
            .progress()
            .filter(|(_, peer)| peer.is_replicating())
            .map(|(_, peer)| peer.next_index().prev());
        let archived = self.log_readers.kept_after(self.clock.now_us);
        self.store.evict(sent.chain(archived).fold(applied, Index::min));
    }

    /// Reacts to a change of the disk ids in the log, and refuses the peer `node` if it has greeted
    /// with another disk.
    pub(crate) fn disks_changed(&mut self, members: &Members, node: Option<NodeId>) {
        self.raft.require_every_vote(!self.announcements.knows_every_disk(members));
        if let Some(node) = node
            && let Some(refused) = self.announcements.recheck(members, self.applied_index(), node)
        {
            self.events.push(Event::Refused { node, refused });
        }
    }

    /// Returns the index of the last applied entry. Raft learns it only at the end of a pass.
    fn applied_index(&self) -> Index {
        self.raft.applied_index().max(self.announcements.applied_index)
    }

    /// Disconnects greeted peers that are no members of this cluster any more.
    fn refuse_removed(&mut self, members: &Members) {
        let is_removed = |hello: &&PeerHello| {
            !members.contains(hello.node)
                || self.announcements.check_origin(members, hello).is_err()
        };
        let heard = self.announcements.heard.values();
        let removed: Vec<NodeId> = heard.filter(is_removed).map(|hello| hello.node).collect();
        for node in removed {
            self.disks_changed(members, Some(node));
        }
    }

    /// Whether there has been no leader for longer than a transfer of leadership may take.
    pub(crate) fn is_long_without_leader(&self) -> bool {
        self.ticks_without_leader > self.raft.election_ticks()
    }

    // Snapshots.

    /// Advances the transfer of a snapshot from the leader. Returns whether a complete snapshot has
    /// replaced `state`.
    pub(crate) fn receive_snapshot(
        &mut self,
        state: &mut State,
        outbox: &mut impl Outbox,
    ) -> Result<bool, NodeError> {
        self.snapshot_handler().advance_transfer()?;
        let is_installed = self.snapshot_policy().can_install() && self.install_snapshot(state)?;
        self.snapshot_handler().fetch_if_due(outbox);
        Ok(is_installed)
    }

    /// Installs a received snapshot, and resets everything that depended on the old state. Returns
    /// false if the disk is full.
    fn install_snapshot(&mut self, state: &mut State) -> Result<bool, StoreError> {
        let installed = self.snapshot_handler().install(state)?;
        self.note_disk(state);
        let Some((event, saved)) = installed else { return Ok(false) };
        if let Some(id) = saved {
            self.saved(id);
        }
        self.clock.entry(state.time_ms());
        self.repairs.is_roster_due = true;
        self.digests.restart();
        for node in self.announcements.installed(state.last_applied().index) {
            self.disks_changed(&state.members, Some(node));
        }
        self.disks_changed(&state.members, None);
        self.events.push(event);
        Ok(true)
    }

    // Saves.

    pub(crate) fn saved(&mut self, id: SaveId) {
        self.saved_us = self.clock.now_us;
        self.scheduler.is_jobs_turn = true;
        self.snapshot_handler().pace_snapshot();
        self.peer_reads.written_bytes += self.store.last_batch_len();
        self.raft.saved(id);
        self.record_applied();
    }

    pub(crate) fn saving(&mut self, entry_count: u64) {
        self.last_batch_count = entry_count;
    }

    /// Whether so many entries wait for a save that a leader should propose no more.
    pub(crate) fn is_disk_behind(&self) -> bool {
        limits::PROPOSED_BYTES_MAX <= self.raft.log().unsaved_bytes()
    }

    /// Returns whether it may pay to wait for more writes to share the next sync: this node leads,
    /// its followers wait for entries, and the last save had several.
    pub(crate) fn expects_more_writes(&self) -> bool {
        self.raft.is_leader() && !self.is_saving_uncommitted() && self.last_batch_count > 1
    }

    /// Returns how long this leader should wait for more writes before it saves. That is half the
    /// time of the last save if it has some writes but fewer than then, and otherwise 0.
    pub fn gather_us(&self) -> u64 {
        let count = self.raft.log().last_index().next().0 - self.raft.log().first_unsaved().0;
        let is_short = self.expects_more_writes() && (1..self.last_batch_count).contains(&count);
        if is_short { (self.store.last_save_us() / 2).min(limits::GATHER_US_MAX) } else { 0 }
    }

    // Peers.

    /// Checks the greeting of a peer against the log, and remembers it if the peer is accepted.
    pub(crate) fn greeted(&mut self, members: &Members, hello: &PeerHello) -> Result<(), Refused> {
        let me = self.id();
        // First, because a wiped node that was initialised anew has the first ids of all members.
        // It must learn that its place is free.
        let checked = self.announcements.check(members, self.applied_index(), hello);
        if let Err(refused) = &checked
            && refused.reason == RefusedReason::Invited
        {
            return Err(refused.clone());
        }
        if hello.node == me || hello.to.is_some_and(|to| to != me) {
            let to = hello.to.map_or(0, |to| to.0);
            let message = format!(
                "this is node {}, not node {to}; the greeting is from node {}. That is harmless \
                 just after a member was replaced. Otherwise, check the members' addresses",
                me.0, hello.node.0
            );
            return Err(Refused { reason: RefusedReason::WrongNode, message });
        }
        if let Err(refused) = checked {
            if refused.reason == RefusedReason::WrongDisk {
                self.coverage.mark("a wiped disk is refused");
            }
            return Err(refused);
        }
        let unknown = self
            .announcements
            .heard
            .keys()
            .filter(|node| !members.contains(**node) && **node != hello.node)
            .count();
        if unknown >= MEMBERS_MAX {
            let message = format!(
                "node {} is not a member yet, and so are {unknown} others that have greeted",
                hello.node.0
            );
            return Err(Refused { reason: RefusedReason::TooManyConnections, message });
        }
        if self.announcements.is_new_start(hello)
            && self.raft.has_lost_entries(hello.node, hello.term, hello.last_entry)
        {
            self.refuse_start(members, hello);
            return Err(announcements::lost_entries(members, hello));
        }
        if !self.announcements.is_of_earlier_start(hello) {
            self.announcements.heard.insert(hello.node, hello.clone());
        }
        self.wall_clock.greeted(hello.node, hello.details.wall_ms, self.clock.now_us);
        // Only an answer shows that the peer accepts this node. One that dials has not checked yet.
        if hello.to.is_none() {
            self.announcements.refused = None;
        }
        self.announcements.greeted_from(members, hello);
        self.announce_members(members);
        Ok(())
    }

    /// Records this start of the process in the data directory, before any peer is greeted, so that
    /// peers can recognise an old copy of the directory.
    pub(crate) fn record_start(&mut self, members: &Members) -> Result<(), StoreError> {
        let committed =
            self.announcements.known(members).announced(self.id()).map(|announced| announced.start);
        self.announcements.own.starts =
            self.store.record_start(committed, self.config.incarnation)?;
        Ok(())
    }

    /// As leader, appends an entry with the disk id and addresses of each member whose greeting
    /// differs from what the log says about it.
    pub(crate) fn announce_members(&mut self, members: &Members) {
        if !self.raft.is_leader() {
            return;
        }
        for announce in self.announcements.unannounced(members) {
            self.announce(members, announce);
        }
    }

    /// Appends an entry that records a member's disk id and addresses. If the log is busy, it is
    /// due again at the next tick.
    fn announce(&mut self, members: &Members, announce: Announce) {
        let node = announce.node;
        let disk = AnnouncedDisk::of(&announce);
        let mut payload = Vec::new();
        Command::Announce(announce.clone()).encode(&mut payload);
        if let Ok(entry) = self.append(&payload) {
            self.announcements.announcing.insert(node, announce);
            self.announcements.appended(entry.index, Some(disk));
            self.disks_changed(members, Some(node));
        }
    }

    /// Appends an entry by which all members refuse the process that has sent this greeting. If the
    /// log is busy, the peer's next greeting tries again.
    fn refuse_start(&mut self, members: &Members, hello: &PeerHello) {
        let Some(known) =
            self.announcements.announcing.get(&hello.node).or(members.announced(hello.node))
        else {
            return;
        };
        let start = last_start(hello);
        if known.refused_start != Some(start) {
            self.announce(members, Announce { refused_start: Some(start), ..known.clone() });
        }
    }
}

fn payload_len(payload: &[u8]) -> u32 {
    u32::try_from(payload.len()).expect("a payload is shorter than a frame")
}
