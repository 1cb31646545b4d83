//! Tests which clients and nodes a cluster with TLS accepts, and the errors that the others get.
//! Wrong certificates of every kind are tested in the crate `tls`.

use std::ffi::OsStr;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use nix::sys::signal::Signal;
use tests::cli::{CommandOutput, kvcli_command};
use tests::cluster::CALM_TICKS;
use tests::raw::Raw;
use tests::wait::{WAIT_MAX, wait_until};
use tests::{Cluster, host, programs};

use crate::deployment::members::start_load;

/// A cluster and the directory of its certificates.
pub(crate) struct Secure {
    pub(crate) cluster: Cluster,
    pub(crate) certs: PathBuf,
}

impl Secure {
    /// Prepares a cluster with a CA and with certificates for its nodes and the client `alice`,
    /// without starting it.
    pub(crate) fn prepare(size: usize) -> Secure {
        let cluster = Cluster::prepare(size);
        let certs = cluster.path().join("certs");
        let mut secure = Secure { cluster, certs };
        secure.certs(["init"]);
        secure.certs(["client", "alice"]);
        for number in 0..size {
            let host = secure.host(number);
            let name = secure.cluster.nodes[number].name.clone();
            secure.certs(["node", &name, &host]);
            secure.cluster.nodes[number].run_args = secure.files(&format!("node-{name}")).into();
        }
        secure
    }

    pub(crate) fn host(&self, number: usize) -> String {
        self.cluster.nodes[number].client_addr.split(':').next().expect("a host").to_owned()
    }

    pub(crate) fn certs<A: AsRef<OsStr>>(
        &self,
        args: impl IntoIterator<Item = A>,
    ) -> CommandOutput {
        self.try_certs(args).expect_code(0)
    }

    /// Runs `kvnode certs` with `args` on this cluster's certificate directory, and accepts any
    /// exit code.
    pub(crate) fn try_certs<A: AsRef<OsStr>>(
        &self,
        args: impl IntoIterator<Item = A>,
    ) -> CommandOutput {
        let mut command = programs::command(programs::kvnode());
        command.arg("certs").args(args).arg("--certs-dir").arg(&self.certs);
        CommandOutput::run(command, b"")
    }

    /// Returns the options `--tls-ca`, `--tls-cert` and `--tls-key` for the certificate `name`.
    /// Both `kvnode` and `kvcli` accept them.
    pub(crate) fn files(&self, name: &str) -> [String; 3] {
        let certs = self.certs.display();
        [
            format!("--tls-ca={certs}/ca.crt"),
            format!("--tls-cert={certs}/{name}.crt"),
            format!("--tls-key={certs}/{name}.key"),
        ]
    }

    /// Returns the `--tls` option for the PEM file that has the certificate and key of `name`, and
    /// the CA.
    pub(crate) fn all_in_one(&self, name: &str) -> String {
        format!("--tls={}/{name}.pem", self.certs.display())
    }

    /// Restarts one node after the other with its certificate and these options. `client` has the
    /// options of a `kvcli` that is accepted both before and after.
    fn restart_each_with(&mut self, options: &[&str], client: &[String]) {
        for number in 0..self.cluster.nodes.len() {
            assert!(self.cluster.terminate(number).success());
            let tls = self.all_in_one(&format!("node-{}", self.cluster.nodes[number].name));
            self.cluster.nodes[number].run_args =
                options.iter().map(ToString::to_string).chain([tls]).collect();
            self.cluster.start_node(number);
            self.cluster
                .kvcli(client.iter().map(String::as_str).chain([
                    "wait",
                    "--all",
                    "--timeout",
                    "100s",
                ]))
                .expect_code(0);
        }
    }

