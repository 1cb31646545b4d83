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

    /// Sends buffered output now, because peers wait for it and the node has more to do.
    fn flush(&mut self);
    /// Returns the free capacity of a client's output buffer, in bytes. If this is less than
    /// `usize::MAX`, call `Node::client_drained` when it has changed.
    fn free_capacity(&mut self, _client: ClientId) -> usize {
        usize::MAX
    }
    /// Observes an applied entry, and the state after it. After a restart, entries may be applied
    /// again.
    fn applied(&mut self, _state: &State, _entry: &[u8], _applied: &Applied) {}
    /// Observes that this pass has applied all its entries. Clients get their replies next, and a
    /// snapshot may cover the entries.
    fn all_applied(&mut self) {}
    /// Takes the audit record of a change, just before its client is answered. It is called only
    /// after `Node::keep_audit`. Keep the record until it is written, because the node refuses
    /// writes while too many exist.
    fn audited(&mut self, _record: AuditRecord) {}
    /// Sends a reply, unless the client is gone.
    fn reply(&mut self, client: ClientId, request_id: u64, reply: &Reply);
}
