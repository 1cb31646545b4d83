//! The disk ids and addresses that members announce: which are in the log, and which peers are
//! refused.
//!
//! A member with another disk id than the one in the log has lost its votes and entries. It could
//! vote twice in one term, or elect a leader that lacks acknowledged entries. So all members refuse
//! it.
//!
//! An announcement counts as soon as it is in the log, committed or not, until it is truncated. A
//! node whose log lacks a first member's announcement cannot tell whether that member was wiped, so
//! it needs every vote to be elected (`raft::Raft::require_every_vote`). Once such a leader has
//! appended all announcements, they are as safe as other entries: a node that has them does not
//! vote for a log without them, and such a log needs every vote. A leader elected by a majority has
//! counted only votes of announced disks.

use std::collections::BTreeMap;

use raft::{DiskId, EntryKind, Index, NodeId, Start};
use wire::command::{Announce, Command};
use wire::hello::{PeerHello, Refused, RefusedReason};
use wire::limits::MEMBERS_MAX;
use wire::peer::PeerFrame;

use crate::outbox::Outbox;
use crate::replica::roster::Roster;
use crate::state::members::{Members, when_data_is_lost};
use crate::state::payload;

/// A member's disk id and the last start of its process, as a log entry records them. The member's
/// greetings are checked against these, to detect a wiped disk or an old copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct AnnouncedDisk {
    pub(crate) node: NodeId,
    pub(crate) disk_id: DiskId,
    pub(crate) start: Start,
}

/// The disks and addresses of the members, as this node knows them from greetings and from the log.
pub(crate) struct Announcements {
    /// This node's own greeting.
    pub(crate) own: PeerHello,
    /// The members that this node knew before it lost entries. `None` unless it is still fetching
    /// those entries again.
    pub(crate) roster: Option<Roster>,
    /// The last greeting of each peer.
    pub(crate) heard: BTreeMap<NodeId, PeerHello>,
    /// The announcements (log entries with a member's disk id and addresses) that this leader has
    /// appended in its term.
    pub(crate) announcing: BTreeMap<NodeId, Announce>,
    /// The last entry that was applied or installed since the start.
    pub(crate) applied_index: Index,
    /// The disk ids of members that log entries have announced but that are not applied yet, by log
    /// index.
    in_log: BTreeMap<Index, AnnouncedDisk>,
    /// The addresses of members that have restarted since their last announcement in the log.
    moved: BTreeMap<NodeId, Location>,
    /// The message with which a peer has refused this node, until a peer accepts it again.
    pub(crate) refused: Option<String>,
    /// Whether the known addresses are due to be sent to all peers.
    has_new_addresses: bool,
    ticks_since_news: u32,
}

/// The address that a member has had since one start of its process.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Location {
    pub(crate) disk_id: DiskId,
    /// The number of the process start since which the member has had this address. Each data
    /// directory counts its own starts.
    pub(crate) start_number: u32,
    pub(crate) peer_addr: String,
}

impl Announcements {
    pub(crate) fn new(own: PeerHello) -> Announcements {
        Announcements {
            own,
            roster: None,
            heard: BTreeMap::new(),
            announcing: BTreeMap::new(),
            applied_index: Index(0),
            in_log: BTreeMap::new(),
            moved: BTreeMap::new(),
            refused: None,
            has_new_addresses: false,
            ticks_since_news: 0,
        }
    }

    /// The greeting for a peer: `to` is its id when this node dials, `None` in an answer.
    pub(crate) fn hello(&self, to: Option<NodeId>) -> PeerHello {
        PeerHello { to, ..self.own.clone() }
    }

    /// Returns the list of members that was saved outside the log, if it is newer than the applied
    /// state. That happens only after the node has lost entries.
    pub(crate) fn newer_roster(&self) -> Option<&Roster> {
        self.roster.as_ref().filter(|roster| self.applied_index < roster.index)
    }

    /// The newest members that this node knows. `members` are those of the state.
    pub(crate) fn known<'a>(&'a self, members: &'a Members) -> &'a Members {
        self.newer_roster().map_or(members, |roster| &roster.members)
    }

    /// Returns the cluster's origin (a hash that tells apart clusters with the same id). It comes
    /// from the invitation if this node joined later, and otherwise from the log.
    pub(crate) fn origin(&self, members: &Members) -> Option<u64> {
        let members = self.known(members);
        self.own.origin.or(members.origin().filter(|_| members.formed()))
    }

