//! Tests the Ansible playbook by installing, changing and repairing a cluster with the commands of
//! docs/operate/ansible.md, including mistakes that operators make. A failed check panics.

mod archivers; // archivers, the CA and the audit log

use std::path::Path;

use tests::machine::{Machine, operate_md};
use tests::site::{PLAYBOOK, Site};
use tests::wait::{WAIT_MAX, wait_until};

/// An `ansible-playbook` option that shortens the playbook's timeout, for runs that are expected to
/// time out.
const IMPATIENT: &str = "-e kvraft_timeout_seconds=10";

/// An `ansible-playbook` option that changes one setting, the log level, on all nodes.
const NEW_SETTING: &str = "-e '{kvraft_settings: {log: debug}}'";

/// One scenario of the playbook test. It must leave the cluster healthy for the next scenario.
type Step = fn(&mut Site);

/// Runs all scenarios of the playbook test in order, on one cluster with archivers and on one
/// without. Returns true, or panics on a failure.
pub(crate) fn life() -> bool {
    run(&archivers::STEPS);
    run(&[
        ("founding needs the variable, and open ports", found),
        ("a mistyped inventory changes nothing", mistype_the_inventory),
        ("a new setting and a new package", change_and_upgrade),
        ("a bad setting costs one node at most", set_a_bad_setting),
        ("a host that is down stops the run", take_a_host_down),
        ("a node that the majority needs keeps running", cut_a_node_off),
        ("an interrupted run is finished by the next", interrupt),
        ("certificates are renewed, also when they have expired", renew_certificates),
        ("a revocation reaches all nodes", revoke_a_certificate),
        ("a lost disk", lose_a_disk),
        ("five hosts, and three again", grow_and_shrink),
        ("all disks are lost", lose_all_disks),
        ("the tarball", switch_to_the_tarball),
    ]);
    true
}

fn run(steps: &[(&str, Step)]) {
    let mut site = Site::start(3);
    for (name, step) in steps {
        println!("  {name}");
        step(&mut site);
    }
}

fn found(site: &mut Site) {
    let [install, write_inventory, ..] = Site::commands("Set up a cluster")[..] else {
        panic!("too few commands")
    };
    site.run(&format!("{install}{write_inventory}"));
    site.expect_failure(PLAYBOOK, &["-e kvraft_found=true"]);
    expect_no_data(site);

    let rule = "INPUT -p tcp --dport 7217 -j REJECT";
    site.hosts[2].run(&format!("iptables -A {rule}"));
    let found = format!("{PLAYBOOK} -e kvraft_found=true {IMPATIENT}");
    site.expect_failure(&found, &["cannot connect to db3:7217"]);
    expect_no_data(site);
    site.hosts[2].run(&format!("iptables -D {rule}"));

    site.follow("Set up a cluster");
    site.expect_no_change("");
}

fn mistype_the_inventory(site: &mut Site) {
    let before = site.pids();
    for (edit, advice) in [
        ("s/^kvraft:/kvarft:/", "no hosts in the group kvraft"),
        ("s/kvraft_package/kvraft_pakage/", "Did you mean kvraft_package?"),
        ("s/_amd64/_amd46/", "cannot read /home/ops/kvraft_0.5.0_amd46.deb"),
        ("s/db3:/bd3:/", "bd3 cannot be inspected"),
        ("/db3:/d", "The member db3 at db3:7217 is not in the inventory"),
        ("s/db3:/db3: {kvraft_name: n3}/", "db3 has the node db3"),
        ("s/db3:/db3: {kvraft_address: 10.0.0.33}/", "db3 does not have that address"),
        ("s/db3:/db3: {ansible_host: 10.0.0.2}/", "db2 and db3 are the same machine"),
        ("s/  vars:/&\\n    kvraft_certs_dir: cert/", "there is no /home/ops/cert/ca.crt"),
    ] {
        site.run(&format!("sed '{edit}' inventory.yml > mistyped.yml"));
        let playbook = PLAYBOOK.replace("inventory.yml", "mistyped.yml");
        site.expect_failure(&format!("{playbook} -e kvraft_found=true"), &[advice]);
    }
    site.expect_failure(&format!("{PLAYBOOK} --limit db1"), &["do not use --limit"]);
    assert_eq!(site.pids(), before);
    site.expect_no_change("");
}

