//! Requests to a chosen node, without a clerk: they are neither retried nor redirected.

use raft::{EntryId, Index};
use wire::{Op, Reply, Request, SessionId, WriteId};

use super::{Cluster, SCRIPT_CLIENT, or_panic};
use crate::machine::disk::Process;
use crate::machine::environment::Source;
use crate::machine::process;
use crate::report::failure;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RequestId(u64);

impl Cluster {
    /// Passes a request to this node; its reply comes later.
    pub fn request(&mut self, node: usize, request: Request<'_>) -> RequestId {
        let (id, _) = self.pass(node, request);
        id
    }

    /// Passes a write to this node, in a session of its own.
    pub fn write(&mut self, node: usize, op: &Op<'_>) -> RequestId {
        let session = SessionId(self.world.rng.u128(..));
        let (id, _) = self.write_in(session, node, op);
        id
    }

    /// Returns the reply to a request, or `None` while it is pending.
    pub fn reply(&self, request: RequestId) -> Option<&Reply> {
        self.world.clerks.script_replies.get(&request.0)
    }

    pub(super) fn write_in(
        &mut self,
        session: SessionId,
        node: usize,
        op: &Op<'_>,
    ) -> (RequestId, Option<EntryId>) {
        let write_id = WriteId { session, birth_index: Index(1), seq: 1, first_unanswered: 1 };
        let mut command = Vec::new();
        wire::encode_write(&write_id, op, &mut command);
        self.pass(node, Request::Write { command: &command })
    }

    /// Passes a request to a node. Returns its id, and the entry that the node has appended for it,
    /// if any.
    fn pass(&mut self, node: usize, request: Request<'_>) -> (RequestId, Option<EntryId>) {
        self.request_count += 1;
        let id = self.request_count;
        let host = &self.world.hosts[node];
        let now_us = host.clock.micros(self.world.now_us);
        self.world.checker.note_request(host.identity.node, SCRIPT_CLIENT, id, &request);
        let mut appended = None;
        let input = |node: &mut Process| {
            let before = node.raft().log().last_index();
            node.request(SCRIPT_CLIENT, id, request, now_us);
            appended = Some(node.raft().log().last()).filter(|last| before < last.index);
        };
        or_panic(failure::catch(|| {
            process::with_node(&mut self.world, node, Source::Client, input)
        }));
        (RequestId(id), appended)
    }
}
