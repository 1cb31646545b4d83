//! Snapshots on real processes: the log stays short, a restart loads a snapshot and the rest of the
//! log, and a node that was down gets a snapshot while the others serve.

use std::path::PathBuf;
use std::time::Duration;

use tests::client::Client;
use tests::cluster::CALM_TICKS;
use tests::load::Load;
use tests::raw::Raw;
use tests::wait::{WAIT_MAX, let_pass};
use tests::{Cluster, host, wait_for, wait_until};
use wire::{Query, RangeRead, Reply, Request};

const KIB: usize = 1024;

/// Starts a cluster of `size` nodes with the given `--max-log-bytes`.
fn cluster(size: usize, max_log_bytes: &str) -> Cluster {
    let mut cluster = Cluster::prepare(size);
    cluster.run_args = ["--max-log-bytes", max_log_bytes].map(String::from).into();
    cluster.start_all();
    cluster.wait_healthy();
    cluster
}

fn put_all(cluster: &Cluster, keys: std::ops::Range<usize>, value: &str) {
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    for key in keys {
        client.put(&format!("key {key:05}"), format!("{value} {key:0500}")).expect("a put");
    }
}

fn check_all(cluster: &Cluster, keys: std::ops::Range<usize>, value: &str) {
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    for key in keys {
        let found = client.get(&format!("key {key:05}")).expect("a read");
        assert_eq!(
            found.map(|value| String::from_utf8(value).expect("text")),
            Some(format!("{value} {key:0500}")),
            "key {key}"
        );
    }
}

fn snapshot_index(cluster: &Cluster, number: usize) -> u64 {
    cluster.status().number(&cluster.nodes[number].name, "snapshot_index").unwrap_or(0)
}

/// Stops a node, writes until the logs of the others no longer contain the entries that it needs,
/// and starts it again.
fn fall_behind(
    cluster: &mut Cluster,
    number: usize,
    mut leave: impl FnMut(&mut Cluster),
    mut come_back: impl FnMut(&mut Cluster),
) {
    put_all(cluster, 0..50, "first");
    cluster.wait_equal();
    let applied =
        cluster.status().number(&cluster.nodes[number].name, "applied_index").expect("it answers");
    leave(cluster);
    put_all(cluster, 20..300, "second");
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    client.put("gone", "1").expect("a put");
    wait_until("the others have compacted their logs", WAIT_MAX, || {
        let status = cluster.status();
        let others = (0..cluster.nodes.len())
            .filter(|other| *other != number)
            .map(|other| &cluster.nodes[other].name);
        others.into_iter().all(|name| status.number(name, "first_log_index") > Some(applied + 1))
    });
    let load = Load::start(&cluster.endpoints(), 4);
    load.wait_progress(20);
    come_back(cluster);
    wait_for("it is caught up by a snapshot", WAIT_MAX, || {
        load.wait_progress(20); // whatever is sent to it, the others serve
        if cluster.log(number).contains("caught up") { Ok(()) } else { Err(cluster.log(number)) }
    });
    let recording = load.stop();
    cluster.wait_equal();
    recording.check_all(&cluster.endpoints_of([number]));
    check_all(cluster, 0..20, "first");
    check_all(cluster, 20..300, "second");
}

#[test]
fn a_node_that_was_down_catches_up_with_a_snapshot_while_the_others_serve() {
    let mut cluster = cluster(3, "16KiB");
    let victim = cluster.follower();
    fall_behind(
        &mut cluster,
        victim,
        |cluster| cluster.kill(victim),
        |cluster| cluster.start_node(victim),
    );
    // The received snapshot must survive a restart.
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_healthy();
    cluster.wait_equal();
    check_all(&cluster, 20..300, "second");
}

#[test]
fn a_leader_that_was_paused_catches_up_with_a_snapshot_while_the_others_serve() {
    let mut cluster = cluster(3, "16KiB");
    let victim = cluster.leader();
    // A node that is only paused may find the missing entries in its sockets, because the leader
    // went on sending to it.
    fall_behind(
        &mut cluster,
        victim,
        |cluster| cluster.cut_off(victim),
        |cluster| cluster.resume(victim),
    );
}

