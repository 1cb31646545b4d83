//! Tests certificates made by OpenSSL, and which certificates the peer port accepts.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use raft::NodeId;
use tests::raw::{forged_greeting, identity};
use tests::wait::{WAIT_MAX, wait_until};
use tests::{CommandOutput, host, process, programs};
use wire::Kind;

use crate::access::tls::Secure;

/// Shell code that defines `issue FILE SUBJECT CA EXTENSION...`, which makes FILE.crt, FILE.key and
/// FILE.pem, and `revoke FILE`, which appends a revocation list with FILE.crt to ca.crt.
const FUNCTIONS: &str = r#"umask 077
issue() {
    openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:${CURVE:-P-256} -nodes -multivalue-rdn -subj "$2" -keyout $1.key |
        openssl x509 -req -CA $3.crt -CAkey $3.key -CAcreateserial -days ${DAYS:-90} -extfile <(printf '%s\n' "${@:4}") -out $1.crt
    cat $1.crt $1.key $3.crt ca.crt > $1.pem
}
revoke() {
    printf '%s\n' [ca] default_ca=own [own] database=index crlnumber=number default_md=sha256 certificate=ca.crt private_key=ca.key > conf
    touch index; test -e number || echo 01 > number
    openssl ca -config conf -revoke $1.crt
    openssl ca -config conf -gencrl -crldays 30 >> ca.crt
}
"#;

impl Secure {
    pub(crate) fn shell(&self, script: &str) {
        let mut command = programs::command("bash");
        command.args(["-ec", &format!("{FUNCTIONS}{script}")]).current_dir(&self.certs);
        CommandOutput::run(command, b"").expect_code(0);
    }

    pub(crate) fn kvcli_with(&self, file: &str, args: &[&str]) -> CommandOutput {
        self.kvcli(&[&[&*format!("--tls={}/{file}.pem", self.certs.display())], args].concat())
    }

    fn dial(&self, file: Option<&str>, address: &str) -> tls::Socket<TcpStream> {
        let pem = file.map(|file| self.certs.join(format!("{file}.pem")));
        let client =
            tls::Client::load(&self.certs.join("ca.crt"), pem.as_deref().map(|pem| (pem, pem)))
                .expect("good files");
        let stream = TcpStream::connect(address).expect("it listens");
        stream.set_read_timeout(Some(WAIT_MAX)).expect("a socket");
        client.connect(stream, "n1").expect("a name")
    }

    /// Returns whether n1 accepts this certificate as that of a member which it does not know yet.
    fn accepts_as_peer(&self, file: &str, name: &str, id: u64) -> bool {
        let node = &self.cluster.nodes[0];
        let mut socket = self.dial(Some(file), &node.peer_addr);
        let mut forged = identity(node);
        let mut header = [0; wire::FRAME_HEADER_LEN];
        forged.name = name.to_owned();
        forged.node = NodeId((1 << 40) + id);
        socket
            .write_all(&forged_greeting(node, &forged, NodeId(1)))
            .and_then(|()| socket.read_exact(&mut header))
            .expect("an answer");
        header.last() == Some(&(Kind::PeerWelcome as u8))
    }

    pub(crate) fn start(&mut self) {
        self.cluster.start_all();
        self.kvcli(&["wait", "--all", "--timeout", "100s"]).expect_code(0);
    }
}

#[test]
fn the_peer_port_accepts_only_node_certificates() {
    if host::lacks("openssl", "the_peer_port_accepts_only_node_certificates") {
        return;
    }
    let mut secure = Secure::prepare(1);
    secure.cluster.nodes[0]
        .run_args
        .extend(["--node-names=kv-*".to_owned(), "--max-log-entries=1".to_owned()]);
    secure.start();
    secure.certs(["node", "n2"]);
    secure.shell(
        "issue web /CN=web ca subjectAltName=DNS:web extendedKeyUsage=serverAuth,clientAuth
        issue kv-7 /CN=kv ca subjectAltName=DNS:kv-7
        issue client /CN=app ca subjectAltName=DNS:kv-8 extendedKeyUsage=clientAuth",
    );
    for (id, (file, name, is_node)) in (0..).zip([
        ("web", "web", false),
        ("client", "kv-8", false),
        ("kv-7", "kv-7", true),
        ("node-n2", "n2", true),
    ]) {
        assert_eq!(secure.accepts_as_peer(file, name, id), is_node, "{file}");
    }
    let add = ["member", "add", &format!("n2={}:9", secure.host(0))];
    secure.kvcli(&add).expect_code(0);
    secure.kvcli(&["member", "remove", "n2"]).expect_code(0);
    secure.kvcli(&["put", "k", "v"]).expect_code(0);
    secure.cluster.terminate(0);
    secure.start();
    assert!(!secure.accepts_as_peer("node-n2", "n2", 10), "it was removed");
    secure.kvcli(&add).expect_code(0);
    assert!(secure.accepts_as_peer("node-n2", "n2", 11));
}

