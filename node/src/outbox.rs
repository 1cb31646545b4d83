//! The output of a node: sockets in the server, queues in the simulator.

use raft::{Message, NodeId};
use wire::client::Reply;
use wire::peer::PeerFrame;

use crate::requests::audit::AuditRecord;
use crate::requests::request_id::ClientId;
use crate::state::{Applied, State};

/// Sends messages and replies. Nothing here fails: what cannot be sent is lost, as on any network.
pub trait Outbox {
    /// Sends a Raft message to a peer. `entries` are the encoded entries of an append.
    fn send(&mut self, to: NodeId, message: &Message, entries: &[u8]);
    /// Sends a frame that is not part of Raft, such as a snapshot chunk.
    fn send_auxiliary(&mut self, to: NodeId, frame: &PeerFrame<'_>);
    /// Sends an encoded `PeerFrame::Forward` on the connection for entries.
    fn forward(&mut self, _to: NodeId, _frame: &[u8]) {}

    /// Sends buffered output now, because the node is about to wait for its disk, or has just done
    /// so.
    fn flush(&mut self);
    /// Bytes that a reply to this client may have now. If this is less than `usize::MAX`, call
    /// `Node::client_drained` when it has changed.
    fn room(&mut self, _client: ClientId) -> usize {
        usize::MAX
    }
    /// The node has applied an entry, perhaps once more after a restart. `state` is the state after
    /// it.
    fn applied(&mut self, _state: &State, _entry: &[u8], _applied: &Applied) {}
    /// The entries of this pass are applied. Clients get their replies next, and a snapshot may
    /// cover the entries.
    fn all_applied(&mut self) {}
    /// It is known what has become of a change, and its client is answered next. Only after
    /// `Node::keep_audit`. Keep the record until it is written: while too many exist, the node
    /// takes no more writes.
    fn audited(&mut self, _record: AuditRecord) {}
    /// Sends a reply, unless the client is gone.
    fn reply(&mut self, client: ClientId, request_id: u64, reply: &Reply);
}
