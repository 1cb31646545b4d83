//! kvraft behind `kvetcd`, measured with the client of etcd. `--gateway` compares the two when the
//! leader is killed, and with many keys.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::time::timeout;

use crate::etcd::{self, Etcd};
use crate::kvraft::Kvraft;
use crate::load::{Plan, median};
use crate::options::Options;
use crate::point::{Operation, Point};
use crate::process::{Process, WAIT_MAX, free_addresses, version, wait_for};

/// Then a call counts as failed. etcd would keep one that its old leader has lost for 7 s.
const CALL_MAX: Duration = Duration::from_millis(500);

/// Three nodes and one gateway.
pub(crate) struct Gateway {
    address: String,
    process: Process,
    nodes: Kvraft,
}

impl Gateway {
    pub(crate) fn start(programs: &Path) -> Result<Gateway> {
        let (nodes, address) = (Kvraft::start(programs, 3, |_| ())?, free_addresses(1)?.remove(0));
        let args = format!("--listen {address} --endpoints {}", nodes.launcher.endpoints());
        let program = programs.join("kvetcd").canonicalize().context("no kvetcd beside kvnode")?;
        let dir = nodes.launcher.nodes[0].data_dir.with_file_name("gateway");
        let process = Process::start(&program.to_string_lossy(), &args, &dir)?;
        Ok(Gateway { address, process, nodes })
    }

    /// Its address, once it serves.
    pub(crate) async fn ready(&self) -> Result<&str> {
        self.nodes.leader().await?;
        wait_for(async || etcd::put(&etcd::connect(&self.address).await?).await).await?;
        Ok(&self.address)
    }
}

pub(crate) async fn run(options: &Options) -> Result<()> {
    println!("| | kvetcd | etcd {} |\n|---|---:|---:|", version("etcd".as_ref())?);
    let (rounds, mut kills) = (options.rounds.unwrap_or(5), [Vec::new(), Vec::new()]);
    for _ in 0..rounds {
        let mut gateway = Gateway::start(&options.programs)?;
        let address = gateway.ready().await?.to_owned();
        let leader = gateway.nodes.launcher.find(&gateway.nodes.leader().await?.name)?;
        kills[0].push(put_across(&address, gateway.nodes.launcher.nodes.remove(leader)).await?);
        let mut etcd = Etcd::start()?;
        let (leader, follower) = etcd.take_leader().await?;
        kills[1].push(put_across(&follower, leader).await?);
    }
    let [ours, theirs] = kills.map(|runs| {
        let (gaps, failed): (Vec<f64>, Vec<u32>) = runs.into_iter().unzip();
        let (max, failed) = (gaps.iter().copied().fold(0.0, f64::max), failed.iter().sum::<u32>());
        format!("{:.0} ms, at most {max:.0}; {failed} calls failed", median(gaps.into_iter()))
    });
    println!("| without writes when the leader is killed, {rounds} times | {ours} | {theirs} |");

    let keys = options.keys_max.min(1_000_000);
    let puts = Point { keys, ..Point::new(Operation::Put, 8, 32) };
    let gateway = Gateway::start(&options.programs)?;
    etcd::run_at(gateway.ready().await?, puts, Plan::Calls(0..keys)).await?;
    let (node, front) = (gateway.nodes.resident_mib_max()?, gateway.process.resident_mib_max()?);
    drop(gateway);
    let etcd = Etcd::start()?;
    etcd.run(puts, Plan::Calls(0..keys)).await?;
    let theirs = etcd.resident_mib_max()?;
    println!("| peak memory with {keys} keys | {node} + {front} MiB | {theirs} MiB |");
    Ok(())
}

/// Drops the leader between two puts. Returns the milliseconds until one succeeds, and how many
/// have failed.
async fn put_across<T>(address: &str, leader: T) -> Result<(f64, u32)> {
    let channel = etcd::connect(address).await?;
    for _ in 0..200 {
        etcd::put(&channel).await?;
    }
    let (killed, mut failed) = (Instant::now(), 0);
    drop(leader);
    while !matches!(timeout(CALL_MAX, etcd::put(&channel)).await, Ok(Ok(()))) {
        ensure!(killed.elapsed() < WAIT_MAX, "{address} takes no more writes");
        failed += 1;
    }
    Ok((killed.elapsed().as_secs_f64() * 1e3, failed))
}
