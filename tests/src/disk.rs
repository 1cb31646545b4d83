//! A small disk for one node, which a test can fill without affecting other programs.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::process;
use crate::wait::{WAIT_MAX, wait_until};

/// A file system in memory, visible only in its own mount namespace. It is freed once this value is
/// dropped and all programs in that namespace have exited.
pub struct SmallDisk {
    /// A sleeping process that keeps the namespace and the disk alive while no node runs.
    holder: Child,
    mounted_at: PathBuf,
}

impl SmallDisk {
    /// Mounts a disk of this size at `path`, and copies the existing files to it.
    ///
    /// # Panics
    ///
    /// Panics if mounting or copying fails, for example without root.
    pub fn mount(path: &Path, bytes: usize) -> SmallDisk {
        let mut command = Command::new("unshare");
        let script = "mount -t tmpfs -o size=$1 kvraft-test \"$0\" && exec sleep infinity";
        command.args(["--mount", "sh", "-c", script]).arg(path).arg(bytes.to_string());
        let holder = process::spawn({
            command.stdin(Stdio::null()).stdout(Stdio::null());
            command
        })
        .expect("unshare starts");
        let disk = SmallDisk { holder, mounted_at: path.to_owned() };
        let mounts = format!("/proc/{}/mountinfo", disk.holder.id());
        wait_until("the disk is mounted", WAIT_MAX, || {
            std::fs::read_to_string(&mounts)
                .is_ok_and(|mounts| mounts.lines().any(|line| line.contains("kvraft-test")))
        });
        let copied = Command::new("cp")
            .arg("-a")
            .arg(path.join("."))
            .arg(disk.path(""))
            .status()
            .expect("cp runs");
        assert!(copied.success(), "cannot copy {} to the small disk", path.display());
        disk
    }

    /// Returns the `nsenter` words to put before a command, so that it runs in the mount namespace
    /// where this disk is visible.
    pub fn wrapper(&self) -> Vec<String> {
        ["nsenter", "--target", &self.holder.id().to_string(), "--mount", "--"]
            .map(String::from)
            .into()
    }

    /// Returns the path of a file on this disk, for programs outside the namespace.
    ///
    /// # Panics
    ///
    /// Panics if the disk was mounted at a relative path.
    pub fn path(&self, name: &str) -> PathBuf {
        let inside = self.mounted_at.strip_prefix("/").expect("an absolute path");
        Path::new(&format!("/proc/{}/root", self.holder.id())).join(inside).join(name)
    }

    /// Fills the disk with a file, except for this many bytes.
    ///
    /// # Panics
    ///
    /// Panics if the file cannot be written for another reason than a full disk.
    pub fn fill_except(&self, bytes: u64) {
        let stat = nix::sys::statvfs::statvfs(&self.path("")).expect("a file system");
        let free = stat.blocks_available() * stat.fragment_size();
        let len = usize::try_from(free.saturating_sub(bytes)).expect("a small disk");
        match std::fs::write(self.path("somebody else's"), vec![7; len]) {
            // the node has taken some of it meanwhile
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {}
            written => written.expect("a file"),
        }
    }

    /// Frees the disk space that [`SmallDisk::fill_except`] has taken.
    ///
    /// # Panics
    ///
    /// Panics if the disk was not filled.
    pub fn free(&self) {
        std::fs::remove_file(self.path("somebody else's")).expect("it was filled");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}
