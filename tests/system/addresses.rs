//! Tests nodes with unusual addresses: addresses with the name of an interface, addresses that are
//! configured only after the start of the node, and addresses that have all changed.

use tests::wait::{WAIT_MAX, wait_until};
use tests::{Cluster, CommandOutput, host, programs, unique};

/// A script that starts a node on a link-local address, adds that address afterwards, and uses the
/// node. It runs in its own network namespace.
const SCRIPT: &str = r#"
    ip link set lo up
    "$0" dev --data-dir "$2/data" --listen-client '[fe80::1%lo]:7117' 2> "$2/log" &
    until grep -q 'not an address of this machine' "$2/log"; do sleep 0.02; done
    ip address add fe80::1/64 dev lo
    "$1" --endpoints '[fe80::1%lo]' wait
    "$1" --endpoints '[fe80::1%lo]:7117' put city Turin
    "$1" --endpoints 'fe80::1%lo' get city
"#;

#[test]
fn a_node_waits_until_its_link_local_address_is_configured() {
    if host::lacks("userns", "a_node_waits_until_its_link_local_address_is_configured") {
        return;
    }
    let dir = unique::directory();
    let mut command = programs::command("unshare");
    command.args([
        "--map-root-user",
        "--net",
        "--pid",
        "--fork",
        "--kill-child",
        "sh",
        "-ec",
        SCRIPT,
    ]);
    command
        .arg(programs::kvnode())
        .arg(programs::kvcli())
        .arg(dir.path())
        .env("KVNODE_INSECURE", "true");
    assert!(CommandOutput::run(command, b"").expect_code(0).stdout.ends_with(b"Turin"));
}

#[test]
fn one_sigterm_stops_a_node_that_lacks_both_of_its_addresses() {
    let mut cluster = Cluster::prepare(1);
    // RFC 5737 reserves these addresses for documentation, so this machine should not have them.
    cluster.nodes[0].client_addr = "203.0.113.1:7117".to_owned();
    cluster.nodes[0].run_args =
        ["--listen-peer", "203.0.113.1:7118", "--insecure"].map(String::from).into();
    cluster.start_node(0);
    wait_until("the node waits for its address", WAIT_MAX, || {
        cluster.log(0).contains("not an address of this machine")
    });
    assert_eq!(cluster.terminate(0).code(), Some(0), "{}", cluster.log(0));
}

#[test]
fn members_that_have_all_moved_reconnect_through_one_bootstrap_address() {
    let mut cluster = Cluster::start(3);
    let other = Cluster::start(1);
    cluster.kvcli(["put", "city", "Turin"]).expect_code(0);
    cluster.kill_all();
    for node in &mut cluster.nodes {
        let address = unique::loopback();
        [node.client_addr, node.peer_addr] =
            [unique::CLIENT_PORT, unique::PEER_PORT].map(|port| format!("{address}:{port}"));
        node.run_args = ["--listen-peer".to_owned(), node.peer_addr.clone()].into();
    }
    let first = cluster.nodes[0].peer_addr.clone();
    for (number, bootstrap_address) in [(0, &other.nodes[0].peer_addr), (1, &first), (2, &first)] {
        cluster.nodes[number].run_args.extend(["--peer".to_owned(), bootstrap_address.clone()]);
    }
    // The members that know an address start first, and repeat their greeting until it is answered.
    cluster.start_node(2);
    wait_until("n3 has tried the address", WAIT_MAX, || {
        cluster.log(2).contains(&format!("--peer {first}: no answer yet"))
    });
    cluster.start_all();
    cluster.wait_healthy();
    assert_eq!(cluster.kvcli(["get", "city"]).expect_code(0).stdout, b"Turin");
    wait_until("the address of another cluster is ignored", WAIT_MAX, || {
        cluster
            .log(0)
            .contains("this address belongs to another cluster; it is ignored from now on")
    });
}
