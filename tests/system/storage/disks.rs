//! No write is acknowledged before a majority has synced it, according to the system calls.

use std::path::Path;
use std::time::Duration;

use tests::client::Client;
use tests::load::Load;
use tests::strace::{SYNC_CALLS, Strace, is_sync};
use tests::wait::{WAIT_MAX, let_pass};
use tests::{Cluster, host, wait_until};

/// The system calls that receive and send data.
const SOCKET_CALLS: &str = "read,readv,recvfrom,recvmsg,write,writev,sendto,sendmsg";

/// Traces the syncs of a node and some other `calls`, with the paths of their files.
fn trace(cluster: &Cluster, node: usize, calls: &str) -> Strace {
    let args = ["-e", &format!("trace={SYNC_CALLS},{calls}"), "-y", "-s", "4096"];
    Strace::attach(cluster.pid(node), &cluster.path().join("strace"), &args)
}

/// Traces the syncs of a node, and tampers with them as strace's `injection` says.
fn inject(cluster: &Cluster, node: usize, injection: &str) -> Strace {
    let args = [format!("-etrace={SYNC_CALLS}"), format!("-einject={injection}")];
    let output = cluster.path().join(format!("strace-{node}"));
    Strace::attach(cluster.pid(node), &output, &args.each_ref().map(String::as_str))
}

/// Returns the file descriptor in a line of strace.
fn descriptor(line: &str) -> Option<&str> {
    let (_, rest) = line.split_once('(')?;
    rest.split([',', ')']).next()
}

#[test]
fn a_leader_that_the_majority_needs_syncs_a_write_before_it_acknowledges_it() {
    if host::lacks(
        "ptrace",
        "a_leader_that_the_majority_needs_syncs_a_write_before_it_acknowledges_it",
    ) {
        return;
    }
    let mut cluster = Cluster::start_calm(3);
    let leader = cluster.leader();
    cluster.kill((leader + 1) % 3);
    cluster.kvcli(["put", "warm", "up"]).expect_code(0);
    let strace = trace(&cluster, leader, SOCKET_CALLS);
    cluster.kvcli_at([leader], ["put", "haystack", "needle-4711"]).expect_code(0);
    let lines = strace.detach();
    let is =
        |line: &str, calls: &[&str]| calls.iter().any(|call| line.contains(&format!(" {call}(")));
    let receives = |line: &&String| {
        line.contains("needle-4711") && is(line, &["read", "readv", "recvfrom", "recvmsg"])
    };
    let received =
        lines.iter().position(|line| receives(&line)).expect("the leader receives the value");
    let client = descriptor(&lines[received]).expect("a descriptor");
    let answers = |line: &&String| {
        is(line, &["write", "writev", "sendto", "sendmsg"]) && descriptor(line) == Some(client)
    };
    let answered = received
        + lines[received..].iter().position(|line| answers(&line)).expect("the leader answers");
    assert!(
        lines[received..answered].iter().any(|line| is_sync(line) && line.contains(".seg>")),
        "no sync in\n{}",
        lines[received..=answered].join("\n")
    );
}

#[test]
fn a_snapshot_is_synced_before_its_rename_and_its_directory_before_the_log_is_compacted() {
    if host::lacks(
        "ptrace",
        "a_snapshot_is_synced_before_its_rename_and_its_directory_before_the_log_is_compacted",
    ) {
        return;
    }
    let mut cluster = Cluster::prepare(1);
    cluster.run_args = ["--max-log-bytes", "16KiB"].map(String::from).into();
    cluster.start_all();
    cluster.wait_healthy();
    let strace = trace(&cluster, 0, "rename,renameat,renameat2,unlink,unlinkat");
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    let data_dir = cluster.nodes[0].data_dir.clone();
    let first_segment = std::fs::read_dir(data_dir.join("log"))
        .expect("a directory")
        .map(|entry| entry.expect("an entry").path())
        .min();
    let first_segment = first_segment.expect("a segment");
    let snapshots = data_dir.join("snapshot");
    let log = data_dir.join("log");
    let goes = |line: &str| {
        (line.contains(" unlink") || line.contains(" rename"))
            && line.contains(&format!("\"{}\"", first_segment.display()))
    };
    wait_until("the log no longer has its first segment, for good", WAIT_MAX, || {
        client.put("k", [0; 512]).expect("a put");
        let lines = strace.lines();
        lines.iter().skip_while(|line| !goes(line)).any(|line| is_sync_of(line, &log))
    });
    let lines: Vec<String> =
        strace.detach().into_iter().filter(|line| is_sync(line) || line.ends_with("= 0")).collect();
    let first = |what: &str, is: &dyn Fn(&str) -> bool| {
        lines
            .iter()
            .position(|line| is(line))
            .unwrap_or_else(|| panic!("{what}: not among\n{}", lines.join("\n")))
    };
    // In quotes: a file name argument; in angle brackets: the file of a descriptor.
    let named = first("a snapshot gets its name", &|line| {
        line.contains(" rename") && line.contains(&format!("\"{}/", snapshots.display()))
    });
    let temporary = lines[named].split('"').nth(1).expect("a name").to_owned();
    let synced = first("its file is synced", &|line| is_sync_of(line, Path::new(&temporary)));
    let listed = named
        + lines[named..]
            .iter()
            .position(|line| is_sync_of(line, &snapshots))
            .expect("its directory is synced");
    let gone = first("a segment goes", &goes);
    assert!(synced < named && listed < gone, "{}", lines.join("\n"));
    let forgotten = gone
        + lines[gone..]
            .iter()
            .position(|line| is_sync_of(line, &log))
            .expect("that it goes is synced, too");
    assert!(gone < forgotten);
}

