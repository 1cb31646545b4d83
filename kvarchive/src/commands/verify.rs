//! `kvarchive verify`: loads every base, replays the log from each to the next, and then reports
//! like `status`, without the objects that have proved unusable.

use std::collections::BTreeSet;

use raft::Index;

use super::status::{self, Report};
use crate::catalog::Catalog;
use crate::failure::{Exit, Failure};
use crate::keys::PrivateKeys;
use crate::name::{Listed, Object};
use crate::object::Fault;
use crate::options::VerifyArgs;
use crate::replayer::{Reader, Unusable, compare_digest};
use crate::target::Target;

/// The position and digest of a base that was loaded.
struct Loaded {
    position: Index,
    digest: u64,
}

pub(crate) fn run(args: &VerifyArgs) -> Result<(), Failure> {
    let keys = PrivateKeys::read(&args.keys.key_file)?;
    let target = Target::open(&args.status.source.target)?;
    let mut unusable = Vec::new();
    for catalog in super::catalogs(&target, &args.status.source)? {
        let mut reader = Reader::new(&target, &keys, &catalog);
        let verified = verify(&mut reader);
        reader.progress.clear();
        let in_cluster = |failure: Failure| {
            failure.exit.with_message(format!("cluster {}: {failure}", catalog.cluster))
        };
        verified.map_err(in_cluster)?;
        unusable.extend(reader.unusable.into_iter().map(|it| (catalog.cluster, it)));
    }
    // The replay may have taken long. A new listing gives the present age, and shows whether an
    // object that has disappeared was pruned or has left a gap.
    let mut reports = Vec::new();
    for catalog in super::catalogs(&target, &args.status.source)? {
        let own = unusable
            .iter()
            .filter(|(cluster, it)| *cluster == catalog.cluster && it.fault != Fault::Missing);
        reports.push(report(&catalog, &own.map(|(_, it)| *it).collect::<Vec<_>>()));
    }
    status::conclude(&reports, &args.status)?;
    crate::log("verified: the log was replayed from every base, and all digests match");
    Ok(())
}

/// Loads each base of one cluster, replays the log up to the next base, and compares the digests.
/// Bases are taken newest first, so that the replay from an earlier one can go past a base that has
/// proved unusable.
fn verify(reader: &mut Reader<'_>) -> Result<(), Failure> {
    let catalog = reader.catalog;
    let mut later: Option<Loaded> = None;
    for base in catalog.bases.iter().rev() {
        let Some(replay) = reader.load(base)? else { continue };
        let loaded = Loaded { position: replay.position(), digest: replay.digest() };
        let next = later.replace(loaded).filter(|next| next.position <= catalog.reach(base));
        let until = next.as_ref().map_or(catalog.reach(base), |next| next.position);
        let mut replayer = reader.replay_from(replay, until);
        replayer.advance_while_possible(until)?;
        if let Some(next) = next.filter(|next| next.position == replayer.replay.position()) {
            compare_digest(&replayer.replay, next.digest)?;
        }
        replayer.open_the_rest()?;
    }
    // Without the key nothing is known about an object, so it must not be called damaged.
    let lacks_key =
        |it: &&Unusable| matches!(it.fault, Fault::NoKey | Fault::WrongKey | Fault::TooNew);
    match reader.unusable.iter().find(lacks_key) {
        Some(unusable) => Err(Exit::No.with_message(unusable.explain(catalog.cluster))),
        None => Ok(()),
    }
}

/// Returns the status report for `catalog`, in which the `unusable` objects are listed as damage
/// and do not count towards what can be restored.
fn report(catalog: &Catalog, unusable: &[Unusable]) -> Report {
    let objects: BTreeSet<Object> = unusable.iter().map(|it| it.object).collect();
    let usable = catalog.objects().filter(|object| !objects.contains(object));
    let mut rest = Catalog::new(catalog.cluster, usable.map(Listed::Intact));
    rest.damaged.clone_from(&catalog.damaged);
    let mut report = Report::of(&rest);
    let explained: BTreeSet<String> =
        unusable.iter().map(|it| it.explain(catalog.cluster)).collect();
    report.damage.splice(..0, explained);
    report
}
