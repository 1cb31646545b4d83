//! `kvcli backup`: saves the keys, users and leases of one point in time in a file, and checks such
//! a file. The crate `backup` has the format.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context as _;
use backup::{Summary, Writer};
use clap::{Args, Subcommand};
use clerk::internal::{Answer, BackupPage, Driver, requests};
use cli::escape;
use cli::{NewFile, NewFileError, Progress};
use serde::Serialize;

use crate::client;
use crate::client::interrupts::Interrupts;
use crate::command_line::Mode;
use crate::command_line::settings::{Settings, clerk};
use crate::failure::{Failure, request_failure};
use crate::output::{at_once, document, say};

/// The latest Unix time that can be formatted: the last millisecond of the year 9999.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

#[derive(Serialize)]
struct Document {
    keys: u64,
    users: u64,
    leases: u64,
    position: u64,
    bytes: u64,
    time: String,
    cluster_id: String,
}

pub(crate) fn run(args: BackupArgs, settings: &Settings) -> Result<(), Failure> {
    let is_piped = args.file.as_ref().is_some_and(|file| file == "-");
    let (summary, name) = match args {
        BackupArgs { command: Some(BackupCommand::Verify { file }), .. } => {
            (verify(&file)?, shown(&file))
        }
        _ if is_piped => (pipe(settings)?, "standard output".to_owned()),
        BackupArgs { file: Some(file), force, .. } => (save(&file, force, settings)?, shown(&file)),
        BackupArgs { .. } => unreachable!("the parser requires a file"),
    };
    let Summary { cluster_id, position, time_ms, keys, users, leases, bytes, .. } = summary;
    let time = humantime::format_rfc3339_seconds(
        UNIX_EPOCH + Duration::from_millis(time_ms.min(TIME_MS_MAX)),
    )
    .to_string();
    let position = position.0;
    let cluster_id = cluster_id.to_string();
    let print = |out: &mut Vec<u8>| match settings.mode {
        Mode::Json | Mode::Jsonl => {
            document(out, &Document { keys, users, leases, position, bytes, time, cluster_id })
        }
        _ => {
            writeln!(
                out,
                "{name}: {keys} keys as of position {position} of cluster {cluster_id}, {users} \
                 users, {leases} leases, {time}, {bytes} bytes"
            )
        }
    };
    if is_piped { Ok(at_once(print)?) } else { say(print) }
}

/// Opens a file for reading, or standard input for `-`.
///
/// # Errors
///
/// `Failure::Local` if the file cannot be opened.
pub(crate) fn open(path: &Path) -> Result<File, Failure> {
    let file = if path == "-" {
        io::stdin().as_fd().try_clone_to_owned().map(File::from)
    } else {
        File::open(path)
    };
    file.with_context(|| format!("cannot read {}", shown(path))).map_err(Failure::Local)
}

fn verify(path: &Path) -> Result<Summary, Failure> {
    let file = open(path)?;
    let mut progress = Progress::begin();
    let total = file.metadata().ok().map(|file| file.len());
    let read = backup::read(file, |_| true, |done| progress.show_bytes("verifying", done, total));
    progress.clear();
    read.map_err(|error| match error {
        backup::Error::Io(error) => Failure::Local(
            anyhow::Error::new(error).context(format!("cannot read {}", shown(path))),
        ),
        error => Failure::No(format!("{} cannot be restored: {error}", shown(path))),
    })
}

/// Writes a backup to standard output, unless that is a terminal.
fn pipe(settings: &Settings) -> Result<Summary, Failure> {
    if io::stdout().is_terminal() {
        return Err(Failure::Usage(
            "a backup is binary, and standard output is a terminal: name a file, or use a pipe"
                .to_owned(),
        ));
    }
    // The reader may be slow, and the user may press Ctrl-C meanwhile.
    fetch(settings, |bytes, interrupts| {
        interrupts.with_signals_unblocked(|| say(|out| out.write_all(bytes)))
    })
}

