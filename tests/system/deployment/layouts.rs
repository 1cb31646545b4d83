//! Runs the commands of docs/operate/layouts.md on the installed package, and checks what the page
//! says about their effect.

use tests::host;
use tests::machine::Machine;
use tests::page::{section, shell_blocks};
use tests::wait::{WAIT_MAX, wait_until};

const PAGE: &str = include_str!("../../../docs/operate/layouts.md");
/// Shell commands that set the working directory and endpoints that the commands of layouts.md
/// assume.
const SHELL: &str = "cd /srv; export KVCLI_ENDPOINTS=10.0.0.1,10.0.0.2,10.0.0.3";

/// Returns the `sh` code blocks of the section `heading` in layouts.md, including its subsections.
/// Panics unless there are exactly `COUNT`, so that no block goes untested.
fn blocks<const COUNT: usize>(heading: &str) -> [&'static str; COUNT] {
    shell_blocks(section(PAGE, heading)).try_into().expect("so many blocks")
}

#[track_caller]
fn run(machine: &Machine, commands: &str) -> String {
    machine.run(&format!("{SHELL}\n{commands}"))
}

fn exit_code(machine: &Machine, command: &str) -> i32 {
    machine.try_run(&format!("{SHELL}\n{command}")).expect("the machine runs").code
}

#[test]
#[ignore = "full tier"]
fn the_documented_commands_set_up_a_small_third_machine_and_measure_the_cluster() {
    if host::lacks(
        "systemd",
        "the_documented_commands_set_up_a_small_third_machine_and_measure_the_cluster",
    ) {
        return;
    }
    let machine = Machine::with_services();
    let [status] = blocks("Three or five nodes");
    wait_until("one voter may fail", WAIT_MAX, || {
        run(&machine, &format!("{} || true", status.trim())).contains("can lose 1")
    });

    run(&machine, &blocks::<2>("A small or distant third machine").concat());
    machine.wait_healthy();
    let status: serde_json::Value =
        serde_json::from_str(&run(&machine, "kvcli -o json status")).unwrap();
    let nodes = status["nodes"].as_array().unwrap();
    assert_eq!(nodes.len(), 3);
    for node in nodes {
        assert_eq!(node["max_data_bytes"], 256 << 20, "{node}");
        assert_eq!(node["avoids_leading"] == true, node["name"] == "n3", "{node}");
    }

    let [du, bench] = blocks("Sizing");
    run(&machine, "kvcli put app/color green");
    assert!(run(&machine, du).contains("app/"));
    run(&machine, bench);
    assert_eq!(run(&machine, "kvcli scan --keys-only"), "app/color");
}

#[test]
#[ignore = "full tier"]
fn a_learner_serves_reads_and_a_failover_to_it_loses_only_what_had_not_reached_it() {
    if host::lacks(
        "systemd",
        "a_learner_serves_reads_and_a_failover_to_it_loses_only_what_had_not_reached_it",
    ) {
        return;
    }
    let machine = Machine::with_services();
    let roles = || run(&machine, "kvcli member list | cut -f 1,2 | sort | xargs");
    let [add_learner, use_learner] = blocks("Read replicas");
    run(&machine, add_learner);
    assert_eq!(run(&machine, use_learner), "greengreen");
    assert_eq!(roles(), "n1 voter n2 voter n3 voter n4 learner");

    let [lose_site, read_stale, fail_over, add_voters, restore_learner] = blocks("A standby site");
    // The learner gets `early` but not `late`. After its restart it may not know that the last
    // write in its log is committed, and the failover must keep that write all the same.
    run(&machine, "kvcli put early yes");
    wait_until("the learner has the write", WAIT_MAX, || {
        exit_code(&machine, "kvcli --endpoints 10.0.0.4 get --stale early") == 0
    });
    run(&machine, "systemctl stop kvnode@n4; kvcli put late yes");
    run(&machine, lose_site);
    run(&machine, "systemctl start kvnode@n4");
    assert_eq!(run(&machine, read_stale), "green");
    assert_eq!(exit_code(&machine, "kvcli --endpoints 10.0.0.4 --timeout 1s get color"), 3);

    run(&machine, &[fail_over, add_voters, restore_learner].concat());
    machine.wait_healthy();
    assert_eq!(roles(), "n1 voter n2 voter n3 voter n4 learner");
    assert_eq!(run(&machine, "kvcli get color"), "red");
    assert_eq!(run(&machine, "kvcli get early"), "yes");
    assert_eq!(exit_code(&machine, "kvcli get late"), 1);
}

/// A script that starts the single-node cluster to which layouts.md moves an application.
const NEW_CLUSTER: &str = "ip address add 10.0.1.1/32 dev lo
    mkdir app-cluster; cd app-cluster
    kvnode certs init --cluster a1=10.0.1.1:7217
    kvnode init --data-dir a1 --name a1 --cluster a1=10.0.1.1:7217
    kvnode run --data-dir a1 --listen-client 10.0.1.1:7117 --tls certs/node-a1.pem >log 2>&1 &
    kvcli --endpoints 10.0.1.1 --tls certs/client-admin.pem wait";

#[test]
#[ignore = "full tier"]
fn the_documented_commands_move_one_application_to_its_own_cluster() {
    if host::lacks("systemd", "the_documented_commands_move_one_application_to_its_own_cluster") {
        return;
    }
    let machine = Machine::with_services();
    let access = include_str!("../../../docs/operate/access.md");
    let users = shell_blocks(access).into_iter().find(|block| block.contains("user token app"));
    run(&machine, users.expect("the block that adds the user app"));
    run(&machine, "kvcli put app/color green; kvcli put --ttl 1h app/leased 1; kvcli put other 2");
    run(&machine, NEW_CLUSTER);

    let [add_users, copy, clean_up] = blocks("Outgrowing one cluster");
    let new = add_users.lines().next().expect("the line that defines $new");
    run(&machine, add_users);
    let differences = run(&machine, &format!("{new}\n{copy}"));
    assert!(!differences.contains("app/"), "{differences}");
    run(&machine, clean_up);

    let at_new = "unset KVCLI_TLS; cd app-cluster
        kvcli --endpoints 10.0.1.1 --tls-ca certs/ca.crt --token-file app.token";
    let at_old = "unset KVCLI_TLS; kvcli --tls-ca certs/ca.crt --token-file app.token";
    assert_eq!(run(&machine, &format!("{at_new} get app/color")), "green");
    assert_eq!(exit_code(&machine, &format!("{at_old} put app/color blue")), 5);
    assert_eq!(run(&machine, &format!("{new}\n$new scan --keys-only")), "app/color\napp/leased");
    assert_eq!(run(&machine, "kvcli scan --keys-only"), "other");
}
