//! Tests of how recovery combines snapshots and batches with valid checksums to a log.

use fastrand::Rng;
use raft::{ClusterId, DiskId, EntryHeader, EntryKind, NodeId, Term};

use super::reader::{corrupt, to_usize};
use super::*;
use crate::error::Damage;
use crate::limits::BLOCK_LEN;
use crate::log::batch::{self, BatchKind};
use crate::log::trailer;
use crate::{
    FakeDisk, Identity, Inconsistency, Options, Salt, SegmentHeader, SnapshotEncoder, SnapshotMeta,
    Store, snapshot_path,
};

const CLUSTER: ClusterId = ClusterId(9);

fn identity() -> Identity {
    Identity {
        cluster_id: CLUSTER,
        node: NodeId(1),
        name: "n1".into(),
        disk_id: DiskId(1),
        members: Vec::new(),
        origin: None,
    }
}

fn entry(term: u64, payload: &[u8]) -> Vec<u8> {
    let payload_len = u32::try_from(payload.len()).expect("short");
    [
        &EntryHeader {
            term: Term(term),
            time_ms: 0,
            wall_ms: 0,
            payload_len,
            kind: EntryKind::Command,
        }
        .encode()[..],
        payload,
    ]
    .concat()
}

type Batch = (BatchFields, Vec<Vec<u8>>);

/// Encodes a segment with these batches, and returns it with the offset at which they end.
fn segment(header: &SegmentHeader, batches: &[Batch]) -> (Vec<u8>, u64) {
    let mut segment = header.encode().to_vec();
    for (fields, entries) in batches {
        let count = u32::try_from(entries.len()).expect("few");
        let entries = entries.concat();
        let location = header.location(segment.len() as u64);
        let (batch, padding) = batch::header_and_padding(&location, fields, count, &entries);
        let start = segment.len() - segment.len() % BLOCK_LEN;
        segment.extend_from_slice(&[&batch, &entries[..], padding].concat());
        let covered = &segment[start..segment.len() - padding.len() + padding.len() % 8];
        segment.extend(trailer::encode(header, start as u64, &[covered]));
    }
    let end = segment.len() as u64;
    segment.extend_from_slice(header.salt.end_mark(header.size - end));
    // unoptimised, `resize` writes byte by byte
    segment.extend_from_slice(&vec![0; to_usize(header.size) - segment.len()]);
    (segment, end)
}

/// Returns a disk with these segments, numbered from `first`, and a snapshot. It is that of a sole
/// voter, so a loss of entries is an error.
fn disk_with(first: u64, segments: &[Vec<Batch>], snapshot: Option<EntryId>) -> FakeDisk {
    let mut disk = FakeDisk::new();
    crate::init_empty(&mut disk, &identity()).expect("it is healthy");
    disk.delete(&SegmentName::FIRST.path());
    let mut promised = Promised::read(&mut disk, &identity()).expect("it is new");
    for (name, batches) in (first..).map(SegmentName).zip(segments) {
        let header = SegmentHeader::shortest(CLUSTER, name, Salt::new(7));
        let (bytes, end) = segment(&header, batches);
        disk.set_content(&name.path(), &bytes);
        promised.segment = header;
        promised.offset = end;
    }
    // Later than any snapshot of these tests.
    promised.last = id(99, 9);
    promised.hard_state.term = Term(9);
    promised.roster.is_sole_voter = true;
    promised.write(&mut disk, &identity()).expect("it is healthy");
    if let Some(last) = snapshot {
        let mut bytes = Vec::new();
        SnapshotEncoder::new(CLUSTER, SnapshotMeta { last, time_ms: 77 }).finish(&mut bytes);
        disk.set_content(&snapshot_path(last), &bytes);
    }
    disk
}

/// Opens a log with these batches in its first segment.
fn open_log(batches: &[Batch]) -> Result<Recovered, OpenError> {
    survey_and_recover(&mut disk_with(1, &[batches.to_vec()], None))
        .map(|recovery| recovery.recovered)
}

/// Opens a log whose first two segments were deleted, with a snapshot.
fn open_rest(segments: &[Vec<Batch>], snapshot: Option<EntryId>) -> Result<Recovered, OpenError> {
    let identity = identity();
    let mut disk = disk_with(3, segments, snapshot);
    let verified = verify(&mut disk, &identity);
    let opened = Store::open(disk, &identity, Options::default()).map(|(store, recovered)| {
        assert_eq!(
            (store.first_index(), store.last_index()),
            (recovered.base.index.next(), last_of(&recovered))
        );
        recovered
    });
    match (verified, &opened) {
        (Ok(verified), Ok(opened)) => assert_eq!(&verified, opened),
        (Err(verified), Err(opened)) => assert_eq!(verified.to_string(), opened.to_string()),
        (verified, opened) => panic!("{verified:?} and {opened:?}"),
    }
    opened
}

