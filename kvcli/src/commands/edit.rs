//! `kvcli edit`: lets the user change a value in an editor, and saves it unless the key has changed
//! meanwhile. The edited file is removed only when its content is known to be stored.

mod draft; // the file that is edited
mod editor; // runs the editor

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use clerk::internal::{Records, requests};
use clerk::{Condition, Index, KeyRecord};
use cli::escape;
use wire::{Op, Write, WriteOutcome, Written};

use self::draft::Draft;
use self::editor::Editor;
use super::history::reads::ask;
use super::{operand, stored_key};
use crate::client::interrupts::Interrupts;
use crate::command_line::Mode;
use crate::command_line::settings::{Settings, command_line};
use crate::failure::Failure;
use crate::output::{self, say};

/// A key as it was read.
struct Seen {
    record: Option<KeyRecord>,
    position: Index,
}

impl Seen {
    fn read(stored: &[u8], settings: &Settings) -> Result<Seen, Failure> {
        let Records { mut records, position, .. } =
            ask(requests::get_many([stored.to_vec()], false), settings)?;
        Ok(Seen { record: records.pop(), position })
    }

    fn value(&self) -> Option<&[u8]> {
        self.record.as_ref().map(|record| &record.value[..])
    }

    /// Returns the write that stores `value` if the key has not changed. The key keeps its lease.
    fn op<'a>(&self, key: &'a [u8], value: &'a [u8]) -> Op<'a> {
        let (condition, write) = match &self.record {
            Some(record) => (
                Condition::Version(record.version),
                Write::Update { value: Some(value), lease: None },
            ),
            None => (Condition::AbsentSince(self.position), Write::put(value)),
        };
        Op::Key { key, only_if: Some(condition), write }
    }

    /// Returns the command line that stores the draft if the key has not changed.
    fn save_command(&self, key: &OsStr, draft: &Draft, settings: &Settings) -> String {
        let options = match &self.record {
            Some(KeyRecord { version, lease: Some(lease), .. }) => {
                format!("--version {version} --lease {lease}")
            }
            Some(KeyRecord { version, .. }) => format!("--version {version}"),
            None => "--absent".to_owned(),
        };
        command_line(settings, &format!("cas {options} --file={} {}", draft.quoted(), operand(key)))
    }
}

/// Runs `kvcli edit`.
///
/// # Errors
///
/// `Failure::Unfinished`, with the path of the file and a command that saves it, if an edit is not
/// known to be stored.
pub(crate) fn run(key: &OsStr, settings: &Settings) -> Result<(), Failure> {
    let stored = stored_key(settings, key)?;
    let editor = Editor::choose()?;
    let seen = Seen::read(&stored, settings)?;
    let interrupts = Interrupts::of(&editor::caught_signals())?;
    let original = seen.value().unwrap_or_default();
    let draft = Draft::create(key.as_bytes(), original).map_err(Failure::Local)?;
    let ended = editor.run(draft.path(), &interrupts);
    let edited = draft.read(original);
    let unsaved = |why: Failure, advice: String| Failure::Unfinished {
        why: why.into(),
        next: format!("your edit is in {}\n{advice}", draft.quoted()),
    };
    let retry = |why| {
        let command = seen.save_command(key, &draft, settings);
        unsaved(why, format!("to save it, unless the key has changed by then: {command}"))
    };
    let value = match (ended, edited) {
        (Err(why @ Failure::No(_)), Ok(value)) if value == original && draft.is_alone() => {
            draft.remove();
            return Err(why);
        }
        (_, Err(why)) if !draft.path().exists() => return Err(why),
        (Err(why), _) | (_, Err(why)) => return Err(retry(why)),
        (Ok(()), Ok(value)) => value,
    };
    if value == original {
        draft.remove();
        return report_unchanged(&seen, settings.mode);
    }
    let written: Written = ask(seen.op(&stored, &value).into(), settings).map_err(retry)?;
    if matches!(written.outcome, WriteOutcome::NotSwapped { .. } | WriteOutcome::Failed { .. }) {
        let name = escape(key.as_bytes());
        let why = Failure::No(format!("not saved: {name} has changed meanwhile"));
        return Err(unsaved(why, advice_on_conflict(key, &stored, &draft, settings)));
    }
    draft.remove();
    say(|out| output::written(out, settings.mode, &written))
}

/// Says how to see what the other client has written, and how to replace it.
fn advice_on_conflict(key: &OsStr, stored: &[u8], draft: &Draft, settings: &Settings) -> String {
    let history = command_line(settings, &format!("history {}", operand(key)));
    let mut advice = format!("to see what has happened: {history}");
    if let Ok(now) = Seen::read(stored, settings) {
        if now.record.is_some() {
            let get = command_line(settings, &format!("get -o raw {}", operand(key)));
            advice = format!("to compare it with the key: {get} | diff - {}", draft.quoted());
        }
        advice += &format!("\nto save it all the same: {}", now.save_command(key, draft, settings));
    }
    advice
}

fn report_unchanged(seen: &Seen, mode: Mode) -> Result<(), Failure> {
    if !matches!(mode, Mode::Json | Mode::Jsonl) {
        output::warn(mode, "the file was not changed when the editor ended, so nothing was saved");
        return Ok(());
    }
    let version = seen.record.as_ref().map_or(0, |record| record.version);
    let written =
        Written { outcome: WriteOutcome::NotSwapped { version }, position: seen.position };
    say(|out| output::written(out, mode, &written))
}
