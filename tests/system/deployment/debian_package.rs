//! Tests the Debian package and its services, installed as in docs/operate/install.md, on a
//! simulated machine with its own systemd.

use tests::host;
use tests::machine::{Machine, operate_md};
use tests::page::blocks_under;
use tests::wait::{WAIT_MAX, wait_for, wait_until};

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

const KVCLI: &str = "kvcli --endpoints 10.0.0.1,10.0.0.2,10.0.0.3";

const BACKUP_PAGE: &str = include_str!("../../../docs/operate/backup.md");

#[test]
fn systemd_restarts_killed_and_hung_nodes_and_reloads_them_without_client_errors() {
    if host::lacks(
        "systemd",
        "systemd_restarts_killed_and_hung_nodes_and_reloads_them_without_client_errors",
    ) {
        return;
    }
    let machine = Machine::with_services();
    machine.run(&format!("{KVCLI} put city Turin"));
    for name in NAMES {
        let unit = format!("kvnode@{name}");
        assert_eq!(machine.property(&unit, "ActiveState"), "active");
        assert!(
            machine.property(&unit, "StatusText").starts_with(name),
            "the status line says how it is"
        );
        let pid = machine.property(&unit, "MainPID");
        assert_eq!(machine.run(&format!("stat -c %U /proc/{pid}")), "kvnode");
        assert_eq!(machine.run(&format!("stat -c '%a %U' /var/lib/kvnode/{name}")), "700 kvnode");
    }
    wait_for_journal(&machine, "KVRAFT_ROLE=leader", "elected");
    let warnings =
        machine.run("journalctl --quiet --output=cat --priority=warning --unit=kvnode@n1");
    assert!(!warnings.contains("clients at") && !warnings.contains("Linux AIO"), "{warnings}");

    start_gateway(&machine);
    wait_until_the_gateway_serves_turin(&machine);

    // From now on a client writes, one increment after the other.
    machine.run(&format!(
        "(until [ -e /tmp/enough ]; do {KVCLI} incr writes >/dev/null || echo failed; echo tried; \
         sleep 0.1; done >/tmp/writes; touch /tmp/ended) >/dev/null 2>&1 &"
    ));
    systemd_restarts(&machine, "n1", "SIGKILL");
    // The unit has WatchdogSec=30s, which would take long here.
    machine.run(
        "cd /etc/systemd/system; mkdir kvnode@n2.service.d; printf \
         '[Service]\\nWatchdogSec=5s\\n' >kvnode@n2.service.d/soon.conf",
    );
    machine.run("systemctl daemon-reload; systemctl restart kvnode@n2");
    machine.wait_healthy();
    systemd_restarts(&machine, "n2", "SIGSTOP");
    let before = machine.number("kvnode@n3", "MainPID");
    machine.run("systemctl reload kvnode@n3");
    wait_for_journal(&machine, "--unit=kvnode@n3", "SIGHUP: ");
    wait_until("systemd has heard it", WAIT_MAX, || {
        machine.property("kvnode@n3", "SubState") == "running"
    });
    assert_eq!(machine.number("kvnode@n3", "MainPID"), before);
    machine.run("touch /tmp/enough");
    wait_until("the client has ended", WAIT_MAX, || {
        machine.try_run("test -e /tmp/ended").is_ok_and(|ran| ran.code == 0)
    });
    let tried = machine.run("cat /tmp/writes");
    assert!(!tried.contains("failed"), "the others serve while one is away: {tried}");
    assert_eq!(machine.run(&format!("{KVCLI} get writes")), tried.lines().count().to_string());

    machine.run("systemctl stop kvnode.target");
    for name in NAMES {
        let unit = format!("kvnode@{name}");
        // The command waits for the target only.
        wait_until("it has stopped", WAIT_MAX, || {
            machine.property(&unit, "ActiveState") != "deactivating"
        });
        let ended = ["ActiveState", "Result", "ExecMainStatus"]
            .map(|property| machine.property(&unit, property));
        assert_eq!(ended, ["inactive", "success", "0"], "{unit}");
    }
    // Environment variables alone will do, too.
    machine.run(
        "rm /etc/kvnode/n1.toml; printf 'KVNODE_%s\\n' LISTEN_CLIENT=10.0.0.1:7117 \
         TLS=/etc/kvnode/n1.pem > /etc/kvnode/n1.env",
    );
    machine.run("systemctl start kvnode.target");
    machine.wait_healthy();
    assert_eq!(machine.run(&format!("{KVCLI} get city")), "Turin");
}

