//! The whole node: the replicated state, the replica that agrees with others on the log, and the
//! pending requests. Inputs are methods; `drive` sends, saves and replies. It has no socket and no
//! clock: the caller passes monotonic time.

use data::{OpenError, Store};
use raft::{EntryKind, HardState, Index, NodeId, Raft, RoleName, Term};
use wire::Reply;
use wire::command::{ClusterLevel, Member};
use wire::hello::{Invitation, PeerDetails, PeerHello, Refused, RefusedReason, Welcome};

use crate::config::NodeConfig;
use crate::counters::{Counters, Election};
use crate::error::{NodeError, TooOld};
use crate::event::Event;
use crate::other_clusters::ForeignPeers;
use crate::replica::Replica;
use crate::replica::announcements::announced_in;
use crate::replica::roster::Roster;
use crate::requests::pending::Requests;
use crate::state::hash::mix;
use crate::state::members::{Members, membership_of};
use crate::state::{State, payload};
use crate::status::ProcessStatus;
use crate::stop::Stop;
use crate::stored::Stored;
use crate::work::WorkMeter;

/// One replica of the store, without sockets or a clock. It joins the replicated `State`, the
/// `Replica` that agrees with its peers on the log, and the pending `Requests` of clients.
pub struct Node {
    pub(crate) state: State,
    pub replica: Replica,
    pub requests: Requests,
    /// The term in which this node serves clients as the leader, or `None` if it does not lead.
    leading: Option<Term>,
    /// The facts that the last events have reported, so that only changes are logged.
    reported: Report,
    /// The progress of a planned stop, once one has begun.
    pub(crate) stop: Option<Stop>,
    pub counters: Counters,
    /// The last entry that may be applied, because it is committed.
    pub(crate) apply_until: Index,
    /// Counts the work (in units of about one copied byte) of applying entries, and limits it in
    /// each turn of the event loop.
    pub(crate) applying: WorkMeter,
    /// Counts the work (in units of about one copied byte) of answering reads, and limits it in
    /// each turn of the event loop.
    pub(crate) answering: WorkMeter,
    /// Facts about the process, which the server keeps up to date for the status.
    pub process: ProcessStatus,
    /// Whether a peer has said that this node is no longer a member.
    pub(crate) is_told_of_removal: bool,
    pub(crate) foreign_peers: ForeignPeers,
    /// The message for clients, once a peer has shown that this directory is an old copy.
    pub(crate) old_copy: Option<String>,
}

/// The facts about a node whose changes are logged as events.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Report {
    role: RoleName,
    term: Term,
    leader: Option<NodeId>,
    formed: bool,
}

