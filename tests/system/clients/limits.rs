//! Writes beyond a limit are refused with 3 and have no effect, and freed space is used. No
//! acknowledged write is lost because of a full disk or full memory.

use std::io::{ErrorKind, Read as _};
use std::net::{SocketAddrV4, TcpStream};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrIn, bind, connect, socket};
use raft::Index;
use tests::client::{Client, Failed};
use tests::cluster::CALM_TICKS;
use tests::disk::SmallDisk;
use tests::raw::Raw;
use tests::values::{value, value_lines};
use tests::wait::{WAIT_MAX, let_pass, repeat};
use tests::{Cluster, CommandOutput, host, wait_until};
use wire::{BusyReason, EventsRead, Op, Query, RangeRead, Reply, Request, SessionId, WriteId};

/// Writes values of this length to numbered keys until one is refused. Returns the number of
/// successful puts and the message of the refusal.
#[track_caller]
fn put_until_refused(client: &mut Client, prefix: &str, len: usize) -> (usize, String) {
    for number in 0..10_000 {
        match client.put(&format!("{prefix}{number:05}"), value(number, len)) {
            Ok(_) => {}
            Err(Failed::NotDone(why)) => return (number, why),
            Err(Failed::Unknown(why)) => panic!("a write that is refused is not unknown: {why}"),
        }
    }
    panic!("10000 values of {len} bytes fit")
}

#[track_caller]
fn expect_all(client: &mut Client, prefix: &str, count: usize, len: usize) {
    for number in 0..count {
        let key = format!("{prefix}{number:05}");
        assert!(
            client.get(&key).expect("a read") == Some(value(number, len)),
            "{key} was acknowledged and is lost"
        );
    }
}

/// Deletes the keys below `app/`, fills the store with keys below `junk/`, and reverts both. The
/// revert needs several transactions, and must free space before it restores `app/`, although those
/// keys sort first.
#[test]
fn du_shows_what_has_filled_a_store_and_a_large_revert_succeeds_although_it_is_full() {
    let mut cluster = Cluster::prepare(1);
    cluster.run_args.extend(["--max-data-bytes", "1MiB"].map(String::from));
    cluster.start_all();
    let lines: String = (1000..2100).map(|number| format!("app/{number}\tv\n")).collect();
    cluster.kvcli_reading(lines.as_bytes(), ["load"]).expect_code(0);
    let before = cluster.clerk().get("any").expect("a reply").position.0.to_string();
    cluster.kvcli(["delete", "--prefix", "app/"]).expect_code(0);
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    let (count, _) = put_until_refused(&mut client, "junk/", 100_000);

    cluster.kvcli(["doctor"]).expect_code(1).expect_stdout(&["kvcli du"]);
    let bytes = cluster.status().number("n1", "data_bytes").expect("it answers");
    cluster.kvcli(["du"]).expect_code(0).expect_stdout(&[&format!("{bytes}\t{count}\tjunk/\n")]);
    let mut revert =
        cluster.kvcli_command(&cluster.endpoints(), ["revert", "--all", "--yes", "--to", &before]);
    revert.env("XDG_STATE_HOME", cluster.path());
    tests::CommandOutput::run(revert, b"").expect_code(0);
    assert_eq!(cluster.kvcli(["dump"]).expect_code(0).stdout, lines.as_bytes());
}

