//! Elections: timers, pre-votes, votes (Raft 5.2, 5.4.1; dissertation 4.2.3, 6.2, 9.6).
//!
//! A pre-vote asks "would you vote for me?" and changes no term, so a node that returns after a
//! network fault disturbs nobody. A node that has heard a leader within the minimum election
//! timeout ignores both kinds of request. A leader steps down if no majority has answered it for
//! that long.
//!
//! While the caller cannot tell the members' disks apart ([`Raft::require_every_vote`]), a
//! candidate needs every vote. Then a wiped node may vote twice in a term without harm: two leaders
//! of one term would need two votes of every member. So all members would have been wiped, and
//! nothing of the first leader would be left.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::entry::{EntryKind, EntryMeta};
use crate::message::Message;
use crate::pending_reads::LeaderReads;
use crate::progress::Progress;
use crate::raft::Raft;
use crate::role::{ElectionReason, Follower, Leader, Role, RoleName, Timer, VoteTally};
use crate::types::{EntryId, HardState, Index, NodeId, Term};

/// The range of ticks after which a follower asks for pre-votes when its leader's process has
/// ended. It is short, and random so that one node asks first.
const QUICK_FIRST_TICKS: core::ops::RangeInclusive<u32> = 1..=3;
/// The range of ticks between the quick election attempts that follow the loss of a leader. Others
/// may learn of the loss a little later, or two nodes may have asked at once.
const QUICK_RETRY_TICKS: core::ops::RangeInclusive<u32> = 2..=5;
/// The number of quick election retries before the normal timeouts apply again: the leader may be
/// alive after all, or there may be no majority.
const QUICK_ATTEMPTS_MAX: u32 = 5;

impl Raft {
    /// Starts an election now, as if the election timeout had run out. Does nothing on a leader or
    /// on a node that does not vote.
    pub fn campaign(&mut self) {
        if self.is_leader() || !self.may_stand() {
            return;
        }
        if matches!(self.role, Role::Candidate(_)) {
            self.coverage.mark("an election ends without a winner");
        }
        let quick_attempts_left = self.role.timer().and_then(|timer| timer.quick_attempts_left);
        let timer = match quick_attempts_left {
            Some(left) if left > 0 => Timer {
                ticks: 0,
                timeout_ticks: self.rng.u32(QUICK_RETRY_TICKS),
                quick_attempts_left: Some(left - 1),
                ..Timer::default()
            },
            _ => self.normal_timer(),
        };
        let reason = if quick_attempts_left.is_some() {
            ElectionReason::LeaderEnded
        } else {
            ElectionReason::Silence
        };
        let answers = BTreeMap::from([(self.config.id, true)]);
        let supporters = Vec::new();
        self.become_role(Role::PreCandidate(VoteTally { answers, supporters, timer, reason }));
        let EntryId { index: last_log_index, term: last_log_term } = self.log.last();
        let message =
            Message::PreVote { term: self.hard_state.term.next(), last_log_index, last_log_term };
        for peer in self.other_voters() {
            self.saves.queue(peer, message.clone());
        }
        self.count_votes();
    }

    /// Reports that the process of `leader` has ended: it closed its connection, and a new one was
    /// refused or reached a restarted process. Asks for pre-votes after a few random ticks, unless
    /// a heartbeat comes first. Ignored unless this node follows that leader.
    pub fn leader_lost(&mut self, leader: NodeId) {
        let timeout_ticks = self.rng.u32(QUICK_FIRST_TICKS);
        let timer = match self.stands_late() {
            false => Timer {
                ticks: 0,
                timeout_ticks,
                quick_attempts_left: Some(QUICK_ATTEMPTS_MAX),
                is_prompt: true,
            },
            true => self.normal_timer(),
        };
        if matches!(&self.role, Role::Follower(follower) if follower.leader == Some(leader)) {
            self.become_role(Role::Follower(Follower::new(None, timer)));
        }
    }

    /// Sets whether elections, pre-votes included, need every vote instead of a majority.
    pub fn require_every_vote(&mut self, every: bool) {
        self.every_vote = every;
    }

