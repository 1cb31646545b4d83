//! The measurements that make up the benchmark. Each trial has a new cluster, and no other store
//! runs beside it.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use launcher::Node;
use nix::sys::signal::Signal::{SIGKILL, SIGSTOP};

use crate::cluster::Cluster;
use crate::load::{Figures, Plan};
use crate::options::Options;
use crate::point::Operation::{Get, Put, Transaction};
use crate::point::Point;
use crate::process::WAIT_MAX;
use crate::report::Report;
use crate::table::{ChartPlace, Curve, Row, Section, Unit, bytes, whole};
use crate::watchers::Audience;
use crate::{kvraft, probe, relay};

/// The maximum total size of the values in a throughput measurement, so that large values load
/// quickly.
const LARGE_VALUES_BYTES: u32 = 32 << 20;
/// The maximum number of bytes in flight on each connection while data is loaded.
const FILL_BYTES_MAX: usize = 64 << 10;
/// The number of value bytes in one batch when a store is filled with data. With batches, an
/// election forces only one batch to be repeated, and Redis replicas can catch up in between. Their
/// backlog would otherwise count as memory of the primary.
const FILL_STEP_BYTES: usize = 8 << 20;
const FILL_RETRIES: usize = 5;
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
    /// The time in which a follower fetches what it has missed
    CatchUp,
    /// The time without writes when the leader is killed or paused
    Failover,
    /// Puts when every sync is delayed
    SlowDisks,
    /// More clients, larger values and more nodes
    Growth,
    /// Memory, disk space and restarts with more keys, a long history and large values
    Data,
}

