//! A replica whose state differs from the others stops, and the others go on.

use std::path::Path;

use data::{Identity, Options, RealDisk, Store, init, read_identity};
use raft::{EntryHeader, HardState, Index, Save, SaveId};
use tests::cli::CommandOutput;
use tests::client::Client;
use tests::cluster::CALM_TICKS;
use tests::wait::WAIT_MAX;
use tests::{Cluster, host, unique, wait_for, wait_until};

use crate::storage::data_directory::contents;
use crate::web::http;

const WRITTEN: &[u8] = b"the value that everybody acknowledged";
const CHANGED: &[u8] = b"the value that nobody ever has written";

/// Rewrites the log of a stopped node with another value in one entry and correct checksums, as a
/// memory error could do it.
fn change_one_value(dir: &Path) {
    assert_eq!(WRITTEN.len() + 1, CHANGED.len());
    let mut disk = RealDisk::open(dir).expect("its directory");
    let identity: Identity =
        read_identity(&mut disk).expect("it can be read").expect("there is one");
    let options = Options::default();
    let (mut store, recovered) = Store::open(disk, &identity, options).expect("a good log");
    let mut entries = Vec::new();
    let mut changed = 0;
    for meta in &recovered.entries {
        let mut entry = store.entry(meta.index).expect("it can be read").to_vec();
        if let Some(at) = entry.windows(WRITTEN.len()).position(|window| window == WRITTEN) {
            entry[at..at + WRITTEN.len()].copy_from_slice(&CHANGED[..WRITTEN.len()]);
            changed += 1;
        }
        entries.push(entry);
    }
    assert_eq!(changed, 1, "one entry holds the value");
    drop(store);
    std::fs::remove_dir_all(dir).expect("it is removed");
    let mut disk = RealDisk::create(dir).expect("a new directory");
    init(&mut disk, &identity, &entries[0]).expect("it takes a node");
    let (mut store, _) = Store::open(disk, &identity, options).expect("a new log");
    let metas: Vec<_> = entries[1..]
        .iter()
        .zip(2..)
        .map(|(entry, index)| EntryHeader::decode(entry).expect("an entry").meta(Index(index)))
        .collect();
    for (entry, meta) in entries.drain(1..).zip(&metas) {
        store.stage(meta.index, &[&entry]);
    }
    let HardState { term, voted_for } = recovered.hard_state;
    let save = Save {
        id: SaveId(1),
        hard_state: HardState { term, voted_for },
        commit_index: recovered.commit_index,
        entries: metas,
    };
    store.save(&save).expect("it is taken");
    while store.segment_step().expect("the disk is healthy") {}
    store.poll_saved().expect("it is saved");
    store.seal().expect("it is sealed");
}

#[test]
fn a_node_whose_state_differs_from_a_majority_stops_and_names_the_index() {
    let mut cluster = Cluster::prepare(3);
    cluster.run_args = ["--max-log-bytes", "-1"].map(String::from).into();
    cluster.start_all();
    cluster.wait_healthy();
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    client.put("witness", WRITTEN).expect("a put");
    cluster.wait_equal();
    let victim = cluster.follower();
    assert!(cluster.terminate(victim).success());
    change_one_value(&cluster.nodes[victim].data_dir);
    cluster.start_node(victim);
    cluster.wait_healthy();
    let lie = cluster.kvcli_at([victim], ["get", "--stale", "witness"]).expect_code(0);
    assert_eq!(lie.stdout, &CHANGED[..WRITTEN.len()], "it does hold another value");
    // The difference is noticed when the replicas compare their digests, at a multiple of 1024
    // entries. These messages may be lost, so another comparison follows if necessary.
    let lines = "k\tv\n".repeat(1100); // lines with the same key are an entry each
    let contains = "differs from that of a majority";
    wait_until("the victim says that it differs", WAIT_MAX, || {
        cluster.kvcli_reading(lines.as_bytes(), ["load"]).expect_code(0);
        cluster.log(victim).contains(contains)
    });
    let status = cluster.wait_end(victim);
    assert_eq!(status.code(), Some(65), "{}", cluster.log(victim));
    let log = cluster.log(victim);
    let last = log.lines().last().unwrap_or_default();
    let index = last
        .split_once("after entry i")
        .and_then(|(_, rest)| rest.split_once(' '))
        .map(|(index, _)| index.parse::<u64>());
    assert!(
        last.contains(contains)
            && index.is_some_and(|index| index.is_ok_and(|index| index % 1024 == 0)),
        "{last}"
    );
    wait_for("the others serve", WAIT_MAX, || {
        client.put("after", "1").map_err(|failed| format!("{failed:?}"))
    });
    assert_eq!(client.get("witness"), Ok(Some(WRITTEN.to_vec())));
}