fn last_of(recovered: &Recovered) -> Index {
    recovered.entries.last().map_or(recovered.base.index, |entry| entry.index)
}

fn id(index: u64, term: u64) -> EntryId {
    EntryId { index: Index(index), term: Term(term) }
}

/// A batch with entries of these terms, from `first_index` on, written in term 9.
fn of_terms(first_index: u64, terms: &[u64]) -> Batch {
    (
        fields(first_index, *terms.last().expect("there is one"), 9),
        terms.iter().map(|term| entry(*term, b"x")).collect(),
    )
}

/// Returns a seal, which is a batch without entries. It follows an entry of `last_entry_term`.
fn seal(first_index: u64, last_entry_term: u64) -> Batch {
    (fields(first_index, last_entry_term, 9), Vec::new())
}

fn base(base: EntryId) -> Batch {
    (BatchFields { kind: BatchKind::Base, ..fields(base.index.0 + 1, base.term.0, 9) }, Vec::new())
}

/// Returns the base of the log, and the terms of its entries.
fn shape(recovered: &Recovered) -> (EntryId, Vec<u64>) {
    (recovered.base, recovered.entries.iter().map(|entry| entry.term.0).collect())
}

fn fields(first_index: u64, last_entry_term: u64, term: u64) -> BatchFields {
    let hard_state = HardState { term: Term(term), voted_for: None };
    BatchFields {
        kind: BatchKind::Entries,
        first_index: Index(first_index),
        last_entry_term: Term(last_entry_term),
        hard_state,
        commit_index: Index(0),
    }
}

fn survey_and_recover(disk: &mut dyn Disk) -> Result<Recovery, OpenError> {
    recover(disk, &identity(), 1 << 16, 0, &mut ())
}

/// Returns the description of the damage for which opening a log has failed.
#[track_caller]
fn damage(opened: Result<Recovered, OpenError>) -> String {
    match opened {
        Err(OpenError::Lost { damage, .. }) => damage,
        other => panic!("{other:?}"),
    }
}

/// Checks that the log is refused because of its last batch, and returns what is wrong with that.
#[track_caller]
fn inconsistency(batches: &[Batch]) -> Inconsistency {
    use Inconsistency::{Entries, EntryTermAhead, EntryTermFell, Gap, TermFell};
    let found = damage(open_log(batches));
    let offset = ((batches.len() - 1) * 2 * BLOCK_LEN).max(64);
    let message = |what| corrupt(SegmentName::FIRST, offset as u64, Damage::Inconsistency(what));
    [Entries, EntryTermAhead, EntryTermFell, Gap, TermFell]
        .into_iter()
        .find(|what| message(*what).to_string() == found)
        .expect(&found)
}

#[test]
fn inconsistent_batches_with_valid_checksums_are_refused() {
    let first = (fields(1, 2, 5), vec![entry(1, b"a"), entry(2, b"b")]);
    assert_eq!(open_log(std::slice::from_ref(&first)).expect("it makes sense").entries.len(), 2);
    let inconsistency = |second: Batch| inconsistency(&[first.clone(), second]);
    assert_eq!(inconsistency((fields(4, 5, 5), vec![entry(5, b"")])), Inconsistency::Gap);
    assert_eq!(inconsistency((fields(0, 5, 5), vec![entry(5, b"")])), Inconsistency::Gap);
    assert_eq!(inconsistency((fields(3, 4, 4), vec![entry(4, b"")])), Inconsistency::TermFell);
    assert_eq!(
        inconsistency((fields(3, 6, 5), vec![entry(6, b"")])),
        Inconsistency::EntryTermAhead
    );
    assert_eq!(inconsistency((fields(3, 1, 5), vec![entry(1, b"")])), Inconsistency::EntryTermFell);
    assert_eq!(
        inconsistency((fields(3, 3, 5), vec![entry(4, b""), entry(3, b"")])),
        Inconsistency::EntryTermFell
    );
    assert_eq!(
        inconsistency((fields(3, 3, 5), vec![entry(4, b"")])),
        Inconsistency::Entries,
        "another last term than it says"
    );
    assert_eq!(
        inconsistency((fields(3, 3, 5), vec![])),
        Inconsistency::Entries,
        "a seal that tells another last term"
    );
    assert_eq!(
        inconsistency((fields(3, 3, 5), vec![vec![7; 40]])),
        Inconsistency::Entries,
        "bytes that are no entry"
    );
}

