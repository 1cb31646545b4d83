//! Tests that the history knows who has made each change.

use wire::{Author, EventsPage, IdempotencyKey, LEVEL_0_4, LEVEL_0_5};

use super::*;

impl Log {
    fn at_level(level: u16, history_bytes_max: usize) -> Log {
        let mut log = Log::new(history_bytes_max);
        log.state.level.level = level;
        log
    }

    /// Returns the id of the first write of a new session.
    fn new_write_id(&self) -> WriteId {
        let session = SessionId(self.last().0.into());
        WriteId { session, birth_index: self.last(), seq: 1, first_unanswered: 1 }
    }

    /// Applies the write of a client that is called `user`, and needs no roles.
    fn write_as(&mut self, user: &str, op: Op<'_>) -> Index {
        self.apply(&Command::OpenWrite { user, host: "", write_id: self.new_write_id(), op });
        self.last()
    }

    fn page(&self, read: &EventsRead, user: Option<&str>, mut allowance: Allowance) -> EventsPage {
        self.state.keyspace.events(read, user, self.now(), &mut allowance).unwrap()
    }

    /// Describes all changes that are kept, each as in `put k ann`.
    fn described(&self) -> Vec<String> {
        let describe = |event: &wire::KeyEvent| {
            let user = event.user.as_deref().unwrap_or("-");
            format!("{} {} {user}", event.kind.name(), event.key().escape_ascii())
        };
        self.page(&EventsRead::default(), None, PLENTY).events.iter().map(describe).collect()
    }
}

#[test]
fn every_kind_of_write_names_its_user_also_after_a_snapshot() {
    let mut log = Log::at_level(LEVEL_0_5, 1 << 20);
    let created = Index(1);
    let modified = created;
    let import = ImportOp::Key { key: b"i", value: b"", created, modified, writes: 1, lease: None };
    log.write_as("importer", Op::Import(import));
    assert_eq!(log.history().user_of(&log.history().last_change().unwrap()), Some("importer"));
    log.write_as("ann", Op::put(b"a", b""));
    log.put("b", "");
    let author = Author { user: "bob", host: "" };
    log.apply(&Command::WriteBy { author, write_id: log.new_write_id(), op: Op::incr(b"c", 1) });
    let key = IdempotencyKey { text: b"1", user: "cat", keys_max: 999, has_since: false };
    let op = Op::append(b"a", b"+");
    let write_id = WriteId { session: key.session(&op), ..log.new_write_id() };
    log.apply(&Command::KeyedWrite { key, author: Author::default(), write_id, op });
    let range = Step::DeleteRange { from: b"a", to: Some(b"c") };
    let txn = steps(vec![range, Step::Write { key: b"d", write: Write::put(b"") }]);
    log.write_as("dan", OwnedOp::from(&txn).borrow().unwrap());
    let expected = [
        "put i importer",
        "put a ann",
        "put b -",
        "put c bob",
        "append a cat",
        "delete a dan",
        "delete b dan",
        "put d dan",
    ];
    assert_eq!(log.described(), expected);
    let content = log.snapshot_content(StateEncoder::begin);
    assert_eq!(log.loaded(&content).described(), expected);
}

#[test]
fn a_revocation_names_its_user_but_an_expiry_in_the_same_entry_does_not() {
    let mut log = Log::at_level(LEVEL_0_5, 1 << 20);
    let [long, _] = [(b"long", 60_000), (b"soon", 100)].map(|(key, ttl_ms)| {
        let lease = LeaseId::granted_at(log.write_as("ann", Op::Lease(LeaseOp::Grant { ttl_ms })));
        log.write_as("ann", Op::put_leased(key, b"", lease.into()));
        lease
    });
    // A write of keys lets time pass, but expires nothing.
    log.fill("filler", 100);
    let position = log.write_as("bob", Op::Lease(LeaseOp::Revoke { lease: long }));
    assert_eq!(log.changes(position.prev(), PLENTY).unwrap().1.len(), 2);
    let mut last = log.described().split_off(102);
    last.sort();
    assert_eq!(last, ["expire long bob", "expire soon -"]);
}

#[test]
fn below_level_7_a_user_leaves_no_trace_in_the_history() {
    let [anonymous, named] = ["", "ann"].map(|user| {
        let mut log = Log::at_level(LEVEL_0_4, 1 << 20);
        let author = Author { user, host: "" };
        let op = Op::put(b"k", b"v");
        log.apply(&Command::WriteBy { author, write_id: log.new_write_id(), op });
        (log.history().digest(), log.history().bytes(), log.described())
    });
    assert_eq!(named, anonymous);
}

/// The second state is often replaced with its snapshot. Busy keys lose their changes first, so the
/// numbers of the names are freed in no particular order.
#[test]
fn names_come_and_go_with_their_changes_in_the_same_way_on_a_node_that_loads_snapshots() {
    let mut rng = fastrand::Rng::with_seed(1);
    let [mut steady, mut restarted] = [(); 2].map(|()| Log::at_level(LEVEL_0_5, 20_000));
    for round in 0..1_000 {
        let user = format!("user{}", rng.u32(..200));
        let key = format!("{}/{user}", rng.u32(..=round % 7));
        for log in [&mut steady, &mut restarted] {
            log.write_as(&user, Op::put(key.as_bytes(), b""));
        }
        assert_eq!(restarted.state.digest(), steady.state.digest(), "in round {round}");
        if round % 50 == 0 {
            let content = restarted.snapshot_content(StateEncoder::begin);
            restarted = restarted.loaded(&content);
        }
    }
    let history = restarted.history();
    let kept = Vec::from_iter(history.after(KeyRange::ALL, Index(0), 0));
    assert!(kept.iter().all(|it| it.key.ends_with(history.user_of(it).unwrap().as_bytes())));
    assert_eq!(
        history.index.users.list().count(),
        kept.iter().map(|it| it.user).sorted().dedup().count()
    );
}

#[test]
fn a_search_for_the_changes_of_one_user_ends_each_page_within_its_allowance() {
    let mut log = Log::at_level(LEVEL_0_5, 1 << 20);
    let first = log.write_as("ann", Op::put(b"k", b""));
    log.fill("anonymous", 500);
    log.write_as("bob", Op::put(b"k", b""));
    let last = log.write_as("ann", Op::delete(b"k"));
    for (user, expected) in [("ann", &[first, last][..]), ("nobody", &[])] {
        let mut read = EventsRead::default();
        let mut found = Vec::new();
        while read.since < Some(last) {
            let page = log.page(&read, Some(user), Allowance { steps: 100, ..PLENTY });
            assert!(page.position.0 <= read.since.unwrap_or(first).0 + 100, "{page:?}");
            found.extend(page.events.iter().map(|event| event.position));
            read = read.after(&page);
        }
        assert_eq!(found, expected);
    }
}
