//! Tests that a node's memory and work stay bounded while its disk or its clients are slow.
//! Requests beyond the limits are refused, and accepted ones are not lost.

mod common;

use common::TICK_US;
use data::limits::BATCH_BODY_LEN_MAX;
use data::{FakeDisk, Options};
use node::limits::{
    LOG_ENTRIES_DEFAULT, PROPOSED_BYTES_MAX, TURN_WORK_MAX, UNSAVED_BYTES_MAX, WAITING_BYTES_MAX,
};
use node::work::CHANGE_WORK;
use node::{Bounds, ClientId, MaxLogBytes, Node, NodeConfig, Outbox, Stored};
use raft::{Index, Message, NodeId};
use wire::limits::{FRAME_BODY_LEN_MAX, KEY_LEN_MAX};
use wire::{
    BusyReason, LeaseId, LeaseOp, LockOp, NewLease, Op, OwnedOp, PeerFrame, Query, RangeRead,
    Reply, Request, SessionId, Step, Txn, TxnBuilder, Write, WriteId,
};

const LONG_VALUE_LEN: usize = 1 << 20;

/// An outbox that collects the node's replies.
struct Replies {
    /// The replies, each with the id of its request.
    sent: Vec<(u64, Reply)>,
    /// The free capacity of each client's output buffer, which limits the reply to a read.
    capacity: usize,
}

impl Default for Replies {
    fn default() -> Replies {
        Replies { sent: Vec::new(), capacity: usize::MAX }
    }
}

impl Outbox for Replies {
    fn send(&mut self, _: NodeId, _: &Message, _: &[u8]) {}

    fn send_auxiliary(&mut self, _: NodeId, _: &PeerFrame<'_>) {}

    fn flush(&mut self) {}

    fn free_capacity(&mut self, _: ClientId) -> usize {
        self.capacity
    }

    fn reply(&mut self, _: ClientId, request_id: u64, reply: &Reply) {
        self.sent.push((request_id, reply.clone()));
    }
}

/// The leader of a cluster of one.
struct SingleNode {
    node: Node,
    now_us: u64,
    replies: Replies,
}

impl SingleNode {
    fn new(disk: &FakeDisk) -> SingleNode {
        SingleNode::with(disk, |_| {})
    }

    fn with(disk: &FakeDisk, configure: impl FnOnce(&mut NodeConfig)) -> SingleNode {
        let mut config = common::init(disk);
        let stored =
            Stored::open(disk.clone(), &config.identity, Options::default(), config.level_max)
                .expect("an intact disk");
        configure(&mut config);
        let node = Node::new(config, stored, 0).expect("a recovered log can be read");
        let mut single = SingleNode { node, now_us: 0, replies: Replies::default() };
        for number in 0.. {
            single.now_us += TICK_US;
            single.node.tick(1, single.now_us);
            single.drive();
            single.put(number, b"");
            single.drive();
            if single.replies.sent.drain(..).any(|(_, reply)| matches!(reply, Reply::Written(_))) {
                return single;
            }
            assert!(number < 100, "a single node does not serve after 100 ticks");
        }
        unreachable!()
    }

    /// Sends a put of the key `k{number}`, in a session of its own.
    fn put(&mut self, number: u64, value: &[u8]) {
        self.write(number, &Op::put(format!("k{number}").as_bytes(), value));
    }

    fn write(&mut self, number: u64, op: &Op<'_>) {
        let write_id = WriteId {
            session: SessionId(number.into()),
            birth_index: Index(1),
            seq: 1,
            first_unanswered: 1,
        };
        let mut command = Vec::new();
        wire::encode_write(&write_id, op, &mut command);
        self.node.request(ClientId(1), number, Request::Write { command: &command }, self.now_us);
    }

    fn ask(&mut self, client: u64, number: u64, request: Request<'_>) {
        self.node.request(ClientId(client), number, request, self.now_us);
    }

    /// Drives the node; returns the numbers of the answered requests.
    fn answered(&mut self) -> Vec<u64> {
        self.drive();
        self.replies.sent.drain(..).map(|(number, _)| number).collect()
    }

    fn drive(&mut self) {
        self.turn();
        while self.node.next_turn_us() == Some(0) {
            self.turn();
        }
    }

