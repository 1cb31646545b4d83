//! Tests the examples of the README: the demo, a single node, the unit file.

use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use nix::sys::signal::Signal;
use tests::cli::{CommandOutput, kvcli_command};
use tests::{Cluster, host, process, programs, unique, wait_for};

/// Returns the paths of the entries of a directory.
fn files_below(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir)
        .expect("a directory")
        .map(|entry| entry.expect("an entry").path())
        .collect()
}

#[test]
fn kvcli_demo_without_a_terminal_reports_no_lost_write_and_leaves_no_files_or_processes() {
    let dir = unique::directory();
    let mut command = kvcli_command(["demo"]);
    command.env("TMPDIR", dir.path());
    let ran = CommandOutput::run(command, b"").expect_code(0);
    let text = String::from_utf8_lossy(&ran.stdout);
    for words in ["n1", "n2", "n3", "leads after", "0 lost, 0 doubled", "stopped; nothing left"] {
        assert!(text.contains(words), "no {words:?} in\n{text}");
    }
    assert_eq!(files_below(dir.path()), Vec::<PathBuf>::new());
    assert!(!running_with(dir.path()), "a process of the demonstration still runs");
}

#[test]
fn killing_the_demo_also_stops_its_nodes() {
    let dir = unique::directory();
    let mut command = kvcli_command(["demo", "--keep"]);
    command
        .arg(dir.path().join("kept"))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let mut demo = process::spawn(command).expect("it starts");
    let kept = dir.path().join("kept");
    wait_for("its nodes run", tests::wait::WAIT_MAX, || {
        running_with(&kept).then_some(()).ok_or("none does")
    });
    process::signal(&demo, Signal::SIGKILL);
    demo.wait().expect("it ends");
    wait_for("its nodes are gone", tests::wait::WAIT_MAX, || {
        (!running_with(&kept)).then_some(()).ok_or("one runs")
    });
}

/// Returns whether a `kvnode` with this directory runs.
fn running_with(dir: &Path) -> bool {
    let dir = dir.to_str().expect("text");
    tests::process::command_lines().any(|line| {
        line.first().is_some_and(|program| program.ends_with("kvnode"))
            && line.iter().any(|word| word.contains(dir))
    })
}

#[test]
fn kvnode_dev_starts_one_node_that_serves_at_once_and_stops_with_0() {
    let dir = unique::directory();
    let address = format!("{}:{}", unique::loopback(), unique::CLIENT_PORT);
    let mut command = programs::command(programs::kvnode());
    command.args(["dev", "--listen-client", &address]).env("TMPDIR", dir.path());
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut node = process::spawn(command).expect("it starts");
    CommandOutput::kvcli(["--endpoints", &address, "put", "k", "v"]).expect_code(0);
    assert_eq!(
        CommandOutput::kvcli(["--endpoints", &address, "get", "k"]).expect_code(0).stdout,
        b"v"
    );
    process::signal(&node, Signal::SIGTERM);
    assert_eq!(node.wait().expect("it ends").code(), Some(0));
    assert_eq!(files_below(dir.path()), Vec::<PathBuf>::new(), "its directory was temporary");
}

#[test]
fn status_of_a_healthy_cluster_exits_0_and_of_a_degraded_one_exits_1() {
    let mut cluster = Cluster::start_calm(3);
    let status = cluster.wait_healthy();
    assert_eq!(status.leaders().len(), 1);
    cluster.kvcli(["status"]).expect_code(0);
    let victim = cluster.follower();
    cluster.kill(victim);
    let ran = cluster.kvcli(["-o", "json", "status"]).expect_code(1);
    let status: serde_json::Value = serde_json::from_slice(&ran.stdout).expect("json");
    assert_eq!(status["verdict"], "degraded", "{status:#}");
}

/// Binds a socket for systemd notifications in `/tmp`. The path of a socket has at most 107 bytes,
/// so the directory of a test may be too deep for it.
pub(crate) fn notify_socket() -> (UnixDatagram, tempfile::TempPath) {
    let bound = tempfile::Builder::new().make_in("/tmp", |path| UnixDatagram::bind(path));
    let (socket, path) = bound.expect("a socket").into_parts();
    socket.set_read_timeout(Some(tests::wait::WAIT_MAX)).expect("a timeout");
    (socket, path)
}

