//! `kvarchive status`: reports what an archive can restore, judging by the listing of its objects
//! and by reading a few. The exit code tells monitoring whether the archive is healthy.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::{self, Write as _};

use bytesize::ByteSize;
use itertools::Itertools as _;
use raft::Index;
use serde::Serialize;

use crate::catalog::Catalog;
use crate::catalog::succession::successors;
use crate::catalog::timeline::{Span, Timeline};
use crate::failure::{Exit, Failure};
use crate::limits::CLOCK_TOLERANCE_MS;
use crate::name::{Cluster, KeyTag, Object};
use crate::object::Fault;
use crate::options::StatusArgs;
use crate::replayer::Unusable;
use crate::target::Target;
use crate::time::{self, shown, shown_age};

/// The most lines about damage that the text report shows for one cluster. `--json` lists all.
const SHOWN_DAMAGE_MAX: usize = 10;

/// The state of one cluster's archive. docs/reference/commands.md describes the fields.
#[derive(Serialize)]
struct Report {
    cluster: String,
    /// The cluster that has taken this one's place, so that its archive may be old.
    replaced_by: Option<String>,
    restorable: Vec<Range>,
    gaps: Vec<Range>,
    /// The ranges that can be restored only by position, because a clock was wrong.
    untimed: Vec<Range>,
    damage: Vec<String>,
    age_ms: Option<u64>,
    idle_since: Option<String>,
    bases: usize,
    objects: usize,
    bytes: u64,
    /// The number of objects that are left out because they are in an offline storage class.
    cold_objects: usize,
    encrypted: bool,
    /// The number of different sets of public keys (`--recipient`) for which objects are encrypted.
    /// Unencrypted objects count as one set.
    keys: usize,
    /// The time at which the restorable times end, or `None` if no time can be restored.
    #[serde(skip)]
    end_ms: Option<u64>,
}

/// A range of the log in a report, with the position and, if known, the time of each end.
#[derive(Serialize)]
struct Range {
    from: Bound,
    to: Bound,
}

#[derive(Clone, Serialize)]
struct Bound {
    position: u64,
    time: Option<String>,
}

pub(crate) fn run(args: &StatusArgs) -> Result<(), Failure> {
    let target = Target::open(&args.source.target)?;
    let mut catalogs = super::catalogs(&target, &args.source)?;
    let mut unusable = Vec::new();
    for catalog in &catalogs {
        for object in samples(catalog) {
            let fault = target.probe(catalog.cluster, object)?;
            unusable.extend(fault.map(|fault| (catalog.cluster, Unusable { object, fault })));
        }
    }
    // It may have been pruned since the listing.
    if unusable.iter().any(|(_, it)| it.fault == Fault::Missing) {
        catalogs = super::catalogs(&target, &args.source)?;
    }
    conclude(catalogs, &unusable, args)
}

/// Returns the objects that show whether an archive can be read: a part of its oldest and of its
/// newest base, and its newest log object.
fn samples(catalog: &Catalog) -> BTreeSet<Object> {
    let is_warm = |object: &Object| !catalog.cold.contains(object);
    let parts = || catalog.bases.iter().map(|base| Object::from(base.parts[0])).filter(is_warm);
    let log = catalog.log.iter().map(|object| Object::from(*object)).rfind(is_warm);
    [parts().next(), parts().next_back(), log].into_iter().flatten().collect()
}

/// Prints one report per cluster, in which the `unusable` objects that are still listed count as
/// damage, and fails if the archive is unhealthy. Damage, or having nothing to restore, is a
/// failure in any cluster. Age and gaps do not count in one that was replaced.
pub(super) fn conclude(
    catalogs: Vec<Catalog>,
    unusable: &[(Cluster, Unusable)],
    args: &StatusArgs,
) -> Result<(), Failure> {
    let successors = successors(&catalogs);
    let reports = Vec::from_iter(catalogs.into_iter().map(|catalog| {
        let cluster = catalog.cluster;
        let own = unusable.iter().filter(|(of, _)| *of == cluster).map(|(_, it)| *it);
        let replaced_by = successors.get(&cluster).map(Cluster::to_string);
        Report { replaced_by, ..Report::without(catalog.readable(), own.collect()) }
    }));
    let text = match args.json {
        true => serde_json::json!({ "clusters": reports }).to_string() + "\n",
        false => reports.iter().map(Report::text).collect::<Vec<_>>().join("\n"),
    };
    io::stdout().write_all(text.as_bytes()).map_err(Failure::from)?;
    if let Some(damaged) = reports.iter().find(|report| !report.damage.is_empty()) {
        return Err(Exit::No.with_message(format!(
            "the archive of cluster {} is damaged. Put the objects back from a copy, or delete \
             them: a running archiver then takes a new base if it needs one",
            damaged.cluster
        )));
    }
    let (replaced, living): (Vec<_>, Vec<_>) =
        reports.iter().partition(|report| report.replaced_by.is_some());
    if let Some(earlier) = replaced.iter().find(|report| report.restorable.is_empty()) {
        return Err(Exit::No.with_message(format!(
            "nothing of the earlier cluster {} can be restored. Put its bases back from a copy, or \
             delete its folder",
            earlier.cluster
        )));
    }
    let failures = living.iter().filter_map(|report| {
        let failure = report.verdict(time::millis(args.max_age)).err()?;
        Some(match reports.len() {
            1 => failure,
            _ => failure.exit.with_message(format!("cluster {}: {failure}", report.cluster)),
        })
    });
    let worst_first = failures.sorted_by_key(|failure| failure.exit == Exit::Gap);
    Failure::of_all(worst_first.collect()).map_or(Ok(()), Err)
}

