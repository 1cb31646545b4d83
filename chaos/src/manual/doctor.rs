//! `chaos doctor`: checks what this host supports by trying it. Each test runs in its own process,
//! which takes everything with it when it ends.

use std::io::{self, Write as _};
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::mount::{MsFlags, mount};
use serde::Serialize;

use super::args::DoctorArgs;
use crate::cluster::deployed::Deployed;
use crate::cluster::deployed::file::ClusterFile;
use crate::exit::{Exit, Failure};
use crate::host::bridge::Bridge;
use crate::host::clock::{self, Clock, Gauge};
use crate::host::disk::calls;
use crate::host::disk::device::{self, PlannedDevice};
use crate::host::disk::image::{Entrance, FileSystem, Image};
use crate::host::disk::timing::TimingArgs;
use crate::host::namespaces::{self, NetNs, Rights};
use crate::host::processes::Processes;
use crate::host::programs;
use crate::host::tun::Tun;

/// A feature of the host that `chaos doctor` tests, such as TUN devices.
struct Probe {
    name: &'static str,
    /// The faults and functions that are unavailable without this feature.
    lost: &'static str,
    /// Tries the feature, and describes what works or why it does not.
    try_it: fn() -> Result<String, String>,
}

const PROBES: [Probe; 10] = [
    Probe { name: "namespaces", lost: "everything: no cluster can be started", try_it: namespaces },
    Probe { name: "processes", lost: "everything: no cluster can be started", try_it: processes },
    Probe { name: "tun", lost: "delay, jitter, reorder, duplicate, rate", try_it: tun },
    Probe { name: "bridge", lost: "clusters without TUN devices", try_it: bridge },
    Probe {
        name: "iptables",
        lost: "partition, one-way and reset without TUN devices",
        try_it: iptables,
    },
    Probe { name: "iptables-statistic", lost: "loss without TUN devices", try_it: statistic },
    Probe { name: "tmpfs", lost: "disk-full", try_it: tmpfs },
    Probe { name: "block-devices", lost: "power-cut", try_it: block_devices },
    Probe { name: "libfaketime", lost: "clock-skew", try_it: libfaketime },
    Probe { name: "seccomp", lost: "slow-disk and --disk without block devices", try_it: seccomp },
];

/// The result of testing one feature of the host.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Finding {
    pub(crate) name: String,
    pub(crate) works: bool,
    pub(crate) found: String,
    /// The faults and functions that are unavailable without this feature.
    pub(crate) lost: &'static str,
}

pub(super) fn doctor(args: &DoctorArgs) -> Result<Exit, Failure> {
    if let Some(file) = &args.cluster.file {
        return examine_deployed(file, args.json);
    }
    let findings = examine(args.kvnode.as_deref());
    print(&findings, args.json)?;
    let has = |name: &str| findings.iter().any(|finding| finding.name == name && finding.works);
    let can = ["namespaces", "processes", "kvnode"].into_iter().all(has)
        && (has("tun") || (has("bridge") && has("iptables")));
    Ok(if can { Exit::Passed } else { Exit::Unsupported })
}

/// Checks a deployed cluster, and returns the exit code of the first check that fails.
fn examine_deployed(file: &Path, as_json: bool) -> Result<Exit, Failure> {
    let checks = Deployed::new(ClusterFile::read(file)?).examine();
    let failure = checks.iter().find_map(|check| check.outcome.as_ref().err());
    let exit = failure.map_or(Exit::Passed, |failure| failure.exit);
    let findings = checks.into_iter().map(|check| Finding {
        name: check.name,
        works: check.outcome.is_ok(),
        found: check.outcome.unwrap_or_else(|failure| failure.to_string()),
        lost: check.needed_for,
    });
    print(&Vec::from_iter(findings), as_json)?;
    Ok(exit)
}

fn print(findings: &[Finding], as_json: bool) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    for finding in findings {
        if as_json {
            writeln!(
                out,
                "{}",
                serde_json::to_string(finding)
                    .map_err(|error| Exit::Internal.with_message(error))?
            )?;
            continue;
        }
        let Finding { name, works, found, lost } = finding;
        let lost = if *works { String::new() } else { format!("; needed for {lost}") };
        writeln!(out, "{name:<18}  {:<3}  {found}{lost}", if *works { "yes" } else { "no" })?;
    }
    Ok(())
}

/// Tests every feature of the host, and the `kvnode` program.
pub(crate) fn examine(kvnode: Option<&Path>) -> Vec<Finding> {
    let attempt = |probe: &Probe| {
        let (works, found) = in_a_process(probe.name);
        Finding { name: probe.name.into(), works, found, lost: probe.lost }
    };
    let mut findings: Vec<Finding> = PROBES.iter().map(attempt).collect();
    let (works, found) = match program(kvnode) {
        Ok(found) => (true, found),
        Err(why) => (false, why),
    };
    findings.push(Finding {
        name: "kvnode".into(),
        works,
        found,
        lost: "everything: no cluster can be started",
    });
    findings
}

