//! The measurements that make up the benchmark. Each trial has a new cluster, and no other store
//! runs beside it.

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use launcher::Node;
use nix::sys::signal::Signal::{SIGKILL, SIGSTOP};

use crate::cluster::Cluster;
use crate::load::{Figures, Plan};
use crate::options::Options;
use crate::point::Operation::{Get, Put, Transaction};
use crate::point::Point;
use crate::probe;
use crate::report::Report;
use crate::table::{ChartPlace, Curve, Row, Section, Unit, bytes, whole};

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

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub(crate) enum Part {
    /// Requests per second, and their latency
    Throughput,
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
    if parts.contains(&Part::SlowDisks) {
        launcher::find_in_path("strace").context("slow-disks needs the package strace")?;
    }
    let mut run = Run { options, report: Report::begin(options)? };
    for part in parts {
        match part {
            Part::Throughput => run.throughput().await?,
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
                if Section::Restart.excludes(trial.cluster.store).is_none() {
                    for _ in 0..rounds {
                        let time = trial.cluster.restart_follower().await?;
                        let row = row(Section::Restart, "restart", Unit::Ms).in_readme(in_readme);
                        trial.record(row, time.as_secs_f64() * 1e3);
                    }
                }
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
/// child.
fn delay_syncs(node: &mut Node, delay_ms: u32) {
    const SYNCS: &str = "fsync,fdatasync,sync_file_range,msync";
    let strace = format!(
        "strace -D -f --seccomp-bpf -qq -o/dev/null -etrace={SYNCS},sigaltstack,set_robust_list \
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

    async fn rate(&mut self, row: Row, point: Point) -> Result<Figures> {
        probe::wait_for_idle_disk().await;
        let figures = self.cluster.run(point, Plan::Seconds(self.seconds)).await?;
        if figures.errors > 0 {
            self.cluster.show_logs();
            let text = format!("{} requests failed in \"{}\"", figures.errors, row.name);
            self.report.note(self.cluster.store, &text);
        }
        ensure!(!figures.latency_us.is_empty(), "no request succeeded in \"{}\"", row.name);
        self.record(row, figures.per_second);
        Ok(figures)
    }

    async fn rate_and_latency(&mut self, name: &str, point: Point) -> Result<()> {
        let row = rate(Section::Throughput, name.into()).in_readme(point.connections > 1);
        let figures = self.rate(row, point).await?;
        for (quantile, what) in [(0.5, "median latency"), (0.99, "p99 latency"), (1.0, "slowest")] {
            let row = Row::new(Section::Latency, format!("{name}: {what}"), Unit::Ms);
            let row = row.in_readme(point.connections == 1 && quantile == 0.5);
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
