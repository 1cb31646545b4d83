//! Carries out what raft has ready: sends to peers, saves to disk, applies, replies to clients, in
//! the one safe order. All effects of a node are here; the server and the simulator run the same
//! code.

#[cfg(test)]
mod tests;

use data::SaveStatus;
use raft::{Index, Message, ReadId, Ready};
use wire::Reply;
use wire::peer::PeerFrame;

use crate::error::{NodeError, TooOld};
use crate::limits::{BACKLOG_WORK_MAX, HISTORY_BYTES_ON_FULL_DISK};
use crate::node::Node;
use crate::outbox::Outbox;
use crate::replica::Replica;
use crate::replica::digests::{Digests, Diverged};
use crate::requests::pending::reply_work;
use crate::requests::request_id::RequestId;
use crate::state::Applied;
use crate::work::{CHANGE_WORK, REQUEST_WORK};

impl Node {
    /// Whether `drive` has something to do in this turn.
    pub fn has_work(&self) -> bool {
        let Node { state, replica, requests, .. } = self;
        replica.raft.has_ready()
            || self.has_backlog() && !self.applying.is_spent() && !replica.lacks_next_entry(state)
            || requests.reads.has_ready() && !self.answering.is_spent()
            || replica.must_check_disk_space(state)
            || replica.store.has_save_to_poll()
            || requests.has_work(replica.clock.now_us)
            || self.is_transfer_over()
            || replica.announcements.has_new_addresses()
            || self.must_record_start()
            || replica.digests.is_changed()
            || replica.snapshot_policy().has_work(state)
    }

    /// Makes one pass over the pending work: sends, saves, applies and replies. The order of these
    /// steps is what makes a node safe. Call it until `has_work` returns false, and then call
    /// `maintain`.
    ///
    /// # Errors
    ///
    /// Fails if the disk fails, if an entry or snapshot needs a newer program, or if the state is
    /// found to be corrupt. The node must then stop.
    pub fn drive(&mut self, outbox: &mut impl Outbox) -> Result<(), NodeError> {
        let ready = self.take_ready()?;
        self.send_appends(&ready, outbox)?;
        self.requests.forwarding.send(outbox);
        self.save(&ready, outbox)?;
        self.send_promises(outbox);
        self.apply_committed(outbox)?;
        if self.state.is_partial() {
            // Nothing may read the state until later turns have finished the entry.
            return self.send_finished_replies(outbox);
        }
        self.react_to_state(outbox)?;
        self.advance_snapshots(outbox)?;
        self.send_replies(outbox)
    }

    /// Returns the [work](crate::work), in units of about one copied byte, of applying entries and
    /// answering reads since the start.
    pub fn work_done(&self) -> usize {
        self.applying.done() + self.answering.done()
    }

    /// Sets how much work (in units of about one copied byte) the next turn of the event loop may
    /// spend on applying entries. Answering reads gets a separate allowance of the same size.
    pub(crate) fn allow_work(&mut self, work: usize) {
        self.applying.allow(work);
        self.answering.allow(work);
    }

    /// Whether committed entries wait to be applied.
    pub(crate) fn has_backlog(&self) -> bool {
        self.state.last_applied().index < self.apply_until
    }

    /// Whether this start of the process is still to be recorded, and the committed log is applied
    /// so that it shows which earlier starts may be forgotten.
    fn must_record_start(&self) -> bool {
        self.replica.announcements.own.starts.is_empty() && !self.has_backlog()
    }

    /// Goes on with the work whose request to the disk has completed. Call it at the beginning of
    /// each turn.
    ///
    /// # Errors
    ///
    /// Fails if the disk has failed. The node must then stop.
    pub fn poll_disk(&mut self) -> Result<(), NodeError> {
        if let Some(id) = self.replica.store.poll_saved()? {
            self.saved(id);
        }
        self.replica.note_disk(&self.state);
        Ok(())
    }

    /// Starts a step of work on the node's files, if the disk is free. Call it after each turn.
    ///
    /// # Errors
    ///
    /// Fails if the disk fails or an unapplied entry is damaged. The node must then stop.
    pub fn maintain(&mut self) -> Result<(), NodeError> {
        Ok(self.replica.maintain(&self.state)?)
    }