#[test]
fn at_max_data_bytes_deletes_free_memory_and_a_restart_loses_nothing() {
    const LEN: usize = 100_000;
    let mut cluster = Cluster::prepare(3);
    let tests_own = cluster.run_args.clone();
    cluster.run_args.extend(["--max-data-bytes", "1MiB"].map(String::from));
    cluster.start_all();
    cluster.wait_healthy();
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    let (count, why) = put_until_refused(&mut client, "k", LEN);
    assert!(
        (10..=12).contains(&count) && why.contains("--max-data-bytes"),
        "{count} values: {why}"
    );
    // A write that fits is accepted, even with little space left.
    cluster.kvcli(["append", "k00000", ""]).expect_code(0);
    let more = "more".repeat(LEN / 4);
    for command in [
        &["put", "new", &more][..],
        &["append", "k00000", &more],
        &["cas", "new", "--absent", &more],
    ] {
        cluster
            .kvcli(command)
            .expect_code(3)
            .expect_output(&["--max-data-bytes", "deletes still work"]);
    }
    expect_all(&mut client, "k", count, LEN);
    cluster.wait_equal();
    let full = cluster.status();

    // The limit applies only to new proposals, not to entries in the log: with a tenth of it, all
    // keys still exist after a restart.
    cluster.kill_all();
    cluster.run_args = tests_own;
    cluster.run_args.extend(["--max-data-bytes", "100KiB"].map(String::from));
    cluster.start_all();
    cluster.kvcli(["wait", "--all"]).expect_code(0);
    cluster.wait_equal();
    let again = cluster.status();
    assert_eq!(again.number("n1", "data_bytes"), full.number("n1", "data_bytes"));
    expect_all(&mut client, "k", count, LEN);
    cluster.kvcli(["put", "another", "v"]).expect_code(3).expect_output(&["--max-data-bytes"]);
    for number in 1..count {
        cluster.kvcli(["delete", "--must-exist", &format!("k{number:05}")]).expect_code(0);
    }
    cluster.kvcli(["put", "another", "v"]).expect_code(0);
    assert_eq!(cluster.kvcli(["get", "another"]).expect_code(0).stdout, b"v");
    expect_all(&mut client, "k", 1, LEN);
    cluster.wait_equal();
}

