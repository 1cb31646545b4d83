//! Hundreds of clients that do not read their replies, do not finish their requests, or reconnect
//! all the time: they get no more than their share of memory, and other clients are served.

use tests::client::Client;
use tests::cluster::CALM_TICKS;
use tests::process::memory_kib;
use tests::raw::{self, Raw};
use tests::wait::WAIT_MAX;
use tests::{Cluster, host, wait_until};
use wire::{BusyReason, Frame, Kind, Query, RangeRead, RejectedReason, Reply, Request};

const MIB: usize = 1 << 20;

/// Returns the peak memory of the node's process.
fn peak_mib(cluster: &Cluster) -> u64 {
    memory_kib(cluster.pid(0), "VmHWM:") / 1024
}

fn resident_mib(cluster: &Cluster) -> u64 {
    memory_kib(cluster.pid(0), "VmRSS:") / 1024
}

/// Starts a node with a value of 1 MiB in the key `large` and a small one in `small`.
fn node_with_values() -> Cluster {
    let cluster = Cluster::start(1);
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    client.put("large", vec![b'v'; MIB]).expect("enough space");
    client.put("small", "v").expect("enough space");
    cluster
}

/// Connects `count` clients, each of which sends `request` 64 times and reads no reply.
fn clients_that_do_not_read(cluster: &Cluster, count: usize, request: &Request<'_>) -> Vec<Raw> {
    (0..count)
        .map(|_| {
            let (mut raw, _) = Raw::client(&cluster.nodes[0].client_addr);
            for id in 0..64 {
                raw.request(id, request);
            }
            raw
        })
        .collect()
}

#[test]
fn a_client_that_requests_64_large_values_at_once_gets_all_and_uses_little_memory() {
    let cluster = node_with_values();
    let before = resident_mib(&cluster);
    for request in [Request::Read(Query::get(b"large")), Request::Read(Query::get_stale(b"large"))]
    {
        let raws = clients_that_do_not_read(&cluster, 8, &request);
        // A later client is answered, so the node has handled the earlier requests.
        cluster.kvcli(["get", "small"]).expect_code(0);
        for mut raw in raws {
            let mut ids: Vec<u64> = Vec::new();
            while ids.len() < 64 {
                match raw.reply() {
                    (id, Reply::Records { records, .. }) => {
                        assert_eq!(records[0].value.len(), MIB);
                        ids.push(id);
                    }
                    other => panic!("{other:?}"),
                }
            }
            ids.sort_unstable();
            assert!(ids.into_iter().eq(0..64));
        }
    }
    let grown = peak_mib(&cluster) - before;
    host::report(format!(
        "8 clients with 64 large values each under way: {grown} MiB more at the peak"
    ));
    assert!(grown < 64, "{grown} MiB more for 8 clients");
}

#[test]
fn clients_that_do_not_read_hold_limited_memory_and_others_are_served() {
    let cluster = node_with_values();
    let before = resident_mib(&cluster);
    let stalled = clients_that_do_not_read(&cluster, 150, &Request::Read(Query::get(b"large")));
    // Small replies are sent at once, large ones when the stalled clients have reached their time
    // limit.
    cluster.kvcli(["get", "small"]).expect_code(0);
    cluster.kvcli(["put", "another", "v"]).expect_code(0);
    assert_eq!(cluster.kvcli(["get", "large"]).expect_code(0).stdout.len(), MIB);
    let grown = peak_mib(&cluster) - before;
    host::report(format!(
        "150 clients that do not read 64 large values each: {grown} MiB more at the peak"
    ));
    assert!(grown < 256, "{grown} MiB more for 150 clients");
    wait_until("some are disconnected", WAIT_MAX, || {
        cluster.log(0).contains("does not read its replies")
    });
    drop(stalled);
    assert_eq!(cluster.kvcli(["get", "large"]).expect_code(0).stdout.len(), MIB);
}

#[test]
#[ignore = "full tier"]
fn unfinished_requests_hold_limited_memory_for_a_limited_time() {
    let cluster = node_with_values();
    let before = resident_mib(&cluster);
    // An incomplete request of 3 MiB.
    let part = &raw::frame(Kind::Request, &vec![0; 3 * MIB - 9])[..2 * MIB + MIB / 2];
    let mut unfinished: Vec<Raw> =
        (0..200).map(|_| Raw::client(&cluster.nodes[0].client_addr).0).collect();
    for raw in &mut unfinished {
        raw.send(part);
    }
    // Complete requests are served at the same time, even large ones.
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    client.put("large", vec![b'w'; MIB]).expect("undamaged data");
    let grown = peak_mib(&cluster) - before;
    host::report(format!(
        "200 clients in the middle of a request of 3 MiB: {grown} MiB more at the peak"
    ));
    assert!(grown < 384, "{grown} MiB more for 200 unfinished requests");
    // Those that have got memory are closed, and the others are told to try again.
    let answers = unfinished.iter_mut().filter_map(|raw| raw.frame_or_end(2 * WAIT_MAX));
    let replies = answers.map(|(kind, body)| wire::decode_reply(Frame { kind, body: &body }));
    let busy = Reply::Busy { reason: BusyReason::Waiting };
    let refused = replies.inspect(|reply| assert_eq!(*reply, Ok((0, busy.clone())))).count();
    assert!((100..200).contains(&refused), "{refused}");
    let why = "it does not finish its request";
    wait_until("the log says why", WAIT_MAX, || cluster.log(0).contains(why));
}

#[test]
fn pending_scans_of_disconnected_clients_do_not_block_later_scans() {
    let mut cluster = Cluster::prepare(3);
    cluster.start_all_calm(CALM_TICKS);
    let leader = cluster.leader();
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    for key in ["a", "b", "c"] {
        client.put(key, vec![b'v'; 200_000]).expect("enough space");
    }
    let others = || (0..3).filter(move |number| *number != leader);
    for number in others() {
        cluster.pause(number);
    }
    let scan = Request::Read(Query::scan(RangeRead::default(), false));
    for _ in 0..300 {
        let (mut raw, _) = Raw::client(&cluster.nodes[leader].client_addr);
        raw.request(1, &scan);
    }
    // When the node answers a later client, it has handled the earlier requests and the ends of
    // their connections.
    let (mut last, _) = Raw::client(&cluster.nodes[leader].client_addr);
    last.request(1, &Request::Read(Query::get_stale(b"a")));
    last.reply();
    for number in others() {
        cluster.resume(number);
    }
    let dump = cluster.kvcli_at([leader], ["dump"]).expect_code(0);
    assert!(dump.stdout.len() > 600_000);
}

#[test]
fn a_request_of_an_unknown_type_is_rejected_and_the_next_one_served() {
    let cluster = node_with_values();
    let (mut raw, _) = Raw::client(&cluster.nodes[0].client_addr);
    let unknown = [&7_u64.to_le_bytes()[..], &[200], b"whatever a later version sends"].concat();
    raw.send(&raw::frame(Kind::Request, &unknown));
    assert_eq!(raw.reply(), (7, Reply::Rejected { reason: RejectedReason::Version }));
    raw.request(8, &Request::Read(Query::get(b"small")));
    assert!(matches!(raw.reply(), (8, Reply::Records { records, .. }) if records.len() == 1));
}
