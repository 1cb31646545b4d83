//! Receives a snapshot when this node's log ends before the leader's begins.
//!
//! Raft names the offered snapshot. This node requests it chunk by chunk. Each chunk is written,
//! checked and loaded into a new state, while the old state answers stale reads. Once the file is
//! synced, the new state replaces the old one. The file gets its name, one synced batch makes the
//! log start after the snapshot, and only then raft acknowledges it. An interrupted transfer
//! continues from any leader that offers the same snapshot.

use data::{SaveStatus, StoreError, Unfinished};
use raft::SaveId;
use wire::AwaitedSnapshot;
use wire::peer::PeerFrame;

use super::{SnapshotHandler, SnapshotPolicy};
use crate::error::{NodeError, SnapshotContentError};
use crate::event::Event;
use crate::limits::{BEHIND_LOGGED_AFTER_US, BEHIND_LOGGED_EVERY_US, TRANSFER_PAUSE_US};
use crate::outbox::Outbox;
use crate::replica::snapshots::incoming::{IncomingSnapshot, SnapshotError};
use crate::state::State;

impl SnapshotPolicy<'_> {
    /// How long the peer that offers a snapshot may take to answer. `None`: there is no offer, or
    /// the disk must first take the chunks that have arrived.
    pub(crate) fn fetch_timeout_us(&self) -> Option<u64> {
        let (from, _) = self.raft.wanted_snapshot()?;
        let timeout_us = u64::from(self.raft.peer_timeout(from).save_ticks) * self.config.tick_us;
        (!self.is_buffer_full(Unfinished::Incoming)).then_some(timeout_us)
    }

    /// Whether the snapshot that is being received may need a write or sync.
    pub(crate) fn must_write_incoming(&self) -> bool {
        self.snapshots.receiver.is_complete() || 0 < self.unwritten_writes(Unfinished::Incoming)
    }

    /// Whether a full disk has aborted the snapshot that is being received.
    pub(crate) fn has_lost_incoming(&self) -> bool {
        self.snapshots.receiver.incoming.is_some() && self.store.incoming_len().is_none()
    }

    pub(crate) fn awaited_snapshot(&self) -> Option<AwaitedSnapshot> {
        self.raft.wanted_snapshot()?;
        let progress = self.snapshots.receiver.incoming.as_ref().map(|incoming| AwaitedSnapshot {
            received_bytes: incoming.received,
            total_bytes: incoming.file_len,
            idle_ms: self.clock.now_us.saturating_sub(incoming.arrived_us) / 1000,
        });
        Some(progress.unwrap_or_default())
    }

    pub(crate) fn can_install(&self) -> bool {
        self.snapshots.receiver.is_complete()
            && !self.raft.has_outstanding_save()
            && self.store.is_ready_to_install()
    }
}

