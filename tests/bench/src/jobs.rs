//! Times the shell scripts of `jobs.toml`, which use a store as its users do: through its commands,
//! HTTP and Python.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal::{SIGCONT, SIGSTOP};
use serde::Deserialize;
use tempfile::TempDir;

use crate::cluster::Store;
use crate::report::in_repository;
use crate::table::{Row, Section, Unit, bytes, whole};
use crate::trial::Trial;

/// The content of `jobs.toml`, whose first lines explain the fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Jobs {
    functions: String,
    #[serde(rename = "job")]
    pub(crate) on_fast_disks: Vec<Job>,
    #[serde(rename = "slow_job")]
    pub(crate) on_slow_disks: Vec<Job>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Job {
    name: String,
    count: Option<u32>,
    before: Option<String>,
    kvraft: String,
    etcd: Option<String>,
    #[serde(default)]
    hangs: bool,
    #[serde(default)]
    summary: bool,
}

/// The size of the jobs' input.
#[derive(Clone, Copy)]
pub(crate) struct Input {
    pub(crate) value_len: u32,
    pub(crate) keys: u32,
}

impl Input {
    /// Returns the row of a measurement whose name has `{value}` or `{keys}` in it.
    pub(crate) fn row(self, name: &str) -> Row {
        let keys = format!("{} keys", whole(self.keys.into()));
        let name = name.replace("{value}", &bytes(self.value_len)).replace("{keys}", &keys);
        Row::new(Section::Features, name, Unit::Ms)
    }
}

impl Jobs {
    pub(crate) fn load() -> Result<Jobs> {
        Ok(toml::from_str(include_str!("../jobs.toml"))?)
    }

    /// Runs `jobs` in their order, and records each in a row whose name ends with `suffix`. The
    /// folder `programs` has `kvcli`.
    pub(crate) async fn run(
        &self,
        jobs: &[Job],
        trial: &mut Trial<'_, '_>,
        input: Input,
        programs: &Path,
        suffix: &str,
    ) -> Result<()> {
        let dir = TempDir::with_prefix("bench-")?;
        let value = String::from_iter((0..input.value_len).map(|_| fastrand::alphanumeric()));
        std::fs::write(dir.path().join("value"), value)?;
        let is_native = trial.cluster.store == Store::Kvraft;
        for job in jobs {
            let Some(script) = (if is_native { Some(&job.kvraft) } else { job.etcd.as_ref() })
            else {
                continue;
            };
            let leader = trial.cluster.leader().await?;
            let first = (leader + 1) % trial.cluster.nodes.len();
            let endpoints = trial.cluster.endpoints_from(first);
            let count = job.count.unwrap_or(1);
            let run = |script: &str| {
                let mut bash = launcher::command("bash");
                let path = format!("{}:{}", programs.display(), std::env::var("PATH")?);
                bash.args(["-ec", &format!("{}{script}", self.functions)])
                    .current_dir(&dir)
                    .envs([("KVCLI_ENDPOINTS", &endpoints), ("ETCDCTL_ENDPOINTS", &endpoints)])
                    .envs([("URL", trial.cluster.url(leader)?), ("PATH", path)])
                    .envs([("N", count.to_string()), ("KEYS", input.keys.to_string())])
                    .env("PYTHONPATH", in_repository("python/src"));
                time(&mut bash).with_context(|| format!("\"{}\" has failed", job.name))
            };
            job.before.as_deref().filter(|_| is_native).map(run).transpose()?;
            let signal = |signal| job.hangs.then(|| trial.cluster.nodes[first].signal(signal));
            signal(SIGSTOP).transpose()?;
            let time = run(script);
            signal(SIGCONT).transpose()?;
            let row = input.row(&format!("{}{suffix}", job.name));
            let row = Row { has_rival: job.etcd.is_some(), in_summary: job.summary, ..row };
            trial.record(row, time?.as_secs_f64() * 1e3 / f64::from(count));
        }
        Ok(())
    }
}

/// Runs a command, discards its output, and returns how long it took.
fn time(command: &mut std::process::Command) -> Result<Duration> {
    let began = Instant::now();
    let output = command.stdin(Stdio::null()).stdout(Stdio::null()).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(began.elapsed())
}
