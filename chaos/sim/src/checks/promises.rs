//! Checks the promises of nodes to each other and to clients against the data that would survive a
//! power cut.

use node::ClientId;
use raft::{AppendOutcome, EntryId, HardState, Index, Message, NodeId, Term};
use wire::client::{Reply, Request};
use wire::{At, Query};

use super::{Checker, archive};
use crate::machine::Host;
use crate::machine::disk::WatchedDisk;
use crate::report::failure::must;
use crate::world::World;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Vote {
    term: Term,
    candidate: NodeId,
}

impl Vote {
    /// Returns the vote in this message, if any.
    pub(crate) fn of(id: NodeId, to: NodeId, message: &Message) -> Option<Vote> {
        match message {
            Message::RequestVote { term, .. } => Some(Vote { term: *term, candidate: id }),
            Message::RequestVoteReply { term, vote_granted: true } => {
                Some(Vote { term: *term, candidate: to })
            }
            _ => None,
        }
    }
}

/// Returns the sender's term and commit index, if only a leader sends this kind of message.
pub(crate) fn leads(message: &Message) -> Option<(Term, Index)> {
    match message {
        Message::Append { term, leader_commit, .. }
        | Message::Heartbeat { term, leader_commit, .. } => Some((*term, *leader_commit)),
        Message::InstallSnapshot { term, .. } => Some((*term, Index(0))),
        _ => None,
    }
}

/// Checks that a vote or an acknowledgement of entries is sent only after the vote or the entries
/// are durable on the sender's disk.
pub(crate) fn check_durable(id: NodeId, to: NodeId, message: &Message, disk: &WatchedDisk) {
    if let Message::AppendReply { outcome: AppendOutcome::Accepted { match_index }, .. } = message {
        let durable = disk.durable_index();
        let rule = "a node must sync entries before it acknowledges them";
        must!(
            *match_index <= durable,
            rule,
            "{id} acknowledged {match_index} to {to}, but a power cut now would leave it with only \
             {durable}"
        );
    }
    let Some(Vote { term: of, candidate }) = Vote::of(id, to, message) else { return };
    let HardState { term, voted_for } = disk.hard_state();
    let is_kept = of < term || (of, Some(candidate)) == (term, voted_for);
    let rule = "a node must sync its vote before it sends it";
    must!(
        is_kept,
        rule,
        "{id} votes for {candidate} in {of}, but a power cut now would leave it {voted_for:?} in \
         {term}"
    );
}

const MAJORITY_RULE: &str = "an acknowledged write must be on a majority of disks";

impl Checker {
    /// Checks that an acknowledged entry would be on enough disks after a power cut now. `holds`
    /// says whether the disk of this member would have it.
    pub(crate) fn is_on_a_majority(
        &self,
        id: NodeId,
        entry: EntryId,
        holds: impl Fn(NodeId) -> bool,
    ) {
        let members = &self.members;
        let voters = members.voters.len();
        let holders = members.voters.iter().filter(|voter| holds(**voter)).count();
        // A majority of the voters before or after a change of one voter may be only half of the
        // present ones. The other half elects no leader.
        let is_enough =
            voters < 2 * holders || Index(1) < self.members_index && voters == 2 * holders;
        must!(
            is_enough,
            MAJORITY_RULE,
            "{id} acknowledged {entry}, but a power cut now would leave it on only {holders} of \
             {voters} disks"
        );
    }

    /// Records a vote that a node has sent, and checks that it is the node's only vote in the term.
    /// Only sent votes count: one that was decided but neither saved nor sent may be decided again
    /// after a crash.
    pub(crate) fn check_vote(&mut self, from: NodeId, Vote { term, candidate }: Vote) {
        let vote = *self.votes.entry((from, term)).or_insert(candidate);
        must!(
            vote == candidate,
            "a node must vote at most once per term (Raft 5.2)",
            "{from} voted for both {vote} and {candidate} in {term}"
        );
    }

    /// Records and checks a node's claim to lead, as seen in a message. The node may have led only
    /// during a turn, between two checks.
    pub(crate) fn check_leader(&mut self, from: NodeId, term: Term, commit: Index) {
        self.leads(from, term);
        self.logs.committed_in(term, commit);
    }