    /// Runs one turn of the node's event loop, and returns the work that it did.
    fn turn(&mut self) -> usize {
        let before = self.node.work_done();
        self.node.poll_disk().expect("a disk without faults");
        self.node.drive(&mut self.replies).expect("a disk without faults");
        while self.node.has_work() && !self.node.state().is_partial() {
            self.node.drive(&mut self.replies).expect("a disk without faults");
        }
        self.node.end_turn(0, self.now_us);
        self.node.maintain().expect("a disk without faults");
        self.node.work_done() - before
    }
}

/// Checks that the largest save, which is the limit of unsaved bytes plus one append, fits in a
/// batch.
const _: () = assert!(
    UNSAVED_BYTES_MAX + FRAME_BODY_LEN_MAX < BATCH_BODY_LEN_MAX as usize,
    "the longest save fits in a batch"
);

#[test]
fn a_node_that_stops_during_the_sync_of_its_vote_also_saves_its_first_entry_as_leader() {
    let disk = FakeDisk::new();
    let config = common::init(&disk);
    let stored = Stored::open(disk.clone(), &config.identity, Options::default(), config.level_max);
    let mut node = Node::new(config, stored.unwrap(), 0).unwrap();
    disk.hold_requests(true);
    while !node.raft().has_unsaved_vote() {
        node.tick(1, 0);
    }
    node.drive(&mut Replies::default()).unwrap();
    node.seal().unwrap();
    let log = node.raft().log();
    assert_eq!((log.last().term, log.stable_index()), (node.raft().term(), log.last_index()));
}

#[test]
fn writes_during_a_slow_sync_are_queued_up_to_a_limit_and_others_get_busy() {
    let disk = FakeDisk::new();
    let mut node = SingleNode::new(&disk);
    let value = vec![b'v'; LONG_VALUE_LEN];
    disk.hold_requests(true);
    node.put(1000, &value);
    node.drive();
    assert!(disk.is_held(), "a save is under way");
    let offered = (WAITING_BYTES_MAX / LONG_VALUE_LEN) as u64 + 9;
    for number in 1001..1001 + offered {
        node.put(number, &value);
        node.drive();
    }
    let busy = Reply::Busy { reason: BusyReason::Waiting };
    let refused: Vec<u64> = node
        .replies
        .sent
        .drain(..)
        .map(|(number, reply)| if reply == busy { number } else { panic!("{reply:?}") })
        .collect();
    assert_eq!(refused.len(), 10);
    assert!(node.node.raft().uncommitted_bytes() < PROPOSED_BYTES_MAX + value.len());

    disk.hold_requests(false);
    disk.finish_request();
    node.drive();
    let mut done: Vec<u64> = node
        .replies
        .sent
        .drain(..)
        .map(
            |(number, reply)| {
                if let Reply::Written(_) = reply { number } else { panic!("{reply:?}") }
            },
        )
        .collect();
    done.extend(&refused);
    done.sort_unstable();
    assert!(done.into_iter().eq(1000..1001 + offered), "each has its answer");
    for number in 1000..1001 + offered {
        assert_eq!(
            node.node.state().get(format!("k{number}").as_bytes()).is_some(),
            !refused.contains(&number),
            "{number}"
        );
    }
}

#[test]
fn writes_that_are_not_applied_yet_count_towards_the_memory_for_keys_and_values() {
    let disk = FakeDisk::new();
    let mut node = SingleNode::with(&disk, |config| config.max_data_bytes = Some(1 << 20));
    let value = vec![b'v'; 256 << 10];
    disk.hold_requests(true);
    for number in 1000..1008 {
        node.put(number, &value);
    }
    node.drive();
    let full = Reply::Busy { reason: BusyReason::Full };
    assert_eq!(
        std::mem::take(&mut node.replies.sent),
        (1003..1008).map(|number| (number, full.clone())).collect::<Vec<_>>()
    );
    disk.hold_requests(false);
    disk.finish_request();
    assert_eq!(node.answered(), [1000, 1001, 1002]);
    node.put(1008, &value);
    assert_eq!(std::mem::take(&mut node.replies.sent), []);
    node.drive();
    assert_eq!(std::mem::take(&mut node.replies.sent), [(1008, full)]);
    assert!(node.node.status().data_bytes <= 1 << 20);
}

#[test]
fn each_key_of_a_transaction_that_is_not_applied_yet_counts_towards_the_memory() {
    let disk = FakeDisk::new();
    let mut node = SingleNode::with(&disk, |config| config.max_data_bytes = Some(300_000));
    disk.hold_requests(true);
    // The entry of a transaction is short, but its keys take about 200 kB of memory.
    for number in [1000, 1001] {
        let mut transaction = TxnBuilder::default();
        for key in 0..1000 {
            transaction.write(format!("{number}/{key}").as_bytes(), Write::put(b""));
        }
        node.write(number, &transaction.build().borrow().unwrap());
    }
    node.drive();
    assert_eq!(node.replies.sent, [(1001, Reply::Busy { reason: BusyReason::Full })]);
}

#[test]
fn a_node_at_its_memory_limit_accepts_only_writes_that_store_nothing() {
    let mut node = SingleNode::with(&FakeDisk::new(), |config| config.max_data_bytes = Some(9_000));
    // Any write of this key would exceed the limit, if it counted.
    let key = &[b'k'; 10_000];
    for (number, (write, is_accepted)) in
        (1000..).step_by(2).zip([(Write::Delete, true), (Write::put(b""), false)])
    {
        let mut transaction = TxnBuilder::default();
        transaction.write(key, write);
        node.write(number, &Op::Key { key, only_if: None, write });
        node.write(number + 1, &transaction.build().borrow().unwrap());
        node.drive();
        assert_eq!(node.replies.sent.len(), 2);
        for (_, reply) in node.replies.sent.drain(..) {
            match reply {
                Reply::Written(_) => assert!(is_accepted, "{write:?}"),
                Reply::Busy { reason: BusyReason::Full } => assert!(!is_accepted, "{write:?}"),
                other => panic!("{other:?}"),
            }
        }
    }
}

const FULL_BYTES: u64 = 1 << 20;
const HOUR: NewLease = NewLease::Ttl { ttl_ms: 3_600_000 };

impl SingleNode {
    /// Starts a node, and fills its memory with the keys `job/0`, `job/1` and so on, whose values
    /// have 1,000 bytes. It also has the counter `done`, and the key `alive` with a TTL.
    fn full() -> SingleNode {
        let mut node =
            SingleNode::with(&FakeDisk::new(), |config| config.max_data_bytes = Some(FULL_BYTES));
        assert!(node.accepts(Op::put(b"done", b"9")));
        assert!(node.accepts(Op::put_leased(b"alive", b"yes", HOUR)));
        for (prefix, value) in [("job", &[0; 1000][..]), ("crumb", b"")] {
            let mut number = 0;
            while node.accepts(Op::put(format!("{prefix}/{number}").as_bytes(), value)) {
                number += 1;
            }
        }
        node
    }