impl Node {
    /// Creates a node from its data directory. The first turn applies the entries that are known to
    /// be committed.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot, the roster or an entry cannot be read, if the cluster's level is too
    /// high for this program, or if the disk fails.
    pub fn new(config: NodeConfig, stored: Stored, now_us: u64) -> Result<Node, NodeError> {
        let Stored { mut store, mut recovered, state } = stored;
        let floor = store.promised().floor;
        let roster = Roster::decode(&store.promised().roster).ok_or(OpenError::Promised)?;
        TooOld::check(&roster.level, config.level_max)?;
        recovered.commit_index = recovered.commit_index.max(store.promised().commit_index);
        if floor.is_none() && store.promised().integrity.cut.is_none() {
            // The roster was made from an applied state, so its entries are committed.
            recovered.commit_index = recovered.commit_index.max(roster.index);
        }
        let mut state = state?.bounded(config.bounds);
        let applied = state.last_applied().index;
        // Memberships and announced disks count as soon as they are in the log, so collect those
        // that the snapshot lacks.
        let mut memberships = Vec::new();
        for meta in recovered
            .entries
            .iter()
            .filter(|meta| meta.kind == EntryKind::Membership && applied < meta.index)
        {
            let members = wire::command::decode_membership(payload(store.entry(meta.index)?));
            let members =
                members.map_err(|error| NodeError::Command { index: meta.index, error })?;
            memberships.push((meta.index, membership_of(&members)));
            if state.members.count() == 0 {
                // These are the first members. The node needs their addresses before it has applied
                // anything.
                state.members.set(members);
            }
        }
        let mut uncommitted = Vec::new();
        for meta in
            recovered.entries.iter().filter(|meta| recovered.commit_index.max(applied) < meta.index)
        {
            uncommitted.push((meta.index, announced_in(meta.kind, store.entry(meta.index)?)));
        }
        let bounds = config.bounds;
        let mut replica = Replica::new(config, recovered, store, &state, now_us);
        replica.take_notices();
        if let Some(floor) = floor {
            replica.begin_refill(floor, roster);
        }
        replica.restore_integrity();
        for (index, membership) in memberships {
            replica.raft.membership_appended(index, membership);
        }
        for (index, announced) in uncommitted {
            replica.announcements.appended(index, announced);
        }
        replica.disks_changed(&state.members, None);
        replica.store.begin_reindex();
        let free = replica.store.disk_free_bytes().unwrap_or(u64::MAX);
        replica.snapshot_handler().fit_retained(free, &state)?;
        // Segments are deleted as a whole, so the log on disk may start earlier than needed.
        replica.snapshot_handler().compact(&state)?;
        let reported = Report {
            role: replica.raft.role(),
            term: replica.raft.term(),
            leader: None,
            formed: false,
        };
        let requests = Requests::new(
            bounds.page_bytes_max,
            replica.config.memory_bytes,
            mix(!replica.config.seed),
        );
        let counters = Counters::new(now_us);
        Ok(Node {
            state,
            replica,
            requests,
            leading: None,
            stop: None,
            reported,
            counters,
            apply_until: Index(0),
            applying: WorkMeter::default(),
            answering: WorkMeter::default(),
            process: ProcessStatus::default(),
            is_told_of_removal: false,
            foreign_peers: ForeignPeers::default(),
            old_copy: None,
        })
    }

    // Inputs.

    /// Whether the process has been paused for longer than a heartbeat interval.
    pub(crate) fn is_gap(&self, ticks: u32) -> bool {
        ticks > self.replica.config.heartbeat_ticks
    }

    /// Advances all timers by `ticks`, and does the periodic work. After a pause of the process,
    /// pass in all received messages first, or an unread heartbeat could cause an election.
    pub fn tick(&mut self, ticks: u32, now_us: u64) {
        self.replica.tick(ticks, now_us);
        self.replica.consider_succession(ticks, self.state.keyspace.data_bytes());
        let election_ticks = self.replica.config.election_ticks;
        let has_leader = self.leader().is_some();
        self.replica.announcements.tick(&self.state.members, ticks, election_ticks, has_leader);
        self.requests.scans.close_idle(
            &mut self.state.keyspace,
            &self.replica.config.bounds,
            now_us,
        );
        self.requests.backups.close_idle(&mut self.state, &self.replica.config.bounds, now_us);
        self.requests.backups.limit_kept_values(&mut self.state, &self.replica.config.bounds);
        self.state.free_some();
        self.role_may_have_changed();
        self.replica.announce_members(&self.state.members);
        self.membership_handler().promote_joined();
        self.replica.raise_level(&self.state);
        self.add_first_admin();
        self.replica.expire_leases(&self.state);
        self.replica.expire_idempotency_keys(&self.state);
        // In the middle of an entry the size of the history is not final.
        if !self.state.is_partial() {
            self.replica.fit_history(&self.state);
        }
        self.membership_handler().make_checked_changes();
        self.time_out_held_writes();
        self.abandon_forwarded(None);
        self.fail_reads_behind_stall();
        self.requests.audit.tick(now_us);
        let is_cut_off = self.is_cut_off();
        self.replica.snapshot_handler().report_lag(is_cut_off);
        if is_cut_off {
            // Answer all watches, so that their clients move to a node that hears of changes.
            self.requests.watches.wake(self.requests.watches.unchanged_where(|_, _| true));
        }
    }

    /// Updates the node's monotonic time, for timers that are shorter than a tick.
    pub(crate) fn pass_time(&mut self, now_us: u64) {
        self.replica.pass_time(now_us);
        self.requests.watches.pauses.wake(now_us);
    }

