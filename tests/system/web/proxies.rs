//! Tests the HTTP API with Python's `requests` and Node's `fetch`, through nginx and HAProxy with
//! no more settings than they need.

use std::net::TcpStream;

use tests::wait::{WAIT_MAX, wait_until};
use tests::{CommandOutput, host, process, programs};

use crate::access::tls::Secure;

const PYTHON: &str = r#"
import json, sys, requests
url, token = sys.argv[1:]
assert requests.put(url + "/kv/py/a", data="1", headers={"Authorization": "Bearer wrong"}).status_code == 401
session = requests.Session()
session.headers["Authorization"] = "Bearer " + token
def ask(method, path, **more):
    response = session.request(method, url + path, allow_redirects=False, timeout=100, **more)
    assert response.status_code in (200, 204), response.text
    return response
since = ask("GET", "/kv/?prefix=py/").headers["Kvraft-Position"]
lines = ask("GET", "/watch?prefix=py/&since=" + since, stream=True).iter_lines()
for number in range(3):  # once at each node
    ask("PUT", f"/kv/py/{number}?ttl=1h", data=iter([b"in ", b"chunks"]))
    assert json.loads(next(line for line in lines if line.startswith(b"data: "))[6:])["key"] == f"py/{number}"
assert [json.loads(line)["value"] for line in ask("GET", "/kv/?prefix=py/&limit=2").iter_lines()] == ["in chunks"] * 2
"#;

const NODE: &str = r#"
import assert from "node:assert";
const [url, token] = process.argv.slice(1), headers = { Authorization: "Bearer " + token };
const events = (await fetch(url + "/watch?prefix=js/", { headers })).body.getReader();
for (const value of ["a", "b", "c"].map(letter => letter.repeat(200000))) {
    const put = await fetch(url + "/kv/js/k", { method: "PUT", headers, body: new Blob([value]).stream(), duplex: "half", redirect: "error" });
    assert.equal(put.status, 204);
    assert(await (await fetch(url + "/kv/js/k", { headers })).text() == value);
}
for (let seen = ""; !seen.includes("ccc\""); ) seen += Buffer.from((await events.read()).value);
process.exit(0);
"#;

fn check(has_tls: bool) {
    let mut secure = Secure::prepare(3);
    if has_tls {
        secure.cluster.kvcli_args = secure.files("client-alice").into();
    } else {
        for node in &mut secure.cluster.nodes {
            node.run_args = vec!["--http-hosts=kvraft".to_owned()];
        }
    }
    let ca = secure.certs.join("ca.crt");
    let ip = secure.host(0);
    let cluster = &mut secure.cluster;
    cluster.serve_http();
    cluster.start_all_calm(tests::cluster::CALM_TICKS);
    cluster.kvcli(["user", "add", "ann"]).expect_code(0);
    let token = String::from_utf8(cluster.kvcli(["user", "token", "ann"]).expect_code(0).stdout)
        .expect("text");
    cluster.kvcli(["user", "grant", "ann", "admin", "--all"]).expect_code(0);
    cluster.wait_equal();

    let each = |line: &dyn Fn(usize, String) -> String| {
        (0..3).map(|number| line(number, cluster.http_addr(number))).collect::<String>()
    };
    let (scheme, verify) = if has_tls {
        ("https", format!("ssl ca-file {}", ca.display()))
    } else {
        ("http", String::new())
    };
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path tmp;"))
        .concat();
    let nginx = format!(
        "daemon off; master_process off; pid nginx.id; events {{}}
        http {{ access_log off; {temporary} upstream kvraft {{ {} }} server {{ listen {ip}:8081; \
         location / {{ proxy_pass {scheme}://kvraft; }} }} }}",
        each(&|_, address| format!("server {address};"))
    );
    let haproxy = format!(
        "global\n maxconn 100\nlisten kvraft\n mode http\n bind {ip}:8082\n{}",
        each(&|number, address| format!(" server n{number} {address} {verify}\n"))
    );
    for (program, options, settings, port) in [
        ("nginx", &["-p", ".", "-e", "stderr", "-c"][..], nginx, 8081),
        ("haproxy", &["-q", "-f"], haproxy, 8082),
    ] {
        std::fs::write(cluster.path().join("proxy.conf"), settings).expect("a file");
        let mut command = programs::command(program);
        command.args(options).arg("proxy.conf").current_dir(cluster.path());
        let mut proxy = process::spawn(command).expect("it runs");
        wait_until("the proxy listens", WAIT_MAX, || TcpStream::connect((&*ip, port)).is_ok());
        for (client, args) in [
            ("/usr/bin/python3", &["-c", PYTHON][..]),
            ("node", &["--input-type=module", "-e", NODE]),
        ] {
            let mut command = programs::command(client);
            command
                .args(args)
                .arg(format!("http://{ip}:{port}"))
                .arg(token.trim())
                .env("no_proxy", "*");
            CommandOutput::run(command, b"").expect_code(0);
        }
        proxy.kill().and_then(|()| proxy.wait()).expect("it ends");
    }
}

#[test]
fn python_and_javascript_clients_write_list_and_watch_through_nginx_and_haproxy() {
    if !host::lacks(
        "proxies",
        "python_and_javascript_clients_write_list_and_watch_through_nginx_and_haproxy",
    ) {
        for has_tls in [false, true] {
            check(has_tls);
        }
    }
}

#[test]
fn counters_transfers_and_locks_stay_exact_through_nginx_with_lost_replies_and_kills() {
    let name = "counters_transfers_and_locks_stay_exact_through_nginx";
    if !host::lacks("nginx", name) && !host::lacks("python", name) {
        tests::proxied::check(tests::Cluster::prepare(3), 2);
    }
}
