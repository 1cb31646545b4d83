//! kvraft with more and more clients, bytes, keys and nodes, and under overload.

use std::time::Duration;

use anyhow::{Context, Result};

use crate::chart::{self, Chart};
use crate::kvraft::Kvraft;
use crate::load::{Figures, Plan, median, ratio, summary};
use crate::options::Options;
use crate::point::{Operation, Point};
use crate::report::{Report, in_repository};

const USUAL: Point = Point::new(Operation::Put, 64, 1);
/// All values together, on the curve of their length.
const DATA_BYTES_MAX: u32 = 32 << 20;
/// Bytes in flight on each connection while the keys are created.
const FILL_BYTES_MAX: usize = 64 << 10;
const OVERLOAD_DEPTH: usize = 32;
/// The ratio of a single round varies by a quarter.
const OVERLOAD_ROUNDS: u32 = 9;
const LARGE_VALUE_LEN: u32 = 16 << 10;
const RESTARTS: usize = 5;

/// A place on a curve: its value on the axis, the number of nodes, and the calls.
type Step = (u32, usize, Point);

pub(crate) async fn run(options: &Options) -> Result<()> {
    let clients = [1, 4, 16, 64, 256, 1_000, 4_000]
        .map(|count| (count, 3, Point { connections: count as usize, ..USUAL }));
    let bytes = [16, 256, 4 << 10, 64 << 10, 1 << 20].map(|len| {
        (
            len,
            3,
            Point {
                connections: 16,
                value_len: len as usize,
                keys: USUAL.keys.min(DATA_BYTES_MAX / len),
                ..USUAL
            },
        )
    });
    let keys = [1_000, 10_000, 100_000, 1_000_000]
        .into_iter()
        .filter(|keys| *keys < options.keys_max)
        .chain([options.keys_max]);
    let keys: Vec<Step> =
        keys.map(|keys| (keys, 3, Point { keys, value_len: 100, ..USUAL })).collect();
    let nodes = [3, 5, 7].map(|count| (count, count as usize, USUAL));

    let mut report = Report::begin(options.rounds.unwrap_or(1), options.seconds)?;
    report.line("![Calls per second by clients, bytes per value, keys and nodes](growth.svg)\n");
    report.line(
        "| | | puts | gets | peak memory of a node | restart |\n|---|---:|---:|---:|---:|---:|",
    );
    let mut charts = Vec::new();
    for (title, steps) in
        [("clients", &clients[..]), ("bytes per value", &bytes), ("keys", &keys), ("nodes", &nodes)]
    {
        if options.curve.as_ref().is_none_or(|name| title.starts_with(name)) {
            charts.push(curve(options, title, steps, &mut report).await?);
        }
    }
    if options.curve.is_none() {
        overload(options, &mut report).await?;
    }
    if options.curve.as_ref().is_none_or(|name| name == "large") {
        large_values(options, &mut report).await?;
        many_keys(options, &mut report).await?;
    }
    if options.write {
        chart::draw(&charts, &in_repository("docs/growth.svg"))?;
    }
    report.end(options.write.then_some("growth")).await
}

async fn curve(
    options: &Options,
    title: &'static str,
    steps: &[Step],
    report: &mut Report,
) -> Result<Chart> {
    let mut chart = Chart { title, points: Vec::new() };
    // Steps with the same nodes and values share a cluster, so that no key is created twice.
    for steps in steps.chunk_by(|(_, nodes, point), (_, next_nodes, next)| {
        nodes == next_nodes && point.value_len == next.value_len
    }) {
        let (_, nodes, _) = steps[0];
        let (mut cluster, mut keys) = (Kvraft::start(&options.programs, nodes, |_| ())?, 0);
        for &(x, _, point) in steps {
            fill(&cluster, point, keys).await?;
            keys = point.keys;
            let both = [point, Point { operation: Operation::Get, ..point }];
            let [puts, gets] =
                in_turns(&cluster, both, options.rounds.unwrap_or(1), options.seconds).await?;
            let memory = cluster.resident_mib_max()?;
            let restart_s = restart_seconds(&mut cluster).await?;
            let calls = format!("{} | {}", summary(&puts), summary(&gets));
            report.line(&format!(
                "| {title} | {} | {calls} | {memory} MiB | {restart_s:.2} s |",
                chart::label(x)
            ));
            chart
                .points
                .push((x, [puts, gets].map(|runs| median(runs.iter().map(|run| run.per_second)))));
        }
    }
    Ok(chart)
}

/// Creates the keys of `point` from `first` on.
async fn fill(cluster: &Kvraft, point: Point, first: u32) -> Result<()> {
    let depth = (FILL_BYTES_MAX / point.value_len).clamp(1, 64);
    cluster
        .run(Point { connections: 16, depth, ..point }, Plan::Calls(first..point.keys))
        .await
        .map(drop)
}