fn change_and_upgrade(site: &mut Site) {
    site.expect_rolling_restart(|| site.under_writes("", || site.follow("Change a setting")));
    site.follow("Settings for one host");
    assert!(
        site.hosts[2].run("cat /etc/kvnode/db3.toml").ends_with("true\nmax-data-bytes = \"1GiB\"")
    );
    site.run("sed -i 's/db3: .*/db3:/' inventory.yml");
    repack(site, "kvraft_next.deb", "echo >> usr/bin/kvnode", "0.5.0+next");
    site.expect_rolling_restart(|| site.under_writes("", || site.follow("Upgrade")));
    for host in &site.hosts {
        assert_eq!(host.run("dpkg-query --show --showformat='${Version}' kvraft"), "0.5.0+next");
    }
    site.expect_no_change("");
}

fn set_a_bad_setting(site: &mut Site) {
    let before = site.pids();
    let mistyped = format!("{PLAYBOOK} -e '{{kvraft_settings: {{max-data-byte: 1GiB}}}}'");
    let no_directory = format!("{PLAYBOOK} -e '{{kvraft_settings: {{audit-log: /srv/none/log}}}}'");
    site.expect_failure(&mistyped, &["Nothing was changed", "did you mean max-data-bytes?"]);
    site.expect_failure(&format!("{no_directory} --check"), &["cannot use /srv/none/log"]);
    let with_renewal = format!("kvnode certs renew node-db1 node-db2 node-db3; {no_directory}");
    site.expect_failure(&with_renewal, &["keeps its old ones", "/srv/none/log"]);
    site.run(
        "for n in 1 2 3; do ssh db$n sudo cat /etc/kvnode/db$n.pem > certs/node-db$n.pem; done",
    );
    assert_eq!(site.pids(), before);
    site.expect_no_change("");

    // The check passes, but the sandbox of the service does not let the node write there.
    for host in &site.hosts {
        host.run("install -d -o kvnode /srv/audit");
    }
    let unwritable = format!("{PLAYBOOK} -e '{{kvraft_settings: {{audit-log: /srv/audit/log}}}}'");
    site.under_writes("", || {
        for _ in 0..2 {
            site.expect_failure(&unwritable, &["/srv/audit/log", "No further node was touched"]);
            assert_eq!(restart_count(site, &before), 1);
        }
        site.run(PLAYBOOK);
    });
    assert_eq!(restart_count(site, &before), 1);

    // With this limit, a node starts and follows its leader, but could accept no write.
    site.run("for n in 1 2 3; do head -c 1M /dev/zero | kvcli put large/$n -; done");
    let before = site.pids();
    let too_small =
        format!("{PLAYBOOK} {IMPATIENT} -e '{{kvraft_settings: {{max-data-bytes: 1MiB}}}}'");
    site.expect_failure(&too_small, &["degraded", "No further node was touched"]);
    site.run(&format!("{PLAYBOOK}; kvcli delete --prefix large/"));
    assert_eq!(restart_count(site, &before), 1);
}

fn take_a_host_down(site: &mut Site) {
    let before = site.pids();
    site.admin.run("ip link set db3 down");
    let advice = ["db3 cannot be inspected", "kvcli member remove db3"];
    site.expect_failure(&format!("{PLAYBOOK} {NEW_SETTING}"), &advice);
    site.admin.run("ip link set db3 up");
    site.run("kvcli wait --all");
    assert_eq!(site.pids(), before);
}

fn cut_a_node_off(site: &mut Site) {
    let before = site.pids();
    let rules = |verb: &str| {
        format!(
            "for chain in INPUT OUTPUT; do for end in sport dport; do
                iptables {verb} $chain -p tcp --$end 7217 -j REJECT
            done; done"
        )
    };
    site.hosts[2].run(&rules("-A"));
    // Only the healthy nodes get a change, so the run has no reason to begin with db3.
    site.run("sed 's/db[12]:/& {kvraft_host_settings: {log: debug}}/' inventory.yml > two.yml");
    let playbook = PLAYBOOK.replace("inventory.yml", "two.yml");
    site.expect_failure(&format!("{playbook} {IMPATIENT}"), &["the majority needs it", "db3"]);
    assert_eq!(site.pids(), before);

    // If a run is interrupted while it waits, it must not restart the node later.
    site.run(&format!("setsid {playbook} > /dev/null 2>&1 & echo $! > run.pid"));
    let is_waiting = || {
        let steps = "pgrep -f '^/usr/bin/kvcli .*pem.new' || true";
        site.hosts.iter().any(|host| !host.run(steps).is_empty())
    };
    wait_until("the run waits for db3", 3 * WAIT_MAX, is_waiting);
    site.run("kill -9 -- -$(cat run.pid)");
    wait_until("its step has ended", WAIT_MAX, || {
        site.hosts.iter().all(|host| host.run("find /etc/kvnode -name '*.new'").is_empty())
    });
    site.hosts[2].run(&rules("-D"));
    site.run("kvcli wait --all");
    assert_eq!(site.pids(), before);

    // The cluster works, but clients cannot reach db3.
    let rule = "INPUT -i eth0 -p tcp --dport 7117 -j REJECT";
    site.hosts[2].run(&format!("iptables -A {rule}"));
    site.expect_failure(&format!("{PLAYBOOK} {IMPATIENT}"), &["degraded", "db3"]);
    site.hosts[2].run(&format!("iptables -D {rule}"));
    site.expect_no_change("");
}

