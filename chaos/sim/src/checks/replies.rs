//! Checks replies to clients against the entries that the disks of all members would hold after a power cut.

use node::ClientId;
use raft::{EntryId, NodeId};
use wire::client::Reply;

use crate::machine::Host;
use crate::world::World;

impl World {
    /// A node sends a reply to a client.
    pub(crate) fn check_reply(&mut self, node: usize, client: ClientId, request_id: u64, reply: &Reply) {
        let id = self.hosts[node].identity.node;
        let Reply::Written(written) = reply else { return self.checker.answered(id, client, request_id, reply) };
        let hosts = &self.hosts;
        self.checker.acknowledged(id, written.position, |member, entry| is_held(hosts, member, entry));
    }

    /// The disk of a node holds less than before. The newest acknowledged write, and with it all earlier ones, must still be on a majority of
    /// disks.
    pub(crate) fn check_acknowledged(&self, node: usize) {
        if self.hosts[node].is_former {
            return; // the writes of its cluster are lost
        }
        if let Some(entry) = self.checker.newest_acknowledged() {
            let id = self.hosts[node].identity.node;
            self.checker.is_on_a_majority(id, entry, |member| is_held(&self.hosts, member, entry));
        }
    }
}

/// Whether the disk of a member would hold an entry after a power cut. A member without its disk counts with the old one: it cannot vote any more.
fn is_held(hosts: &[Host], member: NodeId, entry: EntryId) -> bool {
    hosts.iter().any(|host| !host.is_former && host.held(member, entry))
}