    /// Reissues the certificates of `alice` and all nodes in `dir`, with `cas` as the trusted CAs.
    /// Moves the nodes' files to `used`, and waits until each node has reloaded its certificate
    /// `count` times in all.
    pub(crate) fn renew_all(&mut self, dir: &Path, cas: &str, used: &Path, count: usize) {
        std::fs::write(dir.join("ca.crt"), cas).expect("a file");
        dir.clone_into(&mut self.certs);
        self.certs(["client", "alice"]);
        for number in 0..self.cluster.nodes.len() {
            let name = self.cluster.nodes[number].name.clone();
            self.certs(["node", &name, &self.host(number)]);
            let file = format!("node-{name}.pem");
            std::fs::rename(dir.join(&file), used.join(&file)).expect("a file");
            let has_changed = || {
                self.cluster.log(number).matches("the certificates have changed").count() >= count
            };
            wait_until("the node uses the new file", WAIT_MAX, has_changed);
        }
    }

    pub(crate) fn kvcli(&self, args: &[&str]) -> CommandOutput {
        let mut command = kvcli_command(["--endpoints", &self.cluster.endpoints()]);
        let files = [
            ("KVCLI_TLS_CA", "ca.crt"),
            ("KVCLI_TLS_CERT", "client-alice.crt"),
            ("KVCLI_TLS_KEY", "client-alice.key"),
        ];
        command.envs(files.map(|(variable, file)| (variable, self.certs.join(file)))).args(args);
        CommandOutput::run(command, b"")
    }

    fn wait_for_line(&self, number: usize, line: &str) {
        wait_until(&format!("n{} logs {line:?}", number + 1), WAIT_MAX, || {
            self.cluster.log(number).contains(line)
        });
    }
}

/// Loads a client's TLS settings from one PEM file with its certificate, key and CA.
fn client(file: &Path) -> tls::Client {
    tls::Client::load(file, Some((file, file))).expect("a certificate")
}

#[test]
fn a_cluster_with_tls_serves_only_clients_with_a_certificate() {
    let mut secure = Secure::prepare(3);
    secure.cluster.start_all();
    secure.kvcli(&["wait", "--all", "--timeout", "100s"]).expect_code(0);
    let mut silent = Raw::connect(&secure.cluster.nodes[0].client_addr);
    silent.send(b"\x16\x03\x01\x02\x00\x01"); // the beginning of a handshake
    let large = "x".repeat(100_000);
    secure.kvcli(&["put", "large", &large]).expect_code(0);
    assert_eq!(secure.kvcli(&["get", "large"]).expect_code(0).stdout, large.as_bytes());

    let plain = secure.cluster.kvcli(["get", "large"]).expect_code(5);
    assert!(plain.stderr.contains("this address expects TLS: connect with --tls"), "{plain}");
    let nobody = secure.cluster.kvcli([&secure.files("")[0], "get", "large"]).expect_code(5);
    assert!(nobody.stderr.contains("set --tls"), "{nobody}");
    secure.wait_for_line(0, "this address expects TLS");
    secure.wait_for_line(0, "it shows no certificate");

    // A new certificate is used after SIGHUP, and the node still serves.
    secure.certs(["node", "n1", &secure.host(0)]);
    secure.cluster.signal(0, Signal::SIGHUP);
    secure.wait_for_line(0, "SIGHUP: new connections use");
    secure.kvcli(&["status"]).expect_code(0);

    // A new member joins with TLS.
    let address = tests::unique::loopback();
    let dir = secure.cluster.path().join("n4");
    secure.certs(["node", "n4", &address.to_string()]);
    secure.kvcli(&["member", "add", &format!("n4={address}:7217")]).expect_code(0);
    let join = |files: &[String]| {
        let mut command = programs::command(programs::kvnode());
        command
            .args([
                "init",
                "--name",
                "n4",
                "--join",
                &secure.cluster.nodes[0].peer_addr,
                "--data-dir",
            ])
            .arg(&dir)
            .args(files);
        CommandOutput::run(command, b"")
    };
    assert!(join(&[]).expect_code(78).stderr.contains("this address expects TLS"));
    assert!(
        join(&secure.files("node-n2"))
            .expect_code(78)
            .stderr
            .contains("it greets as n4, but its certificate does not name n4, but n2")
    );
    join(&secure.files("node-n4")).expect_code(0);

    silent.wait_closed();
    secure.wait_for_line(0, "it sent no greeting in time");
}

