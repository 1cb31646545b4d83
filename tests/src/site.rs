//! Simulated machines on one network, which an operator manages over SSH as in
//! docs/operate/ansible.md.

use std::process::Command;

use test_support::host;

use crate::CommandOutput;
use crate::cli::LONG_TIMEOUT;
use crate::machine::Machine;
use crate::page::blocks_under;
use crate::wait::{WAIT_MAX, wait_until};

const PAGE: &str = include_str!("../../docs/operate/ansible.md");

/// The command that runs the Ansible playbook. To found a new cluster, add `-e kvraft_found=true`.
pub const PLAYBOOK: &str =
    "ansible-playbook -i inventory.yml /usr/share/kvraft/ansible/cluster.yml";

/// The setup script for every machine: it sets the host name to `$name`, writes `/etc/hosts`, and
/// adds the user `ops`, who may use `sudo`. As on a fresh Debian, the machine's own name resolves
/// to a loopback address.
const COMMON_SETUP: &str = r#"
    hostname $name
    rm -f /etc/hosts /etc/resolv.conf
    printf '%s\n' '127.0.0.1 localhost' "127.0.1.1 $name" > /etc/hosts
    for n in 1 2 3 4 5; do [ db$n = $name ] || echo "10.0.0.$n db$n"; done >> /etc/hosts
    useradd --create-home --shell /bin/bash --password '*' ops
    echo 'ops ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/ops
    install -d -o ops -m 0700 /home/ops/.ssh"#;

/// The script that starts the SSH server of a host, with a new host key.
const START_SSH: &str = "
    ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/test_key
    mkdir -p /run/sshd
    systemd-run --unit=test-sshd /usr/sbin/sshd -D -f /dev/null \
        -h /etc/ssh/test_key -o 'Subsystem=sftp internal-sftp'";

/// A network of simulated machines: an admin machine, and the hosts db1, db2, ... at 10.0.0.1,
/// 10.0.0.2, ... The network is not visible from the real machine.
pub struct Site {
    /// The machine from which the user `ops` manages the hosts. Our Debian package is in that
    /// user's home directory.
    pub admin: Machine,
    /// The machines for the nodes, db1 first. They boot without kvraft installed.
    pub hosts: Vec<Machine>,
}

impl Site {
    /// Returns whether the test `name` must be skipped, because this machine lacks Ansible,
    /// systemd, SSH or jq.
    #[must_use]
    pub fn is_unavailable(name: &str) -> bool {
        ["ansible", "systemd", "ssh", "jq"].into_iter().any(|facility| host::lacks(facility, name))
    }

