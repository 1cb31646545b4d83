//! The members of the cluster, and what they have announced.
//!
//! The membership entry names them. Each then *announces* its disk id and addresses through the
//! log. The cluster is *formed*, and serves, once all first members have done so and that is
//! committed. `replica::announcements` decides which peers are refused.

use std::collections::BTreeMap;

use data::InitialMember;
use raft::{DiskId, EntryHeader, EntryKind, Membership, NodeId, Term};
use wire::command::{Announce, Member, MemberRole};
use wire::hello::MemberAddress;
use wire::limits::MEMBERS_MAX;
use wire::snapshot::{SavedRemoval, SnapshotHead};

use crate::state::hash::mix;

/// The id of the first initial member, whose disk id determines the cluster's origin (a hash that
/// tells apart clusters with the same id). No later member gets its id.
const FOUNDER: NodeId = NodeId(1);

#[derive(Clone, Default)]
pub struct Members {
    records: BTreeMap<NodeId, Record>,
    formed: bool,
    /// The names of the last `MEMBERS_MAX` members that were removed and not added again.
    removed: Vec<String>,
    /// The cluster's origin (a hash that tells apart clusters with the same id), stored here once
    /// the member `FOUNDER`, from whose disk id it derives, has been removed.
    kept_origin: Option<u64>,
}

#[derive(Clone)]
struct Record {
    name: String,
    peer_addr: String,
    role: MemberRole,
    announced: Option<Announce>,
}

/// One member as `Members::iter` shows it, with its newest address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemberRef<'a> {
    pub id: NodeId,
    pub name: &'a str,
    pub peer_addr: &'a str,
    pub role: MemberRole,
}

impl Members {
    /// Replaces the membership. Announcements are kept.
    pub(crate) fn set(&mut self, members: Vec<Member>) {
        self.kept_origin =
            self.origin().filter(|_| members.iter().all(|member| member.id != FOUNDER));
        let mut old = std::mem::take(&mut self.records);
        for Member { id, name, peer_addr, role } in members {
            let announced = old.remove(&id).and_then(|record| record.announced);
            self.records.insert(id, Record { name, peer_addr, role, announced });
        }
        self.removed.extend(old.into_values().map(|record| record.name));
        self.removed.retain(|name| self.records.values().all(|record| record.name != *name));
        self.removed.drain(..self.removed.len().saturating_sub(MEMBERS_MAX));
        self.form_if_complete();
    }

    /// Rebuilds the members from a saved list of members with their announcements.
    pub(crate) fn restored(
        formed: bool,
        members: &[(Member, Option<Announce>)],
        removed: Vec<String>,
    ) -> Members {
        let record = |(member, announced): &(Member, Option<Announce>)| {
            let Member { id, name, peer_addr, role } = member.clone();
            (id, Record { name, peer_addr, role, announced: announced.clone() })
        };
        Members {
            records: members.iter().map(record).collect(),
            formed,
            removed,
            kept_origin: None,
        }
    }

    /// Rebuilds the members from the head of a snapshot.
    pub(crate) fn of_head(head: &SnapshotHead) -> Members {
        Members {
            kept_origin: head.removed.origin,
            ..Members::restored(head.formed, &head.members, head.removed.names.clone())
        }
    }

    /// Returns a hash of the disk id of `FOUNDER`, which distinguishes this cluster from others
    /// that were initialised with the same arguments.
    pub(crate) fn origin(&self) -> Option<u64> {
        self.announced(FOUNDER).map(|founder| origin_of(founder.disk_id)).or(self.kept_origin)
    }

    /// Returns these members as a new cluster whose origin (a hash that tells apart clusters with
    /// the same id) derives from `disk_id`, even if no member has the id `FOUNDER`.
    pub(crate) fn founded_on(self, disk_id: DiskId) -> Members {
        Members { kept_origin: (!self.contains(FOUNDER)).then(|| origin_of(disk_id)), ..self }
    }

    /// Returns the data about removed members that a snapshot stores.
    pub(crate) fn saved_removal(&self) -> SavedRemoval {
        SavedRemoval { names: self.removed.clone(), origin: self.kept_origin }
    }

    /// Returns every member with its announcement, as a snapshot stores them.
    pub(crate) fn saved_members(&self) -> Vec<(Member, Option<Announce>)> {
        self.records
            .iter()
            .map(|(id, record)| (record.member(*id), record.announced.clone()))
            .collect()
    }

    pub(crate) fn removed(&self) -> &[String] {
        &self.removed
    }

