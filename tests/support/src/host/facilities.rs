//! Programs and privileges that some tests need. A probe never runs our own programs, so a bug in
//! them cannot cause a skip.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Mutex;

use super::succeeds;

/// The external programs that some tests need, each with the Debian package that provides it.
const PACKAGES: [(&str, &str); 32] = [
    ("age", "age"),
    ("ansible-lint", "ansible-lint"),
    ("ansible-playbook", "ansible-core"),
    ("chromium", "chromium"),
    ("curl", "curl"),
    ("dockerd", "docker.io"),
    ("etcd", "etcd-server"),
    ("faketime", "faketime"),
    ("git", "git"),
    ("haproxy", "haproxy"),
    ("ip", "iproute2"),
    ("iptables", "iptables"),
    ("jq", "jq"),
    ("logrotate", "logrotate"),
    ("mkfs.ext4", "e2fsprogs"),
    ("mkfs.xfs", "xfsprogs"),
    ("nats-server", "nats-server"),
    ("nginx", "nginx-light"),
    ("node", "nodejs"),
    ("openssl", "openssl"),
    ("prometheus", "prometheus"),
    ("redis-server", "redis-server"),
    ("script", "bsdutils"),
    ("setpriv", "util-linux"),
    ("ssh", "openssh-client"),
    ("sshd", "openssh-server"),
    ("strace", "strace"),
    ("sudo", "sudo"),
    ("systemd-analyze", "systemd"),
    ("unshare", "util-linux"),
    ("yq", "yq"),
    ("zsh", "zsh"),
];

/// Returns the packages that tests need and that are not installed.
pub fn missing_packages() -> BTreeSet<&'static str> {
    let programs = PACKAGES
        .into_iter()
        .filter(|(program, _)| !succeeds(&format!("command -v {program}")))
        .map(|(_, package)| package);
    let modules = [(REQUESTS, "python3-requests"), (VENV, "python3-venv")]
        .into_iter()
        .filter(|(probe, _)| !succeeds(probe))
        .map(|(_, package)| package);
    programs.chain(modules).collect()
}

/// Returns the virtual environment in which the Python package is built and tested: `KVRAFT_VENV`,
/// or else one that all checkouts share, including the copies for mutants.
pub fn python_environment() -> PathBuf {
    std::env::var_os("KVRAFT_VENV").unwrap_or_else(|| "/usr/local/lib/kvraft-venv".into()).into()
}

/// Returns the interpreter of [`python_environment`].
pub fn python() -> PathBuf {
    python_environment().join("bin/python3")
}

/// Returns a description of what `facility` needs, or `None` if it works on this machine. Each
/// facility is probed once per process.
///
/// # Panics
///
/// Panics if `facility` is not a known name.
pub fn unmet_need(facility: &str) -> Option<&'static str> {
    static KNOWN: Mutex<BTreeMap<String, Option<&str>>> = Mutex::new(BTreeMap::new());
    *KNOWN
        .lock()
        .expect("no probe has panicked")
        .entry(facility.to_owned())
        .or_insert_with(|| probe(facility))
}

fn probe(facility: &str) -> Option<&'static str> {
    let (need, works) = match facility {
        "age" => ("age and gzip", succeeds("age --version; gzip --version")),
        "ansible" => ("Ansible and ansible-lint from the distribution", succeeds(ANSIBLE)),
        "browser" => ("chromium", succeeds("chromium --version")),
        "containers" => (
            "root, namespaces, iproute2, curl, openssl and the yq that wraps jq",
            succeeds(CONTAINERS),
        ),
        "curl" => ("curl", succeeds("curl --version")),
        "disks" => {
            ("root, FUSE, loop devices, mkfs.ext4, mkfs.xfs and a C compiler", succeeds(DISKS))
        }
        "docker" => (
            "root, Docker Engine with Compose 2, iproute2, curl, overlayfs and control groups",
            succeeds(DOCKER),
        ),
        "dpkg" => ("dpkg", succeeds("dpkg-deb --version")),
        "etcd" => ("etcd, curl and python3", succeeds("etcd --version; curl -V; python3 -V")),
        "faketime" => ("faketime and space in /dev/shm", succeeds("faketime -f +1 date")),
        "files" => ("a limit of 5,000 open files (ulimit -Hn)", succeeds("ulimit -Sn 5000")),
        "git" => ("git and tar", succeeds("git --version; tar --version")),
        "iptables" => ("root and iptables", succeeds("iptables -w -S")),
        "ipv6" => ("IPv6 on loopback", TcpListener::bind("[::1]:0").is_ok()),
        "jq" => ("jq and curl", succeeds("jq --version; curl --version")),
        "mount" => (
            "root, util-linux and mount namespaces",
            succeeds("unshare --mount mount -t tmpfs probe /mnt"),
        ),
        "nats" => ("NATS, curl and python3", succeeds("nats-server -v; curl -V; python3 -V")),
        "netns" => {
            ("root, iproute2 and network namespaces", succeeds("unshare --net ip link set lo up"))
        }
        "nginx" => ("nginx", succeeds("nginx -v")),
        "prometheus" => ("prometheus and curl", succeeds("prometheus --version; curl --version")),
        "openssl" => ("openssl", succeeds("openssl version")),
        "proxies" => (
            "nginx, haproxy, Node 18 and Python's requests",
            succeeds(&format!("nginx -v; haproxy -v; node -e fetch; {REQUESTS}")),
        ),
        "promtool" => ("promtool", succeeds("promtool --version")),
        "ptrace" => ("strace and the permission to attach it", succeeds(PTRACE)),
        "python" => (
            "a Python environment with urllib3 and flit_core, from `--install` or in KVRAFT_VENV",
            succeeds(&format!("'{}' -B -c 'import flit_core, urllib3'", python().display())),
        ),
        "redis" => ("Redis and python3", succeeds("redis-server -v; redis-cli -v; python3 -V")),
        "s3" => ("rclone 1.65 or newer, which `--install` gets with micromamba", succeeds(S3)),
        "setuid" => ("root and util-linux", succeeds("setpriv --reuid=65534 --clear-groups true")),
        "ssh" => ("OpenSSH's client and server, sudo and veth devices", succeeds(SSH)),
        "static" => ("user namespaces and a static glibc 2.34 or newer", succeeds(STATIC)),
        "systemd" => (
            "root, systemd, dpkg, iproute2, overlayfs and writable control groups",
            succeeds(SYSTEMD),
        ),
        "systemd-analyze" => ("systemd", succeeds("systemd-analyze --version")),
        "terminal" => {
            ("script and pseudo-terminals", succeeds("script -qec true /dev/null < /dev/null"))
        }
        "tun" => (
            "root, iproute2 and /dev/net/tun",
            succeeds("unshare --net ip tuntap add kv0 mode tun"),
        ),
        "userns" => ("root, iproute2 and user namespaces for ordinary users", succeeds(USERNS)),
        "zsh" => ("zsh", succeeds("zsh --version")),
        _ => panic!("no such facility: {facility}"),
    };
    (!works).then_some(need)
}