#[test]
fn a_log_must_start_with_its_first_entry() {
    assert_eq!(inconsistency(&[(fields(2, 1, 1), vec![entry(1, b"")])]), Inconsistency::Gap);
}

#[test]
fn a_saved_commit_index_beyond_the_log_is_lowered_to_the_last_entry() {
    let hint = BatchFields { commit_index: Index(1 << 50), ..fields(1, 1, 1) };
    assert_eq!(
        open_log(&[(hint, vec![entry(1, b"")])]).expect("a hint is only a hint").commit_index,
        Index(1)
    );
}

#[test]
fn any_fields_with_valid_checksums_are_opened_or_refused_without_a_panic() {
    let mut rng = Rng::with_seed(7);
    let number = |rng: &mut Rng| match rng.u8(..6) {
        0 => rng.u64(..),
        1 => u64::MAX - rng.u64(..3),
        2 => (1 << 56) - rng.u64(..3),
        _ => rng.u64(..4),
    };
    let mut opened = 0;
    let mut refused = 0;
    for _ in 0..4000 {
        let batches: Vec<_> = (0..rng.usize(1..4))
            .map(|_| {
                let voted_for = rng.bool().then(|| NodeId(rng.u64(1..3)));
                let fields = BatchFields {
                    kind: if rng.u8(..8) == 0 { BatchKind::Base } else { BatchKind::Entries },
                    first_index: Index(number(&mut rng)),
                    last_entry_term: Term(number(&mut rng)),
                    hard_state: HardState { term: Term(number(&mut rng)), voted_for },
                    commit_index: Index(number(&mut rng)),
                };
                let entries = (0..rng.u8(..3)).map(|_| entry(number(&mut rng), &[1; 9])).collect();
                (fields, entries)
            })
            .collect();
        match open_log(&batches) {
            Ok(_) => opened += 1,
            Err(OpenError::Lost { .. }) => refused += 1,
            Err(error) => panic!("{error}"),
        }
    }
    assert!(0 < opened && 2000 < refused, "{opened} opened, {refused} refused");
}

#[test]
fn a_log_restarted_after_a_snapshot_refuses_batches_from_before_that_snapshot() {
    let old = of_terms(1, &[1, 2, 3]);
    let opened = survey_and_recover(&mut disk_with(
        1,
        &[vec![old.clone(), base(id(7, 5)), of_terms(8, &[5, 6])]],
        Some(id(7, 5)),
    ));
    assert_eq!(shape(&opened.expect("it makes sense").recovered), (id(7, 5), vec![5, 6]));
    assert_eq!(
        inconsistency(&[old.clone(), base(id(7, 5)), of_terms(7, &[5])]),
        Inconsistency::Gap,
        "at the base"
    );
    assert_eq!(
        inconsistency(&[old.clone(), base(id(7, 5)), of_terms(9, &[5])]),
        Inconsistency::Gap
    );
    assert_eq!(
        inconsistency(&[old.clone(), base(id(7, 5)), of_terms(8, &[4])]),
        Inconsistency::EntryTermFell
    );
    assert_eq!(
        inconsistency(&[old.clone(), base(id(7, 5)), base(id(6, 5))]),
        Inconsistency::Gap,
        "the base does not go down"
    );
    assert_eq!(inconsistency(&[old.clone(), base(id(7, 10))]), Inconsistency::EntryTermAhead);
    let mut at_zero = base(id(7, 5));
    at_zero.0.first_index = Index(0);
    assert_eq!(inconsistency(&[old, at_zero]), Inconsistency::Gap);
}

#[test]
fn a_base_batch_without_its_snapshot_is_reported_as_missing_entries() {
    let opened = open_log(&[of_terms(1, &[1, 2, 3]), base(id(7, 5)), of_terms(8, &[5])]);
    let hole = Damage::Hole { first: Index(8), snapshot: None };
    assert!(damage(opened).ends_with(&hole.to_string()));
}

#[test]
fn a_log_that_begins_right_after_the_snapshot_is_recovered_with_all_its_entries() {
    let opened = open_rest(&[vec![of_terms(11, &[4, 5])]], Some(id(10, 3))).expect("it fits");
    assert_eq!((shape(&opened), opened.commit_index), ((id(10, 3), vec![4, 5]), Index(10)));
    // A batch without entries tells it, with no entry after it.
    let opened = open_rest(&[vec![seal(11, 3)]], Some(id(10, 3))).expect("it fits");
    assert_eq!((shape(&opened), opened.last_time_ms), ((id(10, 3), vec![]), 77));
    let opened = open_rest(&[vec![base(id(10, 3))], vec![of_terms(11, &[7])]], Some(id(10, 3)))
        .expect("it fits");
    assert_eq!(shape(&opened), (id(10, 3), vec![7]));
}

