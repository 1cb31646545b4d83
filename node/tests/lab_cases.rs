//! The lab cases T-70 to T-79, which test plain puts, gets, deletes and scans on a single node with
//! its disk. The labs' storage corresponds to the state machine here, and to the state that a new
//! process recovers after unsynced data was lost.
//!
//! T-73, one key in two column families, has no counterpart: there is one column family, and a key
//! is its bytes.

mod common;

use common::TICK_US;
use data::{FakeDisk, Options};
use node::{ClientId, MaxLogBytes, Node, NodeConfig, Outbox, Stored};
use raft::{Incarnation, Index, Message, NodeId, RoleName};
use wire::{
    Op, PeerFrame, Query, RangePage, RangeRead, Reply, Request, SessionId, WriteId, WriteOutcome,
    Written,
};

const ME: ClientId = ClientId(1);

/// The only node of its cluster. A single voter need not wait for others: every request is answered
/// before `request` returns.
struct SingleNode {
    config: NodeConfig,
    disk: FakeDisk,
    running: Node,
    /// The number of times that the node has been started.
    incarnation: u64,
    now_us: u64,
    seq: u64,
}

#[derive(Default)]
struct Replies(Vec<(u64, Reply)>);

impl Outbox for Replies {
    fn send(&mut self, to: NodeId, message: &Message, _: &[u8]) {
        panic!("{message:?} to {to:?}, who does not exist");
    }

    fn send_auxiliary(&mut self, to: NodeId, frame: &PeerFrame<'_>) {
        panic!("{frame:?} to {to:?}, who does not exist");
    }

    fn flush(&mut self) {}

    fn reply(&mut self, client: ClientId, request_id: u64, reply: &Reply) {
        assert_eq!(client, ME);
        self.0.push((request_id, reply.clone()));
    }
}

impl SingleNode {
    fn new() -> SingleNode {
        let disk = FakeDisk::new();
        let config = common::init(&disk);
        let running = start(&config, &disk, 1, 0);
        let mut single = SingleNode { config, disk, running, incarnation: 1, now_us: 0, seq: 0 };
        single.serve();
        single
    }

    /// Simulates a power cut, and restarts the node on the same disk.
    fn lose_power(&mut self) {
        self.disk.crash_losing_all();
        self.incarnation += 1;
        self.running = start(&self.config, &self.disk, self.incarnation, self.now_us);
        self.serve();
    }

    /// Runs the node until it is elected and its cluster is formed.
    fn serve(&mut self) {
        for _ in 0..100 {
            self.now_us += TICK_US;
            self.running.tick(1, self.now_us);
            assert!(self.drive().is_empty(), "nobody has asked");
            if self.running.raft().role() == RoleName::Leader
                && matches!(self.request(Request::Read(Query::get(b"k"))), Reply::Records { .. })
            {
                return;
            }
        }
        panic!("a single node does not serve after 100 ticks");
    }

    fn drive(&mut self) -> Vec<(u64, Reply)> {
        let mut replies = Replies::default();
        self.running.drive(&mut replies).expect("a disk without faults");
        self.running.maintain().expect("a disk without faults");
        while self.running.next_turn_us() == Some(0) {
            self.running.drive(&mut replies).expect("a disk without faults");
            self.running.maintain().expect("a disk without faults");
        }
        replies.0
    }

    fn request(&mut self, request: Request<'_>) -> Reply {
        self.running.request(ME, 5, request, self.now_us);
        match <[_; 1]>::try_from(self.drive()) {
            Ok([(5, reply)]) => reply,
            other => panic!("not one answer to one request: {other:?}"),
        }
    }

    fn write(&mut self, op: Op<'_>) -> Written {
        self.seq += 1;
        let write_id = WriteId {
            session: SessionId(9),
            birth_index: Index(1),
            seq: self.seq,
            first_unanswered: self.seq,
        };
        let mut command = Vec::new();
        wire::encode_write(&write_id, &op, &mut command);
        match self.request(Request::Write { command: &command }) {
            Reply::Written(written) => written,
            other => panic!("{other:?}"),
        }
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        assert!(matches!(self.write(Op::put(key, value)).outcome, WriteOutcome::Stored { .. }));
    }

    fn delete(&mut self, key: &[u8]) {
        assert_eq!(self.write(Op::delete(key)).outcome, WriteOutcome::Deleted);
    }

    /// Reads a key with a request, and returns its value, or `None` if it is not found.
    fn get(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        match self.request(Request::Read(Query::get(key))) {
            Reply::Records { mut records, .. } => records.pop().map(|record| record.value),
            other => panic!("{other:?}"),
        }
    }

    fn scan(&mut self, from: &[u8], limit: Option<u64>) -> RangePage {
        let read = RangeRead { from: from.to_vec(), limit, ..RangeRead::default() };
        page(self.request(Request::Read(Query::scan(read, false))))
    }

    /// Returns a key's value directly from the state machine, without a read request.
    fn stored(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.running.state().get(key).map(|value| value.value)
    }

    fn with_five_keys() -> SingleNode {
        let mut node = SingleNode::new();
        for key in [b"k3", b"k1", b"k5", b"k2", b"k4"] {
            node.put(key, &[b"v", &key[1..]].concat());
        }
        node
    }
}

