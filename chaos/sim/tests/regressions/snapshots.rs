//! Tests of snapshots between nodes: a transfer is interrupted or becomes obsolete, and a log grows
//! faster than it is compacted.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use raft::EntryId;
use sim::{Cluster, Conditions, Limits};
use wire::{BusyReason, Op, PeerFrame, Query, Reply, Request};

use crate::{SEED, is_append, lose_nothing};

const VALUE_LEN: usize = 200_000;
const CHUNK_LEN: u64 = 1 << 18;

/// An observer that records the snapshot messages between nodes, and can drop chunks.
#[derive(Default)]
struct Transfers {
    /// The snapshot and the offset of every request.
    fetches: RefCell<Vec<(EntryId, u64)>>,
    chunks: Cell<u64>,
    /// The offset from which on snapshot chunks are dropped, if any.
    lost_from: Cell<Option<u64>>,
}

impl Transfers {
    fn watch(cluster: &mut Cluster) -> Rc<Transfers> {
        let transfers = Rc::new(Transfers::default());
        let seen = Rc::clone(&transfers);
        cluster.lose(move |_, _, frame| match frame {
            PeerFrame::SnapshotFetch { last, offset, .. } => {
                seen.fetches.borrow_mut().push((*last, *offset));
                false
            }
            PeerFrame::SnapshotChunk { offset, .. } => {
                seen.chunks.set(seen.chunks.get() + 1);
                seen.lost_from.get().is_some_and(|from| from <= *offset)
            }
            _ => false,
        });
        transfers
    }

    fn offsets(&self) -> Vec<u64> {
        self.fetches.borrow().iter().map(|(_, offset)| *offset).collect()
    }
}

/// Returns a cluster of three nodes with short logs, and a node that needs a snapshot because it
/// was down during `values` writes.
fn with_one_behind(values: u8) -> (Cluster, usize) {
    let mut cluster = Cluster::new(
        SEED,
        3,
        Conditions::reliable(),
        Limits { max_log_bytes: Some(64 << 10), max_log_entries: None },
    );
    let behind = (cluster.one_leader() + 1) % 3;
    let clerk = cluster.clerk();
    cluster.crash(behind);
    for n in 0..values {
        cluster.done(clerk, Op::put(&[n], &vec![n; VALUE_LEN]).into());
    }
    cluster.run_for_ms(300);
    let leader = cluster.one_leader();
    assert!(cluster.status(leader).first_log_index.0 > 5, "nothing was compacted");
    (cluster, behind)
}

fn is_installed(cluster: &mut Cluster) -> bool {
    cluster.report().installs > 0
}

#[test]
fn an_interrupted_snapshot_transfer_resumes_at_its_offset() {
    let (mut cluster, behind) = with_one_behind(8);
    let transfers = Transfers::watch(&mut cluster);
    transfers.lost_from.set(Some(3 * CHUNK_LEN));
    cluster.start(behind);
    cluster.run_for_ms(3_000);
    assert_eq!(
        (cluster.report().installs, transfers.offsets().last()),
        (0, Some(&(3 * CHUNK_LEN)))
    );
    transfers.lost_from.set(None);
    cluster.agree(b"x", 3);
    let offsets = transfers.offsets();
    assert!(
        offsets.is_sorted() && cluster.report().installs == 1,
        "it has started again: {offsets:?}"
    );
}

#[test]
fn a_snapshot_transfer_completes_although_the_leader_takes_newer_snapshots_meanwhile() {
    assert!(
        (0..16).any(|step| is_completed_beside_a_newer_snapshot(40 * step)),
        "nothing newer was offered"
    );
}

