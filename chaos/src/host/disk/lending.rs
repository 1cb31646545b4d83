//! Lends emulated disks to another program, such as the benchmark. `launcher::Disks` is the other
//! side.
//!
//! Its first line, `true` or `false`, says whether the disks are block devices. For each data
//! directory, it prints a line with the words to put before a command that is to use that disk,
//! separated by tabs. Then it reads lines with the number of a disk and the delay of its syncs in
//! microseconds, until its input ends.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::calls;
use super::device::{self, Device, PlannedDevice};
use super::image::{Entrance, FileSystem, Image};
use super::timing::{SyncDelay, TimingArgs};
use crate::host::namespaces;

/// Puts the directories `homes` on disks of this `speed`. They are block devices if this host
/// allows that.
pub(crate) fn lend(speed: Option<&str>, homes: &[PathBuf]) -> io::Result<()> {
    let delay_file = |home: &Path| home.with_extension("delay");
    let timing =
        |home: &Path| TimingArgs { speed: speed.map(String::from), delay: Some(delay_file(home)) };
    let delays = homes.iter().map(|home| SyncDelay::create(&delay_file(home)));
    let delays: Vec<SyncDelay> = delays.collect::<io::Result<_>>()?;
    let has_devices = device::check_support(FileSystem::default()).is_ok();
    let _devices = has_devices.then(|| create_devices(homes, timing)).transpose()?;
    let own = std::process::id();
    println!("{has_devices}");
    for home in homes {
        if has_devices {
            println!("nsenter\t--target={own}\t--mount\t--");
        } else {
            let args = calls::wrapper(&timing(home)).split_off(1);
            println!("/proc/{own}/exe\t{}", args.join("\t"));
        }
    }
    for line in io::stdin().lines() {
        let line = line?;
        let order = line.split_once(' ').and_then(|(number, us)| {
            Some((delays.get(number.parse::<usize>().ok()?)?, us.parse().ok()?))
        });
        let (delay, us) = order.ok_or_else(|| io::Error::other(format!("bad order: {line}")))?;
        delay.set(Duration::from_micros(us))?;
    }
    Ok(())
}

fn create_devices(
    homes: &[PathBuf],
    timing: impl Fn(&Path) -> TimingArgs,
) -> io::Result<Vec<Device>> {
    let plan = |home: &PathBuf| {
        let file_system = FileSystem::default();
        let image = Image { home: home.clone(), file_system, entrance: Entrance::Mount };
        PlannedDevice::new(image, &timing(home), "lent")
    };
    let planned: Vec<PlannedDevice> = homes.iter().map(plan).collect::<io::Result<_>>()?;
    namespaces::enter().map_err(|failure| io::Error::other(failure.to_string()))?;
    planned.into_iter().map(|device| device.create(homes.len())).collect()
}