#[test]
fn recovery_drops_the_first_entry_of_a_compacted_log_if_the_term_before_it_is_unknown() {
    let opened =
        open_rest(&[vec![of_terms(7, &[2, 3, 3, 3, 4])]], Some(id(10, 3))).expect("it fits");
    assert_eq!(shape(&opened), (id(7, 2), vec![3, 3, 3, 4]));
    // The first entry is the snapshot's last, or the log ends there.
    assert_eq!(
        shape(&open_rest(&[vec![of_terms(10, &[3, 4])]], Some(id(10, 3))).expect("it fits")),
        (id(10, 3), vec![4])
    );
    assert_eq!(
        shape(&open_rest(&[vec![of_terms(9, &[3, 3])]], Some(id(10, 3))).expect("it fits")),
        (id(9, 3), vec![3])
    );
    // A batch without entries tells the term before it, so all entries are kept.
    assert_eq!(
        shape(
            &open_rest(&[vec![seal(8, 2), of_terms(8, &[3, 3, 3])]], Some(id(10, 3)))
                .expect("it fits")
        ),
        (id(7, 2), vec![3, 3, 3])
    );
}

#[test]
fn a_batch_that_starts_before_a_compacted_log_replaces_all_its_entries() {
    // Entries 20 and 21 are the first that remain. They were replaced from 9 on, and the ones
    // before them were deleted.
    let rest = [vec![of_terms(20, &[5, 5])], vec![of_terms(9, &[6, 6, 7])]];
    assert_eq!(
        shape(&open_rest(&rest, Some(id(8, 3))).expect("it fits")),
        (id(8, 3), vec![6, 6, 7])
    );
    assert_eq!(shape(&open_rest(&rest, Some(id(10, 6))).expect("it fits")), (id(9, 6), vec![6, 7]));
    // There may be a seal before them.
    let sealed = [vec![seal(20, 4), of_terms(20, &[5])], vec![of_terms(9, &[6])]];
    assert_eq!(shape(&open_rest(&sealed, Some(id(8, 3))).expect("it fits")), (id(8, 3), vec![6]));
}

#[test]
fn recovery_refuses_a_gap_between_the_snapshot_and_the_first_log_entry() {
    for rest in [of_terms(12, &[4]), seal(12, 4), base(id(11, 4))] {
        assert_eq!(
            damage(open_rest(&[vec![rest]], Some(id(10, 3)))),
            "log/0000000000000003.seg: the log begins at i12, and the newest snapshot ends with \
             i10/t3; what was before is missing"
        );
    }
    assert!(open_rest(&[vec![of_terms(5, &[4])]], None).is_err());
}

#[test]
fn a_snapshot_that_does_not_end_in_the_log_replaces_the_log() {
    let hard_state = |term, voted_for: Option<u64>| HardState {
        term: Term(term),
        voted_for: voted_for.map(NodeId),
    };
    let with_vote = |mut batch: Batch, term| {
        batch.0.hard_state = hard_state(term, Some(2));
        batch
    };
    let cases = [
        (
            "the log ends before it",
            with_vote(of_terms(7, &[2, 3]), 9),
            id(10, 3),
            hard_state(9, Some(2)),
        ),
        (
            "another entry stands there",
            with_vote(of_terms(7, &[2, 2, 2, 2, 2]), 9),
            id(10, 3),
            hard_state(9, Some(2)),
        ),
        (
            "it is of a later term, so the vote is over",
            with_vote(of_terms(7, &[2, 3]), 4),
            id(10, 5),
            hard_state(5, None),
        ),
        (
            "it is of this term",
            with_vote(of_terms(7, &[2, 3]), 5),
            id(10, 5),
            hard_state(5, Some(2)),
        ),
        (
            "the entry before the log is another",
            with_vote(seal(11, 2), 9),
            id(10, 3),
            hard_state(9, Some(2)),
        ),
    ];
    for (what, batch, last, expected) in cases {
        let opened = open_rest(&[vec![batch]], Some(last)).expect(what);
        assert_eq!((shape(&opened), opened.hard_state), ((last, vec![]), expected), "{what}");
        assert_eq!((opened.commit_index, opened.last_time_ms), (last.index, 77), "{what}");
    }
}

#[test]
fn a_log_whose_last_used_segment_is_missing_is_refused() {
    let opened = open_rest(&[], Some(id(10, 3)));
    assert_eq!(damage(opened), "log/0000000000000001.seg: the file is missing");
}