    /// Saves the whole log and marks it as synced before a clean stop, so that the next start can
    /// tell damage from an interrupted write. It waits for the disk.
    ///
    /// # Errors
    ///
    /// Fails if a write or sync fails.
    pub fn seal(&mut self) -> Result<(), NodeError> {
        self.save_all()?;
        Ok(self.replica.store.close()?)
    }

    /// Saves what is not saved yet, and waits for that, as far as the disk has space. Nobody is
    /// told, so it suits only a node that is about to exit.
    fn save_all(&mut self) -> Result<(), NodeError> {
        loop {
            self.replica.store.wait()?;
            self.poll_disk()?;
            let Replica { raft, store, .. } = &mut self.replica;
            raft.postpone_saves(false);
            if let Some(save) = raft.take_ready().save {
                if store.save(&save)? == SaveStatus::Synced {
                    self.saved(save.id);
                }
            } else if !raft.has_outstanding_save()
                || !store.is_busy() && (store.waits_for_space() || !store.segment_step()?)
            {
                return Ok(());
            }
        }
    }

    /// Sets whether a leader holds back its next save and appends, until it has read new writes.
    pub(crate) fn await_clients(&mut self, awaits_clients: bool) {
        self.replica.scheduler.awaits_clients = awaits_clients;
        self.replica.postpone();
    }

    /// Waits until the next entry to apply is in memory. Returns false if there is none to read.
    pub(crate) fn read_next_entry(&mut self) -> Result<bool, NodeError> {
        let must_read = self.replica.lacks_next_entry(&self.state);
        if must_read {
            self.replica.store.entry(self.state.last_applied().index.next())?;
        }
        Ok(must_read)
    }

    /// Gives raft the inputs that have waited, and takes what it wants sent and saved.
    fn take_ready(&mut self) -> Result<Ready, NodeError> {
        if self.replica.store.has_save_to_poll() {
            self.poll_disk()?;
        }
        self.resume_after_transfer();
        self.start_reads();
        self.replica.start_job_before_save(&self.state)?;
        self.replica.note_disk(&self.state);
        Ok(self.replica.raft.take_ready())
    }

    /// Sends a leader's entries, heartbeats and offers of snapshots. A leader's entries travel
    /// while its own disk syncs (dissertation 10.2.1). It counts itself only after that sync.
    fn send_appends(&mut self, ready: &Ready, outbox: &mut impl Outbox) -> Result<(), NodeError> {
        for (to, message) in &ready.appends {
            if let Message::Append { entries: metas, .. } = message
                && let (Some(first), Some(last)) = (metas.first(), metas.last())
            {
                outbox.send(*to, message, &self.replica.store.entries(first.index, last.index)?);
            } else if let Message::InstallSnapshot { term, .. } = *message
                && let Some(last_included) = self.replica.snapshots.snapshot_for(*to)
            {
                outbox.send(*to, &Message::InstallSnapshot { term, last_included }, &[]);
            } else if let Message::Heartbeat { .. } = message {
                let times_ms = [self.replica.clock.now_ms(), self.replica.logged_wall_ms()];
                outbox.send(*to, message, times_ms.map(u64::to_le_bytes).as_flattened());
            } else {
                outbox.send(*to, message, &[]);
            }
        }
        Ok(())
    }

    /// Starts to write hard state and entries as one synced batch.
    fn save(&mut self, ready: &Ready, outbox: &mut impl Outbox) -> Result<(), NodeError> {
        let Some(save) = &ready.save else { return Ok(()) };
        outbox.flush(); // the followers' disks should start, too
        self.replica.saving(save.entries.len() as u64);
        self.counters.batches.add(save.entries.len() as u64);
        if self.replica.store.save(save)? == SaveStatus::Synced {
            self.saved(save.id);
        }
        self.replica.note_disk(&self.state);
        Ok(())
    }

    fn saved(&mut self, id: raft::SaveId) {
        let sync_us = self.replica.store.last_save_us().saturating_sub(self.replica.timing.late_us);
        self.counters.synced(sync_us, self.replica.clock.now_us);
        self.replica.saved(id);
        self.role_may_have_changed();
    }

