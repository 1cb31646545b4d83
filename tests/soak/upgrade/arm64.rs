//! Tests the arm64 builds of our programs, alone and in one cluster with the native builds. The
//! machine must be able to run both architectures, which `with-arm64.sh` arranges.

use std::path::{Path, PathBuf};
use std::time::Instant;

use clerk::{Clerk, Options, Tls};
use tests::wait::WAIT_MAX;
use tests::{Cluster, CommandOutput, programs};

use super::version::{Kvcli, Version};
use super::workload::Workload;
use super::{HISTORY_BYTES, NODES, Upgrade, found, mixed};

/// The length of the values with which the key history is filled before the test begins.
const FILLER_LEN: usize = 128 << 10;

/// Runs `kvcli demo` and `chaos sim` from `arm64_dir`, and then a cluster with nodes of both
/// architectures, which gets random writes for `seconds`. Returns true, or panics on a failure.
pub(crate) fn run(arm64_dir: &Path, seconds: u64) -> bool {
    let native_dir = programs::all();
    print!("{}", output(&arm64_dir.join("kvcli"), &["demo", "--etcd"]));
    compare_simulations(&native_dir, arm64_dir);
    let native = Version::in_dir(&native_dir).named(std::env::consts::ARCH);
    let arm64 = Version::in_dir(arm64_dir).named("arm64");
    run_cluster(&native, &arm64, seconds);
    true
}

/// Checks that `chaos sim` prints the same trace for the same seed on both architectures.
fn compare_simulations(native_dir: &Path, arm64_dir: &Path) {
    let seed = tests::host::seed().to_string();
    let trace = |dir: &Path| {
        let trace = output(&dir.join("chaos"), &["sim", "--seed", &seed, "--trace"]);
        // The summary says how fast the run was.
        Vec::from_iter(trace.lines().filter(|line| !line.contains("real time")).map(str::to_owned))
    };
    let native = trace(native_dir);
    let arm64 = trace(arm64_dir);
    for (native_line, arm64_line) in native.iter().zip(&arm64) {
        assert_eq!(native_line, arm64_line, "chaos sim --seed {seed} --trace");
    }
    assert_eq!(native.len(), arm64.len(), "chaos sim --seed {seed} --trace");
    println!("a simulation has the same {} lines on both architectures", native.len());
}

/// Tests a TLS cluster in which n1 switches to the arm64 build and back, keeping its data
/// directory. On arm64, n1 leads and follows, sends and receives a snapshot, and must agree with
/// the other nodes during `seconds` of random writes.
fn run_cluster(native: &Version, arm64: &Version, seconds: u64) {
    let mut cluster = found(native);
    // Emulated clients are slow, so they get a short log to fill, and a history that is full.
    cluster.run_args = ["--max-log-bytes", "512KiB"].map(String::from).into();
    let ca = turn_on_tls(&mut cluster);
    let native_admin = Kvcli::new(native, &cluster, "root").trusting(&ca);
    let arm64_admin = Kvcli::new(arm64, &cluster, "root").trusting(&ca);
    native_admin.run(&format!("cluster history {HISTORY_BYTES}"));
    for _ in 0..HISTORY_BYTES / FILLER_LEN as u64 {
        let put = native_admin.command("put app/filler/0 -");
        CommandOutput::run(put, &[0; FILLER_LEN]).expect_code(0);
    }
    let mut test = Upgrade {
        cluster,
        versions: [native; NODES],
        old_admin: &native_admin,
        new_admin: &arm64_admin,
        // QEMU 7.2 refuses PR_SET_CHILD_SUBREAPER, without which `kvcli` runs no command.
        workload: Workload::start(&native_admin, &arm64_admin, &native_admin),
    };
    test.install(0, arm64);
    test.lead_and_send_snapshot(0, NODES - 1);
    test.lead_and_send_snapshot(NODES - 1, 0);
    test.workload.finish(&arm64_admin);

    let mut cluster = test.cluster;
    let options = Options::default()
        .with_timeout(WAIT_MAX)
        .with_tls(Tls::load(&ca, None).expect("the CA's certificate"))
        .with_token_file(cluster.path().join("root.token"));
    let clerk = Clerk::new(cluster.endpoints().split(','), options).expect("valid endpoints");
    let mut random = fastrand::Rng::with_seed(tests::host::seed());
    let began = Instant::now();
    let mut rounds = 0;
    while began.elapsed().as_secs() < seconds {
        native_admin.transfer_leader(&format!("n{}", 1 + rounds % 2));
        mixed::write_for_a_round(&clerk, &mut random);
        cluster.wait_equal();
        rounds += 1;
    }
    mixed::restart(&mut cluster, 0, native);
    cluster.wait_equal();
    println!("{rounds} rounds of random writes with equal digests");
}

/// Restarts all nodes with certificates, and returns the path of their CA's certificate.
fn turn_on_tls(cluster: &mut Cluster) -> PathBuf {
    let certs = cluster.path().join("certs");
    let certs_option = format!("--certs-dir={}", certs.display());
    cluster.kill_all();
    output(&programs::kvnode(), &["certs", "init", &certs_option]);
    for node in &mut cluster.nodes {
        let (host, _) = node.client_addr.rsplit_once(':').expect("HOST:PORT");
        output(&programs::kvnode(), &["certs", "node", &node.name, host, &certs_option]);
        node.run_args.push(format!("--tls={}/node-{}.pem", certs.display(), node.name));
    }
    let ca = certs.join("ca.crt");
    cluster.kvcli_args = vec![
        format!("--tls-ca={}", ca.display()),
        format!("--token-file={}/root.token", cluster.path().display()),
    ];
    cluster.start_all();
    cluster.wait_healthy();
    ca
}

/// Runs `program`, and returns its standard output. Panics if it fails.
fn output(program: &Path, args: &[&str]) -> String {
    let mut command = programs::command(program);
    command.args(args);
    String::from_utf8_lossy(&CommandOutput::run(command, b"").expect_code(0).stdout).into_owned()
}