#[test]
fn a_node_without_tls_or_with_the_certificate_of_another_member_is_refused_by_the_others() {
    let mut secure = Secure::prepare(3);
    let right = secure.cluster.nodes[2].run_args.clone();
    secure.cluster.nodes[2].run_args = secure.files("node-n2").into();
    secure.cluster.start_all();
    secure
        .wait_for_line(2, "others will refuse this node: its certificate does not name n3, but n2");
    secure.wait_for_line(0, "it greets as n3, but its certificate does not name n3, but n2");
    secure.wait_for_line(
        2,
        "it refuses the certificate of this side, which does not name the member",
    );

    secure.cluster.kill(2);
    secure.cluster.nodes[2].run_args = Vec::new();
    secure.cluster.start_node(2);
    secure.wait_for_line(2, "refused by it: this address expects TLS");
    secure.wait_for_line(0, "it does not use TLS, and this side does");
    secure.wait_for_line(2, "it uses TLS, and this node was started without --tls");
    let ran = secure
        .cluster
        .kvcli_at([2], secure.files("client-alice").iter().map(String::as_str).chain(["get", "k"]))
        .expect_code(5);
    assert!(ran.stderr.contains("it does not use TLS, and this side does"), "{ran}");

    secure.cluster.kill(2);
    secure.cluster.nodes[2].run_args = right;
    secure.cluster.start_node(2);
    secure.kvcli(&["wait", "--all", "--timeout", "100s"]).expect_code(0);
}

#[test]
fn a_running_cluster_is_moved_to_tls_node_by_node_while_clients_write() {
    let mut secure = Secure::prepare(3);
    for node in &mut secure.cluster.nodes {
        node.run_args.clear();
    }
    secure.cluster.start_all();
    secure.cluster.wait_healthy();

    let load = start_load(&secure.cluster, None);
    secure.restart_each_with(&["--insecure"], &[]);
    load.finish_without_errors(&secure.cluster.endpoints());
    let alice = [secure.all_in_one("client-alice")];
    secure.kvcli(&["delete", "--prefix", "load-"]).expect_code(0);
    let load = start_load(&secure.cluster, Some(client(&secure.certs.join("client-alice.pem"))));
    secure.restart_each_with(&[], &alice);
    load.finish_without_errors(&secure.cluster.endpoints());
    secure.cluster.kvcli(["get", "k"]).expect_code(5).expect_output(&["this address expects TLS"]);
}

#[test]
fn rotating_the_certificate_authority_causes_no_errors_for_writing_clients() {
    let mut secure = Secure::prepare(3);
    for number in 0..3 {
        secure.cluster.nodes[number].run_args =
            vec![secure.all_in_one(&format!("node-n{}", number + 1))];
    }
    secure.cluster.start_all();
    secure.kvcli(&["wait", "--all", "--timeout", "100s"]).expect_code(0);

    // As in docs/operate/access.md.
    let ca = |dir: &PathBuf| std::fs::read_to_string(dir.join("ca.crt")).expect("a CA");
    let old_dir = secure.certs.clone();
    let new_dir = secure.cluster.path().join("new");
    let old = ca(&old_dir);
    secure.certs.clone_from(&new_dir);
    secure.certs(["init"]);
    let new = ca(&new_dir);
    secure.renew_all(&old_dir, &(old.clone() + &new), &old_dir, 1);
    let of_both = old_dir.join("client-of-both.pem");
    std::fs::copy(old_dir.join("client-alice.pem"), &of_both).expect("a file");
    let load = start_load(&secure.cluster, Some(client(&of_both)));
    let of_both = format!("--tls={}", of_both.display());
    secure.renew_all(&new_dir, &(new.clone() + &old), &old_dir, 2);
    load.finish_without_errors(&secure.cluster.endpoints());
    secure.renew_all(&new_dir, &new, &old_dir, 3);
    secure.kvcli(&["wait", "--all", "--timeout", "100s"]).expect_code(0);
    secure
        .cluster
        .kvcli([&of_both, "get", "k"])
        .expect_code(5)
        .expect_output(&["is not from a CA that it knows"]);
}