/// Constant overwrites of a large state: the longest wait, and the peaks of memory and disk.
async fn large_values(options: &Options, report: &mut Report) -> Result<()> {
    let (mib, seconds) = (options.large_mib, options.large_seconds);
    let point = Point {
        value_len: LARGE_VALUE_LEN as usize,
        keys: mib * ((1 << 20) / LARGE_VALUE_LEN),
        ..USUAL
    };
    let cluster = Kvraft::start(&options.programs, 3, |_| ())?;
    fill(&cluster, point, 0).await?;
    let (mut run, mut disk_mib) = (std::pin::pin!(cluster.run(point, Plan::Seconds(seconds))), 0);
    let puts = loop {
        disk_mib = disk_mib.max(cluster.disk_mib_max());
        if let Ok(puts) = tokio::time::timeout(Duration::from_millis(200), &mut run).await {
            break puts?;
        }
    };
    let longest_ms = puts.latency_us.max() / 1000;
    let [memory, disk] =
        [cluster.resident_mib_max()?, disk_mib].map(|peak| peak as f64 / f64::from(mib));
    report.line(&format!(
        "\nOverwrites of {mib} MiB for {seconds} s: {}. The longest took {longest_ms} ms (aim: \
         below 1000).",
        summary(&[puts])
    ));
    report.line(&format!(
        "Peaks of a node: memory {memory:.2} times the data (aim: below 1.5), disk {disk:.2} \
         times (aim: below 4)."
    ));
    Ok(())
}

/// Puts with few keys and with many. Unlike the runs of the curve, these are long enough to pay for
/// their snapshots.
async fn many_keys(options: &Options, report: &mut Report) -> Result<()> {
    let mut runs = Vec::new();
    for (keys, seconds) in [
        (USUAL.keys, options.large_seconds / 10.0),
        (options.keys_max, options.large_seconds / 2.0),
    ] {
        let (cluster, point) =
            (Kvraft::start(&options.programs, 3, |_| ())?, Point { keys, value_len: 100, ..USUAL });
        fill(&cluster, point, 0).await?;
        runs.push(cluster.run(point, Plan::Seconds(seconds)).await?);
    }
    let ((few, many), keys) = (runs.split_at(1), options.keys_max);
    report.line(&format!(
        "Puts with {keys} keys: {}, or {:.2} of those with {} (aim: 0.7).",
        summary(many),
        ratio(many, few),
        USUAL.keys
    ));
    Ok(())
}

/// The median of several restarts.
async fn restart_seconds(cluster: &mut Kvraft) -> Result<f64> {
    let mut seconds = Vec::new();
    for _ in 0..RESTARTS {
        seconds.push(cluster.restart_follower().await?.as_secs_f64());
    }
    Ok(median(seconds.into_iter()))
}

async fn overload(options: &Options, report: &mut Report) -> Result<()> {
    let cluster = Kvraft::start(&options.programs, 3, |_| ())?;
    let puts = |connections| Point::new(Operation::Put, connections, OVERLOAD_DEPTH);
    let mut tried = Vec::new();
    for connections in [2, 8, 32, 128] {
        tried.push((
            cluster.run(puts(connections), Plan::Seconds(options.seconds)).await?.per_second as u64,
            connections,
        ));
    }
    let (_, best) = tried.into_iter().max().context("no run")?;
    let (term, memory) = (cluster.leader().await?.term.0, cluster.resident_mib_max()?);
    // The best is measured again: the highest of several noisy figures is too high.
    let [normal, overloaded] = in_turns(
        &cluster,
        [puts(best), puts(10 * best)],
        options.rounds.unwrap_or(OVERLOAD_ROUNDS),
        options.seconds,
    )
    .await?;
    report.line(&format!(
        "\nOverload: puts are fastest with {} in flight, {}.",
        best * OVERLOAD_DEPTH,
        summary(&normal)
    ));
    report.line(&format!(
        "With ten times as many: {}, or {:.2} of the best.",
        summary(&overloaded),
        ratio(&overloaded, &normal)
    ));
    report.line(&format!(
        "Peak memory of a node: {memory} MiB before, {} MiB after.",
        cluster.resident_mib_max()?
    ));
    report.line(&format!("Term: {term} before, {} after.", cluster.leader().await?.term.0));
    Ok(())
}

async fn in_turns(
    cluster: &Kvraft,
    points: [Point; 2],
    rounds: u32,
    seconds: f64,
) -> Result<[Vec<Figures>; 2]> {
    let mut runs = [Vec::new(), Vec::new()];
    for _ in 0..rounds {
        for (runs, point) in runs.iter_mut().zip(points) {
            runs.push(cluster.run(point, Plan::Seconds(seconds)).await?);
        }
    }
    Ok(runs)
}
