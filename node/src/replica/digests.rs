//! Detects replicas that have diverged. After every multiple of `DIGEST_EVERY` entries a node sends
//! its peers a digest of its state. A node whose digest differs from that of a majority of the
//! voters has a bug or bad memory. It must stop before it gives wrong replies or votes.

use std::collections::BTreeMap;

use raft::{Index, NodeId};

use crate::limits::{DIGEST_EVERY, DIGESTS_KEPT_MAX};

/// Recent hashes of the state of this node and its peers, by log index. They are compared to detect
/// a replica that has diverged.
#[derive(Default)]
pub(crate) struct Digests {
    at: BTreeMap<Index, IndexDigests>,
    /// Whether a digest was added since the last `verdict`.
    is_changed: bool,
    /// This node's last digest, not sent yet.
    unsent: Option<(Index, u64)>,
}

#[derive(Default)]
struct IndexDigests {
    own: Option<u64>,
    peers: BTreeMap<NodeId, u64>,
}

/// The evidence that this node's state differs from that of a majority.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Diverged {
    /// The log index at which this node's state and that of the majority were compared.
    pub(crate) index: Index,
    pub(crate) own: u64,
    /// The hash of the state on which the majority agrees.
    pub(crate) theirs: u64,
}

impl Digests {
    pub(crate) fn is_due(index: Index) -> bool {
        index.0.is_multiple_of(DIGEST_EVERY)
    }

    /// Stores this node's digest after `index`, and schedules it to be sent.
    pub(crate) fn set_own(&mut self, index: Index, digest: u64) {
        self.entry(index).own = Some(digest);
        self.unsent = Some((index, digest));
        self.forget();
    }

    /// The digest to send to every peer.
    pub(crate) fn take_unsent(&mut self) -> Option<(Index, u64)> {
        self.unsent.take()
    }

    /// Stores the digest of a peer.
    pub(crate) fn received(&mut self, from: NodeId, index: Index, digest: u64) {
        if Digests::is_due(index) {
            self.entry(index).peers.insert(from, digest);
            self.forget();
        }
    }

    /// Whether `verdict` may return something else than last time.
    pub(crate) fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// Forgets this node's own digests, after a snapshot has replaced its state.
    pub(crate) fn restart(&mut self) {
        for at in self.at.values_mut() {
            at.own = None;
        }
    }

    /// Returns an index at which `quorum` voters agree on a digest other than this node's.
    pub(crate) fn verdict(
        &mut self,
        quorum: usize,
        is_voter: impl Fn(NodeId) -> bool,
    ) -> Option<Diverged> {
        if !std::mem::take(&mut self.is_changed) {
            return None;
        }
        self.at.iter().find_map(|(index, at)| {
            let own = at.own?;
            let others = || {
                at.peers
                    .iter()
                    .filter(|(peer, digest)| is_voter(**peer) && **digest != own)
                    .map(|(_, digest)| *digest)
            };
            let theirs = others()
                .find(|theirs| others().filter(|digest| digest == theirs).count() >= quorum)?;
            Some(Diverged { index: *index, own, theirs })
        })
    }

    fn entry(&mut self, index: Index) -> &mut IndexDigests {
        self.is_changed = true;
        self.at.entry(index).or_default()
    }

    fn forget(&mut self) {
        while self.at.len() > DIGESTS_KEPT_MAX {
            self.at.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(multiple: u64) -> Index {
        Index(multiple * DIGEST_EVERY)
    }

    fn verdict(digests: &mut Digests) -> Option<Diverged> {
        digests.verdict(2, |peer| peer.0 <= 3)
    }

    #[test]
    fn a_digest_that_differs_from_the_majority_is_reported_with_its_index() {
        let mut digests = Digests::default();
        digests.set_own(at(1), 7);
        digests.set_own(at(2), 8);
        digests.received(NodeId(2), at(1), 7);
        digests.received(NodeId(3), at(1), 7);
        digests.received(NodeId(2), at(2), 9);
        assert_eq!(verdict(&mut digests), None, "one against one decides nothing");
        digests.received(NodeId(3), at(2), 9);
        assert_eq!(verdict(&mut digests), Some(Diverged { index: at(2), own: 8, theirs: 9 }));
    }

    #[test]
    fn no_divergence_is_reported_unless_a_majority_of_voters_agrees_on_another_digest() {
        let mut digests = Digests::default();
        digests.set_own(at(1), 7);
        digests.received(NodeId(2), at(1), 7);
        digests.received(NodeId(3), at(1), 9);
        assert_eq!(verdict(&mut digests), None);
        digests.set_own(at(2), 7);
        digests.received(NodeId(2), at(2), 8);
        digests.received(NodeId(3), at(2), 9);
        assert_eq!(verdict(&mut digests), None, "nobody knows who is right");
        digests.received(NodeId(4), at(2), 9);
        assert_eq!(verdict(&mut digests), None, "a learner does not count");
    }

    #[test]
    fn early_digests_of_peers_are_kept_up_to_a_limit() {
        let mut digests = Digests::default();
        digests.received(NodeId(2), at(5), 9);
        digests.received(NodeId(3), at(5), 9);
        digests.received(NodeId(3), Index(DIGEST_EVERY + 1), 9);
        digests.set_own(at(5), 8);
        assert_eq!(verdict(&mut digests).map(|diverged| diverged.index), Some(at(5)));
        digests.restart();
        assert_eq!(verdict(&mut digests), None);
        for n in 0..1000 {
            digests.received(NodeId(2), at(n), 1);
        }
        assert_eq!(digests.at.len(), DIGESTS_KEPT_MAX);
    }
}
