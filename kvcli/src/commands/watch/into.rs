//! `watch --into`: feeds the changes of all keys with a prefix into a directory.

use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use clerk::internal::Driver;
use clerk::{Range, Update, WatchOptions};
use cli::escape;

use super::command;
use super::event::Event;
use super::mirror::{Mirror, OpenError, PagePlace};
use super::signals::Signals;
use super::updates::Updates;
use crate::command_line::WatchArgs;
use crate::command_line::settings::Settings;
use crate::failure::Failure;
use crate::output;

/// The maximum number of warnings, per update of the watch, that name a key which cannot be written
/// as a file.
const NAMED_MAX: usize = 100;

/// Opens the directory of `--into`.
///
/// # Errors
///
/// `Failure::Usage` if it has foreign files or mirrors another prefix, and `Failure::Local` if it
/// is in use or inaccessible.
pub(super) fn open(dir: &Path, args: &WatchArgs, settings: &Settings) -> Result<Mirror, Failure> {
    let name = escape(dir.as_os_str().as_bytes());
    Mirror::open(dir, stored_prefix(args, settings)).map_err(|error| match error {
        OpenError::ForeignFiles | OpenError::OtherPrefix(_) => {
            Failure::Usage(format!("{name}: {error}"))
        }
        OpenError::InUse | OpenError::Io(_) => {
            Failure::Local(anyhow::Error::new(error).context(name))
        }
    })
}

/// Keeps a directory equal to the watched keys. The `--exec` command runs after each batch of
/// changes has been written.
pub(super) fn keep(
    clerk: &mut Driver,
    mut mirror: Mirror,
    args: &WatchArgs,
    settings: &Settings,
    signals: &Signals,
) -> Result<(), Failure> {
    let dir = args.into.as_deref().unwrap_or(Path::new(""));
    let failed = |error: io::Error| {
        Failure::Local(
            anyhow::Error::new(error)
                .context(format!("cannot keep {} up to date", escape(dir.as_os_str().as_bytes()))),
        )
    };
    let prefix = stored_prefix(args, settings);
    let options = WatchOptions::new(Range::prefix(&*prefix)).with_since(None).with_state(true);
    let mut updates = Updates::start(clerk, options, prefix.len(), settings, signals);
    let mut count = 0;
    let mut has_worked = true;
    loop {
        match updates.next()? {
            Update::State { items, first, last, .. } => {
                let place = PagePlace { is_first: first, is_last: last };
                mirror.take_state(items, place).map_err(failed)?
            }
            Update::Changes { changes, .. } => {
                count += changes.len() as u64;
                mirror.take_changes(changes).map_err(failed)?;
            }
        }
        if mirror.needs_state() {
            updates.restart();
        }
        let Some(position) = updates.position() else { continue }; // more of the state follows
        warn_of_skipped(&mut mirror, &prefix[settings.namespace.prefix().len()..], settings);
        if let Some(command) = args.exec.as_ref().filter(|_| mirror.take_changed()) {
            has_worked = command::run(command, &Event::complete(position), settings, signals)?;
        }
        if args.limit.is_some_and(|limit| limit <= count) {
            return match mirror.skipped_count() {
                _ if !has_worked => Err(Failure::No("the command has failed".to_owned())),
                0 => Ok(()),
                skipped => Err(Failure::No(format!(
                    "{} is incomplete: it lacks {}",
                    escape(dir.as_os_str().as_bytes()),
                    output::key_count(skipped as u64)
                ))),
            };
        }
    }
}

fn warn_of_skipped(mirror: &mut Mirror, prefix: &[u8], settings: &Settings) {
    let skipped = mirror.newly_skipped();
    for (path, why) in skipped.iter().take(NAMED_MAX) {
        output::warn(
            settings.mode,
            &format!("{} is skipped: {why}", escape(&[prefix, path].concat())),
        );
    }
    if skipped.len() > NAMED_MAX {
        output::warn(
            settings.mode,
            &format!("{} more keys are skipped", skipped.len() - NAMED_MAX),
        );
    }
}

fn stored_prefix(args: &WatchArgs, settings: &Settings) -> Vec<u8> {
    settings.namespace.key(args.range.prefix.as_deref().unwrap_or_default().as_bytes())
}