    /// Whether elections need every vote instead of a majority.
    pub fn requires_every_vote(&self) -> bool {
        self.every_vote
    }

    /// Sets whether the disk of this node is full. A node with a full disk stands for election
    /// after the others, from the next timeout on, and tells its leader: a majority with full disks
    /// cannot commit anything.
    pub fn set_disk_full(&mut self, disk_full: bool) {
        self.disk_full = disk_full;
    }

    /// Sets whether this node stands for election only after the others. It votes as promptly as
    /// ever.
    pub fn set_avoids_leading(&mut self, avoids_leading: bool) {
        self.avoids_leading = avoids_leading;
    }

    /// Whether this node lets the others stand for election first.
    fn stands_late(&self) -> bool {
        self.disk_full || self.avoids_leading
    }

    /// Gives up leadership without a new term. Call it on a leader that cannot save.
    pub fn step_down(&mut self) {
        if self.is_leader() {
            self.become_follower(self.hard_state.term, None);
        }
    }

    /// Whether this node leads, or has heard a leader within the minimum election timeout. Then no
    /// election is needed.
    pub(crate) fn has_live_leader(&self) -> bool {
        match &self.role {
            Role::Follower(follower) => follower
                .leader
                .is_some_and(|leader| follower.timer.ticks < self.timeouts.of_leader(leader)),
            Role::Leader(_) => true, // it steps down by itself if no majority answers
            Role::PreCandidate(_) | Role::Candidate(_) => false,
        }
    }

    pub(crate) fn handle_pre_vote(&mut self, from: NodeId, term: Term, last: EntryId) {
        // With a stalled disk, the vote itself could not follow.
        let vote_granted =
            self.hard_state.term < term && self.is_up_to_date(last) && !self.disk_stalled;
        if vote_granted {
            self.yield_to_candidate(from, term, last);
        }
        let reply_term = if vote_granted { term } else { self.hard_state.term };
        self.saves.queue(from, Message::PreVoteReply { term: reply_term, vote_granted });
        // This node may be the only one left that has all entries. Then waiting would help nobody.
        if self.waits_for_others() && self.hard_state.term < term && !self.is_up_to_date(last) {
            self.campaign();
        }
    }

    /// Whether this follower only waits for another node to be elected: it avoids leading, or it
    /// knows no leader and no candidate, and would stand unless slow disks had raised its timeout.
    fn waits_for_others(&self) -> bool {
        let Role::Follower(Follower { leader, timer, .. }) = &self.role else { return false };
        let knows_nobody = leader.is_none() && self.hard_state.voted_for.is_none();
        let is_overdue = knows_nobody && timer.timeout_ticks <= timer.ticks;
        (self.avoids_leading || is_overdue) && !self.disk_full
    }

    pub(crate) fn handle_pre_vote_reply(&mut self, from: NodeId, term: Term, vote_granted: bool) {
        let asked = self.hard_state.term.next();
        match &mut self.role {
            // A refusal with a higher term: adopt it, or this node would ask about an old term for
            // ever.
            Role::PreCandidate(_) if !vote_granted && self.hard_state.term < term => {
                self.become_follower(term, None)
            }
            Role::PreCandidate(tally) if !vote_granted || term == asked => {
                tally.answers.insert(from, vote_granted);
                self.count_votes();
            }
            _ => {} // of an earlier attempt
        }
    }

    pub(crate) fn handle_request_vote(&mut self, from: NodeId, term: Term, last: EntryId) {
        let HardState { term: own_term, voted_for } = self.hard_state;
        assert_eq!(term, own_term, "a vote is asked for {term}, but step left us at {own_term}");
        let is_free = voted_for.is_none_or(|node| node == from);
        let is_standing = matches!(self.role, Role::Candidate(_) | Role::Leader(_));
        let vote_granted = is_free && !is_standing && self.is_up_to_date(last);
        if !is_free {
            self.coverage.mark("a second candidate of a term is refused");
        }
        if vote_granted {
            self.hard_state.voted_for = Some(from);
            self.elects(last);
            let timer = self.normal_timer();
            self.become_role(Role::Follower(Follower::new(None, timer)));
        }
        self.promise(from, Message::RequestVoteReply { term, vote_granted });
    }

