//! Pending reads: each waits until raft has determined its index, until that index is applied, and
//! until the client can take the reply.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raft::{Index, ReadId};
use wire::Query;

use crate::limits::QUEUE_CAPACITY_KEPT;
use crate::requests::request_id::{ClientId, RequestId};

/// A read that has not been answered yet.
pub(crate) struct WaitingRead {
    pub(crate) request: RequestId,
    pub(crate) wanted: Wanted,
}

/// The content that the reply to a pending read will have.
pub(crate) enum Wanted {
    Query(Query),
    /// The results of the read steps of an applied transaction, which is given by its encoded
    /// command and its outcome.
    TxnReads(Vec<u8>, wire::Written),
    /// The denial of a write, which is sent once a majority has confirmed that this node still led
    /// in this term.
    Denial(Box<wire::Reply>, raft::Term),
}

impl WaitingRead {
    pub(crate) fn new(request: RequestId, query: Query) -> WaitingRead {
        WaitingRead { request, wanted: Wanted::Query(query) }
    }
}

/// The pending reads, in the stages that they pass.
///
/// Reads that arrive together are one read for raft. Such a batch is stored by its id until raft
/// determines its index, and then by index until that is applied. Then its reads are ready, but a
/// reply is made only when the client's output buffer can take it: a read needs a few bytes, its
/// reply perhaps a megabyte.
#[derive(Default)]
pub(crate) struct WaitingReads {
    /// The reads that will form the next batch.
    new: Vec<WaitingRead>,
    last_batch: u64,
    unconfirmed: BTreeMap<ReadId, Vec<WaitingRead>>,
    confirmed: BTreeMap<(Index, ReadId), Vec<WaitingRead>>,
    ready: VecDeque<WaitingRead>,
    /// The ready reads of clients whose output buffer is full.
    parked: BTreeMap<ClientId, Vec<WaitingRead>>,
    /// Disconnected clients whose reads are still stored above. They are removed together, since
    /// many may disconnect at once.
    gone: BTreeSet<ClientId>,
}

impl WaitingReads {
    /// Adds a read to the next batch.
    pub(crate) fn wait(&mut self, read: WaitingRead) {
        self.new.push(read);
    }

    /// Adds a read that can be answered at once, without a read index from raft.
    pub(crate) fn push_ready(&mut self, read: WaitingRead) {
        self.ready.push_back(read);
    }

    /// Makes the new reads a batch, if there are any. No read joins it later: its index might miss
    /// a write that was answered before that read came.
    pub(crate) fn close_batch(&mut self) -> Option<ReadId> {
        if self.new.is_empty() {
            return None;
        }
        self.last_batch += 1;
        self.unconfirmed.insert(ReadId(self.last_batch), std::mem::take(&mut self.new));
        Some(ReadId(self.last_batch))
    }

    /// Stores the read index that raft has determined for a batch of reads.
    pub(crate) fn confirmed(&mut self, batch: ReadId, index: Index) {
        self.confirmed.extend(self.unconfirmed.remove(&batch).map(|reads| ((index, batch), reads)));
    }

    /// Removes a batch that raft cannot confirm.
    pub(crate) fn failed(&mut self, batch: ReadId) -> Vec<RequestId> {
        let reads = self.unconfirmed.remove(&batch).unwrap_or_default();
        reads.into_iter().map(|read| read.request).collect()
    }

    /// Removes and returns the reads that wait for their confirmed read index to be applied. After
    /// a change of leader, this node may never apply it.
    pub(crate) fn fail_confirmed(&mut self) -> Vec<RequestId> {
        std::mem::take(&mut self.confirmed)
            .into_values()
            .flatten()
            .map(|read| read.request)
            .collect()
    }

    /// Makes the reads ready whose index is at most `applied`.
    pub(crate) fn applied(&mut self, applied: Index) {
        while let Some(batch) =
            self.confirmed.first_entry().filter(|batch| batch.key().0 <= applied)
        {
            self.ready.extend(batch.remove());
        }
    }

    /// Returns whether there are new reads for which raft has not been asked for a read index yet.
    pub(crate) fn has_new(&self) -> bool {
        !self.new.is_empty()
    }

    /// Returns whether a read is ready to be answered, or reads of disconnected clients wait to be
    /// removed by `pop_ready`.
    pub(crate) fn has_ready(&self) -> bool {
        !self.gone.is_empty() || !self.ready.is_empty()
    }

    /// The next ready read.
    pub(crate) fn pop_ready(&mut self) -> Option<WaitingRead> {
        self.forget_gone();
        let Some(read) = self.ready.pop_front() else {
            self.ready.shrink_to(QUEUE_CAPACITY_KEPT);
            return None;
        };
        Some(read)
    }

    /// Sets a read aside until its client's output buffer has drained.
    pub(crate) fn park(&mut self, read: WaitingRead) {
        self.parked.entry(read.request.client).or_default().push(read);
    }

    /// Makes the parked reads of a client ready again.
    pub(crate) fn unpark(&mut self, client: ClientId) {
        self.ready.extend(self.parked.remove(&client).unwrap_or_default());
    }