    /// Checks that a write that is being acknowledged at `position` is durable on a majority.
    /// `holds` says whether the disk of a member would have an entry after a power cut.
    pub(crate) fn acknowledged(
        &mut self,
        id: NodeId,
        position: Index,
        holds: impl Fn(NodeId, EntryId) -> bool,
    ) {
        let Some(entry) = self.logs.committed_at(position) else {
            must!(
                false,
                MAJORITY_RULE,
                "{id} has acknowledged {position}, which no node has committed"
            );
            return;
        };
        self.is_on_a_majority(id, entry, |member| holds(member, entry));
        self.acknowledged = self.acknowledged.max(position);
    }

    pub(crate) fn newest_acknowledged(&self) -> Option<EntryId> {
        self.logs.committed_at(self.acknowledged).filter(|entry| Index(0) < entry.index)
    }

    /// Notes the highest acknowledged log position when a node receives a linearizable read, for
    /// checking its reply.
    pub(crate) fn note_request(
        &mut self,
        id: NodeId,
        client: ClientId,
        request_id: u64,
        request: &Request<'_>,
    ) {
        let is_linearizable = match request {
            Request::Read(Query::Get { stale, .. }) => !stale,
            Request::Read(Query::Range { stale, read, .. }) => !stale && read.at == At::Now,
            Request::Read(Query::Backup { part: 0 } | Query::Base | Query::Log { .. }) => true,
            _ => false,
        };
        if let Request::Read(Query::Log { after }) = request {
            self.log_reads.insert((id, client, request_id), *after);
        }
        if is_linearizable {
            self.reads.entry((id, client, request_id)).or_insert(self.acknowledged);
        }
    }

    /// Checks that the reply to a linearizable read includes every write that was acknowledged
    /// before the read began.
    pub(crate) fn check_read(
        &mut self,
        id: NodeId,
        client: ClientId,
        request_id: u64,
        reply: &Reply,
    ) {
        let Some(floor) = self.reads.remove(&(id, client, request_id)) else { return };
        let position = match reply {
            Reply::Records { position, .. } => *position,
            Reply::Range(page) => page.position,
            Reply::Backup(part) => part.position,
            Reply::Log(page) => page.position,
            _ => return,
        };
        let rule = "a read must see what was acknowledged before it began";
        must!(
            floor <= position,
            rule,
            "{id} answered a read from its state at {position}, but {floor} was acknowledged"
        );
    }
}

/// Checks a node's reply to a client: a write must be durable, and a linearizable read up to date.
pub(crate) fn check_reply(
    world: &mut World,
    node: usize,
    client: ClientId,
    request_id: u64,
    reply: &Reply,
) {
    let id = world.hosts[node].identity.node;
    if let Some(after) = world.checker.log_reads.remove(&(id, client, request_id))
        && let Some(process) = &world.hosts[node].process
    {
        archive::check_page(process, after, reply, &world.clerks.ledger);
    }
    let Reply::Written(written) = reply else {
        return world.checker.check_read(id, client, request_id, reply);
    };
    let hosts = &world.hosts;
    world.checker.acknowledged(id, written.position, |member, entry| is_held(hosts, member, entry));
}

/// Checks that the newest acknowledged write, and with it all earlier ones, is still on a majority
/// of disks. Call it when the disk of `node` may have lost durable entries.
pub(crate) fn check_acknowledged(world: &World, node: usize) {
    if world.hosts[node].is_former {
        return; // the writes of its cluster are lost
    }
    if let Some(entry) = world.checker.newest_acknowledged() {
        let id = world.hosts[node].identity.node;
        world.checker.is_on_a_majority(id, entry, |member| is_held(&world.hosts, member, entry));
    }
}

/// Returns whether the disk of a member would hold an entry after a power cut. For a member that
/// has lost its disk, the lost disk counts, because that member cannot vote any more.
fn is_held(hosts: &[Host], member: NodeId, entry: EntryId) -> bool {
    hosts.iter().any(|host| host.held(member, entry))
}
