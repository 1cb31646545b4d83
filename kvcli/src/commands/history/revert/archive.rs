//! Reads a span of changes from an archive. `kvarchive` does the work, so that `kvcli` needs no
//! code for buckets or replays.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context as _, anyhow};
use clap::Args;
use clerk::{At, RangeRead};
use cli::words::quote;
use documents::Span;
use jiff::Timestamp;

use crate::command_line::Mode;
use crate::command_line::settings::{Settings, clerk};
use crate::commands::history::diff::Sides;
use crate::exit;
use crate::failure::Failure;
use crate::output;

#[derive(Args, Debug)]
pub(super) struct ArchiveArgs {
    /// Take the old values from this directory or bucket of kvarchive, instead of the history.
    #[arg(long, value_name = "TARGET", requires = "until")]
    archive: Option<OsString>,
    /// The file with the archive's private key. Repeat the option if the key was changed.
    #[arg(long, value_name = "FILE", requires = "archive")]
    key_file: Vec<PathBuf>,
}

impl ArchiveArgs {
    /// Returns these options as they are typed, each with a space before it.
    pub(super) fn words(&self) -> String {
        let archive = self.archive.iter().map(|target| ("archive", target.as_os_str()));
        let keys = self.key_file.iter().map(|file| ("key-file", file.as_os_str()));
        let options = archive.chain(keys);
        options.map(|(name, value)| format!(" --{name} {}", quote(value.as_bytes()))).collect()
    }

    /// Returns what the archive says of the `keys` in a span, or `None` without `--archive`.
    pub(super) fn read(
        &self,
        keys: &RangeRead,
        span: &Sides<At>,
        settings: &Settings,
    ) -> Result<Option<Span>, Failure> {
        let Some(target) = &self.archive else { return Ok(None) };
        let program =
            launcher::find_program("kvarchive").map_err(|it| Failure::Local(it.into()))?;
        let mut command = Command::new(program);
        command.args(["span", "--cluster", &folder(settings)?]);
        command.args(["--to", &moment(span.before), "--until", &moment(span.after)]);
        command.arg("--prefix").arg(OsStr::from_bytes(&keys.from));
        command.args((*keys == RangeRead::key(&keys.from[..])).then_some("--exact"));
        for file in &self.key_file {
            command.arg("--key-file").arg(file);
        }
        if !matches!(settings.mode, Mode::Json | Mode::Jsonl) {
            command.stderr(Stdio::inherit());
        }
        let ran = command.arg("--").arg(target).output();
        let ran = ran.context("cannot run kvarchive").map_err(Failure::Local)?;
        let said = String::from_utf8_lossy(&ran.stderr);
        if !ran.status.success() {
            let message = format!("nothing was reverted: cannot use the archive\n{said}")
                .replace('\n', "\n  ");
            let message = message.trim_end().to_owned();
            return Err(match ran.status.code().and_then(|code| u8::try_from(code).ok()) {
                Some(exit::NO) => Failure::No(message),
                Some(exit::USAGE) => Failure::Usage(message),
                _ => Failure::Local(anyhow!(message)),
            });
        }
        for warning in said.lines().filter(|line| line.contains("warning")) {
            output::warn(settings.mode, warning);
        }
        let span = serde_json::from_slice(&ran.stdout);
        span.context("kvarchive has another version than kvcli").map_err(Failure::Local)
    }
}

/// Returns the name of the cluster's folder in an archive.
fn folder(settings: &Settings) -> Result<String, Failure> {
    let id = super::cluster_id(settings)?;
    Ok(format!("{id}-{:016x}", clerk(settings)?.origin().unwrap_or_default()))
}

/// Formats a point in the past for `kvarchive`.
fn moment(at: At) -> String {
    match at {
        At::Now => "latest".to_owned(),
        At::Position(position) => position.to_string(),
        At::AgeMs(age_ms) => format!("{age_ms}ms"),
        At::WallMs(wall_ms) => {
            Timestamp::from_millisecond(wall_ms.cast_signed()).unwrap_or(Timestamp::MAX).to_string()
        }
    }
}
