//! Reads at any position. Any node can serve the next page, so they survive the loss of one.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use clerk::{
    Answer, At, ClerkError, Index, KeyRecord, Query, RangePage, RangeRead, Reading, Request,
};

use crate::calls;
use crate::command_line::Mode;
use crate::command_line::settings::{Settings, clerk};
use crate::commands::{all_found, stored_key};
use crate::failure::Failure;
use crate::output::{self, Items, document, json, say};

/// Makes a call that no resume token settles.
pub(crate) fn ask(request: Request, settings: &Settings) -> Result<Answer, Failure> {
    calls::run(&mut *clerk(settings)?, request, settings).map_err(explain)
}

/// Adds the advice for a position that is gone, and removes that for resuming.
pub(crate) fn explain(mut failure: Failure) -> Failure {
    if let Failure::Clerk { finish, .. } | Failure::Interrupted { finish, .. } = &mut failure {
        *finish = None;
    }
    if let Failure::Clerk { error: ClerkError::PositionGone { oldest }, hint, .. } = &mut failure {
        *hint = Some(format!(
            "the oldest position that can be read is {}; for older values: kvcli load BACKUP \
             --prefix PREFIX --dry-run",
            oldest.0
        ));
    }
    failure
}

/// The first page. Its keys are without the namespace.
pub(super) fn page(
    read: RangeRead,
    stale: bool,
    settings: &Settings,
) -> Result<RangePage, Failure> {
    let Answer::Range { mut page, .. } = ask(Request::Read(Query::range(read, stale)), settings)?
    else {
        unreachable!("the core answers what was asked")
    };
    settings.namespace.strip(&mut page.records);
    Ok(page)
}

/// The position at which a read would take place.
pub(super) fn position_of(
    read: RangeRead,
    stale: bool,
    settings: &Settings,
) -> Result<Index, Failure> {
    Ok(page(RangeRead { limit: Some(0), ..read }, stale, settings)?.position)
}

/// The records of a range at one position, with one page in memory.
pub(super) struct Records<'a> {
    pub(super) position: Index,
    page: std::vec::IntoIter<KeyRecord>,
    rest: Option<RangeRead>,
    settings: &'a Settings,
}

impl<'a> Records<'a> {
    pub(super) fn open(read: RangeRead, settings: &'a Settings) -> Result<Records<'a>, Failure> {
        let first = page(read.clone(), false, settings)?;
        let (rest, RangePage { position, records, .. }) = (read.after(&first), first);
        Ok(Records { position, page: records.into_iter(), rest, settings })
    }

    /// What is left of the present page, or else the next one. Empty only at the end.
    pub(super) fn fill(&mut self) -> Result<&[KeyRecord], Failure> {
        while let Some(read) = self.rest.take_if(|_| self.page.as_slice().is_empty()) {
            *self = Records::open(read, self.settings)?;
        }
        Ok(self.page.as_slice())
    }

    pub(super) fn next(&mut self) -> Result<Option<KeyRecord>, Failure> {
        self.fill()?;
        Ok(self.page.next())
    }
}

/// `get --at`.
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
    let outcome = all_found(keys, |key| records.iter().any(|record| record.key == key));
    say(|out| match (keys, records.first(), settings.mode) {
        ([_], None, _) => Ok(()),
        ([_], Some(record), Mode::Json | Mode::Jsonl) => {
            document(out, &json::Record::new(record, false, Some(position)))
        }
        ([key], Some(record), mode) => {
            let value = Some(record.clone());
            output::reading(out, mode, key.as_bytes(), &Reading { value, position })
        }
        (.., mode) => Items::new(mode, false).write_records(out, &records),
    })?;
    outcome
}