/// One follower is down, and the other comes back from a snapshot of its machine. The two elect a
/// leader that lacks the last writes. The node that has them starts last.
#[test]
fn a_node_whose_writes_the_cluster_has_lost_serves_nothing_and_lets_them_be_rescued() {
    const NAME: &str =
        "a_node_whose_writes_the_cluster_has_lost_serves_nothing_and_lets_them_be_rescued";
    if host::lacks("curl", NAME) {
        return;
    }
    let mut cluster = Cluster::prepare(3);
    cluster.serve_http();
    cluster.start_all_calm(CALM_TICKS);
    cluster.wait_equal();
    let (intact, restored) = cluster.leader_and_follower();
    let absent = 3 - intact - restored;
    cluster.kill(absent);
    cluster.pause(restored);
    let older = contents(&cluster.nodes[restored].data_dir);
    cluster.resume(restored);
    for value in ["first", "second", "third", "rescued"] {
        cluster.kvcli_at([intact], ["put", "k", value]).expect_code(0);
    }
    // This write brings the commit index of the others to the disk.
    cluster.kvcli_at([intact], ["put", "later", "1"]).expect_code(0);
    cluster.kill(intact);
    cluster.kill(restored);
    for (path, bytes) in older {
        std::fs::write(path, bytes).expect("the older file is put back");
    }
    for node in &mut cluster.nodes {
        node.run_args.truncate(node.run_args.len() - 2); // the long election timeout
    }
    cluster.start_node(restored);
    cluster.start_node(absent);
    cluster.kvcli_at([restored, absent], ["--timeout", "60s", "put", "k", "new"]).expect_code(0);

    for is_alone in [false, true] {
        cluster.start_node(intact);
        wait_until("it says why it serves nothing", WAIT_MAX, || {
            let doctor = cluster.kvcli_at([intact], ["doctor"]).to_string();
            doctor.contains("it has writes that the cluster has lost")
                && doctor.contains("--rehearsal")
        });
        for path in ["/kv/k", "/kv/k?stale", "/readyz"] {
            assert_eq!(http::get(&cluster, intact, path).status, "503", "{path}");
        }
        assert!(http::get(&cluster, intact, "/metrics").body.contains("it has writes that"));
        cluster.kvcli(["status"]).expect_one_of(&[1, 3]);
        if !is_alone {
            assert_eq!(cluster.kvcli(["get", "k"]).expect_code(0).stdout, b"new");
            // It must remember the contradiction without them.
            cluster.kill(restored);
            cluster.kill(absent);
        }
        assert!(cluster.terminate(intact).success());
    }

    let node = &cluster.nodes[intact];
    let member = format!("{}={}:{}", node.name, unique::loopback(), unique::PEER_PORT);
    let dir = node.data_dir.display().to_string();
    CommandOutput::kvnode(["recover", "--rehearsal", "--data-dir", &dir, "--new-cluster", &member])
        .expect_code(0);
    cluster.start_node(intact);
    let rescued = cluster.kvcli_at([intact], ["--timeout", "60s", "get", "k"]).expect_code(0);
    assert_eq!(rescued.stdout, b"rescued");
}
