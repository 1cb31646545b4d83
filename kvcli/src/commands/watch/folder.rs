//! File operations within the directory of `watch --into`. No symbolic link in it is followed, so
//! nothing outside it is read or written.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, fchown};
use std::path::Path;

use cli::UnnamedFile;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat, renameat};
use nix::sys::stat::{FileStat, Mode, SFlag, fstatat, mkdirat};
use nix::unistd::{UnlinkatFlags, fsync, unlinkat};

/// The name that a complete file has while it is synced, before it is renamed into place.
pub(super) const TEMPORARY: &[u8] = b".kvcli-watch.new";

/// The errors which mean that a path cannot be used for a file. Either a file and a folder would
/// have the same name, or the file system does not accept the name.
const NAME_REFUSED: [Errno; 8] = [
    Errno::EISDIR,
    Errno::ENOTEMPTY,
    Errno::EEXIST,
    Errno::ENOTDIR,
    Errno::ELOOP,
    Errno::ENAMETOOLONG,
    Errno::EINVAL,
    Errno::EILSEQ,
];

/// The open and locked directory of `watch --into`. All paths are relative to the directory, and
/// have no part that is empty, `.` or `..`.
pub(super) struct Folder {
    root: File,
    /// The folders whose entries have changed since the last `sync`.
    changed: BTreeSet<Vec<u8>>,
}

/// What to do when a folder on a path does not exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfMissing {
    Fail,
    Create,
}

impl Folder {
    /// Opens and locks the directory, and creates it if necessary. An error of the kind
    /// `WouldBlock` means that another process has locked it.
    pub(super) fn open(path: &Path) -> io::Result<Folder> {
        std::fs::create_dir_all(path)?;
        let root = File::open(path)?;
        root.try_lock()?;
        Ok(Folder { root, changed: BTreeSet::new() })
    }

    /// Returns the content of the file at `path`, or `None` if there is no regular file.
    pub(super) fn read(&self, path: &[u8]) -> io::Result<Option<Vec<u8>>> {
        // Opening a pipe would wait for its writer.
        let flags = OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let opened = self
            .parent(path, IfMissing::Fail)
            .and_then(|(parent, name)| openat(&parent, name, flags, Mode::empty()));
        let mut file = match opened {
            Ok(file) => File::from(file),
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP | Errno::ENXIO) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        if !file.metadata()?.is_file() {
            return Ok(None);
        }
        let mut content = Vec::new();
        file.read_to_end(&mut content)?;
        Ok(Some(content))
    }

