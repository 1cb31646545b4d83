//! The memory in the buffers of clients' connections, which counts against the quotas `Input` and
//! `Output` of their users.
//!
//! The fuller a quota is, the less a connection may add to it, so that large messages cannot crowd
//! out small ones:
//!
//! | the user's buffers take | a connection may hold |
//! |---|---|
//! | less than half of the quota | any message, and spare capacity for the next |
//! | less than the quota | any message |
//! | less than twice the quota | a small message |
//! | more | a tiny message |
//!
//! A reply that may not be held waits in the node. A request that may not be held is read, dropped
//! and answered *busy*. If it waited in the socket instead, it would hold memory of the kernel.

use node::shares::{Account, Resource};

use super::connection::Client;
use super::limits::{SMALL_MESSAGE_LEN, TINY_MESSAGE_LEN};
use super::stream::Stream;

/// Returns the length of the longest further request or reply that a connection of this user may
/// hold, depending on `resource`.
pub(crate) fn allowance(account: &Account, resource: Resource) -> usize {
    if account.has_quota(resource) {
        usize::MAX
    } else if account.has_quota_of(resource, 2 * account.quota(resource)) {
        SMALL_MESSAGE_LEN
    } else {
        TINY_MESSAGE_LEN
    }
}

impl Client {
    /// Reserves the memory for the request that is arriving, which will need `len` bytes. Returns
    /// false if the request must be refused. With a reservation, it can always be completed.
    pub(crate) fn reserve_input(&mut self, len: usize) -> bool {
        if self.reserved_len < len && len <= allowance(self.account(), Resource::Input) {
            self.reserved_len = len;
        }
        len <= self.reserved_len
    }

    /// Returns whether the memory for replies is so short that the client gets one request per
    /// turn, and none while a reply is unsent. That bounds the replies that cannot wait, such as a
    /// status.
    pub(crate) fn is_output_exhausted(&self) -> bool {
        allowance(self.account(), Resource::Output) == TINY_MESSAGE_LEN
    }

    /// Charges the capacity of the connection's buffers to the quotas of its user, and frees what
    /// is spare if a quota is half used.
    pub(crate) fn count_buffers(&mut self, stream: &mut Stream) {
        if let Some(exchange) = self.http.as_mut().filter(|_| self.in_flight == 0) {
            exchange.forget_request();
        }
        self.charge(stream);
        let is_short =
            |resource| !self.account().has_quota_of(resource, self.account().quota(resource) / 2);
        let frees_input =
            stream.input.pending_len() < stream.input.allocated_len() && is_short(Resource::Input);
        let frees_output = self.output.amount() > 0 && is_short(Resource::Output);
        // A frame that is still arriving will fill its buffer.
        if frees_input && (self.reserved_len == 0 || self.http.is_some()) {
            stream.input.shrink_to_fit();
        }
        if frees_output {
            stream.output.release();
        }
        if frees_input || frees_output {
            self.charge(stream);
        }
    }

    fn charge(&mut self, stream: &Stream) {
        let request_len = self.http.as_ref().map_or(0, |exchange| exchange.request_len());
        self.input.resize(self.reserved_len.max(stream.input.allocated_len() + request_len));
        self.output.resize(stream.output.allocated_len() + stream.socket.encrypted_len());
    }
}
