//! `cargo xtask bench`: starts clusters on this machine and measures them. One thread generates the
//! load for every store.
//!
//! It never retries a call: a failed one is counted and shown. To measure a cluster that already
//! runs, use `kvcli bench`.

mod chart; // curves as SVG
mod cluster; // a running store of any kind
mod comparison; // the table of all stores
mod etcd; // its processes and its protocol
mod failover; // how long clients wait for another leader
mod gateway; // kvraft behind kvetcd
mod growth; // more clients, bytes, keys and nodes; overload
mod guard; // instructions per call
mod kvraft; // its processes and its protocol
mod load; // the calls of one run, and their figures
mod options; // the command line
mod pipeline; // calls in flight on many connections
mod point; // what is measured
mod probe; // the speed of disk and loopback
mod process; // a server of another store
mod redis; // its processes and its protocol
mod report; // what is printed, and written to docs/performance.md
mod slow_turns; // what slow calls have waited for

use anyhow::{Result, bail};
use clap::Parser;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let options = options::Options::parse();
    let (_, files_max) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, files_max, files_max)?;
    let tasks = tokio::task::LocalSet::new();
    let job = tasks.run_until(async {
        if options.guard {
            guard::run(&options).await
        } else if options.failover {
            failover::run(&options).await
        } else if options.gateway {
            gateway::run(&options).await
        } else if options.growth {
            growth::run(&options).await
        } else {
            comparison::run(&options).await
        }
    });
    tokio::select! {
        done = job => done,
        // Dropping the job removes the data of its clusters.
        _ = tokio::signal::ctrl_c() => bail!("interrupted"),
    }
}
