//! Reads of whole records at any position: `--at`, `--reverse` and `--count`. Any node can serve
//! the next page, so they survive the loss of one.

use std::ffi::OsString;
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;

use clerk::{
    Answer, At, ClerkError, Index, Item, KeyRecord, RangePage, RangeRead, Reading, Request, Value,
};

use crate::calls;
use crate::cli::Mode;
use crate::cli::settings::{Settings, clerk};
use crate::commands::scans::{Streamed, cut_short};
use crate::commands::{all_found, stored_key};
use crate::failure::Failure;
use crate::output::{self, Items, document, json, say};

/// Makes a call that no resume token settles.
pub(crate) fn ask(request: Request, settings: &Settings) -> Result<Answer, Failure> {
    let answer = calls::run(&mut *clerk(settings)?, request, settings, |_| String::new());
    answer.map_err(|mut failure| {
        if let Failure::Clerk { finish, .. } | Failure::Interrupted { finish, .. } = &mut failure {
            *finish = None;
        }
        if let Failure::Clerk { error: ClerkError::PositionGone { oldest }, hint, .. } =
            &mut failure
        {
            *hint = Some(format!(
                "the oldest position that can be read is {}; for older values: kvcli load BACKUP",
                oldest.0
            ));
        }
        failure
    })
}

/// The first page. Its keys are without the namespace.
pub(super) fn page(
    read: RangeRead,
    stale: bool,
    settings: &Settings,
) -> Result<RangePage, Failure> {
    let Answer::Range(mut page) = ask(Request::Range { read, stale }, settings)? else {
        unreachable!("the core answers what was asked")
    };
    for record in &mut page.records {
        record.key.drain(..settings.namespace.prefix().len());
    }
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
    /// The keys that the pages so far have counted.
    count: u64,
    page: std::vec::IntoIter<KeyRecord>,
    rest: Option<RangeRead>,
    stale: bool,
    settings: &'a Settings,
}

impl<'a> Records<'a> {
    pub(super) fn open(
        read: RangeRead,
        stale: bool,
        settings: &'a Settings,
    ) -> Result<Records<'a>, Failure> {
        let first = page(read.clone(), stale, settings)?;
        let (rest, RangePage { position, count, records, .. }) = (read.after(&first), first);
        Ok(Records { position, count, page: records.into_iter(), rest, stale, settings })
    }

    /// What is left of the present page, or else the next one. Empty only at the end.
    pub(super) fn fill(&mut self) -> Result<&[KeyRecord], Failure> {
        while let Some(read) = self.rest.take_if(|_| self.page.as_slice().is_empty()) {
            let next = Records::open(read, self.stale, self.settings)?;
            *self = Records { count: self.count + next.count, ..next };
        }
        Ok(self.page.as_slice())
    }

    pub(super) fn next(&mut self) -> Result<Option<KeyRecord>, Failure> {
        self.fill()?;
        Ok(self.page.next())
    }
}

/// Prints every page as soon as it arrives.
pub(crate) fn stream(
    read: RangeRead,
    stale: bool,
    settings: &Settings,
    mut write: impl FnMut(&mut Vec<u8>, Vec<KeyRecord>) -> std::io::Result<()>,
) -> Result<Streamed, Failure> {
    let mut records = Records::open(read, stale, settings)?;
    records.fill()?;
    let mut count = 0;
    while let Some(last) = records.page.as_slice().last().map(|last| last.key.clone()) {
        count += records.page.len();
        say(|out| write(out, records.page.by_ref().collect()))?;
        records.fill().map_err(|failure| match failure {
            Failure::Clerk { error, .. } => cut_short(error, count, &last),
            failure => failure,
        })?;
    }
    Ok(Streamed { position: records.position, count: records.count })
}

/// `scan` with an option that needs whole records.
pub(crate) fn scan(read: RangeRead, stale: bool, settings: &Settings) -> Result<(), Failure> {
    let mut items = Items::new(settings.mode, read.keys_only).fitted();
    if !read.count {
        return stream(read, stale, settings, |out, page| items.write_records(out, page)).map(drop);
    }
    let Streamed { position, count } =
        stream(RangeRead { limit: Some(0), ..read }, stale, settings, |_, _| Ok(()))?;
    say(|out| match settings.mode {
        Mode::Json | Mode::Jsonl => {
            document(out, &json::Dumped { position: position.0, keys: count })
        }
        _ => writeln!(out, "{count}"),
    })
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
            let Item { version, modified, value, lease, .. } = output::item(record.clone());
            let value = Some(Value { version, modified, value, lease });
            output::reading(out, mode, key.as_bytes(), &Reading { value, position })
        }
        (.., mode) => Items::new(mode, false).write_records(out, records),
    })?;
    outcome
}
