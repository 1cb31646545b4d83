//! kvraft with more and more clients, bytes, keys and nodes, and under overload.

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
const RESTARTS: usize = 5;

/// A place on a curve: its value on the axis, the number of nodes, and the calls.
type Step = (u32, usize, Point);

pub(crate) async fn run(options: &Options) -> Result<()> {
    let clients = [1, 4, 16, 64, 256, 1_000, 4_000].map(|count| (count, 3, Point { connections: count as usize, ..USUAL }));
    let bytes = [16, 256, 4 << 10, 64 << 10, 1 << 20]
        .map(|len| (len, 3, Point { connections: 16, value_len: len as usize, keys: USUAL.keys.min(DATA_BYTES_MAX / len), ..USUAL }));
    let keys = [1_000, 10_000, 100_000, 1_000_000].into_iter().filter(|keys| *keys < options.keys_max).chain([options.keys_max]);
    let keys: Vec<Step> = keys.map(|keys| (keys, 3, Point { keys, value_len: 100, ..USUAL })).collect();
    let nodes = [3, 5, 7].map(|count| (count, count as usize, USUAL));

    let mut report = Report::begin(options.rounds.unwrap_or(1), options.seconds)?;
    report.line("![Calls per second by clients, bytes per value, keys and nodes](growth.svg)\n");
    report.line("| | | puts | gets | peak memory of a node | restart |\n|---|---:|---:|---:|---:|---:|");
    let mut charts = Vec::new();
    for (title, steps) in [("clients", &clients[..]), ("bytes per value", &bytes), ("keys", &keys), ("nodes", &nodes)] {
        if options.curve.as_ref().is_none_or(|name| title.starts_with(name)) {
            charts.push(curve(options, title, steps, &mut report).await?);
        }
    }
    if options.curve.is_none() {
        overload(options, &mut report).await?;
    }
    if options.write {
        chart::draw(&charts, &in_repository("docs/growth.svg"))?;
    }
    report.end(options.write.then_some("growth")).await
}

async fn curve(options: &Options, title: &'static str, steps: &[Step], report: &mut Report) -> Result<Chart> {
    let mut chart = Chart { title, points: Vec::new() };
    // Steps with the same nodes and values share a cluster, so that no key is created twice.
    for steps in steps.chunk_by(|(_, nodes, point), (_, next_nodes, next)| nodes == next_nodes && point.value_len == next.value_len) {
        let (_, nodes, _) = steps[0];
        let (mut cluster, mut keys) = (Kvraft::start(&options.programs, nodes, |_| ())?, 0);
        for &(x, _, point) in steps {
            let depth = (FILL_BYTES_MAX / point.value_len).clamp(1, 64);
            cluster.run(Point { connections: 16, depth, ..point }, Plan::Calls(keys..point.keys)).await?;
            keys = point.keys;
            let both = [point, Point { operation: Operation::Get, ..point }];
            let [puts, gets] = in_turns(&cluster, both, options.rounds.unwrap_or(1), options.seconds).await?;
            let memory = cluster.resident_mib_max()?;
            let restart_s = restart_seconds(&mut cluster).await?;
            let calls = format!("{} | {}", summary(&puts), summary(&gets));
            report.line(&format!("| {title} | {} | {calls} | {memory} MiB | {restart_s:.2} s |", chart::label(x)));
            chart.points.push((x, [puts, gets].map(|runs| median(runs.iter().map(|run| run.per_second)))));
        }
    }
    Ok(chart)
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
        tried.push((cluster.run(puts(connections), Plan::Seconds(options.seconds)).await?.per_second as u64, connections));
    }
    let (_, best) = tried.into_iter().max().context("no run")?;
    let (term, memory) = (cluster.leader().await?.term.0, cluster.resident_mib_max()?);
    // The best is measured again: the highest of several noisy figures is too high.
    let [normal, overloaded] =
        in_turns(&cluster, [puts(best), puts(10 * best)], options.rounds.unwrap_or(OVERLOAD_ROUNDS), options.seconds).await?;
    report.line(&format!("\nOverload: puts are fastest with {} in flight, {}.", best * OVERLOAD_DEPTH, summary(&normal)));
    report.line(&format!("With ten times as many: {}, or {:.2} of the best.", summary(&overloaded), ratio(&overloaded, &normal)));
    report.line(&format!("Peak memory of a node: {memory} MiB before, {} MiB after.", cluster.resident_mib_max()?));
    report.line(&format!("Term: {term} before, {} after.", cluster.leader().await?.term.0));
    Ok(())
}

async fn in_turns(cluster: &Kvraft, points: [Point; 2], rounds: u32, seconds: f64) -> Result<[Vec<Figures>; 2]> {
    let mut runs = [Vec::new(), Vec::new()];
    for _ in 0..rounds {
        for (runs, point) in runs.iter_mut().zip(points) {
            runs.push(cluster.run(point, Plan::Seconds(seconds)).await?);
        }
    }
    Ok(runs)
}
