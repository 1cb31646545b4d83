//! Counts a node's instructions per put and per get with callgrind. Unlike times, these counts do
//! not depend on the load of the machine.
//!
//! One client sends the same batches to a cluster of one node, each after the last is answered.
//! Ticks are long, snapshots are off, and the key history is full. A run without these requests is
//! subtracted. Replication, snapshots and the kernel's work are not counted.

use std::time::Instant;

use anyhow::{Context, Result, ensure};

use crate::cluster::{Cluster, Store};
use crate::kvraft;
use crate::load::Plan;
use crate::options::Options;
use crate::point::{Operation, Point};
use crate::process::{WAIT_MAX, version};
use crate::report::in_repository;

/// The file with the expected counts: a line with compiler and architecture, then `put N` and `get
/// N`.
const RECORD: &str = "tests/bench/instructions.txt";
const REQUESTS: u32 = 64_000;
/// The size limit of the key history, small enough that even a node under valgrind soon reaches it.
const HISTORY_BYTES: u64 = 32 << 20;
/// The largest accepted change from the recorded counts. It also applies downwards, because an
/// improvement that is not recorded could be lost unnoticed.
const CHANGE_PERCENT_MAX: f64 = 5.0;

pub(crate) async fn run(options: &Options) -> Result<()> {
    launcher::find_in_path("valgrind").context("not run: install package valgrind")?;
    let platform = format!("rustc {} {}", version("rustc".as_ref())?, std::env::consts::ARCH);
    let baseline = instructions(options, Operation::Get, 0).await?;
    let mut counted = format!("{platform}\n");
    for (name, operation) in [("put", Operation::Put), ("get", Operation::Get)] {
        let per_request =
            (instructions(options, operation, REQUESTS).await? - baseline) / f64::from(REQUESTS);
        counted += &format!("{name} {per_request:.0}\n");
    }
    print!("instructions per call, {counted}");
    if options.write {
        return Ok(std::fs::write(in_repository(RECORD), counted)?);
    }
    let recorded = std::fs::read_to_string(in_repository(RECORD))
        .with_context(|| format!("cannot read {RECORD}; --write creates it"))?;
    let recorded_platform =
        recorded.lines().next().with_context(|| format!("{RECORD} is empty"))?;
    if recorded_platform != platform {
        println!(
            "not compared: recorded with another compiler or architecture, {recorded_platform}"
        );
        return Ok(());
    }
    for name in ["put", "get"] {
        let percent =
            (number_after(name, &counted)? / number_after(name, &recorded)? - 1.0) * 100.0;
        println!("{name}: {percent:+.1} % compared with {RECORD}");
        ensure!(
            percent.abs() <= CHANGE_PERCENT_MAX,
            "more than {CHANGE_PERCENT_MAX} %; if intended: cargo xtask bench --guard --write"
        );
    }
    Ok(())
}

/// Counts all instructions of a node that starts, fills its key history, answers `requests`
/// requests, and stops.
async fn instructions(options: &Options, operation: Operation, requests: u32) -> Result<f64> {
    let profile = tempfile::NamedTempFile::new()?;
    let out = format!("--callgrind-out-file={}", profile.path().display());
    let mut cluster = Cluster::start(options, Store::Kvraft, 1, None, |node| {
        node.wrapper = ["valgrind", "--tool=callgrind", "--vgdb=no", &out].map(String::from).into();
        node.run_args =
            ["--tick=1s", "--heartbeat-ticks=1", "--election-ticks=2", "--max-log-bytes=-1"]
                .map(String::from)
                .into();
    })?;
    // A batch of 32 fits into one read of the node.
    let puts = Point::new(Operation::Put, 1, 32);
    let address = cluster.entrance().await?;
    kvraft::limit_history(address, HISTORY_BYTES)?;
    cluster.run(puts, Plan::Requests(0..kvraft::puts_to_fill_history(HISTORY_BYTES, puts))).await?;
    kvraft::ensure_full_history(address)?;
    cluster.run(Point { operation, ..puts }, Plan::Requests(0..requests)).await?;
    let node = &mut cluster.nodes[0];
    node.terminate()?;
    node.wait_until(Instant::now() + WAIT_MAX)?;
    number_after("summary:", &std::fs::read_to_string(profile.path())?)
        .with_context(|| format!("no profile:{}", node.log_end(5)))
}

fn number_after(word: &str, text: &str) -> Result<f64> {
    text.lines()
        .find_map(|line| line.strip_prefix(word)?.trim().parse().ok())
        .with_context(|| format!("no line `{word} N`"))
}
