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
/// another one by a description. A slip makes lone and nearly empty clusters, so one with several
/// members and keys that serves beats any lone one, and otherwise the keys count first.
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
            let (members, keys) = (members.join(", "), status.keys);
            let text = format!("belongs to another cluster: {name} of {members}; keys: {keys}");
            *answer = Err(Some(Reason::Refused(RefusedReason::WrongCluster, text)));
        } else if name.id != chosen.id {
            let text = format!("it has no data, and was initialised for {name}");
            *answer = Err(Some(Reason::Refused(RefusedReason::Fresh, text)));
        }
    }
}
