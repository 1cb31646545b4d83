//! File operations within the directory of `watch --into` or `push`. No symbolic link in it is
//! followed, so nothing outside it is read or written.

use std::collections::BTreeSet;
use std::fs::{File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{PermissionsExt as _, fchown};
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat, renameat};
use nix::sys::stat::{FileStat, Mode, SFlag, fstatat, mkdirat};
use nix::unistd::{UnlinkatFlags, syncfs, unlinkat};

/// The start of the name that a file has until it is synced and renamed into place.
pub(super) const TEMPORARY: &[u8] = b".kvcli-watch.new";
/// The maximum number of files or folders that are synced one by one. For more, the whole file
/// system is synced once, which also waits for what other programs have written.
const SINGLE_SYNCS_MAX: usize = 8;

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

/// An open directory. All paths are relative to it, and have no part that is empty, `.` or `..`.
pub(crate) struct Folder {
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
        let folder = Folder::open_for_reading(path)?;
        folder.root.try_lock()?;
        Ok(folder)
    }

    /// Opens an existing directory, without a lock.
    pub(crate) fn open_for_reading(path: &Path) -> io::Result<Folder> {
        let root = nix::fcntl::open(path, OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
        Ok(Folder { root: root.into(), changed: BTreeSet::new() })
    }

    /// Returns the content of the file at `path`, or `None` if there is no regular file.
    pub(super) fn read(&self, path: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let Some(mut file) = self.file(path)? else { return Ok(None) };
        let mut content = Vec::new();
        file.read_to_end(&mut content)?;
        Ok(Some(content))
    }

    /// Opens the file at `path` for reading. Returns `None` if there is no regular file.
    pub(crate) fn file(&self, path: &[u8]) -> io::Result<Option<File>> {
        // Opening a pipe would wait for its writer.
        let flags = OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let opened = self
            .parent(path, IfMissing::Fail)
            .and_then(|(parent, name)| openat(&parent, name, flags, Mode::empty()));
        let file = match opened {
            Ok(file) => File::from(file),
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP | Errno::ENXIO) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        Ok(file.metadata()?.is_file().then_some(file))
    }

    /// Returns whether a file, folder or link exists at `path`.
    pub(super) fn holds(&self, path: &[u8]) -> io::Result<bool> {
        Ok(self.stat(path)?.is_some())
    }

    fn stat(&self, path: &[u8]) -> io::Result<Option<FileStat>> {
        match self
            .parent(path, IfMissing::Fail)
            .and_then(|(parent, name)| fstatat(&parent, name, AtFlags::AT_SYMLINK_NOFOLLOW))
        {
            Ok(stat) => Ok(Some(stat)),
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Creates or replaces files, given as paths and contents, and the folders above them. A reader
    /// sees the old content of a file or the new one, also after a crash, because all are synced
    /// before the first is renamed into place. Returns the paths that cannot be used.
    pub(super) fn write_all<'a>(
        &mut self,
        files: &[(&'a [u8], &[u8])],
    ) -> io::Result<Vec<&'a [u8]>> {
        let names: Vec<Vec<u8>> =
            (0..files.len()).map(|at| [TEMPORARY, at.to_string().as_bytes()].concat()).collect();
        let refused = self.write_through(files, &names);
        if !refused.as_ref().is_ok_and(Vec::is_empty) {
            names.iter().try_for_each(|name| self.remove_temporary(name))?;
        }
        refused
    }

    /// Writes each file under its temporary name, syncs all, and renames them.
    fn write_through<'a>(
        &mut self,
        files: &[(&'a [u8], &[u8])],
        temporaries: &[Vec<u8>],
    ) -> io::Result<Vec<&'a [u8]>> {
        let are_few = files.len() <= SINGLE_SYNCS_MAX;
        for ((path, content), temporary) in files.iter().zip(temporaries) {
            let file = self.prepare(temporary, path, content)?;
            if are_few {
                file.sync_all()?;
            }
        }
        if !are_few {
            syncfs(&self.root)?;
        }
        let mut refused = Vec::new();
        for ((path, _), temporary) in files.iter().zip(temporaries) {
            match self.rename(temporary, path) {
                Err(error) if NAME_REFUSED.contains(&error) => refused.push(*path),
                renamed => renamed?,
            }
        }
        Ok(refused)
    }

    /// Creates the file `temporary`, with the permissions of the file at `path` if there is one.
    fn prepare(&self, temporary: &[u8], path: &[u8], content: &[u8]) -> io::Result<File> {
        let is_file = |stat: &FileStat| {
            SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT == SFlag::S_IFREG
        };
        let old = self.stat(path)?.filter(is_file);
        let mode = Mode::from_bits_truncate(if old.is_some() { 0o600 } else { 0o666 });
        let flags = OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_WRONLY | OFlag::O_CLOEXEC;
        self.remove_temporary(temporary)?;
        let mut file = File::from(openat(&self.root, temporary, flags, mode)?);
        file.write_all(content)?;
        if let Some(old) = old {
            copy_access(&old, &file)?;
        }
        Ok(file)
    }

    /// Gives the file `temporary` the name `path`, and creates the folders above it.
    fn rename(&mut self, temporary: &[u8], path: &[u8]) -> Result<(), Errno> {
        let (parent, name) = match self.parent(path, IfMissing::Fail) {
            Err(Errno::ENOENT) => {
                let mut above = path;
                while !above.is_empty() {
                    above = parent_of(above);
                    self.changed.insert(above.to_vec());
                }
                self.parent(path, IfMissing::Create)?
            }
            parent => parent?,
        };
        renameat(&self.root, temporary, &parent, name)?;
        self.changed.insert(parent_of(path).to_vec());
        Ok(())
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
        let changed = std::mem::take(&mut self.changed);
        if changed.len() > SINGLE_SYNCS_MAX {
            return Ok(syncfs(&self.root)?);
        }
        for path in changed {
            match self.folder(&path, IfMissing::Fail) {
                Ok(folder) => folder.sync_all()?,
                Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => {} // it has gone meanwhile
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Removes an unfinished file, if it exists.
    pub(super) fn remove_temporary(&self, name: &[u8]) -> io::Result<()> {
        match unlinkat(&self.root, name, UnlinkatFlags::NoRemoveDir) {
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

    impl Folder {
        /// Writes one file, and returns whether its name could be used.
        fn write(&mut self, path: &[u8], content: &[u8]) -> io::Result<bool> {
            Ok(self.write_all(&[(path, content)])?.is_empty())
        }
    }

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
        for name in ["link", ".kvcli-watch.new0"] {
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