    /// Returns whether a file, folder or link exists at `path`.
    pub(super) fn holds(&self, path: &[u8]) -> io::Result<bool> {
        match self
            .parent(path, IfMissing::Fail)
            .and_then(|(parent, name)| fstatat(&parent, name, AtFlags::AT_SYMLINK_NOFOLLOW))
        {
            Ok(_) => Ok(true),
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Creates or replaces a file, and the folders above it. A reader sees the old content or the
    /// new one. Returns false if the name cannot be used.
    pub(super) fn write(&mut self, path: &[u8], content: &[u8]) -> io::Result<bool> {
        let (parent, name) = match self.parent(path, IfMissing::Create) {
            Err(error) if NAME_REFUSED.contains(&error) => return Ok(false),
            parent => parent?,
        };
        self.remove_temporary()?;
        let is_file = |stat: &FileStat| {
            SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT == SFlag::S_IFREG
        };
        let old = fstatat(&parent, name, AtFlags::AT_SYMLINK_NOFOLLOW).ok().filter(is_file);
        let mode = if old.is_some() { 0o600 } else { 0o666 };
        let mut unnamed = UnnamedFile::create_in(&self.root, mode)?;
        unnamed.write_all(content)?;
        let file = unnamed.name(OsStr::from_bytes(TEMPORARY))?;
        let written =
            old.map_or(Ok(()), |old| copy_access(&old, &file)).and_then(|()| file.sync_all());
        let renamed = written.and_then(|()| Ok(renameat(&self.root, TEMPORARY, &parent, name)?));
        if let Err(error) = renamed {
            self.remove_temporary()?;
            let is_refused = error
                .raw_os_error()
                .is_some_and(|number| NAME_REFUSED.contains(&Errno::from_raw(number)));
            return if is_refused { Ok(false) } else { Err(error) };
        }
        self.changed.insert(parent_of(path).to_vec());
        Ok(true)
    }

    /// Removes a file, and the folders above it that are empty then. Returns those folders. A
    /// directory of that name stays.
    pub(super) fn remove(&mut self, path: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        let mut path = path;
        let mut removed = Vec::new();
        let mut unlink = UnlinkatFlags::NoRemoveDir;
        while !path.is_empty() {
            match self
                .parent(path, IfMissing::Fail)
                .and_then(|(parent, name)| unlinkat(&parent, name, unlink))
            {
                Ok(()) | Err(Errno::ENOENT) => removed.push(path.to_vec()),
                Err(
                    Errno::ENOTEMPTY
                    | Errno::EEXIST
                    | Errno::EISDIR
                    | Errno::ENOTDIR
                    | Errno::ELOOP,
                ) => break,
                Err(error) => return Err(error.into()),
            }
            path = parent_of(path);
            unlink = UnlinkatFlags::RemoveDir;
            self.changed.insert(path.to_vec());
        }
        Ok(removed.split_off(removed.len().min(1))) // without the file
    }

    /// Syncs all folders whose entries have changed.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        for path in std::mem::take(&mut self.changed) {
            match self.folder(&path, IfMissing::Fail) {
                Ok(folder) => folder.sync_all()?,
                Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => {} // it has gone meanwhile
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Removes the unfinished file of a process that was killed.
    pub(super) fn remove_temporary(&self) -> io::Result<()> {
        match unlinkat(&self.root, TEMPORARY, UnlinkatFlags::NoRemoveDir) {
            Ok(()) | Err(Errno::ENOENT) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Opens the parent folder of `path`, and returns it with the last component of the path.
    fn parent<'a>(&self, path: &'a [u8], if_missing: IfMissing) -> Result<(File, &'a [u8]), Errno> {
        let parent = parent_of(path);
        let name = if parent.is_empty() { path } else { &path[parent.len() + 1..] };
        Ok((self.folder(parent, if_missing)?, name))
    }

    /// Opens a folder one path component at a time, because the kernel would follow symbolic links
    /// within a path.
    fn folder(&self, path: &[u8], if_missing: IfMissing) -> Result<File, Errno> {
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let mut folder = File::from(openat(&self.root, ".", flags, Mode::empty())?);
        for part in path.split(|byte| *byte == b'/').filter(|part| !part.is_empty()) {
            let mut opened = openat(&folder, part, flags, Mode::empty());
            if if_missing == IfMissing::Create && matches!(opened, Err(Errno::ENOENT)) {
                mkdirat(&folder, part, Mode::from_bits_truncate(0o777))?;
                fsync(&folder)?;
                opened = openat(&folder, part, flags, Mode::empty());
            }
            folder = opened?.into();
        }
        Ok(folder)
    }
}

/// Gives a new file the mode of the old one, and its owner and group if this process may.
fn copy_access(old: &FileStat, file: &File) -> io::Result<()> {
    // If the group cannot be kept, the new group gets no permissions.
    let kept = if fchown(file, None, Some(old.st_gid)).is_ok() { 0o777 } else { 0o707 };
    file.set_permissions(Permissions::from_mode(old.st_mode & kept))?;
    let _ = fchown(file, Some(old.st_uid), None); // only root may
    Ok(())
}

/// Returns the path without its last part; empty for a file in the directory itself.
fn parent_of(path: &[u8]) -> &[u8] {
    path.iter().rposition(|byte| *byte == b'/').map_or(b"", |slash| &path[..slash])
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn parent_folders_are_created_with_a_file_and_removed_when_empty() {
        let dir = tempfile::tempdir().unwrap();
        let mut folder = Folder::open(&dir.path().join("new/dir")).unwrap();
        folder.write(b"a/b/c", b"1").unwrap();
        folder.write(b"a/d", b"2").unwrap();
        folder.write(b"a/d", b"3").unwrap();
        assert_eq!(
            (folder.read(b"a/b/c").unwrap(), folder.read(b"a/d").unwrap()),
            (Some(b"1".to_vec()), Some(b"3".to_vec()))
        );
        assert_eq!((folder.read(b"a/b").unwrap(), folder.read(b"x/y").unwrap()), (None, None));
        assert!(
            !folder.write(b"a/b", b"").unwrap() && !folder.write(b"a/d/x", b"").unwrap(),
            "a folder and a file cannot have the same name"
        );
        assert!(
            folder.holds(b"a/b").unwrap()
                && !folder.holds(b"a/x").unwrap()
                && !folder.holds(b"a/d/x").unwrap()
        );
        assert_eq!(folder.remove(b"a/b/c").unwrap(), [b"a/b".to_vec()]);
        assert_eq!(folder.remove(b"a/d").unwrap(), [b"a".to_vec()]);
        assert_eq!(folder.remove(b"a/d").unwrap(), [b"a".to_vec()], "it has gone already");
        folder.sync().unwrap();
        assert_eq!(fs::read_dir(dir.path().join("new/dir")).unwrap().count(), 0);
    }

    #[test]
    fn a_replaced_file_keeps_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let mut folder = Folder::open(dir.path()).unwrap();
        let file = dir.path().join("a");
        folder.write(b"a", b"1").unwrap();
        for mode in [0o600, 0o775, 0o440] {
            fs::set_permissions(&file, Permissions::from_mode(mode)).unwrap();
            folder.write(b"a", b"2").unwrap();
            assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, mode);
        }
    }

    #[test]
    fn symbolic_links_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let outside = tempfile::tempdir().unwrap();
        fs::write(outside.path().join("file"), "outside").unwrap();
        let mut folder = Folder::open(dir.path()).unwrap();
        symlink(outside.path(), dir.path().join("folder")).unwrap();
        for name in ["link", ".kvcli-watch.new"] {
            symlink(outside.path().join("file"), dir.path().join(name)).unwrap();
        }
        assert!(
            !folder.write(b"folder/file", b"inside").unwrap()
                && !folder.write(b"folder/new/file", b"inside").unwrap()
        );
        assert_eq!(folder.read(b"folder/file").unwrap(), None);
        folder.remove(b"folder/file").unwrap();
        assert_eq!(folder.read(b"link").unwrap(), None);
        folder.write(b"link", b"inside").unwrap();
        assert_eq!(folder.read(b"link").unwrap(), Some(b"inside".to_vec()));
        assert_eq!(fs::read(outside.path().join("file")).unwrap(), b"outside");
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_locked_directory_cannot_be_opened_again() {
        let dir = tempfile::tempdir().unwrap();
        let _first = Folder::open(dir.path()).unwrap();
        assert_eq!(
            Folder::open(dir.path()).err().map(|error| error.kind()),
            Some(io::ErrorKind::WouldBlock)
        );
    }
}
