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
                read_or_create(&path).map_err(|error| {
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

fn read_or_create(path: &Path) -> io::Result<Vec<u8>> {
    let random = getrandom::u64().map_err(io::Error::other)?;
    match NewFile::write_if_missing(path, format!("{random:016x}\n").as_bytes()) {
        // Another user may run the next archiver.
        Ok(()) => _ = std::fs::set_permissions(path, Permissions::from_mode(0o644)),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(error),
    }
    std::fs::read(path)
}