    /// Boots the admin machine and `host_count` hosts, which may be at most five.
    ///
    /// # Panics
    ///
    /// Panics if a machine does not boot, or a command fails.
    pub fn start(host_count: usize) -> Site {
        let admin = Machine::boot();
        admin.build_package();
        admin.run(&format!(
            "name=admin; {COMMON_SETUP}
            ip link add lan up type bridge
            ip address add 10.0.0.9/24 dev lan
            # apt has no network here, and nobody to answer its questions.
            rm -rf /var/lib/apt/lists/*
            echo 'APT::Get::Assume-Yes true;' > /etc/apt/apt.conf.d/99yes
            mv /srv/kvraft_*.deb /home/ops/kvraft_0.5.0_amd64.deb"
        ));
        let mut site = Site { admin, hosts: Vec::new() };
        site.run("ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519");
        for _ in 0..host_count {
            site.add_host();
        }
        site
    }

    /// Boots one more host, and lets the user `ops` log in to it over SSH from the admin machine.
    ///
    /// # Panics
    ///
    /// Panics if the machine does not boot, or a command fails.
    pub fn add_host(&mut self) {
        let number = self.hosts.len() + 1;
        let machine = Machine::boot();
        let [admin_pid, host_pid] =
            [&self.admin, &machine].map(|machine| machine.first_process().expect("systemd runs"));
        let mut link = Command::new("ip");
        let args = format!(
            "link add db{number} netns {admin_pid} type veth peer name eth0 netns {host_pid}"
        );
        link.args(args.split(' '));
        CommandOutput::run(link, b"").expect_code(0);
        self.admin.run(&format!("ip link set db{number} up master lan"));

        let user_key = self.run("cat .ssh/id_ed25519.pub");
        machine.run(&format!(
            "name=db{number}; {COMMON_SETUP}
            ip address add 10.0.0.{number}/24 dev eth0
            ip link set eth0 up
            echo '{user_key}' > /home/ops/.ssh/authorized_keys
            {START_SSH}"
        ));
        let host_key = machine.run("cat /etc/ssh/test_key.pub");
        self.run(&format!("echo 'db{number},10.0.0.{number} {host_key}' >> .ssh/known_hosts"));
        wait_until("the host accepts logins", WAIT_MAX, || {
            self.try_run(&format!("ssh db{number} true")).code == 0
        });
        self.hosts.push(machine);
    }

    /// Runs a script as `ops` in that user's home directory on the admin machine, and returns its
    /// output, which includes standard error.
    ///
    /// # Panics
    ///
    /// Panics if the script fails.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        text(&self.try_run(script).expect_code(0))
    }

    /// Runs a script on the admin machine, expects it to fail and to print all of `words`, and
    /// returns its output.
    ///
    /// # Panics
    ///
    /// Panics if the script succeeds, or a word is missing.
    #[track_caller]
    pub fn expect_failure(&self, script: &str, words: &[&str]) -> String {
        let ran = self.try_run(script).expect_stdout(words);
        assert_ne!(ran.code, 0, "{ran}");
        text(&ran)
    }

    /// Runs the commands below a heading of docs/operate/ansible.md, and returns their output.
    ///
    /// # Panics
    ///
    /// Panics if a command fails.
    #[track_caller]
    pub fn follow(&self, heading: &str) -> String {
        self.run(&Site::commands(heading).concat())
    }

    /// Returns the blocks of commands below a heading of docs/operate/ansible.md.
    pub fn commands(heading: &str) -> Vec<&'static str> {
        blocks_under(PAGE, heading)
    }

    fn try_run(&self, script: &str) -> CommandOutput {
        let script = format!(
            "[ ! -e certs/kvcli.toml ] || export KVCLI_CONFIG=$PWD/certs/kvcli.toml\n{script}"
        );
        let as_ops = format!(
            "cd /home/ops; exec setpriv --reuid=ops --regid=ops --init-groups env -i HOME=/home/ops \
             USER=ops PATH=/usr/bin:/bin LC_ALL=C.UTF-8 KVCLI_TIMEOUT={LONG_TIMEOUT} \
             bash -euc '{}' 2>&1",
            script.replace('\'', r"'\''")
        );
        self.admin.try_run(&as_ops).expect("the admin machine runs")
    }

    /// Runs `action` while a client keeps incrementing a counter, and checks that no write fails or
    /// is lost. `options` are extra command-line options for that client's `kvcli`.
    ///
    /// # Panics
    ///
    /// Panics if a write fails, or if the counter does not match the number of writes.
    pub fn under_writes<T>(&self, options: &str, action: impl FnOnce() -> T) -> T {
        // A copy of the client, because the action may replace the package.
        self.run(&format!(
            "rm -f enough ended; cp /usr/bin/kvcli writer; kvcli {options} put writes 0
            (until [ -e enough ]; do ./writer {options} incr writes || echo failed; sleep 0.1; done
            touch ended) > writes 2>&1 < /dev/null &"
        ));
        let result = action();
        self.run("touch enough");
        wait_until("the writer has ended", WAIT_MAX, || self.try_run("test -e ended").code == 0);
        let writes = self.run("cat writes");
        assert!(!writes.contains("failed"), "{writes}");
        let counter = self.run(&format!("kvcli {options} get writes"));
        assert_eq!(counter, writes.lines().count().to_string(), "{writes}");
        host::report(format!("{counter} writes, none failed"));
        result
    }

    /// Returns the process id of the node on each host, or 0 for a host without a running node.
    pub fn pids(&self) -> Vec<u64> {
        self.hosts.iter().map(|host| unit_number(host, "MainPID")).collect()
    }

    /// Returns the process id of the archiver on each host, or 0 for a host without one.
    pub fn archiver_pids(&self) -> Vec<u64> {
        self.hosts.iter().map(|host| host.number("kvarchive", "MainPID")).collect()
    }

    /// Returns the roles of the archivers' user, separated by commas.
    pub fn archiver_roles(&self) -> String {
        let filter = r#".[] | select(.name == "kvarchive") | [.roles[].role] | join(",")"#;
        self.run(&format!("kvcli user list -o json | jq -r '{filter}'"))
    }

    /// Runs `action`, and checks that it restarts every node, but never two at the same time.
    ///
    /// # Panics
    ///
    /// Panics if a node was not restarted, or if one was stopped before another one ran again.
    #[track_caller]
    pub fn expect_rolling_restart<T>(&self, action: impl FnOnce() -> T) -> T {
        let before = self.pids();
        let result = action();
        for (old, new) in before.iter().zip(self.pids()) {
            assert!(new != 0 && new != *old, "a node was not restarted");
        }
        // The machines share one kernel, and so one monotonic clock.
        let outage = |host| {
            let stopped = unit_number(host, "ActiveExitTimestampMonotonic");
            let started = unit_number(host, "ActiveEnterTimestampMonotonic");
            [stopped, started]
        };
        let mut outages: Vec<[u64; 2]> = self.hosts.iter().map(outage).collect();
        outages.sort_unstable();
        assert!(outages.concat().is_sorted(), "two nodes were down together: {outages:?}");
        result
    }

    /// Runs the playbook with `options`, and checks that it succeeds without any change.
    ///
    /// # Panics
    ///
    /// Panics if the playbook fails, reports a change, or restarts a node.
    #[track_caller]
    pub fn expect_no_change(&self, options: &str) -> String {
        let before = self.pids();
        let output = self.run(&format!("{PLAYBOOK} {options}"));
        let is_unchanged = |line: &str| !line.contains(" changed=") || line.contains(" changed=0 ");
        assert!(output.contains(" changed=0 ") && output.lines().all(is_unchanged), "{output}");
        assert_eq!(self.pids(), before);
        output
    }
}

/// Returns a numeric property of the host's only service `kvnode@NAME`, or 0 if it has none.
fn unit_number(host: &Machine, property: &str) -> u64 {
    let value = host.run(&format!("systemctl show --value --property={property} 'kvnode@*'"));
    if value.is_empty() { 0 } else { value.parse().expect("one number") }
}

fn text(output: &CommandOutput) -> String {
    String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
}
