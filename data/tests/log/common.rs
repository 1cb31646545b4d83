use data::fake::{FakeDisk, Rot};
use data::{
    Identity, Notice, OpenError, Options, Roster, SaveStatus, Store, StoreError, cluster_id, init,
};
use raft::{DiskId, EntryHeader, EntryId, EntryKind, HardState, Index, NodeId, Save, SaveId, Term};

/// The path of the first segment in a new directory.
pub(crate) const FIRST_SEGMENT: &str = "log/0000000000000001.seg";

/// Store options with the smallest segments, of 64 KiB, and a tiny cache.
pub(crate) const SMALL: Options =
    Options { max_log_bytes: Some(16 << 10), cache_bytes: 2 << 10, replay_bytes: 100 << 10 };

pub(crate) fn identity() -> Identity {
    let cluster_id = cluster_id("", &[("n1", "h1:7217"), ("n2", "h2:7217"), ("n3", "h3:7217")]);
    Identity {
        cluster_id,
        node: NodeId(1),
        name: "n1".into(),
        disk_id: DiskId(0xd15c),
        members: Vec::new(),
        origin: None,
    }
}

pub(crate) trait ReadSnapshot {
    /// Appends a part of a snapshot's file to `out`, and returns the length of the file.
    fn read_snapshot(
        &mut self,
        last: EntryId,
        offset: u64,
        len_max: usize,
        out: &mut Vec<u8>,
    ) -> Result<Option<u64>, StoreError>;
}

impl ReadSnapshot for Store {
    fn read_snapshot(
        &mut self,
        last: EntryId,
        offset: u64,
        len_max: usize,
        out: &mut Vec<u8>,
    ) -> Result<Option<u64>, StoreError> {
        self.start_snapshot_read(last, offset, len_max as u64)?;
        self.wait()?;
        let part = self.take_snapshot_part().expect("the read has completed");
        out.extend(part.bytes);
        Ok(part.file_len)
    }
}

/// Encodes a command entry with this term and payload.
pub(crate) fn entry(term: u64, payload: &[u8]) -> Vec<u8> {
    let payload_len = u32::try_from(payload.len()).expect("test payloads are short");
    let header = EntryHeader {
        term: Term(term),
        time_ms: term * 1000,
        wall_ms: 0,
        payload_len,
        kind: EntryKind::Command,
    };
    [&header.encode()[..], payload].concat()
}

/// Encodes the membership entry with which the tests initialise a log.
pub(crate) fn first_entry() -> Vec<u8> {
    let header = EntryHeader {
        term: Term(0),
        time_ms: 0,
        wall_ms: 0,
        payload_len: 9,
        kind: EntryKind::Membership,
    };
    [&header.encode()[..], b"n1 n2 n3."].concat()
}

pub(crate) fn vote(term: u64, node: u64) -> HardState {
    HardState { term: Term(term), voted_for: (node > 0).then_some(NodeId(node)) }
}

/// Asserts that recovery has reported no damage, except a torn file of `promised`, which a crash
/// may cause.
pub(crate) fn assert_undamaged(store: &mut Store) {
    assert_eq!(store.promised().floor, None);
    for notice in store.take_notices() {
        if let Notice::Damaged(damage) = notice {
            assert!(damage.starts_with("promised"), "{damage}");
        }
    }
}

/// Returns a fake disk with a freshly initialised data directory.
pub(crate) fn new_disk() -> FakeDisk {
    let mut disk = FakeDisk::new();
    init(&mut disk, &identity(), &first_entry()).expect("a new disk is healthy");
    disk
}

/// A model of a log's content, with which the result of recovery is compared.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Content {
    pub(crate) hard_state: HardState,
    pub(crate) commit_index: u64,
    /// The encoded entries, starting at index 1.
    pub(crate) entries: Vec<Vec<u8>>,
}

impl Content {
    /// Returns the content of a freshly initialised log.
    pub(crate) fn new() -> Content {
        Content { hard_state: HardState::default(), commit_index: 1, entries: vec![first_entry()] }
    }