fn interrupt(site: &mut Site) {
    let before = site.pids();
    site.run(&format!("setsid {PLAYBOOK} {NEW_SETTING} > /dev/null 2>&1 & echo $! > run.pid"));
    wait_until("the first node has restarted", 3 * WAIT_MAX, || restart_count(site, &before) > 0);
    site.run("kill -9 -- -$(cat run.pid)");
    assert!(restart_count(site, &before) < 3);
    site.under_writes("", || site.run(&format!("{PLAYBOOK} {NEW_SETTING}")));
    assert_eq!(restart_count(site, &before), 3);
    site.expect_no_change(NEW_SETTING);
}

fn renew_certificates(site: &mut Site) {
    site.expect_rolling_restart(|| site.under_writes("", || site.follow("Certificates")));

    // These certificates were issued almost a year ago, and expire in half a minute.
    site.run(
        "faketime -f -$((365 * 24 * 3600 - 30)) kvnode certs renew
        for host in db1 db2 db3; do
            ssh $host sudo tee /etc/kvnode/$host.pem < certs/node-$host.pem > /dev/null
        done",
    );
    wait_until("the certificates have expired", WAIT_MAX, || {
        site.run("kvcli --timeout 5s get greeting || true").contains("expired")
    });
    site.expect_rolling_restart(|| site.run(PLAYBOOK));
    assert_eq!(site.run("kvcli get greeting"), "hello");
}

fn revoke_a_certificate(site: &mut Site) {
    site.run(
        "kvnode certs client app; cp certs/client-app.pem stolen.pem; kvcli --tls stolen.pem wait
        cd certs; touch index; echo 01 > number
        printf '%s\\n' [ca] default_ca=own [own] database=index crlnumber=number default_md=sha256 \
            certificate=ca.crt private_key=ca.key > ca.conf
        openssl ca -config ca.conf -revoke client-app.crt
        openssl ca -config ca.conf -gencrl -crldays 3650 >> ca.crt",
    );
    site.expect_rolling_restart(|| site.run(PLAYBOOK));
    site.expect_failure("kvcli --tls stolen.pem wait", &["revoked"]);
    site.expect_no_change("");
}

fn lose_a_disk(site: &mut Site) {
    wipe(&site.hosts[2]);
    let before = site.pids();
    let advice = ["kvcli member replace db3 db3=db3:7217"];
    site.expect_failure(&format!("{PLAYBOOK} -e kvraft_found=true {NEW_SETTING}"), &advice);
    assert_eq!(site.pids()[..2], before[..2]);
    site.under_writes("", || site.follow("A disk is lost"));
    site.run("kvcli status");
}

fn grow_and_shrink(site: &mut Site) {
    site.add_host();
    site.add_host();
    let [grow, shrink] = Site::commands("Add or remove a host")[..] else { panic!("two blocks") };
    let output = site.under_writes("", || site.run(grow));
    assert!(output.contains("kvcli member add db5=db5:7217"), "{output}");
    assert!(site.run("kvcli status").starts_with("healthy: 5/5"));
    site.under_writes("", || site.run(shrink));
    assert!(site.run("kvcli status").starts_with("healthy: 3/3"));
    site.hosts.truncate(3);
}

fn lose_all_disks(site: &mut Site) {
    site.run("kvcli backup monday.backup");
    for host in &site.hosts {
        wipe(host);
    }
    let advice = ["a cluster was founded before", "restore"];
    site.expect_failure(&format!("{PLAYBOOK} -e kvraft_found=true"), &advice);
    expect_no_data(site);
    site.follow("All disks are lost");
    assert_eq!(site.run("kvcli get greeting"), "hello");
    site.expect_no_change("");
}

fn switch_to_the_tarball(site: &mut Site) {
    site.run(
        "dpkg-deb --extract kvraft_next.deb files
        tar --create --file - --owner=0 --group=0 --directory files usr | gzip -1 > kvraft.tar.gz",
    );
    site.hosts[2].run("dpkg --remove kvraft");
    site.run("sed -i 's/db3:/db3: {kvraft_package: kvraft.tar.gz}/' inventory.yml");
    site.run(PLAYBOOK);
    site.expect_no_change("");
}

