//! A client that watches keys is told every change once, in order, by any node, whichever is
//! killed.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use clerk::{
    Change, ChangeKind, Clerk, ClerkError, KeyRecord, Options, Range, Update, WatchOptions,
};
use raft::Index;
use tests::wait::WAIT_MAX;
use tests::{Cluster, wait_until};
use wire::RejectedReason;

const KEYS: usize = 5;
const WRITES: usize = 400;

fn clerk(endpoints: &str) -> Clerk {
    Clerk::new(endpoints.split(','), Options::default().with_timeout(WAIT_MAX))
        .expect("valid endpoints")
}

fn watched(since: Option<u64>, with_state: bool) -> WatchOptions {
    WatchOptions::new(Range::prefix("watched/")).with_since(since.map(Index)).with_state(with_state)
}

/// Makes `writes` mixed writes to watched and other keys, and then puts the marker `watched/end`.
fn write(endpoints: &str, writes: usize) {
    let clerk = clerk(endpoints);
    for write in 0..writes {
        let key = format!("watched/{}", write % KEYS);
        match write % 7 {
            0 => assert!(matches!(clerk.delete(key), Ok(_) | Err(ClerkError::KeyNotFound))),
            1 | 2 => drop(clerk.put(key, write.to_string()).expect("a put")),
            3 => drop(clerk.put("other", "").expect("a put")),
            4 => clerk
                .transaction(|keys| {
                    for key in 0..KEYS {
                        keys.put(format!("watched/{key}"), "together");
                    }
                    Ok::<_, ClerkError>(())
                })
                .expect("a transaction"),
            _ => drop(clerk.append(key, "+").expect("an append")),
        }
    }
    clerk.put("watched/end", "").expect("a put");
}

/// The watched keys as a client knows them, with their versions.
#[derive(Default)]
struct View {
    keys: BTreeMap<Vec<u8>, (u64, Vec<u8>)>,
    position: Index,
}

impl View {
    fn take(&mut self, update: Update) {
        match update {
            Update::State { position, items, first, .. } => {
                if first {
                    self.keys.clear();
                }
                self.keys.extend(
                    items
                        .into_iter()
                        .map(|KeyRecord { key, version, value, .. }| (key, (version, value))),
                );
                self.position = position;
            }
            Update::Changes { position, changes } => {
                for change in changes {
                    self.change(change);
                }
                assert!(self.position <= position);
                self.position = position;
            }
        }
    }

    fn change(&mut self, change: Change) {
        assert!(self.position < change.position, "{change:?} after {}", self.position);
        let Change { kind, key, version, value, .. } = change;
        let known = self.keys.remove(&key);
        match (kind, known) {
            (ChangeKind::Delete, Some((before, _))) => assert_eq!(version, before),
            (ChangeKind::Put, before) => {
                assert!(
                    before.as_ref().is_none_or(|(before, _)| version == before + 1),
                    "a change is missing or was repeated"
                );
                self.keys.insert(key, (version, value));
            }
            (ChangeKind::Append, before) => {
                let (before, mut whole) = before.unwrap_or((version - 1, Vec::new()));
                assert_eq!(version, before + 1, "a change is missing or was repeated");
                whole.extend(value);
                self.keys.insert(key, (version, whole));
            }
            other => panic!("{other:?}"),
        }
    }

    fn is_at_end(&self) -> bool {
        self.keys.contains_key(&b"watched/end"[..])
    }

    fn check(&self, endpoints: &str) {
        let clerk = clerk(endpoints);
        let found = clerk
            .scan(Range::prefix("watched/"))
            .expect("a scan")
            .map(|item| item.expect("an item"));
        let found: BTreeMap<_, _> =
            found.map(|item| (item.key, (item.version, item.value))).collect();
        assert_eq!(self.keys, found);
    }
}