#[test]
fn a_service_manager_is_notified_when_the_node_listens() {
    let mut cluster = Cluster::prepare(1);
    let (socket, path) = notify_socket();
    let mut command = cluster.run_command(0);
    command
        .env("NOTIFY_SOCKET", &path)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let mut node = process::spawn(command).expect("it starts");
    let mut told = [0; 1024];
    let len = socket.recv(&mut told).expect("it says something");
    let told = String::from_utf8_lossy(&told[..len]);
    assert!(told.lines().any(|line| line == "READY=1"), "{told}");
    // The node serves when systemd reports it as started, so that dependent services can connect.
    tests::raw::Raw::client(&cluster.nodes[0].client_addr);
    process::signal(&node, Signal::SIGTERM);
    assert_eq!(node.wait().expect("it ends").code(), Some(0));
    cluster.start_node(0);
    cluster.wait_healthy();
}

#[test]
fn a_node_that_loads_its_data_slowly_asks_systemd_to_extend_the_start_timeout() {
    if host::lacks(
        "ptrace",
        "a_node_that_loads_its_data_slowly_asks_systemd_to_extend_the_start_timeout",
    ) {
        return;
    }
    let cluster = Cluster::prepare(1);
    let (socket, path) = notify_socket();
    let run = cluster.run_command(0);
    let mut command = programs::command("strace");
    command
        .args(["-D", "-f", "-o", "/dev/null", "-e", "inject=getdents64:delay_enter=1s"])
        .arg(run.get_program())
        .args(run.get_args());
    command
        .env("NOTIFY_SOCKET", &path)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let mut node = process::spawn(command).expect("it starts");
    let told = [(); 2].map(|()| {
        let mut told = [0; 1024];
        let len = socket.recv(&mut told).expect("it says something");
        String::from_utf8_lossy(&told[..len]).into_owned()
    });
    assert_eq!(told[0], "STATUS=n1 is loading its data\nEXTEND_TIMEOUT_USEC=120000000\n");
    assert!(told[1].contains("READY=1"), "{told:?}");
    process::signal(&node, Signal::SIGTERM);
    assert_eq!(node.wait().expect("it ends").code(), Some(0));
}

#[test]
fn the_commands_of_the_guide_for_three_nodes_work() {
    let guide = include_str!("../../../docs/guide/demo.md");
    let section = tests::page::section(guide, "Three nodes by hand");
    let ran = run_commands(tests::page::blocks(section)[0].text);
    assert!(String::from_utf8_lossy(&ran.stdout).contains("hello, world"), "{ran}");
    assert!(ran.stderr.contains("kvnode dump"), "{ran}");
}

/// Runs example commands from the documentation in one shell, and checks that they succeed and
/// leave no node running. 127.0.0.1 is replaced by an unused address, because a real node may
/// listen there.
fn run_commands(commands: &str) -> CommandOutput {
    let address = unique::loopback();
    let dir = unique::directory();
    let commands = commands.replace("127.0.0.1", &address.to_string());
    let script = format!("set -eux\ntrap 'kill $(jobs -p) 2>/dev/null || true' EXIT\n{commands}");
    let mut command = programs::bash(&script);
    command.current_dir(dir.path());
    command.env("KVCLI_ENDPOINTS", format!("{address}:{}", unique::CLIENT_PORT));
    let ran = CommandOutput::run(command, b"").expect_code(0);
    assert!(!running_with(dir.path()), "{ran}");
    ran
}

