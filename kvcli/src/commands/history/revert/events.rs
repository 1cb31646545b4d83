//! Reads from the key history which keys have changed, and who has changed them. The history may
//! drop changes meanwhile, which does not stop a revert that has read its old values.

use std::collections::{BTreeMap, BTreeSet};

use clerk::internal::requests;
use clerk::{ClerkError, EventsRead, Index, KeyEvent, RangeRead};
use documents::Authors;
use itertools::Itertools as _;

use crate::command_line::settings::Settings;
use crate::commands::history::diff::{AuthorsByKey, Difference};
use crate::commands::history::reads::ask;
use crate::commands::history::undo::Gap;
use crate::failure::{Failure, request_failure};
use crate::output;

/// Changes that the history no longer has.
struct Dropped {
    after: Index,
    until: Index,
}

/// Returns who has changed the keys of the `differences` after `since`, and up to `until`. They are
/// among `keys`.
pub(super) fn authors(
    differences: &[Difference],
    keys: &RangeRead,
    since: Index,
    until: Index,
    settings: &Settings,
) -> Result<AuthorsByKey, Failure> {
    let changed = differences.iter().map(|it| (it.key().to_vec(), Authors::default()));
    let mut authors = AuthorsByKey::from_iter(changed);
    if authors.is_empty() {
        return Ok(authors);
    }
    let dropped = visit_changes(keys, since, Some(until), settings, |event| {
        if let Some(of_key) = authors.get_mut(&event.key()[settings.namespace.prefix().len()..]) {
            of_key.add(event.kind, event.user.as_deref());
        }
    })?;
    if dropped.is_some() {
        for of_key in authors.values_mut() {
            of_key.add_unknown();
        }
    }
    Ok(authors)
}

/// Returns the `keys`, with their namespace, that the history shows to have changed after `since`.
/// Warns if it does not reach back that far.
pub(super) fn written_after(
    since: Index,
    keys: &RangeRead,
    settings: &Settings,
) -> Result<BTreeSet<Vec<u8>>, Failure> {
    let mut written = BTreeSet::new();
    let dropped = visit_changes(keys, since, None, settings, |event| {
        written.insert(event.key().to_vec());
    })?;
    if let Some(Dropped { after, until }) = dropped {
        let warning = format!(
            "the archive lacks changes after position {}, and the history begins at {}: a key that \
             was created and deleted again unseen comes back, too",
            after.0, until.0
        );
        output::warn(settings.mode, &warning);
    }
    Ok(written)
}

/// The last write of a key within the gaps of `--except`.
pub(super) struct Excepted {
    pub(super) position: Index,
    /// Whether a write outside the gaps has followed.
    pub(super) is_overwritten: bool,
}

/// Returns the `keys`, with their namespace, that have changed in one of the `gaps` of a span which
/// ends at `end`. Fails if the history no longer has these changes.
pub(super) fn written_in(
    gaps: &[Gap],
    end: Index,
    keys: &RangeRead,
    settings: &Settings,
) -> Result<BTreeMap<Vec<u8>, Excepted>, Failure> {
    let mut written = BTreeMap::new();
    let mut gaps = gaps.iter().sorted_by_key(|gap| gap.first).peekable();
    let Some(since) = gaps.peek().map(|gap| gap.first.prev()) else { return Ok(written) };
    let dropped = visit_changes(keys, since, Some(end), settings, |event| {
        let position = event.position;
        while gaps.next_if(|gap| gap.last < position).is_some() {}
        if gaps.peek().is_some_and(|gap| gap.first <= position) {
            written.insert(event.key().to_vec(), Excepted { position, is_overwritten: false });
        } else if let Some(excepted) = written.get_mut(event.key()) {
            excepted.is_overwritten = true;
        }
    })?;
    match dropped {
        Some(Dropped { until: oldest, .. }) => {
            Err(request_failure(ClerkError::PositionGone { oldest }))
        }
        None => Ok(written),
    }
}

/// Passes the changes of `keys` after `since` to `visit`, without their values, up to `until` or
/// the present. Returns which of them the history no longer has, if any.
fn visit_changes(
    keys: &RangeRead,
    since: Index,
    mut until: Option<Index>,
    settings: &Settings,
    mut visit: impl FnMut(&KeyEvent),
) -> Result<Option<Dropped>, Failure> {
    let mut read = EventsRead::watch(keys.clone(), since, 0);
    read.keys_only = true;
    read.wait_ms = None;
    let mut dropped = None::<Dropped>;
    loop {
        let page = match ask(requests::events(read.clone()), settings) {
            Err(Failure::Clerk { error: ClerkError::PositionGone { oldest }, .. })
                if read.since < Some(oldest) =>
            {
                let after = dropped.map_or(read.since.unwrap_or_default(), |first| first.after);
                dropped = Some(Dropped { after, until: oldest });
                read.since = Some(oldest);
                read.cursor = None;
                continue;
            }
            page => page?,
        };
        // Constant writes would keep this going. The steps' conditions notice the later ones.
        let end = *until.get_or_insert(page.revision);
        for event in page.events.iter().take_while(|event| event.position <= end) {
            visit(event);
        }
        if end <= page.position {
            return Ok(dropped);
        }
        read = read.later_page(&page);
    }
}
