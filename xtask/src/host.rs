//! Checks by trying which facilities this machine has. A missing program can be installed; a facility that the kernel or the container denies
//! cannot. A test may be skipped only in the second case.

use std::io::{IsTerminal, Write};
use std::process::Command;

use crate::shell;

/// A program that tests use, its package, and a check that it works on this host.
struct Tool {
    facility: &'static str,
    program: &'static str,
    package: &'static str,
    works: fn() -> bool,
}

const TOOLS: [Tool; 11] = [
    Tool { facility: "browser", program: "chromium", package: "chromium", works: browser_works },
    Tool { facility: "curl", program: "curl", package: "curl", works: || shell::output("curl", &["--version"]).is_some() },
    Tool { facility: "iptables", program: "iptables", package: "iptables", works: || shell::output("iptables", &["-w", "-S"]).is_some() },
    Tool { facility: "mount", program: "unshare", package: "util-linux", works: mount_works },
    Tool { facility: "netns", program: "ip", package: "iproute2", works: netns_works },
    Tool {
        facility: "prometheus",
        program: "prometheus",
        package: "prometheus",
        works: || shell::output("prometheus", &["--version"]).is_some(),
    },
    Tool { facility: "tun", program: "ip", package: "iproute2", works: tun_works },
    Tool { facility: "userns", program: "setpriv", package: "util-linux", works: userns_works },
    Tool { facility: "ptrace", program: "strace", package: "strace", works: strace_works },
    Tool { facility: "systemd", program: "systemctl", package: "systemd", works: systemd_works },
    Tool {
        facility: "systemd-analyze",
        program: "systemd-analyze",
        package: "systemd",
        works: || shell::output("systemd-analyze", &["--version"]).is_some(),
    },
];

fn browser_works() -> bool {
    shell::output("chromium", &["--headless", "--no-sandbox", "--disable-gpu", "--dump-dom", "about:blank"]).is_some()
}

pub(crate) struct Host {
    root: bool,
    facts: Vec<(&'static str, String)>,
    /// Facilities whose program is not installed, and its package.
    missing: Vec<(&'static str, &'static str)>,
    /// Facilities that the kernel or the container denies.
    lacks: Vec<&'static str>,
}

impl Host {
    pub(crate) fn probe() -> Host {
        let root = shell::output("id", &["-u"]).is_some_and(|uid| uid.trim() == "0");
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let mut host = Host { root, facts: Vec::new(), missing: Vec::new(), lacks: Vec::new() };
        host.facts.push(("user", if root { "root".into() } else { "not root".into() }));
        host.facts.push(("kernel", shell::output("uname", &["-sr"]).unwrap_or_default().trim().into()));
        host.facts.push(("cores", cores.to_string()));
        host.facts.push(("rustc", shell::output("rustc", &["--version"]).unwrap_or_default().trim().into()));
        for tool in &TOOLS {
            let found = if !installed(tool.program) {
                host.missing.push((tool.facility, tool.package));
                format!("{} is not installed (package {})", tool.program, tool.package)
            } else if (tool.works)() {
                "usable".into()
            } else {
                host.lacks.push(tool.facility);
                format!("{} is installed, but this host does not let it work", tool.program)
            };
            host.facts.push((tool.facility, found));
        }
        let ipv6 = std::net::TcpListener::bind("[::1]:0").is_ok();
        host.facts.push(("ipv6", if ipv6 { "usable" } else { "[::1] cannot be listened at" }.into()));
        if !ipv6 {
            host.lacks.push("ipv6");
        }
        host
    }

    pub(crate) fn print(&self) {
        for (name, fact) in &self.facts {
            println!("host: {name:<16} {fact}");
        }
    }

    /// Facilities that do not work here, because of a missing package or because they are denied. A test may be skipped only if it needs one of
    /// these.
    pub(crate) fn lacks(&self) -> Vec<&'static str> {
        self.missing.iter().map(|(facility, _)| *facility).chain(self.lacks.iter().copied()).collect()
    }

    /// Facilities whose package is not installed, and that package.
    pub(crate) fn missing(&self) -> &[(&'static str, &'static str)] {
        &self.missing
    }

