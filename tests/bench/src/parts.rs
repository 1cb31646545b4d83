//! The measurements that make up the benchmark. Each trial has a new cluster, and no other store
//! runs beside it.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use nix::sys::signal::Signal::{SIGKILL, SIGSTOP};

use crate::cluster::{Cluster, Store};
use crate::jobs::{Input, Jobs};
use crate::load::Plan;
use crate::options::Options;
use crate::point::Operation::{Get, Put, Transaction};
use crate::point::Point;
use crate::report::Report;
use crate::table::{Curve, Row, Section, Unit, bytes, whole};
use crate::trial::{Trial, millis, rate};
use crate::watchers::Audience;
use crate::{library, probe, relay};

/// The maximum total size of the values in a throughput measurement, so that large values load
/// quickly.
const LARGE_VALUES_BYTES: u32 = 32 << 20;
/// How many times longer than `--seconds` a measurement of sustained puts takes. By default that is
/// long enough for the leader to write a snapshot, even under the lower load through `kvetcd`.
const SUSTAINED_FACTOR: f64 = 15.0;

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub(crate) enum Part {
    /// Sustained puts with a full key history and snapshots, also with a node down
    SteadyState,
    /// Short bursts of requests, and their latency
    Throughput,
    /// A long list, a put from far away, and many watchers
    Applications,
    /// Each feature through kvcli, its shell, HTTP, Python and the Rust client
    Features,
    /// The time in which a follower fetches what it has missed
    CatchUp,
    /// The time without writes when the leader is killed or paused
    Failover,
    /// Puts and gets when every sync is delayed, and when one disk stalls
    SlowDisks,
    /// More clients, larger values and more nodes
    Growth,
    /// Memory, disk space and restarts with more keys, a long history and large values
    Data,
}

pub(crate) async fn run(options: &Options) -> Result<()> {
    let parts = if options.parts.is_empty() { Part::value_variants() } else { &options.parts };
    let mut run = Run { options, report: Report::begin(options)? };
    for part in parts {
        match part {
            Part::SteadyState => run.steady_state().await?,
            Part::Throughput => run.throughput().await?,
            Part::Applications => run.applications().await?,
            Part::Features => run.features().await?,
            Part::CatchUp => run.catch_up().await?,
            Part::Failover => run.failover().await?,
            Part::SlowDisks => run.slow_disks().await?,
            Part::Growth => run.growth().await?,
            Part::Data => run.data().await?,
        }
    }
    run.report.end()
}

struct Run<'a> {
    options: &'a Options,
    report: Report<'a>,
}

