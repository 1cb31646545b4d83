//! Gibibytes of data go through the life of a cluster: they are written and overwritten, all nodes
//! are killed, a follower loses its snapshots, and a backup is restored. No request may fail, and
//! every key must have its last value.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Instant;

use tests::Cluster;
use tests::process::{memory_kib, spawn};
use tests::wait::WAIT_MAX;
use wire::Op;

const VALUE_LEN: usize = 2048;
const WRITERS: usize = 4;

/// Stores `gib` GiB of values on `nodes` nodes, and checks them after restarts and a restore.
/// Panics on a failure.
pub(crate) fn run(nodes: usize, gib: u64) -> bool {
    let keys = usize::try_from(gib << 30).expect("a 64-bit machine") / VALUE_LEN;
    let cluster = &mut Cluster::prepare(nodes);
    cluster.run_args = vec![format!("--max-data-bytes={}GiB", gib + gib.div_ceil(8))];
    println!("{gib} GiB in {keys} keys, files in {}", cluster.path().display());
    step(cluster, "start", start);
    step(cluster, "write", |cluster| write(cluster, keys, 1));
    step(cluster, "overwrite", |cluster| write(cluster, keys, 2));
    step(cluster, "kill all, restart", |cluster| {
        cluster.kill_all();
        start(cluster);
    });
    step(cluster, "read", |cluster| check(cluster, keys, 2));
    // A single node has nobody to refill from.
    let round = if nodes == 1 { 2 } else { 3 };
    if nodes > 1 {
        step(cluster, "refill, overwrite", |cluster| refill(cluster, keys, round));
    }
    let backup = cluster.path().join("backup").display().to_string();
    step(cluster, "back up", |cluster| drop(cluster.kvcli(["backup", &backup]).expect_code(0)));
    step(cluster, "restore", |cluster| {
        cluster.replace_by_backup(backup.as_ref());
        start(cluster);
    });
    step(cluster, "read", |cluster| check(cluster, keys, round));
    true
}

fn step(cluster: &mut Cluster, name: &str, act: impl FnOnce(&mut Cluster)) {
    let began = Instant::now();
    act(cluster);
    let seconds = began.elapsed().as_secs();
    let term = cluster.status().term();
    let pids = cluster.nodes.iter().filter_map(|node| node.pid());
    let peaks: Vec<u64> = pids.map(|pid| memory_kib(pid, "VmHWM:") >> 10).collect();
    println!("  {name:<18} {seconds:>4} s, term {term}, peak memory {peaks:?} MiB");
}

fn start(cluster: &mut Cluster) {
    cluster.start_all();
    cluster.kvcli(["wait", "--all", "--timeout=30m"]).expect_code(0);
    cluster.wait_equal();
}

fn refill(cluster: &mut Cluster, keys: usize, round: usize) {
    let follower = cluster.follower();
    cluster.kill(follower);
    for file in cluster.nodes[follower].data_dir.join("snapshot").read_dir().expect("a directory") {
        std::fs::remove_file(file.expect("an entry").path()).expect("a file");
    }
    cluster.start_node(follower);
    write(cluster, keys, round);
    start(cluster);
}

fn write(cluster: &Cluster, keys: usize, round: usize) {
    let mut numbers: Vec<usize> = (0..keys).collect();
    fastrand::Rng::with_seed(round as u64).shuffle(&mut numbers);
    std::thread::scope(|scope| {
        for share in numbers.chunks(keys / WRITERS) {
            let clerk = cluster.clerk();
            let put = move |number: &usize| {
                let (key, value) = record(*number, round);
                clerk.submit(Op::put(key.as_bytes(), value.as_bytes()).into(), WAIT_MAX)
            };
            scope.spawn(move || {
                for some in share.chunks(1000) {
                    let puts: Vec<_> = some.iter().map(&put).collect();
                    for put in puts {
                        put.wait().expect("a put is done");
                    }
                }
            });
        }
    });
}

fn check(cluster: &Cluster, keys: usize, round: usize) {
    let mut dump = cluster.kvcli_command(&cluster.endpoints(), ["dump"]);
    dump.stdout(Stdio::piped());
    let mut dump = spawn(dump).expect("kvcli starts");
    let lines = BufReader::new(dump.stdout.take().expect("a pipe")).lines();
    let mut found = 0;
    for line in lines.map(|line| line.expect("text")).filter(|line| line.starts_with("key/")) {
        let (key, value) = record(found, round);
        assert_eq!(line.split_once('\t'), Some((&*key, &*value)));
        found += 1;
    }
    assert!(dump.wait().expect("it ends").success(), "the dump has failed");
    assert_eq!(found, keys);
}

/// Returns key `number`, and the value that it gets in pass `round` over all keys.
fn record(number: usize, round: usize) -> (String, String) {
    (format!("key/{number:012}"), format!("{number:012}-{round:03}").repeat(VALUE_LEN / 16))
}
