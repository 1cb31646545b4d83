//! The measurements on one running cluster, of which the parts of the benchmark are made.

use std::time::Duration;

use anyhow::{Result, bail, ensure};

use crate::cluster::{Cluster, STALL};
use crate::load::{Figures, Plan};
use crate::point::Operation::{Get, Put};
use crate::point::Point;
use crate::process::WAIT_MAX;
use crate::report::Report;
use crate::table::{ChartPlace, Curve, Row, Section, Unit};
use crate::{kvraft, probe};

/// The maximum number of bytes in flight on each connection while data is loaded.
const FILL_BYTES_MAX: usize = 64 << 10;
/// The number of value bytes in one batch when a store is filled with data. With batches, an
/// election forces only one batch to be repeated, and Redis replicas can catch up in between. Their
/// backlog would otherwise count as memory of the primary.
const FILL_STEP_BYTES: usize = 8 << 20;
const FILL_RETRIES: usize = 5;

/// One running cluster, and the report that receives its measurements.
pub(crate) struct Trial<'a, 'b> {
    pub(crate) cluster: Cluster,
    pub(crate) seconds: f64,
    pub(crate) report: &'a mut Report<'b>,
}

impl Trial<'_, '_> {
    /// Fills the store with `count` puts, cycling through the keys in order. A batch that fails is
    /// repeated.
    pub(crate) async fn fill(&mut self, puts: Point, count: u32) -> Result<()> {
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
    pub(crate) async fn fill_history(&mut self, bytes: u64, puts: Point) -> Result<()> {
        if let Some(leader) = self.cluster.kvraft_leader().await? {
            kvraft::limit_history(leader, bytes)?;
        }
        self.fill(puts, kvraft::puts_to_fill_history(bytes, puts)).await?;
        self.cluster.kvraft_leader().await?.map_or(Ok(()), kvraft::ensure_full_history)
    }

    /// Measures sustained puts, and records their rate in `row`. Further rows get the processor
    /// time and the disk writes per put, and the longest time in which no put succeeded.
    pub(crate) async fn sustain(&mut self, row: Row, puts: Point) -> Result<()> {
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
    pub(crate) async fn restart(&mut self, row: Row, rounds: u32) -> Result<()> {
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
    pub(crate) async fn list_beside(&self, writers: Point, key_count: u32) -> Result<Duration> {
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
    pub(crate) async fn write_beside_lists(
        &self,
        writers: Point,
        key_count: u32,
    ) -> Result<Figures> {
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

    /// Records the median time of one client's gets at the leader: alone, and beside four writers.
    pub(crate) async fn get_beside_writers(&mut self, puts: Point, delay_ms: u32) -> Result<()> {
        let puts = Point { keys: 100, ..puts };
        self.fill(puts, puts.keys).await?;
        let leader = self.cluster.leader().await?;
        for (connections, company) in [(0, "alone"), (4, "beside 4 writers")] {
            let writers = (0 < connections).then(|| {
                self.cluster.run_beside(leader, Point { connections, ..puts }, 1.25 * self.seconds)
            });
            let gets = Point { operation: Get, ..puts };
            let figures = self.cluster.run_beside(leader, gets, self.seconds).await??;
            let name = format!("a get {company}, fsync {delay_ms} ms slower: median latency");
            ensure!(figures.errors == 0, "a request has failed in \"{name}\"");
            self.record(Row::new(Section::SlowDisks, name, Unit::Ms), figures.latency_ms(0.5));
            if let Some(writers) = writers {
                ensure!(writers.await??.errors == 0, "a put beside the gets has failed");
            }
        }
        Ok(())
    }

    /// Stalls the disks of a follower and of the leader `rounds` times each, and records how long
    /// clients have waited.
    pub(crate) async fn stalls(&mut self, puts: Point, delay_ms: u32, rounds: u32) -> Result<()> {
        for (is_leader, whose) in [(false, "a follower's"), (true, "the leader's")] {
            let name = format!("longest wait while {whose} disk stalls for {} s", STALL.as_secs());
            for _ in 0..rounds {
                let puts = Point { keys: 100, ..puts };
                let wait = self.cluster.stall(is_leader, puts, millis(delay_ms)).await?;
                let row = Row::new(Section::SlowDisks, name.clone(), Unit::Ms);
                self.record(row, wait.as_secs_f64() * 1e3);
            }
        }
        Ok(())
    }

    pub(crate) async fn rate(&mut self, row: Row, point: Point) -> Result<Figures> {
        let figures = self.measure(&row.name, point).await?;
        self.record(row, figures.per_second);
        Ok(figures)
    }

    /// Runs the load `point` for `self.seconds`, and returns its rate and latency without recording
    /// them. `name` identifies the measurement in the report's notes and in errors.
    pub(crate) async fn measure(&mut self, name: &str, point: Point) -> Result<Figures> {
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

    pub(crate) async fn rate_and_latency(&mut self, name: &str, point: Point) -> Result<()> {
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

    pub(crate) async fn place_on_curve(&mut self, curve: Curve, x: u32, puts: Point) -> Result<()> {
        for (operation, name) in [(Put, "puts"), (Get, "gets")] {
            let mut row = rate(Section::Growth, format!("{name}, {curve}: {}", curve.label(x)));
            row.place = Some(ChartPlace { curve, operation, x });
            self.rate(row, Point { operation, ..puts }).await?;
        }
        Ok(())
    }

    pub(crate) fn record(&mut self, row: Row, value: f64) {
        self.report.record(self.cluster.store, row, value);
    }
}

pub(crate) fn rate(section: Section, name: String) -> Row {
    Row::new(section, name, Unit::PerSecond)
}

pub(crate) fn millis(ms: u32) -> Duration {
    Duration::from_millis(ms.into())
}