impl Run<'_> {
    async fn steady_state(&mut self) -> Result<()> {
        let puts = self.puts(64, 256);
        let large = self.puts(16, 64 << 10);
        let rounds = self.options.rounds;
        let history_bytes = u64::from(self.options.history_mib) << 20;
        let measure = async |trial: &mut Trial| {
            trial.fill_history(history_bytes, puts).await?;
            let figures = trial.measure("puts, 1 client", Point { connections: 1, ..puts }).await?;
            let name = "puts, 1 client, full history: median latency".into();
            let row = Row::new(Section::SteadyState, name, Unit::Ms).in_readme(true);
            trial.record(row, figures.latency_ms(0.5));

            trial.seconds *= SUSTAINED_FACTOR;
            let row = |name: &str| rate(Section::SteadyState, format!("sustained {name}"));
            trial.sustain(row("puts, 64 clients").in_readme(true), puts).await?;
            let pipelined = Point { connections: 8, depth: 32, ..puts };
            trial.sustain(row("puts, pipelined"), pipelined).await?;
            let name = "restart after sustained puts".into();
            trial.restart(Row::new(Section::Restart, name, Unit::Ms), rounds).await?;

            let follower = trial.cluster.kill_follower().await?;
            trial.sustain(row("puts, 64 clients, one node down"), puts).await?;
            trial.cluster.restart(follower).await?;
            // Last and shorter, because etcd keeps all these values.
            trial.seconds /= 3.0;
            trial.sustain(row("puts of 64 KiB, 16 clients").in_readme(true), large).await
        };
        self.each_store(Section::SteadyState, 3, None, measure).await
    }

    async fn throughput(&mut self) -> Result<()> {
        let usual = self.puts(1, 256);
        let large = self.puts(16, 64 << 10);
        let measure = async |trial: &mut Trial| {
            trial.fill(usual, usual.keys).await?;
            for (operation, name) in [(Put, "puts"), (Get, "gets")] {
                for (connections, clients) in [(1, "1 client"), (64, "64 clients")] {
                    let point = Point { operation, connections, ..usual };
                    trial.rate_and_latency(&format!("{name}, {clients}"), point).await?;
                }
                let row = rate(Section::Throughput, format!("{name}, pipelined"));
                trial.rate(row, Point { operation, connections: 8, depth: 32, ..usual }).await?;
            }
            let row = rate(Section::Throughput, "transactions, 64 clients".into());
            trial.rate(row, Point { operation: Transaction, connections: 64, ..usual }).await?;
            // Last, because these values stay in the store.
            trial.rate_and_latency("puts of 64 KiB, 16 clients", large).await
        };
        for _ in 0..self.options.rounds {
            self.each_store(Section::Throughput, 3, None, &measure).await?;
        }
        Ok(())
    }

    async fn applications(&mut self) -> Result<()> {
        const SYNC_DELAY_MS: u32 = 10;
        const ROUND_TRIP: Duration = Duration::from_millis(80);
        let Options { keys, rounds, .. } = *self.options;
        let row = |name| Row::new(Section::Applications, name, Unit::Ms);

        let listed = Point { keys: keys / 100, value_len: 10_000, ..self.puts(1, 256) };
        let writers = Point { keys: 1, ..self.puts(4, 256) };
        let list = async |trial: &mut Trial| {
            trial.fill(listed, listed.keys).await?;
            let size = whole(u64::from(listed.keys) / 100);
            let name =
                format!("list of {size} MB beside 4 writers, fsync {SYNC_DELAY_MS} ms slower");
            for _ in 0..rounds {
                let time = trial.list_beside(writers, listed.keys).await?;
                trial.record(row(name.clone()), time.as_secs_f64() * 1e3);
            }
            let figures = trial.write_beside_lists(writers, listed.keys).await?;
            let name =
                format!("puts, 4 clients beside such lists, fsync {SYNC_DELAY_MS} ms slower");
            trial.record(rate(Section::Applications, name), figures.per_second);
            Ok(())
        };
        self.each_store(Section::Applications, 3, Some(SYNC_DELAY_MS), list).await?;

        let upload = self.puts(1, 1 << 20);
        let measure = async |trial: &mut Trial| {
            for (watchers, puts_per_second) in [(1_000, 20), (10_000, 5)] {
                let count = whole(watchers as u64);
                let name = format!("delay of an event, {count} watchers, {puts_per_second} puts/s");
                for _ in 0..rounds {
                    let audience = Audience { watchers, puts_per_second };
                    let delay_ms = trial.cluster.event_delay_ms(audience, trial.seconds).await?;
                    trial.record(row(name.clone()), delay_ms);
                }
            }
            let far = relay::start(trial.cluster.entrance().await?, ROUND_TRIP)?;
            let plan = Plan::Seconds(2.0 * trial.seconds.max(2.0));
            let figures = trial.cluster.run_at(&far, upload, plan).await?;
            ensure!(figures.errors == 0, "a put from far away has failed");
            let name = format!("put of 1 MiB from {} ms away", ROUND_TRIP.as_millis());
            trial.record(row(name), figures.latency_ms(0.5));
            Ok(())
        };
        self.each_store(Section::Applications, 3, None, measure).await
    }

    async fn features(&mut self) -> Result<()> {
        const SYNC_DELAY_MS: u32 = 5;
        let jobs = Jobs::load()?;
        let kvnode = self.options.program(Store::Kvraft)?;
        let programs = kvnode.parent().context("kvnode is in no folder")?;
        let keys = self.options.keys;
        let small = Input { value_len: 100, keys: keys / 1000 * 3 };
        let large = Input { value_len: 30 << 10, keys: keys / 1000 * 60 };
        for input in [small, large].repeat(self.options.rounds as usize) {
            let puts = Point { keys: input.keys, ..self.puts(1, 100) };
            let fast = async |trial: &mut Trial| {
                trial.fill(puts, puts.keys).await?;
                library::run(trial, input).await?;
                jobs.run(&jobs.on_fast_disks, trial, input, programs, "").await
            };
            self.each_store(Section::Features, 3, None, fast).await?;
            let suffix = format!(", fsync {SYNC_DELAY_MS} ms slower");
            let slow = async |trial: &mut Trial| {
                jobs.run(&jobs.on_slow_disks, trial, input, programs, &suffix).await
            };
            self.each_store(Section::Features, 3, Some(SYNC_DELAY_MS), slow).await?;
        }
        Ok(())
    }

    async fn catch_up(&mut self) -> Result<()> {
        let missed = Point { keys: self.options.keys / 5, ..self.puts(64, 1 << 10) };
        let measure = async |trial: &mut Trial| {
            // This shows that the cluster has formed. It spares the first key, by which a replica
            // of Redis shows that it has caught up.
            trial.cluster.run(missed, Plan::Requests(1..2)).await?;
            let follower = trial.cluster.kill_follower().await?;
            trial.fill(missed, missed.keys).await?;
            probe::wait_for_idle_disk().await;
            let time = trial.cluster.restart(follower).await?;
            let name = format!("catching up on {} keys of 1 KiB", whole(missed.keys.into()));
            trial.record(Row::new(Section::Restart, name, Unit::Ms), time.as_secs_f64() * 1e3);
            Ok(())
        };
        self.each_store(Section::Restart, 3, None, measure).await
    }

    async fn failover(&mut self) -> Result<()> {
        let puts = self.puts(16, 256);
        let rounds = 3 * self.options.rounds;
        let measure = async |trial: &mut Trial| {
            for (signal, what) in [(SIGKILL, "killed"), (SIGSTOP, "paused")] {
                for _ in 0..rounds {
                    trial.cluster.run(puts, Plan::Seconds(trial.seconds / 4.0)).await?;
                    let gap = trial.cluster.fail_over(signal).await?;
                    let name = format!("time without writes, leader {what}");
                    let row = Row::new(Section::Failover, name, Unit::Ms).in_readme(true);
                    trial.record(row, gap.as_secs_f64() * 1e3);
                }
            }
            Ok(())
        };
        self.each_store(Section::Failover, 3, None, measure).await
    }

    async fn slow_disks(&mut self) -> Result<()> {
        let puts = self.puts(1, 256);
        let rounds = self.options.rounds;
        for (delay_ms, length) in [(2, 1.0), (10, 1.0), (100, 3.0)] {
            let measure = async |trial: &mut Trial| {
                trial.seconds *= length;
                for (connections, clients) in [(1, "1 client"), (64, "64 clients")] {
                    let name = format!("puts, {clients}, fsync {delay_ms} ms slower");
                    let row = rate(Section::SlowDisks, name.clone());
                    let row = row.in_readme((delay_ms, connections) == (10, 64));
                    let figures = trial.rate(row, Point { connections, ..puts }).await?;
                    ensure!(figures.latency_ms(0.5) >= f64::from(delay_ms), "no sync was delayed");
                    let row = Row::new(Section::SlowDisks, format!("{name}: slowest"), Unit::Ms);
                    trial.record(row, figures.latency_ms(1.0));
                }
                trial.get_beside_writers(puts, delay_ms).await?;
                // The replicas of Redis take no writes.
                if delay_ms == 2 && trial.cluster.store != Store::Redis {
                    trial.stalls(puts, delay_ms, 2 * rounds - 1).await?;
                }
                Ok(())
            };
            self.each_store(Section::SlowDisks, 3, Some(delay_ms), measure).await?;
        }
        Ok(())
    }

    async fn growth(&mut self) -> Result<()> {
        let clients = [1, 10, 100, 1_000].map(|x| (Curve::Clients, x, 3, self.puts(x, 256)));
        let values = [256, 16 << 10, 1 << 20].map(|x| (Curve::Values, x, 3, self.puts(16, x)));
        let nodes = [3, 5, 7].map(|x| (Curve::Nodes, x, x as usize, self.puts(64, 256)));
        for (curve, x, nodes, puts) in [&clients[..], &values, &nodes].concat() {
            let measure = async |trial: &mut Trial| {
                // Here one request can take a large part of the usual time.
                if puts.connections >= 1_000 || puts.value_len >= 1 << 20 {
                    trial.seconds *= 2.0;
                }
                trial.fill(puts, puts.keys).await?;
                trial.place_on_curve(curve, x, puts).await
            };
            self.each_store(Section::Growth, nodes, None, measure).await?;
        }
        Ok(())
    }

    async fn data(&mut self) -> Result<()> {
        let Options { keys: most, rounds, .. } = *self.options;
        // Keys, the length of their values, and how often each key is written.
        let sets = [
            (most / 100, 256, 1),
            (most / 10, 256, 1),
            (most, 256, 1),
            (most / 100, 1 << 10, 30),
            (most / 200, 64 << 10, 1),
        ];
        for (keys, value_len, versions) in sets {
            let puts = Point { keys, ..self.puts(64, value_len) };
            let mut name = format!("{} keys of {}", whole(keys.into()), bytes(value_len));
            if versions > 1 {
                name += &format!(", each written {versions} times");
            }
            let in_readme = keys == most || versions > 1;
            let row = |section, what, unit| Row::new(section, format!("{what}, {name}"), unit);
            let size = |what| row(Section::Memory, what, Unit::Mib);
            let measure = async |trial: &mut Trial| {
                trial.fill(puts, keys * versions).await?;
                trial.cluster.leader().await?;
                probe::wait_for_idle_disk().await;
                let own = trial.cluster.memory_mib("RssAnon")?;
                trial.record(size("memory").in_readme(in_readme), own);
                trial.record(size("peak RSS"), trial.cluster.memory_mib("VmHWM")?);
                trial.record(size("disk space"), trial.cluster.disk_mib()?);
                let restart = row(Section::Restart, "restart", Unit::Ms).in_readme(in_readme);
                trial.restart(restart, rounds).await?;
                // This curve is measured here, because loading its keys takes minutes.
                if value_len == 256 {
                    trial.place_on_curve(Curve::Keys, keys, puts).await?;
                }
                Ok(())
            };
            self.each_store(Section::Memory, 3, None, measure).await?;
        }
        Ok(())
    }

    fn puts(&self, clients: u32, value_len: u32) -> Point {
        let keys = (self.options.keys / 100).min(LARGE_VALUES_BYTES / value_len);
        Point { value_len: value_len as usize, keys, ..Point::new(Put, clients as usize, 1) }
    }

    /// Runs one trial for each store, and saves the report after each. If a trial fails, the report
    /// says so and the run goes on. With a `sync_delay_ms`, the nodes get emulated disks.
    async fn each_store(
        &mut self,
        section: Section,
        nodes: usize,
        sync_delay_ms: Option<u32>,
        measure: impl AsyncFn(&mut Trial) -> Result<()>,
    ) -> Result<()> {
        let Run { options, report } = self;
        for &store in options.stores.iter().filter(|store| section.excludes(**store).is_none()) {
            let outcome = async {
                let cluster =
                    Cluster::start(options, store, nodes, sync_delay_ms.map(millis), |_| ())?;
                if cluster.disks.as_ref().is_some_and(|disks| !disks.are_devices()) {
                    report.note(store, "without root, system calls were delayed and AIO refused");
                }
                let mut trial = Trial { cluster, seconds: options.seconds, report };
                measure(&mut trial).await.inspect_err(|_| trial.cluster.show_logs())
            };
            if let Err(error) = outcome.await {
                report.failed(store, section, &error);
            }
            report.save()?;
        }
        Ok(())
    }
}