/// Returns whether a line is the sync of this file or directory.
fn is_sync_of(line: &str, path: &Path) -> bool {
    is_sync(line) && line.contains(&format!("<{}>", path.display()))
}

#[test]
fn under_load_one_sync_of_the_leader_covers_many_writes() {
    if host::lacks("ptrace", "under_load_one_sync_of_the_leader_covers_many_writes") {
        return;
    }
    let cluster = Cluster::start_calm(3);
    let leader = cluster.leader();
    let load = Load::start(&cluster.endpoints(), 32);
    load.wait_progress(200);
    // A slow disk, because with a fast one no writes gather during a sync.
    let strace = inject(&cluster, leader, "io_submit,fdatasync:delay_enter=10ms");
    let before = load.done();
    load.wait_progress(600);
    let writes = load.done() - before;
    let syncs = strace.detach().iter().filter(|line| is_sync(line)).count();
    assert!(load.stop().done() > writes);
    host::report(format!(
        "{writes} acknowledged writes of 32 clients took {syncs} syncs of the leader"
    ));
    assert!(syncs > 0, "nothing was synced");
    assert!(writes > 3 * syncs, "{writes} writes took {syncs} syncs");
}

#[test]
fn while_the_disks_of_both_followers_hang_a_put_is_not_acknowledged() {
    if host::lacks("ptrace", "while_the_disks_of_both_followers_hang_a_put_is_not_acknowledged") {
        return;
    }
    let cluster = Cluster::start(3);
    cluster.kvcli(["put", "city", "Turin"]).expect_code(0);
    let leader = cluster.leader();
    let delays: Vec<Strace> = (0..3)
        .filter(|number| *number != leader)
        .map(|number| inject(&cluster, number, "io_submit,fdatasync:delay_enter=6s"))
        .collect();
    cluster.kvcli(["--timeout", "2s", "put", "city", "Asti"]).expect_one_of(&[4, 3]);
    drop(delays);
    // After the pause the same cluster answers, with the old value or the new one.
    cluster.kvcli(["put", "after", "all"]).expect_code(0);
    let value = cluster.kvcli(["get", "city"]).expect_code(0).stdout;
    assert!(value == b"Turin" || value == b"Asti", "{}", String::from_utf8_lossy(&value));
    cluster.wait_healthy();
}

#[test]
#[ignore = "full tier"]
fn a_leader_that_its_disk_blocks_is_replaced_and_not_elected_again() {
    if host::lacks("ptrace", "a_leader_that_its_disk_blocks_is_replaced_and_not_elected_again") {
        return;
    }
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    let strace = inject(&cluster, leader, "io_submit,fdatasync:delay_enter=1s");
    let others = cluster.endpoints_of((0..3).filter(|number| *number != leader));
    let mut client = Client::new(&others, WAIT_MAX);
    // Its syncs return now and then, so that it could stand for election between them.
    for number in 0..30 {
        client.put("k", number.to_string()).expect("the others write");
        assert_ne!(cluster.leader(), leader, "{}", cluster.log(leader));
        let_pass(Duration::from_millis(100));
    }
    drop(strace);
    cluster.wait_healthy();
}

#[test]
fn a_failed_sync_stops_the_node_with_74_and_the_others_continue() {
    if host::lacks("ptrace", "a_failed_sync_stops_the_node_with_74_and_the_others_continue") {
        return;
    }
    // The third word of an `io_event` is its result: here -EIO.
    let failed_event = format!("{:032}fbffffffffffffff", 0);
    fail_syncs(&format!("io_getevents:poke_exit=@arg4={failed_event}"));
    fail_syncs("io_submit:error=EIO");
}

/// Makes the syncs of a leader fail as strace's `injection` says, and checks the result.
fn fail_syncs(injection: &str) {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let load = Load::start(&cluster.endpoints(), 2);
    load.wait_progress(20);
    let strace = inject(&cluster, leader, injection);
    let status = cluster.wait_end(leader);
    drop(strace);
    assert_eq!(status.code(), Some(74), "{status}\n{}", cluster.log(leader));
    load.wait_progress(50);
    let_pass(Duration::from_millis(100));
    cluster.start_node(leader);
    load.wait_progress(50);
    let recording = load.stop();
    cluster.wait_healthy();
    recording.check_all(&cluster.endpoints());
}

#[test]
fn a_node_that_is_refused_aio_serves_and_doctor_says_so() {
    if host::lacks("ptrace", "a_node_that_is_refused_aio_serves_and_doctor_says_so") {
        return;
    }
    let mut cluster = Cluster::prepare(1);
    let strace = "strace -D -qq -o/dev/null -etrace=io_setup -einject=io_setup:error=EPERM";
    cluster.nodes[0].wrapper = strace.split(' ').map(String::from).collect();
    cluster.start_all();
    cluster.kvcli(["put", "city", "Turin"]).expect_code(0);
    let found = cluster.kvcli(["doctor"]).stdout;
    let found = String::from_utf8_lossy(&found);
    assert!(found.contains("the kernel refuses it Linux AIO"), "{found}");
}
