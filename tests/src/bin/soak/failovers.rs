//! The longest time in which 16 clients get no write acknowledged, when the leader is killed,
//! stopped in order, or paused.

use std::process::Stdio;

use tests::wait::let_pass;
use tests::{Cluster, ProcessState, process};

use super::cluster;

/// Does something to the node with this number.
type Act = fn(&mut Cluster, usize);

/// What happens to the leader during a run of `kvcli bench`.
const CASES: [(&str, Act); 4] = [
    ("nothing happens", |_, _| {}),
    ("SIGKILL", |cluster, leader| cluster.kill(leader)),
    ("SIGTERM", |cluster, leader| assert!(cluster.terminate(leader).success())),
    ("SIGSTOP", |cluster, leader| cluster.pause(leader)),
];

/// Runs every case so many times. Returns whether no client saw an error.
pub(super) fn run(rounds: u64) -> bool {
    println!("longest time without an acknowledged write, 16 clients, {rounds} times each, in ms:");
    let mut cluster = cluster();
    let mut errors = 0;
    for (name, act) in CASES {
        let mut gaps: Vec<u64> = (0..rounds)
            .map(|_| {
                let args = [
                    "bench",
                    "--clients",
                    "16",
                    "--seconds",
                    "3",
                    "--warmup",
                    "0",
                    "--failover",
                    "--json",
                ];
                let mut bench = cluster.kvcli_command(&cluster.endpoints(), args);
                bench.stdout(Stdio::piped());
                let bench = process::spawn(bench).expect("kvcli runs");
                let_pass(std::time::Duration::from_secs(1));
                let leader = cluster.leader();
                act(&mut cluster, leader);
                let output = bench.wait_with_output().expect("kvcli ends");
                let figures: serde_json::Value =
                    serde_json::from_slice(&output.stdout).expect("JSON");
                errors += figures["errors"].as_u64().expect("a number");
                if cluster.nodes[leader].state() == ProcessState::Paused {
                    cluster.resume(leader);
                }
                cluster.start_all();
                cluster.wait_healthy();
                figures["longest_gap_ms"].as_u64().expect("a number")
            })
            .collect();
        gaps.sort_unstable();
        println!("  {name}: median {}, longest {}", gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
    }
    println!("  {errors} errors");
    errors == 0
}