    pub(crate) fn handle_request_vote_reply(&mut self, from: NodeId, vote_granted: bool) {
        // Our request is sent once our own vote is on disk, so an earlier answer is to another
        // request.
        if self.has_unsaved_vote() {
            return;
        }
        if let Role::Candidate(tally) = &mut self.role {
            tally.answers.insert(from, vote_granted);
            self.count_votes();
        }
    }

    /// Counts a candidate's own vote, provided that it is on disk.
    pub(crate) fn count_own_vote(&mut self) {
        let is_saved = !self.has_unsaved_vote();
        if let Role::Candidate(tally) = &mut self.role
            && is_saved
        {
            tally.answers.insert(self.config.id, true);
            self.count_votes();
        }
    }

    /// Advances the election timer of a node that does not lead, and campaigns if it has run out.
    pub(crate) fn tick_timer(&mut self, ticks: u32) {
        let is_saved = !self.has_unsaved_vote();
        // A candidate asks for votes only once its own is saved, so its election has not begun.
        let is_held = !is_saved && matches!(self.role, Role::Candidate(_));
        let Some(timer) = self.role.timer_mut().filter(|_| !is_held) else { return };
        timer.ticks = timer.ticks.saturating_add(ticks);
        let timer = timer.clone();
        if self.scaled_timeout(&timer) > u64::from(timer.ticks) {
            // In a slow cluster a lost request or vote would cost a whole raised timeout.
            if is_saved && timer.ticks % (2 * self.config.election_ticks) < ticks {
                self.request_votes();
            }
            return;
        }
        if self.may_stand() {
            self.campaign();
        } else {
            // A learner waits for the next leader.
            let timer = self.normal_timer();
            self.become_role(Role::Follower(Follower::new(None, timer)));
        }
    }

    /// Returns the elapsed ticks of the election timer and its timeout, or `None` on a leader.
    pub fn election_timer(&self) -> Option<(u64, u64)> {
        self.role.timer().map(|timer| (timer.ticks.into(), self.scaled_timeout(timer)))
    }

    /// Returns an election timer's timeout in ticks, lengthened if the cluster's disks or links
    /// were measured to be slow.
    fn scaled_timeout(&self, timer: &Timer) -> u64 {
        let ticks = u64::from(timer.timeout_ticks);
        let measured_ticks = match self.leader() {
            Some(leader) => self.timeouts.of_leader(leader),
            None => self.timeouts.majority.save_ticks.max(self.supporter_ticks()),
        };
        match (&self.role, timer.quick_attempts_left) {
            // Asking again does no harm, and late answers count for the next attempt.
            (Role::PreCandidate(_), _) => ticks,
            _ if timer.is_prompt => ticks,
            (_, Some(_)) => {
                let shortest = *QUICK_RETRY_TICKS.start();
                ticks * u64::from(measured_ticks.max(shortest)) / u64::from(shortest)
            }
            (_, None) => {
                let shortest = self.config.election_ticks;
                ticks * u64::from(measured_ticks.max(shortest)) / u64::from(shortest)
            }
        }
    }

    /// Returns the longest timeout, in ticks, among the supporters whose votes this candidate still
    /// expects, or 0 if there are none.
    fn supporter_ticks(&self) -> u32 {
        let Role::Candidate(tally) = &self.role else { return 0 };
        let awaited = tally.supporters.iter().filter(|voter| !tally.answers.contains_key(voter));
        let timeouts = awaited.filter_map(|voter| self.timeouts.measured(*voter));
        timeouts.map(|timeout| timeout.save_ticks).max().unwrap_or(0)
    }