    /// Returns all members, as a membership entry lists them.
    pub(crate) fn list(&self) -> Vec<Member> {
        self.records.iter().map(|(id, record)| record.member(*id)).collect()
    }

    /// Records the disk id and addresses that a member has announced. The announcement is ignored
    /// if it changes the disk id, or comes from a start of the process that the cluster has
    /// refused, which its leader did not know yet.
    pub(crate) fn announce(&mut self, announce: Announce) {
        let Some(record) = self.records.get_mut(&announce.node) else { return };
        if record.announced.as_ref().is_some_and(|known| {
            known.disk_id != announce.disk_id || known.refused_start == Some(announce.start)
        }) {
            return;
        }
        record.announced = Some(announce);
        self.form_if_complete();
    }

    /// Returns whether every initial member has announced its disk id. Once true, it stays true.
    pub(crate) fn formed(&self) -> bool {
        self.formed
    }

    /// Names of the members that have not announced themselves, except those for which `is_known`
    /// holds.
    pub(crate) fn missing(&self, is_known: impl Fn(NodeId) -> bool) -> Vec<String> {
        let missing = self
            .records
            .iter()
            .filter(|(id, record)| record.announced.is_none() && !is_known(**id));
        missing.map(|(_, record)| record.name.clone()).collect()
    }

    pub(crate) fn role(&self, node: NodeId) -> Option<MemberRole> {
        self.records.get(&node).map(|record| record.role)
    }

    /// Returns a copy of the members without `node`.
    pub(crate) fn without(&self, node: NodeId) -> Members {
        let mut others = self.clone();
        others.records.remove(&node);
        others
    }

    pub(crate) fn announced(&self, node: NodeId) -> Option<&Announce> {
        self.records.get(&node)?.announced.as_ref()
    }

    /// Returns a member's address for peers: the announced one, otherwise the initial one.
    pub fn peer_addr(&self, node: NodeId) -> &str {
        self.records.get(&node).map_or("?", Record::peer_addr)
    }

    /// Returns a member's address for clients, which is empty until it is announced.
    pub(crate) fn client_addr(&self, node: NodeId) -> &str {
        self.announced(node).map_or("", |announced| &announced.client_addr)
    }

    /// Returns the ids of the voters and learners, as `raft` needs them.
    pub(crate) fn membership(&self) -> Membership {
        membership_of(&self.list())
    }

    /// Returns whether every member has announced a program that supports this cluster level.
    pub(crate) fn support(&self, level: u16) -> bool {
        self.formed
            && self.records.values().all(|record| {
                record.announced.as_ref().is_some_and(|announced| level <= announced.level)
            })
    }

    /// Returns the highest cluster level that the program of any member supports.
    pub(crate) fn highest_level(&self) -> u16 {
        self.records
            .values()
            .filter_map(|record| record.announced.as_ref())
            .map(|announced| announced.level)
            .max()
            .unwrap_or(0)
    }

    pub fn count(&self) -> usize {
        self.records.len()
    }

    pub fn contains(&self, node: NodeId) -> bool {
        self.records.contains_key(&node)
    }

    pub(crate) fn name(&self, node: NodeId) -> &str {
        self.records.get(&node).map_or("?", |record| &record.name)
    }

    /// Iterates over the id, name, peer address and role of each member.
    pub fn iter(&self) -> impl Iterator<Item = MemberRef<'_>> {
        self.records.iter().map(|(id, record)| MemberRef {
            id: *id,
            name: &record.name,
            peer_addr: record.peer_addr(),
            role: record.role,
        })
    }

    /// Returns the id, name and client address of each member.
    pub(crate) fn addresses(&self) -> Vec<MemberAddress> {
        let address = |(id, record): (&NodeId, &Record)| MemberAddress {
            id: *id,
            name: record.name.clone(),
            client_addr: self.client_addr(*id).to_owned(),
        };
        self.records.iter().map(address).collect()
    }

    fn form_if_complete(&mut self) {
        self.formed |= !self.records.is_empty()
            && self.records.values().all(|record| record.announced.is_some());
    }
}

impl Record {
    fn peer_addr(&self) -> &str {
        self.announced.as_ref().map_or(&self.peer_addr, |announced| &announced.peer_addr)
    }

    fn member(&self, id: NodeId) -> Member {
        Member { id, name: self.name.clone(), peer_addr: self.peer_addr.clone(), role: self.role }
    }
}

fn origin_of(disk_id: DiskId) -> u64 {
    disk_id.0.to_le_bytes().into_iter().fold(0, |hash, byte| mix(hash ^ u64::from(byte)))
}

