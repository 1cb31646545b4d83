//! Open scans. Each has a frozen view of the keys, and is read page by page as its client requests.
//! An idle scan costs only its view, and is closed after a while.

use std::collections::BTreeMap;
use std::rc::Rc;

use raft::CoverageMarks;
use wire::{KeyRecord, RangePage, RangeRead, Reply};

use crate::limits::{Bounds, CLIENT_SCANS_MAX, SCAN_IDLE_US_MAX};
use crate::replica::clock::ClusterClock;
use crate::requests::request_id::{Caller, ClientId, RequestId};
use crate::requests::shares::{Hold, Resource};
use crate::state::keyspace::Keyspace;
use crate::state::views::ViewId;

/// The scans of key ranges that clients are reading page by page, by the id of the frozen view of
/// the keys that each reads.
pub(crate) struct Scans {
    open: BTreeMap<ViewId, Scan>,
    page_bytes_max: usize,
    coverage: CoverageMarks,
}

struct Scan {
    client: ClientId,
    caller: Rc<Caller>,
    _hold: Hold,
    range: RangeRead,
    /// Keys still to return; `None`: no limit.
    left: Option<u64>,
    age_ms: Option<u64>,
    last_used_us: u64,
}

impl Scans {
    pub(crate) fn new(page_bytes_max: usize) -> Scans {
        Scans { open: BTreeMap::new(), page_bytes_max, coverage: CoverageMarks::default() }
    }

    pub(crate) fn count(&self) -> usize {
        self.open.len()
    }

    /// Whether this client may open another scan.
    pub(crate) fn may_open(&self, client: ClientId) -> bool {
        self.open.values().filter(|scan| scan.client == client).count() < CLIENT_SCANS_MAX
    }

    /// Opens a scan of the keys as they are now, at `position`. Returns the first page.
    pub(crate) fn open(
        &mut self,
        keyspace: &mut Keyspace,
        position: raft::Index,
        request: &RequestId,
        range: &RangeRead,
        age_ms: Option<u64>,
        clock: &ClusterClock,
    ) -> Reply {
        let id = keyspace.open_view(position, &range.from, range.to.as_deref());
        if request.account().is_limited() {
            keyspace.set_view_owner(id, request.account().id);
        }
        let client = request.client;
        let caller = Rc::clone(&request.caller);
        let hold = request.account().hold(Resource::Scans, 1);
        if !range.keys_only {
            keyspace.check_view(
                id,
                range.from.is_empty() && range.to.is_none() && range.limit.is_none(),
            );
        }
        self.open.insert(
            id,
            Scan {
                client,
                caller,
                _hold: hold,
                range: range.clone(),
                left: range.limit,
                age_ms,
                last_used_us: clock.now_us,
            },
        );
        self.next(keyspace, client, id.0, clock)
    }

