//! Tests that take too long for `cargo xtask test`, on real nodes and a real disk.
//! `cargo xtask soak` runs this program once for each part. Measurements are in `tests/bench`.

mod ansible; // the playbook over SSH, also from the last release
mod bench; // `kvcli bench` as the load
mod bursts; // 17,000 connections at once
mod deployed; // `chaos run` over SSH
mod dumping; // dumps of 100,000 keys beside a writer and a bench
mod floods; // handshakes that never end
mod heavy; // small writes from many clients, or large ones
mod idle; // 4,000 connections that say nothing for long
mod kills; // SIGKILL while snapshots are taken
mod life; // from the last release to the loss of all machines, by the docs
mod outage; // a follower that is down for ten minutes
mod upgrade; // from a release to this version, back, and forward again
mod volume; // gibibytes through overwrites, a restart, a refill and a backup

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use tests::Cluster;

/// The arguments, which come from the table in `xtask/src/soak/parts.rs`.
#[derive(Parser)]
struct Args {
    part: String,
    /// Seconds, rounds or GiB
    length: Option<NonZeroU64>,
    /// The directory with the other programs or packages that the part needs
    #[arg(long)]
    with: Option<PathBuf>,
}

fn main() -> ExitCode {
    // After a panic the other threads of a part would go on for ever.
    let say = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        say(panic);
        std::process::abort();
    }));
    let Args { part, length, with } = Args::parse();
    let length = || length.expect("this part needs a length").get();
    let other = || with.as_deref().expect("this part needs --with");
    let passed = match part.as_str() {
        "small" => heavy::run(64, 256, length()),
        "large" => heavy::run(16, 1 << 20, length()),
        "dumps" => dumping::run(length()),
        "idle" => idle::run(length()),
        "outage" => outage::run(length()),
        "bursts" => bursts::run(length()),
        "kills" => kills::run(length()),
        "http" => {
            tests::proxied::check(prepared_cluster(), length());
            true
        }
        "floods" => floods::run(length()),
        "one-node" => volume::run(1, length()),
        "three-nodes" => volume::run(3, length()),
        "upgrade" => upgrade::run(other()),
        "mixed" => upgrade::mixed::run(other(), length()),
        "ansible" => ansible::life(),
        "ansible-upgrade" => ansible::upgrade(other()),
        "deployed" => deployed::run(length(), tests::host::seed()),
        "life" => life::run(other()),
        "arm64" => upgrade::arm64::run(other(), length()),
        unknown => panic!("no part {unknown}"),
    };
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Prepares a cluster of three nodes with default settings, without starting it.
fn prepared_cluster() -> Cluster {
    let mut cluster = Cluster::prepare(3);
    cluster.run_args.clear();
    cluster
}

/// Starts three nodes with their default settings.
fn cluster() -> Cluster {
    let mut cluster = prepared_cluster();
    cluster.start_all();
    cluster.wait_healthy();
    cluster
}

/// Returns whether the cluster is healthy and still has this term. Prints the term, and the logs of
/// the nodes if it has changed.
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
