//! The disks of a local cluster's nodes, for the faults `slow-disk` and `power-cut` and for
//! `--disk`.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{Local, Options};
use crate::exit::{Exit, Failure};
use crate::fault::effect::Effect;
use crate::host::disk::calls;
use crate::host::disk::device::{self, Device, PlannedDevice};
use crate::host::disk::image::{Entrance, FileSystem, Image};
use crate::host::disk::timing::{SyncDelay, TimingArgs};
use crate::journal::{Journal, Undo, pending_steps};

/// How long syncs are held before a power cut. A busy node begins one in this time, so the cut
/// finds writes that it can tear.
const HOLD_BEFORE_CUT: Duration = Duration::from_millis(20);

/// The way in which chaos controls the nodes' disks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DiskBackend {
    /// Not at all: the nodes use the machine's disk directly.
    Direct,
    /// Their system calls are delayed.
    Calls,
    /// Each has a block device with this file system.
    Devices(FileSystem),
}

impl DiskBackend {
    /// Returns the backend that supports the most faults on this host.
    pub(crate) fn best() -> DiskBackend {
        if device::check_support(FileSystem::default()).is_ok() {
            DiskBackend::Devices(FileSystem::default())
        } else {
            DiskBackend::without_devices()
        }
    }

    /// Returns the best backend on this host that leaves the data in plain directories.
    pub(crate) fn without_devices() -> DiskBackend {
        if calls::check_support().is_ok() { DiskBackend::Calls } else { DiskBackend::Direct }
    }

    /// Returns the backend with block devices, for the fault or option `user`.
    ///
    /// # Errors
    ///
    /// `Exit::Unsupported` if this host cannot provide them.
    pub(crate) fn devices(file_system: FileSystem, user: &str) -> Result<DiskBackend, Failure> {
        device::check_support(file_system)
            .map_err(|why| Exit::Unsupported.with_message(format!("{user}: {why}")))?;
        Ok(DiskBackend::Devices(file_system))
    }
}

/// A node's disk before chaos has entered its namespaces.
pub(super) struct PlannedDisk {
    disk: Disk,
    device: Option<PlannedDevice>,
}

impl PlannedDisk {
    /// Prepares the disk of the node `name`. `mark` identifies the processes of the run.
    pub(super) fn new(
        name: &str,
        entrance: Entrance,
        options: &Options,
        mark: &str,
    ) -> io::Result<PlannedDisk> {
        let home = options.dir.join(name);
        let delay_file = home.with_extension("delay");
        let timing = TimingArgs { speed: options.disk.clone(), delay: Some(delay_file.clone()) };
        let mut disk =
            Disk { data_dir: home.clone(), wrapper: Vec::new(), delay: None, device: None };
        if options.disk_backend != DiskBackend::Direct {
            disk.delay = Some((SyncDelay::create(&delay_file)?, delay_file));
        }
        let mut device = None;
        match options.disk_backend {
            DiskBackend::Direct => {}
            DiskBackend::Calls => disk.wrapper = calls::wrapper(&timing),
            DiskBackend::Devices(file_system) => {
                let image = Image { home, file_system, entrance };
                disk.data_dir = image.data_dir();
                device = Some(PlannedDevice::new(image, &timing, mark)?);
            }
        }
        Ok(PlannedDisk { disk, device })
    }

    /// Makes the disk ready for its node. `count` is the number of nodes.
    pub(super) fn create(self, count: usize, journal: &mut Journal) -> io::Result<Disk> {
        let PlannedDisk { mut disk, device } = self;
        if let Some(planned) = device {
            let step = journal.begin(Undo::Unpack(planned.image().clone()))?;
            disk.device = Some((planned.create(count)?, step));
        }
        Ok(disk)
    }
}

/// The disk of one node. Dropping it moves the node's data out of its block device, so the node
/// must have ended by then.
#[derive(Debug)]
pub(super) struct Disk {
    /// The node's data directory, in the mount namespace of chaos.
    pub(super) data_dir: PathBuf,
    /// The words to put before the node's command.
    pub(super) wrapper: Vec<String>,
    /// The delay of syncs, with its file.
    delay: Option<(SyncDelay, PathBuf)>,
    /// The block device, with the step of the undo journal that unpacks its image.
    device: Option<(Device, u64)>,
}

