//! A disk with the latency, the bandwidth and the rate of operations of a cloud volume, for the
//! whole life of a process.
//!
//! The process starts under a seccomp filter, which stops it at each positioned read or write and
//! at each sync (see seccomp_unotify(2)). A second process keeps the disk's schedule, and lets the
//! call go on when its time has come. Other system calls cost nothing, no privileges are needed,
//! and the program may be linked statically.

use std::ffi::OsString;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::str::FromStr;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};
use std::{io, thread};

use data::DiskCall;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use sim::DiskSpeed;

use crate::fault::{size, time};

/// The system calls that are delayed, and the kind of disk access that each makes.
const CALLS: [(libc::c_long, DiskCall); 4] = [
    (libc::SYS_pread64, DiskCall::Read),
    (libc::SYS_pwrite64, DiskCall::Write),
    (libc::SYS_fsync, DiskCall::Sync),
    (libc::SYS_fdatasync, DiskCall::Sync),
];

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

/// The queue of an emulated disk, which serves system calls one after the other.
struct Schedule {
    volume: Volume,
    busy_until: Instant,
}

impl Schedule {
    /// Queues a read, write or sync on the emulated disk, and returns how long its caller must
    /// wait. A write returns at once, as it does with a page cache, and the next sync or read waits
    /// for it.
    fn add(&mut self, call: DiskCall, bytes: u64, now: Instant) -> Duration {
        let takes = match call {
            DiskCall::Sync => self.volume.sync,
            _ => Duration::from_micros(self.volume.speed.time_us(call, bytes)),
        };
        self.busy_until = self.busy_until.max(now) + takes;
        if call == DiskCall::Write { Duration::ZERO } else { self.busy_until - now }
    }
}

/// Returns the words to put before a command, so that it runs on the disk with this description.
pub(crate) fn wrapper(disk: &str) -> Vec<String> {
    ["/proc/self/exe", "internal", "on-disk", disk, "--"].map(String::from).into()
}

/// Replaces this process by `command`, on the described disk. It returns only with an error.
pub(crate) fn exec_on(disk: &str, command: &[OsString]) -> io::Result<()> {
    let mut server = Command::new("/proc/self/exe");
    // In a group of its own, it outlives a signal that tells the node to stop.
    server.args(["internal", "serve-disk", disk]).stdout(Stdio::null()).process_group(0);
    // A filter is inherited, so the server is started by a thread that is older than the filter.
    let (sender, receiver) = channel::<OwnedFd>();
    let starter =
        thread::spawn(move || server.stdin(receiver.recv().map_err(io::Error::other)?).spawn());
    sender.send(install_filter()?).map_err(io::Error::other)?;
    starter.join().expect("it does not panic")?;
    Err(Command::new(&command[0]).args(&command[1..]).exec())
}

/// Checks that the kernel supports seccomp notifications, by installing the filter on a temporary
/// thread.
pub(crate) fn check_support() -> io::Result<()> {
    thread::spawn(install_filter).join().expect("it does not panic").map(drop)
}

/// Delays the system calls that the seccomp listener on standard input reports, until all filtered
/// processes have exited.
pub(crate) fn serve(volume: Volume) -> io::Result<()> {
    let stdin = io::stdin();
    let mut schedule = Schedule { volume, busy_until: Instant::now() };
    loop {
        let mut listener = [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)];
        let polled = poll(&mut listener, PollTimeout::NONE);
        if listener[0].revents().is_some_and(|events| events.contains(PollFlags::POLLHUP)) {
            return Ok(());
        }
        match polled.and_then(|_| delay_call(stdin.as_fd(), &mut schedule)) {
            // The caller was killed or paused while it waited.
            Ok(()) | Err(Errno::ENOENT | Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

#[expect(unsafe_code, reason = "the crates for seccomp's notifications need its C library")]
fn delay_call(listener: BorrowedFd<'_>, schedule: &mut Schedule) -> nix::Result<()> {
    let listener = listener.as_raw_fd();
    let data = libc::seccomp_data { nr: 0, arch: 0, instruction_pointer: 0, args: [0; 6] };
    let mut stopped = libc::seccomp_notif { id: 0, pid: 0, flags: 0, data };
    // SAFETY: this request writes one `seccomp_notif`.
    Errno::result(unsafe {
        libc::ioctl(listener, libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut stopped)
    })?;
    let number = libc::c_long::from(stopped.data.nr);
    if let Some((_, call)) = CALLS.iter().find(|(known, _)| *known == number) {
        // sleeps because the delay is the fault
        thread::sleep(schedule.add(*call, stopped.data.args[2], Instant::now()));
    }
    let flags = u32::try_from(libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE).expect("it is one bit");
    let go_on = libc::seccomp_notif_resp { id: stopped.id, val: 0, error: 0, flags };
    // SAFETY: this request reads one `seccomp_notif_resp`.
    Errno::result(unsafe {
        libc::ioctl(listener, libc::SECCOMP_IOCTL_NOTIF_SEND, &raw const go_on)
    })
    .map(drop)
}

/// Installs a seccomp filter that suspends this thread and its descendants at each of `CALLS`.
/// Returns the descriptor that reports them.
#[expect(unsafe_code, reason = "the crates for seccomp's notifications need its C library")]
#[expect(clippy::cast_possible_truncation, reason = "codes, calls and descriptors are small")]
fn install_filter() -> io::Result<OwnedFd> {
    use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, sock_filter};
    let instruction = |code: u32, k| sock_filter { code: code as u16, jt: 0, jf: 0, k };
    // Loads the number of the call. Each comparison that fails skips one instruction.
    let mut filter = vec![instruction(BPF_LD | BPF_ABS, 0)];
    for (number, _) in CALLS {
        filter.push(sock_filter { jf: 1, ..instruction(BPF_JMP | BPF_JEQ, number as u32) });
        filter.push(instruction(BPF_RET, libc::SECCOMP_RET_USER_NOTIF));
    }
    filter.push(instruction(BPF_RET, libc::SECCOMP_RET_ALLOW));
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    nix::sys::prctl::set_no_new_privs()?;
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER;
    // SAFETY: the program and its instructions outlive the call, which only reads them.
    let listener = Errno::result(unsafe {
        libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program)
    })?;
    // SAFETY: the call has returned a new descriptor, which nothing else owns.
    Ok(unsafe { OwnedFd::from_raw_fd(listener as i32) })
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
            [0, 0, 13, 18]
        );
    }

    #[test]
    fn a_malformed_or_too_low_disk_speed_is_refused() {
        for text in ["", "fast", "ops=0", "rate=0", "rate=125", "read=soon"] {
            assert!(text.parse::<Volume>().is_err(), "{text}");
        }
    }
}
