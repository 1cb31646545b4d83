//! The timing of an emulated disk: its speed, which `--disk` sets for a whole run, and the delay of
//! syncs, which the fault `slow-disk` changes at any time.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::{Duration, Instant};
use std::{io, thread};

use data::DiskCall;
use parking_lot::Mutex;
use sim::DiskSpeed;

use crate::fault::{size, time};

/// How often a delayed sync checks whether its fault has been healed.
const HEAL_CHECK: Duration = Duration::from_millis(5);
/// The lowest bandwidth that is accepted, in bytes per second. With less, nodes would not even
/// start in time.
const RATE_MIN: u64 = 64 << 10;
const EXAMPLE: &str = "cloud, or some of sync=1ms,read=1ms,rate=125MiB,ops=3000";

/// The speed of a disk, as `--disk` gives it.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Volume {
    sync: Duration,
    speed: DiskSpeed,
}

impl FromStr for Volume {
    type Err = String;

    fn from_str(text: &str) -> Result<Volume, String> {
        let mut volume = Volume { sync: Duration::from_millis(1), speed: DiskSpeed::CLOUD };
        for part in text.split(',').filter(|part| *part != "cloud") {
            match part.split_once('=') {
                Some(("sync", value)) => volume.sync = time(value)?,
                Some(("read", value)) => {
                    let latency_us = time(value)?.as_micros();
                    volume.speed.read_latency_us = u64::try_from(latency_us).unwrap_or(u64::MAX);
                }
                Some(("rate", value)) => {
                    let rate =
                        size(value.trim_end_matches("/s")).ok().filter(|rate| RATE_MIN <= *rate);
                    volume.speed.bytes_per_s = rate.ok_or_else(|| {
                        format!("`{part}`: give the bytes per second, 64KiB or more")
                    })?;
                }
                Some(("ops", value)) if let Ok(count @ 1..) = value.parse() => {
                    volume.speed.operations_per_s = count;
                }
                Some(("ops", _)) => return Err(format!("`{part}`: give a whole number above 0")),
                _ => return Err(format!("`{part}` describes no disk: use {EXAMPLE}")),
            }
        }
        Ok(volume)
    }
}

/// The options with which a process that emulates a disk is started.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct TimingArgs {
    /// The speed of the disk, as `--disk` describes it.
    #[arg(long)]
    pub(crate) speed: Option<String>,
    /// The file with the delay of syncs.
    #[arg(long)]
    pub(crate) delay: Option<PathBuf>,
}

impl TimingArgs {
    /// Converts the options back into command-line arguments.
    pub(crate) fn as_words(&self) -> Vec<String> {
        let speed = self.speed.iter().map(|speed| format!("--speed={speed}"));
        speed.chain(self.delay.iter().map(|file| format!("--delay={}", file.display()))).collect()
    }
}

/// The clock of an emulated disk, which holds each request until it is complete.
pub(super) struct Timing {
    schedule: Option<Mutex<Schedule>>,
    delay: Option<SyncDelay>,
}

impl Timing {
    pub(super) fn new(args: &TimingArgs) -> io::Result<Timing> {
        let volume = args.speed.as_deref().map(str::parse).transpose().map_err(io::Error::other)?;
        let schedule = |volume| Mutex::new(Schedule { volume, busy_until: Instant::now() });
        Ok(Timing {
            schedule: volume.map(schedule),
            delay: args.delay.as_deref().map(SyncDelay::open).transpose()?,
        })
    }

    /// Queues a request, and returns how long it will take at the disk's speed.
    pub(super) fn queue(&self, call: DiskCall, bytes: u64) -> Duration {
        let add = |schedule: &Mutex<Schedule>| schedule.lock().add(call, bytes, Instant::now());
        self.schedule.as_ref().map_or(Duration::ZERO, add)
    }

    /// Queues a request, and waits until it is complete.
    pub(super) fn wait(&self, call: DiskCall, bytes: u64) -> io::Result<()> {
        // sleeps because the delay is the fault
        thread::sleep(self.queue(call, bytes));
        match &self.delay {
            Some(delay) if call == DiskCall::Sync => delay.wait(),
            _ => Ok(()),
        }
    }

