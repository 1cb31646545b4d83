//! `kvarchive prune`: deletes the objects that only old times need.

use std::io::{self, Write as _};

use bytesize::ByteSize;

use crate::catalog::Catalog;
use crate::catalog::prune::Pruning;
use crate::catalog::succession::successors;
use crate::catalog::timeline::Timeline;
use crate::failure::Failure;
use crate::options::PruneArgs;
use crate::target::Target;
use crate::time::{self, shown};

pub(crate) fn run(args: &PruneArgs) -> Result<(), Failure> {
    let target = Target::open(&args.source.target)?;
    let mut catalogs = super::catalogs(&target, &args.source)?;
    let successors = successors(&catalogs);
    catalogs.retain(|catalog| !successors.contains_key(&catalog.cluster));
    // Another cluster may have to be kept for longer.
    let [catalog] = &catalogs[..] else { return Err(super::several_clusters(catalogs.iter())) };
    let line = match plan(catalog, time::millis(args.keep), time::now_ms()) {
        Some((pruning, cutoff_ms)) if pruning.objects().next().is_some() => {
            let count = pruning.objects().count();
            let size = ByteSize(pruning.objects().map(|object| object.len).sum());
            if !args.dry_run {
                target.prune(catalog.cluster, pruning)?;
            }
            format!(
                "{} {count} objects ({size}), which only times before {} need",
                if args.dry_run { "would delete" } else { "deleted" },
                shown(cutoff_ms)
            )
        }
        _ => "nothing to delete".to_owned(),
    };
    writeln!(io::stdout(), "cluster {}: {line}", catalog.cluster).map_err(Failure::from)
}

/// Returns what to delete, and the time from which all is kept, or `None` if the archive is too
/// short. No cluster confirms this machine's clock, so the archive's own times must agree.
fn plan(catalog: &Catalog, keep_ms: u64, now_ms: u64) -> Option<(Pruning, u64)> {
    let newest = catalog.log.iter().max_by_key(|object| (object.name.last, object.name.time_ms))?;
    let cutoff_ms = Timeline::of(catalog).start_of_last(keep_ms)?.min(now_ms.checked_sub(keep_ms)?);
    Some((Pruning::plan(catalog, newest.name.key, cutoff_ms, now_ms), cutoff_ms))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::{base, catalog, log};

    #[test]
    fn a_wrong_clock_makes_prune_keep_more_but_never_less() {
        let catalog = catalog(&[base(0, 0), log(0, 10, 10), log(10, 20, 100)]);
        let cutoff_ms = |now_ms| plan(&catalog, 30_000, now_ms).map(|(_, cutoff_ms)| cutoff_ms);
        assert_eq!([50_000, 100_000, 9_999_000].map(cutoff_ms), [20_000, 70_000, 70_000].map(Some));
    }
}
