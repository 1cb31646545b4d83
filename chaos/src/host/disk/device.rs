//! A node's block device with its file system, as chaos sets it up and cuts its power.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};

use nix::mount::{MsFlags, mount};

use super::image::{FileSystem, Image};
use super::mount::{LOOP_CONTROL, LoopDevice, detach, open};
use super::server::Order;
use super::timing::TimingArgs;
use crate::host::programs;
use crate::journal::MARK;

const FUSE: &str = "/dev/fuse";
/// The bit of the capability to mount, `CAP_SYS_ADMIN`.
const MAY_MOUNT: u64 = 1 << 21;

/// Fails if this process cannot give nodes block devices with this file system, and says why.
pub(crate) fn check_support(file_system: FileSystem) -> Result<(), String> {
    let status = procfs::process::Process::myself().and_then(|process| process.status());
    // The root of a user namespace has the capability, too, but may not mount block devices.
    let has_all_users = std::fs::read_to_string("/proc/self/uid_map")
        .is_ok_and(|map| map.trim_end().ends_with(" 4294967295"));
    if !(has_all_users && status.is_ok_and(|status| status.capeff & MAY_MOUNT != 0)) {
        return Err("block devices need root".to_owned());
    }
    for device in [FUSE, LOOP_CONTROL] {
        open(device.as_ref()).map_err(|error| format!("block devices need {device}: {error}"))?;
    }
    // A container may have a copy of /dev, in which new devices do not appear.
    let mounts = procfs::mounts().unwrap_or_default();
    if mounts.iter().rfind(|it| it.fs_file == "/dev").is_none_or(|it| it.fs_vfstype != "devtmpfs") {
        return Err("block devices need the machine's own /dev".to_owned());
    }
    let mkfs = file_system.mkfs();
    programs::tool(&mkfs).map(drop).ok_or_else(|| format!("block devices need {mkfs}"))
}

/// The server of a device that does not exist yet. The server ends when this is dropped.
#[derive(Debug)]
pub(crate) struct PlannedDevice {
    image: Image,
    server: Server,
    connection: File,
}

impl PlannedDevice {
    /// Starts the server. This must happen before chaos enters its mount namespace, which the
    /// server must not share. `mark` identifies the processes of the run.
    pub(crate) fn new(image: Image, timing: &TimingArgs, mark: &str) -> io::Result<PlannedDevice> {
        let connection = open(FUSE.as_ref())?;
        let (control, servers_end) = UnixStream::pair()?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0("chaos").args(["internal", "serve-disk"]).args(timing.as_words());
        command.arg(image.file()).env(MARK, mark);
        // In a group of its own, it outlives a Ctrl-C, after which chaos still needs it.
        command.stdin(connection.try_clone()?).stdout(OwnedFd::from(servers_end)).process_group(0);
        let server = Server { process: command.spawn()?, control: BufReader::new(control) };
        Ok(PlannedDevice { image, server, connection })
    }

    pub(crate) fn image(&self) -> &Image {
        &self.image
    }

    /// Creates the device with the node's data, and mounts it. `count` is the number of devices
    /// that share the free space. It needs a mount namespace.
    pub(crate) fn create(self, count: usize) -> io::Result<Device> {
        let PlannedDevice { image, mut server, connection } = self;
        image.create(count)?;
        // The FUSE file covers the image for a moment, and then only the loop device holds it.
        let file = image.file();
        let descriptor = connection.as_raw_fd();
        let options = format!("fd={descriptor},rootmode=100000,user_id=0,group_id=0,allow_other");
        mount(Some("chaos"), &file, Some("fuse"), MsFlags::empty(), Some(options.as_str()))?;
        // If the server ends, requests must fail instead of waiting for this descriptor's owner.
        drop(connection);
        let backing = server.order(Order::Serve).and_then(|_| open(&file));
        detach(&file)?;
        let device = LoopDevice::attach(&backing?, true)?;
        image.mount(&device)?;
        Ok(Device { image, device, server, has_power: true })
    }
}

/// A block device that chaos serves, with the mounted file system of one node.
#[derive(Debug)]
pub(crate) struct Device {
    image: Image,
    device: LoopDevice,
    server: Server,
    has_power: bool,
}

impl Device {
    pub(crate) fn image(&self) -> &Image {
        &self.image
    }

    /// Cuts the power: from now on, nothing becomes durable. The node must have been killed.
    pub(crate) fn cut_power(&mut self) -> io::Result<()> {
        self.has_power = false;
        self.server.order(Order::CutPower).map(drop)
    }

    /// Mounts what a power cut has left, if there was one. The kernel forgets its cached pages, as
    /// in a reboot. Returns the number of bytes that were lost in the disk's own cache.
    pub(crate) fn restore_power(&mut self, seed: u64) -> io::Result<u64> {
        if self.has_power {
            return Ok(0);
        }
        self.image.unmount(&self.device)?;
        let lost = self.server.order(Order::RestorePower { seed })?;
        self.image.mount(&self.device)?;
        self.has_power = true;
        Ok(lost)
    }

    /// Removes the device. The node's data stays in the image, which is returned.
    pub(crate) fn remove(self) -> io::Result<Image> {
        let Device { image, device, mut server, .. } = self;
        image.unmount(&device)?;
        drop(device);
        // The server would end by itself, but only after a program such as udev has closed the
        // device, too.
        server.process.kill()?;
        server.process.wait()?;
        Ok(image)
    }
}

/// The process that serves a device.
#[derive(Debug)]
struct Server {
    process: Child,
    control: BufReader<UnixStream>,
}

impl Server {
    fn order(&mut self, order: Order) -> io::Result<u64> {
        writeln!(self.control.get_ref(), "{}", serde_json::to_string(&order)?)?;
        let mut reply = String::new();
        self.control.read_line(&mut reply)?;
        reply.trim().parse().map_err(|_| io::Error::other("the disk's server has failed"))
    }
}