#[test]
fn a_scan_open_during_a_snapshot_install_fails_instead_of_getting_pages_of_another_scan() {
    let mut cluster = cluster(3, "16KiB");
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    for key in ["long 1", "long 2", "long 3", "long 4"] {
        client.put(key, "v".repeat(200 * KIB)).expect("a put"); // a page holds two of them
    }
    cluster.wait_equal();
    let victim = cluster.follower();
    let (mut reader, _) = Raw::client(&cluster.nodes[victim].client_addr);
    let mut asked = |request: &Request<'_>| {
        reader.request(1, request);
        reader.reply().1
    };
    let scan = Request::Read(Query::scan(
        RangeRead { from: b"long".into(), ..RangeRead::default() },
        true,
    ));
    let page = |reply: Reply| match reply {
        Reply::Range(page) => page,
        other => panic!("{other:?} answers no scan"),
    };
    let before = page(asked(&scan));
    fall_behind(
        &mut cluster,
        victim,
        |cluster| cluster.cut_off(victim),
        |cluster| cluster.resume(victim),
    );
    // If the new state numbered its scans from 1 again, a new scan would get the number of the old
    // one.
    let after = loop {
        let mut read = page(asked(&scan));
        if before.scan <= read.scan {
            break read;
        }
        while let Some(scan) = read.scan {
            read = page(asked(&Request::Read(Query::ScanNext { scan })));
        }
    };
    let lost = before.scan.expect("both go on");
    let open = after.scan.expect("both go on");
    assert_eq!(asked(&Request::Read(Query::ScanNext { scan: lost })), Reply::ScanLost);
    let next = page(asked(&Request::Read(Query::ScanNext { scan: open })));
    assert_eq!((next.position, &next.records[0].key[..]), (after.position, &b"long 3"[..]));
}

#[test]
fn a_node_that_installs_a_snapshot_loses_keys_that_are_not_in_it() {
    let mut cluster = cluster(3, "4KiB");
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    client.put("doomed", "1").expect("a put");
    cluster.wait_equal();
    let victim = cluster.follower();
    cluster.kill(victim);
    cluster.kvcli(["delete", "doomed"]).expect_code(0);
    put_all(&cluster, 0..60, "v");
    cluster.start_node(victim);
    cluster.wait_equal();
    wait_caught_up(&cluster, victim);
    cluster.kvcli_at([victim], ["get", "--stale", "doomed"]).expect_code(1);
}

#[test]
fn a_restart_loads_the_snapshot_and_the_log_after_it() {
    let mut cluster = cluster(3, "16KiB");
    for round in 0..3 {
        put_all(&cluster, 0..120, &format!("round {round}"));
        cluster.wait_equal();
        let snapshots: Vec<u64> = (0..3).map(|number| snapshot_index(&cluster, number)).collect();
        assert!(snapshots.iter().all(|index| *index > 100 * round), "{snapshots:?}");
        cluster.kill_all();
        cluster.start_all();
        cluster.wait_healthy();
        check_all(&cluster, 0..120, &format!("round {round}"));
    }
    // The files say so, too: `kvnode dump` shows a snapshot and a log that does not begin at 1.
    let node = &cluster.nodes[0];
    let dump = tests::cli::CommandOutput::kvnode(["dump".as_ref(), node.data_dir.as_os_str()])
        .expect_code(0);
    let text = String::from_utf8_lossy(&dump.stdout).into_owned();
    assert!(
        text.contains(".snap") && text.contains("00119 version "),
        "{}",
        text.chars().take(2000).collect::<String>()
    );
    assert!(!text.contains(" i1/t0 "), "entry 1 is long gone: {text}");
}

