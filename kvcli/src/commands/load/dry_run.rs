//! `load --dry-run`: compares each record of the input with the present value of its key.

use std::collections::BTreeMap;
use std::io;

use clerk::internal::{Records, requests};
use clerk::{ClerkError, KeyRecord};
use wire::RejectedReason;
use wire::limits::KEYS_MAX;

use super::reader::{Message, Reader};
use super::unreadable;
use crate::command_line::settings::Settings;
use crate::commands::history::diff::{Counts, Difference, Printer};
use crate::commands::history::reads::ask;
use crate::failure::Failure;
use crate::input::lines::Pair;
use crate::output::{self, say};

pub(super) fn run(reader: &Reader, settings: &Settings) -> Result<(), Failure> {
    let mut counts = Counts::default();
    let mut total = 0;
    loop {
        match reader.wait() {
            Message::Records(records) => {
                let pairs = Vec::from_iter(records.into_iter().filter_map(|record| record.pair));
                total += pairs.len() as u64;
                for chunk in pairs.chunks(KEYS_MAX) {
                    compare(chunk, &mut counts, settings)?;
                }
            }
            Message::Warning(warning) => output::warn(settings.mode, &warning),
            Message::End(end) => break end.map_err(unreadable)?,
        }
    }
    let Counts { added, changed, .. } = counts;
    let summary = format!("{added} to add, {changed} to change, {} equal", total - added - changed);
    Ok(output::summary(&mut io::stderr(), settings.mode, &summary)?)
}

/// Prints and counts the pairs whose key is missing or has another value in the cluster.
fn compare(pairs: &[Pair], counts: &mut Counts, settings: &Settings) -> Result<(), Failure> {
    let keys = pairs.iter().map(|pair| settings.namespace.key(&pair.key));
    let mut items = match ask(requests::get_many(keys, false), settings) {
        Ok(Records { records, .. }) => records,
        Err(Failure::Clerk {
            error: ClerkError::Rejected { reason: RejectedReason::TooLarge },
            ..
        }) if pairs.len() > 1 => {
            let mut halves = pairs.chunks(pairs.len().div_ceil(2));
            return halves.try_for_each(|half| compare(half, counts, settings));
        }
        Err(failure) => return Err(failure),
    };
    settings.namespace.strip(&mut items);
    let present: BTreeMap<_, _> = items.into_iter().map(|item| (item.key, item.value)).collect();
    let mut differing = pairs.iter().filter(|pair| present.get(&pair.key) != Some(&pair.value));
    let printer = Printer::new(settings.mode);
    say(|out| {
        differing.try_for_each(|Pair { key, value, .. }| {
            let record = |value: &Vec<u8>| KeyRecord {
                key: key.clone(),
                value: value.clone(),
                ..KeyRecord::default()
            };
            let difference =
                Difference { before: present.get(key).map(record), after: Some(record(value)) };
            counts.add(&difference);
            printer.write(out, &difference)
        })
    })
}
