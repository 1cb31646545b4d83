//! `kvarchive span`: tells `kvcli revert --archive` what a span of the log has done to some keys.
//!
//! It compares the states at both ends, since one entry may delete more than the key history holds.

mod authors; // who has changed the keys

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write as _};
use std::os::unix::ffi::OsStrExt as _;

use documents::{Span, SpanKey};
use itertools::Itertools as _;
use node::Replay;
use raft::Index;
use wire::{EventsRead, KeyRecord, RangeRead};

use self::authors::AuthorsSoFar;
use crate::catalog::timeline::Goal;
use crate::failure::{Exit, Failure};
use crate::keys::PrivateKeys;
use crate::options::{Moment, SpanArgs};
use crate::replayer::{Reader, Replayer};
use crate::target::Target;

pub(crate) fn run(args: &SpanArgs) -> Result<(), Failure> {
    let keys = PrivateKeys::read(&args.keys.key_file)?;
    super::say_time("--to", Some(args.to));
    super::say_time("--until", Some(args.until));
    let target = Target::open(&args.source.target)?;
    let cluster = args.source.cluster.as_deref().unwrap_or_default();
    if !target.clusters()?.iter().any(|it| it.to_string() == cluster) {
        return Err(Exit::No.with_message(format!(
            "{} has no archive of this cluster, {cluster}. To take keys from another one, such as \
             the cluster before a restore, use `kvarchive extract` and `kvcli load`",
            target.shown
        )));
    }
    let catalogs = super::catalogs(&target, &args.source)?;
    let backwards = || Err(Exit::Usage.with_message("--until is earlier than --to"));
    if let (Moment::WallMs(to_ms), Moment::WallMs(until_ms)) = (args.to, args.until)
        && until_ms < to_ms
    {
        return backwards();
    }
    let (catalog, [start, end]) = super::choose(&catalogs, |catalog| {
        let goal = |option, moment| {
            super::goal(catalog, moment, option).map_err(|why| format!("{option}: {why}"))
        };
        Ok([goal("--to", args.to)?, goal("--until", args.until)?])
    })?;
    if end.until < start.from {
        return backwards();
    }
    let mut reader = Reader::new(&target, &keys, catalog);
    super::clock_jumps::check(&mut reader, &[(args.to, start), (args.until, end)])?;
    let prefix = args.prefix.as_bytes();
    let range = if args.exact { RangeRead::key(prefix) } else { RangeRead::prefix(prefix) };
    let span = replay(&mut reader, &range, start, end);
    reader.progress.clear();
    let span = span?;
    super::warn_of_unusable(&reader);
    let mut out = BufWriter::new(io::stdout().lock());
    serde_json::to_writer(&mut out, &span).map_err(io::Error::from)?;
    Ok(out.flush()?)
}

/// Replays the log from `start` to `end`, and further as long as a deleted key may come back.
fn replay(
    reader: &mut Reader<'_>,
    range: &RangeRead,
    start: Goal,
    end: Goal,
) -> Result<Span, Failure> {
    let reach = reader.catalog.reach_from(start.until);
    let last = reader.catalog.reach_from(end.until);
    let mut replayer = reader.replay_for(Goal { until: reach, ..start })?;
    replayer.advance(start, |_, _| Ok(()))?;
    let first = replayer.replay.position();
    let mut earlier = records(&replayer.replay, range);
    let has_gap = reach < last;
    let without_gap = if has_gap { Goal::exactly(reach) } else { end };
    let mut authors = follow_span(&mut replayer, range, &mut earlier, without_gap)?;
    if has_gap {
        drop(replayer);
        replayer = reader.replay_for(Goal { until: last, ..end })?;
        replayer.advance(end, |_, _| Ok(()))?;
    }
    let end = replayer.replay.position();
    let pairs = earlier
        .into_iter()
        .merge_join_by(records(&replayer.replay, range), |one, other| one.key.cmp(&other.key));
    let changes = pairs.map(|pair| pair.left_and_right());
    let mut keys = Vec::from_iter(changes.filter_map(|(was, is)| SpanKey::between(was, is)));

    let deleted = keys.iter().filter(|it| it.end_version.is_none());
    let mut unchanged = Unchanged::new(range, deleted.map(|it| (it.key.clone(), None)));
    let until = if unchanged.versions.is_empty() { end } else { last };
    replayer.advance_while_possible(until, |replay| _ = unchanged.take_changed(replay))?;
    let followed_until = replayer.replay.position();
    replayer.advance_to_digest()?;
    drop(replayer);
    follow_later_bases(reader, followed_until, &mut unchanged)?;
    for key in &mut keys {
        key.authors = authors.take(&key.key);
        if has_gap {
            key.authors.add_unknown();
        }
        key.is_recreated = key.end_version.is_none() && !unchanged.versions.contains_key(&key.key);
    }
    Ok(Span { start: first.0, end: end.0, followed_until: followed_until.0, keys })
}