impl SnapshotHandler<'_> {
    /// Starts or aborts a transfer as the leader's offer demands, and stores the chunks that have
    /// arrived.
    pub(crate) fn advance_transfer(&mut self) -> Result<(), NodeError> {
        let now_us = self.clock.now_us;
        if self.policy().has_lost_incoming() {
            self.transfer_lacked_space()?;
        }
        let wanted = self.raft.wanted_snapshot();
        // A leader offers the same snapshot for as long as it has the entries after it.
        if let Some(incoming) = &self.snapshots.receiver.incoming
            && let is_other = wanted.is_some_and(|(_, last)| last != incoming.last)
            && (!self.raft.needs_snapshot(incoming.last) || is_other)
        {
            if is_other {
                self.coverage.mark("a snapshot transfer is replaced by that of a newer snapshot");
            }
            self.abort_transfer()?;
        }
        if let Some((from, last)) = wanted {
            match &mut self.snapshots.receiver.incoming {
                Some(incoming) => {
                    if incoming.from != from && incoming.received > 0 {
                        self.coverage.mark("a snapshot transfer continues with another leader");
                    }
                    incoming.from = from;
                }
                None if now_us < self.snapshots.receiver.pause_until_us => {}
                None => {
                    self.store.begin_incoming(last)?;
                    let cluster_id = self.config.identity.cluster_id;
                    let level_max = self.config.level_max;
                    self.snapshots.receiver.incoming =
                        Some(IncomingSnapshot::new(last, from, cluster_id, level_max, now_us));
                }
            }
        }
        if let Some(chunk) = self.snapshots.receiver.chunk.take() {
            self.take_chunk(&chunk)?;
        }
        if self.snapshots.receiver.is_complete() && self.raft.has_outstanding_save() {
            self.coverage.mark("the installation of a snapshot waits for a save");
        }
        Ok(())
    }

    /// Asks the sender for the next chunk, unless an earlier request may still be answered.
    pub(crate) fn fetch_if_due(&mut self, outbox: &mut impl Outbox) {
        let now_us = self.clock.now_us;
        if let Some(timeout_us) = self.policy().fetch_timeout_us()
            && let Some(incoming) = &mut self.snapshots.receiver.incoming
            && incoming.is_fetch_due(now_us, timeout_us)
        {
            incoming.unanswered += u32::from(incoming.asked_us.is_some());
            incoming.asked_us = Some(now_us);
            let last = incoming.last;
            let offset = incoming.received;
            let damaged = self.snapshots.receiver.damaged == Some(incoming.last);
            outbox
                .send_auxiliary(incoming.from, &PeerFrame::SnapshotFetch { last, offset, damaged });
        }
    }

    /// Logs at intervals that this follower lags behind, if it waits for a snapshot or if `is_old`
    /// says that its state is out of date.
    pub(crate) fn report_lag(&mut self, is_old: bool) {
        let now_us = self.clock.now_us;
        let snapshot = self.policy().awaited_snapshot();
        let lags = !self.raft.is_leader() && (is_old || snapshot.is_some());
        match self.raft.leader().filter(|_| lags) {
            Some(leader) if self.snapshots.report_lag_at_us <= now_us => {
                self.snapshots.report_lag_at_us = now_us + BEHIND_LOGGED_EVERY_US;
                self.events.push(Event::Behind { leader, snapshot });
            }
            Some(_) => {}
            None => {
                self.snapshots.report_lag_at_us =
                    self.snapshots.report_lag_at_us.max(now_us + BEHIND_LOGGED_AFTER_US)
            }
        }
    }

    fn take_chunk(&mut self, chunk: &[u8]) -> Result<(), NodeError> {
        let Some(incoming) = &mut self.snapshots.receiver.incoming else { return Ok(()) };
        self.store.write_incoming(chunk);
        if incoming.unanswered > 0 && incoming.received > 0 {
            self.coverage.mark("an interrupted snapshot transfer is resumed");
        }
        incoming.arrived_us = self.clock.now_us;
        incoming.received += chunk.len() as u64;
        incoming.asked_us = None;
        incoming.unanswered = 0;
        self.snapshots.receiver.damaged = None; // the sender has been told
        match incoming.check(chunk) {
            Ok(()) => {
                if incoming.complete.is_some() {
                    self.store.end_snapshot(Unfinished::Incoming);
                }
                Ok(())
            }
            // The level has risen since the greeting. Another transfer would not help.
            Err(SnapshotError::Content(SnapshotContentError::TooOld(error))) => Err(error.into()),
            Err(unusable) => {
                let from = incoming.from;
                let last = incoming.last;
                self.events.push(Event::SnapshotRefused {
                    from,
                    last,
                    reason: unusable.to_string(),
                });
                self.snapshots.receiver.damaged = Some(last);
                self.snapshots.receiver.pause_until_us = self.clock.now_us + TRANSFER_PAUSE_US;
                Ok(self.abort_transfer()?)
            }
        }
    }

    /// Installs a received snapshot in the store, in raft and as the state. That takes the place of
    /// a save.
    ///
    /// Call it only if `can_install` holds. Returns the event to log, and the id of that save if it
    /// is durable already. Returns `None` if the disk is full.
    pub(crate) fn install(
        &mut self,
        state: &mut State,
    ) -> Result<Option<(Event, Option<SaveId>)>, StoreError> {
        if self.store.finish_incoming()?.is_none() {
            return self.transfer_lacked_space().map(|()| None);
        }
        self.snapshot_had_space();
        let Some(IncomingSnapshot { last, from, received, complete: Some(installed), .. }) =
            self.snapshots.receiver.incoming.take()
        else {
            return Ok(None);
        };
        self.abort_snapshot(state)?;
        self.snapshots.catch_ups.clear(); // their entries are gone
        let id = self.raft.install(last, installed.members.membership());
        let status = self.store.install(id, last, self.raft.hard_state())?;
        state.replace(installed, self.config.bounds);
        let event = Event::Installed { from, last, bytes: received };
        Ok(Some((event, (status == SaveStatus::Synced).then_some(id))))
    }

    fn transfer_lacked_space(&mut self) -> Result<(), StoreError> {
        self.snapshot_lacked_space();
        self.snapshots.receiver.pause_until_us = self.clock.now_us + TRANSFER_PAUSE_US;
        self.abort_transfer()
    }

    fn abort_transfer(&mut self) -> Result<(), StoreError> {
        self.snapshots.receiver.incoming = None;
        self.snapshots.receiver.chunk = None;
        self.store.abort_snapshot(Unfinished::Incoming)
    }
}

