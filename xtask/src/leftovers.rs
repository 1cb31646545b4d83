//! Finds processes, network namespaces, firewall rules and files that tests have left behind, by
//! comparing the state before and after.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::Path;

use procfs::process::Process;

use crate::shell;

/// A list of the processes, network namespaces, firewall rules and files that exist at one moment,
/// to be compared before and after the tests.
pub(crate) struct Leftovers(BTreeSet<String>);

impl Leftovers {
    /// Lists the processes, network namespaces, firewall rules and files that exist now. `marker`
    /// is in the environment of every process of this run, so that orphans are found too.
    pub(crate) fn take(root: &Path, target: &Path, temp: &Path, marker: &str) -> Leftovers {
        let mut all = BTreeSet::new();
        all.extend(
            processes(target, marker).into_iter().map(|process| format!("process {process}")),
        );
        all.extend(lines("network namespace", "ip", &["netns", "list"]));
        for table in ["filter", "nat", "mangle"] {
            all.extend(lines("rule", "iptables", &["-w", "-t", table, "-S"]));
        }
        all.extend(lines(
            "file",
            "git",
            &["-C", &root.to_string_lossy(), "status", "--porcelain", "--ignored"],
        ));
        all.extend(temp_files().into_iter().map(|name| format!("file {name}")));
        all.extend(
            std::fs::read_dir(temp)
                .into_iter()
                .flatten()
                .flatten()
                .map(|entry| format!("file {}", entry.path().display())),
        );
        Leftovers(all)
    }

    /// Returns the items that are in this list but not in `before`.
    pub(crate) fn new_since(&self, before: &Leftovers) -> Vec<String> {
        self.0.difference(&before.0).cloned().collect()
    }
}

fn lines(what: &'static str, program: &str, args: &[&str]) -> Vec<String> {
    let output = shell::output(program, args).unwrap_or_default();
    output.lines().map(|line| format!("{what} {line}")).collect()
}

/// Sends SIGKILL to all processes with `marker` in their environment, except `spared_pid`.
pub(crate) fn kill_marked(marker: &str, spared_pid: u32) {
    let marked = other_processes().filter(|process| is_marked(process, marker));
    let pids = marked.map(|process| process.pid).filter(|pid| *pid != spared_pid.cast_signed());
    let pids = Vec::from_iter(pids.map(|pid| pid.to_string())).join(" ");
    // This fails if one of them has ended meanwhile, but still kills the others.
    shell::output("sh", &["-c", &format!("kill -KILL {pids}")]);
}

fn other_processes() -> impl Iterator<Item = Process> {
    let all = procfs::process::all_processes().into_iter().flatten().flatten();
    all.filter(|process| process.pid != std::process::id().cast_signed())
}

/// Returns whether a process has `marker`, which is `NAME=VALUE`, in its environment.
fn is_marked(process: &Process, marker: &str) -> bool {
    let (name, value) = marker.split_once('=').expect("a marker is a variable");
    process.environ().is_ok_and(|all| all.get(OsStr::new(name)).is_some_and(|it| it == value))
}

fn processes(target: &Path, marker: &str) -> Vec<String> {
    let mut found = Vec::new();
    for process in other_processes() {
        let exe = process.exe().unwrap_or_default();
        let ours = exe.starts_with(target)
            && exe.file_name().is_some_and(|name| name == "kvnode" || name == "kvcli");
        if is_marked(&process, marker) || ours {
            let command = process.cmdline().unwrap_or_default().join(" ");
            found.push(format!("{} {command}", process.pid));
        }
    }
    found
}

/// Returns the files in `/tmp` that are named after our programs. Tests must use the directory of
/// their run.
fn temp_files() -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/tmp").into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if ["kvraft", "kvnode", "kvcli"].iter().any(|ours| name.contains(ours)) {
            found.push(format!("/tmp/{name}"));
        }
    }
    found
}