    /// The content after a save of `entries` from `first` on.
    pub(crate) fn after(
        &self,
        hard_state: HardState,
        commit_index: u64,
        first: u64,
        entries: &[Vec<u8>],
    ) -> Content {
        let mut after = Content { hard_state, commit_index, entries: self.entries.clone() };
        if !entries.is_empty() {
            after.entries.truncate(position(first));
            after.entries.extend_from_slice(entries);
        }
        after
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.entries.len() as u64
    }
}

pub(crate) fn term_of(entry: &[u8]) -> u64 {
    EntryHeader::decode(entry).expect("tests encode whole entries").term.0
}

pub(crate) fn position(index: u64) -> usize {
    usize::try_from(index - 1).expect("test logs are short")
}

/// Opens the log, and returns the store with the log's whole content. Asserts that the store's
/// different ways of reading entries agree.
pub(crate) fn open_with(disk: &FakeDisk, options: Options) -> Result<(Store, Content), OpenError> {
    let (mut store, recovered) = Store::open(disk.clone(), &identity(), options)?;
    assert_undamaged(&mut store);
    let mut bytes = Vec::new();
    store.read(Index(1), store.last_index(), &mut bytes).expect("what was recovered can be read");
    let mut entries = Vec::new();
    for meta in &recovered.entries {
        let (entry, rest) = bytes.split_at(meta.encoded_len());
        assert_eq!(EntryHeader::decode(entry).map(|header| header.meta(meta.index)), Ok(*meta));
        assert_eq!(store.entry(meta.index).expect("what was recovered can be read"), entry);
        entries.push(entry.to_vec());
        bytes = rest.to_vec();
    }
    assert!(bytes.is_empty());
    assert_eq!(store.log_bytes(), 16 + entries.iter().map(Vec::len).sum::<usize>() as u64);
    let content = Content {
        hard_state: recovered.hard_state,
        commit_index: recovered.commit_index.0,
        entries,
    };
    Ok((store, content))
}

pub(crate) fn open(disk: &FakeDisk) -> Result<(Store, Content), OpenError> {
    open_with(disk, SMALL)
}

/// Saves entries from `first` on, and takes the steps to the next segment if they need it.
pub(crate) fn save(
    store: &mut Store,
    hard_state: HardState,
    commit_index: u64,
    first: u64,
    entries: &[Vec<u8>],
) -> Result<SaveStatus, StoreError> {
    if start_save(store, hard_state, commit_index, first, entries)? == SaveStatus::Synced {
        return Ok(SaveStatus::Synced);
    }
    while store.segment_step()? {
        store.wait()?;
    }
    Ok(store.poll_saved()?.map_or(SaveStatus::Pending, |_| SaveStatus::Synced))
}

/// Stages entries from `first` on, and calls `Store::save`.
pub(crate) fn start_save(
    store: &mut Store,
    hard_state: HardState,
    commit_index: u64,
    first: u64,
    entries: &[Vec<u8>],
) -> Result<SaveStatus, StoreError> {
    let mut metas = Vec::new();
    for (index, entry) in (first..).zip(entries) {
        metas.push(
            EntryHeader::decode(entry).expect("tests encode whole entries").meta(Index(index)),
        );
        store.stage(Index(index), &[&entry[..]]);
    }
    store.save(&Save {
        id: SaveId(1),
        hard_state,
        commit_index: Index(commit_index),
        entries: metas,
    })
}

/// A store on a fake disk, together with the content that it is expected to have.
pub(crate) struct Log {
    pub(crate) disk: FakeDisk,
    pub(crate) store: Store,
    pub(crate) content: Content,
}

impl Log {
    pub(crate) fn new() -> Log {
        let disk = new_disk();
        let (store, content) = open(&disk).expect("a new log opens");
        Log { disk, store, content }
    }

