//! Hashes the state of a node. Exhaustive tests, which try every order of events, use it to
//! recognise states that they have seen.

use core::hash::{Hash, Hasher};

use crate::raft::Raft;
use crate::role::{Follower, Leader, Role, VoteTally};

impl Raft {
    /// Hashes everything that affects later outputs, except clocks and random numbers. Two nodes
    /// with the same configuration and hash behave the same from now on, as long as the caller
    /// decides about timeouts: by `campaign`, `leader_lost` and `step_down`, and with election
    /// timeouts longer than the remaining ticks.
    pub fn hash_without_clocks(&self, hasher: &mut impl Hasher) {
        // List all fields, so that each new one is considered here.
        let Raft {
            config: _,
            timeouts: _,
            avoids_leading: _,    // it only moves a timeout
            successors: _,        // a setting, like `config`
            in_memory: _,         // it only delays appends
            postpones_saves: _,   // it only delays a save
            postpones_appends: _, // like `in_memory`
            disk_stalled: _,      // it only delays elections
            yielded_term: _,      // it only ends an attempt early, as a timeout may
            rng: _,
            hard_state,
            log,
            membership,
            membership_index,
            replaced,
            acknowledged_index,
            floor,
            cut,
            has_elected_unverified: _, // only reported
            every_vote,
            disk_full,
            commit_index,
            contradicted_at,
            handed_out,
            applied_index,
            snapshot,
            role,
            saves,
            outbox,
            read_rounds,
            read_results,
            coverage: _,
        } = self;
        (
            hard_state,
            membership,
            membership_index,
            replaced,
            acknowledged_index,
            floor,
            cut,
            contradicted_at,
            every_vote,
            disk_full,
        )
            .hash(hasher);
        (commit_index, handed_out, applied_index, snapshot, outbox, read_rounds, read_results)
            .hash(hasher);
        log.hash_content(hasher);
        saves.hash_distances(hasher);
        match role {
            Role::Follower(Follower { leader, timer: _, reads, offered }) => {
                (0u8, leader, reads, offered).hash(hasher)
            }
            Role::PreCandidate(VoteTally { answers, supporters: _, timer: _, reason: _ }) => {
                (1u8, answers).hash(hasher)
            }
            Role::Candidate(VoteTally { answers, supporters: _, timer: _, reason: _ }) => {
                (2u8, answers).hash(hasher)
            }
            Role::Leader(leader) => {
                let Leader {
                    progress,
                    now: _,
                    heartbeat_at: _,
                    heartbeat_due,
                    commit_update_due,
                    noop_index,
                    uncommitted_bytes,
                    reads,
                    transfer,
                } = leader;
                let transfer = transfer.as_ref().map(|transfer| transfer.to);
                (
                    3u8,
                    heartbeat_due,
                    commit_update_due,
                    noop_index,
                    uncommitted_bytes,
                    reads,
                    transfer,
                )
                    .hash(hasher);
                for (peer, progress) in progress {
                    peer.hash(hasher);
                    progress.hash_without_clock(hasher);
                }
            }
        }
    }
}
