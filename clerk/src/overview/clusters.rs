//! Chooses the cluster that an overview shows, if nodes of several have answered.

use std::collections::BTreeSet;

use wire::{NodeStatus, RefusedReason};

use super::Answers;
use crate::core::ClusterName;
use crate::reason::Reason;

pub(super) fn name_of(status: &NodeStatus) -> ClusterName {
    ClusterName { id: status.cluster_id, origin: status.origin() }
}

/// Chooses one of the clusters behind the endpoints, and replaces the status of all other nodes by
/// an error. A cluster that was founded by mistake usually has one member and few keys. So a
/// serving cluster with several members and some keys beats any single node, and otherwise the keys
/// count first.
pub(super) fn keep_one(answers: &mut Answers, endpoints: &[String]) {
    let given = endpoints.iter().filter_map(|endpoint| answers.get(endpoint)?.as_deref().ok());
    let mut given: Vec<&NodeStatus> = given.filter(|status| status.formed).collect();
    if given.iter().any(|one| one.members.len() > 1 && one.keys > 0 && one.leader.is_some()) {
        given.retain(|status| status.members.len() > 1);
    }
    let keys_max = given.iter().map(|status| status.keys).max().unwrap_or(0);
    let rank = |status: &&NodeStatus| {
        let same = answers.values().flatten().filter(|other| name_of(other) == name_of(status));
        let answering: BTreeSet<_> = same.map(|other| other.id).collect();
        let has_data = keys_max.div_ceil(2) <= status.keys;
        (has_data, status.leader.is_some(), answering.len(), status.members.len())
    };
    let Some(chosen) = given.into_iter().max_by_key(rank).map(name_of) else {
        return;
    };
    for answer in answers.values_mut() {
        let Ok(status) = answer else { continue };
        let name = name_of(status);
        if status.formed && name != chosen {
            let members: Vec<&str> = status.members.iter().map(|member| &*member.name).collect();
            let members = members.join(", ");
            let keys = status.keys;
            let text = format!("belongs to another cluster: {name} of {members}; keys: {keys}");
            *answer =
                Err(Some(Reason::Refused { reason: RefusedReason::WrongCluster, message: text }));
        } else if name.id != chosen.id {
            let text = format!("it has no data, and was initialised for {name}");
            *answer = Err(Some(Reason::Refused { reason: RefusedReason::Fresh, message: text }));
        }
    }
}

#[cfg(test)]
mod tests {
    use raft::NodeId;
    use wire::client::status::MemberStatus;

    use super::*;

    #[derive(Clone, Copy, Debug)]
    struct Cluster {
        size: u64,
        keys: u64,
        has_leader: bool,
    }

    /// Returns which of two clusters `keep_one` keeps, as 0 or 1, if all their members answer.
    fn chosen(clusters: [Cluster; 2]) -> u64 {
        let member = |id| MemberStatus {
            id: NodeId(id),
            name: format!("n{id}"),
            role: wire::MemberRole::Voter,
            client_addr: String::new(),
            peer_addr: String::new(),
            announced: true,
        };
        let wire::Reply::Status(mut status) = crate::core::scenarios::status_at(9) else {
            unreachable!()
        };
        let mut answers = Answers::new();
        for (origin, Cluster { size, keys, has_leader }) in (0..).zip(clusters) {
            status.setup.origin = Some(origin);
            status.keys = keys;
            status.leader = has_leader.then_some(NodeId(1));
            status.members = (1..=size).map(member).collect();
            for id in 1..=size {
                status.id = NodeId(id);
                answers.insert(format!("{origin}:{id}"), Ok(status.clone()));
            }
        }
        let endpoints: Vec<String> = answers.keys().cloned().collect();
        keep_one(&mut answers, &endpoints);
        let kept: BTreeSet<_> = answers.values().flatten().flat_map(|it| it.origin()).collect();
        assert_eq!(kept.len(), 1);
        kept.into_iter().sum()
    }

    #[test]
    fn of_two_clusters_the_one_with_data_is_chosen_over_an_empty_or_single_node_one() {
        for [intact, copy] in [
            [
                Cluster { size: 3, keys: 10, has_leader: true },
                Cluster { size: 1, keys: 1000, has_leader: true },
            ],
            [
                Cluster { size: 2, keys: 1000, has_leader: false },
                Cluster { size: 3, keys: 1, has_leader: true },
            ],
            [
                Cluster { size: 1, keys: 1000, has_leader: true },
                Cluster { size: 2, keys: 0, has_leader: true },
            ],
        ] {
            assert_eq!([chosen([intact, copy]), chosen([copy, intact])], [0, 1], "{intact:?}");
        }
    }
}