    /// Accepts `leader`, which has sent an append or heartbeat in the current term, as this node's
    /// leader. Returns false if it cannot be the leader.
    pub(crate) fn follow(&mut self, leader: NodeId) -> bool {
        if self.role.timer().is_some_and(|timer| timer.quick_attempts_left.is_some()) {
            self.coverage.mark("a quick election is cancelled by a leader");
        }
        let timer = self.normal_timer();
        match &mut self.role {
            Role::Follower(follower) if follower.leader.is_none_or(|known| known == leader) => {
                follower.leader = Some(leader);
                follower.timer = timer;
                true
            }
            Role::PreCandidate(_) | Role::Candidate(_) => {
                self.become_follower(self.hard_state.term, Some(leader));
                true
            }
            // A second leader in one term: no correct peer claims that (Election Safety, Raft 5.2).
            Role::Follower(_) | Role::Leader(_) => false,
        }
    }

    pub(crate) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        assert!(
            self.hard_state.term <= term,
            "the term would fall from {} to {term}",
            self.hard_state.term
        );
        // Keep a running timer: a higher term is no sign of a leader.
        let timer = match self.role.timer() {
            Some(timer) if leader.is_none() => timer.clone(),
            _ => self.normal_timer(),
        };
        self.enter_term(term, None);
        self.become_role(Role::Follower(Follower::new(leader, timer)));
    }

    /// Enters the next term as a candidate, and requests votes. In a transfer the others vote
    /// although they hear the leader, because it has asked for the election. `supporters` are the
    /// voters that have granted a pre-vote.
    pub(crate) fn become_candidate(
        &mut self,
        timer: Timer,
        reason: ElectionReason,
        supporters: Vec<NodeId>,
    ) {
        self.enter_term(self.hard_state.term.next(), Some(self.config.id));
        let answers = BTreeMap::new();
        self.become_role(Role::Candidate(VoteTally { answers, supporters, timer, reason }));
        self.request_votes();
    }

    /// Sends a candidate's vote request to the voters that have not answered.
    fn request_votes(&mut self) {
        let Role::Candidate(tally) = &self.role else { return };
        let mut silent = self.other_voters();
        silent.retain(|voter| !tally.answers.contains_key(voter));
        let transfer = tally.reason == ElectionReason::Transfer;
        let EntryId { index: last_log_index, term: last_log_term } = self.log.last();
        let message = Message::RequestVote {
            term: self.hard_state.term,
            last_log_index,
            last_log_term,
            transfer,
        };
        for peer in silent {
            self.promise(peer, message.clone());
        }
    }

    fn become_leader(&mut self) {
        assert_eq!(
            self.hard_state.voted_for,
            Some(self.config.id),
            "{self} leads without its own vote"
        );
        assert_eq!(
            self.saves.saved_hard_state(),
            self.hard_state,
            "{self} leads a term that is not on its disk"
        );
        self.elects(self.log.last());
        let noop_index = self.log.last_index().next();
        let peers = self.membership.members().filter(|member| *member != self.config.id);
        self.become_role(Role::Leader(Leader {
            progress: peers.map(|peer| (peer, Progress::new(noop_index, 0))).collect(),
            now: 0,
            heartbeat_at: 0,
            heartbeat_due: false,
            commit_update_due: false,
            noop_index,
            uncommitted_bytes: 0,
            reads: LeaderReads::default(),
            transfer: None,
        }));
        // Entries of earlier terms are committed only together with one of our own (5.4.2). Without
        // this one they would wait for the next command.
        self.append_own(EntryMeta {
            index: noop_index,
            term: self.hard_state.term,
            payload_len: 0,
            kind: EntryKind::NoOp,
        });
    }

    /// Enters a higher term, or stays in this one. A vote is forgotten only with its term.
    fn enter_term(&mut self, term: Term, voted_for: Option<NodeId>) {
        if self.hard_state.term < term {
            self.hard_state = HardState { term, voted_for };
            if self.saves.has_promises() {
                self.coverage.mark("unsent votes or acknowledgements are dropped by a newer term");
            }
            self.saves.forget_promises();
            self.acknowledged_index = Index(0);
        }
    }

    /// Changes the role, and fails the pending reads. No other function changes the role.
    fn become_role(&mut self, role: Role) {
        match core::mem::replace(&mut self.role, role) {
            Role::Follower(follower) => self.read_results.failed.extend(follower.reads.ids()),
            Role::Leader(leader) => {
                if leader.reads.newest_round().is_some() {
                    self.coverage.mark("a read round is ended by a step-down");
                }
                self.read_results.failed.extend(leader.reads.ids());
            }
            Role::PreCandidate(_) | Role::Candidate(_) => {}
        }
    }

    /// Makes a pre-candidate a candidate, or a candidate the leader, if it has enough votes.
    fn count_votes(&mut self) {
        let (Role::PreCandidate(tally) | Role::Candidate(tally)) = &self.role else { return };
        let grants = |voter| tally.answers.get(&voter) == Some(&true);
        let is_elected = match self.every_vote {
            true => self.membership.voters.iter().all(|voter| grants(*voter)),
            false => self.membership.is_quorum(grants),
        };
        if !is_elected {
            return;
        }
        let reason = tally.reason;
        match self.role.name() {
            RoleName::PreCandidate => {
                let supporters = tally.answers.keys().copied().filter(|voter| grants(*voter));
                let supporters = supporters.collect();
                // After the loss of a leader's process, keep the election timeout short, too: two
                // nodes that asked at once must not wait for a whole timeout.
                let timer = match tally.timer.quick_attempts_left {
                    Some(_) => Timer { ticks: 0, ..tally.timer.clone() },
                    None => self.normal_timer(),
                };
                self.become_candidate(timer, reason, supporters);
            }
            _ => self.become_leader(),
        }
    }

    /// Postpones this node's own campaign after it has granted a pre-vote to `from`: two candidates
    /// at once would split the votes.
    fn yield_to_candidate(&mut self, from: NodeId, term: Term, last: EntryId) {
        // Between far nodes the requests of two pre-candidates usually cross. Then the one with the
        // shorter log or the higher id withdraws, but only once: the other may be unable to win.
        let goes_first = self.log.last().rank() < last.rank() || from < self.config.id;
        if let Role::PreCandidate(tally) = &self.role
            && goes_first
            && self.yielded_term < term
        {
            self.yielded_term = term;
            let timer = Timer { ticks: 0, ..tally.timer.clone() };
            self.become_role(Role::Follower(Follower::new(None, timer)));
        }
        let timeout_ticks = self.rng.u32(QUICK_RETRY_TICKS);
        if let Some(timer) = self.role.timer_mut() {
            timer.is_prompt = false;
            if timer.quick_attempts_left.is_some() {
                timer.ticks = 0;
                timer.timeout_ticks = timeout_ticks;
            }
        }
    }

    /// Whether a candidate with this last entry has everything that may be committed (5.4.1).
    fn is_up_to_date(&self, last: EntryId) -> bool {
        self.log.last().rank() <= last.rank()
            && self.floor.is_none_or(|floor| floor.rank() <= last.rank())
            && self.cut_allows(last)
    }

    pub(crate) fn normal_timer(&mut self) -> Timer {
        if self.disk_full {
            self.coverage.mark("a node with a full disk campaigns later than others");
        }
        self.timer_after(if self.stands_late() { 2 } else { 1 })
    }

    /// Restarts the election timer with a longer timeout, so that those of all others run out
    /// first.
    pub(crate) fn stand_after_others(&mut self) {
        let last = self.timer_after(2);
        if let Some(timer) = self.role.timer_mut() {
            *timer = last;
        }
    }

    /// Returns a timer with a random timeout of at least `timeouts` election timeouts, and less
    /// than one more.
    fn timer_after(&mut self, timeouts: u32) -> Timer {
        let election_ticks = self.config.election_ticks;
        let timeout_ticks = match self.membership.is_sole_voter(self.config.id) {
            true => 1, // there is no other voter to wait for
            false => self.rng.u32(timeouts * election_ticks..(timeouts + 1) * election_ticks),
        };
        Timer { timeout_ticks, ..Timer::default() }
    }

    fn other_voters(&self) -> alloc::vec::Vec<NodeId> {
        self.membership.voters.iter().copied().filter(|voter| *voter != self.config.id).collect()
    }
}
