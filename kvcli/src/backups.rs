//! `kvcli backup`: saves all keys of one point in time in a file, and checks such a file. The crate `backup` has the format.

mod args; // its options

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use backup::{Summary, Writer};
use clerk::{Item, Range};
use raft::ClusterId;
use serde::Serialize;
use tempfile::NamedTempFile;
use wire::image::KeyImage;

pub(crate) use self::args::BackupArgs;
use self::args::BackupCommand;
use crate::cli::Mode;
use crate::escape::escape;
use crate::failure::{Failure, plainly};
use crate::interrupts::Interrupts;
use crate::output::{document, say};
use crate::progress::Progress;
use crate::scans::{self, Scan};
use crate::settings::Settings;

/// The last millisecond of the year 9999.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

#[derive(Serialize)]
struct Document {
    keys: u64,
    position: u64,
    bytes: u64,
    time: String,
    cluster_id: String,
}

pub(crate) fn run(args: BackupArgs, settings: &Settings) -> Result<(), Failure> {
    let (summary, file) = match args {
        BackupArgs { command: Some(BackupCommand::Verify { file }), .. } => (verify(&file)?, file),
        BackupArgs { file: Some(file), force, .. } => (save(&file, force, settings)?, file),
        BackupArgs { .. } => unreachable!("the parser requires a file"),
    };
    let Summary { cluster_id, position, time_ms, keys, bytes } = summary;
    let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(time_ms.min(TIME_MS_MAX))).to_string();
    let found = Document { keys, position: position.0, bytes, time, cluster_id: cluster_id.to_string() };
    say(|out| match settings.mode {
        Mode::Json | Mode::Jsonl => document(out, &found),
        _ => {
            let Document { keys, position, bytes, time, cluster_id } = &found;
            writeln!(out, "{}: {keys} keys as of position {position} of cluster {cluster_id}, {time}, {bytes} bytes", shown(&file))
        }
    })
}

fn verify(path: &Path) -> Result<Summary, Failure> {
    let file = File::open(path).with_context(|| format!("cannot read {}", shown(path))).map_err(Failure::Local)?;
    backup::read(file, |_, _| {}).map_err(|error| match error {
        backup::Error::Io(error) => Failure::Local(anyhow::Error::new(error).context(format!("cannot read {}", shown(path)))),
        error => Failure::No(format!("{} cannot be restored: {error}", shown(path))),
    })
}

/// The most bytes of a backup that may be unsynced. If a node uses the same disk, its syncs have to wait for them.
const UNSYNCED_MAX: usize = 4 << 20;

fn save(path: &Path, force: bool, settings: &Settings) -> Result<Summary, Failure> {
    match path.symlink_metadata() {
        Ok(present) if !present.is_file() => return Err(Failure::Usage(format!("{} exists, and is not a regular file", shown(path)))),
        Ok(_) if !force => return Err(exists(path)),
        _ => {}
    }
    scans::begin(Range::default(), settings, |scan, cluster_id, interrupts| {
        // Dropping it deletes the file.
        let mut new = create(path).map_err(|error| cannot_write(path, error))?;
        let mut unsynced = 0;
        let summary = write(scan, cluster_id, interrupts, |bytes| {
            let file = new.as_file_mut();
            unsynced += bytes.len();
            let written = file.write_all(bytes).and_then(|()| match unsynced < UNSYNCED_MAX {
                true => Ok(()),
                false => file.sync_data().map(|()| unsynced = 0),
            });
            written.map_err(|error| cannot_write(path, error))
        })?;
        match keep(new, path, force) {
            Ok(()) => Ok(summary),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(exists(path)),
            Err(error) => Err(cannot_write(path, error)),
        }
    })
}

/// Encodes all pages of a scan.
fn write(
    mut scan: Scan<'_>,
    cluster_id: ClusterId,
    interrupts: &Interrupts,
    mut out: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<Summary, Failure> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut writer = Writer::new(cluster_id, scan.position(), u64::try_from(now.as_millis()).unwrap_or(TIME_MS_MAX));
    let (mut progress, mut keys, mut bytes) = (Progress::begin(), 0, Vec::new());
    let written = loop {
        match scan.next_items_unless(|| interrupts.came()) {
            Ok(None) => break Err(Failure::Stopped(interrupts.last())),
            Err(error) => break Err(plainly(error)),
            Ok(Some(items)) if items.is_empty() => break Ok(()),
            Ok(Some(items)) => {
                for Item { key, value, version, modified, .. } in &items {
                    writer.push(&KeyImage { version: *version, modified: *modified, key, value }, &mut bytes);
                }
                keys += items.len();
                if let Err(error) = out(&bytes) {
                    break Err(error);
                }
                bytes.clear();
                progress.show(|_| format!("{keys} keys"));
            }
        }
    };
    progress.clear();
    written?;
    let summary = writer.finish(&mut bytes);
    out(&bytes)?;
    Ok(summary)
}

/// A new file beside `path`, for this user only.
fn create(path: &Path) -> io::Result<NamedTempFile> {
    let name = path.file_name().ok_or(io::ErrorKind::InvalidFilename)?;
    let mut prefix = name.to_owned();
    prefix.push(".");
    tempfile::Builder::new().prefix(&prefix).suffix(".unfinished").tempfile_in(parent(path))
}

/// Gives the file its name, once its content is on disk.
fn keep(new: NamedTempFile, path: &Path, force: bool) -> io::Result<()> {
    new.as_file().sync_all()?;
    if force {
        new.persist(path)?
    } else {
        new.persist_noclobber(path)?
    };
    File::open(parent(path))?.sync_all()
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn exists(path: &Path) -> Failure {
    Failure::Usage(format!("{} exists already: choose another name, or replace it with --force", shown(path)))
}

fn cannot_write(path: &Path, error: io::Error) -> Failure {
    Failure::Local(anyhow::Error::new(error).context(format!("cannot write {}", shown(path))))
}

fn shown(path: &Path) -> String {
    escape(path.as_os_str().as_bytes())
}
