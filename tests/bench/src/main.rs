//! `cargo xtask bench`: starts clusters on this machine and measures them. One thread generates the
//! load for every store.
//!
//! docs/performance.md explains the method. To measure a cluster that already runs, use
//! `kvcli bench`.

mod chart; // bars and curves as SVG
mod cluster; // a running store of any kind
mod etcd; // its settings and its protocol
mod guard; // instructions per request
mod jobs; // scripts that use commands, HTTP and Python
mod kvraft; // its protocol
mod library; // the calls of the Rust client
mod load; // the requests of one measurement, and their figures
mod options; // the command line
mod parts; // what a run measures
mod pipeline; // requests in flight on many connections
mod point; // an operation, its size, and the requests in flight
mod probe; // the machine, and the speed of its disk and loopback
mod process; // asking other programs, and waiting for them
mod redis; // its settings and its protocol
mod relay; // a long distance between client and server
mod report; // what is printed, and written to the documentation
mod table; // figures as Markdown, and where kvraft loses
mod trial; // the measurements on one cluster
mod watchers; // the delay of events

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
        if options.guard { guard::run(&options).await } else { parts::run(&options).await }
    });
    tokio::select! {
        done = job => done,
        // Dropping the job removes the data of its clusters.
        _ = tokio::signal::ctrl_c() => bail!("interrupted"),
    }
}
