//! The fault `remove`, which removes members from a local cluster as an operator would.

use std::time::Duration;

use clerk::ClerkError;
use wire::MemberChange;

use super::Local;
use super::damage::{Damage, DamageKind};
use crate::exit::{Exit, Failure};

/// The timeout of a membership change. It leaves time for an election.
const CHANGE_WAIT: Duration = Duration::from_secs(10);
/// How long new members may take to become voters.
const VOTERS_WAIT: Duration = Duration::from_secs(20);

impl Local {
    /// Removes node `at` from the cluster's members, but leaves its process running. Unless the
    /// removal has certainly failed, it is recorded in `damages`, so that healing adds the node
    /// again.
    pub(super) fn remove(&mut self, at: usize, damages: &mut Vec<Damage>) -> Result<(), Failure> {
        let name = self.nodes[at].name.clone();
        let removed = self
            .monitor
            .driver_for(CHANGE_WAIT)?
            .change_members(MemberChange::Remove { name: name.clone(), force: false });
        // Undoing a removal kills the node, which the majority may need if the removal was
        // declined.
        let is_unchanged =
            matches!(removed, Err(ClerkError::Declined { .. } | ClerkError::NotDone { .. }));
        if !is_unchanged {
            damages.push(Damage { node: at, how: DamageKind::Excluded });
        }
        let outcome = if is_unchanged { "was not removed" } else { "may have been removed" };
        // The cluster may decline, for example because too many nodes are behind.
        let not_possible =
            |error| Exit::Inconclusive.with_message(format!("{name} {outcome}: {error}"));
        removed.map(drop).map_err(not_possible)
    }

    /// Waits until all nodes are voters.
    ///
    /// # Errors
    ///
    /// `Exit::Late` if that takes longer than `VOTERS_WAIT`.
    pub(super) fn await_voters(&mut self) -> Result<(), Failure> {
        self.monitor.await_for(VOTERS_WAIT, || {
            let overview = self.monitor.overview()?;
            let voters = overview
                .rows
                .iter()
                .filter_map(|row| row.status())
                .filter(|status| status.voter)
                .count();
            let are_all = voters == self.nodes.len();
            Ok(if are_all {
                Ok(())
            } else {
                Err(Exit::Late
                    .with_message(format!("only {voters} of {} nodes vote", self.nodes.len())))
            })
        })
    }
}