#[cfg(test)]
mod tests {
    use data::{SnapshotEncoder, SnapshotMeta};
    use raft::{EntryId, Index, Message, NodeId, Term};

    use super::*;
    use crate::fixture::Member;
    use crate::state::snapshot::StateEncoder;

    const LAST: EntryId = EntryId { index: Index(9), term: Term(1) };

    /// Returns a follower that has just received a snapshot which needs a newer program. `change`
    /// edits the file on its way.
    fn with_later_snapshot(change: impl FnOnce(&mut [u8])) -> Member {
        let mut member = Member::new();
        let mut state = State::default();
        state.level = wire::ClusterLevel {
            level: wire::LEVEL_MAX + 1,
            version: "9.8.7".to_owned(),
            pinned: None,
        };
        let mut content = Vec::new();
        let mut file = Vec::new();
        StateEncoder::begin(&mut state).slice(&mut state, 1 << 20, &mut content);
        let mut encoder = SnapshotEncoder::new(
            member.node.replica.config.identity.cluster_id,
            SnapshotMeta { last: LAST, ..state.position },
        );
        encoder.push(&content, &mut file);
        encoder.finish(&mut file);
        change(&mut file);

        member
            .node
            .peer_message(
                NodeId(2),
                Message::InstallSnapshot { term: LAST.term, last_included: LAST },
                &[],
            )
            .expect("no entries");
        member.drive();
        let chunk = PeerFrame::SnapshotChunk {
            last: LAST,
            file_len: file.len() as u64,
            offset: 0,
            bytes: &file,
        };
        member.node.peer_auxiliary(NodeId(2), chunk);
        member
    }

    /// A node that is too old for a snapshot must stop, instead of fetching it again for ever.
    #[test]
    fn a_received_snapshot_that_needs_a_newer_program_stops_the_node_and_names_the_version() {
        let error = with_later_snapshot(|_| {}).try_drive().expect_err("this program is too old");
        assert!(
            matches!(error, NodeError::TooOld(_))
                && error.to_string().contains("install version 9.8.7"),
            "{error}"
        );
    }

    #[test]
    fn a_follower_logs_its_wait_for_a_snapshot_after_one_second_and_then_every_ten() {
        let mut member = Member::new();
        let offer = Message::InstallSnapshot { term: LAST.term, last_included: LAST };
        let is_logged = |ms: &u64| {
            member.node.peer_message(NodeId(2), offer.clone(), &[]).expect("no entries");
            member.node.tick(1, 1000 * ms);
            let events = member.node.take_events();
            events.iter().any(|event| matches!(event, Event::Behind { snapshot: Some(_), .. }))
        };
        assert_eq!(Vec::from_iter((0..20_000).step_by(100).filter(is_logged)), [1_000, 11_000]);
    }

    #[test]
    fn a_snapshot_chunk_is_requested_again_at_once_when_its_sender_reconnects() {
        let mut member = Member::new();
        let offer = Message::InstallSnapshot { term: LAST.term, last_included: LAST };
        member.node.peer_message(NodeId(2), offer, &[]).expect("no entries");
        member.drive();
        for (peer, is_repeated) in [(3, false), (2, true)] {
            member.node.link_accepted(NodeId(peer), wire::Purpose::Snapshot);
            let incoming =
                member.node.replica.snapshots.receiver.incoming.as_ref().expect("it was offered");
            assert_eq!(incoming.is_fetch_due(member.now_us, 1_000_000), is_repeated);
        }
    }

    #[test]
    fn a_damaged_snapshot_that_seems_to_need_a_newer_program_does_not_stop_the_node() {
        let mut member = with_later_snapshot(|file| file[file.len() - 1] ^= 1);
        member.drive();
        assert_eq!(member.node.replica.snapshots.receiver.damaged, Some(LAST));
    }
}
