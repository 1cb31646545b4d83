//! Measurements and tests that take too long for `cargo xtask test`, on real nodes with their
//! default settings: heavy load for minutes, dumps of many keys, many idle connections, bursts of
//! them, lines loaded against a bench, snapshots under kills and of a million keys, failovers.
//! `cargo xtask soak` runs this program once for each part.

mod bursts; // 17,000 connections at once
mod compaction; // throughput with and without snapshots
mod dumping; // dumps of 100,000 keys beside a writer and a bench
mod failovers; // how long clients wait for another leader
mod floods; // handshakes that never end
mod heavy; // small writes from many clients, or large ones
mod idle; // 4,000 connections that say nothing for long
mod kills; // SIGKILL while snapshots are taken
mod latency; // what one client waits for, and what the disk alone takes
mod loading; // `kvcli load` against `kvcli bench`
mod million; // snapshots, transfer and restart with a million keys

use std::num::NonZeroU64;
use std::process::ExitCode;

use tests::Cluster;

fn main() -> ExitCode {
    // After a panic the other threads of a part would go on for ever.
    let say = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        say(panic);
        std::process::abort();
    }));
    let mut args = std::env::args().skip(1);
    let (Some(part), Ok(length)) =
        (args.next(), args.next().map(|length| length.parse::<NonZeroU64>()).transpose())
    else {
        eprintln!("usage: soak PART [SECONDS or ROUNDS]");
        return ExitCode::from(64);
    };
    let seconds = |default| length.map_or(default, NonZeroU64::get);
    let rounds = seconds;
    let passed = match part.as_str() {
        "small" => heavy::small(seconds(300)),
        "large" => heavy::large(seconds(60)),
        "dumps" => dumping::run(seconds(60)),
        "idle" => idle::run(seconds(60)),
        "bursts" => bursts::run(rounds(4)),
        "loads" => loading::run(rounds(5)),
        "kills" => kills::run(rounds(100)),
        "compactions" => compaction::run(rounds(5)),
        "million" => million::run(rounds(1)),
        "failovers" => failovers::run(rounds(20)),
        "floods" => floods::run(rounds(5)),
        _ => {
            eprintln!("no such part: {part}");
            return ExitCode::from(64);
        }
    };
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Three nodes with their default settings.
fn cluster() -> Cluster {
    let mut cluster = Cluster::prepare(3);
    cluster.run_args.clear();
    cluster.start_all();
    cluster.wait_healthy();
    cluster
}

/// Whether the cluster is healthy and still has this term. Prints the term, and the logs of the
/// nodes if it has changed.
fn same_term(cluster: &Cluster, before: u64) -> bool {
    let after = cluster.wait_healthy().term();
    println!("  term before {before}, after {after}");
    if before != after {
        for (number, node) in cluster.nodes.iter().enumerate() {
            println!("what {} said:\n{}", node.name, cluster.log(number));
        }
    }
    before == after
}