#[test]
fn the_log_stays_short_under_load_and_the_term_does_not_change() {
    const MAX: u64 = 1000;
    let mut cluster = Cluster::prepare(3);
    cluster.run_args = ["--max-log-bytes", &MAX.to_string()].map(String::from).into();
    cluster.start_all_calm(CALM_TICKS);
    cluster.save_no_history();
    let term = cluster.status().term();
    let load = Load::start(&cluster.endpoints(), 3);
    let mut longest = 0;
    for _ in 0..20 {
        load.wait_progress(10);
        let status = cluster.status();
        for node in &cluster.nodes {
            let log_bytes = status.number(&node.name, "log_bytes").unwrap_or(0);
            longest = longest.max(log_bytes);
            assert!(log_bytes <= 8 * MAX, "{} has a log of {log_bytes} bytes", node.name);
        }
    }
    let recording = load.stop();
    host::report(format!(
        "the longest of 60 samples under load: {longest} bytes of log at --max-log-bytes {MAX}"
    ));
    recording.check_all(&cluster.endpoints());
    cluster.wait_equal();
    let status = cluster.status();
    assert_eq!(status.term(), term, "the leader was never held up for an election timeout");
    assert!(
        cluster.nodes.iter().all(|node| status.number(&node.name, "snapshot_index") > Some(50)),
        "no snapshots: {:#}",
        status.0
    );
}

#[test]
fn acknowledged_appends_survive_sigkill_while_snapshots_are_taken() {
    let mut random = fastrand::Rng::with_seed(host::seed());
    let mut cluster = cluster(3, "2KiB");
    let load = Load::start(&cluster.endpoints(), 4);
    for _ in 0..10 {
        load.wait_progress(20);
        let_pass(Duration::from_millis(random.u64(0..100)));
        if random.u8(..4) == 0 {
            cluster.kill_all();
            cluster.start_all();
        } else {
            let victim = random.usize(..3);
            cluster.kill(victim);
            load.wait_progress(5);
            cluster.start_node(victim);
        }
    }
    let recording = load.stop();
    cluster.wait_healthy();
    cluster.wait_equal();
    recording.check_all(&cluster.endpoints());
    assert!(snapshot_index(&cluster, 0) > 100);
}

/// Waits until a running node has removed its older snapshots, and returns the path of the
/// remaining one.
fn snapshot_file(cluster: &Cluster, number: usize) -> PathBuf {
    let dir = cluster.nodes[number].data_dir.join("snapshot");
    wait_for("one snapshot is left", WAIT_MAX, || {
        let entries = std::fs::read_dir(&dir).expect("a directory of snapshots");
        // An old file may be removed between listing and reading.
        let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
        files.retain(|path| path.extension().is_some_and(|extension| extension == "snap"));
        if files.len() == 1 { Ok(files.remove(0)) } else { Err(format!("{files:?}")) }
    })
}

/// Changes the snapshot of a cluster of one node, and deletes the parity that could rebuild it;
/// returns the exit code and the log of the next start.
fn start_with(change: impl Fn(&mut Vec<u8>)) -> (i32, String) {
    let mut cluster = cluster(1, "4KiB");
    put_all(&cluster, 0..60, "v");
    assert!(snapshot_index(&cluster, 0) > 10);
    let early_segment = cluster.nodes[0].data_dir.join("log/0000000000000002.seg");
    tests::wait_until("the log alone is not enough", WAIT_MAX, || !early_segment.exists());
    let path = snapshot_file(&cluster, 0);
    assert!(cluster.terminate(0).success());
    let mut bytes = std::fs::read(&path).expect("it can be read");
    change(&mut bytes);
    std::fs::write(&path, bytes).expect("it can be written");
    std::fs::remove_file(cluster.nodes[0].data_dir.join("parity")).expect("it exists");
    cluster.start_node(0);
    let status = cluster.wait_end(0);
    (status.code().expect("it ends by itself"), cluster.log(0))
}

