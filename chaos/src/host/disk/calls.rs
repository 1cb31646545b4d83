//! A slow disk without root, which delays the system calls of a node.
//!
//! The node starts under a seccomp filter, which stops it at each sync, and with `--disk` also at
//! each positioned read or write (see seccomp_unotify(2)). A second process lets the call go on
//! when its time has come. The filter also refuses Linux AIO and io_uring, whose requests it could
//! not delay. Other system calls cost nothing, and the program may be linked statically.

use std::ffi::OsString;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::mpsc::channel;
use std::{io, thread};

use data::DiskCall;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::timing::{Timing, TimingArgs};

/// The system calls that are delayed, and the kind of disk access that each makes.
const CALLS: [(libc::c_long, DiskCall); 6] = [
    (libc::SYS_pread64, DiskCall::Read),
    (libc::SYS_pwrite64, DiskCall::Write),
    (libc::SYS_fsync, DiskCall::Sync),
    (libc::SYS_fdatasync, DiskCall::Sync),
    (libc::SYS_sync_file_range, DiskCall::Sync),
    (libc::SYS_msync, DiskCall::Sync),
];

/// Returns the words to put before a command, so that it runs on a disk with this timing.
pub(crate) fn wrapper(timing: &TimingArgs) -> Vec<String> {
    let command = ["/proc/self/exe", "internal", "on-disk"].map(String::from);
    command.into_iter().chain(timing.as_words()).chain(["--".to_owned()]).collect()
}

/// Replaces this process by `command`, on a disk with this timing. It returns only with an error.
pub(crate) fn exec_on(timing: &TimingArgs, command: &[OsString]) -> io::Result<()> {
    let mut server = Command::new("/proc/self/exe");
    server.arg0("chaos").args(["internal", "delay-calls"]).args(timing.as_words());
    // In a group of its own, it outlives a signal that tells the node to stop. A wrong clock of the
    // node must not change the speed of its disk.
    server.stdout(Stdio::null()).process_group(0).env_remove("LD_PRELOAD");
    // A filter is inherited, so the server is started by a thread that is older than the filter.
    let (sender, receiver) = channel::<OwnedFd>();
    let starter =
        thread::spawn(move || server.stdin(receiver.recv().map_err(io::Error::other)?).spawn());
    sender.send(install_filter(timing.speed.is_some())?).map_err(io::Error::other)?;
    starter.join().expect("it does not panic")?;
    Err(Command::new(&command[0]).args(&command[1..]).exec())
}

/// Checks that the kernel supports seccomp notifications, by installing the filter on a temporary
/// thread.
pub(crate) fn check_support() -> io::Result<()> {
    let probe = || {
        nix::sys::prctl::set_no_new_privs()
            .map_err(io::Error::from)
            .and_then(|()| install_filter(false))
    };
    thread::spawn(probe).join().expect("it does not panic").map(drop)
}

/// Delays the system calls that the seccomp listener on standard input reports, until all filtered
/// processes have exited.
pub(crate) fn serve(timing: &TimingArgs) -> io::Result<()> {
    let stdin = io::stdin();
    let timing = Timing::new(timing)?;
    loop {
        let mut listener = [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)];
        let polled = poll(&mut listener, PollTimeout::NONE);
        if listener[0].revents().is_some_and(|events| events.contains(PollFlags::POLLHUP)) {
            return Ok(());
        }
        match polled.map_err(io::Error::from).and_then(|_| delay_call(stdin.as_fd(), &timing)) {
            // The caller was killed or paused while it waited.
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::EINTR)) => {}
            result => result?,
        }
    }
}

#[expect(unsafe_code, reason = "the crates for seccomp's notifications need its C library")]
fn delay_call(listener: BorrowedFd<'_>, timing: &Timing) -> io::Result<()> {
    let listener = listener.as_raw_fd();
    let data = libc::seccomp_data { nr: 0, arch: 0, instruction_pointer: 0, args: [0; 6] };
    let mut stopped = libc::seccomp_notif { id: 0, pid: 0, flags: 0, data };
    // SAFETY: this request writes one `seccomp_notif`.
    Errno::result(unsafe {
        libc::ioctl(listener, libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut stopped)
    })?;
    let number = libc::c_long::from(stopped.data.nr);
    let bytes = stopped.data.args[2];
    match CALLS.iter().find(|(known, _)| *known == number) {
        // As with a page cache, a write returns at once, and the next sync or read waits for it.
        Some((_, DiskCall::Write)) => _ = timing.queue(DiskCall::Write, bytes),
        Some((_, call)) => timing.wait(*call, bytes)?,
        None => {}
    }
    let flags = u32::try_from(libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE).expect("it is one bit");
    let go_on = libc::seccomp_notif_resp { id: stopped.id, val: 0, error: 0, flags };
    // SAFETY: this request reads one `seccomp_notif_resp`.
    Errno::result(unsafe {
        libc::ioctl(listener, libc::SECCOMP_IOCTL_NOTIF_SEND, &raw const go_on)
    })?;
    Ok(())
}

/// Installs a seccomp filter that suspends this thread and its descendants at each sync, and
/// optionally at the other `CALLS`. Returns the descriptor that reports them.
#[expect(unsafe_code, reason = "the crates for seccomp's notifications need its C library")]
#[expect(clippy::cast_possible_truncation, reason = "codes, calls and descriptors are small")]
fn install_filter(with_reads_and_writes: bool) -> io::Result<OwnedFd> {
    use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, sock_filter};
    let instruction = |code: u32, k| sock_filter { code: code as u16, jt: 0, jf: 0, k };
    // Loads the number of the call. Each comparison that fails skips one instruction.
    let mut filter = vec![instruction(BPF_LD | BPF_ABS, 0)];
    let is_delayed = |call| with_reads_and_writes || call == DiskCall::Sync;
    for (number, _) in CALLS.into_iter().filter(|(_, call)| is_delayed(*call)) {
        filter.push(sock_filter { jf: 1, ..instruction(BPF_JMP | BPF_JEQ, number as u32) });
        filter.push(instruction(BPF_RET, libc::SECCOMP_RET_USER_NOTIF));
    }
    for number in [libc::SYS_io_setup, libc::SYS_io_uring_setup] {
        filter.push(sock_filter { jf: 1, ..instruction(BPF_JMP | BPF_JEQ, number as u32) });
        filter.push(instruction(BPF_RET, libc::SECCOMP_RET_ERRNO | libc::ENOSYS.cast_unsigned()));
    }
    filter.push(instruction(BPF_RET, libc::SECCOMP_RET_ALLOW));
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // Root may do without, so that programs such as sudo keep working.
    if !nix::unistd::geteuid().is_root() {
        nix::sys::prctl::set_no_new_privs()?;
    }
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER;
    // SAFETY: the program and its instructions outlive the call, which only reads them.
    let listener = Errno::result(unsafe {
        libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program)
    })?;
    // SAFETY: the call has returned a new descriptor, which nothing else owns.
    Ok(unsafe { OwnedFd::from_raw_fd(listener as i32) })
}
