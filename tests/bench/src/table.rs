//! Measured figures, and their tables in Markdown.

use std::fmt;

use crate::cluster::Store;
use crate::load::median;
use crate::point::Operation;

/// The smallest ratio between the results of two stores at which the report lists one as worse. Two
/// runs of the same store often differ by this much.
const LOSS_FACTOR_MIN: f64 = 1.1;

/// A table of docs/performance.md or tests/bench/FIGURES.md.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, clap::ValueEnum)]
pub(crate) enum Section {
    SteadyState,
    Throughput,
    Latency,
    Applications,
    Features,
    Memory,
    Restart,
    Failover,
    SlowDisks,
    Growth,
}

impl Section {
    /// Returns the reason why this table has no figures for `store`, or `None` if it is measured.
    pub(crate) fn excludes(self, store: Store) -> Option<&'static str> {
        match (self, store) {
            (Section::Failover, Store::Redis) => Some("needs Sentinel"),
            (Section::Applications | Section::Features, Store::Redis) => Some("not measured"),
            (Section::Restart, Store::Kvetcd) => Some("as kvraft"),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Curve {
    Clients,
    Values,
    Keys,
    Nodes,
}

impl Curve {
    pub(crate) fn label(self, x: u32) -> String {
        if self == Curve::Values { bytes(x) } else { whole(x.into()) }
    }
}

impl fmt::Display for Curve {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Curve::Clients => "clients",
            Curve::Values => "value size",
            Curve::Keys => "keys",
            Curve::Nodes => "nodes",
        })
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Unit {
    PerSecond,
    Us,
    Ms,
    Bytes,
    Mib,
}

impl Unit {
    pub(crate) fn more_is_better(self) -> bool {
        match self {
            Unit::PerSecond => true,
            Unit::Us | Unit::Ms | Unit::Bytes | Unit::Mib => false,
        }
    }

    pub(crate) fn show(self, value: f64) -> String {
        match self {
            Unit::PerSecond => number(value) + "/s",
            Unit::Us => number(value) + " µs",
            Unit::Ms => number(value) + " ms",
            Unit::Bytes => number(value) + " B",
            Unit::Mib => number(value) + " MiB",
        }
    }
}

/// Where a benchmark result is plotted: `curve` and `operation` select the chart's panel, and `x`
/// is the coordinate in it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChartPlace {
    pub(crate) curve: Curve,
    pub(crate) operation: Operation,
    pub(crate) x: u32,
}

#[derive(Clone)]
pub(crate) struct Row {
    pub(crate) section: Section,
    /// The label of the row. It must make sense without its table's heading, because summaries such
    /// as that in the README mix rows of several tables.
    pub(crate) name: String,
    pub(crate) unit: Unit,
    pub(crate) in_readme: bool,
    /// Whether the row is also in the page's short table of features.
    pub(crate) in_summary: bool,
    /// Whether the other stores are measured as well.
    pub(crate) has_rival: bool,
    /// The row's panel and x value in the charts of throughput against clients, value size, keys
    /// and nodes, or `None` if the row is not drawn there.
    pub(crate) place: Option<ChartPlace>,
    pub(crate) samples: Vec<(Store, f64)>,
}

impl Row {
    pub(crate) fn new(section: Section, name: String, unit: Unit) -> Row {
        Row {
            section,
            name,
            unit,
            in_readme: false,
            in_summary: false,
            has_rival: true,
            place: None,
            samples: Vec::new(),
        }
    }

    pub(crate) fn in_readme(self, in_readme: bool) -> Row {
        Row { in_readme, ..self }
    }

    fn values(&self, store: Store) -> impl Iterator<Item = f64> {
        self.samples.iter().filter(move |(of, _)| *of == store).map(|(_, value)| *value)
    }

    pub(crate) fn median(&self, store: Store) -> Option<f64> {
        self.values(store).next().map(|_| median(self.values(store)))
    }

    pub(crate) fn cell(&self, store: Store) -> String {
        let absent = self.section.excludes(store).unwrap_or(if self.has_rival {
            "no result"
        } else {
            "–"
        });
        self.median(store).map_or(absent.to_owned(), |median| self.unit.show(median))
    }

    pub(crate) fn cell_with_range(&self, store: Store) -> String {
        let mut values = Vec::from_iter(self.values(store));
        values.sort_by(f64::total_cmp);
        match values[..] {
            [low, .., high] => format!("{} ({}–{})", self.cell(store), number(low), number(high)),
            _ => self.cell(store),
        }
    }

    /// Returns the factor by which `ours` is worse than `theirs`, as text, or `None` if it is not
    /// clearly worse. The text is empty if `ours` should have a result but has none.
    fn loss(&self, ours: Store, theirs: Store) -> Option<String> {
        let theirs = self.median(theirs)?;
        let Some(ours) = self.median(ours) else {
            return self.section.excludes(ours).is_none().then(String::new);
        };
        let factor = if self.unit.more_is_better() { theirs / ours } else { ours / theirs };
        (factor >= LOSS_FACTOR_MIN).then(|| format!("{factor:.1}"))
    }
}

pub(crate) fn table<'a>(
    rows: impl Iterator<Item = &'a Row>,
    stores: &[Store],
    cell: fn(&Row, Store) -> String,
) -> String {
    let line = |row: &Row| line(&row.name, stores.iter().map(|store| cell(row, *store)));
    let lines: String = rows.map(line).collect();
    let names = Vec::from_iter(stores.iter().map(|store| store.name()));
    if lines.is_empty() { lines } else { head(&names) + &lines }
}

/// Returns Markdown that says in how many rows the store `ours` is worse than `theirs`, with a
/// table of those rows. The table is left out if `theirs` is Redis, which is ahead in most rows.
pub(crate) fn losses(rows: &[Row], ours: Store, theirs: Store) -> String {
    let lines = Vec::from_iter(rows.iter().filter_map(|row| {
        Some(line(&row.name, [row.cell(ours), row.cell(theirs), row.loss(ours, theirs)?]))
    }));
    let compared = rows
        .iter()
        .filter(|row| row.section.excludes(ours).is_none() && row.median(theirs).is_some());
    let has_table = theirs != Store::Redis && !lines.is_empty();
    let ours = ours.name();
    let theirs = theirs.name();
    let lost = lines.len();
    let all = compared.count();
    let mut text = format!("**{ours} is behind {theirs}** in {lost} of {all} measurements.\n");
    if has_table {
        text += &format!("\n{}{}", head(&[ours, theirs, "factor"]), lines.concat());
    }
    text
}

fn head(names: &[&str]) -> String {
    format!("| | {} |\n|---|{}\n", names.join(" | "), "---:|".repeat(names.len()))
}

fn line(name: &str, cells: impl IntoIterator<Item = String>) -> String {
    format!("| {name} | {} |\n", Vec::from_iter(cells).join(" | "))
}

/// Formats a number with fewer decimals the larger it is: `0.25`, `2.5`, `25`, `2,500`.
pub(crate) fn number(value: f64) -> String {
    match value {
        ..1.0 => format!("{value:.2}"),
        1.0..10.0 => format!("{value:.1}"),
        _ => whole(value.round() as u64),
    }
}

pub(crate) fn whole(value: u64) -> String {
    match value / 1000 {
        0 => value.to_string(),
        thousands => format!("{},{:03}", whole(thousands), value % 1000),
    }
}

pub(crate) fn bytes(len: u32) -> String {
    let power = len.ilog(1024);
    format!("{} {}", len >> (10 * power), ["B", "KiB", "MiB", "GiB"][power as usize])
}