pub(crate) async fn run(options: &Options) -> Result<()> {
    let parts = if options.parts.is_empty() { Part::value_variants() } else { &options.parts };
    if parts.contains(&Part::SlowDisks) || parts.contains(&Part::Applications) {
        launcher::find_in_path("strace").context("delaying syncs needs the package strace")?;
    }
    let mut run = Run { options, report: Report::begin(options)? };
    for part in parts {
        match part {
            Part::SteadyState => run.steady_state().await?,
            Part::Throughput => run.throughput().await?,
            Part::Applications => run.applications().await?,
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
        self.each_store(Section::SteadyState, 3, |_| (), measure).await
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
            self.each_store(Section::Throughput, 3, |_| (), &measure).await?;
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
        self.each_store(Section::Applications, 3, |node| delay_syncs(node, SYNC_DELAY_MS), list)
            .await?;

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
        self.each_store(Section::Applications, 3, |_| (), measure).await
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
        self.each_store(Section::Restart, 3, |_| (), measure).await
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
        self.each_store(Section::Failover, 3, |_| (), measure).await
    }

    async fn slow_disks(&mut self) -> Result<()> {
        let puts = self.puts(1, 256);
        for (delay_ms, length) in [(10, 1.0), (100, 3.0)] {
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
                Ok(())
            };
            self.each_store(Section::SlowDisks, 3, |node| delay_syncs(node, delay_ms), measure)
                .await?;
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
            self.each_store(Section::Growth, nodes, |_| (), measure).await?;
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
            self.each_store(Section::Memory, 3, |_| (), measure).await?;
        }
        Ok(())
    }

    fn puts(&self, clients: u32, value_len: u32) -> Point {
        let keys = (self.options.keys / 100).min(LARGE_VALUES_BYTES / value_len);
        Point { value_len: value_len as usize, keys, ..Point::new(Put, clients as usize, 1) }
    }

    /// Runs one trial for each store, and saves the report after each. If a trial fails, the report
    /// says so and the run goes on.
    async fn each_store(
        &mut self,
        section: Section,
        nodes: usize,
        configure: impl Fn(&mut Node),
        measure: impl AsyncFn(&mut Trial) -> Result<()>,
    ) -> Result<()> {
        let Run { options, report } = self;
        for &store in options.stores.iter().filter(|store| section.excludes(**store).is_none()) {
            let outcome = async {
                let cluster = Cluster::start(options, store, nodes, &configure)?;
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

fn rate(section: Section, name: String) -> Row {
    Row::new(section, name, Unit::PerSecond)
}

/// Runs `node` under strace, which delays each sync by `delay_ms`. With `--seccomp-bpf`, strace
/// slows down no other system call. But it stops a new thread at every call until the first traced
/// one, so we also trace those with which Go and libc begin a thread. With `-D` the node stays our
/// child. Linux AIO is refused, because its syncs would escape the delay.
fn delay_syncs(node: &mut Node, delay_ms: u32) {
    const SYNCS: &str = "fsync,fdatasync,sync_file_range,msync";
    let strace = format!(
        "strace -D -f --seccomp-bpf -qq -o/dev/null \
         -etrace={SYNCS},sigaltstack,set_robust_list,io_setup -einject=io_setup:error=ENOSYS \
         -einject={SYNCS}:delay_enter={delay_ms}ms"
    );
    node.wrapper = strace.split(' ').map(String::from).collect();
}

/// One running cluster, and the report that receives its measurements.
struct Trial<'a, 'b> {
    cluster: Cluster,
    seconds: f64,
    report: &'a mut Report<'b>,
}

impl Trial<'_, '_> {
    /// Fills the store with `count` puts, cycling through the keys in order. A batch that fails is
    /// repeated.
    async fn fill(&mut self, puts: Point, count: u32) -> Result<()> {
        let depth = (FILL_BYTES_MAX / puts.value_len).clamp(1, 64);
        let puts = Point { connections: 16, depth, ..puts };
        let mut done = 0;
        let mut retries = 0;
        while done < count {
            let end = count.min(done + (FILL_STEP_BYTES / puts.value_len) as u32);
            match self.cluster.run(puts, Plan::Requests(done..end)).await {
                Ok(_) => done = end,
                Err(error) if retries == FILL_RETRIES => return Err(error),
                Err(error) => {
                    retries += 1;
                    let text = format!("repeated a part of loading {count} values: {error:#}");
                    self.report.note(self.cluster.store, &text);
                }
            }
        }
        Ok(())
    }

    /// Sends enough puts to fill a key history of `bytes`. For kvraft, it first limits the history
    /// to that size, and afterwards checks that it is full. Other stores just get the same puts.
    async fn fill_history(&mut self, bytes: u64, puts: Point) -> Result<()> {
        if let Some(leader) = self.cluster.kvraft_leader().await? {
            kvraft::limit_history(leader, bytes)?;
        }
        self.fill(puts, kvraft::puts_to_fill_history(bytes, puts)).await?;
        self.cluster.kvraft_leader().await?.map_or(Ok(()), kvraft::ensure_full_history)
    }

    /// Measures sustained puts, and records their rate in `row`. Further rows get the processor
    /// time and the disk writes per put, and the longest time in which no put succeeded.
    async fn sustain(&mut self, row: Row, puts: Point) -> Result<()> {
        let name = row.name.clone();
        let snapshot = self.snapshot_index().await?;
        let before = self.cluster.usage()?;
        let figures = self.rate(row, puts).await?;
        let after = self.cluster.usage()?;
        if snapshot.is_some() && snapshot == self.snapshot_index().await? {
            let text = format!("the leader finished no snapshot during \"{name}\"");
            self.report.note(self.cluster.store, &text);
        }
        let count = figures.successes as f64;
        let processor_us = (after.processor_seconds - before.processor_seconds) * 1e6;
        for (what, unit, value) in [
            ("processor time per put", Unit::Us, processor_us / count),
            ("disk writes per put", Unit::Bytes, (after.disk_bytes - before.disk_bytes) / count),
            ("longest stall", Unit::Ms, figures.stall.as_secs_f64() * 1e3),
        ] {
            self.record(Row::new(Section::SteadyState, format!("{name}: {what}"), unit), value);
        }
        Ok(())
    }

    /// Returns the log index of the kvraft leader's latest snapshot, or `None` for other stores.
    async fn snapshot_index(&self) -> Result<Option<u64>> {
        let status = self.cluster.kvraft_leader().await?.map(kvraft::status).transpose()?;
        Ok(status.map(|status| status.snapshot_index.0))
    }

    /// Kills and restarts a follower `rounds` times, and records how long it takes to serve again.
    async fn restart(&mut self, row: Row, rounds: u32) -> Result<()> {
        if Section::Restart.excludes(self.cluster.store).is_some() {
            return Ok(());
        }
        for _ in 0..rounds {
            let follower = self.cluster.kill_follower().await?;
            let time = self.cluster.restart(follower).await?;
            self.record(row.clone(), time.as_secs_f64() * 1e3);
        }
        Ok(())
    }

    /// Returns how long it takes to list all keys while the clients described by `writers` send
    /// puts. Fails unless the list has `key_count` keys.
    async fn list_beside(&self, writers: Point, key_count: u32) -> Result<Duration> {
        let list = async {
            tokio::time::sleep(Duration::from_secs_f64(self.seconds / 4.0)).await;
            self.cluster.list(key_count).await
        };
        tokio::select! {
            time = list => time,
            ended = self.cluster.run(writers, Plan::Seconds(WAIT_MAX.as_secs_f64())) => {
                ended?;
                bail!("the writers have ended before the list")
            }
        }
    }

    /// Measures the puts of the clients described by `writers`, while another client lists all keys
    /// again and again. Fails unless each list has `key_count` keys.
    async fn write_beside_lists(&self, writers: Point, key_count: u32) -> Result<Figures> {
        let lists = async {
            loop {
                self.cluster.list(key_count).await?;
            }
        };
        let figures = tokio::select! {
            failed = lists => failed,
            figures = self.cluster.run(writers, Plan::Seconds(2.0 * self.seconds)) => figures,
        }?;
        ensure!(figures.errors == 0, "a put beside a list has failed");
        Ok(figures)
    }

    async fn rate(&mut self, row: Row, point: Point) -> Result<Figures> {
        let figures = self.measure(&row.name, point).await?;
        self.record(row, figures.per_second);
        Ok(figures)
    }

    /// Runs the load `point` for `self.seconds`, and returns its rate and latency without recording
    /// them. `name` identifies the measurement in the report's notes and in errors.
    async fn measure(&mut self, name: &str, point: Point) -> Result<Figures> {
        probe::wait_for_idle_disk().await;
        let figures = self.cluster.run(point, Plan::Seconds(self.seconds)).await?;
        if figures.errors > 0 {
            self.cluster.show_logs();
            let text = format!("{} requests failed in \"{name}\"", figures.errors);
            self.report.note(self.cluster.store, &text);
        }
        ensure!(!figures.latency_us.is_empty(), "no request succeeded in \"{name}\"");
        Ok(figures)
    }

    async fn rate_and_latency(&mut self, name: &str, point: Point) -> Result<()> {
        // The puts in the README are those of the steady state.
        let is_get = point.operation == Get;
        let row = rate(Section::Throughput, name.into()).in_readme(is_get && point.connections > 1);
        let figures = self.rate(row, point).await?;
        for (quantile, what) in [(0.5, "median latency"), (0.99, "p99 latency"), (1.0, "slowest")] {
            let row = Row::new(Section::Latency, format!("{name}: {what}"), Unit::Ms);
            let row = row.in_readme(is_get && point.connections == 1 && quantile == 0.5);
            self.record(row, figures.latency_ms(quantile));
        }
        Ok(())
    }

    async fn place_on_curve(&mut self, curve: Curve, x: u32, puts: Point) -> Result<()> {
        for (operation, name) in [(Put, "puts"), (Get, "gets")] {
            let mut row = rate(Section::Growth, format!("{name}, {curve}: {}", curve.label(x)));
            row.place = Some(ChartPlace { curve, operation, x });
            self.rate(row, Point { operation, ..puts }).await?;
        }
        Ok(())
    }

    fn record(&mut self, row: Row, value: f64) {
        self.report.record(self.cluster.store, row, value);
    }
}