fn program(kvnode: Option<&Path>) -> Result<String, String> {
    let path = kvnode
        .map_or_else(|| programs::ours("kvnode"), programs::absolute)
        .map_err(|failure| failure.to_string())?;
    let version = Command::new(&path)
        .arg("--version")
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("{}: {error}", path.display()))?;
    if !version.status.success() {
        return Err(format!("{} does not run: {}", path.display(), version.status));
    }
    Ok(format!("{} ({})", String::from_utf8_lossy(&version.stdout).trim(), path.display()))
}

fn seccomp() -> Result<String, String> {
    calls::check_support().map_err(|error| error.to_string())?;
    Ok("can delay calls to the disk".to_owned())
}

fn in_a_process(name: &str) -> (bool, String) {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("chaos").args(["internal", "probe", name]).stdin(Stdio::null());
    match command.output() {
        Ok(output) => {
            let said = if output.status.success() { output.stdout } else { output.stderr };
            (
                output.status.success(),
                String::from_utf8_lossy(&said)
                    .trim()
                    .trim_start_matches("chaos: ")
                    .replace('\n', "; "),
            )
        }
        Err(error) => (false, error.to_string()),
    }
}

/// Tests the named feature and prints the result. It changes the namespaces of the process, so
/// `chaos doctor` runs it in a child.
pub(super) fn probe(name: &str) -> Result<Exit, Failure> {
    let probe = PROBES
        .iter()
        .find(|probe| probe.name == name)
        .ok_or_else(|| Exit::Usage.with_message(format!("no probe {name}")))?;
    let found = (probe.try_it)().map_err(|why| Exit::Unsupported.with_message(why))?;
    writeln!(io::stdout(), "{found}")?;
    Ok(Exit::Passed)
}

fn enter() -> Result<Rights, String> {
    namespaces::enter().map_err(|failure| failure.to_string())
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

fn namespaces() -> Result<String, String> {
    Ok(match enter()? {
        Rights::Root => "network and mount namespaces, as root",
        Rights::UserNamespace => "network and mount namespaces, inside a user namespace",
    }
    .to_owned())
}

fn processes() -> Result<String, String> {
    enter()?;
    Processes::begin("probe").map_err(text)?;
    Ok("a pid namespace, so that no process outlives chaos".to_owned())
}

fn tun() -> Result<String, String> {
    enter()?;
    let setup = || {
        let tun = Tun::create("kv0")?;
        programs::ip("addr add 10.117.0.1/24 dev kv0\nlink set kv0 up\n").map(|()| tun)
    };
    NetNs::make(setup).map_err(|error| format!("{}: {error}", crate::host::tun::DEVICE))?;
    Ok("every packet can be delayed, dropped, duplicated".to_owned())
}

fn bridge() -> Result<String, String> {
    enter()?;
    Bridge::make(Ipv4Addr::new(10, 117, 0, 254)).map_err(text)?;
    Bridge::attach(0, Ipv4Addr::new(10, 117, 0, 1)).map_err(text)?;
    Ok("virtual ethernet and a bridge, switched by the kernel".to_owned())
}

fn firewall(rule: &str) -> Result<(), String> {
    enter()?;
    let rules = format!("*filter\n:INPUT ACCEPT [0:0]\n{rule}\nCOMMIT\n");
    crate::host::bridge::firewall("iptables-restore", &["-w"], &rules).map(drop).map_err(text)
}

fn iptables() -> Result<String, String> {
    firewall(
        "-A INPUT -s 10.117.0.1 -j DROP\n-A INPUT -s 10.117.0.1 -p tcp -j REJECT --reject-with \
         tcp-reset",
    )?;
    Ok("DROP, and REJECT with a reset".to_owned())
}

fn statistic() -> Result<String, String> {
    firewall("-A INPUT -s 10.117.0.1 -m statistic --mode random --probability 0.5 -j DROP")?;
    Ok("DROP with a probability".to_owned())
}

fn tmpfs() -> Result<String, String> {
    enter()?;
    mount(Some("chaos"), "/tmp", Some("tmpfs"), MsFlags::empty(), Some("size=64k"))
        .map_err(text)?;
    Ok("small disks in memory, in a new mount namespace".to_owned())
}

fn block_devices() -> Result<String, String> {
    let file_system = FileSystem::default();
    device::check_support(file_system)?;
    let dir = tempfile::tempdir_in("/tmp").map_err(text)?;
    let image = Image { home: dir.path().join("n1"), file_system, entrance: Entrance::Link };
    let timing = TimingArgs { speed: None, delay: None };
    let planned = PlannedDevice::new(image, &timing, "probe").map_err(text)?;
    enter()?;
    planned.create(1).and_then(device::Device::remove).map_err(text)?;
    Ok("ext4 on a loop device that chaos serves through FUSE".to_owned())
}

fn libfaketime() -> Result<String, String> {
    enter()?;
    let dir = tempfile::tempdir_in("/tmp").map_err(text)?;
    let file = dir.path().join("clock");
    clock::set_offset(&file, 3_600_000).map_err(text)?;
    match Gauge::start(&Clock::Adjustable(file)).map_err(text)?.error_ms() {
        Some(1..) => Ok("changes clocks, except those of Go and static programs".to_owned()),
        _ => Err("it does not change the time that `date` shows".to_owned()),
    }
}
