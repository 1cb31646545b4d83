//! Handles frames from peers. A frame that no correct node of this version sends is refused before
//! it changes anything, so that one broken member cannot stop the others.

#[cfg(test)]
mod tests; // tests with frames that no correct member sends

use std::time::Duration;

use raft::{Message, NodeId};
use wire::hello::{Purpose, Refused, RefusedReason};
use wire::peer::{PeerFrame, Timings};

use crate::checked_entry::{CheckedEntry, check_entries};
use crate::limits::TERM_JUMP_MAX;
use crate::node::Node;
use crate::replica::announcements::Location;

impl Node {
    /// Handles a frame from a greeted peer, which was received at `now_us`.
    ///
    /// # Errors
    ///
    /// Fails if the frame has an impossible term, or an entry that this version cannot read. Then
    /// send the refusal, and close the connection.
    pub fn peer_frame(
        &mut self,
        from: NodeId,
        frame: PeerFrame<'_>,
        now_us: u64,
    ) -> Result<(), Refused> {
        self.replica.clock.read(now_us);
        let own = self.raft().term();
        let found = frame.highest_term();
        if found.0 > own.0.saturating_add(TERM_JUMP_MAX) {
            return Err(self.refuse(
                from,
                &format!(
                    "{found}, which no cluster reaches from {own}: its data directory may be \
                     damaged"
                ),
            ));
        }
        match frame {
            PeerFrame::Raft { message, entries } => {
                self.peer_message(from, message, entries).map_err(|error| {
                    self.refuse(
                        from,
                        &format!(
                            "an entry that this version cannot read ({error}): install the same \
                             version here"
                        ),
                    )
                })
            }
            frame => {
                self.peer_auxiliary(from, frame);
                Ok(())
            }
        }
    }

    /// Handles a Raft message from a greeted peer. `entries` are as in `PeerFrame::Raft`.
    ///
    /// # Errors
    ///
    /// Fails without any effect if an entry cannot be decoded.
    pub fn peer_message(
        &mut self,
        from: NodeId,
        message: Message,
        entries: &[u8],
    ) -> Result<(), wire::DecodeError> {
        let checked = check_entries(&message, entries)?;
        self.counters.peer_messages_received += 1;
        if !self.replica.announcements.is_accepted(from) {
            // the log names another disk for this peer: its connections will be closed
            return Ok(());
        }
        let leader_commit = match &message {
            Message::Append { term, leader_commit, .. }
            | Message::Heartbeat { term, leader_commit, .. } => Some((*term, *leader_commit)),
            _ => None,
        };
        let is_heartbeat = matches!(message, Message::Heartbeat { .. });
        self.step(from, message, &checked);
        self.replica.snapshot_handler().begin_catch_up(from);
        if let Some((term, commit_index)) = leader_commit
            && (term, Some(from)) == (self.raft().term(), self.leader())
        {
            self.requests.staleness.heard(commit_index, self.replica.clock.now_us);
            if is_heartbeat && let (&[time_ms, wall_ms], []) = entries.as_chunks() {
                self.replica.follow_clock(u64::from_le_bytes(time_ms));
                self.replica.follow_wall_clock(u64::from_le_bytes(wall_ms));
            }
        }
        Ok(())
    }