/// Waits until the lines that these arguments of `journalctl` select contain the words.
fn wait_for_journal(machine: &Machine, selection: &str, words: &str) {
    wait_for(&format!("the journal has {words:?}"), WAIT_MAX, || {
        let lines = machine.run(&format!("journalctl --quiet --output=cat {selection}"));
        if lines.contains(words) { Ok(()) } else { Err(lines) }
    });
}

fn start_gateway(machine: &Machine) {
    machine.run(
        "install -m 0640 -g kvetcd $KVCLI_TLS /etc/kvetcd/own.pem
        printf 'KVETCD_%s\\n' ENDPOINTS=10.0.0.1 CLUSTER_TLS=/etc/kvetcd/own.pem TIMEOUT=60s \
            LEND_TO_LOOPBACK=true > /etc/kvetcd/kvetcd.env
        systemctl start kvetcd",
    );
}

fn wait_until_the_gateway_serves_turin(machine: &Machine) {
    let range = r#"curl -sS --noproxy '*' 127.0.0.1:2379/v3/kv/range -d '{"key": "Y2l0eQ=="}'"#;
    wait_until("the gateway serves Turin", WAIT_MAX, || {
        machine.run(&format!("{range} || true")).contains("VHVyaW4=")
    });
}

#[test]
fn the_documented_commands_restore_a_cluster_with_its_gateway() {
    if host::lacks("systemd", "the_documented_commands_restore_a_cluster_with_its_gateway") {
        return;
    }
    let machine = Machine::with_services();
    start_gateway(&machine);
    machine.run(&format!("{KVCLI} put greeting hello; {KVCLI} put city Turin"));
    wait_until_the_gateway_serves_turin(&machine);
    machine.run(&format!("{KVCLI} backup /srv/monday.backup; {KVCLI} put city Rome"));
    let said = follow(&machine, "Restore the whole cluster");
    assert!(said.contains("systemctl start kvnode@n1") && !said.contains("kvnode run"), "{said}");
    machine.wait_healthy();
    wait_until_the_gateway_serves_turin(&machine);
}

/// Runs the commands below a heading of docs/operate/backup.md, and returns their output.
#[track_caller]
fn follow(machine: &Machine, heading: &str) -> String {
    let commands = blocks_under(BACKUP_PAGE, heading).concat();
    machine.run(&format!(
        "trap '[ $? = 0 ] || journalctl --lines=20' EXIT
        export KVCLI_ENDPOINTS=10.0.0.1,10.0.0.2,10.0.0.3
        cd /srv; target=/var/lib/kvarchive; {commands}"
    ))
}

#[test]
fn the_documented_commands_undo_a_mistake_and_restore_a_cluster_from_its_archive() {
    let name = "the_documented_commands_undo_a_mistake_and_restore_a_cluster_from_its_archive";
    if host::lacks("systemd", name) {
        return;
    }
    let machine = Machine::with_services();
    machine.run(&format!("{KVCLI} put greeting hello"));
    follow(&machine, "A user for backups");
    follow(&machine, "Start the archive");
    follow(&machine, "Watch the archive");
    wait_for_journal(&machine, "--identifier=kvarchive", "  restorable  ");
    follow(&machine, "Go back to before a mistake");
    assert_eq!(machine.run(&format!("{KVCLI} get greeting")), "hello");

    machine.run(&format!("{KVCLI} put city Turin"));
    wait_until("the last write is in the archive", WAIT_MAX, || {
        let changes = "kvarchive changes /var/lib/kvarchive --key-file /srv/archive.key";
        machine.run(changes).contains("Turin")
    });
    machine.run("systemctl kill --signal=KILL kvarchive; systemctl stop 'kvnode@*'");
    follow(&machine, "Lose every machine");
    machine.run("cd /srv; grep -o 'age1.*' archive.key | cmp archive.pub");
    machine.run("cd /srv; mv latest.backup monday.backup");
    follow(&machine, "Restore the whole cluster");
    assert_eq!(machine.run(&format!("{KVCLI} get city")), "Turin");
    wait_until("the archiver saves the new cluster beside the old one", WAIT_MAX, || {
        let status = machine.run("kvarchive status /var/lib/kvarchive || true");
        status.matches(", positions ").count() == 2
    });
    let journal = machine.run("journalctl --quiet --output=cat --identifier=kvarchive");
    assert!(!journal.contains("unknown variable"), "{journal}");
}