    /// Ends the delay of syncs, also for those that are waiting.
    pub(super) fn heal(&self) -> io::Result<()> {
        self.delay.as_ref().map_or(Ok(()), |delay| delay.set(Duration::ZERO))
    }
}

/// The queue of an emulated disk, which serves requests one after the other.
struct Schedule {
    volume: Volume,
    busy_until: Instant,
}

impl Schedule {
    /// Queues a read, write or sync, and returns the time until it is complete.
    fn add(&mut self, call: DiskCall, bytes: u64, now: Instant) -> Duration {
        let takes = match call {
            DiskCall::Sync => self.volume.sync,
            _ => Duration::from_micros(self.volume.speed.time_us(call, bytes)),
        };
        self.busy_until = self.busy_until.max(now) + takes;
        self.busy_until - now
    }
}

/// The extra time that each sync of a disk takes. It is kept in a file, which chaos shares with the
/// process that emulates the disk.
///
/// The file has two little-endian numbers of 8 bytes: the delay in microseconds, which chaos
/// writes, and the number of syncs that were delayed, which the other process writes.
#[derive(Debug)]
pub(crate) struct SyncDelay {
    file: File,
}

impl SyncDelay {
    const DELAY_OFFSET: u64 = 0;
    const COUNT_OFFSET: u64 = 8;

    /// Creates the file, without a delay.
    pub(crate) fn create(path: &Path) -> io::Result<SyncDelay> {
        std::fs::write(path, [0; 16])?;
        SyncDelay::open(path)
    }

    fn open(path: &Path) -> io::Result<SyncDelay> {
        Ok(SyncDelay { file: OpenOptions::new().read(true).write(true).open(path)? })
    }

    /// Sets the delay, also for syncs that are waiting already.
    pub(crate) fn set(&self, delay: Duration) -> io::Result<()> {
        self.write(SyncDelay::DELAY_OFFSET, u64::try_from(delay.as_micros()).unwrap_or(u64::MAX))
    }

    /// Returns the number of syncs that were delayed since the file was created.
    pub(crate) fn count(&self) -> io::Result<u64> {
        self.read(SyncDelay::COUNT_OFFSET)
    }

    fn wait(&self) -> io::Result<()> {
        let delay = || self.read(SyncDelay::DELAY_OFFSET).map(Duration::from_micros);
        let begun = Instant::now();
        let mut left = delay()?;
        if !left.is_zero() {
            self.write(SyncDelay::COUNT_OFFSET, self.count()? + 1)?;
        }
        while !left.is_zero() {
            // sleeps because the delay is the fault
            thread::sleep(left.min(HEAL_CHECK));
            left = delay()?.saturating_sub(begun.elapsed());
        }
        Ok(())
    }

    fn read(&self, offset: u64) -> io::Result<u64> {
        let mut bytes = [0; 8];
        self.file.read_exact_at(&mut bytes, offset)?;
        Ok(u64::from_le_bytes(bytes))
    }

    fn write(&self, offset: u64, number: u64) -> io::Result<()> {
        self.file.write_all_at(&number.to_le_bytes(), offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_or_a_read_waits_for_the_writes_before_it() {
        let now = Instant::now();
        let volume = "sync=2ms,read=5ms,rate=100MiB,ops=1000".parse().unwrap();
        let mut schedule = Schedule { volume, busy_until: now };
        let calls = [
            (DiskCall::Write, 1 << 20),
            (DiskCall::Write, 1),
            (DiskCall::Sync, 0),
            (DiskCall::Read, 1),
        ];
        assert_eq!(
            calls.map(|(call, bytes)| schedule.add(call, bytes, now).as_millis()),
            [10, 11, 13, 18]
        );
    }

    #[test]
    fn a_malformed_or_too_low_disk_speed_is_refused() {
        for text in ["", "fast", "ops=0", "rate=0", "rate=125", "read=soon"] {
            assert!(text.parse::<Volume>().is_err(), "{text}");
        }
    }
}
