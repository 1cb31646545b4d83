//! `kvarchive verify`: loads every base, replays the log from each to the next, and then reports
//! like `status`, without the objects that have proved unusable.

use cli::NewFile;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use raft::Index;

use super::status;
use crate::failure::{Exit, Failure};
use crate::keys::PrivateKeys;
use crate::object::Fault;
use crate::options::VerifyArgs;
use crate::replayer::{Reader, Unusable, compare_digest};
use crate::target::Target;
use crate::time;

/// The position and digest of a base that was loaded.
struct Loaded {
    position: Index,
    digest: u64,
}

pub(crate) fn run(args: &VerifyArgs) -> Result<(), Failure> {
    let verified = verify_all(args);
    let Some(path) = &args.metrics_file else { return verified };
    let text = metrics(verified.as_ref().map_or_else(|failure| failure.exit.into(), |()| 0));
    let written = NewFile::replace(path, text.as_bytes(), 0o666).map_err(|error| {
        Exit::Local.with_message(format!("--metrics-file {}: {error}", path.display()))
    });
    // Monitoring may ignore the exit code of a gap.
    let failures = [written.err(), verified.err()];
    Failure::of_all(failures.into_iter().flatten().collect()).map_or(Ok(()), Err)
}

/// Returns the metrics of a check that has just ended, in the text format of Prometheus.
pub(crate) fn metrics(exit_code: u8) -> String {
    let mut registry = Registry::with_prefix("kvarchive_verify");
    let code = ConstGauge::new(i64::from(exit_code));
    registry.register("exit_code", "The exit code of the last check", code);
    let now = ConstGauge::new((time::now_ms() / 1000).cast_signed());
    registry.register("timestamp_seconds", "The time at which the last check has ended", now);
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry).expect("a string takes it");
    text
}

fn verify_all(args: &VerifyArgs) -> Result<(), Failure> {
    let keys = PrivateKeys::read(&args.keys.key_file)?;
    let target = Target::open(&args.status.source.target)?;
    let mut unusable = Vec::new();
    for catalog in super::catalogs(&target, &args.status.source)? {
        let catalog = catalog.readable();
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
    status::conclude(super::catalogs(&target, &args.status.source)?, &unusable, &args.status)?;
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
        replayer.advance_while_possible(until, |_| {})?;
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
