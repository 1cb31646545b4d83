//! Computes the membership after a change that an operator has asked for, or why it is impossible.
//! Whether the members answer is checked elsewhere.

use raft::{Index, NodeId};
use wire::address::{Address, parse_name};
use wire::client::MemberChange;
use wire::command::{Member, MemberRole};
use wire::limits::MEMBERS_MAX;

use crate::state::members::{MemberRef, Members};

impl Members {
    /// Returns the members after `change`, or a message that says why the change is impossible.
    /// `index` is the log index of the change. It becomes the id of a new member, so that no id is
    /// used twice.
    pub(crate) fn after(&self, change: &MemberChange, index: Index) -> Result<Vec<Member>, String> {
        let mut members = self.list();
        match change {
            MemberChange::Add { name, peer_addr, learner } => {
                if let Some(id) = self.named(name) {
                    return Err(format!(
                        "{name} is a member already, at {}. If its machine is lost: kvcli member \
                         replace {name} NAME=HOST:PORT",
                        self.peer_addr(id)
                    ));
                }
                members.push(self.new_member(name, peer_addr, *learner, index)?);
            }
            MemberChange::Promote { name, .. } => {
                let id = self.find(name)?;
                let member = members
                    .iter_mut()
                    .find(|member| member.id == id)
                    .filter(|member| member.role != MemberRole::Voter);
                member.ok_or_else(|| format!("{name} is a voter already"))?.role =
                    MemberRole::Voter;
            }
            MemberChange::Remove { name, .. } => {
                let id = self.find(name)?;
                members.retain(|member| member.id != id);
            }
            MemberChange::Replace { old, name, peer_addr, .. } => {
                let id = self.find(old)?;
                let others = self.without(id);
                if let Some(other) = others.named(name) {
                    return Err(format!(
                        "{name} is a member already, at {}",
                        self.peer_addr(other)
                    ));
                }
                members = others.list();
                members.push(others.new_member(
                    name,
                    peer_addr,
                    self.role(id) == Some(MemberRole::Learner),
                    index,
                )?);
            }
        }
        if members.iter().all(|member| member.role != MemberRole::Voter) {
            return Err("a cluster needs at least one voter, and this one is the last".to_owned());
        }
        members.sort_by_key(|member| member.id);
        Ok(members)
    }

    /// Returns whether these members already show the effect of `change`. An added member counts
    /// only if it was added after `index`.
    pub(crate) fn already_reflect(&self, change: &MemberChange, index: Index) -> bool {
        // The id of a member is the index of the entry that added it.
        let is_new = |name: &str| self.named(name).is_some_and(|id| index.0 < id.0);
        match change {
            MemberChange::Add { name, .. } => is_new(name),
            MemberChange::Promote { name, .. } => {
                self.named(name).is_some_and(|id| self.membership().voters.contains(&id))
            }
            MemberChange::Remove { name, .. } => self.named(name).is_none(),
            MemberChange::Replace { old, name, .. } => {
                is_new(name) && (old == name || self.named(old).is_none())
            }
        }
    }

    pub(crate) fn named(&self, name: &str) -> Option<NodeId> {
        self.iter().find(|member| member.name == name).map(|member| member.id)
    }

    /// Returns the id of the member with this name, or an error message that lists all members.
    pub(crate) fn find(&self, name: &str) -> Result<NodeId, String> {
        let names = || self.iter().map(|member| member.name).collect::<Vec<_>>().join(", ");
        self.named(name).ok_or_else(|| format!("no member is called {name}; there are {}", names()))
    }

    fn new_member(
        &self,
        name: &str,
        peer_addr: &str,
        learner: bool,
        index: Index,
    ) -> Result<Member, String> {
        parse_name(name)?;
        let address: Address = peer_addr.parse().map_err(|error| format!("{error}"))?;
        if let Some(MemberRef { name: other, .. }) =
            self.iter().find(|other| other.peer_addr.parse() == Ok(address.clone()))
        {
            return Err(format!("{other} has the address {peer_addr} already"));
        }
        if let Some(mistake) = self.unreachable_reason(&address) {
            return Err(mistake);
        }
        if self.count() >= MEMBERS_MAX {
            return Err(format!(
                "there are {MEMBERS_MAX} members already, and no more are possible"
            ));
        }
        let role = if learner { MemberRole::Learner } else { MemberRole::Joining };
        Ok(Member {
            id: NodeId(index.0),
            name: name.to_owned(),
            peer_addr: peer_addr.to_owned(),
            role,
        })
    }