    /// Refuses a peer with a different origin (a hash that tells apart clusters with the same id).
    /// If either side does not know its origin yet, the peer passes, and only the check of its disk
    /// id can refuse it.
    pub(crate) fn check_origin(&self, members: &Members, hello: &PeerHello) -> Result<(), Refused> {
        if self.origin(members).zip(hello.origin).is_none_or(|(ours, theirs)| ours == theirs) {
            return Ok(());
        }
        let message = format!(
            "{} and {} belong to different clusters: one was founded again beside the other",
            self.own.name, hello.name
        );
        Err(Refused { reason: RefusedReason::WrongCluster, message })
    }

    /// The newest address for peers that this node knows of a member; `logged` is the one in the
    /// log.
    pub(crate) fn address(&self, node: NodeId, logged: &str) -> String {
        self.moved.get(&node).map_or(logged, |moved| &moved.peer_addr).to_owned()
    }

    /// Notes the address in a member's greeting. If the member has a new disk, which can happen
    /// until the cluster is formed, the address of the old disk is forgotten.
    pub(crate) fn greeted_from(&mut self, members: &Members, hello: &PeerHello) {
        self.moved.retain(|node, moved| *node != hello.node || moved.disk_id == hello.disk_id);
        self.moved(members, hello.node, Location::of(hello));
    }

    /// Notes the address of a member, unless a newer one is known. A new member that has received
    /// nothing yet believes every peer, because it may be the only node that two others can reach.
    pub(crate) fn moved(&mut self, members: &Members, node: NodeId, location: Location) {
        self.forget_logged(members);
        let is_newer = |known: &Location| {
            known.disk_id == location.disk_id && known.start_number < location.start_number
        };
        let has_capacity = members.count() > 0 || self.moved.len() < MEMBERS_MAX;
        if node != self.own.node
            && has_capacity
            && self.is_new_address(members, node, &location)
            && self.moved.get(&node).is_none_or(is_newer)
        {
            self.moved.insert(node, location);
        }
    }

    fn forget_logged(&mut self, members: &Members) {
        let mut moved = std::mem::take(&mut self.moved);
        moved.retain(|node, location| self.is_new_address(members, *node, location));
        self.moved = moved;
    }

    /// Returns whether a location is newer than the member's announcement in the log, and of the
    /// same disk. The address itself may be unchanged, because unapplied entries may name another
    /// one that the member had in between.
    fn is_new_address(&self, members: &Members, node: NodeId, location: &Location) -> bool {
        let members = self.known(members);
        let may_be_member = members.contains(node) || members.count() == 0;
        let is_logged = members
            .announced(node)
            .is_some_and(|announced| location.start_number <= announced.start.number);
        may_be_member
            && !is_logged
            && self.disk_id(members, node).is_none_or(|disk_id| disk_id == location.disk_id)
    }

    /// Schedules an exchange of addresses once per election timeout, until there is a leader and
    /// the log has all addresses.
    ///
    /// Usually the leader logs new addresses. But a member that has moved cannot reach a leader
    /// that has moved, too. And without a leader, members whose logs differ may have old addresses
    /// of each other.
    pub(crate) fn tick(
        &mut self,
        members: &Members,
        ticks: u32,
        election_ticks: u32,
        has_leader: bool,
    ) {
        self.ticks_since_news = self.ticks_since_news.saturating_add(ticks);
        if election_ticks <= self.ticks_since_news {
            self.ticks_since_news = 0;
            // A new member may have greeted before this node knew of it, and from an address that
            // nobody else knows.
            let greeted: Vec<(NodeId, Location)> =
                self.heard.iter().map(|(node, hello)| (*node, Location::of(hello))).collect();
            for (node, location) in greeted {
                self.moved(members, node, location);
            }
            self.forget_logged(members);
            self.has_new_addresses = !has_leader || !self.moved.is_empty();
        }
    }

    pub(crate) fn has_new_addresses(&self) -> bool {
        self.has_new_addresses
    }

