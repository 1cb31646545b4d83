//! A simulated machine with its own systemd, on which the package can be installed as in
//! docs/operate/install.md.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::cli::LONG_TIMEOUT;
use crate::wait::{WAIT_MAX, wait_for, wait_until};
use crate::{CommandOutput, process, programs};

/// A simulated machine, made of namespaces in which systemd is the first process. Installed files
/// are visible only inside, and are removed with this value.
pub struct Machine {
    unshare: Child,
    /// The control groups of the machine's processes. systemd creates more below them, which remain
    /// after its end.
    control_groups: Vec<PathBuf>,
}

/// The shell script that creates the namespaces and boots the machine. It joins the control groups
/// first, because the machine sees its own group as the root. Groups of cpuset cannot be joined
/// before they have a processor, and systemd does not use them.
const JOIN: &str = r#"boot=$1; shift; while [ "$1" != -- ]; do echo 0 >"$1/cgroup.procs" 2>/dev/null || true; shift; done; shift
exec unshare --mount --pid --fork --uts --ipc --net --cgroup --kill-child sh -ec "$boot" sh "$@""#;

impl Machine {
    /// Boots a simulated machine that has no network but loopback.
    pub(crate) fn boot() -> Machine {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        sweep();
        let name =
            format!("{NAME}{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let control_groups: Vec<PathBuf> =
            own_groups().into_iter().map(|group| group.join(&name)).collect();
        for group in &control_groups {
            std::fs::create_dir(group).expect("a control group");
        }
        let mut command = Command::new("sh");
        command
            .args(["-c", JOIN, "sh", include_str!("machine.sh")])
            .args(&control_groups)
            .arg("--");
        command.arg(root()).arg(programs::all());
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let machine =
            Machine { unshare: process::spawn(command).expect("sh starts"), control_groups };
        wait_for("systemd runs", WAIT_MAX, || {
            let ran = machine.try_run("systemctl is-system-running")?;
            if ran.stdout.starts_with(b"running") { Ok(()) } else { Err(ran.to_string()) }
        });
        // After each installation, dpkg would read all manual pages of this system.
        machine.run("rm -f /var/lib/man-db/auto-update");
        machine
    }

    /// Builds a Debian package of the programs under test in the machine's `/srv`. `/tmp` would not
    /// do, because it is emptied when the first service starts.
    pub(crate) fn build_package(&self) {
        let xtask = programs::example("xtask");
        let programs = programs::all();
        let programs = programs.display();
        self.run(&format!("{} dist --quick --programs {programs} /srv", xtask.display()));
    }

    /// Starts a machine with the healthy services kvnode@n1 to kvnode@n3, installed by the commands
    /// of docs/operate/install.md.
    ///
    /// # Panics
    ///
    /// Panics if the machine does not boot, a command fails, or the cluster does not become
    /// healthy.
    pub fn with_services() -> Machine {
        let machine = Machine::boot();
        machine.run("for n in 1 2 3 4; do ip address add 10.0.0.$n/32 dev lo; done");
        machine.build_package();
        // As on the page, but in less time than `apt install` takes.
        machine.run("dpkg --install /srv/kvraft_*.deb");
        let [once, on_each, found, ..] = operate_md()[..] else { panic!("too few commands") };
        let once = once
            .strip_prefix("apt install ./kvraft_*.deb\n")
            .expect("the first block begins with that");
        machine.run(&format!("cd /srv; {once}"));
        for number in 1..=3 {
            let commands = on_each.replace(
                "name=n1 address=10.0.0.1\n",
                &format!("name=n{number} address=10.0.0.{number}\n"),
            );
            machine.run(&format!("cd /srv; {commands}"));
        }
        machine.run(found);
        machine.wait_healthy();
        machine
    }

    /// Waits until all services are healthy.
    ///
    /// # Panics
    ///
    /// Panics after [`WAIT_MAX`], and shows the last status.
    pub fn wait_healthy(&self) {
        wait_for("all services are well", WAIT_MAX, || {
            let ran = self.try_run("kvcli --endpoints 10.0.0.1,10.0.0.2,10.0.0.3 status")?;
            if ran.code == 0 && ran.stdout.starts_with(b"healthy") {
                Ok(())
            } else {
                Err(ran.to_string())
            }
        });
    }

    /// Runs a script on the machine as root, in the repository's directory, and returns its output.
    ///
    /// # Panics
    ///
    /// Panics if the script fails, or prints invalid UTF-8.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        let ran =
            self.try_run(script).unwrap_or_else(|error| panic!("{script}: {error}")).expect_code(0);
        String::from_utf8(ran.stdout).expect("text").trim_end().to_owned()
    }