fn start(config: &NodeConfig, disk: &FakeDisk, incarnation: u64, now_us: u64) -> Node {
    let options = Options { max_log_bytes: Some(4 << 20), ..Options::default() };
    let stored = Stored::open(disk.clone(), &config.identity, options, config.level_max)
        .expect("an intact disk");
    let config = NodeConfig {
        incarnation: Incarnation(incarnation),
        seed: incarnation,
        max_log_bytes: MaxLogBytes::Default,
        ..config.clone()
    };
    Node::new(config, stored, now_us).expect("a recovered log can be read")
}

fn page(reply: Reply) -> RangePage {
    let Reply::Range(page) = reply else { panic!("{reply:?}") };
    page
}

fn keys(page: &RangePage) -> Vec<&str> {
    page.records.iter().map(|item| std::str::from_utf8(&item.key).expect("text")).collect()
}

#[test]
fn t70_a_stored_value_is_read_back() {
    let mut node = SingleNode::new();
    node.put(b"k", b"v");
    node.lose_power();
    assert_eq!(node.get(b"k"), Some(b"v".to_vec()));
}

#[test]
fn t71_a_missing_key_is_reported_as_not_found_and_not_as_an_error() {
    let mut node = SingleNode::new();
    assert_eq!(node.get(b"k"), None);
    node.put(b"k1", b"neither a longer key");
    node.put(b"j", b"nor its neighbour");
    assert_eq!(node.get(b"k"), None);
    node.put(b"k", b"");
    assert_eq!(node.get(b"k"), Some(Vec::new()), "an empty value is a value");
}

#[test]
fn t72_a_put_is_in_storage_before_its_reply() {
    let mut node = SingleNode::new();
    node.put(b"k", b"old");
    node.put(b"k", b"new");
    assert_eq!(node.stored(b"k"), Some(b"new".to_vec()));
    node.lose_power();
    assert_eq!(node.stored(b"k"), Some(b"new".to_vec()));
}

#[test]
fn t74_a_deleted_key_is_reported_as_not_found_and_not_as_an_error() {
    let mut node = SingleNode::new();
    node.put(b"k", b"v");
    node.delete(b"k");
    assert_eq!(node.get(b"k"), None);
    let again = node.write(Op::delete(b"k"));
    assert_eq!(again.outcome, WriteOutcome::NotFound, "to delete it again is no error either");
}

#[test]
fn t75_a_deleted_value_is_removed_from_storage() {
    let mut node = SingleNode::new();
    node.put(b"k", b"v");
    node.put(b"other", b"v");
    node.delete(b"k");
    for _ in 0..2 {
        let status = node.running.status();
        assert_eq!(
            (node.stored(b"k"), status.keys, status.data_bytes),
            (None, 1, 6 + 192),
            "only the other one is held"
        );
        node.lose_power();
    }
}

#[test]
fn t76_a_scan_of_three_returns_exactly_the_first_three_of_five_in_order() {
    let mut node = SingleNode::with_five_keys();
    let page = node.scan(b"k1", Some(3));
    let found: Vec<(&[u8], &[u8], u64)> =
        page.records.iter().map(|item| (&item.key[..], &item.value[..], item.version)).collect();
    assert_eq!(found, [(&b"k1"[..], &b"v1"[..], 1), (b"k2", b"v2", 1), (b"k3", b"v3", 1)]);
    assert!(page.scan.is_none(), "nothing follows");
    assert_eq!(
        keys(&node.scan(b"k3", Some(9))),
        ["k3", "k4", "k5"],
        "fewer than asked for, at the end"
    );
}

#[test]
fn t77_a_scan_sees_a_key_that_was_put_before_it() {
    let mut node = SingleNode::with_five_keys();
    node.put(b"k25", b"new");
    assert_eq!(keys(&node.scan(b"k2", Some(3))), ["k2", "k25", "k3"]);
}

#[test]
fn t78_a_scan_does_not_see_a_key_that_was_deleted_before_it() {
    let mut node = SingleNode::with_five_keys();
    node.delete(b"k2");
    assert_eq!(keys(&node.scan(b"k1", Some(3))), ["k1", "k3", "k4"]);
}

#[test]
fn t79_a_scan_started_before_a_delete_still_shows_the_deleted_key() {
    // Two values of this size fill a page, so the third has not been read yet when it is deleted.
    let value = |count: u8| vec![count; 200 << 10];
    let mut node = SingleNode::new();
    for count in 1..=4 {
        node.put(&[b'k', b'0' + count], &value(count));
    }
    let first = node.scan(b"", None);
    assert_eq!((keys(&first), first.scan.is_none()), (vec!["k1", "k2"], false));
    node.delete(b"k3");
    node.delete(b"k1"); // it was read already
    node.put(b"k4", b"new");
    node.put(b"k35", b"was not there");
    let second = page(node.request(Request::Read(Query::ScanNext { scan: first.scan.unwrap() })));
    assert_eq!((keys(&second), second.position), (vec!["k3", "k4"], first.position));
    assert_eq!((&second.records[0].value, &second.records[1].value), (&value(3), &value(4)));
    // The next scan shows a new point in time.
    assert_eq!(keys(&node.scan(b"", None)), ["k2", "k35", "k4"]);
}
