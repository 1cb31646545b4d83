//! Tests nodes with unusual addresses: addresses with the name of an interface, addresses that are
//! configured only after the start of the node, addresses that have all changed, and wrong ones.

use tests::cli::LONG_TIMEOUT;
use tests::wait::{WAIT_MAX, wait_for, wait_until};
use tests::{Cluster, CommandOutput, host, programs, unique};

/// Runs a shell script in a temporary directory, with its own network, mounts and host name, and
/// with the programs in its `PATH`. There is no name server.
fn run_isolated(script: &str) -> CommandOutput {
    const PREPARE: &str = r#"
        PATH=${0%/*}:$PATH
        export TMPDIR=$PWD
        ip link set lo up
        hostname here
        touch hosts; mount --bind hosts /etc/hosts
        # The sockets of nscd and systemd-resolved would take lookups out of the namespace.
        for daemon in /run/nscd /run/systemd/resolve; do
            [ ! -d $daemon ] || mount -t tmpfs hidden $daemon
        done
    "#;
    let dir = unique::directory();
    let mut command = programs::command("timeout");
    command.args(["--signal=KILL", &WAIT_MAX.as_secs().to_string(), "unshare"]);
    command.args(["--map-root-user", "--net", "--mount", "--uts", "--pid", "--fork"]);
    command.args(["--kill-child", "--mount-proc", "sh", "-ec", &format!("{PREPARE}{script}")]);
    command.arg(programs::kvnode()).current_dir(dir.path()).env("KVCLI_TIMEOUT", LONG_TIMEOUT);
    CommandOutput::run(command, b"")
}

#[test]
fn a_node_waits_until_its_link_local_address_is_configured() {
    if host::lacks("userns", "a_node_waits_until_its_link_local_address_is_configured") {
        return;
    }
    let ran = run_isolated(
        "kvnode dev --insecure --data-dir data --listen-client '[fe80::1%lo]:7117' 2> log &
        until grep -q 'not an address of this machine' log; do sleep 0.02; done
        ip address add fe80::1/64 dev lo
        kvcli --endpoints '[fe80::1%lo]' wait
        kvcli --endpoints '[fe80::1%lo]:7117' put city Turin
        kvcli --endpoints 'fe80::1%lo' get city",
    );
    assert!(ran.expect_code(0).stdout.ends_with(b"Turin"));
}

/// A script that starts the nodes n1 and n2 on the simulated machines `db1` and `db2`. As on
/// Debian, each machine resolves its own name to 127.0.1.1. `$flags` has extra flags for
/// `kvnode run`, in which `N` is replaced by the node's number.
const TWO_DEBIAN_MACHINES: &str = r#"
    mount -t tmpfs run /run
    ip link add lan type bridge; ip address add 10.0.0.9/24 dev lan; ip link set lan up
    printf '10.0.0.%s db%s\n' 1 1 2 2 > hosts
    members=n1=db1:7217,n2=db2:7217
    kvnode certs init --cluster $members
    on() { ip netns exec m$1 sh -c 'mount --bind hosts$0 /etc/hosts; exec "$@"' "$@"; }
    for n in 1 2; do
        ip netns add m$n; ip link add v$n master lan up type veth peer eth0 netns m$n
        ip -n m$n address add 10.0.0.$n/24 dev eth0
        ip -n m$n link set eth0 up; ip -n m$n link set lo up
        sed s/10.0.0.$n/127.0.1.1/ hosts > hosts$n
        on $n kvnode run --data-dir n$n --name n$n --cluster $members --listen-client db$n:7117 \
            $(echo $flags | tr N $n) 2> n$n.log &
    done
    on 1 kvnode found --data-dir n1
"#;

#[test]
fn tls_nodes_form_a_cluster_although_their_host_names_resolve_to_loopback() {
    if host::lacks(
        "netns",
        "tls_nodes_form_a_cluster_although_their_host_names_resolve_to_loopback",
    ) {
        return;
    }
    run_isolated(&format!(
        "flags='--tls certs/node-nN.pem'
        {TWO_DEBIAN_MACHINES}
        export KVCLI_TLS=certs/client-admin.pem
        kvcli --endpoints db2 wait --all
        on 1 kvcli --endpoints db1 wait --all
        cat n1.log"
    ))
    .expect_code(0)
    .expect_stdout(&["db1 is 127.0.1.1 on this machine, so the peer port listens on [::]:7217"]);
}

#[test]
fn nodes_without_tls_warn_if_their_host_names_resolve_to_loopback() {
    if host::lacks("netns", "nodes_without_tls_warn_if_their_host_names_resolve_to_loopback") {
        return;
    }
    run_isolated(&format!(
        "flags=--insecure
        {TWO_DEBIAN_MACHINES}
        until on 1 kvcli --endpoints db1 doctor | grep '^n1: db1 is'; do sleep 0.1; done
        on 1 kvcli --endpoints db1 doctor || true
        until on 2 kvcli --endpoints db2 doctor 2>&1 | grep 'db2 is 127'; do sleep 0.1; done
        grep WARN n1.log | sed 's/.* db1 is/logged: db1 is/'
        kvcli --endpoints db1 status 2>&1 || true"
    ))
    .expect_code(0)
    .expect_stdout(&[
        "n1: db1 is 127.0.1.1 on this machine, a loopback address",
        "if it runs, the others cannot reach db2:7217",
        "other machines cannot connect to db2:7217",
        "logged: db1 is 127.0.1.1",
        "db1:7117: connection refused",
    ]);
}

#[test]
fn config_check_names_each_address_that_cannot_work() {
    if host::lacks("userns", "config_check_names_each_address_that_cannot_work") {
        return;
    }
    const TLS: &str = "--tls certs/node-n1.pem";
    const ALIAS: &str = "--tls certs/node-n1.pem --listen-client db2:1";
    const UNNAMED: &str = "--tls certs/node-n1.pem --listen-client 10.0.0.1:1";
    const REAL: &str = "--insecure --listen-client 10.0.0.1:1 --listen-peer 10.0.0.1:7217";
    const WILDCARDS: &str = "--tls certs/node-n1.pem --listen-client 0.0.0.0:1 \
        --advertise-client db1:1 --listen-peer [::]:7217 --advertise-peer db1:7217";
    // This machine is called `here` and has 10.0.0.1. Each case has the addresses of n1 and n2,
    // further flags, and the exit code with a part of the output.
    let cases = [
        ("db1", "far", TLS, "0 note: db1 is 127.0.1.1 on this machine, so the peer port listens"),
        ("db1", "far", "", "78 db1 is 127.0.1.1 on this machine, a loopback address"),
        ("db1", "far", "--insecure --tls certs/node-n1.pem", "78 db1 is 127.0.1.1"),
        ("six", "far", TLS, "0 six is ::1 on this machine, so the peer port listens on [::]:7217"),
        ("db1", "late", TLS, "0 the peer port listens on [::]:7217"),
        ("here", "", TLS, "0 the peer port listens on [::]:7217"),
        ("db1", "", TLS, "0 warning: db1 is 127.0.1.1"),
        ("ip6-localhost", "far", TLS, "78 is a loopback address, so n2 cannot connect"),
        ("127.0.0.1", "far", "", "78 127.0.0.1:7217 is a loopback address, so n2 cannot"),
        ("10.0.0.1", "far", "--insecure", "0 warning: 127.0.0.1:7117 is a loopback address"),
        ("10.0.0.1", "far", "--insecure --listen-client db1:1", "0 cannot connect to db1:1"),
        ("10.0.0.1", "far", "--insecure --listen-http db1:1", "0 cannot connect to db1:1"),
        ("10.0.0.1", "far", "--insecure --advertise-client db1:1", "0 listens on 127.0.0.1:7117"),
        ("10.0.0.1", "far", "--insecure --advertise-peer [::1]:1", "78 Correct --advertise-peer"),
        ("10.0.0.1", "far", "--insecure --advertise-peer typo:1", "0 cannot resolve typo:1"),
        ("10.0.0.1", "far", "--insecure --advertise-peer far:1", "0 far:1 is not on this machine"),
        ("10.0.0.1", "typo", TLS, "0 warning: the address of n2: cannot resolve typo:7217"),
        ("10.0.0.1", "db2", TLS, "0 warning: the address of n2, db2:7217, is 127.0.1.2 here"),
        ("10.0.0.7", "far", TLS, "78 10.0.0.7:7217: it is not an address of this machine"),
        ("far", "10.0.0.3", TLS, "78 far:7217: 10.0.0.2 is not an address of this machine"),
        ("typo", "far", TLS, "78 cannot resolve typo:7217"),
        ("many", "far", "", "78 anyone who can connect to 10.0.0.1:7217"),
        ("10.0.0.1", "far", ALIAS, "0 warning: db2 is 127.0.1.2 on this machine, a loopback"),
        ("10.0.0.1", "far", "--insecure --advertise-client 10.0.0.1:7117", "0 on 127.0.0.1:7117."),
        ("10.0.0.1", "far", "--insecure --advertise-peer 10.0.0.1:1", "0 leads to 10.0.0.1:1"),
        ("10.0.0.1", "far", "--insecure --listen-peer 10.0.0.1:1", "0 this node at 10.0.0.1:7217"),
        ("10.0.0.7", "far", "--insecure --listen-peer 10.0.0.1:7217", "0 this node at 10.0.0.7"),
        ("10.0.0.1", "far", "--insecure --listen-client 10.0.1.255:1", "0 nobody can connect"),
        ("db1", "far", UNNAMED, "0 the certificate does not name 10.0.0.1"),
        // Right addresses get no remark.
        ("db1", "far", WILDCARDS, "0 only: there is no configuration file"),
        ("db1", "far", REAL, "0 only: there is no configuration file"),
        // Clusters on one machine get no remark.
        ("db1", "db2", TLS, "0 only: there is no configuration file"),
        ("db1", "10.0.0.1", TLS, "0 only: there is no configuration file"),
    ];
    let mut script = String::from(
        "ip address add 10.0.0.1/32 dev lo; ip address add 10.0.1.1/24 dev lo
        printf '%s\n' '127.0.1.1 db1 here' '127.0.1.2 db2' '::1 six ip6-localhost' \\
            '10.0.0.2 far' '10.0.0.8 many' '10.0.0.1 many' > hosts
        kvnode certs init --cluster n1=db1:7217 > /dev/null; set -f +e",
    );
    for (own, other, flags, _) in cases {
        let other = if other.is_empty() { String::new() } else { format!(",n2={other}:7217") };
        script += &format!(
            "
            said=$(kvnode config check --data-dir n1 --name n1 --cluster n1={own}:7217{other} \
                {flags} 2>&1); echo $? only: $said"
        );
    }
    let output = String::from_utf8(run_isolated(&script).expect_code(0).stdout).expect("text");
    assert_eq!(output.lines().count(), cases.len(), "{output}");
    for (case, line) in cases.iter().zip(output.lines()) {
        let (code, words) = case.3.split_once(' ').expect("two parts");
        assert!(line.starts_with(code) && line.contains(words), "{case:?}: {line}");
    }
}

#[test]
fn config_check_warns_of_an_unresolvable_member_in_a_data_directory() {
    if host::lacks("userns", "config_check_warns_of_an_unresolvable_member_in_a_data_directory") {
        return;
    }
    run_isolated(
        "kvnode init --data-dir n1 --name n1 --cluster n1=127.0.0.1:7217,n2=typo:7217
        kvnode config check --data-dir n1",
    )
    .expect_code(0)
    .expect_stdout(&["warning: the address of n2: cannot resolve typo:7217"]);
}

#[test]
fn a_node_binds_only_loopback_if_its_port_is_taken_at_another_address() {
    if host::lacks("userns", "a_node_binds_only_loopback_if_its_port_is_taken_at_another_address") {
        return;
    }
    run_isolated(
        "echo 127.0.1.1 here > hosts
        kvnode dev 2> /dev/null &
        kvcli wait
        kvnode certs init --cluster n1=here:7217
        kvnode init --data-dir n1 --name n1 --cluster n1=here:7217
        kvnode run --data-dir n1 --listen-client here:7117 --tls certs/node-n1.pem 2> log &
        kvcli --endpoints here --tls certs/client-admin.pem wait
        cat log",
    )
    .expect_code(0)
    .expect_stdout(&["other machines cannot connect to here:7117", "listens on [::]:7217"]);
}

#[test]
fn config_check_only_warns_of_loopback_if_a_proxy_may_hold_the_port() {
    if host::lacks("userns", "config_check_only_warns_of_loopback_if_a_proxy_may_hold_the_port") {
        return;
    }
    // A node under another program name stands in for the proxy.
    run_isolated(
        "echo 127.0.1.1 here > hosts
        ln -s $0 proxy; ./proxy dev --listen-client 127.0.0.1:7217 2> /dev/null &
        kvcli --endpoints 127.0.0.1:7217 wait
        kvnode certs init --cluster n1=here:7217
        kvnode config check --data-dir n1 --name n1 --cluster n1=here:7217,n2=10.0.0.2:7217 \
            --tls certs/node-n1.pem",
    )
    .expect_code(0)
    .expect_stdout(&["warning: here is 127.0.1.1"]);
}

#[test]
fn config_check_only_warns_if_an_existing_node_listens_on_loopback() {
    if host::lacks("userns", "config_check_only_warns_if_an_existing_node_listens_on_loopback") {
        return;
    }
    run_isolated(
        "kvnode init --data-dir n1 --name n1 --cluster n1=10.0.0.1:7217,n2=10.0.0.2:7217
        kvnode config check --data-dir n1 --listen-peer 127.0.0.1:7217",
    )
    .expect_code(0)
    .expect_stdout(&["warning: 127.0.0.1:7217 is a loopback address"]);
}

#[test]
fn status_falls_back_to_the_node_in_etc_kvnode_only_if_the_default_endpoint_fails() {
    if host::lacks(
        "userns",
        "status_falls_back_to_the_node_in_etc_kvnode_only_if_the_default_endpoint_fails",
    ) {
        return;
    }
    run_isolated(
        r#"mount -t tmpfs etc /etc; mount -t tmpfs lib /var/lib
        unset KVCLI_CONFIG XDG_CONFIG_HOME; export HOME=$PWD
        mkdir -p /etc/kvnode /var/lib/kvnode; echo 127.0.1.1 here > /etc/hosts
        kvnode certs init --cluster n1=here:7217
        kvnode init --data-dir /var/lib/kvnode/n1 --name n1 --cluster n1=here:7217
        echo "tls = '$PWD/certs/node-n1.pem'" > /etc/kvnode/n1.toml
        kvnode dev 2> /dev/null & dev=$!
        kvcli wait; kvcli status
        kill $dev; wait
        printf '%s\n' "listen-client = '0.0.0.0:7117'" "advertise-client = 'here:7117'" \
            >> /etc/kvnode/n1.toml
        kvnode run --config /etc/kvnode/n1.toml --data-dir /var/lib/kvnode/n1 2> /dev/null &
        kvcli --endpoints here --tls certs/client-admin.pem wait
        kvcli status"#,
    )
    .expect_code(0)
    .expect_stdout(&["127.0.0.1:7117", "here:7117"]);
}

#[test]
fn doctor_names_the_address_of_a_running_member_that_peers_or_clients_cannot_reach() {
    let mut cluster = Cluster::start(3);
    let first = cluster.nodes[0].client_addr.clone();
    let peer_addr = cluster.nodes[2].peer_addr.clone();
    let host = peer_addr.split(':').next().expect("a host").to_owned();
    for (flags, finding) in [
        (
            vec![format!("--advertise-client={host}:1")],
            format!("n3: it runs, but this client cannot reach {host}:1"),
        ),
        (
            vec![format!("--listen-peer={host}:0"), format!("--advertise-peer={peer_addr}")],
            format!("n3: n1 and n2 cannot reach {peer_addr}"),
        ),
    ] {
        let endpoints = if flags.len() == 1 { first.clone() } else { cluster.endpoints() };
        cluster.terminate(2);
        cluster.nodes[2].run_args = flags;
        cluster.start_node(2);
        wait_for("doctor names the address", WAIT_MAX, || {
            let ran = CommandOutput::kvcli(["--endpoints", &endpoints, "doctor"]);
            let is_named = String::from_utf8_lossy(&ran.stdout).contains(&finding);
            if is_named { Ok(()) } else { Err(ran.to_string()) }
        });
    }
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