/// Checks that a node with limited memory refuses writes at the default of `--max-data-bytes`,
/// before a failed allocation could abort it.
#[test]
fn a_node_refuses_writes_before_its_memory_is_exhausted() {
    let mut cluster = Cluster::prepare(1);
    cluster.nodes[0].wrapper =
        ["sh", "-c", r#"ulimit -v 262144; exec "$0" "$@""#].map(String::from).into();
    cluster.start_all();
    cluster.wait_healthy();
    assert!(
        cluster.log(0).contains("keys and values may take 64.0 MiB, a quarter, of 256.0 MiB"),
        "{}",
        cluster.log(0)
    );
    let small: Vec<u8> =
        (0..20_000).flat_map(|number| format!("{number}\t{number}\n").into_bytes()).collect();
    cluster.kvcli_reading(&small, ["load"]).expect_code(0);
    let ran = cluster
        .kvcli_reading(&value_lines(1000, 64 << 10), ["load"])
        .expect_code(3)
        .expect_output(&["--max-data-bytes"]);
    let done = ran
        .stderr
        .lines()
        .find_map(|line| line.split_once(" lines done")?.0.parse().ok())
        .expect("an account");
    cluster.kill(0);
    cluster.start_all();
    cluster.kvcli(["wait", "--all"]).expect_code(0);
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    expect_all(&mut client, "k", done, 64 << 10);
    cluster.kvcli(["delete", "--must-exist", "k00000"]).expect_code(0);
    cluster.kvcli(["put", "k00000", "small"]).expect_code(0);
    host::report(format!(
        "20000 keys and {done} values of 64 KiB in {} KiB",
        tests::process::memory_kib(cluster.pid(0), "VmPeak:")
    ));
}

#[test]
fn a_node_with_a_full_disk_refuses_writes_serves_reads_and_recovers() {
    const LEN: usize = 16 << 10;
    if host::lacks("mount", "a_node_with_a_full_disk_refuses_writes_serves_reads_and_recovers") {
        return;
    }
    let mut cluster = Cluster::prepare(1);
    // Without snapshots no disk space is reserved for them, so the log takes the last byte.
    cluster.run_args = vec!["--max-log-bytes=-1".into()];
    let disk = SmallDisk::mount(&cluster.nodes[0].data_dir, 24 << 20);
    cluster.nodes[0].wrapper = disk.wrapper();
    cluster.start_all();
    cluster.wait_healthy();
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    client.put("before", "all this").expect("enough space");
    cluster.kvcli(["put", "--ttl=15s", "leased", "v"]).expect_code(0);
    disk.fill_except(1 << 20);
    let (count, why) = put_until_refused(&mut client, "k", LEN);
    assert!(why.contains("disk full") && why.contains(&cluster.nodes[0].client_addr), "{why}");
    let_pass(Duration::from_secs(15));
    assert_eq!(
        client.get("leased").expect("a read"),
        Some(b"v".to_vec()),
        "its owner could not renew the lease"
    );
    let pid = cluster.pid(0);
    for command in [&["put", "k", "v"][..], &["append", "k", "v"], &["delete", "k00000"]] {
        cluster.kvcli(command).expect_code(3).expect_output(&["disk full"]);
    }
    expect_all(&mut client, "k", count, LEN);
    assert_eq!(
        cluster.log(0).matches("the disk is full").count(),
        1,
        "one line\n{}",
        cluster.log(0)
    );

    // Also a node that starts on a full disk.
    cluster.kill(0);
    cluster.start_node(0);
    cluster.kvcli(["wait"]).expect_code(0);
    assert_ne!(cluster.pid(0), pid);
    expect_all(&mut client, "k", count, LEN);
    // The prepared segment was removed at the start, so there may be space for a few writes.
    let (more, why) = put_until_refused(&mut client, "more", LEN);
    assert!(why.contains("disk full"), "{why}");
    expect_all(&mut client, "more", more, LEN);

    disk.free();
    // A full disk is reported at once, and the node checks the free space repeatedly.
    wait_until("there is disk space again", WAIT_MAX, || {
        cluster.kvcli(["put", "after", "all"]).expect_one_of(&[0, 3]).code == 0
    });
    expect_all(&mut client, "k", count, LEN);
    assert_eq!(client.get("before").expect("a read"), Some(b"all this".to_vec()));
    wait_until("the lease ends", WAIT_MAX, || client.get("leased").expect("a read").is_none());
}

#[test]
fn a_disk_that_fills_under_large_writes_does_not_stop_the_node() {
    if host::lacks("mount", "a_disk_that_fills_under_large_writes_does_not_stop_the_node") {
        return;
    }
    let mut random = fastrand::Rng::with_seed(host::seed());
    for round in 0..4 {
        let mut cluster = Cluster::prepare(1);
        let disk = SmallDisk::mount(&cluster.nodes[0].data_dir, 64 << 20);
        cluster.nodes[0].wrapper = disk.wrapper();
        cluster.start_all();
        cluster.wait_healthy();
        let len = 1 << random.u32(8..=20);
        let first = random.usize(0..200);
        let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
        for number in 0..first {
            client.put(&format!("first{number:05}"), value(number, 4 << 10)).expect("enough space");
        }
        disk.fill_except(random.u64(0..4 << 20));
        // 64 batches are pending at once, and one save may contain all of them.
        let lines = value_lines((16 << 20) / len, len);
        let mut done = 0;
        let ran = repeat("the disk is full", || {
            let from = (done + 1).to_string();
            let ran = cluster
                .kvcli_reading(&lines, ["--timeout", "2s", "load", "--from-line", &from])
                .expect_one_of(&[3, 4]);
            done = ran
                .stderr
                .lines()
                .find_map(|line| line.split_once(" lines done")?.0.parse().ok())
                .expect("an account");
            // A machine that stalls may let the load end before that.
            if cluster.log(0).contains("the disk is full") { Ok(ran) } else { Err(ran) }
        });
        // Accepted writes that cannot be saved wait for space: their outcome is unknown until then.
        // The others are refused.
        let ran = if ran.code == 3 { ran.expect_output(&["disk full"]) } else { ran };
        host::report(format!(
            "round {round}: {done} values of {len} bytes behind {first} of 4 KiB, then {}",
            ran.code
        ));
        expect_all(&mut client, "k", done, len);
        expect_all(&mut client, "first", first, 4 << 10);
        disk.free();
        wait_until("there is disk space again", WAIT_MAX, || {
            cluster.kvcli(["put", "after", "all"]).expect_one_of(&[0, 3]).code == 0
        });
        let rest = lines
            .split_inclusive(|byte| *byte == b'\n')
            .take(done + 100)
            .collect::<Vec<_>>()
            .concat();
        cluster
            .kvcli_reading(&rest, ["load", "--from-line", &(done + 1).to_string()])
            .expect_code(0);
        expect_all(&mut client, "k", (done + 100).min((16 << 20) / len), len);
    }
}

#[test]
fn a_follower_with_a_full_disk_does_not_hinder_the_others_and_catches_up() {
    if host::lacks("mount", "a_follower_with_a_full_disk_does_not_hinder_the_others_and_catches_up")
    {
        return;
    }
    let mut cluster = Cluster::start(3);
    let number = cluster.follower();
    cluster.kill(number);
    let disk = SmallDisk::mount(&cluster.nodes[number].data_dir, 64 << 20);
    cluster.nodes[number].wrapper = disk.wrapper();
    cluster.start_node(number);
    cluster.wait_healthy();
    disk.fill_except(64 << 10);
    let pid = cluster.pid(number);
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    // That is more than the follower takes into its memory.
    for key in 0..200 {
        client
            .put(&format!("k{key:05}"), value(key, 64 << 10))
            .expect("the others have disk space");
    }
    wait_until("it says so", WAIT_MAX, || cluster.log(number).contains("the disk is full"));
    let status = cluster.status();
    let reason = &status.node(&cluster.nodes[number].name)["reason"];
    assert_eq!(
        (status.verdict(), reason.as_str()),
        ("degraded", Some("its disk is full")),
        "{:#}",
        status.0
    );
    let since =
        Index(status.number(&cluster.nodes[number].name, "applied_index").expect("it answers"));
    let (mut raw, _) = Raw::client(&cluster.nodes[number].client_addr);
    wait_until("it sends clients that watch to another node", WAIT_MAX, || {
        raw.request(
            1,
            &Request::Read(Query::Events(EventsRead::watch(
                RangeRead { from: b"k00199".into(), keys_only: true, ..RangeRead::default() },
                since,
                50,
            ))),
        );
        matches!(raw.reply().1, Reply::NotLeader { .. })
    });
    disk.free();
    cluster.wait_equal();
    assert_eq!(cluster.pid(number), pid, "it never stopped");
    expect_all(&mut client, "k", 200, 64 << 10);
}

#[test]
fn a_leader_with_a_full_disk_is_replaced_by_a_node_with_free_space() {
    if host::lacks("mount", "a_leader_with_a_full_disk_is_replaced_by_a_node_with_free_space") {
        return;
    }
    let mut cluster = Cluster::prepare(3);
    let mut disks = Vec::new();
    for node in &mut cluster.nodes {
        let disk = SmallDisk::mount(&node.data_dir, 64 << 20);
        node.wrapper = disk.wrapper();
        disks.push(disk);
    }
    cluster.start_all();
    cluster.wait_healthy();
    let leader = cluster.leader();
    let pid = cluster.pid(leader);
    disks[leader].fill_except(64 << 10);
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    for key in 0..100 {
        client
            .put(&format!("k{key:05}"), value(key, 64 << 10))
            .expect("the others have disk space");
    }
    // If it has stepped down already, for another reason, its disk becomes full when it receives
    // these entries.
    wait_until("its disk is full", WAIT_MAX, || cluster.log(leader).contains("the disk is full"));
    assert_ne!(cluster.leader(), leader, "{}", cluster.log(leader));
    disks[leader].free();
    cluster.wait_equal();
    assert_eq!(cluster.pid(leader), pid, "it never stopped");
    expect_all(&mut client, "k", 100, 64 << 10);
}

/// Starts a cluster whose leader stays in office for 100 seconds without replies, and also returns
/// that leader. Tests need that time to fill the leader's queues while its followers are paused.
fn cluster_with_long_timeouts() -> (Cluster, usize) {
    let mut cluster = Cluster::prepare(3);
    // A log that is never compacted has no limit of its own.
    cluster.run_args = vec!["--max-log-bytes=-1".into()];
    cluster.start_all_calm(10_000);
    let leader = cluster.leader();
    (cluster, leader)
}

fn pause_all_but(cluster: &mut Cluster, leader: usize) {
    for number in (0..3).filter(|number| *number != leader) {
        cluster.pause(number);
    }
}

fn resume_all_but(cluster: &mut Cluster, leader: usize) {
    for number in (0..3).filter(|number| *number != leader) {
        cluster.resume(number);
    }
}

/// Encodes a put as the first write of a new session.
fn put_command(session: u128, birth_index: Index, key: &[u8], value: &[u8]) -> Vec<u8> {
    let write_id =
        WriteId { session: SessionId(session), birth_index, seq: 1, first_unanswered: 1 };
    let mut command = Vec::new();
    wire::encode_write(&write_id, &Op::put(key, value), &mut command);
    command
}

#[test]
fn without_a_majority_a_leader_accepts_64_mib_refuses_the_rest_and_loses_nothing() {
    const OFFERED: usize = 160;
    let (mut cluster, leader) = cluster_with_long_timeouts();
    pause_all_but(&mut cluster, leader);
    // Three connections, each with the maximum number of pending requests.
    let mut raws: Vec<Raw> = Vec::new();
    for from in (0..OFFERED).step_by(60) {
        let (mut raw, welcome) = Raw::client(&cluster.nodes[leader].client_addr);
        for number in from..OFFERED.min(from + 60) {
            let key = format!("large{number:05}");
            let session = fastrand::u128(..);
            let command = put_command(
                session,
                welcome.applied_index,
                key.as_bytes(),
                &value(number, 1 << 20),
            );
            raw.request(number as u64, &Request::Write { command: &command });
        }
        raws.push(raw);
    }
    let mut refused = Vec::new();
    while refused.len() < OFFERED - 64 {
        for raw in &mut raws {
            while let Some((id, reply)) = raw.reply_within(Duration::from_millis(10)) {
                let is_busy = matches!(reply, Reply::Busy { reason: BusyReason::Waiting });
                assert!(
                    is_busy,
                    "{reply:?} after {} refusals\n{}",
                    refused.len(),
                    cluster.log(leader)
                );
                refused.push(id);
            }
        }
    }
    let peak = tests::process::memory_kib(cluster.pid(leader), "VmHWM:");
    host::report(format!(
        "{OFFERED} MiB offered, {} MiB refused, at most {} MiB resident",
        refused.len(),
        peak >> 10
    ));
    assert!(peak < 128 << 10, "{peak} KiB");
    let file = cluster.path().join("large");
    std::fs::write(&file, vec![b'x'; 1 << 20]).expect("a file");
    let args = [
        "--timeout".as_ref(),
        "2s".as_ref(),
        "put".as_ref(),
        "one more".as_ref(),
        "--file".as_ref(),
        file.as_os_str(),
    ];
    CommandOutput::until(3, &["busy: too many requests"], &[4], || {
        cluster.kvcli_at([leader], args)
    });

    resume_all_but(&mut cluster, leader);
    let mut done = Vec::new();
    while done.len() + refused.len() < OFFERED {
        for raw in &mut raws {
            while let Some((id, reply)) = raw.reply_within(Duration::from_millis(10)) {
                assert!(
                    matches!(reply, Reply::Written(_)),
                    "{reply:?} after {} were done\n{}",
                    done.len(),
                    cluster.log(leader)
                );
                done.push(id);
            }
        }
    }
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    for number in 0..OFFERED {
        let expected = done.contains(&(number as u64)).then(|| value(number, 1 << 20));
        assert!(
            client.get(&format!("large{number:05}")).expect("a read") == expected,
            "{number}: done {done:?}"
        );
    }
    cluster.kvcli(["get", "one more"]).expect_code(1);
    cluster.kvcli(["put", "one more", "now"]).expect_code(0);
    cluster.wait_equal();
}

#[test]
fn a_leader_with_65536_pending_requests_replies_busy_to_more_and_serves_them_later() {
    const CONNECTIONS: usize = 1024;
    if host::lacks(
        "files",
        "a_leader_with_65536_pending_requests_replies_busy_to_more_and_serves_them_later",
    ) {
        return;
    }
    let (mut cluster, leader) = cluster_with_long_timeouts();
    cluster.kvcli(["put", "k", "v"]).expect_code(0);
    let mut raws: Vec<Raw> =
        (0..CONNECTIONS).map(|_| Raw::client(&cluster.nodes[leader].client_addr).0).collect();
    pause_all_but(&mut cluster, leader);
    // Only reads that were requested before the others were stopped could be answered.
    for raw in &mut raws {
        for id in 0..64 {
            raw.request(id, &Request::Read(Query::get(b"k")));
        }
    }
    // The node may not have read all of them yet: send more until the table is full.
    let (mut extra, _) = Raw::client(&cluster.nodes[leader].client_addr);
    let is_full = (0..64).any(|id| {
        extra.request(id, &Request::Read(Query::get(b"k")));
        matches!(
            extra.reply_within(Duration::from_secs(1)),
            Some((_, Reply::Busy { reason: BusyReason::Waiting }))
        )
    });
    assert!(is_full, "{}", cluster.log(leader));
    for command in [&["put", "k", "another"][..], &["get", "k"], &["scan"], &["delete", "k"]] {
        let args = || ["--timeout", "500ms"].into_iter().chain(command.iter().copied());
        CommandOutput::until(3, &["busy: too many requests are waiting"], &[4], || {
            cluster.kvcli_at([leader], args())
        });
    }
    resume_all_but(&mut cluster, leader);
    let mut served = 0;
    for _ in 0..64 {
        for raw in &mut raws {
            match raw.reply().1 {
                Reply::Records { records, .. } => served += usize::from(records[0].value == b"v"),
                Reply::Busy { reason: BusyReason::Waiting } => {}
                other => panic!("{other:?}\n{}", cluster.log(leader)),
            }
        }
    }
    assert!(served >= (CONNECTIONS - 1) * 64, "only {served}: ours took the place of few");
    cluster.kvcli(["put", "k", "another"]).expect_code(0);
}

#[test]
fn a_node_with_256_open_scans_replies_busy_to_further_scans_until_some_are_closed() {
    let cluster = Cluster::start(1);
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    for number in 0..4 {
        client.put(&format!("k{number:05}"), value(number, 200_000)).expect("enough space");
    }
    let scan = Request::Read(Query::scan(RangeRead::default(), false));
    // Eight scans each, because a single client gets *busy* at its ninth.
    let mut busy = 0;
    let raws: Vec<Raw> = (0..=32)
        .map(|number| {
            let (mut raw, _) = Raw::client(&cluster.nodes[0].client_addr);
            for id in 0..if number == 0 { 9 } else { 8 } {
                raw.request(id, &scan);
                match raw.reply().1 {
                    Reply::Range(page) => assert!(page.scan.is_some(), "it is still open"),
                    Reply::Busy { reason: BusyReason::Waiting } => busy += 1,
                    other => panic!("{other:?}"),
                }
            }
            raw
        })
        .collect();
    assert_eq!(busy, 1 + 8, "of the first client, and of the one beyond the last");
    CommandOutput::until(3, &["busy"], &[], || cluster.kvcli(["--timeout", "500ms", "dump"]));
    cluster.kvcli(["get", "k00000"]).expect_code(0);
    drop(raws);
    assert!(cluster.kvcli(["dump"]).expect_code(0).stdout.len() > 800_000);
}

/// Returns the processor time that a process has used, in hundredths of a second.
fn cpu_ticks(pid: u32) -> u64 {
    let stat = procfs::process::Process::new(pid.cast_signed()).and_then(|it| it.stat());
    stat.map(|stat| stat.utime + stat.stime).expect("a process")
}

/// Opens `count` connections that send nothing, spread over `sources` local IP addresses.
fn connect_many(address: &str, sources: usize, count: usize) -> Vec<TcpStream> {
    let address = address.parse::<SocketAddrV4>().expect("an address");
    let connect = |number: usize| {
        let socket = socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)
            .expect("a socket");
        let source =
            SockaddrIn::new(127, 0, 1, u8::try_from(number % sources).expect("fewer than 256"), 0);
        bind(socket.as_raw_fd(), &source).expect("an address of this machine");
        connect(socket.as_raw_fd(), &SockaddrIn::from(address)).expect("the kernel takes it");
        TcpStream::from(socket)
    };
    (0..count).map(connect).collect()
}