/// A script that probes for user namespaces and static linking. It uses `closefrom`, which is new
/// in glibc 2.34.
const STATIC: &str = "unshare --map-root-user --mount true
    echo 'int main() { closefrom(3); }' | cc -static -include unistd.h -x c -o /dev/null -";

/// A script that probes for the block devices of `chaos`.
const DISKS: &str = "test -w /dev/fuse; test -w /dev/loop-control; cc --version
    grep '^[^ ]* /dev devtmpfs ' /proc/self/mounts; mkfs.ext4 -V; mkfs.xfs -V
    grep -w xfs /proc/filesystems || modprobe xfs";

/// A script that probes for Ansible in the system's Python, where every user can run it.
const ANSIBLE: &str = "test -x /usr/bin/ansible-playbook; command -v ansible-lint
    /usr/bin/python3 -c 'import ansible, cryptography'";

const SSH: &str = "command -v ssh; test -x /usr/sbin/sshd; command -v sudo
    unshare --net sh -ec 'ip link add type bridge; ip link add type veth'";

/// A script that probes for an rclone that can serve S3. It searches the help for an option,
/// because an older rclone does not fail, but prints the general help of `serve`.
const S3: &str = "rclone serve s3 --help | grep -q -e --auth-key";

const REQUESTS: &str = "/usr/bin/python3 -c 'import requests'";

/// A script that probes for the part of `venv` that Debian packs separately.
const VENV: &str = "/usr/bin/python3 -c 'import ensurepip'";

/// A script that probes for the tools and namespaces with which tests imitate a container engine.
const CONTAINERS: &str = "curl --version; openssl version; echo 'a: 1' | yq --arg b c .a
    unshare --net --pid --fork --mount-proc sh -ec 'ip link add type bridge; ip link add type veth'";

/// A script that probes for what tests need to start their own Docker Engine. It changes `HOME`,
/// because those tests cannot use a Compose plugin in the user's home directory.
const DOCKER: &str = "dockerd --version; HOME=/nonexistent docker compose version; curl --version
    test -w /sys/fs/cgroup/cgroup.procs || test -w /sys/fs/cgroup/devices/cgroup.procs
    unshare --mount --pid --fork --uts --ipc --net --cgroup sh -ec '
        ip link add type bridge; ip link add type veth; iptables -w -t nat -S
        mount -t tmpfs probe /mnt; mkdir /mnt/upper /mnt/work /mnt/root
        mount -t overlay probe -o lowerdir=/,upperdir=/mnt/upper,workdir=/mnt/work /mnt/root'";

/// A script that probes whether strace may attach to a process. With seccomp, a strict container or
/// Yama, strace fails only when it attaches to a process that is not its child.
const PTRACE: &str = "strace -o /dev/null -p $$ &
    until grep -q '^TracerPid:.[1-9]' /proc/$$/status; do kill -0 $!; sleep 0.05; done";

/// A script that probes whether an ordinary user can create namespaces and be root inside.
const USERNS: &str = "setpriv --reuid=65534 --regid=65534 --clear-groups unshare --user \
                      --map-root-user --net --mount --pid --fork ip link set lo up";

/// A script that probes for what a separate systemd needs: an overlay over this machine's files,
/// and writable control groups.
const SYSTEMD: &str = "systemctl --version; dpkg-deb --version
    unshare --mount --pid --fork --uts --ipc --net --cgroup sh -ec '
        ip link set lo up
        mount -t tmpfs probe /mnt; mkdir /mnt/upper /mnt/work /mnt/root
        mount -t overlay probe -o lowerdir=/,upperdir=/mnt/upper,workdir=/mnt/work /mnt/root
        if [ $(stat -f -c %T /sys/fs/cgroup) = cgroup2fs ]; then mount -t cgroup2 probe \
                       /mnt/root/mnt
        else mount -t cgroup -o none,name=systemd probe /mnt/root/mnt; fi
        test -w /mnt/root/mnt/cgroup.procs'";
