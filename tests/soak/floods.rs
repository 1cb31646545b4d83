//! Measures how much throughput a cluster with TLS loses while an attacker sends the beginning of a
//! recorded handshake to the leader, 2,000 times per second.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tests::{Cluster, CommandOutput, process, programs, unique};

const PER_SECOND: u32 = 2_000;

/// Compares the throughput with and without a flood of unfinished TLS handshakes, `rounds` times.
/// Returns whether there was no election, and panics if a put fails.
pub(crate) fn run(rounds: u64) -> bool {
    let mut cluster = Cluster::prepare(3);
    let certs = cluster.path().join("certs");
    let mut make = programs::command(programs::kvnode());
    make.args(["certs", "init", "--cluster", &cluster.members, "--certs-dir"]).arg(&certs);
    CommandOutput::run(make, b"").expect_code(0);
    cluster.run_args.clear();
    for node in &mut cluster.nodes {
        node.run_args = vec![format!("--tls={}/node-{}.pem", certs.display(), node.name)];
    }
    cluster.kvcli_args = vec![format!("--tls={}/client-admin.pem", certs.display())];
    cluster.start_all();
    let term = cluster.wait_healthy().term();
    let leader = cluster.leader();
    let hello = record_hello(&cluster);

    println!(
        "bench --clients 64, without and with {PER_SECOND} handshakes per second that never end:"
    );
    let bench = || {
        let ran = cluster
            .kvcli(["bench", "--clients", "64", "--seconds", "5", "--warmup", "1", "--json"])
            .expect_code(0);
        let figures: serde_json::Value = serde_json::from_slice(&ran.stdout).expect("a document");
        figures["ops_per_s"].as_f64().expect("a number")
    };
    let mut shares: Vec<f64> = (0..rounds)
        .map(|_| {
            let quiet = bench();
            let ends = AtomicBool::new(false);
            let (sent, flooded) = thread::scope(|scope| {
                let flood =
                    scope.spawn(|| flood(&cluster.nodes[leader].client_addr, &hello, &ends));
                let flooded = bench();
                ends.store(true, Ordering::Relaxed);
                (flood.join().expect("the flood"), flooded)
            });
            println!(
                "  {quiet:.0}/s, {flooded:.0}/s beside {sent:.0} handshakes per second: {:.2}",
                flooded / quiet
            );
            flooded / quiet
        })
        .collect();
    shares.sort_by(f64::total_cmp);
    let median = shares[shares.len() / 2];
    println!("  with / without: median {median:.2} of {rounds}");
    crate::same_term(&cluster, term)
}

/// Returns the first bytes that a client with TLS sends.
fn record_hello(cluster: &Cluster) -> Vec<u8> {
    let listener = TcpListener::bind((unique::loopback(), 0)).expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    let mut client = cluster.kvcli_command(&address, ["get", "k"]);
    client.stdout(Stdio::null()).stderr(Stdio::null());
    let mut client = process::spawn(client).expect("it starts");
    let mut bytes = vec![0; 4096];
    let len = listener.accept().expect("a connection").0.read(&mut bytes).expect("its first bytes");
    client.kill().and_then(|()| client.wait()).expect("it runs");
    bytes.truncate(len);
    bytes
}

/// Opens connections that send only `hello`, until `ends` is set. Returns the achieved rate per
/// second.
fn flood(address: &str, hello: &[u8], ends: &AtomicBool) -> f64 {
    let began = Instant::now();
    let mut sent = 0;
    let mut open = Vec::new();
    while !ends.load(Ordering::Relaxed) {
        while f64::from(sent) < began.elapsed().as_secs_f64() * f64::from(PER_SECOND) {
            if let Ok(mut stream) = TcpStream::connect(address) {
                let _ = stream.write_all(hello); // the node may have closed the connection
                open.push(stream);
            }
            sent += 1;
        }
        let old = open.len().saturating_sub(100);
        open.drain(..old);
        // sleeps because the rate is what matters
        thread::sleep(Duration::from_millis(2));
    }
    f64::from(sent) / began.elapsed().as_secs_f64()
}