    /// Tells each peer where the other members are.
    pub(crate) fn send_new_addresses(&mut self, members: &Members, outbox: &mut impl Outbox) {
        if !std::mem::take(&mut self.has_new_addresses) {
            return;
        }
        for (node, Location { disk_id, start_number, peer_addr }) in self.locations(members) {
            let frame = PeerFrame::Moved { node, disk_id, start_number, peer_addr };
            for peer in self.heard.keys().filter(|peer| **peer != node) {
                outbox.send_auxiliary(*peer, &frame);
            }
        }
    }

    /// The last known locations of the other members. Those in the log are included, because the
    /// log of a peer may be shorter.
    fn locations(&self, members: &Members) -> BTreeMap<NodeId, Location> {
        let members = self.known(members);
        let logged = members.iter().filter_map(|member| {
            Some((member.id, Location::logged(members.announced(member.id)?)))
        });
        let moved = self.moved.iter().map(|(node, location)| (*node, location.clone()));
        logged.chain(moved).filter(|(node, _)| *node != self.own.node).collect()
    }

    /// Whether this peer has greeted and was not refused since.
    pub(crate) fn is_accepted(&self, node: NodeId) -> bool {
        self.heard.contains_key(&node)
    }

    /// The disk id of a member according to the log.
    pub(crate) fn disk_id(&self, members: &Members, node: NodeId) -> Option<DiskId> {
        let in_log = || {
            self.in_log
                .values()
                .find(|announced| announced.node == node)
                .map(|announced| announced.disk_id)
        };
        members.announced(node).map(|announced| announced.disk_id).or_else(in_log)
    }

    /// Returns the last start of the greeting peer's process that the log records.
    fn last_start(&self, members: &Members, hello: &PeerHello) -> Option<Start> {
        let in_log =
            self.in_log.values().rev().find(|announced| {
                (announced.node, announced.disk_id) == (hello.node, hello.disk_id)
            });
        in_log
            .map(|announced| announced.start)
            .or_else(|| members.announced(hello.node).map(|announced| announced.start))
    }

    /// Returns whether the log records the disk id of every initial member, in committed entries or
    /// not.
    pub(crate) fn knows_every_disk(&self, members: &Members) -> bool {
        members.formed()
            || (members.count() > 0
                && members.iter().all(|member| self.disk_id(members, member.id).is_some()))
    }

    /// Notes that the log now ends at `index`, and forgets truncated announcements (log entries
    /// with a member's disk id and addresses). `announced` is set if that entry is an announcement.
    pub(crate) fn appended(&mut self, index: Index, announced: Option<AnnouncedDisk>) {
        if self.in_log.last_key_value().is_some_and(|(last, _)| index <= *last) {
            self.in_log.split_off(&index);
        }
        if let Some(announced) = announced {
            self.in_log.insert(index, announced);
        }
    }

    /// Forgets the announcements (log entries with a member's disk id and addresses) up to `index`,
    /// which are now in the state.
    pub(crate) fn applied(&mut self, index: Index) {
        self.applied_index = index;
        if self.in_log.first_key_value().is_some_and(|(first, _)| *first <= index) {
            self.in_log = self.in_log.split_off(&index.next());
        }
    }

    /// Notes that the log entry with this member's disk id and addresses has been applied, so that
    /// it is no longer pending.
    pub(crate) fn announced(&mut self, node: NodeId) {
        self.announcing.remove(&node);
    }

    /// Forgets the announcements (log entries with a member's disk id and addresses) that this node
    /// has appended as leader. The next leader appends those that are missing.
    pub(crate) fn leadership_lost(&mut self) {
        self.announcing.clear();
    }

