//! Loop devices, and the file systems on them. Mounts are made in the mount namespace of chaos, and
//! a device is removed when it is neither open nor mounted. So both end with our processes.

use std::fs::{File, OpenOptions};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{io, thread};

use linux_raw_sys::loop_device::{
    LO_FLAGS_AUTOCLEAR, LO_FLAGS_DIRECT_IO, LOOP_CONFIGURE, LOOP_CTL_GET_FREE, loop_config,
};
use nix::errno::Errno;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use super::cache::SECTOR_LEN;
use super::image::FileSystem;

/// The device that hands out loop devices.
pub(super) const LOOP_CONTROL: &str = "/dev/loop-control";
/// How long the last user of a file system may take to release it.
const RELEASE_WAIT: Duration = Duration::from_secs(30);

/// A block device that is backed by a file.
#[derive(Debug)]
pub(super) struct LoopDevice {
    path: PathBuf,
    file: File,
}

impl LoopDevice {
    /// Creates a device for `backing`. With `is_direct`, it passes on several requests at once and
    /// bypasses the page cache.
    #[expect(unsafe_code, reason = "only this ioctl creates a device that removes itself")]
    pub(super) fn attach(backing: &File, is_direct: bool) -> io::Result<LoopDevice> {
        let control = open(LOOP_CONTROL.as_ref())?;
        // SAFETY: the structure has only integers, for which zero is valid.
        let mut config: loop_config = unsafe { std::mem::zeroed() };
        config.fd = backing.as_raw_fd().cast_unsigned();
        config.block_size = u32::try_from(SECTOR_LEN).expect("it is small");
        config.info.lo_flags =
            LO_FLAGS_AUTOCLEAR as u32 | if is_direct { LO_FLAGS_DIRECT_IO as u32 } else { 0 };
        loop {
            // SAFETY: this request has no argument.
            let free = unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE as _) };
            let path = PathBuf::from(format!("/dev/loop{}", Errno::result(free)?));
            // The kernel refuses to open a device that it is still removing.
            let file = match open(&path) {
                Err(error) if error.raw_os_error() == Some(libc::ENXIO) => continue,
                opened => opened?,
            };
            // SAFETY: this request reads one `loop_config`.
            let configured =
                unsafe { libc::ioctl(file.as_raw_fd(), LOOP_CONFIGURE as _, &raw const config) };
            match Errno::result(configured) {
                Err(Errno::EBUSY) => {} // another process has taken the device
                result => return Ok(result.map(|_| LoopDevice { path, file })?),
            }
        }
    }

    /// Mounts the device's file system at the directory `dir`, which is created if necessary.
    pub(super) fn mount(&self, file_system: FileSystem, dir: &Path) -> io::Result<()> {
        std::fs::create_dir_all(dir)?;
        // A power cut changes the device's content behind the kernel's back.
        posix_fadvise(&self.file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
        Ok(mount(Some(&self.path), dir, Some(file_system.name()), MsFlags::empty(), None::<&str>)?)
    }

    /// Unmounts the device from `dir`, if it is mounted, and waits until the kernel has written out
    /// its file system.
    pub(super) fn unmount(&self, dir: &Path) -> io::Result<()> {
        detach(dir)?;
        let deadline = Instant::now() + RELEASE_WAIT;
        // An exclusive open fails as long as a file system uses the device.
        while let Err(error) =
            OpenOptions::new().read(true).custom_flags(libc::O_EXCL).open(&self.path)
        {
            if Instant::now() > deadline {
                let why = format!("a process still uses {}: {error}", dir.display());
                return Err(io::Error::other(why));
            }
            // sleeps because nothing tells when a file system is released
            thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }
}

/// Makes the directory `from` appear at `to` as well.
pub(super) fn bind(from: &Path, to: &Path) -> io::Result<()> {
    Ok(mount(Some(from), to, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
}

/// Removes the mount at `path`, if there is one. Open files keep their file system.
pub(super) fn detach(path: &Path) -> io::Result<()> {
    match umount2(path, MntFlags::MNT_DETACH) {
        Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

/// Opens a file or a device for reading and writing.
pub(super) fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).open(path)
}
