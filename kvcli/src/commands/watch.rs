//! `kvcli watch`: reports changes of keys as they happen, as lines or to a command, or keeps a
//! directory of files equal to them.

mod command; // the command of `--exec`
mod event; // the reported events
pub(super) mod file_name; // keys that can be files
pub(super) mod folder; // the directory of `--into`, and nothing outside it
mod into; // `--into`
mod list; // which files in the directory are ours
mod mirror; // makes the directory equal to the keys
mod printer; // lines of output
mod signals; // what ends a watch
mod updates; // the stream from the cluster

use clerk::internal::{Driver, Records, requests};
use clerk::{Update, WatchOptions};
use raft::Index;

use self::event::Event;
use self::printer::Printer;
use self::signals::Signals;
use self::updates::Updates;
use crate::command_line::WatchArgs;
use crate::command_line::settings::{Settings, clerk};
use crate::commands::{prefixes, scans};
use crate::failure::{Failure, request_failure};
use crate::{client, output};

pub(crate) fn run(args: WatchArgs, settings: &Settings) -> Result<(), Failure> {
    if args.limit == Some(0) && args.into.is_none() {
        return Err(Failure::Usage(
            "--limit 0 is for --into: without a directory it would watch nothing".to_owned(),
        ));
    }
    let mirror = args.into.as_deref().map(|dir| into::open(dir, &args, settings)).transpose()?;
    // The timeout is for this request. After that a watch goes on even if no node answers.
    let no_keys = requests::position(false);
    let Records { position, .. } = client::run(&mut *clerk(settings)?, no_keys, settings)?;
    let prefix = args.range.prefix.as_deref().unwrap_or_default();
    prefixes::warn_of_wildcard_without_keys(prefix.as_encoded_bytes(), settings);
    let mut clerk = clerk(settings)?;
    let signals = Signals::catch(args.exec.is_none() && mirror.is_none())?;
    signals.attach(&mut clerk).map_err(request_failure)?;
    let watched = match mirror {
        Some(mirror) => into::keep(&mut clerk, mirror, &args, settings, &signals),
        None => report(&mut clerk, position, &args, settings, &signals),
    };
    signals.detach(&mut clerk).map_err(request_failure)?;
    watched
}

/// Prints every event of a watch, or runs the `--exec` command for it. At the end it prints the log
/// position to resume from.
fn report(
    clerk: &mut Driver,
    now: Index,
    args: &WatchArgs,
    settings: &Settings,
    signals: &Signals,
) -> Result<(), Failure> {
    let since = args.since.map(Index).or((!args.with_state).then_some(now));
    let options = WatchOptions::new(settings.namespace.range(scans::range(args.range.clone())))
        .with_since(since)
        .with_state(args.with_state);
    let mut updates =
        Updates::start(clerk, options, settings.namespace.prefix().len(), settings, signals);
    let mut printer = Printer::new(settings.mode);
    let handle = |events: &[Event<'_>], handled: &mut usize| match &args.exec {
        Some(command) => events.iter().try_for_each(|event| {
            command::run(command, event, settings, signals)?;
            *handled += 1;
            Ok(())
        }),
        None => printer.print(events, handled, signals),
    };
    let mut reached = since;
    let ended = handle_all(&mut updates, args, &mut reached, handle);
    if let Some(position) = reached
        && !matches!(ended, Err(Failure::Output(_) | Failure::Clerk { .. }))
    {
        output::watched(settings.mode, position);
    }
    ended
}

/// Passes the events of a watch to `handle`, until `--limit` is reached or an error occurs.
///
/// `reached` is set to the position up to which all events were handled. For that, `handle` counts
/// the events that it has handled, even if it fails.
fn handle_all(
    updates: &mut Updates<'_>,
    args: &WatchArgs,
    reached: &mut Option<Index>,
    mut handle: impl FnMut(&[Event<'_>], &mut usize) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let keys_only = args.range.keys_only;
    let mut left = args.limit;
    let mut begin = None;
    let mut state = Vec::new();
    while left != Some(0) || reached.is_none() {
        let update = updates.next().inspect_err(|_| *reached = updates.position())?;
        let mut handled = 0;
        match update {
            Update::State { position, items, first, last } => {
                *reached = None;
                if first {
                    begin = Some(Event::state(position));
                    state.clear();
                }
                state.extend(items);
                // Read all pages of existing keys first: a node keeps the rest for a limited time,
                // and the commands may need longer.
                if args.exec.is_some() && !last {
                    continue;
                }
                let keys = state.iter().map(|item| Event::exists(item, keys_only));
                let events: Vec<Event<'_>> = begin
                    .take()
                    .into_iter()
                    .chain(keys)
                    .chain(last.then(|| Event::complete(position)))
                    .collect();
                handle(&events, &mut handled)?;
                state.clear();
                *reached = updates.position();
            }
            Update::Changes { position, changes } => {
                let mut events = Vec::new();
                // `--limit` never splits the changes of one transaction.
                for transaction in changes.chunk_by(|one, next| one.position == next.position) {
                    if left == Some(0) {
                        break;
                    }
                    events
                        .extend(transaction.iter().map(|change| Event::change(change, keys_only)));
                    left = left.map(|left| left.saturating_sub(transaction.len() as u64));
                }
                // After a partial success, resume just before the first unhandled change.
                let result = handle(&events, &mut handled);
                *reached =
                    Some(changes.get(handled).map_or(position, |next| Index(next.position.0 - 1)));
                result?;
            }
        }
    }
    Ok(())
}