#[test]
fn every_change_is_seen_once_although_the_watched_node_is_killed() {
    let mut cluster = Cluster::start(3);
    let (leader, follower) = cluster.leader_and_follower();
    let other = 3 - leader - follower;
    let endpoints = cluster.endpoints();
    // The first endpoint is asked first.
    let from_follower = cluster.endpoints_of([follower, other, leader]);
    let from_other = cluster.endpoints_of([other, leader, follower]);
    let writer = thread::spawn(move || write(&endpoints, WRITES));
    let late = thread::spawn(move || {
        let clerk = clerk(&from_other);
        let mut view = View::default();
        let mut watch = clerk.watch(watched(None, true));
        while !view.is_at_end() {
            view.take(watch.next().expect("it never ends").expect("an update"));
        }
        view
    });
    let clerk = clerk(&from_follower);
    let mut view = View::default();
    let mut watch = clerk.watch(watched(Some(0), false));
    let mut is_killed = false;
    while !view.is_at_end() {
        view.take(watch.next().expect("it never ends").expect("an update"));
        if !is_killed && view.position > Index(WRITES as u64 / 3) {
            cluster.kill(follower);
            is_killed = true;
        }
    }
    assert!(is_killed);
    writer.join().expect("all writes are done");
    cluster.start_node(follower);
    view.check(&cluster.endpoints());
    late.join().expect("the other watch").check(&cluster.endpoints());
}

#[test]
fn a_watch_from_a_compacted_position_fails_or_restarts_with_the_full_state() {
    let mut cluster = Cluster::start_with_log(3, 1000);
    write(&cluster.endpoints(), 50);
    wait_until("all nodes have taken a snapshot", WAIT_MAX, || {
        let status = cluster.status();
        cluster.nodes.iter().all(|node| status.number(&node.name, "snapshot_index") > Some(20))
    });
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_healthy();

    let clerk = clerk(&cluster.endpoints());
    clerk.compact(Index(30)).expect("a compaction");
    cluster.wait_equal(); // any node may answer a watch, also one that has yet to compact
    match clerk.watch(watched(Some(9), false)).next() {
        Some(Err(ClerkError::PositionGone { oldest })) => assert!(Index(20) < oldest, "{oldest}"),
        other => panic!("{other:?}"),
    }
    match clerk.watch(watched(Some(1_000_000), false)).next() {
        Some(Err(ClerkError::Rejected { reason: RejectedReason::NoSuchPosition })) => {}
        other => panic!("{other:?}"),
    }
    let mut view = View::default();
    let mut watch = clerk.watch(watched(Some(9), true));
    view.take(watch.next().expect("it never ends").expect("the state"));
    assert!(view.is_at_end() && watch.position() == Some(view.position));
    view.check(&cluster.endpoints());

    // A change that comes while the client waits.
    assert_eq!(watch.next_within(Duration::ZERO).expect("no error"), None);
    let put = self::clerk(&cluster.endpoints()).put("watched/0", "new").expect("a put");
    let Some(Ok(Update::Changes { changes, .. })) = watch.next() else { panic!("no change") };
    assert_eq!(
        changes.iter().map(|change| (change.position, &change.value[..])).collect::<Vec<_>>(),
        [(put.position, &b"new"[..])]
    );
}

#[test]
fn a_watch_without_a_start_position_first_reports_the_current_log_position() {
    let cluster = Cluster::start(1);
    let writer = clerk(&cluster.endpoints());
    let before = writer.put("watched/1", "before").expect("a put").position;
    let clerk = clerk(&cluster.endpoints());
    let mut watch = clerk.watch(watched(None, false));
    assert_eq!(
        watch.next().expect("it never ends").expect("an update"),
        Update::Changes { position: before, changes: Vec::new() }
    );
    writer.put("other", "").expect("a put");
    let after = writer.delete("watched/1").expect("a delete").position;
    let change = Change {
        position: after,
        kind: ChangeKind::Delete,
        key: b"watched/1".to_vec(),
        version: 1,
        value: Vec::new(),
        user: None,
    };
    assert_eq!(
        watch.next().expect("it never ends").expect("an update"),
        Update::Changes { position: after, changes: vec![change] }
    );
}
