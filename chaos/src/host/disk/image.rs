//! The file that holds a node's file system while a cluster runs.
//!
//! Between runs, the data of node `n1` is in the plain directory `n1`. During a run it is in the
//! file `n1.image`, which is mounted at `n1.disk`, and `n1` leads into that mount.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::mount::{self, LoopDevice};
use crate::host::programs;

/// The smallest and the largest size of an image. The file is sparse.
const LEN_RANGE: [u64; 2] = [512 << 20, 32 << 30];

/// The type of the file system on a node's block device.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum FileSystem {
    #[default]
    Ext4,
    Xfs,
}

impl FileSystem {
    pub(crate) fn name(self) -> &'static str {
        match self {
            FileSystem::Ext4 => "ext4",
            FileSystem::Xfs => "xfs",
        }
    }

    /// Returns the name of the program that creates such a file system.
    pub(super) fn mkfs(self) -> String {
        format!("mkfs.{}", self.name())
    }

    fn mkfs_options(self) -> &'static [&'static str] {
        match self {
            // A new file has only zeros already.
            FileSystem::Ext4 => &["-q", "-Elazy_journal_init"],
            FileSystem::Xfs => &["-q"],
        }
    }
}

/// The image of one node's disk.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Image {
    /// The directory that has the node's data between runs.
    pub(crate) home: PathBuf,
    pub(crate) file_system: FileSystem,
    pub(crate) entrance: Entrance,
}

/// How a node's usual directory leads into its image.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Entrance {
    /// It is a symbolic link, which also works outside our mount namespace. The node uses the
    /// link's target, which faults can move and replace.
    Link,
    /// It is a bind mount, which the node uses. The commands of another system may rely on what is
    /// beside that directory.
    Mount,
}

impl Image {
    pub(super) fn file(&self) -> PathBuf {
        self.home.with_extension("image")
    }

    fn mount_point(&self) -> PathBuf {
        self.home.with_extension("disk")
    }

    /// Returns the directory that the node is given while the image is mounted.
    pub(crate) fn data_dir(&self) -> PathBuf {
        if self.entrance == Entrance::Link { self.inner_dir() } else { self.home.clone() }
    }

    fn inner_dir(&self) -> PathBuf {
        self.mount_point().join(self.home.file_name().unwrap_or_default())
    }

    /// Syncs the whole file system, which must be mounted.
    pub(crate) fn sync(&self) -> io::Result<()> {
        Ok(nix::unistd::syncfs(File::open(self.mount_point())?)?)
    }

    /// Mounts `device`, which serves this image, for the node.
    pub(super) fn mount(&self, device: &LoopDevice) -> io::Result<()> {
        device.mount(self.file_system, &self.mount_point())?;
        if self.entrance == Entrance::Mount {
            fs::create_dir_all(self.inner_dir())?;
            mount::bind(&self.inner_dir(), &self.home)?;
        }
        Ok(())
    }

    /// Undoes `mount`, as far as it was done.
    pub(super) fn unmount(&self, device: &LoopDevice) -> io::Result<()> {
        if self.entrance == Entrance::Mount {
            mount::detach(&self.home)?;
        }
        device.unmount(&self.mount_point())
    }

    /// Creates the image, and moves the node's data into it. The image gets an equal share of the
    /// free space with `count - 1` others. It needs a mount namespace.
    pub(super) fn create(&self, count: usize) -> io::Result<()> {
        // The image gets its name only when it is complete.
        let draft = self.draft();
        let file = File::create(&draft)?;
        let space = nix::sys::statvfs::fstatvfs(&file)?;
        let share = space.blocks_available() * space.fragment_size() / count as u64;
        file.set_len(share.clamp(LEN_RANGE[0], LEN_RANGE[1]) >> 20 << 20)?;
        let options = self.file_system.mkfs_options().iter().map(Path::new);
        programs::run(&self.file_system.mkfs(), options.chain([draft.as_path()]), "")?;
        if self.home.exists() {
            let device = self.mount_directly(&draft)?;
            copy(&self.home.join("."), &self.inner_dir())?;
            device.unmount(&self.mount_point())?;
            file.sync_all()?;
        }
        fs::rename(draft, self.file())?;
        remove(&self.home)?;
        if self.entrance == Entrance::Mount {
            return fs::create_dir(&self.home);
        }
        // Through /proc, processes outside our mount namespace reach the mount, too.
        let link = format!("/proc/{}/root{}", std::process::id(), self.inner_dir().display());
        std::os::unix::fs::symlink(link, &self.home)
    }

    /// Mounts the image without a server, if it exists, and keeps it mounted until it is unpacked.
    /// It needs a mount namespace.
    pub(crate) fn open(&self) -> io::Result<OpenImage<'_>> {
        let file = self.file();
        let device = file.exists().then(|| self.mount_directly(&file)).transpose()?;
        Ok(OpenImage { image: self, device })
    }

    /// Returns whether the node's directory exists only because a mount needs it.
    pub(crate) fn is_blank(&self) -> bool {
        let is_empty = || fs::read_dir(&self.home).is_ok_and(|mut all| all.next().is_none());
        self.entrance == Entrance::Mount && is_empty()
    }

    fn draft(&self) -> PathBuf {
        self.home.with_extension("image.new")
    }

    fn mount_directly(&self, file: &Path) -> io::Result<LoopDevice> {
        let device = LoopDevice::attach(&mount::open(file)?, false)?;
        device.mount(self.file_system, &self.mount_point())?;
        Ok(device)
    }
}

/// An image that is mounted so that its data can be moved out.
pub(crate) struct OpenImage<'i> {
    image: &'i Image,
    /// The image's device, or `None` if the image was never completed or is unpacked already.
    device: Option<LoopDevice>,
}

impl OpenImage<'_> {
    /// Copies everything on the image into the cluster's directory, and removes the image. After a
    /// failure, it can be repeated.
    pub(crate) fn unpack(self) -> io::Result<()> {
        let OpenImage { image, device } = self;
        let mount_point = image.mount_point();
        if let Some(device) = device {
            remove(&image.home)?;
            for entry in fs::read_dir(&mount_point)? {
                let name = entry?.file_name();
                if name != "lost+found" {
                    let target = image.home.with_file_name(&name);
                    remove(&target)?;
                    copy(&mount_point.join(&name), &target)?;
                }
            }
            device.unmount(&mount_point)?;
            if image.is_blank() {
                remove(&image.home)?;
            }
        }
        [image.file(), image.draft()].iter().try_for_each(|file| remove(file))?;
        if mount_point.exists() { fs::remove_dir(mount_point) } else { Ok(()) }
    }
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    programs::run("cp", ["-aT".as_ref(), from, to], "").map(drop)
}

/// Removes a file, a link or a directory with its content, if it exists.
fn remove(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