    /// Returns the time at which the next turn is due, apart from ticks. It may be in the past.
    pub fn next_turn_us(&self) -> Option<u64> {
        if self.has_work() || self.replica.scheduler.wants_turn {
            Some(0)
        } else {
            let times_us = [
                self.replica.tell_commit_at_us,
                self.requests.shares.next_us(),
                self.requests.watches.release_us(),
            ];
            times_us.into_iter().flatten().min()
        }
    }

    /// Returns how long to wait for more writes before the next `drive`, so that they share one
    /// sync (group commit). Returns `None` if no more are expected.
    pub fn gather_us(&self) -> Option<u64> {
        self.replica.expects_more_writes().then(|| self.replica.gather_us())
    }

    /// Accepts the greeting of a peer, whichever side dialled. Call it only after the first turn
    /// has applied the committed part of the log.
    ///
    /// # Errors
    ///
    /// Fails if the peer is too old for the cluster's level, is not a member, or contradicts what
    /// the log says about its disk; or if this node is an old copy. Then close the connection, and
    /// send the refusal if the peer dialled.
    pub fn greeted(&mut self, hello: &PeerHello) -> Result<(), Refused> {
        self.check_own_age(hello)?;
        let ClusterLevel { level, version, .. } = self.level();
        if hello.level < *level {
            let message = format!(
                "the cluster is at level {level}, and the program of {} supports up to {}: \
                 install version {version} or later",
                hello.name, hello.level
            );
            return Err(Refused { reason: RefusedReason::WrongVersion, message });
        }
        self.replica.greeted(&self.state.members, hello)
    }

    /// The greeting for a peer: `to` is its id when this node dials, `None` in an answer.
    pub fn hello(&self, to: Option<NodeId>) -> PeerHello {
        PeerHello {
            members: self.members().addresses(),
            origin: self.known_origin(),
            details: PeerDetails {
                avoids_leading: self.replica.config.avoids_leading,
                wall_ms: self.replica.own_wall_ms(),
            },
            ..self.replica.announcements.hello(to)
        }
    }

    // Effects of inputs.

    /// Reacts to a new role or leader: encodes a new leader's first entry, and answers the requests
    /// that a former leader can no longer finish. Call it after every input to raft.
    pub(crate) fn role_may_have_changed(&mut self) {
        self.replica.encode_first_entry();
        self.replica.record_integrity();
        let raft = &self.replica.raft;
        let leading = raft.is_leader().then(|| raft.term());
        if self.leading.is_some() && self.leading != leading {
            if self.requests.writes.len() > 0 {
                self.replica.coverage.mark("a pending write is answered with leadership lost");
            }
            let reply = self.not_leader();
            self.requests.leadership_lost(&reply);
            self.replica.announcements.leadership_lost();
        }
        if self.reported.leader != self.replica.raft.leader() {
            // Raft may have confirmed reads at an index that this node never applies. The client
            // can safely repeat them.
            let reply = self.not_leader();
            self.requests.fail_confirmed_reads(&reply);
        }
        let is_elected = leading.is_some() && self.leading != leading;
        self.leading = leading;
        self.membership_handler().answer_transfers();
        if is_elected {
            // Announcements go into the first batch of the term: followers acknowledge entries with
            // the disks that it names.
            self.replica.announce_members(&self.state.members);
        }
        self.report();
    }

    /// Logs and counts the changes of role, term and leader since the last call.
    pub(crate) fn report(&mut self) {
        let raft = &self.replica.raft;
        let formed = self.state.members.formed();
        let now = Report { role: raft.role(), term: raft.term(), leader: raft.leader(), formed };
        let events = &mut self.replica.events;
        if now.formed && !self.reported.formed {
            events.push(Event::Formed);
        }
        if (now.role, now.term, now.leader)
            != (self.reported.role, self.reported.term, self.reported.leader)
        {
            let reason = self.replica.raft.election_reason();
            if let (RoleName::Candidate, Some(reason)) = (now.role, reason) {
                self.counters.elections[reason as usize] += 1;
                self.counters.last_election =
                    Some(Election { term: now.term, reason, at_us: self.replica.clock.now_us });
            }
            if now.role == RoleName::Leader {
                self.counters.last_won = self.counters.last_election;
            }
            self.counters.leader_changes +=
                u64::from(now.leader.is_some() && now.leader != self.reported.leader);
            events.push(Event::Role { role: now.role, term: now.term, leader: now.leader, reason });
        }
        self.reported = now;
    }