/// Writes a backup to a temporary file, and renames that to `path` when it is complete.
fn save(path: &Path, force: bool, settings: &Settings) -> Result<Summary, Failure> {
    let failed = |error| match error {
        NewFileError::Io(error) => cannot_write(path, error),
        error => Failure::Usage(format!("{} {error}", shown(path))),
    };
    let mut file = NewFile::create(path, force).map_err(failed)?;
    let summary = fetch(settings, |bytes, _| {
        file.write_all(bytes).map_err(|error| cannot_write(path, error))
    })?;
    file.finish().map_err(failed)?;
    Ok(summary)
}

/// Reads a backup from the cluster, and passes the bytes of its file to `out`.
fn fetch(
    settings: &Settings,
    mut out: impl FnMut(&[u8], &Interrupts) -> Result<(), Failure>,
) -> Result<Summary, Failure> {
    let mut clerk = clerk(settings)?;
    let first = client::run(&mut clerk, requests::backup(), settings)?;
    let interrupts = Interrupts::catch()?;
    let mut progress = Progress::begin();
    let mut done = 0;
    clerk.watch_descriptor(&interrupts).map_err(request_failure)?;
    let summary = encode(&mut clerk, first, settings, &interrupts, |bytes, total| {
        done += bytes.len() as u64;
        progress.show_bytes("saving", done, Some(total));
        out(bytes, &interrupts)
    });
    progress.clear();
    clerk.unwatch_descriptor(&interrupts).map_err(request_failure)?;
    summary
}

/// Fetches the remaining parts of a backup after `first`, and passes all of them, encoded, to
/// `out`. `out` also gets the expected length of the file.
fn encode(
    clerk: &mut Driver,
    first: BackupPage,
    settings: &Settings,
    interrupts: &Interrupts,
    mut out: impl FnMut(&[u8], u64) -> Result<(), Failure>,
) -> Result<Summary, Failure> {
    let unusable = |error| {
        Failure::Local(
            anyhow::Error::new(error).context("cannot use the backup that the node sends"),
        )
    };
    let BackupPage { mut part, mut next } = first;
    let now_ms =
        u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(TIME_MS_MAX);
    let cluster_id = clerk.cluster_id().expect("a server has answered");
    let mut writer = Writer::new(cluster_id, part.position, now_ms, part.time_ms);
    let mut bytes = Vec::new();
    loop {
        writer.push(&part.records, &mut bytes).map_err(unusable)?;
        let Some(request) = next else { break };
        out(&bytes, part.total_len)?;
        bytes.clear();
        let request_number = clerk.submit(request.into(), settings.request_timeout());
        BackupPage { part, next } = loop {
            let finished = clerk.turn(settings.timeout).map_err(request_failure)?;
            if interrupts.take_pending() {
                clerk.cancel(request_number);
                return Err(Failure::Stopped(interrupts.last()));
            }
            if let Some((_, answer)) =
                finished.into_iter().find(|(number, _)| *number == request_number)
            {
                break answer.and_then(Answer::decode).map_err(request_failure)?;
            }
        };
    }
    let summary = writer.finish(&mut bytes).map_err(unusable)?;
    out(&bytes, part.total_len)?;
    Ok(summary)
}

fn cannot_write(path: &Path, error: io::Error) -> Failure {
    Failure::Local(anyhow::Error::new(error).context(format!("cannot write {}", shown(path))))
}

pub(crate) fn shown(path: &Path) -> String {
    if path == "-" { "standard input".to_owned() } else { escape(path.as_os_str().as_bytes()) }
}

#[derive(Args, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    disable_help_subcommand = true
)]
pub(crate) struct BackupArgs {
    /// The new file. Only this user can read it. `-`: standard output.
    #[arg(required = true)]
    pub(crate) file: Option<PathBuf>,
    /// Replace FILE if it exists.
    #[arg(long)]
    pub(crate) force: bool,
    #[command(subcommand)]
    pub(crate) command: Option<BackupCommand>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum BackupCommand {
    /// Check a backup, and print a summary. Exits 1 if it is damaged or incomplete. Needs no
    /// cluster.
    Verify {
        /// The backup. `-`: standard input.
        file: PathBuf,
    },
}