impl Disk {
    /// Returns whether the node has a data directory already.
    pub(super) fn has_data(&self) -> bool {
        self.data_dir.exists() && !self.device.as_ref().is_some_and(|(it, _)| it.image().is_blank())
    }

    /// Returns the delay of the disk's syncs.
    ///
    /// # Errors
    ///
    /// `Exit::Unsupported` if chaos does not control this disk.
    pub(super) fn delay(&self) -> Result<&SyncDelay, Failure> {
        let why = "slow-disk needs root or seccomp's notifications: see `chaos doctor`";
        let delay = self.delay.as_ref().map(|(delay, _)| delay);
        delay.ok_or_else(|| Exit::Unsupported.with_message(why))
    }

    /// Ends the delay of syncs. A process cannot even be killed while it waits for a block device.
    pub(super) fn heal(&self) -> io::Result<()> {
        self.delay.as_ref().map_or(Ok(()), |(delay, _)| delay.set(Duration::ZERO))
    }

    /// Mounts what a power cut has left, if there was one, and returns the number of lost bytes.
    pub(super) fn restore_power(&mut self, seed: u64) -> Result<u64, Failure> {
        let restored = self.device.as_mut().map_or(Ok(0), |(it, _)| it.restore_power(seed));
        restored.map_err(|error| Exit::Io.with_message(format!("cannot restore power: {error}")))
    }

    /// Makes what chaos has done to the node's files durable, so that no power cut undoes it.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.device.as_ref().map_or(Ok(()), |(device, _)| device.image().sync())
    }

    fn device(&mut self) -> Result<&mut Device, Failure> {
        self.device.as_mut().map(|(device, _)| device).ok_or_else(|| {
            let why = device::check_support(FileSystem::default()).err();
            let why = why.as_deref().unwrap_or("start the cluster with --file-system ext4");
            Exit::Unsupported.with_message(format!("power-cut: {why}"))
        })
    }

    /// Leaves the node's data in a plain directory, and removes the disk's other files.
    pub(super) fn close(&mut self) -> io::Result<()> {
        let Some((_, delay_file)) = self.delay.take() else { return Ok(()) };
        std::fs::remove_file(&delay_file)?;
        let Some((device, step)) = self.device.take() else { return Ok(()) };
        let image = device.remove()?;
        let dir = delay_file.parent().unwrap_or(Path::new("/"));
        // `chaos clean` must find damaged files where the journal says that they are.
        if pending_steps(dir)?.iter().any(|(_, undo)| undo.restores_files()) {
            return Ok(());
        }
        image.open()?.unpack()?;
        Journal::open(dir)?.end(step)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = self.close(); // otherwise the journal leaves it to `chaos clean`
    }
}

impl Local {
    /// Cuts the power of these nodes at the same instant, and returns when they have ended.
    pub(super) fn cut_power(&mut self, hosts: &[usize], done: &mut Effect) -> Result<(), Failure> {
        for at in hosts {
            self.disks[*at].device()?;
        }
        let cut = self.kill_during_a_sync(hosts);
        hosts.iter().try_for_each(|at| self.disks[*at].heal())?;
        cut?;
        done.killed += self.kill_all(hosts)?;
        for at in hosts {
            done.bytes_lost += self.disks[*at].restore_power(self.random.u64(..))?;
        }
        Ok(())
    }

    fn kill_during_a_sync(&mut self, hosts: &[usize]) -> Result<(), Failure> {
        for at in hosts {
            self.disks[*at].delay()?.set(Duration::MAX)?;
        }
        // sleeps because an idle node may never begin a sync
        std::thread::sleep(HOLD_BEFORE_CUT);
        // The signal comes first: a node must never learn of a sync that the cut undoes.
        for at in hosts {
            self.nodes[*at].send_kill();
        }
        for at in hosts {
            self.disks[*at].device()?.cut_power()?;
        }
        Ok(())
    }
}