    /// Sends the votes and acknowledgements that are on disk, and notes which entries and reads are
    /// ready.
    fn send_promises(&mut self, outbox: &mut impl Outbox) {
        let released = self.replica.raft.take_released();
        for (to, message) in &released.promises {
            if matches!(message, Message::AppendReply { .. }) && self.is_backlog_full() {
                continue; // the leader asks again with each heartbeat
            }
            outbox.send(*to, message, &[]);
        }
        if !released.promises.is_empty() {
            outbox.flush(); // the leader need not wait while this node applies entries
        }
        self.confirm_reads(released.reads, released.reads_failed);
        if let Some((_, last)) = released.committed {
            self.apply_until = last;
        }
    }

    /// Returns whether so many committed entries wait to be applied that the leader must pause.
    fn is_backlog_full(&self) -> bool {
        let unapplied = self.raft().log().from(self.state.last_applied().index.next());
        unapplied
            .take_while(|entry| entry.index <= self.apply_until)
            .try_fold(BACKLOG_WORK_MAX, |left, entry| {
                left.checked_sub(CHANGE_WORK + entry.encoded_len())
            })
            .is_none()
    }

    /// Applies the committed entries that are in memory, in log order, until this turn of the event
    /// loop has reached its limit of work. That may be in the middle of an entry.
    fn apply_committed(&mut self, outbox: &mut impl Outbox) -> Result<(), NodeError> {
        self.replica.schedule_commit_update();
        let first = self.state.last_applied().index.next();
        // A pass that finishes an entry begins no other. Otherwise every pass of a backlog could
        // end within an entry, and reads and snapshots would starve.
        let last = if self.state.is_partial() { first } else { self.apply_until };
        // Clients get their replies before further entries can push what these need out of a small
        // history.
        let history = &self.state.keyspace.history;
        let added_max =
            history.added_bytes() + history.limit_bytes().max(HISTORY_BYTES_ON_FULL_DISK) / 4;
        let in_memory = self.replica.store.in_memory();
        for index in (first.0..=last.0).map(Index) {
            let must_reply = added_max < self.state.keyspace.history.added_bytes()
                && !self.requests.callers.is_empty();
            if self.applying.is_spent() || must_reply || !in_memory.contains(index) {
                break;
            }
            let entry = self.replica.store.entry(index)?;
            let keyspace = &mut self.state.keyspace;
            let data_bytes = keyspace.data_bytes();
            let work_before = keyspace.work.done();
            keyspace.work.allow(self.applying.left());
            let applied = self.state.apply(index, entry)?;
            self.applying.add(self.state.keyspace.work.done() - work_before);
            if let Some(max) = self.replica.config.max_data_bytes {
                self.requests.count_growth(
                    index,
                    data_bytes,
                    self.state.keyspace.data_bytes(),
                    max,
                );
            }
            let Some(applied) = applied else { break };
            TooOld::check(&self.state.level, self.replica.config.level_max)?;
            outbox.applied(&self.state, entry, &applied);
            self.requests.applied(&applied, entry);
            self.applied(&applied);
        }
        if first <= self.state.last_applied().index {
            outbox.all_applied();
            self.replica.evict(self.state.last_applied().index);
        }
        Ok(())
    }

    /// Acts on the newly applied state: expires leases, releases reads, and informs peers.
    fn react_to_state(&mut self, outbox: &mut impl Outbox) -> Result<(), NodeError> {
        self.replica.expire_leases(&self.state);
        self.replica.fit_history(&self.state);
        if self.must_record_start() {
            self.replica.record_start(&self.state.members)?;
        }
        self.all_applied();
        self.replica.update_roster(&self.state);
        self.compare_digests(outbox)?;
        self.replica.announcements.send_new_addresses(&self.state.members, outbox);
        Ok(())
    }

    /// Advances the snapshots that this node takes, sends and receives, each by one slice or chunk.
    fn advance_snapshots(&mut self, outbox: &mut impl Outbox) -> Result<(), NodeError> {
        self.counters.snapshots_taken +=
            u64::from(self.replica.snapshot_handler().take_slice(&mut self.state)?);
        self.replica.snapshot_handler().send_snapshots(outbox);
        if self.replica.receive_snapshot(&mut self.state, outbox)? {
            self.counters.snapshots_received += 1;
            self.requests.state_replaced(self.state.last_applied().index);
        }
        if self.replica.check_disk_space(&self.state) {
            self.role_may_have_changed();
        }
        Ok(())
    }

