//! The commands that need only an archive, and how they choose a cluster.

pub(crate) mod changes; // `kvarchive changes`
mod clock_jumps; // refuses times from before a jump of all clocks
pub(crate) mod extract; // `kvarchive extract`
pub(crate) mod prune; // `kvarchive prune`
pub(crate) mod span; // what `kvcli revert --archive` undoes
pub(crate) mod status; // `kvarchive status`
pub(crate) mod verify; // `kvarchive verify`

use itertools::Itertools as _;

use crate::catalog::Catalog;
use crate::catalog::timeline::{Goal, Timeline};
use crate::failure::{Exit, Failure};
use crate::options::{Moment, Source};
use crate::replayer::Reader;
use crate::target::Target;
use crate::time::shown;

/// Returns the catalog of each cluster in the archive that matches `--cluster`, with the most
/// recently saved cluster last. Fails if none matches, or if the archive cannot be listed.
fn catalogs(target: &Target, source: &Source) -> Result<Vec<Catalog>, Failure> {
    let clusters = target.clusters()?;
    let beginning = source.cluster.as_deref().unwrap_or_default();
    let mut catalogs = Vec::new();
    for cluster in clusters.iter().filter(|cluster| cluster.to_string().starts_with(beginning)) {
        let catalog = target.catalog(*cluster)?;
        // A listing takes time, and an archiver that writes or prunes meanwhile can feign a gap.
        catalogs.push(if catalog.has_gap() { target.catalog(*cluster)? } else { catalog });
    }
    catalogs.sort_by_cached_key(last_saved_ms);
    match (&catalogs[..], &clusters[..]) {
        ([], []) => Err(Exit::No.with_message(format!(
            "{} holds no archive: name the same target as for `kvarchive run`",
            target.shown
        ))),
        ([], _) => Err(Exit::Usage.with_message(format!(
            "--cluster {beginning}: {} has only {}",
            target.shown,
            clusters.iter().join(", ")
        ))),
        _ => Ok(catalogs),
    }
}

/// Returns when a cluster's archive was last written.
fn last_saved_ms(catalog: &Catalog) -> Option<u64> {
    catalog.saved_times_ms().pop()
}

/// Calls `plan` on each cluster's catalog, and returns the one catalog for which it succeeds, with
/// the result. Fails if it succeeds for none or for several. In the latter case the user must
/// choose, because the newest may be an empty cluster that was founded by mistake.
fn choose<T>(
    catalogs: &[Catalog],
    plan: impl Fn(&Catalog) -> Result<T, String>,
) -> Result<(&Catalog, T), Failure> {
    let (mut fitting, reasons): (Vec<_>, Vec<_>) = catalogs
        .iter()
        .map(|catalog| match plan(catalog) {
            Ok(plan) => Ok((catalog, plan)),
            Err(why) if catalogs.len() == 1 => Err(why),
            Err(why) => Err(format!("\n  cluster {}: {why}", catalog.cluster)),
        })
        .partition_result();
    if fitting.len() > 1 {
        return Err(several_clusters(fitting.iter().map(|(catalog, _)| *catalog)));
    }
    fitting.pop().ok_or_else(|| {
        Exit::No.with_message(format!("that moment is not in the archive: {}", reasons.concat()))
    })
}

/// Returns the error that asks the user to choose one of these clusters.
fn several_clusters<'a>(catalogs: impl Iterator<Item = &'a Catalog>) -> Failure {
    let mut message = "the target has several clusters. Choose one:".to_owned();
    for catalog in catalogs {
        let timeline = Timeline::of(catalog);
        let times = match timeline.points().next().zip(timeline.end_ms()) {
            Some((first, end_ms)) => format!("{} to {}", shown(first.time_ms), shown(end_ms)),
            None => "no times".to_owned(),
        };
        let size = bytesize::ByteSize(catalog.objects().map(|object| object.len).sum());
        message += &format!("\n  --cluster {}  ({times}, {size})", catalog.cluster);
    }
    Exit::Usage.with_message(message)
}

/// Returns where a replay must stop to restore the moment `at`, which `option` has given. Fails
/// with a message for the user if the archive cannot restore it.
fn goal(catalog: &Catalog, at: Moment, option: &str) -> Result<Goal, String> {
    let stretches = catalog.stretches();
    let Some(newest) = stretches.last() else {
        return Err("it has no complete base yet".to_owned());
    };
    let position = match at {
        Moment::WallMs(time_ms) => return Timeline::of(catalog).goal(time_ms),
        Moment::Position(position) => position,
        Moment::Latest => newest.last.max(catalog.log_end().unwrap_or_default()),
    };
    let Some(before) = stretches.iter().rfind(|stretch| stretch.first <= position) else {
        return Err(format!("the archive begins at position {}", stretches[0].first.0));
    };
    if before.contains(position) {
        return Ok(Goal::exactly(position));
    }
    let last = before.last.0;
    let why =
        match catalog.damaged.iter().filter(|it| before.last < it.last).min_by_key(|it| it.last) {
            Some(damaged) => format!("{} is cut, renamed or foreign", damaged.path),
            None if before == newest && catalog.log_end() <= Some(newest.last) => {
                "the archive ends there until the next upload or `kvarchive save`".to_owned()
            }
            None => "a gap follows".to_owned(),
        };
    Err(format!(
        "the log leads only to position {last}, not to {}: {why}. `{option} {last}` gives that \
         state",
        position.0
    ))
}

/// Logs the time given with `option` in UTC, because the user may have given a local time while all
/// output is in UTC. Does nothing unless `moment` is a time.
fn say_time(option: &str, moment: Option<Moment>) {
    if let Some(Moment::WallMs(time_ms)) = moment {
        crate::log(format_args!("{option} is {}", shown(time_ms)));
    }
}

/// Logs a warning if a successful replay has skipped objects that were missing or unreadable.
fn warn_of_unusable(reader: &Reader<'_>) {
    if let Some(first) = reader.unusable.first() {
        crate::log(format_args!(
            "warning: {} objects were skipped, because others hold the same. For example, {}",
            reader.unusable.len(),
            first.explain(reader.catalog.cluster),
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::{base, catalog, log};

    #[test]
    fn the_last_saved_time_of_a_cluster_comes_from_a_base_only_if_no_log_object_has_a_time() {
        let wrong = base(5, 9999);
        assert_eq!(last_saved_ms(&catalog(&[wrong, log(5, 9, 20)])), Some(20_000));
        assert_eq!(last_saved_ms(&catalog(&[wrong, log(5, 9, None)])), Some(9_999_000));
    }
}
