//! Tests the installed Python package and its recipes through nginx, configured as in
//! docs/guide/http.md, while replies are dropped and nodes are killed. `proxied.py` runs the
//! clients, and checks their results.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Stdio};

use crate::cli::LONG_TIMEOUT;
use crate::{Cluster, host, process, programs, python, unique};

/// Starts the prepared three-node `cluster` behind nginx, and runs the Python clients against it.
/// Meanwhile kills and restarts a node `kill_count` times, alternately the leader and a random
/// node.
///
/// # Panics
///
/// Panics if a counter or a balance is wrong, an answer was false, or a lock had two holders.
pub fn check(mut cluster: Cluster, kill_count: u64) {
    let mut random = fastrand::Rng::with_seed(host::seed());
    cluster.run_args.push("--http-hosts=kvraft".to_owned());
    cluster.serve_http();
    cluster.start_all();
    cluster.wait_healthy();
    let ip = unique::loopback().to_string();
    let mut nginx = start_nginx(&cluster, &ip);

    let installed = cluster.path().join("installed");
    python::install(&installed);
    let mut python = python::command(&format!("http://{ip}:8080"));
    python.args(["-c", include_str!("proxied.py"), &ip]).arg(programs::kvcli());
    python.args((0..3).map(|number| cluster.http_addr(number))).current_dir(cluster.path());
    python.env("PYTHONPATH", format!("{}:{}", installed.display(), python::RECIPES));
    python.env("KVCLI_ENDPOINTS", cluster.endpoints()).env("KVCLI_TIMEOUT", LONG_TIMEOUT);
    python.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut clients = process::spawn(python).expect("it starts");
    let mut lines = BufReader::new(clients.stdout.take().expect("a pipe")).lines();
    let mut await_progress = || {
        writeln!(clients.stdin.as_ref().expect("a pipe")).expect("the clients still run");
        lines.next().expect("the clients still run").expect("text");
    };
    for round in 0..kill_count {
        await_progress();
        let victim = if round % 2 == 0 { cluster.leader() } else { random.usize(..3) };
        cluster.kill(victim);
        await_progress();
        cluster.start_node(victim);
        cluster.wait_healthy();
    }
    // This closes their input, which tells them to stop.
    assert!(clients.wait().expect("it ends").success());
    println!("{kill_count} kills: {}", lines.next().expect("a summary").expect("text"));
    nginx.kill().and_then(|()| nginx.wait()).expect("it ends");
}

/// Starts nginx on port 8080 of `ip`. It forwards to the ports 8081 to 8083, where `proxied.py`
/// relays requests to the nodes and drops some replies.
fn start_nginx(cluster: &Cluster, ip: &str) -> Child {
    let guide = include_str!("../../docs/guide/http.md");
    let block = page::blocks_marked(guide, "nginx")[0];
    let mut lines = block.replace("127.0.0.1", ip).replace("https:", "http:");
    for number in 1..=3 {
        // With so many dropped replies, nginx would otherwise take all nodes for dead.
        let relay = format!("{ip}:808{number} max_fails=0");
        lines = lines.replace(&format!("10.0.0.{number}:7317"), &relay);
    }
    for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"] {
        lines += &format!("{kind}_temp_path tmp;");
    }
    let main = "daemon off; master_process off; pid nginx.id; error_log stderr crit; events {}";
    let settings = format!("{main} http {{ access_log off; {lines} }}");
    std::fs::write(cluster.path().join("nginx.conf"), settings).expect("a file");
    let mut nginx = programs::command("nginx");
    nginx.args(["-p", ".", "-e", "stderr", "-c", "nginx.conf"]).current_dir(cluster.path());
    process::spawn(nginx).expect("it starts")
}