    /// Answers clients.
    fn send_replies(&mut self, outbox: &mut impl Outbox) -> Result<(), NodeError> {
        self.end_denied_reads();
        let claims = self.state.keyspace.locks.take_changed();
        self.claims_changed(&claims);
        self.requests.serve_watches(
            &self.state.keyspace.history,
            &claims,
            self.state.last_applied().index,
            self.replica.clock.now_us,
        );
        self.send_finished_replies(outbox)?;
        let work = |node: &Node| node.state.keyspace.work.done() + node.requests.shares.work.done();
        while !self.answering.is_spent()
            && let Some(read) = self.requests.reads.pop_ready()
        {
            let work_before = work(self);
            if let Some((request, reply)) =
                self.answer(read, |client| outbox.free_capacity(client))?
            {
                self.state.check_memory()?;
                self.send_reply(&request, reply, outbox);
                self.answering.add(REQUEST_WORK);
            }
            self.answering.add(work(self) - work_before);
        }
        Ok(())
    }

    /// Sends the replies and audit records that are complete, without reading the state.
    fn send_finished_replies(&mut self, outbox: &mut impl Outbox) -> Result<(), NodeError> {
        self.state.check_memory()?;
        for record in self.requests.audit.take() {
            outbox.audited(record);
        }
        for (request, reply) in self.requests.take_replies() {
            self.send_reply(&request, reply, outbox);
        }
        Ok(())
    }

    fn send_reply(&mut self, request: &RequestId, reply: Reply, outbox: &mut impl Outbox) {
        self.requests.shares.charge(request.account(), reply_work(&reply));
        match request.caller.via {
            Some(follower) => outbox.send_auxiliary(
                follower,
                &PeerFrame::ForwardReply { id: request.request_id, reply },
            ),
            None => {
                self.counters.replied(request, &reply, self.replica.clock.now_us);
                outbox.reply(request.client, request.request_id, &reply);
                self.requests.recycle(reply);
            }
        }
    }

    fn applied(&mut self, applied: &Applied) {
        let index = applied.entry.index;
        self.replica.applied(&self.state.members, applied);
        if Digests::is_due(index) {
            self.replica.digests.set_own(index, self.state.content_digest());
        }
    }

    /// Passes on the read indexes that raft has confirmed, and fails the reads that it cannot
    /// confirm.
    fn confirm_reads(&mut self, reads: Vec<(ReadId, Index)>, reads_failed: Vec<ReadId>) {
        if !reads.is_empty() || !reads_failed.is_empty() {
            let not_leader = self.not_leader();
            self.requests.confirmed(reads, reads_failed, &not_leader);
        }
    }

    /// Tells raft how far this pass has applied the log, and releases the reads that waited for
    /// that.
    fn all_applied(&mut self) {
        let raft = &mut self.replica.raft;
        let applied = self.state.last_applied();
        let led = raft.is_leader();
        raft.applied(applied.index);
        let is_removed = led && !raft.is_leader();
        // After a pause another node may lead by now.
        if raft.has_heard_majority_within(raft.election_ticks()) {
            self.requests.staleness.heard(raft.commit_index(), self.replica.clock.now_us);
        }
        // A new leader knows all committed entries only once one of its own term is committed.
        if applied.term == raft.term() {
            self.requests.staleness.applied(applied.index);
        }
        self.requests.reads.applied(applied.index);
        self.requests.forwarding.release_applied(applied.index, &mut self.requests.reads);
        if is_removed {
            self.role_may_have_changed();
        }
        self.report();
    }

    /// Sends the newest hash of this node's state to all peers, unless it was sent already, and
    /// compares the hashes received from them. Fails if this node's state differs from that of a
    /// majority.
    fn compare_digests(&mut self, outbox: &mut impl Outbox) -> Result<(), NodeError> {
        if let Some((index, digest)) = self.replica.digests.take_unsent() {
            let others = self
                .state
                .members
                .iter()
                .map(|member| member.id)
                .filter(|id| *id != self.replica.id());
            for peer in others {
                outbox.send_auxiliary(peer, &PeerFrame::StateDigest { index, digest });
            }
        }
        let voters = &self.replica.raft.membership().voters;
        match self.replica.digests.verdict(voters.len() / 2 + 1, |peer| voters.contains(&peer)) {
            Some(Diverged { index, own, theirs }) => {
                Err(NodeError::Diverged { index, own, theirs })
            }
            None => Ok(()),
        }
    }
}
