//! Chooses the cluster that an overview shows, if nodes of several have answered.

use std::collections::BTreeSet;

use wire::{NodeStatus, RefusedReason};

use super::Answers;
use crate::core::ClusterName;
use crate::reason::Reason;

pub(super) fn name_of(status: &NodeStatus) -> ClusterName {
    ClusterName { id: status.cluster_id, origin: status.origin() }
}

/// Chooses among the clusters behind the endpoints, and replaces the status of every node of
/// another one by a description. Lone and empty clusters come last, since a slip makes those.
pub(super) fn keep_one(answers: &mut Answers, endpoints: &[String]) {
    let rank = |status: &&NodeStatus| {
        let same = answers.values().flatten().filter(|other| name_of(other) == name_of(status));
        let answering: BTreeSet<_> = same.map(|other| other.id).collect();
        (status.members.len() > 1, status.keys > 0, answering.len(), status.members.len())
    };
    let given = endpoints.iter().filter_map(|endpoint| answers.get(endpoint)?.as_deref().ok());
    let Some(chosen) = given.filter(|status| status.formed).max_by_key(rank).map(name_of) else {
        return;
    };
    for answer in answers.values_mut() {
        let Ok(status) = answer else { continue };
        let name = name_of(status);
        if status.formed && name != chosen {
            let members: Vec<&str> = status.members.iter().map(|member| &*member.name).collect();
            let (members, keys) = (members.join(", "), status.keys);
            let text = format!("belongs to another cluster: {name} of {members}; keys: {keys}");
            *answer = Err(Some(Reason::Refused(RefusedReason::WrongCluster, text)));
        } else if name.id != chosen.id {
            let text = format!("it has no data, and was initialised for {name}");
            *answer = Err(Some(Reason::Refused(RefusedReason::Fresh, text)));
        }
    }
}
