//! The longest time in which 16 clients get no write acknowledged when the leader fails. That
//! includes their retries, so the load comes from `kvcli bench`.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal::{SIGKILL, SIGSTOP, SIGTERM};

use crate::kvraft::Kvraft;
use crate::load::median;
use crate::options::Options;

const LOAD: &str = "bench --clients=16 --seconds=3 --warmup=0 --failover --json";

pub(crate) async fn run(options: &Options) -> Result<()> {
    let mut cluster = Kvraft::start(&options.programs, 3, |_| ())?;
    let endpoints = cluster.launcher.endpoints();
    let kvcli = |args: &str| {
        let mut command = launcher::command(options.programs.join("kvcli"));
        command.args(["--endpoints", &endpoints]).args(args.split(' ')).stdout(Stdio::piped());
        command
    };
    println!("| signal to the leader | median, longest |\n|---|---:|");
    for signal in [None, Some(SIGKILL), Some(SIGTERM), Some(SIGSTOP)] {
        let mut gaps_ms = Vec::new();
        for _ in 0..options.rounds.unwrap_or(20) {
            // The last leader must be back, or the next signal would leave no majority.
            let waited = kvcli("--timeout=60s wait --all").output()?;
            ensure!(waited.status.success(), "it is not healthy");
            let load = launcher::spawn(kvcli(LOAD))?;
            tokio::time::sleep(Duration::from_secs(1)).await;
            let (leader, nodes) = (cluster.leader().await?.client_addr, &cluster.launcher.nodes);
            let leader =
                nodes.iter().position(|node| node.client_addr == leader).context("no leader")?;
            signal.map_or(Ok(()), |signal| nodes[leader].signal(signal))?;
            let figures: serde_json::Value =
                serde_json::from_slice(&load.wait_with_output()?.stdout)?;
            ensure!(figures["errors"] == 0, "clients have seen errors: {figures}");
            gaps_ms.push(figures["longest_gap_ms"].as_f64().context("no gap in the figures")?);
            cluster.launcher.restart(leader)?;
        }
        let longest = gaps_ms.iter().copied().fold(0.0, f64::max);
        let name = signal.map_or("none", |signal| signal.as_str());
        println!("| {name} | {:.0}, {longest} ms |", median(gaps_ms.into_iter()));
    }
    Ok(())
}
