//! `delete --prefix` and `--all`: deletes many keys at one position.

use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;

use clerk::internal::requests;
use clerk::{RangeRead, Transacted};
use cli::escape;
use cli::words::quote;
use documents::Deleted;
use wire::OwnedOp;

use crate::client;
use crate::command_line::settings::{Settings, clerk};
use crate::command_line::{DeleteArgs, Mode};
use crate::commands::history;
use crate::commands::scans::{self, Streamed};
use crate::failure::{Failure, request_failure};
use crate::input::question;
use crate::output::{document, key_count, say, warn};

pub(crate) fn delete(args: &DeleteArgs, settings: &Settings) -> Result<(), Failure> {
    let prefix = args.prefix.as_deref().unwrap_or_default();
    let named = option(prefix.as_bytes(), args.all, "delete")?;
    let (keys, position) = if args.dry_run {
        let keys = RangeRead::prefix(settings.namespace.key(prefix.as_bytes()));
        let request = requests::scan(RangeRead { keys_only: true, ..keys }, false);
        let Streamed { count, position } = scans::stream(request, settings, |_, _| Ok(()))?;
        match history::warn_of_final_delete(prefix.as_bytes(), settings) {
            Ok(_) | Err(Failure::Clerk { .. }) => (count, position),
            Err(failure) => return Err(failure),
        }
    } else {
        // A resumed delete was confirmed when it began, and may have happened.
        let may_ask = !args.yes && settings.resume.is_none() && question::can_ask();
        if may_ask && history::warn_of_final_delete(prefix.as_bytes(), settings)? {
            question::confirm("delete these keys for good?")?;
        }
        let mut arguments = named.clone();
        if args.must_exist {
            arguments += " --must-exist";
        }
        let stored = settings.namespace.key(prefix.as_bytes());
        let written =
            client::settle(settings, OwnedOp::delete_prefix(&stored), "delete", &arguments)?;
        let deleted = Transacted::try_from(written).map_err(request_failure)?.deleted;
        (deleted.into(), written.position)
    };
    if keys == 0 {
        warn_of_wildcard(prefix.as_bytes(), AllKeys::AllOption, settings);
    }
    if args.must_exist && keys == 0 {
        return Err(Failure::No(format!("no such keys: {}", escape(prefix.as_bytes()))));
    }
    let done = if args.dry_run { "would be deleted" } else { "deleted" };
    let deleted = if args.dry_run { 0 } else { keys };
    let revertible =
        (deleted > 0).then(|| history::can_undo(prefix.as_bytes(), position, settings)).flatten();
    say(|out| match settings.mode {
        Mode::Json | Mode::Jsonl => {
            document(out, &Deleted { deleted, keys: Some(keys), position: position.0, revertible })
        }
        Mode::Table => writeln!(out, "{} {done}", key_count(keys)),
        Mode::Plain | Mode::Raw => writeln!(out, "{keys}"),
    })?;
    match revertible {
        Some(true) => history::offer_undo(&named, position.prev(), settings),
        Some(false) => {
            let why = if settings.resume.is_some() { "too large or too old" } else { "too large" };
            warn(
                settings.mode,
                &format!(
                    "this delete is {why} to be undone. Only a backup brings the keys back: kvcli \
                     load BACKUP --prefix PREFIX"
                ),
            );
        }
        None => {}
    }
    Ok(())
}

/// Returns the text of the option that selects the keys with `prefix`, or all keys, for a suggested
/// command.
///
/// # Errors
///
/// `Failure::Usage` for an empty prefix without `all`, because it may come from an unset variable.
pub(crate) fn option(prefix: &[u8], all: bool, command: &str) -> Result<String, Failure> {
    match prefix {
        _ if all => Ok("--all".to_owned()),
        [] => Err(Failure::Usage(format!(
            "the prefix is empty: that would {command} every key. If you want that: kvcli \
             {command} --all"
        ))),
        _ => Ok(format!("--prefix={}", quote(prefix))),
    }
}

/// Suggests `--prefix` if a key looks like a prefix, such as `app/` or `app/*`. It is for commands
/// that have found nothing to do.
pub(crate) fn suggest_prefix(key: &[u8], settings: &Settings) {
    if let [.., b'/' | b':' | b'*'] = key {
        let prefix = key.strip_suffix(b"*").unwrap_or(key);
        let meant = option(prefix, prefix.is_empty(), "").unwrap_or_default();
        let key = escape(key);
        warn(settings.mode, &format!("nothing to do for the one key {key}; did you mean {meant}?"));
    }
}

/// The way in which a command is told to use all keys.
#[derive(Clone, Copy)]
pub(crate) enum AllKeys {
    NoPrefix,
    AllOption,
}

/// Warns if a prefix looks like a pattern. That is no error, because a key may contain any bytes,
/// so it is for commands that have found nothing.
pub(crate) fn warn_of_wildcard(prefix: &[u8], all: AllKeys, settings: &Settings) {
    let Some(at) = first_wildcard(prefix) else { return };
    let advice = match (prefix.split_at(at), all) {
        ((b"", b"*"), AllKeys::AllOption) => "; did you mean --all?".to_owned(),
        ((b"", b"*"), AllKeys::NoPrefix) => "; the empty prefix selects all keys".to_owned(),
        ((start, b"*"), _) => format!("; did you mean {}?", quote(start)),
        // A shorter prefix would select more keys than the pattern was meant to.
        _ => String::new(),
    };
    let wildcard = char::from(prefix[at]);
    let prefix = escape(prefix);
    let warning = format!("{prefix} is taken as a prefix, in which {wildcard} is no wildcard");
    warn(settings.mode, &(warning + &advice));
}

/// Warns like [`warn_of_wildcard`] if no key has the prefix now. It is for commands that do not
/// learn that otherwise.
pub(crate) fn warn_of_wildcard_without_keys(prefix: &[u8], settings: &Settings) {
    if first_wildcard(prefix).is_none() {
        return;
    }
    let keys = RangeRead::prefix(settings.namespace.key(prefix));
    let request = requests::range(RangeRead { limit: Some(1), keys_only: true, ..keys }, false);
    // The command's own requests report an error.
    let found = clerk(settings).ok().and_then(|mut clerk| clerk.execute(request).ok());
    if found.is_some_and(|found| found.page.records.is_empty()) {
        warn_of_wildcard(prefix, AllKeys::NoPrefix, settings);
    }
}

fn first_wildcard(prefix: &[u8]) -> Option<usize> {
    prefix.iter().position(|byte| matches!(byte, b'*' | b'?'))
}