#[test]
fn a_damaged_snapshot_exits_65_and_names_file_offset_and_what_to_do() {
    for what in
        ["a bit in the middle", "a bit in the header", "its end is missing", "bytes behind its end"]
    {
        let (code, log) = start_with(|bytes| match what {
            "a bit in the middle" => {
                let middle = bytes.len() / 2;
                bytes[middle] ^= 1;
            }
            "a bit in the header" => bytes[30] ^= 1,
            "its end is missing" => bytes.truncate(bytes.len() - 1),
            _ => bytes.push(0),
        });
        assert_eq!(code, 65, "{what}: {log}");
        let last = log.lines().last().unwrap_or_default();
        assert!(
            last.contains("/snapshot/")
                && last.contains("offset")
                && last.contains("`kvnode restore`"),
            "{what}: {last}"
        );
    }
}

/// Recomputes the checksum at the end of a snapshot's header, after a field was changed.
fn fix_header_checksum(bytes: &mut [u8]) {
    const CHECKSUM_OFFSET: usize = 60;
    let crc = wire::checksum(&bytes[..CHECKSUM_OFFSET]);
    bytes[CHECKSUM_OFFSET..][..4].copy_from_slice(&crc.to_le_bytes());
}

#[test]
fn a_snapshot_of_a_newer_format_or_of_another_cluster_is_not_reported_as_damage() {
    let (code, log) = start_with(|bytes| {
        bytes[8..12].copy_from_slice(&9u32.to_le_bytes());
        fix_header_checksum(bytes);
    });
    assert_eq!(code, 78, "{log}");
    assert!(log.contains("format version 9"), "{log}");
    let (code, log) = start_with(|bytes| {
        bytes[12] ^= 1;
        fix_header_checksum(bytes);
    });
    assert_eq!(code, 65, "{log}");
    assert!(log.contains("another cluster"), "{log}");
}

#[test]
fn a_small_snapshot_is_complete_when_the_write_that_triggered_it_is_acknowledged() {
    // A snapshot of a small state is written in one go: it is there as soon as the write that made
    // it due is answered.
    let cluster = cluster(1, "4KiB");
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    for _ in 0..5 {
        let before = snapshot_index(&cluster, 0);
        client.put("k", vec![b'v'; 5 * KIB]).expect("a put");
        let after = snapshot_index(&cluster, 0);
        assert!(after > before, "no snapshot between {before} and {after}");
    }
}

#[test]
fn a_damaged_snapshot_on_the_disk_of_the_leader_is_refused_and_taken_again() {
    let mut cluster = Cluster::prepare(3);
    cluster.run_args = ["--max-log-bytes", "16KiB"].map(String::from).into();
    cluster.start_all_calm(CALM_TICKS); // or another would lead, whose snapshot is intact
    put_all(&cluster, 0..50, "first");
    let (leader, victim) = cluster.leader_and_follower();
    cluster.kill(victim);
    put_all(&cluster, 0..200, "second");
    let path = snapshot_file(&cluster, leader);
    let mut bytes = std::fs::read(&path).expect("it can be read");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    // In place: the leader may have it open.
    let file = std::fs::OpenOptions::new().write(true).open(&path).expect("it can be written");
    std::os::unix::fs::FileExt::write_at(&file, &bytes[middle..=middle], middle as u64)
        .expect("one byte");
    cluster.start_node(victim);
    cluster.wait_equal();
    let log = wait_caught_up(&cluster, victim);
    match log.lines().find(|line| line.contains("cannot be used")) {
        Some(refused) => assert!(
            refused.contains("offset") && refused.contains(&cluster.nodes[leader].name),
            "{refused}"
        ),
        None => assert!(
            cluster.log(leader).contains("damage found"),
            "unless the scrub was first, it was taken for good: {log}"
        ),
    }
    check_all(&cluster, 0..200, "second");
}

/// Returns the node's log once it reports a received snapshot. Log lines are buffered, so the line
/// may come after the new state is served.
fn wait_caught_up(cluster: &Cluster, node: usize) -> String {
    wait_for("it is caught up by a snapshot", WAIT_MAX, || {
        let log = cluster.log(node);
        if log.contains("caught up") { Ok(log) } else { Err(log) }
    })
}
