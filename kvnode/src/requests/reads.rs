//! Pending reads: each waits until raft has determined its index, until that index is applied, and until the client has room for the reply.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raft::Index;

use crate::limits::QUEUE_CAPACITY_KEPT;
use crate::requests::request_id::{ClientId, RequestId};
use crate::state::history::ChangeRef;
use crate::state::key::Key;
use crate::state::locks::ClaimId;

pub(crate) struct WaitingRead {
    pub(crate) request: RequestId,
    pub(crate) wanted: ReadQuery,
}

/// What to read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ReadQuery {
    Value(Key),
    /// The same, from the state that this node has applied.
    StaleValue(Key),
    /// Several keys.
    Values(Vec<Box<[u8]>>),
    /// The same, from the state that this node has applied.
    StaleValues(Vec<Box<[u8]>>),
    Scan(Range),
    /// The same, from the state that this node has applied.
    StaleScan(Range),
    /// The next page of the scan with this id.
    Page(u64),
    /// The changes in a range after a position.
    Changes(Range, Index),
    /// Leases with a higher id.
    Leases(u64),
    /// The state of a claim of a lock.
    Claim(ClaimId),
    /// The claims of locks after this one.
    Claims(ClaimId),
    Users,
}

impl ReadQuery {
    /// Memory that a pending read needs.
    fn bytes(&self) -> usize {
        WAITING_OVERHEAD
            + match self {
                ReadQuery::Value(key) | ReadQuery::StaleValue(key) => key.len(),
                ReadQuery::Values(keys) | ReadQuery::StaleValues(keys) => keys.iter().map(|key| size_of::<Box<[u8]>>() + key.len()).sum(),
                ReadQuery::Scan(range) | ReadQuery::StaleScan(range) | ReadQuery::Changes(range, _) => range.bytes(),
                ReadQuery::Claim((name, _)) | ReadQuery::Claims((name, _)) => name.len(),
                ReadQuery::Page(_) | ReadQuery::Leases(_) | ReadQuery::Users => 0,
            }
    }
}

/// Memory besides the keys.
const WAITING_OVERHEAD: usize = 100;

/// The keys of a scan or a watch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Range {
    pub(crate) from: Box<[u8]>,
    pub(crate) to: Option<Box<[u8]>>,
    pub(crate) keys_only: bool,
    pub(crate) limit: Option<u64>,
}

impl Range {
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        *self.from <= *key && self.to.as_ref().is_none_or(|to| *key < **to)
    }

    /// Whether the change may be one of these keys.
    pub(crate) fn concerns(&self, change: &ChangeRef<'_>) -> bool {
        self.contains(change.key) || change.kind.is_none() && self.from.starts_with(change.key)
    }

    /// Memory of its ends.
    pub(crate) fn bytes(&self) -> usize {
        self.from.len() + self.to.as_ref().map_or(0, |to| to.len())
    }
}

/// Reads are stored by number until raft determines their index, then by index until it is applied. Then they are ready, but a reply is made only
/// when there is room for it: a read needs a few bytes, its reply perhaps a megabyte.
#[derive(Default)]
pub(crate) struct WaitingReads {
    last_read: u64,
    /// Both are sorted. Reads almost always enter at the back and leave at the front.
    unconfirmed: VecDeque<(u64, WaitingRead)>,
    confirmed: VecDeque<(Index, WaitingRead)>,
    ready: VecDeque<WaitingRead>,
    /// Ready reads of clients without room for the reply.
    parked: BTreeMap<ClientId, Vec<WaitingRead>>,
    parked_count: usize,
    /// Memory of all of them.
    bytes: usize,
    /// Disconnected clients whose reads are still stored above. They are removed together, since many may disconnect at once.
    gone: BTreeSet<ClientId>,
}