    /// Passes a message to raft, and stores the bytes of the entries that raft has accepted.
    fn step(&mut self, from: NodeId, message: Message, entries: &[CheckedEntry<'_>]) {
        if let Message::Append { entries: metas, leader_commit, .. } = &message {
            for (meta, entry) in metas.iter().zip(entries) {
                self.replica.compare_entry(meta.id(), entry.encoded, *leader_commit);
            }
        }
        let raft = &mut self.replica.raft;
        // Raft takes all entries from the first one that it does not have, or none. The bytes from
        // there on are those of this message, even where an old entry had the same index: it was
        // truncated.
        let metas = if let Message::Append { entries, .. } = &message {
            entries.clone()
        } else {
            Vec::new()
        };
        let first_new = metas
            .iter()
            .position(|meta| raft.log().base().index < meta.index && !raft.log().holds(meta.id()));
        raft.step(from, message);
        if let Some(first_new) = first_new
            && raft.log().holds(metas[first_new].id())
        {
            for (meta, entry) in metas.iter().zip(entries).skip(first_new) {
                self.replica.stage(&self.state.members, meta.index, entry);
            }
        }
        self.role_may_have_changed();
    }

    /// Handles a frame that is not part of Raft.
    pub fn peer_auxiliary(&mut self, from: NodeId, frame: PeerFrame<'_>) {
        self.counters.peer_messages_received += 1;
        if !self.replica.announcements.is_accepted(from) {
            return; // the log names another disk for this peer: its connections will be closed
        }
        match frame {
            PeerFrame::SnapshotFetch { last, offset, damaged } => {
                if offset > 0 {
                    self.replica.raft.part_delivered(from);
                }
                self.replica.snapshot_handler().chunk_requested(from, last, offset, damaged);
            }
            PeerFrame::SnapshotChunk { last, file_len, offset, bytes } => {
                self.replica.snapshots.receiver.chunk(last, file_len, offset, bytes)
            }
            PeerFrame::StateDigest { index, digest } => {
                self.replica.digests.received(from, index, digest)
            }
            PeerFrame::Moved { node, disk_id, start_number, peer_addr } => {
                self.replica.announcements.moved(
                    &self.state.members,
                    node,
                    Location { disk_id, start_number, peer_addr },
                );
            }
            PeerFrame::Forward { id, credentials, request } => {
                self.forwarded(from, id, credentials, request)
            }
            PeerFrame::ForwardReply { id, reply } => self.forward_reply(id, reply),
            PeerFrame::Raft { .. }
            | PeerFrame::Ping
            | PeerFrame::Pong { .. }
            | PeerFrame::Progress => {}
        }
    }

    /// Notes that the process of a peer has exited, which hastens the election if it was the
    /// leader. The proof is a closed connection, and a new dial that was refused or reached a new
    /// incarnation.
    pub fn leader_lost(&mut self, node: NodeId) {
        self.replica.timing.peer_ended(node);
        self.replica.raft.leader_lost(node);
        self.role_may_have_changed();
    }

    /// Notes that a peer has accepted a connection from this node. A leader sends heartbeats at
    /// once, because a peer that has just started cannot serve without them.
    pub fn link_opened(&mut self, peer: NodeId, purpose: Purpose) {
        match purpose {
            Purpose::Control => self.replica.raft.send_heartbeats(),
            Purpose::Entries => self.requests.forwarding.link_opened(peer),
            Purpose::Snapshot => self.replica.snapshots.receiver.fetch_again(peer),
        }
    }

    /// Notes that this node has accepted a connection from a peer. Replies that the peer had for it
    /// while there was none are lost.
    pub fn link_accepted(&mut self, peer: NodeId, purpose: Purpose) {
        match purpose {
            Purpose::Control => {}
            Purpose::Entries => self.abandon_forwarded(Some(peer)),
            Purpose::Snapshot => self.replica.snapshots.receiver.fetch_again(peer),
        }
    }

    /// Notes that a connection from this node has closed, or could not be opened.
    pub fn link_closed(&mut self, peer: NodeId, purpose: Purpose) {
        if purpose == Purpose::Entries {
            self.requests.forwarding.link_closed(peer);
        }
        self.messages_lost(peer, purpose);
    }

    /// Notes that messages to a peer may be lost, because the link was down or its buffer was full.
    pub fn messages_lost(&mut self, peer: NodeId, purpose: Purpose) {
        if purpose == Purpose::Entries {
            self.replica.raft.peer_unreachable(peer);
            self.abandon_forwarded(Some(peer));
        }
    }

    /// Counts part of a long frame as a sign that the peer is alive. Over a slow link the whole
    /// frame may take longer than an election timeout.
    pub fn part_arrived(&mut self, peer: NodeId, purpose: Purpose) {
        if purpose == Purpose::Snapshot {
            self.replica.snapshots.receiver.progress(peer, self.replica.clock.now_us);
        }
        if purpose != Purpose::Control {
            self.replica.raft.part_arrived(peer);
        }
    }

    /// Counts a peer's receipt for part of a long frame as progress.
    pub fn part_delivered(&mut self, peer: NodeId, purpose: Purpose) {
        if purpose != Purpose::Control {
            self.replica.snapshot_handler().prolong_catch_up(peer);
            self.replica.raft.part_delivered(peer);
        }
    }

    /// Returns the measurements that this node sends to `to` in a pong at the time `now_us`.
    pub fn timings(&self, to: NodeId, now_us: u64) -> Timings {
        let replica = &self.replica;
        let hello = replica.announcements.heard.get(&to);
        let takes_reports = hello.is_some_and(|hello| wire::LEVEL_0_5 <= hello.level);
        Timings {
            log: takes_reports.then(|| replica.raft.log_report()),
            stop: self.stop_report().filter(|_| takes_reports),
            ..replica.timing.own(replica.history.own, replica.wall_clock.own_ms(now_us))
        }
    }

    /// Records a peer's pong. `took` is the time that `PeerLinks::ponged` has returned.
    pub fn ponged(&mut self, peer: NodeId, took: Duration, timings: Timings, now_us: u64) {
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.replica.timing.ponged(peer, took_us, timings, now_us);
        if self.replica.announcements.is_accepted(peer) {
            self.replica.raft.peer_reported(peer, timings.log);
            if let Some(log) = timings.log {
                self.replica.snapshot_handler().peer_reported(peer, log.last.index);
            }
        }
        self.replica.wall_clock.heard(peer, timings.wall_ms, took_us, now_us);
    }

    /// How long a peer may take to answer, for `PeerLinks::poll`.
    pub fn peer_timeout(&self, peer: NodeId) -> Duration {
        Duration::from_micros(self.replica.peer_silence_us(peer))
    }

    /// Checks that the holder of a certificate for `name` may greet as `node`. `is_node` says
    /// whether the operator's rule marks the certificate as that of a node.
    ///
    /// # Errors
    ///
    /// Returns a message for the peer if no known member has that name, and the name was removed or
    /// is not marked as a node's.
    pub fn check_peer_name(&self, node: NodeId, name: &str, is_node: bool) -> Result<(), String> {
        let members = self.members();
        // The id of a member is the index of the entry that added it. `greeted` refuses those that
        // were removed since.
        let is_applied = node.0 <= self.state.last_applied().index.0;
        if members.named(name).is_some()
            || is_applied && !members.contains(node) && members.count() > 0
        {
            return Ok(());
        }
        // This node lags. Its invitation or another member may know more.
        let invited = |id, name: &str| {
            self.replica
                .config
                .identity
                .members
                .iter()
                .any(|member| (member.id, &*member.name) == (id, name))
        };
        let mut witnesses = self
            .replica
            .announcements
            .heard
            .values()
            .filter(|hello| members.contains(hello.node) || invited(hello.node, &hello.name));
        if invited(node, name)
            || witnesses.any(|hello| {
                hello.members.iter().any(|member| (member.id, &*member.name) == (node, name))
            })
        {
            Ok(())
        } else if members.removed().iter().any(|removed| removed == name) {
            Err(format!(
                "{name} was removed from this cluster. To add it again: kvcli member add \
                 {name}=HOST:PORT"
            ))
        } else if is_node {
            Ok(())
        } else {
            Err(format!(
                "this node knows no member {name}, and its certificate is not marked as that of a \
                 node: see --node-names"
            ))
        }
    }

    fn refuse(&mut self, from: NodeId, what: &str) -> Refused {
        let from = self.name_of(from);
        let me = &self.replica.config.identity.name;
        Refused { reason: RefusedReason::BadMessage, message: format!("{from} sent {me} {what}") }
    }
}
