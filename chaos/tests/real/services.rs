//! Tests faults of nodes that systemd has started, on simulated machines.

use serde_json::Value;
use tests::host;
use tests::machine::Machine;
use tests::page::blocks_under;
use tests::site::Site;
use tests::wait::{WAIT_MAX, wait_until};

use crate::up::counter;

const PAGE: &str = include_str!("../../../docs/testing/deployed.md");

/// Starts a machine with three kvnode services, and writes a cluster file for them.
fn machine() -> Machine {
    let machine = Machine::with_services();
    machine.run(
        r#"echo 'tls = "certs/client-admin.pem"' > /srv/cluster.toml
        for n in 1 2 3; do
            printf '[[node]]\nname = "n%s"\nclient = "10.0.0.%s"\n' $n $n >> /srv/cluster.toml
        done"#,
    );
    machine
}

/// Runs `chaos` with the arguments `words`, which must succeed. Returns the last line of its JSON
/// output, and its standard error.
fn chaos(machine: &Machine, words: &str) -> (Value, String) {
    let ran = machine.try_run(&format!("chaos {words} --cluster /srv/cluster.toml --json"));
    let ran = ran.expect("the machine runs").expect_code(0);
    let output = String::from_utf8(ran.stdout).expect("text");
    (serde_json::from_str(output.lines().last().expect("a line")).expect("JSON"), ran.stderr)
}

#[test]
fn a_service_stays_killed_until_it_is_healed_and_chaos_warns_of_its_watchdog() {
    if host::lacks(
        "systemd",
        "a_service_stays_killed_until_it_is_healed_and_chaos_warns_of_its_watchdog",
    ) {
        return;
    }
    let machine = machine();
    machine.run("systemd-run --unit=app --property=Requires=kvnode@n2.service sleep infinity");
    let before = machine.number("kvnode@n2", "MainPID");
    chaos(&machine, "inject --yes restart n2");
    assert_eq!(machine.property("app", "ActiveState"), "active");
    let after = machine.number("kvnode@n2", "MainPID");
    assert!(![0, before].contains(&after), "{before}, then {after}");
    machine.wait_healthy();

    // The unit has Restart=on-failure, so it would be waiting for its restart, or be active again.
    chaos(&machine, "inject --yes kill n1");
    let state = machine.property("kvnode@n1", "ActiveState");
    assert!(["inactive", "failed"].contains(&state.as_str()), "{state}");
    let (healed, _) = chaos(&machine, "heal");
    assert_eq!(counter(&healed["effect"], "killed"), 1, "{healed}");
    assert_eq!(machine.property("kvnode@n1", "ActiveState"), "active");
    machine.wait_healthy();

    // The deadline is kept by a scope of its own, which the end of a login does not kill.
    let (_, warnings) = chaos(&machine, "inject --yes pause n3");
    let guard = "$(grep -lx chaos-guard /proc/[0-9]*/comm | sed s/comm/cgroup/)";
    machine.run(&format!("grep 'system.slice/run-.*scope' {guard}"));
    chaos(&machine, "heal");
    wait_until("the guard has ended", WAIT_MAX, || {
        machine.run(&format!("echo {guard}")).is_empty()
    });

    let (_, advice) = warnings.split_once("run this on its host: ").expect("a warning");
    machine.run(advice);
    machine.wait_healthy();
    let (_, warnings) = chaos(&machine, "inject --yes pause n3");
    assert!(!warnings.contains("warning"), "{warnings}");
}

#[test]
#[ignore = "full tier"]
fn the_commands_in_deployed_md_work_over_ssh_on_a_cluster_set_up_by_the_ansible_playbook() {
    let name =
        "the_commands_in_deployed_md_work_over_ssh_on_a_cluster_set_up_by_the_ansible_playbook";
    if Site::is_unavailable(name) || host::lacks("iptables", name) {
        return;
    }
    let site = Site::start(3);
    site.follow("Set up a cluster");
    let follow = |heading| site.run(&blocks_under(PAGE, heading).concat().replace(" 1m ", " 20s "));
    assert!(follow("Describe the cluster").contains("systemd starts kvnode@db3.service"));
    assert!(follow("Get a verdict").contains("\npassed\n"));
    assert!(follow("Watch an upgrade").contains("\npassed\n"));
    assert!(follow("Inject faults by hand").contains("packets_cut"));

    // A user who may write only other keys.
    site.run(
        "kvnode certs client app; kvcli user add app; kvcli user grant app write app/
        sed s/client-admin/client-app/ certs/chaos.toml > certs/app.toml",
    );
    let run = "chaos run --cluster certs/app.toml --yes --faults none --time 5s";
    site.expect_failure(run, &["chaos may not use the keys below chaos/"]);
    site.run(&format!("sed -i '1i prefix = \"app/\"' certs/app.toml; {run}"));
    assert_eq!(site.run("kvcli scan --keys-only"), "greeting");
}