/// Converts members to the voters and learners of `raft`. A joining member is a learner.
pub(crate) fn membership_of(members: &[Member]) -> Membership {
    let (voters, learners): (Vec<&Member>, Vec<&Member>) =
        members.iter().partition(|member| member.role == MemberRole::Voter);
    let ids = |members: Vec<&Member>| members.into_iter().map(|member| member.id).collect();
    Membership { voters: ids(voters), learners: ids(learners) }
}

/// Returns advice for the operator of a member that has lost its data. It cannot start empty,
/// because the others rely on its votes and acknowledgements.
pub(crate) fn when_data_is_lost(name: &str, peer_addr: &str, members: &Members) -> String {
    let rest = match members.membership().voters.len() {
        2 => {
            "The other member has the data, but cannot write alone. `kvcli dump --stale > FILE` \
             reads it"
        }
        _ => {
            return format!(
                "The other members have the data. Add it again as a new member: kvcli member \
                 replace {name} {name}={peer_addr}"
            );
        }
    };
    format!(
        "{rest}, and `kvcli load FILE` writes it to a new cluster, in which {name} has an empty \
         directory"
    )
}

/// Encodes log entry 1 of every node: the initial membership. `init` writes it, with the same bytes
/// everywhere.
pub fn first_entry(members: &[InitialMember]) -> Vec<u8> {
    let voter = |member: &InitialMember| Member {
        id: member.id,
        name: member.name.clone(),
        peer_addr: member.peer_addr.clone(),
        role: MemberRole::Voter,
    };
    let mut payload = Vec::new();
    wire::command::encode_membership(&members.iter().map(voter).collect::<Vec<_>>(), &mut payload);
    let payload_len = u32::try_from(payload.len()).expect("a membership is short");
    let header = EntryHeader {
        term: Term(0),
        time_ms: 0,
        wall_ms: 0,
        payload_len,
        kind: EntryKind::Membership,
    };
    [&header.encode()[..], &payload].concat()
}

#[cfg(test)]
pub(crate) mod tests {
    use raft::{DiskId, Incarnation, Start};

    use super::*;

    pub(crate) fn three() -> Members {
        let member = |id| Member {
            id: NodeId(id),
            name: format!("n{id}"),
            peer_addr: format!("h{id}:7217"),
            role: MemberRole::Voter,
        };
        let mut members = Members::default();
        members.set((1..=3).map(member).collect());
        members
    }

    pub(crate) fn announce(id: u64, disk: u128) -> Announce {
        let addr = |port| format!("h{id}:{port}");
        Announce {
            node: NodeId(id),
            disk_id: DiskId(disk),
            client_addr: addr(7117),
            peer_addr: addr(7217),
            level: 1,
            start: Start { number: 1, incarnation: Incarnation(id) },
            refused_start: None,
        }
    }

    #[test]
    fn a_cluster_is_formed_when_all_initial_members_have_announced_themselves() {
        let mut members = three();
        members.announce(announce(1, 11));
        members.announce(announce(3, 13));
        assert_eq!((members.formed(), members.missing(|_| false)), (false, vec!["n2".to_owned()]));
        assert!(members.missing(|node| node == NodeId(2)).is_empty());
        members.announce(announce(2, 12));
        assert!(members.formed());
    }

    #[test]
    fn a_refused_process_cannot_announce_itself_but_a_later_start_of_its_member_can() {
        let start = |number| Start { number, incarnation: Incarnation(1) };
        let mut members = three();
        members.announce(Announce { refused_start: Some(start(2)), ..announce(1, 11) });
        members.announce(Announce { start: start(2), ..announce(1, 11) });
        assert_eq!(
            members.announced(NodeId(1)).map(|known| (known.start, known.refused_start)),
            Some((start(1), Some(start(2))))
        );
        members.announce(Announce { start: start(3), ..announce(1, 11) });
        assert_eq!(
            members.announced(NodeId(1)).map(|known| (known.start, known.refused_start)),
            Some((start(3), None))
        );
    }

    #[test]
    fn an_announcement_may_change_addresses_but_never_the_disk() {
        let mut members = three();
        members.announce(announce(1, 11));
        members.announce(Announce { client_addr: "new:1".into(), ..announce(1, 11) });
        assert_eq!(members.client_addr(NodeId(1)), "new:1");
        members.announce(announce(1, 99));
        assert_eq!(members.announced(NodeId(1)).unwrap().disk_id, DiskId(11));
    }
}