    /// Creates the log of a cluster's only voter. No other node could refill this log, so a start
    /// fails if it has lost entries.
    pub(crate) fn of_sole_voter() -> Log {
        let mut log = Log::new();
        log.store.set_roster(Roster { is_sole_voter: true, bytes: Vec::new() });
        log.store.record_reach().expect("the disk is healthy");
        log
    }

    /// Saves entries from `first` on, asserts that they are synced, and updates the model.
    pub(crate) fn save(&mut self, hard_state: HardState, first: u64, entries: &[Vec<u8>]) {
        let commit_index = self.content.commit_index;
        let status = save(&mut self.store, hard_state, commit_index, first, entries)
            .expect("the disk is healthy");
        assert_eq!(status, SaveStatus::Synced);
        self.content = self.content.after(hard_state, commit_index, first, entries);
    }

    /// Saves one more entry of term 1.
    pub(crate) fn append(&mut self, payload: &[u8]) {
        self.save(vote(1, 1), self.content.last_index() + 1, &[entry(1, payload)]);
    }

    /// Appends until the log has begun its `count`-th segment.
    pub(crate) fn fill_segments(&mut self, count: usize) {
        while segments_in_use(&self.disk).len() < count {
            self.append(&[0xa5; 13_500]);
        }
    }

    /// Returns the location of the log's last batch.
    pub(crate) fn last_batch(&self) -> BatchSpan {
        batches(&self.disk).pop().expect("a log is never without a batch")
    }
}

/// The segment file of a batch, and the bytes that the batch takes in it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct BatchSpan {
    pub(crate) path: String,
    pub(crate) offset: u64,
    pub(crate) len: u64,
}

/// Returns the locations of all batches that `inspect` finds.
pub(crate) fn batches(disk: &FakeDisk) -> Vec<BatchSpan> {
    let mut found = Vec::new();
    let mut segment = String::new();
    data::inspect(&mut disk.clone(), &mut |record| match record {
        data::Record::Segment { name, .. } => segment = name.to_string(),
        data::Record::Batch { offset, header, .. } => {
            found.push(BatchSpan { path: segment.clone(), offset, len: header.batch_len() })
        }
        _ => {}
    })
    .expect("the directory can be listed");
    found
}

/// Destroys the trailer of the batch that has the byte at `offset`, so that no damage to that batch
/// can be rebuilt.
pub(crate) fn destroy_trailer(disk: &FakeDisk, path: &str, offset: u64) {
    let covers = |batch: &BatchSpan| batch.path == path && offset < batch.offset + batch.len;
    let batch = batches(disk).into_iter().find(covers).expect("a batch has that byte");
    // The last block has the checksums that end the trailer.
    let last_block = usize::try_from(batch.offset + batch.len - 1).expect("test logs are short");
    disk.rot(path, last_block, Rot::ZeroedBlock, 0);
}

/// Returns the paths of the segments that hold a batch.
pub(crate) fn segments_in_use(disk: &FakeDisk) -> Vec<String> {
    let mut segments: Vec<String> = batches(disk).into_iter().map(|batch| batch.path).collect();
    segments.dedup();
    segments
}

/// Returns the content and the path of every file.
pub(crate) fn contents(disk: &FakeDisk) -> Vec<(Option<Vec<u8>>, String)> {
    disk.files().into_iter().map(|path| (disk.content(&path), path)).collect()
}

/// Opens the log of a sole voter, which must fail without a change. Returns the damage.
#[track_caller]
pub(crate) fn refused(disk: &FakeDisk) -> String {
    let changes = disk.steps() - disk.syncs();
    match Store::open(disk.clone(), &identity(), SMALL) {
        Err(OpenError::Lost { damage, .. }) => {
            assert_eq!(disk.steps() - disk.syncs(), changes, "a damaged log was changed");
            damage
        }
        Err(error) => panic!("not found to be a loss: {error}"),
        Ok((_, recovered)) => panic!("opened, with {} entries", recovered.entries.len()),
    }
}
