//! The table of all stores. They take turns, so that all meet the same changes in the speed of the
//! machine.

use anyhow::{Result, ensure};

use crate::cluster::Cluster;
use crate::etcd::Etcd;
use crate::gateway::Gateway;
use crate::kvraft::Kvraft;
use crate::load::{Figures, Plan, ratio, summary};
use crate::options::{Options, Store};
use crate::point::{Operation, POINTS, Point};
use crate::probe;
use crate::process::version;
use crate::redis::Redis;
use crate::report::Report;

pub(crate) async fn run(options: &Options) -> Result<()> {
    let rounds = options.rounds.unwrap_or(5);
    let mut report = Report::begin(rounds, options.seconds)?;
    let (names, clusters): (Vec<_>, Vec<_>) = start(options, &mut report)?.into_iter().unzip();
    ensure!(!clusters.is_empty(), "no store to measure");
    for cluster in &clusters {
        let puts = Point::new(Operation::Put, 8, 32);
        cluster.run(puts, Plan::Calls(0..puts.keys)).await?;
    }
    let others: String = names[1..].iter().map(|name| format!(" {name} | ratio |")).collect();
    report.line(&format!(
        "| point | {} |{others}\n|---|{}",
        names[0],
        "---:|".repeat(2 * names.len() - 1)
    ));
    for (name, point) in POINTS {
        if options.points.is_empty() || options.points.iter().any(|chosen| chosen == name) {
            report.line(&row(name, &measure(&clusters, point, rounds, options.seconds).await?));
        }
    }
    drop(clusters);
    report.end(options.write.then_some("comparison")).await
}

/// The clusters, with the headings of their columns.
fn start(options: &Options, report: &mut Report) -> Result<Vec<(String, Cluster)>> {
    let kvraft = |programs| Kvraft::start(programs, 3, |_| ()).map(Cluster::Kvraft);
    let mut columns = Vec::new();
    for store in &options.stores {
        match store {
            Store::Kvraft => columns.push((
                format!("kvraft {}", version(&options.programs.join("kvnode"))?),
                kvraft(&options.programs)?,
            )),
            Store::Kvetcd => columns
                .push(("kvetcd".to_owned(), Cluster::Gateway(Gateway::start(&options.programs)?))),
            Store::Etcd => match launcher::find_in_path("etcd") {
                Some(program) => columns
                    .push((format!("etcd {}", version(&program)?), Cluster::Etcd(Etcd::start()?))),
                None => report.line("etcd not run: install package etcd-server\n"),
            },
            Store::Redis => match launcher::find_in_path("redis-server") {
                Some(program) => columns.push((
                    format!("Redis {}", version(&program)?),
                    Cluster::Redis(Redis::start()?),
                )),
                None => report.line("Redis not run: install package redis-server\n"),
            },
        }
    }
    if let Some(programs) = &options.against {
        columns.push(("other kvraft".to_owned(), kvraft(programs)?));
    }
    Ok(columns)
}

/// The runs of each cluster. Each round begins with another cluster.
async fn measure(
    clusters: &[Cluster],
    point: Point,
    rounds: u32,
    seconds: f64,
) -> Result<Vec<Vec<Figures>>> {
    let mut runs: Vec<Vec<Figures>> = clusters.iter().map(|_| Vec::new()).collect();
    for round in 0..rounds as usize {
        for (at, cluster) in clusters.iter().enumerate().cycle().skip(round).take(clusters.len()) {
            if cluster.supports(point.operation) {
                probe::wait_for_idle_disk().await;
                runs[at].push(cluster.run(point, Plan::Seconds(seconds)).await?);
            }
        }
    }
    Ok(runs)
}

fn row(name: &str, columns: &[Vec<Figures>]) -> String {
    let mut cells = vec![name.to_owned()];
    for (at, runs) in columns.iter().enumerate() {
        cells.push(if runs.is_empty() { String::new() } else { summary(runs) });
        if at > 0 {
            cells.push(if runs.is_empty() || columns[0].is_empty() {
                String::new()
            } else {
                format!("{:.2}", ratio(&columns[0], runs))
            });
        }
    }
    format!("| {} |", cells.join(" | "))
}