    /// Refuses a peer whose greeting contradicts the log.
    ///
    /// The id of a member is the index of the entry that added it. If this node has not applied
    /// that far, it cannot know the member, but must accept it all the same: perhaps only both
    /// together are a majority.
    pub(crate) fn check(
        &self,
        members: &Members,
        applied: Index,
        hello: &PeerHello,
    ) -> Result<(), Refused> {
        self.check_origin(members, hello)?;
        let (members, applied) = self
            .newer_roster()
            .map_or((members, applied), |roster| (&roster.members, roster.index));
        if !members.contains(hello.node) {
            if applied.0 < hello.node.0 || members.count() == 0 {
                return Ok(());
            }
            if members.named(&hello.name).is_some_and(|id| members.announced(id).is_none()) {
                let message = format!(
                    "{} was given to a new machine. If this is it, delete its old data directory, \
                     and run `kvnode init --join`",
                    hello.name
                );
                return Err(Refused { reason: RefusedReason::Invited, message });
            }
            let message = format!(
                "{} was removed from this cluster (it is node {}). Stop it; its data directory \
                 cannot be used any more",
                hello.name, hello.node.0
            );
            return Err(Refused { reason: RefusedReason::NotAMember, message });
        }
        let name = members.name(hello.node);
        let found = hello.disk_id;
        if self.disk_id(members, hello.node).is_none_or(|disk_id| disk_id == hello.disk_id) {
            if members
                .announced(hello.node)
                .and_then(|announced| announced.refused_start)
                .is_some_and(|start| hello.starts.contains(&start))
            {
                return Err(lost_entries(members, hello));
            }
            if self
                .last_start(members, hello)
                .is_none_or(|start| remembers_start(&hello.starts, start))
            {
                return Ok(());
            }
            let message = format!(
                "the data directory of {name} is an older copy, or the original of a copy that \
                 was started since: its later votes and entries are lost, so it may not vote. \
                 Start it on the newest directory. {}",
                when_data_is_lost(name, &hello.peer_addr, members)
            );
            return Err(Refused { reason: RefusedReason::OldCopy, message });
        }
        // A member that is still catching up knows from its invitation that the cluster is formed.
        let fix = match members.formed() || self.own.origin.is_some() {
            true => when_data_is_lost(name, &hello.peer_addr, members),
            false => "The cluster was not formed yet and holds nothing: to start over, empty the \
                      data directories of all members and run `kvnode init` for each"
                .to_owned(),
        };
        let message = format!(
            "the data directory of {name} is not the one it joined with (its disk id is {found}): \
             its votes and entries are lost, so it may not vote. Start it on its old directory, \
             if that is unchanged. {fix}"
        );
        Err(Refused { reason: RefusedReason::WrongDisk, message })
    }

    /// Checks a greeted peer against the log again. Returns the refusal if it must be disconnected.
    pub(crate) fn recheck(
        &mut self,
        members: &Members,
        applied: Index,
        node: NodeId,
    ) -> Option<Refused> {
        let refused = self.check(members, applied, self.heard.get(&node)?).err()?;
        self.heard.remove(&node);
        Some(refused)
    }

    /// Forgets the old log after a snapshot was installed, and returns the peers that must be
    /// checked again.
    pub(crate) fn installed(&mut self, last: Index) -> Vec<NodeId> {
        self.applied_index = last;
        self.in_log.clear();
        self.heard.keys().copied().collect()
    }

    /// Returns the announcements (log entries with a member's disk id and addresses) that a leader
    /// must append, because the greetings of these members differ from what the log says.
    pub(crate) fn unannounced(&self, members: &Members) -> Vec<Announce> {
        // Called in every tick, and almost always all is in the log, so check this quickly first.
        std::iter::once(&self.own)
            .chain(self.heard.values())
            .filter(|hello| {
                !members
                    .announced(hello.node)
                    .is_some_and(|announced| matches_greeting(announced, hello))
            })
            .filter(|hello| members.contains(hello.node))
            .filter(|hello| {
                self.disk_id(members, hello.node).is_none_or(|disk_id| disk_id == hello.disk_id)
            })
            .filter(|hello| {
                !self
                    .announcing
                    .get(&hello.node)
                    .is_some_and(|announced| matches_greeting(announced, hello))
            })
            .map(|hello| Announce {
                node: hello.node,
                disk_id: hello.disk_id,
                client_addr: hello.client_addr.clone(),
                peer_addr: hello.peer_addr.clone(),
                level: hello.level,
                start: last_start(hello),
                refused_start: None,
            })
            .collect()
    }

    /// Whether the member's process has started again since its last greeting.
    pub(crate) fn is_new_start(&self, hello: &PeerHello) -> bool {
        self.heard
            .get(&hello.node)
            .is_some_and(|last| last_start(last).number < last_start(hello).number)
    }

    /// Whether this greeting was late: a later start of the member has greeted already. Each disk
    /// counts its own starts, and a member may get another one before the cluster is formed.
    pub(crate) fn is_of_earlier_start(&self, hello: &PeerHello) -> bool {
        let is_later = |last: &PeerHello| {
            last.disk_id == hello.disk_id && last_start(hello).number < last_start(last).number
        };
        self.heard.get(&hello.node).is_some_and(is_later)
    }
}