impl WaitingReads {
    pub(crate) fn len(&self) -> usize {
        self.unconfirmed.len() + self.confirmed.len() + self.ready.len() + self.parked_count
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number that the next read will get.
    pub(crate) fn next_read(&self) -> u64 {
        self.last_read + 1
    }

    /// Adds a read under the number `next_read`.
    pub(crate) fn wait(&mut self, read: WaitingRead) {
        self.last_read += 1;
        self.bytes += read.wanted.bytes();
        self.unconfirmed.push_back((self.last_read, read));
    }

    /// Adds a read that needs no index.
    pub(crate) fn wait_for_room(&mut self, read: WaitingRead) {
        self.bytes += read.wanted.bytes();
        self.ready.push_back(read);
    }

    /// Raft has determined the index to read at.
    pub(crate) fn confirmed(&mut self, read: u64, index: Index) {
        if let Some(waiting) = self.take_unconfirmed(read) {
            let at = self.confirmed.iter().rposition(|(other, _)| *other <= index).map_or(0, |before| before + 1);
            self.confirmed.insert(at, (index, waiting));
        }
    }

    /// Raft cannot confirm this read.
    pub(crate) fn failed(&mut self, read: u64) -> Option<RequestId> {
        let read = self.take_unconfirmed(read)?;
        self.bytes -= read.wanted.bytes();
        Some(read.request)
    }

    fn take_unconfirmed(&mut self, read: u64) -> Option<WaitingRead> {
        let first = self.unconfirmed.pop_front_if(|(number, _)| *number == read);
        let found = first.or_else(|| self.unconfirmed.remove(self.unconfirmed.binary_search_by_key(&read, |(number, _)| *number).ok()?));
        found.map(|(_, waiting)| waiting)
    }

    /// Removes the reads that wait for an index, which this node may never apply.
    pub(crate) fn fail_confirmed(&mut self) -> impl Iterator<Item = RequestId> {
        let given_up = std::mem::take(&mut self.confirmed);
        self.bytes -= given_up.iter().map(|(_, waiting)| waiting.wanted.bytes()).sum::<usize>();
        given_up.into_iter().map(|(_, waiting)| waiting.request)
    }

    /// Everything up to `applied` is applied.
    pub(crate) fn applied(&mut self, applied: Index) {
        while let Some((_, read)) = self.confirmed.pop_front_if(|(index, _)| *index <= applied) {
            self.ready.push_back(read);
        }
    }

    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// The next ready read.
    pub(crate) fn pop_ready(&mut self) -> Option<WaitingRead> {
        self.forget_gone();
        let Some(read) = self.ready.pop_front() else {
            self.ready.shrink_to(QUEUE_CAPACITY_KEPT);
            if self.len() == 0 {
                self.unconfirmed.shrink_to(QUEUE_CAPACITY_KEPT);
                self.confirmed.shrink_to(QUEUE_CAPACITY_KEPT);
            }
            return None;
        };
        self.bytes -= read.wanted.bytes();
        Some(read)
    }

    /// Stores a read whose client has no room for the reply.
    pub(crate) fn park(&mut self, read: WaitingRead) {
        self.bytes += read.wanted.bytes();
        self.parked_count += 1;
        self.parked.entry(read.request.client).or_default().push(read);
    }

    /// The client may have room again.
    pub(crate) fn unpark(&mut self, client: ClientId) {
        let reads = self.parked.remove(&client).unwrap_or_default();
        self.parked_count -= reads.len();
        self.ready.extend(reads);
    }

    /// The client has disconnected.
    pub(crate) fn client_gone(&mut self, client: ClientId) {
        self.unpark(client);
        if self.len() > 0 {
            self.gone.insert(client);
        }
    }

    fn forget_gone(&mut self) {
        if self.gone.is_empty() {
            return;
        }
        let (gone, mut freed) = (std::mem::take(&mut self.gone), 0);
        let mut stays = |read: &WaitingRead| {
            let is_gone = gone.contains(&read.request.client);
            freed += if is_gone { read.wanted.bytes() } else { 0 };
            !is_gone
        };
        self.unconfirmed.retain(|(_, read)| stays(read));
        self.confirmed.retain(|(_, read)| stays(read));
        self.ready.retain(|read| stays(read));
        self.bytes -= freed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::requests::request_id::RequestKind;

    fn read(client: u64, key: &[u8]) -> WaitingRead {
        WaitingRead {
            request: RequestId { client: ClientId(client), request_id: 9, kind: RequestKind::Get, received_us: 0 },
            wanted: ReadQuery::Value(key.into()),
        }
    }

    fn next_key(waiting: &mut WaitingReads) -> Option<Box<[u8]>> {
        match waiting.pop_ready()?.wanted {
            ReadQuery::Value(key) => Some(key[..].into()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_read_waits_for_its_index() {
        let mut waiting = WaitingReads::default();
        for key in [&b"a"[..], b"b"] {
            waiting.wait(read(1, key));
        }
        waiting.applied(Index(100));
        assert!(!waiting.has_ready(), "not confirmed");
        waiting.confirmed(2, Index(3));
        waiting.confirmed(1, Index(8));
        waiting.applied(Index(7));
        assert_eq!(next_key(&mut waiting), Some(b"b"[..].into()));
        assert_eq!(next_key(&mut waiting), None);
        waiting.applied(Index(8));
        assert_eq!(next_key(&mut waiting), Some(b"a"[..].into()));
        assert_eq!((waiting.failed(1), waiting.len(), waiting.bytes()), (None, 0, 0));
    }

    #[test]
    fn a_read_waits_until_the_output_buffer_of_its_client_has_space() {
        let mut waiting = WaitingReads::default();
        for (client, key) in [(1, b"a"), (1, b"b"), (2, b"c")] {
            waiting.wait_for_room(read(client, key));
        }
        while let Some(read) = waiting.pop_ready() {
            waiting.park(read);
        }
        assert_eq!((waiting.has_ready(), waiting.len()), (false, 3));
        waiting.unpark(ClientId(3));
        assert_eq!(next_key(&mut waiting), None);
        waiting.unpark(ClientId(1));
        assert_eq!(next_key(&mut waiting), Some(b"a"[..].into()));
        assert_eq!(next_key(&mut waiting), Some(b"b"[..].into()));
        assert_eq!((next_key(&mut waiting), waiting.len()), (None, 1));
        waiting.unpark(ClientId(2));
        assert_eq!(next_key(&mut waiting), Some(b"c"[..].into()));
        assert_eq!((waiting.len(), waiting.bytes()), (0, 0));
    }

    #[test]
    fn reads_of_a_disconnected_client_are_removed_from_every_queue() {
        let mut waiting = WaitingReads::default();
        for key in [&b"unconfirmed"[..], b"confirmed", b"ready", b"parked"] {
            waiting.wait(read(1, key));
            waiting.wait(read(2, key));
        }
        for (number, index) in [(3, 9), (4, 9), (5, 1), (6, 1), (7, 1), (8, 1)] {
            waiting.confirmed(number, Index(index));
        }
        waiting.applied(Index(1));
        let parked = std::iter::from_fn(|| waiting.pop_ready()).collect::<Vec<_>>();
        parked.into_iter().skip(2).for_each(|read| waiting.park(read));
        for client in [1, 2] {
            waiting.wait_for_room(read(client, b"ready"));
        }
        assert_eq!(waiting.len(), 8);
        waiting.client_gone(ClientId(1));
        assert_eq!(next_key(&mut waiting), Some(b"ready"[..].into()));
        assert_eq!((next_key(&mut waiting), waiting.len()), (None, 3));
        waiting.unpark(ClientId(2));
        waiting.confirmed(2, Index(9));
        waiting.applied(Index(9));
        let left: Vec<_> = std::iter::from_fn(|| waiting.pop_ready()).map(|read| read.request.client).collect();
        assert_eq!((left, waiting.len(), waiting.bytes()), (vec![ClientId(2); 3], 0, 0));
    }
}