/// Starts a follower `delay_ms` after a large write, and checks that it installs the first snapshot
/// that it fetches. Returns whether the leader has had a newer snapshot during the transfer.
fn is_completed_beside_a_newer_snapshot(delay_ms: u64) -> bool {
    let (mut cluster, behind) = with_one_behind(40);
    let transfers = Transfers::watch(&mut cluster);
    let leader = cluster.one_leader();
    // A snapshot takes 32 ticks and its transfer 16. So the leader's next one must be under way, to
    // be complete during the transfer.
    cluster.run_for_ms(1_000);
    cluster.write(leader, &Op::put(b"busy", &[1; 70_000]));
    cluster.run_for_ms(delay_ms);
    cluster.start(behind);
    let mut writes = 0;
    while !cluster.run_until(10, is_installed) {
        writes += 1;
        assert!(writes < 300, "{writes} snapshots of its leader, and it has none");
        // More than the log may hold: the leader takes a snapshot for each of them.
        cluster.write(leader, &Op::put(b"busy", &[1; 70_000]));
    }
    let (first, _) = transfers.fetches.borrow()[0];
    let was_newer = first.index < cluster.status(leader).snapshot_index;
    assert_eq!(cluster.status(behind).snapshot_index, first.index);
    was_newer
}

#[test]
fn a_leader_refuses_writes_while_four_times_the_limit_of_its_log_is_uncommitted() {
    let (mut cluster, _) = with_one_behind(8);
    let leader = cluster.one_leader();
    cluster.lose(|_, _, frame| is_append(frame));
    let write = |cluster: &mut Cluster| cluster.write(leader, &Op::put(b"k", &[1; 20_000]));
    let writes = [(); 15].map(|()| write(&mut cluster));
    // Four times 64 KiB are 13 of these, and one goes beyond.
    assert_eq!(
        (cluster.reply(writes[13]), cluster.reply(writes[14])),
        (None, Some(&Reply::Busy { reason: BusyReason::Log }))
    );
    lose_nothing(&mut cluster);
    assert!(
        cluster.run_until(10_000, |cluster| cluster.status(leader).log_bytes <= 64 << 10),
        "it is not compacted"
    );
    let write = write(&mut cluster);
    assert!(
        cluster.run_until(1_000, |cluster| matches!(cluster.reply(write), Some(Reply::Written(_))))
    );
}

#[test]
fn a_follower_delays_linearizable_reads_until_it_has_installed_the_snapshot_it_needs() {
    let (mut cluster, behind) = with_one_behind(8);
    let transfers = Transfers::watch(&mut cluster);
    transfers.lost_from.set(Some(0));
    cluster.start(behind);
    assert!(cluster.run_until(1_000, |cluster| cluster.status(behind).leader.is_some()));
    cluster.run_for_ms(1_000);
    let stale_age_ms = |cluster: &mut Cluster| {
        let read = cluster.request(behind, Request::Read(Query::get_stale(b"k")));
        match cluster.reply(read) {
            Some(Reply::Records { age_ms, .. }) => *age_ms,
            other => panic!("{other:?}"),
        }
    };
    let read = cluster.request(behind, Request::Read(Query::get([7])));
    cluster.run_for_ms(100);
    assert_eq!(cluster.reply(read), None);
    assert_eq!(stale_age_ms(&mut cluster), None, "it was not up to date since its start");
    transfers.lost_from.set(None);
    cluster.agree(b"x", 3);
    assert!(matches!(
        cluster.reply(read),
        Some(Reply::Records { records, .. }) if records[0].value == [7; VALUE_LEN]
    ));
    assert!(stale_age_ms(&mut cluster).is_some_and(|ms| ms <= 50));
}

/// A follower with a full disk restarts its snapshot transfer again and again. The leader must not
/// take another snapshot because of that.
#[test]
#[ignore = "full tier"]
fn a_follower_with_a_full_disk_does_not_make_its_leader_take_snapshots() {
    let (mut cluster, behind) = with_one_behind(8);
    let leader = cluster.one_leader();
    let transfers = Transfers::watch(&mut cluster);
    cluster.fill_disk(behind);
    cluster.start(behind);
    let before = cluster.status(leader).snapshot_index;
    for _ in 0..60 {
        cluster.write(leader, &Op::put(b"little", b"v"));
        cluster.run_for_ms(1_000);
    }
    assert!(
        transfers.offsets().iter().filter(|offset| **offset == 0).count() > 10,
        "it has hardly tried"
    );
    assert_eq!(cluster.status(leader).snapshot_index, before);
    cluster.free_disk(behind);
    cluster.agree(b"x", 3);
}