/// Returns the refusal to send to a member whose data directory lacks entries that it had
/// acknowledged.
pub(crate) fn lost_entries(members: &Members, hello: &PeerHello) -> Refused {
    let name = members.name(hello.node);
    let message = format!(
        "the data directory of {name} lacks entries that {name} had acknowledged, so it may not \
         vote: it was copied while {name} ran, or its disk has lost data. If its former directory \
         exists, start it on that one. {}",
        when_data_is_lost(name, &hello.peer_addr, members)
    );
    Refused { reason: RefusedReason::OldCopy, message }
}

/// Returns the number and incarnation of the peer's current process start, which is the last one
/// that its greeting lists. Every node records one before its first greeting.
pub(crate) fn last_start(hello: &PeerHello) -> Start {
    hello.starts.last().copied().unwrap_or(Start { number: 0, incarnation: hello.incarnation })
}

/// Returns whether the process starts that a data directory lists include the one that the log has
/// committed. If not, the directory is an old copy. A start that is older than the whole list
/// counts as included, because the list has a limited length.
pub(crate) fn remembers_start(starts: &[Start], committed: Start) -> bool {
    starts.contains(&committed)
        || starts.first().is_some_and(|first| committed.number < first.number)
}

/// Returns whether the disk id, addresses, supported level and process start that are logged for a
/// member equal those in its greeting.
fn matches_greeting(announced: &Announce, hello: &PeerHello) -> bool {
    let Announce { node, disk_id, client_addr, peer_addr, level, start, refused_start: _ } =
        announced;
    (*node, *disk_id, *level, *start) == (hello.node, hello.disk_id, hello.level, last_start(hello))
        && (client_addr, peer_addr) == (&hello.client_addr, &hello.peer_addr)
}

/// Returns the member and its disk id if this encoded log entry is a `Command::Announce`, and
/// otherwise `None`.
pub(crate) fn announced_in(kind: EntryKind, entry: &[u8]) -> Option<AnnouncedDisk> {
    match Command::decode(payload(entry)) {
        Ok(Command::Announce(announce)) if kind == EntryKind::Command => {
            Some(AnnouncedDisk::of(&announce))
        }
        _ => None,
    }
}

impl Location {
    fn of(hello: &PeerHello) -> Location {
        Location {
            disk_id: hello.disk_id,
            start_number: last_start(hello).number,
            peer_addr: hello.peer_addr.clone(),
        }
    }

    fn logged(announced: &Announce) -> Location {
        Location {
            disk_id: announced.disk_id,
            start_number: announced.start.number,
            peer_addr: announced.peer_addr.clone(),
        }
    }
}

impl AnnouncedDisk {
    pub(crate) fn of(announce: &Announce) -> AnnouncedDisk {
        AnnouncedDisk { node: announce.node, disk_id: announce.disk_id, start: announce.start }
    }
}

#[cfg(test)]
mod tests {
    use raft::{EntryId, Incarnation, Term};

    use super::*;
    use crate::state::members::tests::{announce, three};

    fn disk(id: u64, disk_id: u128) -> AnnouncedDisk {
        AnnouncedDisk::of(&announce(id, disk_id))
    }

    fn hello(id: u64, disk: u128) -> PeerHello {
        let Announce { node, disk_id, client_addr, peer_addr, level, start, refused_start: _ } =
            announce(id, disk);
        PeerHello {
            node,
            name: format!("n{id}"),
            to: None,
            disk_id,
            incarnation: Incarnation(1),
            client_addr,
            peer_addr,
            version: "1".to_owned(),
            level,
            starts: vec![start],
            term: Term(1),
            last_entry: EntryId { index: Index(9), term: Term(1) },
            http_addr: String::new(),
            max_data_bytes: 0,
            members: Vec::new(),
            origin: None,
            details: wire::hello::PeerDetails::default(),
        }
    }