#[test]
fn an_address_with_many_failed_handshakes_is_blocked_temporarily() {
    let mut secure = Secure::prepare(1);
    secure.cluster.start_all();
    secure.kvcli(&["put", "k", "v", "--timeout", "100s"]).expect_code(0);
    let address = secure.cluster.nodes[0].client_addr.clone();
    let is_blocked = || {
        secure.cluster.log(0).contains("too many connections from there fail before their greeting")
    };
    wait_until("it is blocked", WAIT_MAX, || {
        for _ in 0..500 {
            let _ = std::net::TcpStream::connect(&address)
                .and_then(|mut socket| socket.write_all(b"neither TLS nor a frame"));
        }
        is_blocked()
    });
    assert_eq!(
        secure.kvcli(&["get", "k"]).expect_code(0).stdout,
        b"v",
        "a client tries again until the second is over"
    );
}

#[test]
fn https_requires_a_client_certificate_and_accepts_writes_at_any_node() {
    if host::lacks("curl", "https_requires_a_client_certificate_and_accepts_writes_at_any_node") {
        return;
    }
    let mut secure = Secure::prepare(3);
    secure.cluster.serve_http();
    // One node leads all the time, also on a busy machine, because its followers wait for long.
    for node in &mut secure.cluster.nodes[1..] {
        node.run_args.extend(["--election-ticks".to_owned(), CALM_TICKS.to_string()]);
    }
    secure.cluster.start_all();
    secure.kvcli(&["wait", "--all", "--timeout", "100s"]).expect_code(0);
    let curl = |number: usize, path: &str, args: &[&str]| {
        let mut command = programs::command("curl");
        command
            .args(["--silent", "--show-error", "--max-time", "60", "--cacert"])
            .arg(secure.certs.join("ca.crt"));
        command.args(args).arg(format!("https://{}/{path}", secure.cluster.http_addr(number)));
        CommandOutput::run(command, b"")
    };
    let mut plain = programs::command("curl");
    plain
        .args(["--silent", "--show-error", "--max-time", "60"])
        .arg(format!("http://{}/", secure.cluster.http_addr(0)));
    assert!(
        String::from_utf8_lossy(&CommandOutput::run(plain, b"").stdout).contains("use https://"),
        "it is told why"
    );
    let [_, cert, key] = secure.files("client-alice").map(|option| option.replace("--tls-", "--"));
    let (cert_option, cert_file) = cert.split_once('=').expect("an option and its value");
    let (key_option, key_file) = key.split_once('=').expect("an option and its value");
    let with = [cert_option, cert_file, key_option, key_file];
    for number in 0..3 {
        let value = format!("from {number}");
        curl(
            number,
            "kv/a",
            &[&with[..], &["--fail", "-X", "PUT", "--data-binary", &value]].concat(),
        )
        .expect_code(0);
        assert_eq!(curl(number, "kv/a", &with).expect_code(0).stdout, value.as_bytes());
        // There are no users, so no token can be right.
        for token in [&[][..], &["--oauth2-bearer", "invented"]] {
            let refused = curl(number, "kv/a", &[&["--fail"], token].concat());
            assert!(refused.code != 0 && refused.stdout.is_empty(), "{refused}");
        }
        assert_eq!(
            curl(number, "readyz", &["--fail"]).expect_code(0).stdout,
            b"ready\n",
            "a probe has no certificate"
        );
    }
    for path in ["livez", "kv/a"] {
        let response = String::from_utf8(curl(0, path, &["--include"]).stdout).expect("text");
        assert!(
            response.contains("Connection: close"),
            "a client without a certificate cannot keep a connection: {response}"
        );
    }
    let metrics = String::from_utf8(curl(0, "metrics", &with).expect_code(0).stdout).expect("text");
    let refused = metrics
        .lines()
        .find_map(|line| line.strip_prefix("kvnode_refused_connections_total ")?.parse().ok());
    assert!(refused >= Some(4), "one without TLS, and three without a user: {refused:?}");
    let status: serde_json::Value =
        serde_json::from_slice(&secure.kvcli(&["status", "-o", "json"]).expect_code(0).stdout)
            .expect("json");
    let expiry = status["nodes"][0]["certificate_until_s"].as_u64().expect("a time");
    assert!(
        metrics.contains(&format!("kvnode_certificate_expiry_timestamp_seconds {expiry}\n")),
        "{expiry} in {metrics}"
    );
}

