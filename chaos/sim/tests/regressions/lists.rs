//! Tests how lists of many pages and concurrent writes delay each other when syncs are slow.

use node::Bounds;
use sim::{Cluster, RequestId};
use wire::{EventsPage, EventsRead, Op, Query, RangeRead, Reply, Request};

use crate::SEED;

const SYNC_MS: u64 = 20;
/// The number of keys to list, and also of pages, because each page holds only one key.
const PAGE_COUNT: u8 = 200;
const WRITER_COUNT: u64 = 4;
const STEP_US: u64 = 250;

/// A cluster under constant write load: each of `WRITER_COUNT` clients sends its next write as soon
/// as its previous one is answered.
struct Written {
    cluster: Cluster,
    leader: usize,
    writes: Vec<RequestId>,
    write_count: u64,
}

impl Written {
    fn new() -> Written {
        let mut cluster =
            Cluster::in_cloud(SEED, 3, Bounds { page_bytes_max: 1, ..Bounds::default() });
        let leader = cluster.one_leader();
        for key in 0..PAGE_COUNT {
            cluster.write(leader, &Op::put(&[0, key], b"v"));
            cluster.run_for_ms(1);
        }
        for node in 0..3 {
            cluster.set_sync_ms(node, SYNC_MS);
        }
        let writes = (0..WRITER_COUNT).map(|_| cluster.write(leader, &Op::put(b"other", b"")));
        let mut written = Written { writes: writes.collect(), cluster, leader, write_count: 0 };
        written.run_for_ms(500);
        written.write_count = 0;
        written
    }

    fn step(&mut self) {
        self.cluster.run_for_us(STEP_US);
        for write in &mut self.writes {
            let Some(reply) = self.cluster.reply(*write) else { continue };
            assert!(matches!(reply, Reply::Written(_)), "{reply:?}");
            *write = self.cluster.write(self.leader, &Op::put(b"other", b""));
            self.write_count += 1;
        }
    }

    /// Returns the average latency of a write in milliseconds, and resets the count of writes. `ms`
    /// is the time since the last reset.
    fn take_write_ms(&mut self, ms: u64) -> u64 {
        WRITER_COUNT * ms / std::mem::take(&mut self.write_count)
    }

    /// Measures the average latency of a write, in milliseconds, while no client lists keys.
    fn usual_write_ms(&mut self) -> u64 {
        self.run_for_ms(1_000);
        self.take_write_ms(1_000)
    }

    fn run_for_ms(&mut self, ms: u64) {
        for _ in 0..1_000 * ms / STEP_US {
            self.step();
        }
    }

    /// Lists the keys at `node`, pausing for `pause_ms` between pages. Returns how many
    /// milliseconds the whole list took.
    fn list_ms(&mut self, node: usize, pause_ms: u64) -> u64 {
        let began_ms = self.cluster.now_ms();
        let mut read = RangeRead::prefix([0]);
        let mut query = Query::range(read.clone(), false);
        for key in 0.. {
            let request = self.cluster.request(node, Request::Read(query));
            while self.cluster.reply(request).is_none() {
                self.step();
            }
            let Some(Reply::Range(page)) = self.cluster.reply(request) else { panic!("no page") };
            assert_eq!(page.records[0].key, [0, key]);
            let Some(rest) = read.after(page) else { break };
            read = rest;
            query = Query::later_page(read.clone());
            self.run_for_ms(pause_ms);
        }
        self.cluster.now_ms() - began_ms
    }
}

#[test]
fn a_long_list_gets_many_pages_per_sync_and_at_most_doubles_the_latency_of_writes() {
    for is_at_leader in [true, false] {
        let mut written = Written::new();
        let node = if is_at_leader { written.leader } else { (written.leader + 1) % 3 };
        let usual_ms = written.usual_write_ms();
        let list_ms = written.list_ms(node, 1);
        assert!(list_ms < u64::from(PAGE_COUNT) * SYNC_MS / 3, "{list_ms} ms");
        let write_ms = written.take_write_ms(list_ms);
        assert!(write_ms <= 2 * usual_ms + SYNC_MS / 4, "{write_ms} ms instead of {usual_ms}");
    }
}

#[test]
fn later_pages_of_changes_are_served_by_a_cut_off_follower_only_if_it_has_applied_the_entry() {
    let Written { mut cluster, leader, .. } = Written::new();
    cluster.run_for_ms(200);
    let follower = (leader + 1) % 3;
    let applied = cluster.status(follower).applied_index;
    cluster.disconnect(follower);
    for (position, is_answered) in [(applied.prev(), true), (applied, false)] {
        // The previous page ended among the changes of the entry after `position`.
        let page = EventsPage { position, cursor: Some(0), ..EventsPage::default() };
        let read = EventsRead::default().later_page(&page);
        let request = cluster.request(follower, Request::Read(Query::Events(read.clone())));
        cluster.run_for_ms(50);
        assert_eq!(matches!(cluster.reply(request), Some(Reply::Events(_))), is_answered);
        assert_eq!(read.later_page(&page).wait_ms, None, "a page without progress is not repeated");
    }
}

#[test]
fn writers_do_not_wait_for_a_client_that_reads_its_list_slowly() {
    let mut written = Written::new();
    let usual_ms = written.usual_write_ms();
    let list_ms = written.list_ms(written.leader, 100);
    let write_ms = written.take_write_ms(list_ms);
    assert!(write_ms <= usual_ms + usual_ms / 6, "{write_ms} ms instead of {usual_ms}");
}