    /// Marks the reads of a disconnected client for removal.
    pub(crate) fn client_gone(&mut self, client: ClientId) {
        self.unpark(client);
        self.gone.insert(client);
    }

    fn forget_gone(&mut self) {
        if self.gone.is_empty() {
            return;
        }
        let gone = std::mem::take(&mut self.gone);
        let stays = |read: &WaitingRead| !gone.contains(&read.request.client);
        for batch in
            self.unconfirmed.values_mut().chain(self.confirmed.values_mut()).chain([&mut self.new])
        {
            batch.retain(stays);
            batch.shrink_to(2 * batch.len());
        }
        // Empty unconfirmed batches stay until raft answers; `READS_MAX` bounds their number.
        self.confirmed.retain(|_, batch| !batch.is_empty());
        self.ready.retain(stays);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(client: u64, key: &[u8]) -> WaitingRead {
        WaitingRead::new(RequestId::of(client), Query::get(key))
    }

    fn next_key(waiting: &mut WaitingReads) -> Option<Box<[u8]>> {
        match waiting.pop_ready()?.wanted {
            Wanted::Query(Query::Get { keys, .. }) => keys.single().map(Box::from),
            _ => panic!("only gets wait here"),
        }
    }

    /// A batch with a read of this key for each client.
    fn batch(waiting: &mut WaitingReads, clients: &[u64], key: &[u8]) -> ReadId {
        for client in clients {
            waiting.wait(read(*client, key));
        }
        waiting.close_batch().unwrap()
    }

    #[test]
    fn a_read_waits_until_its_read_index_is_confirmed_and_applied() {
        let mut waiting = WaitingReads::default();
        let [a, b] = [b"a", b"b"].map(|key| batch(&mut waiting, &[1], key));
        waiting.applied(Index(100));
        assert!(!waiting.has_ready(), "not confirmed");
        waiting.confirmed(b, Index(3));
        waiting.confirmed(a, Index(8));
        waiting.applied(Index(7));
        assert_eq!(next_key(&mut waiting), Some(b"b"[..].into()));
        assert_eq!(next_key(&mut waiting), None);
        waiting.applied(Index(8));
        assert_eq!(next_key(&mut waiting), Some(b"a"[..].into()));
        assert!(waiting.failed(a).is_empty());
    }

    #[test]
    fn a_read_does_not_use_the_index_of_an_earlier_batch() {
        let mut waiting = WaitingReads::default();
        let early = batch(&mut waiting, &[1, 2], b"early");
        waiting.wait(read(3, b"late"));
        waiting.confirmed(early, Index(1));
        waiting.applied(Index(1));
        let keys: Vec<_> = std::iter::from_fn(|| next_key(&mut waiting)).collect();
        assert_eq!(keys, vec![Box::from(&b"early"[..]); 2]);
        let late = waiting.close_batch().unwrap();
        assert!(waiting.failed(late).iter().map(|request| request.client).eq([ClientId(3)]));
    }

    #[test]
    fn a_read_waits_until_the_output_buffer_of_its_client_has_space() {
        let mut waiting = WaitingReads::default();
        for (client, key) in [(1, b"a"), (1, b"b"), (2, b"c")] {
            waiting.push_ready(read(client, key));
        }
        while let Some(read) = waiting.pop_ready() {
            waiting.park(read);
        }
        assert!(!waiting.has_ready());
        waiting.unpark(ClientId(3));
        assert_eq!(next_key(&mut waiting), None);
        waiting.unpark(ClientId(1));
        assert_eq!(next_key(&mut waiting), Some(b"a"[..].into()));
        assert_eq!(next_key(&mut waiting), Some(b"b"[..].into()));
        assert_eq!(next_key(&mut waiting), None);
        waiting.unpark(ClientId(2));
        assert_eq!(next_key(&mut waiting), Some(b"c"[..].into()));
    }

    #[test]
    fn reads_of_a_disconnected_client_are_removed_from_every_queue() {
        let mut waiting = WaitingReads::default();
        let [unconfirmed, confirmed] =
            [&b"unconfirmed"[..], b"confirmed"].map(|key| batch(&mut waiting, &[1, 2], key));
        waiting.confirmed(confirmed, Index(9));
        for client in [1, 2] {
            waiting.wait(read(client, b"new"));
            waiting.park(read(client, b"parked"));
            waiting.push_ready(read(client, b"ready"));
        }
        waiting.client_gone(ClientId(1));
        assert_eq!(next_key(&mut waiting), Some(b"ready"[..].into()));
        assert_eq!(next_key(&mut waiting), None);
        waiting.unpark(ClientId(2));
        for batch in [unconfirmed, waiting.close_batch().unwrap()] {
            waiting.confirmed(batch, Index(9));
        }
        waiting.applied(Index(9));
        let left: Vec<_> =
            std::iter::from_fn(|| waiting.pop_ready()).map(|read| read.request.client).collect();
        assert_eq!(left, [ClientId(2); 4]);
    }
}