#[test]
fn nodes_honour_certificate_chains_subjects_and_revocation_lists_made_by_openssl() {
    if host::lacks(
        "openssl",
        "nodes_honour_certificate_chains_subjects_and_revocation_lists_made_by_openssl",
    ) {
        return;
    }
    let mut secure = Secure::prepare(1);
    secure.shell(&format!(
        "openssl req -x509 -newkey rsa:2048 -nodes -subj '/O=Shop/CN=Shop CA' -keyout ca.key -out \
         ca.crt -days 900
        issue middle /CN=middle ca basicConstraints=critical,CA:true
        issue node-n1 /O=Shop middle subjectAltName=DNS:n1,IP:{}; cat middle.crt >> node-n1.crt
        issue chained /O=a+CN=chained middle extendedKeyUsage=clientAuth
        issue nameless /O=Shop ca subjectAltName=URI:spiffe://shop/app
        issue twice /CN=chained/CN=alice ca extendedKeyUsage=clientAuth",
        secure.host(0)
    ));
    secure.certs(["client", "alice"]);
    secure.start();
    for (file, user) in [("chained", "chained"), ("nameless", "spiffe://shop/app")] {
        secure.kvcli(&["user", "add", user]).expect_code(0);
        assert!(
            secure
                .kvcli_with(file, &["user", "whoami"])
                .expect_code(0)
                .stdout
                .starts_with(user.as_bytes())
        );
    }
    secure
        .kvcli_with("twice", &["get", "k"])
        .expect_code(5)
        .expect_output(&["several common names"]);

    let mut open = secure.dial(Some("nameless"), &secure.cluster.nodes[0].client_addr);
    let mut hello = Vec::new();
    wire::encode_hello(&wire::Hello::Client { cluster_id: None, token: None }, &mut hello);
    open.write_all(&hello).and_then(|()| open.read_exact(&mut [0])).expect("a welcome");
    secure.shell("revoke nameless");
    open.read_to_end(&mut Vec::new())
        .expect("the node closes a connection with a revoked certificate");
    secure.kvcli_with("nameless", &["get", "k"]).expect_code(5).expect_output(&["revoked"]);
    secure.kvcli_with("chained", &["put", "k", "v"]).expect_code(0);
}

#[test]
fn config_check_and_doctor_explain_an_unusable_certificate() {
    if host::lacks("openssl", "config_check_and_doctor_explain_an_unusable_certificate") {
        return;
    }
    let mut secure = Secure::prepare(1);
    secure.start();
    secure.shell(&format!(
        "CURVE=P-521 issue large /CN=a ca subjectAltName=DNS:n1
        (cat node-n1.crt ca.crt; openssl pkey -in node-n1.key -aes256 -passout pass:sesame) > \
         locked.pem
        head -c 300 node-n1.pem > cut.pem
        issue node-n1 /CN=n1 ca subjectAltName=DNS:n1,IP:{} extendedKeyUsage=serverAuth",
        secure.host(0)
    ));
    for (file, word) in [
        ("large.pem", "P-256"),
        ("locked.pem", "passphrase"),
        ("cut.pem", "cut off"),
        ("node-n1.pem", "clientAuth"),
    ] {
        CommandOutput::kvnode([
            "config",
            "check",
            &format!("--tls={}/{file}", secure.certs.display()),
        ])
        .expect_code(78)
        .expect_output(&[file, word]);
    }
    wait_until("the log says it", WAIT_MAX, || {
        secure.cluster.log(0).contains("others will refuse this node")
    });
    assert!(
        String::from_utf8_lossy(&secure.kvcli(&["doctor"]).stdout)
            .contains("others refuse its certificate")
    );
}

#[test]
fn unauthenticated_connections_take_little_memory_and_are_closed() {
    if host::lacks("files", "unauthenticated_connections_take_little_memory_and_are_closed") {
        return;
    }
    let mut secure = Secure::prepare(1);
    secure.cluster.serve_http();
    secure.start();
    let address = secure.cluster.http_addr(0);
    let peak_kib = || process::memory_kib(secure.cluster.pid(0), "VmHWM:");
    let before_kib = peak_kib();
    let mut upload = secure.dial(None, &address);
    upload
        .write_all(b"PUT /kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000000\r\n\r\n")
        .expect("it is connected");
    let mut status = [0; 12];
    upload.read_exact(&mut status).expect("a response before the body");
    assert_eq!(&status, b"HTTP/1.1 401");
    // Most of a ClientHello of 64 KiB, in records of 15 KiB.
    let record = [&[22, 3, 1, 0x3c, 0, 1, 0, 0xff, 0][..], &[0; 0x3c00 - 4]].concat().repeat(4);
    let mut streams: Vec<_> = (0..700).filter_map(|_| TcpStream::connect(&address).ok()).collect();
    streams.retain_mut(|stream| stream.write_all(&record).is_ok());
    for mut stream in streams {
        stream.set_read_timeout(Some(WAIT_MAX)).expect("a socket");
        assert!(
            !stream
                .read_to_end(&mut Vec::new())
                .is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock),
            "it stays open"
        );
    }
    assert!(peak_kib() - before_kib <= 32 << 10, "from {before_kib} to {} KiB", peak_kib());
}