    /// The open scans.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (ViewId, &Caller, &RangeRead)> {
        self.open.iter().map(|(id, scan)| (*id, &*scan.caller, &scan.range))
    }

    /// Returns the next page of a scan, or `ScanLost` if it is closed or belongs to another client.
    pub(crate) fn next(
        &mut self,
        keyspace: &mut Keyspace,
        client: ClientId,
        scan: u64,
        clock: &ClusterClock,
    ) -> Reply {
        let id = ViewId(scan);
        let Some(open) = self.open.get_mut(&id).filter(|open| open.client == client) else {
            return Reply::ScanLost;
        };
        open.last_used_us = clock.now_us;
        let mut records = Vec::new();
        let mut bytes = 0;
        let keys_only = open.range.keys_only;
        let page_bytes_max = self.page_bytes_max;
        let left = &mut open.left;
        let slice = keyspace.read_view(id, *left != Some(0), |key, slot, leases| {
            let value = if keys_only { Vec::new() } else { slot.value.to_vec() };
            let remaining_ms =
                slot.lease.map(|lease| leases.of_key(lease, clock.now_ms()).remaining_ms);
            let record = KeyRecord { remaining_ms, ..slot.record(key.to_vec(), value) };
            bytes += record.encoded_len();
            records.push(record);
            if let Some(left) = left {
                *left -= 1;
            }
            bytes < page_bytes_max && *left != Some(0)
        });
        let Some(slice) = slice else {
            self.coverage.mark("a slow scan has lost its view");
            self.open.remove(&id);
            return Reply::ScanLost;
        };
        let last = slice.is_last || open.left == Some(0);
        let age_ms = open.age_ms;
        if last {
            self.close(keyspace, id);
        }
        let position = slice.position;
        let revision = keyspace.history.revision();
        let count = records.len() as u64;
        let scan = (!last).then_some(scan);
        Reply::Range(RangePage { position, revision, age_ms, count, rest: None, scan, records })
    }

    /// Moves the coverage marks hit since the last call to `out`.
    pub(crate) fn take_coverage(&mut self, out: &mut Vec<&'static str>) {
        self.coverage.take(out);
    }

    /// Closes the scans of a client that has disconnected.
    pub(crate) fn client_gone(&mut self, keyspace: &mut Keyspace, client: ClientId) {
        self.close_all(keyspace, |scan| scan.client == client);
    }

    /// Closes scans whose client has requested nothing for too long. A scan for which many
    /// overwritten values are kept times out sooner.
    pub(crate) fn close_idle(&mut self, keyspace: &mut Keyspace, bounds: &Bounds, now_us: u64) {
        for (id, scan) in &self.open {
            if now_us.saturating_sub(scan.last_used_us) > bounds.scan_stall_us
                && keyspace.views().kept_bytes(*id) > bounds.view_bytes_max
            {
                keyspace.close_view(*id);
            }
        }
        self.close_all(keyspace, |scan| {
            now_us.saturating_sub(scan.last_used_us) > SCAN_IDLE_US_MAX
        });
    }

    fn close_all(&mut self, keyspace: &mut Keyspace, is_over: impl Fn(&Scan) -> bool) {
        let over: Vec<ViewId> =
            self.open.iter().filter(|(_, scan)| is_over(scan)).map(|(id, _)| *id).collect();
        for id in over {
            self.close(keyspace, id);
        }
    }

    pub(crate) fn close(&mut self, keyspace: &mut Keyspace, id: ViewId) {
        self.open.remove(&id);
        keyspace.close_view(id);
    }
}

#[cfg(test)]
mod tests {
    use raft::Index;
    use wire::command::Op;

    use super::*;
    use crate::limits::PAGE_BYTES_MAX;

    const ME: ClientId = ClientId(1);
    const CLOCK: ClusterClock = ClusterClock::stopped(0, 0);

    fn keyspace(keys: usize, value: &[u8]) -> Keyspace {
        let mut keyspace = Keyspace::default();
        for n in 0..keys {
            keyspace.apply(Index(n as u64 + 1), 0, &Op::put(format!("k{n:05}").as_bytes(), value));
        }
        keyspace
    }

    fn all(limit: Option<u64>) -> RangeRead {
        RangeRead { from: b"k".into(), limit, ..RangeRead::default() }
    }

    fn page(reply: Reply) -> RangePage {
        let Reply::Range(page) = reply else { panic!("{reply:?}") };
        page
    }

    #[test]
    fn a_scan_returns_all_keys_in_pages_of_bounded_size() {
        let mut keyspace = keyspace(1000, &[7; 1000]);
        let mut scans = Scans::new(PAGE_BYTES_MAX);
        let mut got = page(scans.open(
            &mut keyspace,
            Index(1000),
            &RequestId::of(ME.0),
            &all(None),
            None,
            &CLOCK,
        ));
        let scan = got.scan.unwrap();
        let mut keys = got.records.len();
        let mut pages = 1;
        while got.scan.is_some() {
            assert!(got.records.len() <= PAGE_BYTES_MAX / 1000 + 1);
            got = page(scans.next(&mut keyspace, ME, scan, &CLOCK));
            assert_eq!(got.position, Index(1000));
            keys += got.records.len();
            pages += 1;
        }
        assert_eq!(keys, 1000);
        assert!(pages > 3);
        assert_eq!(scans.next(&mut keyspace, ME, scan, &CLOCK), Reply::ScanLost, "it is over");
        assert_eq!(keyspace.views().count(), 0);
    }

    #[test]
    fn a_scan_stops_at_its_key_limit_across_pages_and_is_then_closed() {
        let mut keyspace = keyspace(1000, &[7; 1000]);
        let mut scans = Scans::new(PAGE_BYTES_MAX);
        for limit in [0, 1, 300, 999, 1000, 1001] {
            let mut got = page(scans.open(
                &mut keyspace,
                Index(1000),
                &RequestId::of(ME.0),
                &all(Some(limit)),
                None,
                &CLOCK,
            ));
            let mut keys = got.records.len();
            while let Some(scan) = got.scan {
                got = page(scans.next(&mut keyspace, ME, scan, &CLOCK));
                keys += got.records.len();
            }
            assert_eq!(keys as u64, limit.min(1000));
            assert_eq!(keyspace.views().count(), 0);
        }
    }

