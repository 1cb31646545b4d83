//! Tests `kvcli doctor` with real nodes. It may also find that this machine is slow, or its disk
//! nearly full.

use tests::wait::WAIT_MAX;
use tests::{Cluster, CommandOutput, wait_for};

use crate::access::tls::Secure;

/// Whether a test expects `kvcli doctor` to report a problem.
#[derive(PartialEq)]
enum Finding {
    Present,
    Absent,
}

fn wait_for_finding(text: &str, finding: Finding, doctor: impl Fn() -> CommandOutput) {
    let is_expected = finding == Finding::Present;
    wait_for(&format!("{text:?} is found: {is_expected}"), WAIT_MAX, || {
        let ran = doctor();
        let is_found = String::from_utf8_lossy(&ran.stdout).contains(text);
        if ran.code <= 1 && is_found == is_expected { Ok(()) } else { Err(ran) }
    });
}

#[test]
fn doctor_reports_a_broken_config_or_key_file_until_it_is_corrected() {
    let mut secure = Secure::prepare(1);
    let config = secure.cluster.path().join("n1.toml");
    std::fs::write(&config, "").expect("a file");
    secure.cluster.nodes[0].run_args.push(format!("--config={}", config.display()));
    secure.cluster.start_all();
    secure.kvcli(&["wait"]).expect_code(0);
    for file in [config, secure.certs.join("node-n1.key")] {
        let good = std::fs::read(&file).expect("a file");
        let doctor = || secure.kvcli(&["doctor"]);
        std::fs::write(&file, "nonsense").expect("a file");
        wait_for_finding(
            &format!("would not start again: {}", file.display()),
            Finding::Present,
            doctor,
        );
        secure.kvcli(&["status"]).expect_code(1);
        secure.kvcli(&["put", "k", "v"]).expect_code(0);
        std::fs::write(&file, good).expect("a file");
        wait_for_finding("would not start again", Finding::Absent, doctor);
    }
}

#[test]
fn config_check_rejects_a_port_in_use_and_a_damaged_first_admin_file() {
    let cluster = Cluster::prepare(1);
    let other = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let dir = &cluster.nodes[0].data_dir;
    let used = other.local_addr().expect("an address").to_string();
    let check = |address| {
        CommandOutput::kvnode([
            "config",
            "check",
            "--data-dir",
            &dir.to_string_lossy(),
            "--listen-client",
            address,
        ])
    };
    check(&cluster.nodes[0].client_addr).expect_code(0);
    check(&used).expect_code(78).expect_output(&[&format!("uses {used}")]);
    std::fs::write(dir.join("first-admin"), "nonsense").expect("a file");
    check(&cluster.nodes[0].client_addr).expect_code(65).expect_output(&["first-admin"]);
}

#[test]
fn doctor_reports_optional_tls_and_users_without_an_admin() {
    let mut secure = Secure::prepare(1);
    secure.cluster.nodes[0].run_args.push("--insecure".to_owned());
    secure.cluster.start_all();
    let doctor = || secure.kvcli(&["doctor"]);
    secure.kvcli(&["wait"]).expect_code(0);
    wait_for_finding("makes TLS optional", Finding::Present, doctor);
    wait_for_finding("no admin", Finding::Absent, doctor);
    secure.kvcli(&["user", "add", "alice"]).expect_code(0);
    wait_for_finding("no admin", Finding::Present, doctor);
    secure.kvcli(&["user", "grant", "alice", "admin", "--all"]).expect_code(0);
    wait_for_finding("no admin", Finding::Absent, doctor);
}

#[test]
fn doctor_reports_a_dead_member_and_differing_election_timeouts() {
    let mut cluster = Cluster::start(3);
    let wait_until_found = |cluster: &Cluster, parts: [&str; 2]| {
        wait_for(&format!("{parts:?} is found"), WAIT_MAX, || {
            let ran = cluster.kvcli(["doctor", "-o", "json"]).expect_code(1);
            let text = String::from_utf8(ran.stdout).expect("text");
            // a slow node may not have answered
            if parts.iter().all(|part| text.contains(part)) { Ok(()) } else { Err(text) }
        });
    };
    cluster.kill(2);
    wait_until_found(
        &cluster,
        ["{\"member\":\"n3\",\"finding\":\"", "kvcli member replace n3 n3="],
    );
    cluster.run_args = ["--election-ticks", "60"].map(String::from).into();
    cluster.start_node(2);
    cluster.wait_healthy();
    wait_until_found(
        &cluster,
        ["different election timeouts and heartbeats", "n1 300/50 ms, n2 300/50 ms, n3 600/50 ms"],
    );
}
