//! Offers a command to all nodes in turn until enough nodes have applied it. This is the labs'
//! AGREE.

use super::{Cluster, Proposal};

/// The time limit for getting a command applied, over all attempts.
const LIMIT_MS: u64 = 10_000;
/// The time that one proposal of a command gets to be applied.
const ATTEMPT_MS: u64 = 2_000;
/// The interval between two checks whether the command was applied.
const POLL_MS: u64 = 20;
/// The pause before the next attempt if no node has accepted the command.
const RETRY_PAUSE_MS: u64 = 50;

/// An ongoing effort to get one command applied by enough nodes. Several can run at once. Call
/// `step` whenever time has passed.
pub struct Agreement {
    value: Vec<u8>,
    nodes: usize,
    retry: bool,
    end_ms: u64,
    attempt: Option<(Proposal, u64)>,
    next_ms: u64,
}

impl Agreement {
    /// Proposes the command or checks on it, if that is due. Once enough nodes have applied it,
    /// returns its rank among all applied commands.
    ///
    /// # Panics
    ///
    /// Panics after ten virtual seconds or, without retries, if the first attempt fails.
    #[track_caller]
    pub fn step(&mut self, cluster: &mut Cluster) -> Option<usize> {
        let now_ms = cluster.now_ms();
        if now_ms < self.next_ms {
            return None;
        }
        if let Some((proposal, until_ms)) = self.attempt {
            let ordinal = cluster
                .ordinal(proposal)
                .filter(|ordinal| cluster.nodes_applied(*ordinal) >= self.nodes);
            let is_replaced = cluster.ordinal(proposal).is_none()
                && cluster.nodes_past(proposal.at.index) >= self.nodes;
            if ordinal.is_some() {
                return ordinal;
            }
            if now_ms < until_ms && !is_replaced {
                self.next_ms = now_ms + POLL_MS;
                return None;
            }
            assert!(
                self.retry,
                "{} nodes have not applied {proposal:?} within {ATTEMPT_MS} ms:\n{}",
                self.nodes,
                cluster.describe()
            );
            self.attempt = None;
        }
        assert!(
            now_ms < self.end_ms,
            "no agreement of {} nodes within {LIMIT_MS} ms:\n{}",
            self.nodes,
            cluster.describe()
        );
        self.attempt =
            cluster.propose_anywhere(&self.value).map(|proposal| (proposal, now_ms + ATTEMPT_MS));
        self.next_ms = now_ms + if self.attempt.is_some() { POLL_MS } else { RETRY_PAUSE_MS };
        None
    }
}

impl Cluster {
    /// Returns an [`Agreement`] that proposes this command until `nodes` nodes have applied it.
    pub fn agreement(&self, value: &[u8], nodes: usize) -> Agreement {
        let now_ms = self.now_ms();
        Agreement {
            value: value.to_vec(),
            nodes,
            retry: true,
            end_ms: now_ms + LIMIT_MS,
            attempt: None,
            next_ms: now_ms,
        }
    }

    /// Proposes a command, with retries, until `nodes` nodes have applied it. Returns its rank
    /// among all applied commands, from 1.
    ///
    /// # Panics
    ///
    /// Panics if that takes more than ten virtual seconds.
    #[track_caller]
    pub fn agree(&mut self, value: &[u8], nodes: usize) -> usize {
        let mut agreement = self.agreement(value, nodes);
        self.finish(&mut agreement)
    }

    /// Gets a command applied by `nodes` nodes as [`Cluster::agree`] does, but without retries.
    ///
    /// # Panics
    ///
    /// Panics if no node accepts the command within ten virtual seconds, or if it is then not
    /// applied within two.
    #[track_caller]
    pub fn agree_at_once(&mut self, value: &[u8], nodes: usize) -> usize {
        let mut agreement = Agreement { retry: false, ..self.agreement(value, nodes) };
        self.finish(&mut agreement)
    }

    #[track_caller]
    fn finish(&mut self, agreement: &mut Agreement) -> usize {
        loop {
            if let Some(ordinal) = agreement.step(self) {
                return ordinal;
            }
            self.run_for_ms(1);
        }
    }
}