#[test]
fn the_archive_service_cannot_read_the_decryption_key_and_fails_on_bad_settings() {
    let name = "the_archive_service_cannot_read_the_decryption_key_and_fails_on_bad_settings";
    if host::lacks("systemd", name) {
        return;
    }
    let machine = Machine::with_services();
    follow(&machine, "A user for backups");
    follow(&machine, "Start the archive");
    follow(&machine, "Watch the archive");
    machine.run(
        "runuser -u nobody -- grep -x 'kvarchive_verify_exit_code 0' \
         /var/lib/kvarchive-verify/kvarchive.prom",
    );
    // This check holds its copy of the key until it is told to report a gap.
    machine.run(
        "cd /etc/systemd/system; mkdir kvarchive-verify.service.d
        printf '%s\\n' '[Service]' ExecStart= \
            'ExecStart=sh -c \"until [ -e /srv/enough ]; do sleep 0.1; done; exit 7\"' \
            > kvarchive-verify.service.d/slow.conf
        systemctl daemon-reload; systemctl start --no-block kvarchive-verify",
    );
    let can_read = |unit: &str, file: &str| {
        let pid = machine.number(unit, "MainPID");
        let script = format!(
            "nsenter --target {pid} --mount --user --setuid $(id -u kvnode) \
             --setgid $(id -g kvnode) cat {file}"
        );
        machine.try_run(&script).expect("it runs").code == 0
    };
    let copy = "/run/credentials/kvarchive-verify.service/archive.key";
    wait_until("the check has the key", WAIT_MAX, || can_read("kvarchive-verify", copy));
    assert!(can_read("kvarchive", "/etc/kvnode/archive.pem"));
    let through_proc =
        format!("/proc/{}/root{copy}", machine.number("kvarchive-verify", "MainPID"));
    for file in ["/etc/kvnode/archive.key", copy, &through_proc, "/var/lib/kvnode/n1/identity"] {
        assert!(!can_read("kvarchive", file), "{file}");
    }
    machine.run("touch /srv/enough");
    wait_until("the check has ended", WAIT_MAX, || {
        machine.property("kvarchive-verify", "ActiveState") != "activating"
    });
    assert_eq!(machine.property("kvarchive-verify", "Result"), "success");

    machine.run("sed -i /TARGET/d /etc/kvnode/archive.env; systemctl restart kvarchive || true");
    wait_until("systemd has given up", WAIT_MAX, || {
        machine.property("kvarchive", "ActiveState") == "failed"
    });
    assert_eq!(machine.number("kvarchive", "ExecMainStatus"), 2);
}

#[test]
fn config_check_and_doctor_use_the_files_and_user_of_the_systemd_service() {
    if host::lacks(
        "systemd",
        "config_check_and_doctor_use_the_files_and_user_of_the_systemd_service",
    ) {
        return;
    }
    let machine = Machine::with_services();
    let check = "kvnode config check --config /etc/kvnode/n1.toml";
    machine.run("echo KVNODE_TLS=/srv/certs/node-n1.pem > /etc/kvnode/n1.env");
    machine.try_run(check).expect("it runs").expect_code(78).expect_output(&["denied"]);
    machine.run("systemctl stop kvnode@n3");
    wait_until("doctor advises on both", WAIT_MAX, || {
        let said = machine.run(&format!("{KVCLI} doctor || true"));
        said.contains("n1: it would not start again") && said.contains("systemctl start kvnode@n3")
    });
    machine
        .run(&format!("rm -r /etc/kvnode/n1.env /etc/kvnode/n3.toml /var/lib/kvnode/n3; {check}"));
    let said = machine.run(&format!("{KVCLI} member replace n3 n3=10.0.0.3:7217"));
    machine.run(said.lines().last().expect("a command"));
    machine.wait_healthy();
}