    /// Returns a message if the current members evidently could not connect to a new member at
    /// `address`.
    fn unreachable_reason(&self, address: &Address) -> Option<String> {
        let port_of = |text: &str| text.parse().map(|address: Address| address.port);
        let is_elsewhere =
            |text: &str| text.parse().is_ok_and(|address: Address| !address.is_loopback());
        if address.is_loopback()
            && let Some(MemberRef { name: other, peer_addr: at, .. }) =
                self.iter().find(|other| is_elsewhere(other.peer_addr))
        {
            return Some(format!(
                "{address} can be reached only from its own machine, and {other} is at {at}: name \
                 an address that {other} can reach"
            ));
        }
        // On machines of their own, nodes mostly use the same two ports.
        let has_clients_there = |id| port_of(self.client_addr(id)) == Ok(address.port);
        let mut announced =
            self.iter().filter(|member| self.announced(member.id).is_some()).peekable();
        if let Some(MemberRef { name: other, peer_addr: at, .. }) = announced.peek().copied()
            && announced.all(|member| {
                port_of(member.peer_addr) != Ok(address.port) && has_clients_there(member.id)
            })
        {
            return Some(format!(
                "port {} is for clients. Name the port for nodes, as in {at}, the address of \
                 {other}",
                address.port
            ));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::members::tests::{announce, three};

    fn add(name: &str, peer_addr: &str) -> MemberChange {
        MemberChange::Add { name: name.into(), peer_addr: peer_addr.into(), learner: false }
    }

    fn replace(old: &str, name: &str, peer_addr: &str) -> MemberChange {
        MemberChange::Replace {
            old: old.into(),
            name: name.into(),
            peer_addr: peer_addr.into(),
            force: false,
        }
    }

    #[test]
    fn the_replacement_of_a_learner_is_a_learner() {
        let mut list = three().list();
        list[2].role = MemberRole::Learner;
        let mut members = Members::default();
        members.set(list);
        let role_of_last = |old| {
            members
                .after(&replace(old, "n4", "h4:7217"), Index(9))
                .map(|planned| planned.last().map(|member| member.role))
        };
        assert_eq!(
            (role_of_last("n3"), role_of_last("n2")),
            (Ok(Some(MemberRole::Learner)), Ok(Some(MemberRole::Joining)))
        );
    }

    fn remove(name: &str) -> MemberChange {
        MemberChange::Remove { name: name.into(), force: false }
    }

    fn changed(members: &mut Members, change: &MemberChange, index: u64) {
        assert!(!members.already_reflect(change, Index(index - 1)), "{change:?}");
        members.set(members.after(change, Index(index)).expect("it is possible"));
        assert!(members.already_reflect(change, Index(index - 1)), "{change:?}");
    }

    #[test]
    fn a_new_member_gets_its_log_index_as_id_and_votes_only_after_promotion() {
        let mut members = three();
        changed(&mut members, &add("n4", "h4:7217"), 57);
        assert_eq!(
            members.iter().last(),
            Some(MemberRef {
                id: NodeId(57),
                name: "n4",
                peer_addr: "h4:7217",
                role: MemberRole::Joining
            })
        );
        assert_eq!(members.membership().learners.len(), 1);
        changed(&mut members, &MemberChange::Promote { name: "n4".into(), force: false }, 60);
        assert_eq!(members.membership().voters.len(), 4);
    }

    #[test]
    fn a_new_member_may_have_the_name_and_address_of_the_replaced_one() {
        let mut members = three();
        members.announce(announce(2, 12));
        changed(&mut members, &replace("n2", "n2", "h2:7217"), 57);
        let ids: Vec<u64> = members.iter().map(|member| member.id.0).collect();
        assert_eq!((ids, members.announced(NodeId(57))), (vec![1, 3, 57], None));
    }

    #[test]
    fn an_impossible_change_is_refused_with_a_reason() {
        let mut members = three();
        members
            .announce(wire::command::Announce { peer_addr: "moved:1".into(), ..announce(2, 12) });
        for (change, named) in [
            (add("n2", "h9:1"), "n2 is a member already, at moved:1"),
            (add("n9", "h3:7217"), "n3 has the address h3:7217 already"),
            (add("n9", "moved:1"), "n2 has the address moved:1 already"),
            (add("n/9", "h9:1"), "\"n/9\""),
            (add("n9", "h9"), "\"h9\""),
            (remove("n9"), "no member is called n9; there are n1, n2, n3"),
            (replace("n9", "n9", "h9:1"), "no member is called n9"),
            (replace("n1", "n3", "h9:1"), "n3 is a member already"),
            (MemberChange::Promote { name: "n1".into(), force: true }, "n1 is a voter already"),
            (
                add("n9", "127.0.0.1:7217"),
                "127.0.0.1:7217 can be reached only from its own machine, and n1 is at h1:7217",
            ),
            (
                add("n9", "h9:7117"),
                "port 7117 is for clients. Name the port for nodes, as in moved:1, the address of \
                 n2",
            ),
        ] {
            let error = members.after(&change, Index(9)).expect_err("it is impossible");
            assert!(error.contains(named), "{change:?}: {error}");
        }
        changed(&mut members, &remove("n1"), 9);
        changed(&mut members, &remove("n2"), 10);
        for last in [remove("n3"), replace("n3", "n4", "h4:1")] {
            assert!(
                members
                    .after(&last, Index(11))
                    .expect_err("it is the last")
                    .contains("at least one voter")
            );
        }
    }
}