/// Tests upgrades with the playbook. Installs the release in `old_programs` by hand, and then lets
/// the playbook upgrade that cluster, roll it back and upgrade it again while a client writes.
/// Returns true, or panics on a failure.
pub(crate) fn upgrade(old_programs: &Path) -> bool {
    let site = Site::start(3);
    for program in ["kvnode", "kvcli"] {
        site.admin.copy_in(&old_programs.join(program), &format!("/srv/{program}"));
    }
    let old_version = site.run("/srv/kvnode --version | cut -d ' ' -f 2");
    repack(&site, "kvraft_old.deb", "cp /srv/kvnode /srv/kvcli usr/bin", &old_version);
    install_by_hand(&site);

    // A write fails after five seconds, as it would for a user.
    let client = "--endpoints 10.0.0.1,10.0.0.2,10.0.0.3 --tls certs/client-admin.pem --timeout 5s";
    let expect_version = |version: &str| {
        let filter = "'[.nodes[].version] | unique | join(\",\")'";
        assert_eq!(site.run(&format!("kvcli {client} status -o json | jq -r {filter}")), version);
    };
    expect_version(&old_version);
    site.run(&format!(
        "level=$(kvcli {client} cluster level -o json | jq .supported)
        kvcli {client} cluster pin-level $level"
    ));
    site.run("sudo apt install ./kvraft_0.5.0_amd64.deb");
    let take_over = "Take over a cluster that was set up by hand";

    site.hosts[1].run("echo 'log = \"debug\"' >> /etc/kvnode/n2.toml");
    site.expect_failure(&Site::commands(take_over).concat(), &["edited by hand, and sets log"]);
    site.hosts[1].run("sed -i /^log/d /etc/kvnode/n2.toml");

    let roll_back = format!("{PLAYBOOK} -e kvraft_package=kvraft_old.deb");
    for (commands, version) in [
        (Site::commands(take_over).concat(), env!("CARGO_PKG_VERSION")),
        (roll_back, &old_version),
        (format!("{PLAYBOOK} -e kvraft_found=true"), env!("CARGO_PKG_VERSION")),
    ] {
        println!("  to {version}");
        site.expect_rolling_restart(|| site.under_writes(client, || site.run(&commands)));
        expect_version(version);
    }
    site.expect_no_change("");
    assert_eq!(site.run("kvcli user list"), "", "the playbook has turned on roles");
    true
}

/// Sets up a cluster from `kvraft_old.deb` with the commands of docs/operate/install.md.
fn install_by_hand(site: &Site) {
    let [once, on_each, found, ..] = operate_md()[..] else { panic!("too few commands") };
    let make_certificates = once.lines().last().expect("a command");
    site.run(&format!("sudo dpkg --install kvraft_old.deb; {make_certificates}"));
    for (number, host) in (1..).zip(&site.hosts) {
        site.run(&format!(
            "tar --create kvraft_old.deb certs/node-n{number}.pem |
                ssh db{number} sudo tar --extract --directory /srv"
        ));
        let own = format!("name=n{number} address=10.0.0.{number}\n");
        let commands = on_each.replace("name=n1 address=10.0.0.1\n", &own);
        host.run(&format!("cd /srv; dpkg --install kvraft_old.deb; {commands}"));
    }
    site.hosts[0].run(found);
    site.run("kvcli --endpoints 10.0.0.1 --tls certs/client-admin.pem wait --all");
}

/// Builds a modified copy of our Debian package, with the file name `name` and the given `version`.
/// `edit` has shell commands that change the unpacked files.
fn repack(site: &Site, name: &str, edit: &str, version: &str) {
    site.run(&format!(
        "dpkg-deb --raw-extract kvraft_0.5.0_amd64.deb repacked
        (cd repacked; {edit}; sed -i 's/^Version: .*/Version: {version}/' DEBIAN/control)
        dpkg-deb -Znone --root-owner-group --build repacked {name}
        rm -r repacked"
    ));
}

fn wipe(host: &Machine) {
    host.run("systemctl stop kvnode@$(hostname); rm -r /var/lib/kvnode/*");
}

fn expect_no_data(site: &Site) {
    for host in &site.hosts {
        assert_eq!(host.run("find /var/lib/kvnode -name identity"), "");
    }
}

/// Returns how many nodes were restarted or stopped since `before`, their process ids, was taken.
fn restart_count(site: &Site, before: &[u64]) -> usize {
    site.pids().iter().zip(before).filter(|(now, before)| now != before).count()
}