#[test]
fn the_backup_service_works_although_etc_kvcli_toml_is_unreadable() {
    if host::lacks("systemd", "the_backup_service_works_although_etc_kvcli_toml_is_unreadable") {
        return;
    }
    let machine = Machine::with_services();
    follow(&machine, "A user for backups");
    let steps = blocks_under(BACKUP_PAGE, "Daily backups")[0];
    machine.run(&format!("touch /etc/kvcli.toml; chmod 600 /etc/kvcli.toml; cd /srv; {steps}"));
}

#[test]
fn a_service_with_a_wrong_address_fails_its_start_and_comes_up_once_the_address_appears() {
    if host::lacks(
        "systemd",
        "a_service_with_a_wrong_address_fails_its_start_and_comes_up_once_the_address_appears",
    ) {
        return;
    }
    let machine = Machine::with_services();
    let fails = |script: &str, code| machine.try_run(script).expect("it runs").expect_code(code);
    fails("kvnode found", 64).expect_output(&["several nodes", "/var/lib/kvnode/n3"]);
    machine.run(
        "systemctl stop 'kvnode@*'; rm -r /var/lib/kvnode/n* /etc/kvnode/n[23].toml
        sed -i 's/10.0.0.1:7117/10.0.0.5:7117/; s/,n2=.*/\"/' /etc/kvnode/n1.toml
        cd /srv; kvnode certs node n1 10.0.0.5
        install -m 0640 -g kvnode certs/node-n1.pem /etc/kvnode/n1.pem",
    );
    let named = "10.0.0.5:7117: it is not an address of this machine";
    fails("kvnode config check --config /etc/kvnode/n1.toml", 78).expect_output(&[named]);
    fails("systemctl start kvnode@n1", 1).expect_output(&["exited with error code"]);
    wait_for_journal(&machine, "--priority=err --identifier=kvnode", named);

    machine.run("ip address add 10.0.0.5/32 dev lo");
    wait_until("systemd has started it", WAIT_MAX, || {
        machine.property("kvnode@n1", "ActiveState") == "active"
    });
    machine.run(
        "kvnode found; export KVCLI_ENDPOINTS=10.0.0.5
        kvcli user add admin; kvcli user grant admin admin --all",
    );
    // Without any settings, only the commands that look at the cluster use this machine's node.
    assert!(machine.run("unset KVCLI_TLS; kvcli status").starts_with("healthy"));
    fails("unset KVCLI_TLS; kvcli put k v --timeout 1s", 3)
        .expect_output(&["the node of this machine is at 10.0.0.5:7117"]);
    fails("KVCLI_CONFIG=/dev/null kvcli status", 3);
}

/// Sends `signal` to a service, and waits until systemd has restarted it and the cluster is
/// healthy.
fn systemd_restarts(machine: &Machine, name: &str, signal: &str) {
    let unit = format!("kvnode@{name}");
    let before = machine.number(&unit, "MainPID");
    machine.run(&format!("systemctl kill --signal={signal} {unit}"));
    wait_until("systemd has started it again", WAIT_MAX, || {
        machine.number(&unit, "NRestarts") == 1
            && ![0, before].contains(&machine.number(&unit, "MainPID"))
    });
    machine.wait_healthy();
}

#[test]
fn a_service_that_cannot_repair_its_files_is_not_restarted_and_names_the_damage() {
    if host::lacks(
        "systemd",
        "a_service_that_cannot_repair_its_files_is_not_restarted_and_names_the_damage",
    ) {
        return;
    }
    let machine = Machine::with_services();
    machine.run(&format!("{KVCLI} put city Turin; systemctl stop kvnode@n1"));
    machine.run(
        "truncate -s 0 /var/lib/kvnode/n1/promised*; kvcli --endpoints 10.0.0.2 put city Rome",
    );
    // On a busy machine, the journal may read the last words only after the process is gone.
    // Then it no longer knows their unit.
    machine.run("systemctl kill --signal=STOP systemd-journald");
    let ran = machine.try_run("systemctl start kvnode@n1").expect("systemctl runs");
    machine.run("systemctl kill --signal=CONT systemd-journald");
    ran.expect_code(1);
    let ended = ["ActiveState", "ExecMainStatus", "NRestarts"]
        .map(|property| machine.property("kvnode@n1", property));
    assert_eq!(ended, ["failed", "65", "0"], "nothing mends itself by starting again");
    wait_for_journal(&machine, "--priority=err --identifier=kvnode", "/var/lib/kvnode/n1/promised");
    assert_eq!(machine.run("kvcli --endpoints 10.0.0.2 get city"), "Rome", "the others serve");
}