/// Goes on after a gap or an unusable object at `position`, with each base beyond it.
fn follow_later_bases(
    reader: &mut Reader<'_>,
    mut position: Index,
    unchanged: &mut Unchanged,
) -> Result<(), Failure> {
    let catalog = reader.catalog;
    for base in &catalog.bases {
        if position < base.id.position
            && !unchanged.versions.is_empty()
            && let Some(replay) = reader.load(base)?
        {
            unchanged.take_different(&replay);
            let until = catalog.reach(base);
            let mut replayer = reader.replay_from(replay, until);
            replayer.advance_while_possible(until, |replay| _ = unchanged.take_changed(replay))?;
            position = replayer.replay.position();
        }
    }
    Ok(())
}

/// Replays the log up to `goal`, and returns who has changed the keys. Each leased one of the
/// `records` gets the time that it had left when it was replaced, if the key history tells that.
fn follow_span(
    replayer: &mut Replayer<'_, '_>,
    range: &RangeRead,
    records: &mut [KeyRecord],
    goal: Goal,
) -> Result<AuthorsSoFar, Failure> {
    let mut authors = AuthorsSoFar::new(range, records);
    let leased = records.iter().filter(|record| record.lease.is_some());
    let mut unchanged = Unchanged::new(range, leased.map(|it| (it.key.clone(), Some(it.version))));
    let mut times_left = BTreeMap::new();
    replayer.advance(goal, |replay, _| {
        authors.add(replay);
        for key in unchanged.take_changed(replay) {
            let replaced = replay.records_at(RangeRead::key(&key[..]), replay.position().prev());
            times_left.extend(replaced.and_then(|it| Some((key, it.first()?.remaining_ms?))));
        }
        Ok(())
    })?;
    for record in records {
        record.remaining_ms = times_left.get(&record.key).copied();
    }
    Ok(authors)
}

fn records(replay: &Replay, range: &RangeRead) -> Vec<KeyRecord> {
    replay.records_at(range.clone(), replay.position()).expect("the present can be read")
}

/// Some keys of a range that no entry has changed since a point of a replay.
struct Unchanged {
    range: EventsRead,
    /// The version of each key, or `None` if it is missing.
    versions: BTreeMap<Vec<u8>, Option<u64>>,
}

impl Unchanged {
    fn new(range: &RangeRead, keys: impl Iterator<Item = (Vec<u8>, Option<u64>)>) -> Unchanged {
        let mut range = EventsRead::watch(range.clone(), Index(0), 0);
        range.keys_only = true;
        Unchanged { range, versions: keys.collect() }
    }

    /// Removes and returns the keys that the last entry of `replay` has changed.
    fn take_changed(&mut self, replay: &Replay) -> Vec<Vec<u8>> {
        if self.versions.is_empty() {
            return Vec::new();
        }
        let Some(events) = replay.last_changes(&self.range) else {
            return self.take_different(replay);
        };
        let known = events.iter().filter_map(|event| self.versions.remove_entry(event.key()));
        known.map(|(key, _)| key).collect()
    }

    /// Removes and returns the keys that have another version in `replay`.
    fn take_different(&mut self, replay: &Replay) -> Vec<Vec<u8>> {
        let version = |key: &[u8]| replay.state().get(key).map(|record| record.version);
        let changed = self.versions.extract_if(.., |key, known| version(key) != *known);
        changed.map(|(key, _)| key).collect()
    }
}