fn with_descriptors(nodes: usize, descriptors: usize) -> Cluster {
    let mut cluster = Cluster::prepare(nodes);
    let script = format!("ulimit -n {descriptors}; exec \"$0\" \"$@\"");
    for node in &mut cluster.nodes {
        node.wrapper = ["sh", "-c", &script].map(String::from).into();
    }
    cluster
}

#[test]
fn unfinished_handshakes_from_one_address_get_at_most_a_quarter_of_the_connection_limit() {
    const DESCRIPTORS: usize = 512; // half for clients, a quarter for nodes
    if host::lacks(
        "files",
        "unfinished_handshakes_from_one_address_get_at_most_a_quarter_of_the_connection_limit",
    ) {
        return;
    }
    let mut cluster = with_descriptors(1, DESCRIPTORS);
    cluster.start_all();
    cluster.kvcli(["put", "k", "v"]).expect_code(0);
    let floods = [&cluster.nodes[0].client_addr, &cluster.nodes[0].peer_addr]
        .map(|address| connect_many(address, 1, DESCRIPTORS));
    for (streams, max) in floods.iter().zip([DESCRIPTORS / 2, DESCRIPTORS / 4]) {
        for socket in streams {
            socket.set_nonblocking(true).expect("a socket");
        }
        let is_open = |mut socket: &TcpStream| {
            socket.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
        };
        wait_until("the others are closed", WAIT_MAX, || {
            streams.iter().filter(|socket| is_open(socket)).count() <= max / 4
        });
    }
    assert_eq!(
        cluster.log(0).matches("connections from there have not greeted yet").count(),
        2,
        "{}",
        cluster.log(0)
    );
    assert_eq!(cluster.kvcli(["get", "k"]).expect_code(0).stdout, b"v", "others are served");
}