    /// Runs a write, and returns false if it is refused because the memory is full.
    fn accepts(&mut self, op: impl Into<OwnedOp>) -> bool {
        let number = 1000 + self.node.state().last_applied().index.0;
        self.write(number, &op.into().borrow().expect("a valid write"));
        self.drive();
        match self.replies.sent.pop().expect("a reply").1 {
            Reply::Written(_) => true,
            Reply::Busy { reason: BusyReason::Full } => false,
            other => panic!("{other:?}"),
        }
    }
}

/// Returns a transaction that takes the steps `deletes`, and stores `len` bytes under `key`.
fn exchange(deletes: &[Step<'_>], key: &str, len: usize) -> OwnedOp {
    let value = vec![0; len];
    let put = Step::Write { key: key.as_bytes(), write: Write::put(&value) };
    (&Txn { then: [deletes, &[put]].concat(), ..Txn::default() }).into()
}

fn delete(key: &str) -> Step<'_> {
    Step::Write { key: key.as_bytes(), write: Write::Delete }
}

#[test]
fn a_full_store_accepts_locks_leases_increments_and_writes_that_free_as_much_as_they_store() {
    let mut node = SingleNode::full();
    assert!(node.accepts(Op::Lock(LockOp::Claim { name: b"job/0", shared: false, lease: HOUR })));
    assert!(node.accepts(Op::put(b"job/0", &[1; 1000])));
    assert!(node.accepts(Op::put_leased(b"job/1", &[0; 1000], HOUR)));
    assert!(node.accepts(Op::put_leased(b"alive", b"yes", HOUR)));
    assert!(node.accepts(Op::incr(b"done", 1)));
    assert!(node.accepts(Op::Lease(LeaseOp::Grant { ttl_ms: 60_000 })));
    let lease = LeaseId::granted_at(node.node.state().last_applied().index);
    assert!(node.accepts(Op::put_leased(b"etcd's lock", b"", lease.into())));
    assert!(node.accepts(exchange(&[delete("job/2")], "old/2", 1000)));
    let range = Step::DeleteRange { from: b"job/3", to: Some(b"job/4") };
    assert!(node.accepts(exchange(&[range], "summary", 50_000)));
}

#[test]
fn a_full_store_refuses_writes_that_store_more_than_they_free() {
    let mut node = SingleNode::full();
    assert!(!node.accepts(Op::put(b"job/0", &[1; 1001])));
    assert!(!node.accepts(Op::append(b"job/0", &[1; 100])));
    assert!(!node.accepts(Op::put_leased(b"another key", b"", HOUR)));
    assert!(!node.accepts(Op::incr(b"another counter", 1)));
    assert!(!node.accepts(exchange(&[delete("missing")], "new", 100)));
    assert!(!node.accepts(exchange(&[delete("job/0"), delete("job/0")], "new", 1500)));
    let then = vec![Step::Write { key: b"new", write: Write::put(b"v") }];
    assert!(!node.accepts(&Txn { then, otherwise: vec![delete("job/0")], ..Txn::default() }));
}

#[test]
fn the_reserve_of_a_full_store_stays_bounded_if_many_pending_writes_delete_the_same_key() {
    let mut node = SingleNode::full();
    for number in 1_000_000..1_001_000 {
        let op = exchange(&[delete("job/0")], &number.to_string(), 900);
        node.write(number, &op.borrow().unwrap());
    }
    node.drive();
    let excess = node.node.status().data_bytes - FULL_BYTES;
    assert!((1..FULL_BYTES / 8 + 2_000).contains(&excess), "{excess}");
    let later = Reply::Busy { reason: BusyReason::Applying };
    assert!(node.replies.sent.iter().any(|(_, reply)| *reply == later));
}

#[test]
fn a_full_store_still_accepts_overwrites_moves_and_some_locks_after_a_flood_of_lease_grants() {
    let mut node = SingleNode::full();
    assert!((0..1000).any(|_| !node.accepts(Op::Lease(LeaseOp::Grant { ttl_ms: 60_000 }))));
    assert!(node.accepts(Op::put(b"job/0", &[1; 1000])));
    assert!(node.accepts(Op::put_leased(b"alive", b"yes", HOUR)));
    assert!(node.accepts(Op::put_leased(b"job/1", &[1; 1000], HOUR)));
    assert!(node.accepts(exchange(&[delete("job/2")], "old/2", 1000)));
    let lock = Op::Lock(LockOp::Claim { name: b"job/0", shared: true, lease: HOUR });
    let lock_count = (0..1000).take_while(|_| node.accepts(lock)).count();
    assert!((250..400).contains(&lock_count), "{lock_count}");
}

#[test]
fn the_values_of_locks_count_against_the_reserve_of_a_full_store() {
    let mut node = SingleNode::full();
    while node.node.state().level().level < wire::LEVEL_0_5 {
        node.now_us += TICK_US;
        node.node.tick(1, node.now_us);
        node.drive();
    }
    let value = &[0; wire::limits::LOCK_VALUE_LEN_MAX];
    let claim = wire::NewClaim { name: b"job", shared: false, lease: HOUR, slots: Some(9), value };
    let lock_count = (0..1000).take_while(|_| node.accepts(Op::Lock(claim.into()))).count();
    assert!((40..100).contains(&lock_count), "{lock_count}");
}

#[test]
fn snapshots_keep_pace_with_writes_that_come_faster_than_ticks() {
    let mut node = SingleNode::with(&FakeDisk::new(), |config| {
        config.max_log_bytes = MaxLogBytes::Default;
        config.bounds = Bounds {
            log_bytes_default: 10_000,
            slice_bytes: 1_000,
            view_bytes_max: 1_000,
            history_bytes_max: 20_000,
            ..config.bounds
        };
    });
    for number in 1000..1900 {
        node.write(number, &Op::put(format!("k{}", number * 37 % 100).as_bytes(), &[1; 10_000]));
        node.drive();
        assert!(matches!(node.replies.sent.pop(), Some((_, Reply::Written(_)))));
        assert!(
            node.node.store().log_bytes() < 1_700_000,
            "little more than one and a half times the state"
        );
    }
}

#[test]
fn a_large_history_causes_few_snapshots_and_frees_its_disk_space_as_it_ages() {
    let mut node = SingleNode::with(&FakeDisk::new(), |config| {
        config.max_log_bytes = MaxLogBytes::Default;
        let bounds = &mut config.bounds;
        bounds.log_bytes_default = 300_000;
        bounds.log_entries_default = 10;
        bounds.history_age_ms = 5_000;
        bounds.old_history_bytes = 50_000;
    });
    let mut snapshots = Vec::new();
    for number in 1000..1400 {
        node.write(number, &Op::put(b"k", &[1; 10_000]));
        node.drive();
        snapshots.push(node.node.status().snapshot_index);
    }
    snapshots.dedup();
    assert!(snapshots.len() < 10 && node.node.status().snapshot_bytes > 1 << 20, "{snapshots:?}");
    for _ in 0..1_000 {
        node.now_us += TICK_US;
        node.node.tick(1, node.now_us);
        node.drive();
    }
    let status = node.node.status();
    assert!(status.setup.history.bytes <= 50_000 && status.snapshot_bytes < 150_000, "{status:?}");
}

#[test]
#[ignore = "full tier"]
fn log_compaction_keeps_only_half_the_entry_limit_even_if_entries_are_short() {
    let mut node =
        SingleNode::with(&FakeDisk::new(), |config| config.max_log_bytes = MaxLogBytes::Default);
    for number in 0..LOG_ENTRIES_DEFAULT + 1000 {
        node.write(1000 + number, &Op::delete(b"missing"));
        if number % 1000 == 0 {
            node.answered();
        }
    }
    for _ in 0..100 {
        node.now_us += TICK_US;
        node.node.tick(1, node.now_us); // each writes a slice of the snapshot
        node.drive();
    }
    let raft = node.node.raft();
    assert_eq!(raft.snapshot().index.0 - raft.log().base().index.0, LOG_ENTRIES_DEFAULT / 2);
}

#[test]
fn no_read_is_answered_between_the_slices_of_a_large_deletion() {
    let mut node = SingleNode::new(&FakeDisk::new());
    let end = 1000 + 2 * (TURN_WORK_MAX / CHANGE_WORK) as u64;
    for number in 1000..end {
        node.put(number, b"");
    }
    node.answered();
    node.drive();
    node.write(end, &OwnedOp::delete_prefix(b"k").borrow().unwrap());
    while !node.node.state().is_partial() {
        assert!(node.node.has_work(), "it has deleted all at once: {:?}", node.replies.sent);
        node.node.drive(&mut node.replies).expect("a disk without faults");
    }
    node.ask(2, 1, Request::Read(Query::get_stale(b"k9999"))); // the last key
    node.drive();
    let read = node.replies.sent.iter().find(|(number, _)| *number == 1);
    assert!(
        matches!(read, Some((_, Reply::Records { records, .. })) if records.is_empty()),
        "{read:?}"
    );
}

#[test]
fn each_of_many_gets_has_the_value_of_its_own_key() {
    let mut node = SingleNode::new(&FakeDisk::new());
    let numbers = 1000..1200u64;
    let value = |number: u64| (!number.is_multiple_of(5)).then(|| number.to_le_bytes().to_vec());
    for number in numbers.clone() {
        if let Some(value) = value(number) {
            node.put(number, &value);
        }
    }
    node.answered();
    for number in numbers.clone() {
        node.ask(2, 0, Request::Read(Query::get(b"k1001")));
        node.ask(1, number, Request::Read(Query::get(format!("k{number}"))));
    }
    node.node.client_gone(ClientId(2));
    node.drive();
    let read = node.replies.sent.into_iter().map(|(number, reply)| match reply {
        Reply::Records { mut records, .. } => (number, records.pop().map(|value| value.value)),
        other => panic!("{other:?}"),
    });
    assert_eq!(
        read.collect::<Vec<_>>(),
        numbers.map(|number| (number, value(number))).collect::<Vec<_>>()
    );
}

#[test]
fn read_replies_wait_for_buffer_space_unless_their_client_is_gone() {
    let mut node = SingleNode::new(&FakeDisk::new());
    node.put(1000, &vec![b'v'; LONG_VALUE_LEN]);
    node.put(1001, b"small");
    assert_eq!(node.answered(), [1000, 1001]);
    node.replies.capacity = 1 << 10;
    let scan = Query::scan(RangeRead::default(), true);
    for client in [1, 2] {
        node.ask(client, 10 * client, Request::Read(Query::get(b"k1000")));
        node.ask(client, 10 * client + 1, Request::Read(Query::get(b"k1001")));
        node.ask(client, 10 * client + 2, Request::Read(Query::get_stale(b"k1000")));
        node.ask(client, 10 * client + 3, Request::Read(Query::get_stale(b"k1001")));
        node.ask(client, 10 * client + 4, Request::Read(scan.clone()));
    }
    let mut small = node.answered();
    small.sort_unstable();
    assert_eq!(small, [11, 13, 21, 23]);
    node.node.client_drained(ClientId(1));
    assert_eq!(node.answered(), [0; 0], "there was none after all");
    node.node.client_gone(ClientId(1));
    node.replies.capacity = usize::MAX;
    node.node.client_drained(ClientId(1));
    node.node.client_drained(ClientId(2));
    let mut large = node.answered();
    large.sort_unstable();
    assert_eq!(large, [20, 22, 24]);
    // Without another kind of read before it, a get takes the fast path.
    node.replies.capacity = 1 << 10;
    node.ask(2, 30, Request::Read(Query::get(b"k1000")));
    assert_eq!(node.answered(), [0; 0]);
}

#[test]
fn short_requests_are_served_while_long_writes_get_busy() {
    let disk = FakeDisk::new();
    let mut node = SingleNode::new(&disk);
    let value = vec![b'v'; LONG_VALUE_LEN];
    let offered = (WAITING_BYTES_MAX / LONG_VALUE_LEN) as u64 + 9;
    disk.hold_requests(true);
    for number in 1000..1000 + offered {
        node.put(number, &value);
        node.drive();
    }
    node.put(1, b"short");
    node.ask(2, 2, Request::Read(Query::get(b"k1")));
    disk.hold_requests(false);
    disk.finish_request();
    node.drive();
    let is_busy = |wanted| {
        let (_, reply) = node.replies.sent.iter().find(|(number, _)| *number == wanted).unwrap();
        matches!(reply, Reply::Busy { .. })
    };
    assert_eq!([999 + offered, 1, 2].map(is_busy), [true, false, false]);
}

#[test]
fn waiting_reads_beyond_the_memory_limit_get_busy_but_stale_reads_still_work() {
    let mut node = SingleNode::new(&FakeDisk::new());
    let key = vec![b'k'; KEY_LEN_MAX];
    let fit = WAITING_BYTES_MAX / KEY_LEN_MAX;
    for number in 0..2 * fit as u64 {
        node.ask(1, number, Request::Read(Query::get(&key)));
    }
    node.ask(2, 1 << 20, Request::Read(Query::get_stale(&key)));
    node.drive();
    let busy = node
        .replies
        .sent
        .iter()
        .filter(|(_, reply)| *reply == Reply::Busy { reason: BusyReason::Waiting })
        .count();
    assert!((fit..fit + 8).contains(&busy), "{busy} of {} were refused", 2 * fit);
    assert!(
        node.replies
            .sent
            .iter()
            .any(|(number, reply)| *number == 1 << 20 && matches!(reply, Reply::Records { .. }))
    );
    // They are answered, and new requests are accepted again.
    assert_eq!(node.replies.sent.len(), 2 * fit + 1);
    node.replies.sent.clear();
    node.ask(1, 7, Request::Read(Query::get(&key)));
    assert_eq!(node.answered(), [7]);
}

const SHORT_TURN_WORK: usize = 100_000;

/// Returns a node with a low work limit per turn, and the lease of its keys 100 to 199, which have
/// long values.
fn with_long_values() -> (SingleNode, LeaseId) {
    let mut node =
        SingleNode::with(&FakeDisk::new(), |config| config.bounds.turn_work_max = SHORT_TURN_WORK);
    node.write(99, &Op::Lease(LeaseOp::Grant { ttl_ms: 1_000 }));
    let lease = LeaseId::granted_at(node.node.raft().log().last_index());
    for number in 100..200 {
        let key = number.to_string();
        let lease = NewLease::Existing { lease };
        let value = &[1; SHORT_TURN_WORK / 5];
        node.write(number, &Op::put_leased(key.as_bytes(), value, lease));
    }
    node.answered();
    (node, lease)
}

#[test]
fn the_work_of_a_turn_is_bounded_for_every_kind_of_large_write() {
    let keys: Vec<String> = (100..200).map(|number| number.to_string()).collect();
    let keys = || keys.iter().map(String::as_bytes);
    let txns = [
        keys()
            .map(|key| Step::Write { key, write: Write::Update { value: None, lease: None } })
            .collect(),
        keys().map(|key| Step::Write { key, write: Write::Delete }).collect(),
        vec![Step::DeleteRange { from: b"1", to: None }],
    ]
    .map(|then| OwnedOp::from(&Txn { then, ..Txn::default() }));
    let prefixes: Vec<_> = keys().map(OwnedOp::delete_prefix).collect();
    let one_prefix = OwnedOp::delete_prefix(b"1");
    let mut cases = vec![
        prefixes.iter().map(|op| op.borrow().unwrap()).collect(),
        keys().map(|key| Op::append(key, b"+")).collect(),
        vec![one_prefix.borrow().unwrap()],
        vec![Op::Lease(LeaseOp::Revoke { lease: with_long_values().1 })],
        vec![Op::delete(b"missing"); 1_000],
    ];
    cases.extend(txns.iter().map(|txn| vec![txn.borrow().unwrap()]));
    for (case, ops) in cases.iter().enumerate() {
        let (mut node, _) = with_long_values();
        for (number, op) in (1000..).zip(ops) {
            node.write(number, op);
        }
        for _ in 0..10 {
            let work = node.turn();
            assert!((SHORT_TURN_WORK..2 * SHORT_TURN_WORK).contains(&work), "case {case}: {work}");
        }
        assert_eq!(node.answered().len(), ops.len(), "case {case}");
    }
}

#[test]
fn many_reads_are_answered_over_several_turns() {
    let (mut node, _) = with_long_values();
    for number in 0..100 {
        node.ask(number, number, Request::Read(Query::get_stale(b"100")));
    }
    node.turn();
    assert!((1..=5).contains(&node.replies.sent.len()));
    assert_eq!(node.answered().len(), 100);
}

#[test]
fn a_stale_read_waits_for_at_most_one_entry_of_an_apply_backlog() {
    let (mut node, _) = with_long_values();
    node.write(1000, &Op::delete(b"199"));
    for prefix in 10..20 {
        node.write(
            1000 + prefix,
            &OwnedOp::delete_prefix(prefix.to_string().as_bytes()).borrow().unwrap(),
        );
    }
    node.ask(2, 1, Request::Read(Query::get_stale(b"199")));
    node.turn();
    assert!(node.node.state().is_partial() && matches!(node.replies.sent[..], [(1000, _)]));
    assert_eq!(node.answered()[..3], [1000, 1010, 1]);
}

#[test]
fn a_node_keeps_entries_for_a_stalled_archiver_only_briefly_in_memory_and_not_on_disk() {
    const ENTRY_COUNT: u64 = 24;
    let mut single = SingleNode::with(&FakeDisk::new(), |config| {
        config.max_log_bytes = MaxLogBytes::Above(1 << 20);
        config.bounds.history_bytes_max = 0;
    });
    let stalled_at = single.node.state().last_applied().index;
    let read_log = |single: &mut SingleNode| {
        single.ask(2, 0, Request::Read(Query::Log { after: Some(stalled_at) }));
        single.drive();
        single.replies.sent.pop().map(|(_, reply)| reply)
    };
    let in_memory_count = |single: &SingleNode| {
        let store = single.node.store();
        store.last_index().next().0 - store.in_memory().newest_from.0
    };
    assert!(matches!(read_log(&mut single), Some(Reply::Log(_))));
    for number in 1_000..1_000 + ENTRY_COUNT {
        single.write(number, &Op::put(b"k", &vec![1; LONG_VALUE_LEN]));
        single.now_us += TICK_US;
        single.node.tick(1, single.now_us);
        single.drive();
    }
    let cached_count = (data::limits::CACHE_BYTES_DEFAULT / LONG_VALUE_LEN) as u64;
    assert!((1..=cached_count).contains(&in_memory_count(&single)));
    for number in 2_000..2_030 {
        single.put(number, b"");
        single.now_us += 10 * TICK_US;
        single.node.tick(1, single.now_us);
        single.drive();
    }
    assert_eq!(in_memory_count(&single), 0);
    let reply = read_log(&mut single);
    assert!(matches!(reply, Some(Reply::PositionGone { everywhere: false, .. })), "{reply:?}");
}
