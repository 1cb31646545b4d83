//! Operator actions that are injected like faults: leadership transfers, and the removal of
//! members.

use std::time::Duration;

use clerk::ClerkError;
use wire::MemberChange;

use super::Cluster;
use super::damage::{Damage, DamageKind};
use crate::exit::{Exit, Failure};
use crate::fault::target::Target;

/// How long a leadership transfer or a membership change may take. It is longer than an election.
const CHANGE_WAIT: Duration = Duration::from_secs(10);
/// How long new members may take to become voters.
const VOTERS_WAIT: Duration = Duration::from_secs(20);

impl Cluster {
    /// Hands leadership to this node, or to one that the leader chooses. Returns the leader, and
    /// whether it is another one than before.
    pub(super) fn transfer(&mut self, to: Option<&Target>) -> Result<(usize, bool), Failure> {
        let to = match to.map(|to| self.resolve(to)).transpose()?.as_deref() {
            None => None,
            Some([at]) if *at < self.nodes.len() => Some(self.nodes[*at].name.clone()),
            Some(_) => {
                return Err(Exit::Usage.with_message("name exactly one node as the new leader"));
            }
        };
        let before = self.leader()?;
        let transferred = self.clerk_for(CHANGE_WAIT)?.transfer_leader(to.as_deref());
        let leader =
            transferred.map_err(|error| not_possible("leadership was not transferred", &error))?;
        let name = self.overview()?.name_of(leader);
        let after = self.nodes.iter().position(|node| node.name == name);
        let after = after.ok_or_else(|| {
            Exit::Inconclusive
                .with_message(format!("{name} leads, which is not a node of this cluster"))
        })?;
        Ok((after, after != before))
    }

    /// Removes a running member. Its process keeps running. A removal that has or may have happened
    /// is added to `damages`.
    pub(super) fn remove(&mut self, at: usize, damages: &mut Vec<Damage>) -> Result<(), Failure> {
        let name = self.nodes[at].name.clone();
        let removed = self
            .clerk_for(CHANGE_WAIT)?
            .change_members(MemberChange::Remove { name: name.clone(), force: false });
        // Undoing a removal kills the node, which the majority may need if the removal was
        // declined.
        let is_unchanged =
            matches!(removed, Err(ClerkError::Declined { .. } | ClerkError::NotDone { .. }));
        if !is_unchanged {
            damages.push(Damage { node: at, how: DamageKind::Excluded });
        }
        let outcome = if is_unchanged { "was not removed" } else { "may have been removed" };
        removed.map(drop).map_err(|error| not_possible(&format!("{name} {outcome}"), &error))
    }

    /// Waits until all nodes are voters.
    ///
    /// # Errors
    ///
    /// `Exit::Late` if that takes longer than `VOTERS_WAIT`.
    pub(super) fn await_voters(&mut self) -> Result<(), Failure> {
        self.await_for(VOTERS_WAIT, |cluster| {
            let overview = cluster.overview()?;
            let voters = overview
                .rows
                .iter()
                .filter_map(|row| row.status())
                .filter(|status| status.voter)
                .count();
            let are_all = voters == cluster.nodes.len();
            Ok(if are_all {
                Ok(())
            } else {
                Err(Exit::Late
                    .with_message(format!("only {voters} of {} nodes vote", cluster.nodes.len())))
            })
        })
    }
}

/// Returns the failure for a change that the cluster did not make, with `Exit::Inconclusive`. The
/// cluster may decline a change, for example because too many nodes are behind.
fn not_possible(what: &str, error: &ClerkError) -> Failure {
    Exit::Inconclusive.with_message(format!("{what}: {error}"))
}
