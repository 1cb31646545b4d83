//! The id and the label by which a cluster knows a target.
//!
//! A bucket is known by its address. The same path can be different directories on two machines, or
//! one shared directory, so a directory has a file with random text instead.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use cli::NewFile;
use crc32c::crc32c;
use wire::ArchiveId;
use wire::limits::ARCHIVE_TARGET_LEN_MAX;

use super::{Place, Target};
use crate::failure::{Exit, Failure};

/// The name of the file that identifies a directory.
const ID_FILE: &str = "archive-id";

impl Target {
    /// Returns the id that all archivers of this target report.
    pub(crate) fn id(&self) -> Result<ArchiveId, Failure> {
        let text = match &self.place {
            Place::Bucket(bucket, server) => {
                let server = server.as_deref().unwrap_or_default().trim_end_matches('/');
                format!("{server} {}", bucket.url()).into_bytes()
            }
            Place::Directory(directory) => {
                let path = directory.join(ID_FILE);
                read_or_create(&path, &mut self.id_text.lock()).map_err(|error| {
                    Exit::Target.with_message(format!("cannot use {}: {error}", path.display()))
                })?
            }
        };
        Ok(ArchiveId(crc32c(&text)))
    }

    /// Returns the text by which people recognise this target on any machine.
    pub(crate) fn label(&self) -> String {
        let mut label = match &self.place {
            Place::Bucket(bucket, _) => bucket.url(),
            Place::Directory(directory) => {
                let host = nix::sys::utsname::uname().map(|system| system.nodename().to_owned());
                format!("{}:{}", host.unwrap_or_default().display(), directory.display())
            }
        };
        label.truncate(label.floor_char_boundary(ARCHIVE_TARGET_LEN_MAX));
        label
    }
}

/// Returns the text in the file at `path`. If that is missing, it writes the `last` text again, so
/// that a directory which is emptied under a running archiver stays the same archive.
fn read_or_create(path: &Path, last: &mut Vec<u8>) -> io::Result<Vec<u8>> {
    if last.is_empty() {
        *last = format!("{:016x}\n", getrandom::u64().map_err(io::Error::other)?).into_bytes();
    }
    match NewFile::write_if_missing(path, last) {
        // Another user may run the next archiver.
        Ok(()) => _ = std::fs::set_permissions(path, Permissions::from_mode(0o644)),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(error),
    }
    *last = std::fs::read(path)?;
    Ok(last.clone())
}