    /// Installs missing packages, if the option is given or the user agrees on the terminal.
    pub(crate) fn install_missing(self, install: bool) -> Host {
        let mut packages: Vec<&str> = self.missing.iter().map(|(_, package)| *package).collect();
        packages.sort_unstable();
        packages.dedup();
        if packages.is_empty() {
            return self;
        }
        let packages = packages.join(" ");
        let line = install_line(&packages);
        println!("missing packages: {packages}");
        if !self.root || !(install || confirmed(&format!("install them with `{line}`?"))) {
            println!("the tests that need them will not run; install them as root with: {line}");
            return self;
        }
        println!("$ {line}");
        let installed = Command::new("sh").args(["-c", &line]).env("DEBIAN_FRONTEND", "noninteractive").status();
        if !installed.is_ok_and(|status| status.success()) {
            println!("could not install {packages}: the tests that need them will not run");
        }
        let host = Host::probe();
        host.print();
        host
    }
}

/// The shell command that installs packages.
pub(crate) fn install_line(packages: &str) -> String {
    format!("apt-get update && apt-get install -y --no-install-recommends {packages}")
}

/// Asks the user on the terminal. Without a terminal the answer is no.
fn confirmed(question: &str) -> bool {
    let (stdin, mut stdout) = (std::io::stdin(), std::io::stdout());
    if !stdin.is_terminal() || !stdout.is_terminal() {
        return false;
    }
    let _ = write!(stdout, "{question} [y/N] ").and_then(|()| stdout.flush());
    let mut answer = String::new();
    stdin.read_line(&mut answer).is_ok() && matches!(answer.trim(), "y" | "Y" | "yes")
}

/// Whether a program is in `PATH`, or in the directories for root's programs.
pub(crate) fn installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]).any(|dir| dir.join(program).is_file())
}

fn netns_works() -> bool {
    let name = format!("kvraft-probe-{}", std::process::id());
    let added = shell::output("ip", &["netns", "add", &name]).is_some();
    if added {
        shell::output("ip", &["netns", "delete", &name]);
    }
    added
}

/// Creates a TUN device in a temporary network namespace.
fn tun_works() -> bool {
    shell::output("unshare", &["--net", "ip", "tuntap", "add", "kv0", "mode", "tun"]).is_some()
}

/// Creates namespaces as an ordinary user who is root inside.
fn userns_works() -> bool {
    let nobody = ["--reuid=65534", "--regid=65534", "--clear-groups"];
    let inside = ["unshare", "--user", "--map-root-user", "--net", "--mount", "--pid", "--fork", "ip", "link", "set", "lo", "up"];
    shell::output("setpriv", &[&nobody[..], &inside[..]].concat()).is_some()
}

/// Mounts a file system in a temporary mount namespace.
fn mount_works() -> bool {
    shell::output("unshare", &["--mount", "mount", "-t", "tmpfs", "-o", "size=64k", "kvraft-probe", "/mnt"]).is_some()
}

/// Checks the requirements of a separate systemd: an overlay over this machine's files, and writable control groups.
fn systemd_works() -> bool {
    let layer = "mount -t tmpfs probe /mnt; mkdir /mnt/upper /mnt/work /mnt/root
        mount -t overlay probe -o lowerdir=/,upperdir=/mnt/upper,workdir=/mnt/work /mnt/root";
    let groups = "if [ $(stat -f -c %T /sys/fs/cgroup) = cgroup2fs ]; then mount -t cgroup2 probe /mnt/root/mnt
        else mount -t cgroup -o none,name=systemd probe /mnt/root/mnt; fi; test -w /mnt/root/mnt/cgroup.procs";
    let inside = ["--mount", "--pid", "--fork", "--uts", "--ipc", "--net", "--cgroup", "sh", "-ec"];
    shell::output("unshare", &[&inside[..], &[&format!("{layer}\n{groups}")]].concat()).is_some()
}

/// With seccomp, a strict container or Yama, strace starts and fails only when it attaches to a process that is not its child: so that is tried.
fn strace_works() -> bool {
    let Ok(mut unrelated) = Command::new("sleep").arg("0.2").spawn() else { return false };
    let attached = shell::output("strace", &["-f", "-o", "/dev/null", "-p", &unrelated.id().to_string()]).is_some();
    let _ = unrelated.wait();
    attached
}
