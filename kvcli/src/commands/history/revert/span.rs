//! Finds what `revert --until` undoes: the changes of a span of the log, except for the keys that
//! were written since. The span comes from the key history or from an archive.

use std::collections::BTreeSet;

use clerk::{At, ClerkError, Index, KeyRecord, RangeRead};
use documents::{Span, SpanKey, have_same_content};

use super::archive::ArchiveArgs;
use super::events::{self, written_after};
use crate::command_line::settings::Settings;
use crate::commands::history::diff::{AuthorsByKey, Difference, Differences, Sides};
use crate::commands::history::reads::Records;
use crate::commands::history::undo::Gap;
use crate::failure::Failure;

/// The way from the present back to the start of a span.
pub(super) struct Undo {
    /// The present position, and the start of the span.
    pub(super) positions: Sides<Index>,
    /// The end of the span.
    pub(super) end: Index,
    pub(super) differences: Vec<Difference>,
    /// Who has changed the keys of the `differences` within the span.
    pub(super) authors: AuthorsByKey,
    /// The keys that the span has changed, but that others have written, each with the reason.
    pub(super) left_alone: Vec<(Vec<u8>, &'static str)>,
}

impl Undo {
    /// Compares the present `keys` with what happened to them between the two points `at`. It
    /// does not undo the writes in the gaps of `except`.
    pub(super) fn find(
        keys: &RangeRead,
        at: &Sides<At>,
        except: &[Gap],
        archive: &ArchiveArgs,
        settings: &Settings,
    ) -> Result<Undo, Failure> {
        let ends_now = at.after == At::Now;
        let mut span = match archive.read(keys, at, settings)? {
            Some(span) if ends_now => extend_to_present(span, keys, settings)?,
            Some(span) => span,
            None => from_history(keys, at, settings)?,
        };
        let excepted = apply_exceptions(&mut span, except, keys, settings)?;
        let mut present = Records::open(keys.clone(), settings)?;
        let written = match !ends_now && span.keys.iter().any(|key| key.end_version.is_none()) {
            true => written_after(Index(span.followed_until), keys, settings)?,
            false => BTreeSet::new(),
        };
        let mut undo = Undo {
            positions: Sides { before: present.position, after: Index(span.start) },
            end: Index(span.end),
            differences: Vec::new(),
            authors: AuthorsByKey::new(),
            left_alone: Vec::new(),
        };
        for mut changed in span.keys {
            let is_recreated = changed.is_recreated || written.contains(&changed.key);
            let is_excepted = excepted.contains(&changed.key);
            changed.key.drain(..settings.namespace.prefix().len());
            let now = find(&mut present, &changed.key)?;
            let is_written =
                is_recreated || now.as_ref().map(|it| it.version) != changed.end_version;
            let key = changed.key.clone();
            let authors = std::mem::take(&mut changed.authors);
            let earlier = changed.into_earlier();
            let difference = Difference { before: now, after: earlier };
            let values = difference.values();
            if is_excepted || is_written && !ends_now {
                let why = if is_excepted { "of --except" } else { "it was written since" };
                undo.left_alone.extend((values.before != values.after).then_some((key, why)));
            } else if !have_same_content(difference.before.as_ref(), difference.after.as_ref()) {
                undo.differences.push(difference);
                undo.authors.insert(key, authors);
            }
        }
        Ok(undo)
    }
}

/// Lets the span of each key begin after its last write in a gap of `except`. Returns the keys,
/// with their namespace, for which that was the last write of the span.
fn apply_exceptions(
    span: &mut Span,
    except: &[Gap],
    keys: &RangeRead,
    settings: &Settings,
) -> Result<BTreeSet<Vec<u8>>, Failure> {
    let is_outside = |gap: &&Gap| gap.first.0 <= span.start || span.end < gap.last.0;
    if let Some(gap) = except.iter().find(is_outside) {
        return Err(Failure::Usage(format!(
            "--except {gap} is outside the span, which is after position {}, up to {}",
            span.start, span.end
        )));
    }
    let mut excepted = events::written_in(except, Index(span.end), keys, settings)?;
    span.keys.retain(|it| !excepted.get(&it.key).is_some_and(|last| last.is_overwritten));
    for (key, last) in excepted.extract_if(.., |_, last| last.is_overwritten) {
        let rest = Sides { before: At::Position(last.position.0), after: At::Position(span.end) };
        span.keys.extend(from_history(&RangeRead::key(key), &rest, settings)?.keys);
    }
    span.keys.sort_by(|one, other| one.key.cmp(&other.key));
    Ok(excepted.into_keys().collect())
}

/// Adds the changes that follow the end of an archive, from the key history.
fn extend_to_present(span: Span, keys: &RangeRead, settings: &Settings) -> Result<Span, Failure> {
    let rest = Sides { before: At::Position(span.end), after: At::Now };
    let mut rest = from_history(keys, &rest, settings).map_err(|mut failure| {
        if let Failure::Clerk { error: ClerkError::PositionGone { .. }, hint, .. } = &mut failure {
            *hint = Some(format!(
                "the archive ends before the history begins: run `kvarchive save`, or give \
                 --until {}",
                span.end
            ));
        }
        failure
    })?;
    // Of two changes of a key, the first has its value at the start.
    rest.keys.splice(..0, span.keys);
    rest.keys.sort_by(|one, other| one.key.cmp(&other.key));
    rest.keys.dedup_by(|later, first| {
        let is_same = later.key == first.key;
        if is_same {
            first.authors.merge(&later.authors);
        }
        is_same
    });
    Ok(Span { start: span.start, ..rest })
}

fn from_history(keys: &RangeRead, at: &Sides<At>, settings: &Settings) -> Result<Span, Failure> {
    let at = Sides { before: at.before, after: at.after };
    let differences = Differences::open(keys.clone(), at, settings)?;
    let Sides { before: Index(start), after: Index(end) } = differences.positions();
    if end < start {
        return Err(Failure::Usage("--until is earlier than --to".to_owned()));
    }
    let differences = differences.into_vec()?;
    let mut authors = events::authors(&differences, keys, Index(start), Index(end), settings)?;
    let mut changed = Vec::new();
    for Difference { before, after } in differences {
        let stored = |it: SpanKey| SpanKey {
            key: settings.namespace.key(&it.key),
            authors: authors.remove(&it.key).unwrap_or_default(),
            ..it
        };
        changed.extend(SpanKey::between(before, after).map(stored));
    }
    Ok(Span { start, end, followed_until: end, keys: changed })
}

/// Returns the record of `key`, and skips those before it.
fn find(records: &mut Records<'_>, key: &[u8]) -> Result<Option<KeyRecord>, Failure> {
    while records.fill()?.first().is_some_and(|record| *record.key <= *key) {
        if let Some(found) = records.next()?.filter(|record| record.key == key) {
            return Ok(Some(found));
        }
    }
    Ok(None)
}