#[test]
fn at_the_file_descriptor_limit_new_connections_evict_only_idle_clients() {
    const DESCRIPTORS: usize = 128;
    if host::lacks("files", "at_the_file_descriptor_limit_new_connections_evict_only_idle_clients")
    {
        return;
    }
    let mut cluster = with_descriptors(3, DESCRIPTORS);
    cluster.start_all_calm(CALM_TICKS);
    let leader = cluster.leader();
    // A client that is idle, and one that waits for an answer.
    let mut idle = Client::new(&cluster.endpoints_of([leader]), WAIT_MAX);
    idle.put("k", "v").expect("a majority");
    let (mut first, welcome) = Raw::client(&cluster.nodes[leader].client_addr);
    pause_all_but(&mut cluster, leader);
    first.request(100, &Request::Read(Query::get(b"k")));
    const SOURCES: usize = 8; // together they exceed the connection limit
    let said = |cluster: &Cluster, what: &str| cluster.log(leader).matches(what).count();
    let addresses = [&cluster.nodes[leader].peer_addr, &cluster.nodes[leader].client_addr];
    let mut floods = addresses.map(|address| connect_many(address, SOURCES, 4 * DESCRIPTORS));
    let of_peers = "the address for nodes has";
    let of_clients = "clients already";
    // A node writes few such lines a second, and those of one listener may use them up.
    for ((line, address), connections) in
        [of_peers, of_clients].into_iter().zip(addresses).zip(&mut floods)
    {
        wait_until("it says so", WAIT_MAX, || {
            connections.drain(..SOURCES); // the node has closed the oldest
            connections.extend(connect_many(address, SOURCES, SOURCES));
            said(&cluster, line) > 0
        });
    }
    resume_all_but(&mut cluster, leader);
    assert!(matches!(first.reply(), (100, Reply::Records { records, .. }) if records.len() == 1));
    assert_eq!(
        idle.get("k"),
        Ok(Some(b"v".to_vec())),
        "it connects again, and its user does not notice"
    );

    // Connections to peers still work, or no write would succeed. The log continues in new files.
    for number in 0..8 {
        let command =
            put_command(fastrand::u128(..), welcome.applied_index, b"k", &value(number, 1 << 20));
        first.request(number as u64, &Request::Write { command: &command });
        let (_, reply) = first.reply();
        assert!(matches!(reply, Reply::Written(_)), "{reply:?}\n{}", cluster.log(leader));
    }
    // The event loop must not spin, which would take a whole core.
    let before = cpu_ticks(cluster.pid(leader));
    let_pass(Duration::from_secs(2));
    let spent = cpu_ticks(cluster.pid(leader)) - before;
    assert!(spent < 20, "{spent} of 200 hundredths of a second");
    let lines = [of_peers, of_clients].map(|what| said(&cluster, what));
    // The clients of this test have one more address.
    assert!(
        lines.iter().all(|count| *count <= SOURCES + 1),
        "more than one line for each address: {lines:?}\n{}",
        cluster.log(leader)
    );

    drop(floods);
    let mut client = Client::new(&cluster.endpoints_of([leader]), WAIT_MAX);
    assert_eq!(client.get("k"), Ok(Some(value(7, 1 << 20))));
    cluster.wait_healthy();
    cluster.wait_equal();
}