    // Queries.

    /// Returns the newest members that this node knows. While it fetches entries that it lost to
    /// damage, they come from the list saved outside the log, because its state may have older
    /// members, or none.
    pub fn members(&self) -> &Members {
        self.replica.announcements.known(&self.state.members)
    }

    /// Returns whether the state shows that this node was removed. The id of a member is the index
    /// of the entry that added it, which tells a removed member from one that is not added yet.
    fn has_applied_own_removal(&self) -> bool {
        let me = self.replica.id();
        !self.members().contains(me) && me.0 <= self.state.last_applied().index.0
    }

    /// Returns the reply to every request if this node was removed, is contradicted by its cluster,
    /// or runs on an old copy of its data. Such a node must serve nothing, since it would never
    /// hear that a user has lost a role.
    pub(crate) fn refusal_if_excluded(&self) -> Option<Reply> {
        if let Some(message) = self.old_copy.clone().or_else(|| self.replica.contradiction()) {
            return Some(Reply::Unavailable { message });
        }
        let name = &self.replica.config.identity.name;
        (self.is_told_of_removal || self.has_applied_own_removal()).then(|| Reply::Unavailable {
            message: format!(
                "{name} was removed from this cluster: use another member, and stop this one"
            ),
        })
    }

    /// Returns the newest cluster level (the version of operations and formats) that this node
    /// knows. It comes from the state, or from the copy saved outside the log if the node has lost
    /// entries.
    pub(crate) fn level(&self) -> &ClusterLevel {
        self.replica.announcements.newer_roster().map_or(&self.state.level, |roster| &roster.level)
    }

