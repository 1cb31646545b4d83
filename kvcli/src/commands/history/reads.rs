//! Reads keys as of any position in the history. Any node can serve the next page, so such a read
//! survives the loss of a node.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use clerk::internal::{FromAnswer, Page, TypedRequest, requests};
use clerk::{At, ClerkError, Index, KeyRecord, RangePage, RangeRead, Reading};

use crate::client;
use crate::command_line::Mode;
use crate::command_line::settings::{Settings, clerk};
use crate::commands::{ensure_all_found, stored_key};
use crate::failure::Failure;
use crate::output::{self, Items, document, json, say};

/// Runs a request that never needs `--resume`. Its error is adjusted by [`explain`].
pub(crate) fn ask<T: FromAnswer>(
    request: TypedRequest<T>,
    settings: &Settings,
) -> Result<T, Failure> {
    client::run(&mut *clerk(settings)?, request, settings).map_err(explain)
}

/// Adds advice to the error of a read if its log position is no longer kept.
pub(crate) fn explain(mut failure: Failure) -> Failure {
    if let Failure::Clerk { error: ClerkError::PositionGone { oldest }, hint, .. } = &mut failure {
        *hint = Some(format!(
            "the oldest position that can be read is {}, and a role shows nothing from before its \
             grant; for older values: kvcli revert --archive TARGET --until WHEN, or kvcli load \
             BACKUP --prefix PREFIX --dry-run",
            oldest.0
        ));
    }
    failure
}

/// Reads the first page of a range, and strips the namespace from its keys.
pub(super) fn page(
    read: RangeRead,
    stale: bool,
    settings: &Settings,
) -> Result<RangePage, Failure> {
    Ok(ask_for_page(requests::range(read, stale), settings)?.page)
}

/// Requests the first or a later page of a range, and strips the namespace from the returned keys.
fn ask_for_page(request: TypedRequest<Page>, settings: &Settings) -> Result<Page, Failure> {
    super::local_clock::check(&request, settings)?;
    let mut answer = ask(request, settings)?;
    settings.namespace.strip(&mut answer.page.records);
    Ok(answer)
}

/// Asks the cluster at which log position it would serve `read`, for example to resolve an age.
pub(super) fn position_of(
    read: RangeRead,
    stale: bool,
    settings: &Settings,
) -> Result<Index, Failure> {
    Ok(page(RangeRead { limit: Some(0), ..read }, stale, settings)?.position)
}

/// A cursor over the records of a range at one log position, with one page in memory.
pub(crate) struct Records<'a> {
    pub(crate) position: Index,
    page: std::vec::IntoIter<KeyRecord>,
    next: Option<TypedRequest<Page>>,
    settings: &'a Settings,
}

impl<'a> Records<'a> {
    pub(crate) fn open(read: RangeRead, settings: &'a Settings) -> Result<Records<'a>, Failure> {
        Records::fetch(requests::range(read, false), settings)
    }

    fn fetch(request: TypedRequest<Page>, settings: &'a Settings) -> Result<Records<'a>, Failure> {
        let Page { page, next } = ask_for_page(request, settings)?;
        Ok(Records { position: page.position, page: page.records.into_iter(), next, settings })
    }

    /// Returns the unread records of the current page, and first fetches the next page if there are
    /// none. The result is empty only at the end of the range.
    pub(super) fn fill(&mut self) -> Result<&[KeyRecord], Failure> {
        while let Some(request) = self.next.take_if(|_| self.page.as_slice().is_empty()) {
            *self = Records::fetch(request, self.settings)?;
        }
        Ok(self.page.as_slice())
    }

    pub(crate) fn next(&mut self) -> Result<Option<KeyRecord>, Failure> {
        self.fill()?;
        Ok(self.page.next())
    }
}

/// Runs `kvcli get --at`, which prints keys as they were in the past. Fails if a key did not exist
/// then, or if the log position is no longer kept.
pub(crate) fn get(
    keys: &[OsString],
    at: At,
    stale: bool,
    settings: &Settings,
) -> Result<(), Failure> {
    let reads = keys.iter().map(|key| stored_key(settings, key).map(RangeRead::key));
    let reads = reads.collect::<Result<Vec<_>, _>>()?;
    // An age may give another position for each key. The latest of them is right for all.
    let position = match at {
        At::Position(position) => Index(position),
        at => reads.iter().try_fold(Index(0), |latest, read| {
            position_of(read.clone().at(at), stale, settings).map(|found| found.max(latest))
        })?,
    };
    let mut records = Vec::new();
    for read in reads {
        records.extend(page(read.at(position), stale, settings)?.records);
    }
    let outcome = ensure_all_found(keys, |key| records.iter().any(|record| record.key == key));
    say(|out| match (keys, records.first(), settings.mode) {
        ([_], None, _) => Ok(()),
        ([_], Some(record), Mode::Json | Mode::Jsonl) => {
            let keys_only = false;
            let pair = json::Pair::of(record, keys_only);
            document(out, &json::Record::new(pair, record, Some(position)))
        }
        ([key], Some(record), mode) => {
            let value = Some(record.clone());
            output::reading(out, mode, key.as_bytes(), &Reading { record: value, position })
        }
        (.., mode) => Items::new(mode).write_records(out, &records),
    })?;
    outcome
}