    /// Runs a script on the machine as root, and accepts any exit code.
    ///
    /// # Errors
    ///
    /// Fails if the machine's systemd is not running.
    pub fn try_run(&self, script: &str) -> Result<CommandOutput, String> {
        let pid = self.first_process()?.to_string();
        let mut command = programs::command("nsenter");
        command.args([
            "--target", &pid, "--mount", "--uts", "--ipc", "--net", "--pid", "--cgroup", "--root",
        ]);
        command.arg(format!("--wdns={}", root().display()));
        // The test's own `TMPDIR` does not exist on the machine if it is below `/tmp`.
        command.args(["sh", "-euc", script]).envs([
            ("KVCLI_TIMEOUT", LONG_TIMEOUT),
            ("KVCLI_TLS", "/srv/certs/client-admin.pem"),
            ("TMPDIR", "/tmp"),
        ]);
        command.env_remove("KVCLI_CONFIG"); // the machine has settings files of its own
        Ok(CommandOutput::run(command, b""))
    }

    /// Copies the file `from` on the real machine, with its permissions, to the absolute path `to`
    /// on this simulated machine.
    ///
    /// # Panics
    ///
    /// Panics if the machine does not run, or the copy fails.
    pub fn copy_in(&self, from: &Path, to: &str) {
        let pid = self.first_process().expect("systemd runs");
        std::fs::copy(from, format!("/proc/{pid}/root{to}")).expect("a copy");
    }

    /// Returns a numeric property of a systemd unit.
    ///
    /// # Panics
    ///
    /// Panics if `systemctl` fails, or the property is not a number.
    pub fn number(&self, unit: &str, name: &str) -> u64 {
        let text = self.property(unit, name);
        text.parse().unwrap_or_else(|_| panic!("{name} of {unit} is {text:?}"))
    }

    /// Returns a property of a systemd unit.
    ///
    /// # Panics
    ///
    /// Panics if `systemctl` fails.
    pub fn property(&self, unit: &str, name: &str) -> String {
        self.run(&format!("systemctl show --property={name} --value {unit}"))
    }

    /// Returns the process id of systemd, once it runs.
    pub(crate) fn first_process(&self) -> Result<u32, String> {
        let of = self.unshare.id();
        let children = std::fs::read_to_string(format!("/proc/{of}/task/{of}/children"))
            .map_err(|error| error.to_string())?;
        let pid = children.split_whitespace().next().ok_or("no first process")?;
        let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline"))
            .map_err(|error| error.to_string())?;
        if !line.starts_with("/lib/systemd/systemd") {
            return Err(format!("process {pid} is still {line:?}"));
        }
        pid.parse().map_err(|_| format!("{pid:?} is no process"))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = self.unshare.kill();
        let _ = self.unshare.wait();
        // The end of its parent kills systemd, and the end of systemd kills all other processes.
        if !std::thread::panicking() {
            wait_until("its control groups are empty", WAIT_MAX, || {
                self.control_groups.iter().all(|group| remove(group))
            });
        }
    }
}

/// Returns the shell code blocks of the pages for operators in docs/operate, in order. The second
/// block is meant to be run once on each of a cluster's three machines. The drill at the end of
/// backup.md is left out, because it builds a cluster of its own.
///
/// # Panics
///
/// Panics if that page has no drill.
pub fn operate_md() -> Vec<&'static str> {
    let backup = include_str!("../../docs/operate/backup.md");
    let backup = page::before(backup, "The drill");
    let pages = [
        include_str!("../../docs/operate/install.md"),
        include_str!("../../docs/operate/members.md"),
        include_str!("../../docs/operate/upgrade.md"),
        backup,
        include_str!("../../docs/operate/monitoring.md"),
        include_str!("../../docs/operate/access.md"),
    ];
    pages.into_iter().flat_map(page::shell_blocks).collect()
}

/// Returns the root directory of the repository.
fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("a workspace")
}

/// The prefix of the control groups' names; the id of the process that created them follows.
const NAME: &str = "kvraft-machine-";

/// Returns the control groups of this process, one for each hierarchy.
fn own_groups() -> Vec<PathBuf> {
    let text = std::fs::read_to_string("/proc/self/cgroup").expect("our control groups");
    let place = |line: &str| {
        let (names, path) = line.split_once(':')?.1.split_once(':')?;
        let hierarchy = match names {
            "" if Path::new("/sys/fs/cgroup/unified").is_dir() => "unified",
            names => names.strip_prefix("name=").unwrap_or(names),
        };
        let group = Path::new("/sys/fs/cgroup").join(hierarchy).join(path.trim_start_matches('/'));
        group.join("cgroup.procs").is_file().then_some(group)
    };
    text.lines().filter_map(place).collect()
}

/// Removes the control groups of machines whose test programs were killed.
fn sweep() {
    for entry in
        own_groups().iter().filter_map(|group| std::fs::read_dir(group).ok()).flatten().flatten()
    {
        let name = entry.file_name().to_string_lossy().into_owned();
        let maker =
            name.strip_prefix(NAME).and_then(|rest| rest.split('-').next()).map(str::to_owned);
        if maker.is_some_and(|pid| !Path::new("/proc").join(pid).exists()) {
            remove(&entry.path());
        }
    }
}

/// Removes a control group and those below it, unless there are processes in them.
fn remove(group: &Path) -> bool {
    let below = std::fs::read_dir(group)
        .into_iter()
        .flatten()
        .flatten()
        .filter(|entry| entry.path().is_dir());
    for entry in below {
        remove(&entry.path());
    }
    std::fs::remove_dir(group).is_ok() || !group.exists()
}