    /// Removes and returns the events that are waiting to be logged.
    pub fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.replica.events)
    }

    /// Moves the coverage marks hit since the last call to `out`, with those of raft and the log.
    pub fn take_coverage(&mut self, out: &mut Vec<&'static str>) {
        self.replica.coverage.take(out);
        self.replica.raft.take_coverage(out);
        self.replica.store.take_coverage(out);
        self.state.sessions.take_coverage(out);
        self.requests.scans.take_coverage(out);
    }

    /// The answer to a client's greeting.
    pub fn welcome(&self) -> Welcome {
        let identity = &self.replica.config.identity;
        Welcome {
            cluster_id: identity.cluster_id,
            node: identity.node,
            applied_index: self.state.last_applied().index,
            leader: self.leader(),
            members: self.members().addresses(),
            origin: self.origin(),
            has_foreign_peers: !self.foreign_peers.at(self.replica.clock.now_us).is_empty(),
            extra_timeout_us: self.extra_timeout_us(),
            version: self.replica.config.version.clone(),
        }
    }

    /// Id, name and address of each peer. None for a node that was removed.
    pub fn peers(&self) -> Vec<(NodeId, String, String)> {
        let me = self.replica.id();
        let members = self.members();
        let identity = &self.replica.config.identity;
        if members.count() == 0 {
            // A new member that has received nothing yet knows the members that its invitation has
            // named.
            let others = identity.members.iter().filter(|member| member.id != me);
            return others
                .map(|member| {
                    (
                        member.id,
                        member.name.clone(),
                        self.replica.announcements.address(member.id, &member.peer_addr),
                    )
                })
                .collect();
        }
        if self.has_applied_own_removal() {
            return Vec::new();
        }
        let known = members.iter().map(|member| (member.id, member.name, member.peer_addr));
        let newer =
            self.replica.announcements.heard.values().filter(|hello| !members.contains(hello.node));
        let newer = newer.map(|hello| (hello.node, hello.name.as_str(), hello.peer_addr.as_str()));
        let peers = known.chain(newer).filter(|(id, ..)| *id != me);
        peers
            .map(|(id, name, peer_addr)| {
                (id, name.to_owned(), self.replica.announcements.address(id, peer_addr))
            })
            .collect()
    }

    /// Invites a machine that wants to become the member `name`.
    ///
    /// # Errors
    ///
    /// Fails if there is no such member, if that member has joined before with another disk, or if
    /// this node cannot tell because it has just joined or the cluster has never formed.
    pub fn invite(&self, name: &str) -> Result<Invitation, Refused> {
        let members = self.members();
        let cluster_id = self.replica.config.identity.cluster_id;
        let refuse = |reason, message| Err(Refused { reason, message });
        if !members.formed() && !members.contains(self.replica.id()) {
            return refuse(
                RefusedReason::Loading,
                "this node has just joined, and does not know the members yet".to_owned(),
            );
        }
        let Some(node) = members.named(name) else {
            return refuse(
                RefusedReason::NotAMember,
                format!(
                    "no member is called {name}. Add it first: kvcli member add {name}=HOST:PORT"
                ),
            );
        };
        // After the first vote the cluster may have formed without the knowledge of this node.
        if !members.formed() && !self.is_new() {
            return refuse(
                RefusedReason::Fresh,
                "this cluster was never complete: `kvnode init --cluster` makes its first members"
                    .to_owned(),
            );
        }
        if members.announced(node).is_some() {
            let condition = match self.leader() {
                Some(_) => "If that is lost,",
                None => "If most members have lost theirs, see `kvnode help recover`. Otherwise",
            };
            let message = format!(
                "{name} has joined before, with a data directory. {condition} replace the member: \
                 kvcli member replace {name} {name}={}",
                members.peer_addr(node)
            );
            return refuse(RefusedReason::WrongDisk, message);
        }
        let members = members
            .list()
            .into_iter()
            .map(|member| Member { peer_addr: members.peer_addr(member.id).to_owned(), ..member });
        Ok(Invitation {
            cluster_id,
            node,
            members: members.collect(),
            origin: self.known_origin(),
            has_first_admin: self.replica.config.first_admin.is_some(),
        })
    }

    /// Whether the log holds nothing but the first entry, and this node has never voted: nobody
    /// relies on it.
    pub fn is_new(&self) -> bool {
        let raft = &self.replica.raft;
        raft.log().last_index() <= Index(1) && raft.hard_state() == HardState::default()
    }

    /// Returns whether a peer's greeting shows that this freshly initialised node should join the
    /// peer's cluster instead of forming a new one. The peer is one of this node's initial members,
    /// but addresses it by a member id that this node does not know. That happens after a restore,
    /// if all other machines run `kvnode init` as on their first day.
    pub fn is_expected_by(&self, hello: &PeerHello) -> bool {
        let members = self.members();
        let is_listed =
            members.named(&hello.name).is_some_and(|id| members.peer_addr(id) == hello.peer_addr);
        self.is_new() && is_listed && hello.to.is_some_and(|to| !members.contains(to))
    }

    pub fn name_of(&self, node: NodeId) -> &str {
        self.members().name(node)
    }

    /// The disk id with which a member has joined.
    pub fn disk_id_of(&self, node: NodeId) -> Option<raft::DiskId> {
        self.replica.announcements.disk_id(self.members(), node)
    }

    /// The leader that this node knows, which may be itself.
    pub fn leader(&self) -> Option<NodeId> {
        self.replica.raft.leader()
    }

    /// Returns by how much slow disks and links have raised the election timeout. Add this to fixed
    /// timeouts that should leave a slow cluster enough time to answer.
    pub fn extra_timeout_us(&self) -> u64 {
        self.replica.election_us() - self.replica.config.election_us_min()
    }

    pub fn raft(&self) -> &Raft {
        &self.replica.raft
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// Estimates the memory of keys, idempotency keys and history, including changes that an
    /// unfinished snapshot keeps alive.
    pub fn state_bytes(&self) -> u64 {
        let keyspace = &self.state.keyspace;
        keyspace.data_bytes()
            + self.state.idempotency_keys.bytes()
            + keyspace.history.bytes().max(self.replica.snapshots.frozen_history_bytes())
    }

    /// The number of open scans, of all clients together.
    pub fn open_scans(&self) -> usize {
        self.requests.scans.count()
    }

    pub fn store(&self) -> &Store {
        &self.replica.store
    }

    /// Counts bytes sent to and received from peers, for `status`.
    pub fn count_peer_bytes(&mut self, bytes: u64) {
        self.counters.peer_bytes += bytes;
    }
}