    #[test]
    fn a_scan_belongs_to_its_client_and_ends_on_disconnect_or_after_a_timeout() {
        let mut keyspace = keyspace(1000, &[7; 1000]);
        let mut scans = Scans::new(PAGE_BYTES_MAX);
        let got = page(scans.open(
            &mut keyspace,
            Index(1000),
            &RequestId::of(ME.0),
            &all(None),
            None,
            &CLOCK,
        ));
        assert_eq!(
            scans.next(&mut keyspace, ClientId(2), got.scan.unwrap(), &CLOCK),
            Reply::ScanLost
        );
        scans.client_gone(&mut keyspace, ME);
        assert_eq!(scans.next(&mut keyspace, ME, got.scan.unwrap(), &CLOCK), Reply::ScanLost);
        scans.open(&mut keyspace, Index(1000), &RequestId::of(ME.0), &all(None), None, &CLOCK);
        scans.close_idle(&mut keyspace, &Bounds::default(), SCAN_IDLE_US_MAX);
        assert_eq!(keyspace.views().count(), 1);
        scans.close_idle(&mut keyspace, &Bounds::default(), SCAN_IDLE_US_MAX + 1);
        assert_eq!(keyspace.views().count(), 0);
    }

    #[test]
    fn a_scan_that_retains_many_deleted_values_is_closed_only_if_its_client_stalls() {
        let mut keyspace = keyspace(10, &[7; 1000]);
        let mut scans = Scans::new(1);
        let bounds = Bounds { view_bytes_max: 1000, ..Bounds::default() };
        let scan = page(scans.open(
            &mut keyspace,
            Index(10),
            &RequestId::of(ME.0),
            &all(None),
            None,
            &CLOCK,
        ))
        .scan
        .unwrap();
        keyspace.apply(Index(11), 0, &wire::OwnedOp::delete_prefix(b"k").borrow().unwrap());
        keyspace.remove_some();
        for (idle_us, is_lost) in [(bounds.scan_stall_us, false), (bounds.scan_stall_us + 1, true)]
        {
            scans.close_idle(&mut keyspace, &bounds, idle_us);
            assert_eq!(scans.next(&mut keyspace, ME, scan, &CLOCK) == Reply::ScanLost, is_lost);
        }
    }

    #[test]
    fn a_scan_id_from_before_a_snapshot_install_is_refused_and_matches_no_later_scan() {
        let mut old = keyspace(1000, &[7; 1000]);
        let mut scans = Scans::new(PAGE_BYTES_MAX);
        let lost =
            page(scans.open(&mut old, Index(1000), &RequestId::of(ME.0), &all(None), None, &CLOCK))
                .scan
                .unwrap();
        let mut new = keyspace(1000, &[8; 1000]).replacing(&old);
        let mut scans = Scans::new(PAGE_BYTES_MAX);
        let later =
            page(scans.open(&mut new, Index(1001), &RequestId::of(ME.0), &all(None), None, &CLOCK))
                .scan
                .unwrap();
        assert_eq!(scans.next(&mut new, ME, lost, &CLOCK), Reply::ScanLost);
        assert_eq!(page(scans.next(&mut new, ME, later, &CLOCK)).position, Index(1001));
    }

    #[test]
    fn open_scans_are_limited_per_client() {
        let mut keyspace = keyspace(1000, &[7; 1000]);
        let mut scans = Scans::new(PAGE_BYTES_MAX);
        let mut open = 0;
        while open < 2 * CLIENT_SCANS_MAX {
            let client = ClientId((open / CLIENT_SCANS_MAX) as u64);
            assert!(scans.may_open(client), "{open} are open");
            scans.open(
                &mut keyspace,
                Index(1000),
                &RequestId::of(client.0),
                &all(None),
                None,
                &CLOCK,
            );
            open += 1;
            assert_eq!(scans.may_open(client), open % CLIENT_SCANS_MAX != 0, "{open} are open");
        }
        scans.client_gone(&mut keyspace, ClientId(0));
        assert!(scans.may_open(ClientId(1000)) && scans.may_open(ClientId(0)));
        assert!(!scans.may_open(ClientId(1)));
    }
}