#[test]
fn with_tls_a_user_is_known_by_its_certificate_or_by_a_token() {
    let mut secure = Secure::prepare(1);
    secure.cluster.start_all();
    secure.kvcli(&["wait", "--timeout", "100s"]).expect_code(0);
    // The certificate of alice makes her known.
    for args in [
        &["add", "alice"][..],
        &["grant", "alice", "admin", "--all"],
        &["add", "app"],
        &["grant", "app", "write", "app/"],
    ] {
        secure.kvcli(&[&["user"], args].concat()).expect_code(0);
    }
    let token = secure.cluster.path().join("token");
    secure.kvcli(&["user", "token", "app", token.to_str().expect("text")]).expect_code(0);

    let ca = secure.files("")[0].clone();
    let token = format!("--token-file={}", token.display());
    secure.cluster.kvcli([&ca, &token, "put", "app/x", "1"]).expect_code(0);
    secure
        .cluster
        .kvcli([&ca, &token, "get", "k"])
        .expect_code(5)
        .expect_output(&["app may not read k"]);
    let nobody = secure.cluster.kvcli([&ca, "status"]).expect_code(5);
    assert!(nobody.stderr.contains("it shows no certificate and no token"), "{nobody}");
    // A token goes before a certificate, and one that is no user may do nothing.
    let [_, cert, key] = secure.files("client-alice");
    secure
        .cluster
        .kvcli([&ca, &cert, &key, &token, "get", "k"])
        .expect_code(5)
        .expect_output(&["app may not read k"]);
    let [_, cert, key] = secure.files("node-n1");
    secure
        .cluster
        .kvcli([&ca, &cert, &key, "get", "k"])
        .expect_code(5)
        .expect_output(&["only users may read k"]);
}

#[test]
fn a_removed_users_certificate_stays_out_when_it_is_renewed_and_the_name_is_used_again() {
    let mut secure = Secure::prepare(3);
    secure.certs(["client", "app"]);
    secure.cluster.start_all();
    secure.kvcli(&["wait", "--all", "--timeout", "100s"]).expect_code(0);
    wait_until("the level has risen", WAIT_MAX, || {
        let level = secure.kvcli(&["status", "-o", "json"]).stdout;
        String::from_utf8_lossy(&level).contains(&format!("\"level\":{}", wire::LEVEL_MAX))
    });
    for line in ["add app", "remove app", "add app", "grant app write app/"] {
        secure.kvcli(&Vec::from_iter(["user"].into_iter().chain(line.split(' ')))).expect_code(0);
    }
    // Followers pass the age of the certificate on to the leader.
    let puts_exit_with = |code| {
        for node in &secure.cluster.nodes {
            let url = format!("--endpoints={}", node.client_addr);
            let pem = format!("--tls={}/client-app.pem", secure.certs.display());
            CommandOutput::run(kvcli_command([&url, &pem, "put", "app/k", "v"]), b"")
                .expect_code(code);
        }
    };
    puts_exit_with(5);
    secure.certs(["renew", "client-app"]);
    puts_exit_with(5);
    std::fs::remove_file(secure.certs.join("client-app.key")).expect("the old key");
    secure.certs(["client", "app"]);
    puts_exit_with(0);
}
