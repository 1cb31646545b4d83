//! `chaos exec` and `chaos shell`: a command on a host of the cluster. It ends with the cluster, if
//! not before.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use serde_json::Value;

use super::args::{ExecArgs, ShellArgs};
use super::control::{Connection, Request};
use crate::exit::{Exit, Failure};
use crate::journal::MARK;

/// What `chaos exec` does when its command is killed.
#[derive(Clone, Copy, PartialEq)]
enum OnKill {
    Exit,
    /// Start the command again once the fault is healed.
    Restart,
}

pub(super) fn exec(args: &ExecArgs) -> Result<Exit, Failure> {
    let on_kill = if args.restart { OnKill::Restart } else { OnKill::Exit };
    run(&args.dir.dir, &args.host, &args.command, on_kill)
}

pub(super) fn shell(args: &ShellArgs) -> Result<Exit, Failure> {
    let shell = std::env::var_os("SHELL").unwrap_or_else(|| "/bin/sh".into());
    run(&args.dir.dir, &args.host, &[shell], OnKill::Exit)
}

/// Runs `command` on a host of the cluster, and exits with its exit code.
fn run(dir: &Path, host: &str, command: &[OsString], on_kill: OnKill) -> Result<Exit, Failure> {
    let ask = || Connection::to(dir)?.ask(&Request::Host { name: host.to_owned() });
    let host_info = ask()?;
    let field = |name: &str| host_info[name].as_str().unwrap_or_default().to_owned();
    let here = std::env::current_dir().ok();
    join(&host_info)?;
    // Entering a mount namespace resets the working directory to its root.
    if let Some(here) = here {
        // where we were may have been removed; then the root will do
        let _ = std::env::set_current_dir(here);
    }
    let (program, arguments) =
        command.split_first().ok_or_else(|| Exit::Usage.with_message("no command"))?;
    let mut child = Command::new(program);
    child
        .args(arguments)
        .env("KVCLI_ENDPOINTS", field("endpoints"))
        .env("KVCLI_CONFIG", "/dev/null") // this machine's settings are for another cluster
        .env("CHAOS_ENDPOINTS", field("endpoints"))
        .env("CHAOS_HTTP", field("http"))
        .env("CHAOS_HOST", host)
        .env(MARK, field("mark"));
    // False if the cluster has ended.
    let wait_until_healed = || loop {
        match ask() {
            // sleeps because the supervisor answers one request at a time, and cannot hold one
            Ok(host_info) if host_info["is_held"] == true => {
                std::thread::sleep(Duration::from_millis(50))
            }
            answer => return answer.is_ok(),
        }
    };
    let status = loop {
        let status = child.status().map_err(|error| {
            Exit::Usage.with_message(format!("{}: {error}", OsStr::display(program)))
        })?;
        if !(on_kill == OnKill::Restart
            && status.signal() == Some(libc::SIGKILL)
            && wait_until_healed())
        {
            break status;
        }
    };
    // Like a shell, report death by a signal as 128 plus its number.
    std::process::exit(status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)))
}

/// Moves this process, which has one thread, into the namespaces of a host. Its children will be in
/// the cluster's pid namespace.
fn join(host_info: &Value) -> Result<(), Failure> {
    // All are opened first: in another user namespace we might not be allowed to any more.
    let kinds = [
        ("user", CloneFlags::CLONE_NEWUSER),
        ("mount", CloneFlags::CLONE_NEWNS),
        ("network", CloneFlags::CLONE_NEWNET),
        ("processes", CloneFlags::CLONE_NEWPID),
    ];
    let cannot = |error: &dyn std::fmt::Display| {
        Exit::Io.with_message(format!("cannot enter that host: {error}"))
    };
    let mut opened = Vec::new();
    for (kind, flag) in kinds {
        let path = host_info[kind].as_str().unwrap_or_default();
        let is_ours = kind == "user"
            && std::fs::read_link(path).ok() == std::fs::read_link("/proc/self/ns/user").ok();
        if !is_ours {
            // The kernel does not let a process enter the user namespace that it is already in.
            opened.push((File::open(path).map_err(|error| cannot(&error))?, flag));
        }
    }
    opened.iter().try_for_each(|(file, flag)| setns(file, *flag)).map_err(|errno| cannot(&errno))
}
