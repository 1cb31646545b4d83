//! A file that has no name while it is written, so that the kernel deletes it however the process
//! ends, even by SIGKILL.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Seek as _, Write};
use std::os::fd::AsRawFd as _;
use std::time::SystemTime;

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags, OFlag, openat};
use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use nix::sys::stat::Mode;
use nix::unistd::{UnlinkatFlags, linkat, unlinkat};

/// How many bytes are written to a file between syncs. A larger backlog would delay the syncs of a
/// node on the same disk.
const UNSYNCED_LEN_MAX: usize = 4 << 20;

/// The ending of the temporary names that this module chooses.
pub const UNFINISHED: &str = ".unfinished";

/// A new file that no directory lists yet. Dropping it deletes it.
pub struct UnnamedFile {
    file: File,
    dir: File,
    mode: Mode,
    unsynced_len: usize,
}

impl UnnamedFile {
    /// Creates a file for the directory `dir`, with the permissions `mode`, less the umask.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be written.
    pub fn create_in(dir: &File, mode: u32) -> io::Result<UnnamedFile> {
        let mode = Mode::from_bits_truncate(mode);
        let flags = OFlag::O_TMPFILE | OFlag::O_RDWR | OFlag::O_CLOEXEC;
        let file = match openat(dir, ".", flags, mode) {
            Ok(file) => file.into(),
            Err(_) => create_and_unlink(dir, mode)?, // as on NFS, which lacks `O_TMPFILE`
        };
        Ok(UnnamedFile { file, dir: dir.try_clone()?, mode, unsynced_len: 0 })
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    /// Gives the file the name `name` in one step, which not every file system allows.
    pub(crate) fn link(&self, name: &OsStr) -> nix::Result<()> {
        let own = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        linkat(AT_FDCWD, own.as_str(), &self.dir, name, AtFlags::AT_SYMLINK_FOLLOW)
    }

    /// Gives the file the name `name` in its directory, and returns it. Where the file system
    /// cannot do that, the content is copied to a new file and synced, and signals wait for that.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if the name exists.
    pub fn name(mut self, name: &OsStr) -> io::Result<File> {
        if self.link(name).is_ok() {
            return Ok(self.file);
        }
        let _postponed = PostponedSignals::new();
        let file = create(&self.dir, name, self.mode)?;
        let mut content = std::mem::replace(&mut self.file, file);
        let copied = content.rewind().and_then(|()| io::copy(&mut content, &mut self));
        if let Err(error) = copied.and_then(|_| self.sync()) {
            let _ = unlinkat(&self.dir, name, UnlinkatFlags::NoRemoveDir);
            return Err(error);
        }
        Ok(self.file)
    }

    /// Syncs the file, and gives it a new name that begins with `prefix` and ends with `suffix`.
    /// Returns that name and the file.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn name_uniquely(self, prefix: &str, suffix: &str) -> io::Result<(OsString, File)> {
        self.sync()?;
        let name = unique_name(prefix.as_ref(), suffix);
        let file = self.name(&name)?;
        Ok((name, file))
    }
}

impl Write for UnnamedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written_len = self.file.write(bytes)?;
        self.unsynced_len += written_len;
        if self.unsynced_len >= UNSYNCED_LEN_MAX {
            self.file.sync_data()?;
            self.unsynced_len = 0;
        }
        Ok(written_len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn create(dir: &File, name: &OsStr, mode: Mode) -> Result<File, Errno> {
    let flags = OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_RDWR | OFlag::O_CLOEXEC;
    openat(dir, name, flags, mode).map(File::from)
}

fn create_and_unlink(dir: &File, mode: Mode) -> Result<File, Errno> {
    let _postponed = PostponedSignals::new();
    let name = unique_name("kvraft.".as_ref(), UNFINISHED);
    let file = create(dir, &name, mode)?;
    unlinkat(dir, name.as_os_str(), UnlinkatFlags::NoRemoveDir)?;
    Ok(file)
}

/// Returns `prefix`, eight letters and digits that differ in each call, and `suffix`.
pub(crate) fn unique_name(prefix: &OsStr, suffix: &str) -> OsString {
    let mut name = prefix.to_owned();
    name.push(format!("{:08x}{suffix}", RandomState::new().hash_one(SystemTime::now()) >> 32));
    name
}

/// A guard that blocks the signals which end a process in this thread, until it is dropped.
pub struct PostponedSignals {
    earlier_mask: Option<SigSet>,
}

impl PostponedSignals {
    pub(crate) fn new() -> PostponedSignals {
        let signals = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGQUIT];
        let earlier_mask = SigSet::from_iter(signals).thread_swap_mask(SigmaskHow::SIG_BLOCK).ok();
        PostponedSignals { earlier_mask }
    }

    /// Blocks these signals in this thread for good. A helper thread does that, because a signal
    /// that another thread has postponed would otherwise end the process through the helper.
    pub fn leave_to_other_threads() {
        std::mem::forget(PostponedSignals::new());
    }
}

impl Drop for PostponedSignals {
    fn drop(&mut self) {
        if let Some(mask) = &self.earlier_mask {
            let _ = mask.thread_set_mask(); // cannot fail, since it was the mask before
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn without_o_tmpfile_a_file_is_unlisted_while_it_is_written_and_then_copied_to_its_name() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = File::open(&temporary).unwrap();
        let mode = Mode::from_bits_truncate(0o600);
        let file = create_and_unlink(&dir, mode).unwrap();
        let mut unnamed = UnnamedFile { file, dir, mode, unsynced_len: 0 };
        unnamed.write_all(b"secret").unwrap();
        assert_eq!(temporary.path().read_dir().unwrap().count(), 0);
        assert!(unnamed.link("all".as_ref()).is_err());
        let named = unnamed.name("all".as_ref()).unwrap();
        assert_eq!(named.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(std::fs::read(temporary.path().join("all")).unwrap(), b"secret");
    }
}