/// Runs the commands of the Dockerfile in the environment that it sets. Unlike the tests of the
/// image itself, this needs neither Docker nor root.
#[test]
fn the_commands_of_the_dockerfile_start_a_node_and_find_it_healthy() {
    let dockerfile = include_str!("../../../packaging/Dockerfile");
    let address = unique::loopback();
    let dir = unique::directory();
    let data = dir.path().join("data");
    let words = |start: &str| -> Vec<String> {
        let line = dockerfile
            .lines()
            .filter_map(|line| line.split_once(start))
            .next_back()
            .unwrap_or_else(|| panic!("no {start}"));
        serde_json::from_str(line.1).expect("the exec form, which needs no shell")
    };
    let environment = dockerfile
        .lines()
        .find_map(|line| line.strip_prefix("ENV "))
        .expect("ENV")
        .replace("/data", data.to_str().expect("text"));
    let member = format!("n1={address}:{}", unique::PEER_PORT);
    let certs = dir.path().join("certs");
    let mut make = programs::command(programs::kvnode());
    make.args(["certs", "init", "--cluster", &member, "--certs-dir"]).arg(&certs);
    CommandOutput::run(make, b"").expect_code(0);
    let environment =
        format!("{environment} KVNODE_TLS={0} KVCLI_TLS={0}", certs.join("node-n1.pem").display());
    let command = |words: &[String]| {
        let program = words[0].strip_prefix("/usr/bin/").expect("where the image has its programs");
        let mut command = programs::command(programs::kvnode().with_file_name(program));
        command
            .args(&words[1..])
            .envs(environment.split(' ').map(|pair| pair.split_once('=').expect("a variable")));
        command.env("KVCLI_ENDPOINTS", address.to_string()).stdin(Stdio::null());
        command
    };
    let node = words("ENTRYPOINT ");
    let init =
        [&node[..], &["init", "--name", "n1", "--cluster", &member].map(str::to_owned)].concat();
    std::fs::create_dir(&data).expect("the volume");
    let mut init = command(&init);
    // then the node's own certificate may read no key
    init.arg("--admin-token-file").arg(dir.path().join("token"));
    CommandOutput::run(init, b"").expect_code(0);
    let is_healthy = || command(&words("HEALTHCHECK --start-period=5m CMD "));
    CommandOutput::run(is_healthy(), b"").expect_code(3);
    let check = [&node[..], &["config", "check"].map(str::to_owned)].concat();
    let client_addr = format!("{address}:{}", unique::CLIENT_PORT);
    let mut check = command(&check);
    // Other tests use the port, too.
    check.env("KVNODE_ADVERTISE_CLIENT", &client_addr).env("KVNODE_LISTEN_CLIENT", "0.0.0.0:117");
    CommandOutput::run(check, b"").expect_code(0);
    let mut run = command(&[&node[..], &words("CMD ")].concat());
    run.env("KVNODE_LISTEN_CLIENT", client_addr);
    run.stdout(Stdio::null()).stderr(Stdio::null());
    let mut node = process::spawn(run).expect("it starts");
    wait_for("it is healthy", tests::wait::WAIT_MAX, || {
        let ran = CommandOutput::run(is_healthy(), b"");
        if ran.code == 0 { Ok(()) } else { Err(ran) }
    });
    process::signal(&node, Signal::SIGTERM);
    assert_eq!(node.wait().expect("it ends").code(), Some(0));
}

#[test]
fn systemd_accepts_the_unit_file() {
    if host::lacks("systemd-analyze", "systemd_accepts_the_unit_file") {
        return;
    }
    let unit = Path::new(env!("CARGO_MANIFEST_DIR")).join("../packaging/systemd/kvnode@.service");
    let text = std::fs::read_to_string(&unit).expect("the unit file");
    // `verify` requires the program at the path in the unit, so the path is replaced by that of the
    // build.
    let dir = unique::directory();
    let kvnode = programs::kvnode();
    let installed = text
        .split_whitespace()
        .find_map(|word| word.strip_prefix("ExecStart="))
        .expect("ExecStart");
    let copy = dir.path().join("kvnode@.service");
    std::fs::write(&copy, text.replace(installed, kvnode.to_str().expect("text"))).expect("a copy");
    let mut command = programs::command("systemd-analyze");
    // The manual page that it names is installed with it.
    command.args(["verify", "--man=no"]).arg(dir.path().join("kvnode@n1.service"));
    std::fs::rename(&copy, dir.path().join("kvnode@n1.service")).expect("an instance");
    let ran = CommandOutput::run(command, b"").expect_code(0);
    assert!(!ran.stderr.contains("kvnode@"), "{ran}");
}

#[test]
fn the_unit_file_stays_within_its_systemd_analyze_security_threshold() {
    if host::lacks(
        "systemd-analyze",
        "the_unit_file_stays_within_its_systemd_analyze_security_threshold",
    ) {
        return;
    }
    for name in ["kvnode@", "kvarchive", "kvarchive-verify"] {
        let unit = format!("{}/../packaging/systemd/{name}.service", env!("CARGO_MANIFEST_DIR"));
        let mut command = programs::command("systemd-analyze");
        command.args(["security", "--offline=true", "--threshold=11", &unit]);
        CommandOutput::run(command, b"").expect_code(0);
    }
}
