//! Writes that arrive while this leader hands over. They wait for the outcome, so that their clients go straight to the next leader.

use crate::requests::request_id::{ClientId, RequestId};

#[derive(Default)]
pub(crate) struct ParkedWrites {
    writes: Vec<(RequestId, Vec<u8>)>,
    bytes: usize,
}

impl ParkedWrites {
    pub(super) fn add(&mut self, request: RequestId, command: &[u8]) {
        self.writes.push((request, command.to_vec()));
        self.bytes += command.len();
    }

    pub(super) fn take(&mut self) -> Vec<(RequestId, Vec<u8>)> {
        std::mem::take(self).writes
    }

    /// The client has disconnected, so its parked writes are dropped: their user is no longer known.
    pub(super) fn client_gone(&mut self, client: ClientId) {
        self.writes.retain(|(request, _)| request.client != client);
        self.bytes = self.writes.iter().map(|(_, command)| command.len()).sum();
    }

    pub(crate) fn len(&self) -> usize {
        self.writes.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}