    #[test]
    fn the_address_in_a_greeting_is_used_once_its_sender_becomes_a_member() {
        let mut announcements = Announcements::new(hello(1, 1));
        let mut members = three();
        let new = PeerHello { peer_addr: "new:1".into(), ..hello(4, 4) };
        announcements.heard.insert(new.node, new.clone());
        announcements.greeted_from(&members, &new);
        assert_eq!(announcements.address(new.node, "logged:1"), "logged:1");
        let member = |id: u64| wire::Member {
            id: NodeId(id),
            name: format!("n{id}"),
            peer_addr: format!("h{id}:1"),
            role: wire::MemberRole::Voter,
        };
        members.set((1..=4).map(member).collect());
        announcements.tick(&members, 10, 10, true);
        assert_eq!(announcements.address(new.node, "logged:1"), "new:1");
    }

    #[test]
    fn a_wiped_member_is_refused_as_soon_as_its_disk_is_in_the_log() {
        let mut members = three();
        let mut announcements = Announcements::new(hello(1, 11));
        assert_eq!(
            announcements.check(&members, Index(9), &hello(3, 99)),
            Ok(()),
            "not announced: any disk may be its first"
        );
        members.announce(announce(1, 11));
        announcements.appended(Index(5), Some(disk(2, 12)));
        announcements.appended(Index(6), Some(disk(2, 99)));
        assert_eq!(announcements.check(&members, Index(9), &hello(1, 11)), Ok(()));
        assert_eq!(
            announcements.check(&members, Index(9), &hello(2, 12)),
            Ok(()),
            "the first counts"
        );
        for wiped in [hello(1, 99), hello(2, 99)] {
            let refused = announcements.check(&members, Index(9), &wiped).unwrap_err();
            assert_eq!(refused.reason, RefusedReason::WrongDisk);
            assert!(refused.message.contains("run `kvnode init` for each"), "{}", refused.message);
        }
        members.announce(announce(2, 12));
        members.announce(announce(3, 13));
        let refused = announcements.check(&members, Index(9), &hello(1, 99)).unwrap_err();
        assert!(
            refused.message.contains("kvcli member replace n1 n1=h1:7217"),
            "{}",
            refused.message
        );
        assert!(refused.message.len() < wire::limits::MESSAGE_LEN_MAX, "{}", refused.message);
        assert_eq!(
            announcements.check(&members, Index(9), &hello(4, 1)).unwrap_err().reason,
            RefusedReason::NotAMember
        );
    }

    #[test]
    fn a_joining_member_that_refuses_a_wiped_peer_advises_replacing_only_that_peer() {
        let joining = Announcements::new(PeerHello { origin: Some(7), ..hello(1, 11) });
        let mut members = three();
        members.announce(announce(2, 12));
        let message = joining.check(&members, Index(9), &hello(2, 99)).unwrap_err().message;
        assert!(message.contains("kvcli member replace n2"), "{message}");
    }

    #[test]
    fn an_older_copy_of_a_directory_is_refused() {
        let start = |number, incarnation| Start { number, incarnation: Incarnation(incarnation) };
        let starts = [start(3, 30), start(7, 70), start(8, 80)];
        for (committed, is_known) in [
            (start(8, 80), true),
            (start(7, 70), true), // it was started since, and that is not committed yet
            (start(2, 20), true), // long ago: it has forgotten that one
            (start(5, 50), false), // a copy that was made at start 3 was started four times
            (start(9, 90), false), // the newest directory was started once more
            (start(8, 81), false), // a copy was started beside it
        ] {
            assert_eq!(remembers_start(&starts, committed), is_known, "{committed:?}");
        }
        let mut members = three();
        let announcements = Announcements::new(hello(1, 11));
        members.announce(Announce { start: start(9, 90), ..announce(3, 13) });
        let refused = announcements
            .check(&members, Index(9), &hello(3, 13))
            .expect_err("it has seen no start 9");
        assert!(
            refused.message.contains("an older copy")
                && refused.message.ends_with("kvcli member replace n3 n3=h3:7217"),
            "{}",
            refused.message
        );
    }

    fn at(disk_id: u128, start_number: u32, peer_addr: &str) -> Location {
        Location { disk_id: DiskId(disk_id), start_number, peer_addr: peer_addr.to_owned() }
    }

    fn address_of_n3(announcements: &Announcements, members: &Members) -> String {
        announcements.address(NodeId(3), members.peer_addr(NodeId(3)))
    }