impl Report {
    /// Returns the report on a catalog, in which its `unusable` objects are listed as damage and do
    /// not count towards what can be restored.
    fn without(catalog: Catalog, mut unusable: Vec<Unusable>) -> Report {
        if unusable.is_empty() {
            return Report::of(&catalog);
        }
        let mut objects = BTreeSet::from_iter(unusable.iter().map(|it| it.object));
        objects = catalog.objects().filter(|object| objects.contains(object)).collect();
        unusable.retain(|it| objects.contains(&it.object));
        let explained = BTreeSet::from_iter(unusable.iter().map(|it| it.explain(catalog.cluster)));
        let mut report = Report::of(&catalog.without(|object| objects.contains(object)));
        report.damage.splice(..0, explained);
        report
    }

    fn of(catalog: &Catalog) -> Report {
        let timeline = Timeline::of(catalog);
        let stretches = catalog.stretches();
        let log_end = catalog.log_end().unwrap_or_default();
        let first_of = |span: &Span| Bound::timed(span.first().position, span.first().time_ms);
        let last_of = |span: &Span| Bound::timed(span.last_position(), span.last_ms);
        let mut restorable: Vec<Range> = Vec::new();
        let mut gaps = Vec::new();
        let mut untimed = Vec::new();
        for stretch in stretches.iter().filter(|it| it.first <= log_end || stretches.len() == 1) {
            let spans: Vec<&Span> =
                timeline.spans.iter().filter(|span| span.stretch == *stretch).collect();
            let from = Bound {
                position: stretch.first.0,
                time: spans.first().and_then(|span| first_of(span).time),
            };
            let to = Bound {
                position: stretch.last.0,
                time: spans.last().and_then(|span| last_of(span).time),
            };
            if let Some(before) = restorable.last() {
                gaps.push(Range { from: before.to.clone(), to: from.clone() });
            }
            restorable.push(Range { from, to });
            for pair in spans.windows(2) {
                untimed.push(Range { from: last_of(pair[0]), to: first_of(pair[1]) });
            }
            let timed_until =
                spans.last().map_or(Bound::untimed(stretch.first), |span| last_of(span));
            if timed_until.position < stretch.last.0 {
                untimed.push(Range { from: timed_until, to: Bound::untimed(stretch.last) });
            }
        }
        if let Some(newest) = restorable.last().filter(|newest| newest.to.position < log_end.0) {
            gaps.push(Range { from: newest.to.clone(), to: Bound::untimed(log_end) });
        }
        let end_ms = timeline.end_ms();
        Report {
            cluster: catalog.cluster.to_string(),
            replaced_by: None,
            restorable,
            gaps,
            untimed,
            damage: damage(catalog),
            age_ms: end_ms.map(|end_ms| time::now_ms().saturating_sub(end_ms)),
            idle_since: idle_since(&timeline).map(shown),
            bases: catalog.bases.len(),
            objects: catalog.objects().count(),
            bytes: catalog.objects().map(|object| object.len).sum(),
            cold_objects: catalog.cold.len(),
            encrypted: catalog.objects().all(|object| object.name.key() != KeyTag::UNENCRYPTED),
            keys: catalog.objects().map(|object| object.name.key()).unique_by(|key| key.0).count(),
            end_ms,
        }
    }

