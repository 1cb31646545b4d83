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

use clap::{Parser, ValueEnum};
use tests::Cluster;

#[derive(Parser)]
struct Args {
    part: Part,
    /// Seconds, rounds or GiB
    length: Option<NonZeroU64>,
    /// The directory with kvnode and kvcli of the release to upgrade from
    #[arg(long, required_if_eq_any(["upgrade", "mixed", "ansible-upgrade"].map(|it| ("part", it))))]
    release: Option<PathBuf>,
    /// The directory with the programs for arm64
    #[arg(long, required_if_eq("part", "arm64"))]
    arm64: Option<PathBuf>,
    /// The directory with the Debian packages of the last release and of this version
    #[arg(long, required_if_eq("part", "life"))]
    packages: Option<PathBuf>,
}

#[derive(Clone, ValueEnum)]
enum Part {
    Small,
    Large,
    Dumps,
    Idle,
    Outage,
    Bursts,
    Kills,
    Http,
    Floods,
    OneNode,
    ThreeNodes,
    Upgrade,
    Mixed,
    Ansible,
    AnsibleUpgrade,
    Deployed,
    Life,
    Arm64,
}

fn main() -> ExitCode {
    // After a panic the other threads of a part would go on for ever.
    let say = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        say(panic);
        std::process::abort();
    }));
    let Args { part, length, release, arm64, packages } = match Args::try_parse() {
        Ok(args) => args,
        Err(error) => {
            eprint!("{error}");
            return ExitCode::from(64);
        }
    };
    let seconds = |default| length.map_or(default, NonZeroU64::get);
    let rounds = seconds;
    let gib = seconds;
    let passed = match part {
        Part::Small => heavy::run(64, 256, seconds(300)),
        Part::Large => heavy::run(16, 1 << 20, seconds(60)),
        Part::Dumps => dumping::run(seconds(60)),
        Part::Idle => idle::run(seconds(60)),
        Part::Outage => outage::run(seconds(600)),
        Part::Bursts => bursts::run(rounds(4)),
        Part::Kills => kills::run(rounds(100)),
        Part::Http => {
            tests::proxied::check(prepared_cluster(), rounds(100));
            true
        }
        Part::Floods => floods::run(rounds(5)),
        Part::OneNode => volume::run(1, gib(8)),
        Part::ThreeNodes => volume::run(3, gib(2)),
        Part::Upgrade => upgrade::run(&release.expect("clap requires it")),
        Part::Mixed => upgrade::mixed::run(&release.expect("clap requires it"), seconds(600)),
        Part::Ansible => ansible::life(),
        Part::AnsibleUpgrade => ansible::upgrade(&release.expect("clap requires it")),
        Part::Deployed => deployed::run(seconds(600), tests::host::seed()),
        Part::Life => life::run(&packages.expect("clap requires it")),
        Part::Arm64 => upgrade::arm64::run(&arm64.expect("clap requires it"), seconds(120)),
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