    #[test]
    fn a_late_announcement_of_an_old_address_does_not_replace_a_newer_address() {
        let mut members = three();
        let mut announcements = Announcements::new(hello(1, 11));
        let started = |number| Start { number, incarnation: Incarnation(number.into()) };
        members.announce(announce(3, 13));
        // it was elsewhere, and is back
        announcements.moved(&members, NodeId(3), at(13, 4, "h3:7217"));
        announcements.moved(&members, NodeId(3), at(13, 3, "other:7217"));
        members.announce(Announce {
            start: started(2),
            peer_addr: "other:7217".into(),
            ..announce(3, 13)
        });
        assert_eq!(address_of_n3(&announcements, &members), "h3:7217");
        members.announce(Announce {
            start: started(5),
            peer_addr: "new:7217".into(),
            ..announce(3, 13)
        });
        announcements.tick(&members, 9, 9, true);
        assert_eq!(address_of_n3(&announcements, &members), "new:7217");
        let mut new_member = Announcements::new(hello(9, 19));
        new_member.moved(&Members::default(), NodeId(3), at(13, 2, "new:7217"));
        assert_eq!(
            new_member.address(NodeId(3), "h3:7217"),
            "new:7217",
            "it has received no members yet"
        );
    }

    /// Members that have moved and come back must find each other, even if the only node that
    /// reaches both has missed the entries with their addresses in between.
    #[test]
    fn members_exchange_addresses_without_a_leader_and_after_a_restart() {
        let mut members = three();
        let mut announcements = Announcements::new(hello(1, 11));
        for id in 1..=3 {
            members.announce(announce(id, 10 + u128::from(id)));
        }
        announcements.tick(&members, 9, 9, true);
        assert!(!announcements.has_new_addresses(), "the leader brings the logs up to date");
        announcements.tick(&members, 9, 9, false);
        assert!(announcements.has_new_addresses(), "without a leader a log may stay behind");
        announcements.has_new_addresses = false;
        announcements.moved(&members, NodeId(3), at(13, 4, "h3:7217"));
        announcements.tick(&members, 9, 9, true);
        assert!(
            announcements.has_new_addresses(),
            "the leader may have another address in its log"
        );
        let told = announcements.locations(&members);
        assert_eq!(
            told.into_iter().collect::<Vec<_>>(),
            [(NodeId(2), at(12, 1, "h2:7217")), (NodeId(3), at(13, 4, "h3:7217"))]
        );
    }

    #[test]
    fn a_members_address_from_before_its_disk_was_wiped_does_not_replace_its_new_address() {
        let mut members = three();
        let mut announcements = Announcements::new(hello(1, 11));
        announcements.moved(&members, NodeId(3), at(99, 7, "wiped:7217"));
        announcements
            .greeted_from(&members, &PeerHello { peer_addr: "new:7217".into(), ..hello(3, 13) });
        assert_eq!(
            address_of_n3(&announcements, &members),
            "new:7217",
            "each disk counts its own starts"
        );
        announcements.moved(&members, NodeId(3), at(99, 8, "wiped:7217"));
        assert_eq!(
            address_of_n3(&announcements, &members),
            "new:7217",
            "the member itself has greeted from there"
        );
        members.announce(announce(3, 13));
        let mut restarted = Announcements::new(hello(1, 11));
        restarted.moved(&members, NodeId(3), at(99, 9, "wiped:7217"));
        assert_eq!(address_of_n3(&restarted, &members), "h3:7217", "the log names the other disk");
    }

    #[test]
    fn truncated_announcements_are_dropped_and_applied_ones_are_kept() {
        let mut members = three();
        let mut announcements = Announcements::new(hello(1, 1));
        for (index, id) in [(2, 1), (3, 2), (4, 3)] {
            announcements.appended(Index(index), Some(disk(id, id.into())));
        }
        assert_eq!((announcements.knows_every_disk(&members), members.formed()), (true, false));
        members.announce(announce(1, 1));
        announcements.applied(Index(2));
        announcements.appended(Index(4), None);
        assert!(
            !announcements.knows_every_disk(&members),
            "another entry stands where n3 was announced"
        );
        assert_eq!(
            [1, 2, 3].map(|id| announcements.disk_id(&members, NodeId(id)).map(|disk| disk.0)),
            [Some(1), Some(2), None]
        );
        announcements.appended(Index(5), Some(disk(3, 7)));
        assert!(announcements.knows_every_disk(&members));
    }
}