    fn text(&self) -> String {
        let mut text = format!("cluster {}\n", self.cluster);
        let mut line = |label: &str, value: String| _ = writeln!(text, "  {label:12}{value}");
        if let Some(successor) = &self.replaced_by {
            line("replaced by", successor.clone());
        }
        let kinds =
            [("restorable", &self.restorable), ("gap", &self.gaps), ("no times", &self.untimed)];
        let mut ranges: Vec<_> = kinds
            .iter()
            .flat_map(|(label, ranges)| ranges.iter().map(move |range| (*label, range)))
            .collect();
        ranges.sort_by_key(|(_, range)| range.from.position);
        for (label, Range { from, to }) in ranges {
            let time = |bound: &Bound| bound.time.clone().unwrap_or_else(|| "?".to_owned());
            line(
                label,
                format!(
                    "{} to {}, positions {} to {}",
                    time(from),
                    time(to),
                    from.position,
                    to.position
                ),
            );
        }
        if self.restorable.is_empty() {
            line("restorable", "nothing, because there is no complete base".to_owned());
        }
        if let Some(age_ms) = self.age_ms {
            line("age", shown_age(age_ms));
        }
        if let Some(since) = &self.idle_since {
            line("idle since", since.clone());
        }
        let encryption = if self.encrypted { "encrypted" } else { "not encrypted" };
        line("size", format!("{} in {} objects, {encryption}", ByteSize(self.bytes), self.objects));
        if self.cold_objects > 0 {
            line("offline", format!("{} more objects, by their storage class", self.cold_objects));
        }
        if self.keys > 1 {
            line("keys", format!("{} different ones; a restore may need each", self.keys));
        }
        line("bases", self.bases.to_string());
        for damage in self.damage.iter().take(SHOWN_DAMAGE_MAX) {
            line("damage", damage.clone());
        }
        if let Some(more @ 1..) = self.damage.len().checked_sub(SHOWN_DAMAGE_MAX) {
            line("damage", format!("and {more} more, which --json lists"));
        }
        text
    }

    fn verdict(&self, age_ms_max: u64) -> Result<(), Failure> {
        let no = |message: String| Err(Exit::No.with_message(message));
        if self.restorable.is_empty() && self.cold_objects > 0 {
            return no("nothing can be restored now, because objects are in an offline storage \
                       class, such as Glacier. Change the bucket's lifecycle rules"
                .to_owned());
        }
        let Some(newest) = self.restorable.last() else {
            return no(
                "nothing can be restored yet. If that lasts, see the log of `kvarchive run`"
                    .to_owned(),
            );
        };
        if self.gaps.last().is_some_and(|gap| gap.from.position == newest.to.position) {
            return no(
                "the newest writes cannot be restored until `kvarchive run` has taken a new \
                       base. If that lasts, see its log"
                    .to_owned(),
            );
        }
        let advice = "The archiver is stopped, cannot reach the cluster or the target, or its \
                      clock differs from the nodes': see the log of `kvarchive run`";
        match self.end_ms.zip(self.age_ms) {
            None => return no(format!("no time can be restored, only positions. {advice}")),
            Some((_, age_ms)) if age_ms_max < age_ms => {
                return no(format!(
                    "the archive has ended {} ago. {advice}. If this cluster no longer exists, \
                     raise --max-age, choose another with --cluster, or delete its folder",
                    shown_age(age_ms)
                ));
            }
            Some((end_ms, _)) if time::now_ms() + age_ms_max.max(CLOCK_TOLERANCE_MS) < end_ms => {
                return no("the archive ends in the future: check this machine's clock".to_owned());
            }
            Some(_) => {}
        }
        if !self.gaps.is_empty() {
            return Err(Exit::Gap.with_message(
                "the archive is up to date, but times in a gap cannot be restored. A second \
                 archiver on another machine prevents most gaps",
            ));
        }
        Ok(())
    }
}

impl Bound {
    fn timed(position: Index, time_ms: u64) -> Bound {
        Bound { position: position.0, time: Some(shown(time_ms)) }
    }

    fn untimed(position: Index) -> Bound {
        Bound { position: position.0, time: None }
    }
}

/// Returns a message for each object that is truncated or misnamed, and for each finished base that
/// lacks parts.
fn damage(catalog: &Catalog) -> Vec<String> {
    let objects =
        catalog.damaged.iter().map(|it| format!("{} is cut, renamed or foreign", it.path));
    let bases =
        catalog.incomplete.iter().filter(|base| base.is_finished()).map(|base| {
            format!("{}/base/{:016}-* lacks parts", catalog.cluster, base.id.position.0)
        });
    objects.chain(bases).collect()
}

/// Returns the time since which the cluster has stayed at its last archived position, or `None`
/// unless it was seen there for longer than `CLOCK_TOLERANCE_MS`.
fn idle_since(timeline: &Timeline) -> Option<u64> {
    let last = timeline.spans.last()?;
    let first = timeline.points().find(|point| point.position == last.last_position())?;
    (first.time_ms + CLOCK_TOLERANCE_MS < last.last_ms).then_some(first.time_ms)
}