#[test]
#[ignore = "full tier"]
fn the_commands_for_operators_work_on_the_installed_package() {
    if host::lacks("systemd", "the_commands_for_operators_work_on_the_installed_package") {
        return;
    }
    let machine = Machine::with_services();
    make_next_version(&machine);
    // In one shell, as an operator would. `apt` asks nothing, because it has no terminal.
    let commands = operate_md()[3..].concat() + "systemctl stop kvnode.target\n";
    let text = machine.run(&format!(
        "unset KVCLI_TLS; exec bash -euxc 'cd /srv\n{}' 2>&1",
        commands.replace('\'', r"'\''")
    ));
    for words in ["Unpacking kvraft", "n3 is replaced", "added n4", "(needs version", "exit code 5"]
    {
        assert!(text.contains(words), "no {words:?} in\n{text}");
    }
}

/// Replaces the package in `/srv` by one with a higher version.
fn make_next_version(machine: &Machine) {
    machine.run(
        "cd /srv; dpkg-deb --raw-extract kvraft_*.deb next; rm kvraft_*.deb
        sed -i 's/^Version: .*/&+next/' next/DEBIAN/control; dpkg-deb -Znone --build next \
         kvraft_next.deb",
    );
}

#[test]
#[ignore = "full tier"]
fn a_package_upgrade_restarts_the_archiver_and_a_purge_keeps_the_archive_and_key() {
    let name = "a_package_upgrade_restarts_the_archiver_and_a_purge_keeps_the_archive_and_key";
    if host::lacks("systemd", name) {
        return;
    }
    let machine = Machine::with_services();
    follow(&machine, "A user for backups");
    follow(&machine, "Start the archive");
    follow(&machine, "Watch the archive");
    let before = machine.number("kvarchive", "MainPID");
    machine.run("dpkg --install /srv/kvraft_*.deb");
    assert!(![0, before].contains(&machine.number("kvarchive", "MainPID")));

    machine.run("cp /usr/bin/kvarchive /srv; dpkg --purge kvraft");
    assert_eq!(machine.number("kvarchive", "MainPID"), 0);
    let left = machine.run("find /etc/kvnode/* /etc/systemd -name '*archive*'");
    assert_eq!(left, "/etc/kvnode/archive.key");
    machine.run(&format!("/srv/kvarchive extract /var/lib/kvarchive /srv/b --key-file {left}"));
}

#[test]
#[ignore = "full tier"]
fn an_upgrade_restarts_no_node_a_removal_keeps_the_data_and_a_purge_leaves_nothing() {
    if host::lacks(
        "systemd",
        "an_upgrade_restarts_no_node_a_removal_keeps_the_data_and_a_purge_leaves_nothing",
    ) {
        return;
    }
    let machine = Machine::with_services();
    machine.run(&format!("{KVCLI} put city Turin"));
    let pids = || NAMES.map(|name| machine.number(&format!("kvnode@{name}"), "MainPID"));
    let before = pids();
    make_next_version(&machine);
    let told = machine.run("dpkg --install /srv/kvraft_next.deb");
    assert!(told.contains("systemctl restart kvnode@NAME"), "{told}");
    assert_eq!(pids(), before);
    for name in NAMES {
        machine.run(&format!("systemctl restart kvnode@{name}; {KVCLI} wait --all"));
    }
    assert_eq!(machine.run(&format!("{KVCLI} get city")), "Turin");

    machine.run("dpkg --remove kvraft");
    assert_eq!(pids(), [0; 3], "a removal stops the nodes");
    machine.run("dpkg --install /srv/kvraft_next.deb; systemctl start kvnode.target");
    machine.wait_healthy();
    assert_eq!(machine.run(&format!("{KVCLI} get city")), "Turin");

    let installed =
        "{ dpkg --listfiles kvraft; find /etc /var/lib -name '*kvnode*'; } | grep kv | sort";
    let installed = machine.run(installed).replace('\n', " ");
    machine.run("dpkg --purge kvraft");
    assert_eq!(pids(), [0; 3]);
    assert_eq!(
        machine.run(&format!("ls -d {installed} 2>/dev/null || true")),
        "",
        "of {installed}"
    );
}
