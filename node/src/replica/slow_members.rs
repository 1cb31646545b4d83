//! Notices a member that is behind and receives less than clients write, so that it would never
//! catch up. Nobody waits for it, but the operator is told.

use std::collections::BTreeMap;

use raft::NodeId;

use super::Replica;
use crate::event::Event;
use crate::limits::BEHIND_LOGGED_EVERY_US;

/// A leader's comparison of the writers with its followers that are behind.
#[derive(Default)]
pub(super) struct SlowMembers {
    /// The length of all entries that this node has appended.
    pub(super) written_bytes: u64,
    behind: BTreeMap<NodeId, Period>,
}

/// The current period in which a follower is compared with the writers.
struct Period {
    end_us: u64,
    /// The bytes that the follower had received when the period began.
    received_bytes: u64,
    /// The bytes that had been written when the period began.
    written_bytes: u64,
    /// Whether the follower was too slow in the last period.
    is_slow: bool,
}

impl Replica {
    /// Returns a follower that is behind, and receives less than clients write.
    pub(crate) fn slow_member(&self) -> Option<NodeId> {
        self.slow_members.behind.iter().find(|(_, period)| period.is_slow).map(|(peer, _)| *peer)
    }

    /// Compares each follower that is behind with the writers, and reports one that has become too
    /// slow. Call it once per tick.
    pub(super) fn check_slow_members(&mut self) {
        let now_us = self.clock.now_us;
        let written_bytes = self.slow_members.written_bytes;
        let mut periods = std::mem::take(&mut self.slow_members.behind);
        for (peer, progress) in self.raft.progress() {
            if self.raft.has_caught_up(peer) {
                continue;
            }
            let received_bytes =
                progress.acknowledged_bytes() + self.snapshots.sender.confirmed_bytes(peer);
            let end_us = now_us + BEHIND_LOGGED_EVERY_US;
            let next = |is_slow| Period { end_us, received_bytes, written_bytes, is_slow };
            let period = match periods.remove(&peer) {
                None => next(false),
                // The time in which it was down does not count.
                Some(period) if !period.is_slow && period.received_bytes == received_bytes => {
                    next(false)
                }
                Some(period) if now_us < period.end_us => period,
                Some(period) => {
                    // One that receives nothing is down or stalled, which is reported as such.
                    let received = received_bytes.saturating_sub(period.received_bytes);
                    let is_slow = (1..written_bytes - period.written_bytes).contains(&received);
                    if is_slow && !period.is_slow {
                        self.events.push(Event::TooSlow { peer });
                    }
                    next(is_slow)
                }
            };
            self.slow_members.behind.insert(peer, period);
        }
    }
}
