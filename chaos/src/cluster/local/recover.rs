//! The fault `recover`, in which all nodes but one are lost for good. The one that is left begins a
//! new cluster, which new members join.
//!
//! If it was the leader, it has every acknowledged write. So a recording may contain such a loss:
//! it must stay linearizable.

use super::Local;
use crate::exit::Failure;
use crate::fault::effect::Effect;

impl Local {
    /// Kills all nodes, recovers a new cluster from `survivor`, and lets the others join it as new
    /// members. `down` tracks the nodes that must be started if this fails halfway.
    pub(super) fn recover(
        &mut self,
        survivor: usize,
        down: &mut Vec<usize>,
        effect: &mut Effect,
    ) -> Result<(), Failure> {
        let others: Vec<usize> = (0..self.nodes.len()).filter(|at| *at != survivor).collect();
        down.extend(&others);
        // The survivor ends last: otherwise the others could elect another leader, and acknowledge
        // writes that it does not have.
        effect.killed += self.kill_all(&others)? + self.kill_all(&[survivor])?;
        self.nodes[survivor].recover_cluster(&self.processes, &self.network.hosts()[survivor])?;
        effect.down_ms += self.start_if_down(survivor)?;
        down.retain(|at| *at != survivor);
        for at in others {
            self.replace(at, effect)?;
            effect.down_ms += self.start_if_down(at)?;
            down.retain(|other| *other != at);
        }
        self.await_voters()
    }
}
