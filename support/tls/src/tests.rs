//! Tests of accepted and refused handshakes, and of the errors on both sides. Certificates are made
//! here, so that any of them can be wrong.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::thread;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose as Purpose, IsCa, Issuer,
    KeyPair,
};
use tempfile::TempDir;
use time::{Duration, OffsetDateTime};

use crate::{Client, Files, Node, Refusal, Socket, exposed_key};

const BOTH: [Purpose; 2] = [Purpose::ServerAuth, Purpose::ClientAuth];

/// A certificate authority for tests, with a temporary directory for the files that it issues.
struct Ca {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

impl Ca {
    fn new() -> Ca {
        let dir = tempfile::tempdir().unwrap();
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "a CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        std::fs::write(dir.path().join("ca.crt"), params.self_signed(&key).unwrap().pem()).unwrap();
        Ca { dir, issuer: Issuer::new(params, key) }
    }

    /// Issues a certificate for `name`. `days` is the period of its validity, counted from now.
    fn sign(&self, name: &str, purposes: &[Purpose], days: [i64; 2]) -> Files {
        let params = params(name, purposes, days);
        let key = KeyPair::generate().unwrap();
        self.write(&params.signed_by(&key, &self.issuer).unwrap().pem(), &key)
    }

    fn node(&self, name: &str) -> Files {
        self.sign(name, &BOTH, [-1, 365])
    }

    fn write(&self, certificate: &str, key: &KeyPair) -> Files {
        let dir = tempfile::tempdir_in(self.dir.path()).unwrap().keep();
        let files = Files { cert: dir.join("crt"), key: dir.join("key"), ca: self.file() };
        std::fs::write(&files.cert, certificate).unwrap();
        std::fs::write(&files.key, key.serialize_pem()).unwrap();
        std::fs::set_permissions(&files.key, PermissionsExt::from_mode(0o600)).unwrap();
        files
    }

    fn file(&self) -> PathBuf {
        self.dir.path().join("ca.crt")
    }
}

fn params(name: &str, purposes: &[Purpose], [from, until]: [i64; 2]) -> CertificateParams {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.extended_key_usages = purposes.to_vec();
    let now = OffsetDateTime::now_utc();
    params.not_before = now + Duration::days(from);
    params.not_after = now + Duration::days(until);
    params
}

fn node(files: &Files) -> Node {
    Node::load(files, "n1").unwrap().0
}

fn first_warning(files: &Files, name: &str) -> String {
    let (_, mut warnings) = Node::load(files, name).unwrap();
    warnings.remove(0)
}

fn client(ca: &Path, own: &Files) -> Client {
    Client::load(ca, Some((&own.cert, &own.key))).unwrap()
}

fn error_text(error: &io::Error) -> String {
    Refusal::of(error).map_or_else(|| error.to_string(), |refusal| refusal.0.clone())
}

/// Lets a client dial `n1` and exchange five bytes with the server. Returns the text or error that
/// the server has received, and then that of the client.
fn exchange(server: Option<&Node>, client: Option<&Client>) -> [String; 2] {
    exchange_at("n1", server, client)
}

/// Lets a client dial the server under the name `host`, and exchange five bytes with it. A side
/// that is `None` uses no TLS. Returns the text or error that the server received, then the
/// client's.
fn exchange_at(host: &str, server: Option<&Node>, client: Option<&Client>) -> [String; 2] {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let dialled = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let accepted = listener.accept().unwrap().0;
    let mut accepted = server.map_or_else(
        || Socket::Plain(accepted.try_clone().unwrap()),
        |node| node.accept(accepted.try_clone().unwrap()).unwrap(),
    );
    let mut dialled = client.map_or_else(
        || Socket::Plain(dialled.try_clone().unwrap()),
        |client| client.connect(dialled.try_clone().unwrap(), host).unwrap(),
    );
    let mut bytes = [0; 5];
    thread::scope(|scope| {
        let server = scope.spawn(move || {
            let mut bytes = [0; 5];
            let received = accepted.read_exact(&mut bytes);
            // Also a client that cannot be served gets an answer, and the time to read it.
            let _ = accepted.write_all(b"world");
            accepted.finish();
            let _ = accepted.tcp().shutdown(Shutdown::Write);
            let _ = accepted.tcp_mut().read_to_end(&mut Vec::new());
            received.map_or_else(
                |error| error_text(&error),
                |()| String::from_utf8_lossy(&bytes).into_owned(),
            )
        });
        let received = dialled.write_all(b"hello").and_then(|()| dialled.read_exact(&mut bytes));
        let received = received.map_or_else(
            |error| error_text(&error),
            |()| String::from_utf8_lossy(&bytes).into_owned(),
        );
        let _ = dialled.tcp().shutdown(Shutdown::Both);
        [server.join().unwrap(), received]
    })
}

#[track_caller]
fn assert_received([server, client]: [String; 2], at_server: &str, at_client: &str) {
    assert!(
        server.contains(at_server) && client.contains(at_client),
        "server: {server}\nclient: {client}"
    );
}

#[test]
fn nodes_and_clients_of_one_ca_talk_to_each_other() {
    let ca = Ca::new();
    let n1 = ca.node("n1");
    let n2 = ca.node("n2");
    let alice = ca.sign("alice", &[Purpose::ClientAuth], [-1, 365]);
    for own in [&n2, &alice] {
        assert_eq!(exchange(Some(&node(&n1)), Some(&client(&ca.file(), own))), ["hello", "world"]);
    }
    assert_eq!(exchange(None, None), ["hello", "world"]);
}

#[test]
fn a_client_reads_its_files_again_when_they_have_changed() {
    let ca = Ca::new();
    let server = node(&ca.node("n1"));
    let used = ca.sign("n2", &BOTH, [-9, -2]);
    let renewed = ca.node("n2");
    let dialler = client(&ca.file(), &used);
    std::fs::rename(&renewed.cert, &used.cert).unwrap();
    assert!(
        exchange(Some(&server), Some(&dialler))[0].contains("expired"),
        "the new certificate is of no use without its key"
    );
    std::fs::rename(&renewed.key, &used.key).unwrap();
    assert_eq!(
        exchange(Some(&server), Some(&dialler)),
        exchange(Some(&server), Some(&client(&ca.file(), &ca.node("n3"))))
    );
}

#[test]
fn an_expired_certificate_is_refused() {
    let ca = Ca::new();
    let good = ca.node("n1");
    let expired = ca.sign("n1", &BOTH, [-9, -1]);
    assert_received(
        exchange(Some(&node(&good)), Some(&client(&ca.file(), &expired))),
        "its certificate has expired",
        "which has expired",
    );
    assert_received(
        exchange(Some(&node(&expired)), Some(&client(&ca.file(), &good))),
        "which has expired",
        "its certificate has expired",
    );
    assert!(
        first_warning(&expired, "n1")
            .contains("others will refuse this node: its certificate has expired")
    );
}

#[test]
fn a_certificate_that_is_not_valid_yet_is_refused() {
    let ca = Ca::new();
    let good = ca.node("n1");
    let early = ca.sign("n1", &BOTH, [1, 9]);
    assert_received(
        exchange(Some(&node(&good)), Some(&client(&ca.file(), &early))),
        "not valid yet",
        "not valid yet",
    );
    assert_received(
        exchange(Some(&node(&early)), Some(&client(&ca.file(), &good))),
        "not valid yet",
        "not valid yet",
    );
}

#[test]
fn a_self_signed_certificate_is_refused() {
    let ca = Ca::new();
    let good = ca.node("n1");
    let key = KeyPair::generate().unwrap();
    let own = ca.write(&params("n1", &BOTH, [-1, 365]).self_signed(&key).unwrap().pem(), &key);
    assert_received(
        exchange(Some(&node(&good)), Some(&client(&ca.file(), &own))),
        "not from a CA in the file",
        "not from a CA",
    );
    assert_received(
        exchange(Some(&node(&own)), Some(&client(&ca.file(), &good))),
        "not from a CA",
        "not from a CA in the file",
    );
}

#[test]
fn a_certificate_of_another_ca_is_refused() {
    let ca = Ca::new();
    let other = Ca::new();
    let good = ca.node("n1");
    let foreign = other.node("n1");
    assert_received(
        exchange(Some(&node(&good)), Some(&client(&ca.file(), &foreign))),
        "not from a CA in the file",
        "not from a CA",
    );
    assert_received(
        exchange(Some(&node(&foreign)), Some(&client(&ca.file(), &good))),
        "not from a CA",
        "not from a CA in the file",
    );

    // While one CA replaces the other, both are in the file.
    let both = ca.dir.path().join("both.crt");
    std::fs::write(
        &both,
        [ca.file(), other.file()].map(|file| std::fs::read_to_string(file).unwrap()).concat(),
    )
    .unwrap();
    let with_both_cas = node(&Files { ca: both.clone(), ..good });
    assert_eq!(exchange(Some(&with_both_cas), Some(&client(&both, &foreign))), ["hello", "world"]);
}

#[test]
fn the_certificate_of_another_member_or_of_a_client_is_refused() {
    let ca = Ca::new();
    let n1 = ca.node("n1");
    let n2 = ca.node("n2");
    let alice = ca.sign("n1", &[Purpose::ClientAuth], [-1, 365]);
    assert_received(
        exchange(Some(&node(&n2)), Some(&client(&ca.file(), &n1))),
        "does not name the member or host",
        "does not name n1, but n2",
    );
    assert_received(
        exchange(Some(&node(&alice)), Some(&client(&ca.file(), &n1))),
        "not for this side",
        "a node also serverAuth",
    );
    assert!(first_warning(&n2, "n1").contains("does not name n1, but n2"));

    // A node that accepts a connection learns the name later, from the greeting.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut dialled = client(&ca.file(), &n2)
        .connect(TcpStream::connect(listener.local_addr().unwrap()).unwrap(), "n1")
        .unwrap();
    let mut accepted = node(&n1).accept(listener.accept().unwrap().0).unwrap();
    let peer = thread::spawn(move || {
        dialled.write_all(b"hello").and_then(|()| dialled.read_exact(&mut [0]))
    });
    accepted.read_exact(&mut [0; 5]).unwrap();
    assert_eq!(accepted.check_name("n2"), Ok(()));
    assert!(accepted.check_name("n1").unwrap_err().0.contains("does not name n1, but n2"));
    assert!(accepted.check_name("no name").unwrap_err().0.contains("valid in DNS"));
    accepted.write_all(b"!").unwrap();
    peer.join().unwrap().unwrap();
}

#[test]
fn a_client_without_certificate_is_refused() {
    let ca = Ca::new();
    let nobody = Client::load(&ca.file(), None).unwrap();
    assert_received(
        exchange(Some(&node(&ca.node("n1"))), Some(&nobody)),
        "it shows no certificate",
        "set --tls",
    );
}

#[test]
fn both_sides_get_an_error_if_only_one_uses_tls() {
    let ca = Ca::new();
    let n1 = ca.node("n1");
    assert_received(exchange(Some(&node(&n1)), None), "this address expects TLS", "world");
    assert_received(
        exchange(None, Some(&client(&ca.file(), &n1))),
        "\u{16}\u{3}\u{1}",
        "it does not use TLS",
    );
}

#[test]
fn optional_tls_is_detected_from_the_first_bytes() {
    let ca = Ca::new();
    let n1 = ca.node("n1");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let secured = (Some(client(&ca.file(), &n1)), b"hello", true, false);
    // The first byte of a frame may be 22, like that of a TLS handshake.
    for (dials_with, sent, is_encrypted, name_is_right) in
        [secured, (None, b"hello", false, true), (None, b"\x16\x03\0\0x", false, true)]
    {
        let dialled = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let mut dialled = dials_with
            .map_or(Socket::Plain(dialled.try_clone().unwrap()), |client| {
                client.connect(dialled, "n1").unwrap()
            });
        let mut accepted = node(&n1).accept(listener.accept().unwrap().0).unwrap().or_plain();
        let other = thread::spawn(move || {
            let mut bytes = [0; 5];
            dialled.write_all(sent).and_then(|()| dialled.read_exact(&mut bytes)).map(|()| bytes)
        });
        let mut bytes = [0; 5];
        accepted.read_exact(&mut bytes).unwrap();
        accepted.write_all(b"world").unwrap();
        assert_eq!((&bytes, &other.join().unwrap().unwrap()), (sent, b"world"));
        assert_eq!(
            (accepted.is_encrypted(), accepted.check_name("n2").is_ok()),
            (is_encrypted, name_is_right)
        );
    }
}

#[test]
fn a_combined_pem_file_works_and_its_leaf_certificate_is_not_trusted_as_a_ca() {
    let ca = Ca::new();
    let n1 = ca.node("n1");
    let in_one = |files: &Files| {
        let path = files.cert.with_extension("pem");
        let parts =
            [&files.cert, &files.key, &files.ca].map(|file| std::fs::read_to_string(file).unwrap());
        std::fs::write(&path, parts.concat()).unwrap();
        Files::in_one(path)
    };
    let one = in_one(&n1);
    let own = in_one(&ca.sign("alice", &[Purpose::ClientAuth], [-1, 365]));
    assert_eq!(exchange(Some(&node(&one)), Some(&client(&own.ca, &own))), ["hello", "world"]);

    let issuer = Issuer::new(
        params("n1", &BOTH, [-1, 365]),
        KeyPair::from_pem(&std::fs::read_to_string(&n1.key).unwrap()).unwrap(),
    );
    let forged = Ca { dir: tempfile::tempdir().unwrap(), issuer };
    std::fs::copy(&one.ca, forged.file()).unwrap();
    assert_received(
        exchange(Some(&node(&one)), Some(&client(&own.ca, &forged.node("n2")))),
        "not from a CA",
        "not from a CA",
    );

    std::fs::copy(&n1.cert, &one.ca).unwrap();
    assert!(
        Node::load(&Files { key: n1.key, ..one }, "n1")
            .unwrap_err()
            .problem
            .contains("there is none of a CA")
    );
}

#[test]
fn a_node_knows_when_its_certificate_expires() {
    let ca = Ca::new();
    let days = |days: i64| {
        let (node, warnings) = Node::load(&ca.sign("n1", &BOTH, [-1, days]), "n1").unwrap();
        let left_s = node
            .valid_until_s
            .map(|until_s| until_s as i64 - OffsetDateTime::now_utc().unix_timestamp());
        (left_s.map(|left_s| (left_s + 3600) / (24 * 3600)), warnings)
    };
    assert_eq!(days(90), (Some(90), Vec::new()));
    assert!(
        matches!(
            &days(20), (Some(20), warnings) if warnings[0].contains("the certificate expires in ")
        ),
        "{:?}",
        days(20)
    );
    assert!(
        matches!(
            &days(-1), (None, warnings) if warnings[0].contains("its certificate has expired")
        ),
        "{:?}",
        days(-1)
    );
}

#[test]
fn the_error_for_an_unusable_tls_file_names_the_file() {
    let ca = Ca::new();
    let n1 = ca.node("n1");
    let n2 = ca.node("n2");
    let error = |files: Files| Node::load(&files, "n1").unwrap_err().to_string();
    assert!(
        error(Files { key: n2.key, ..n1.clone() })
            .contains("key: this key belongs to another certificate")
    );
    assert!(
        error(Files { cert: n1.key.clone(), ..n1.clone() })
            .contains("key: it has no certificate in PEM format")
    );
    assert!(
        error(Files { key: n1.cert.clone(), ..n1.clone() })
            .contains("crt: it has no private key in PEM format")
    );
    assert!(error(Files { ca: "none".into(), ..n1 }).starts_with("none: No such file"));
}

#[test]
fn a_key_that_others_can_read_is_reported() {
    let ca = Ca::new();
    let n2 = ca.node("n2");
    assert_eq!(exposed_key(&n2.key), None);
    std::fs::set_permissions(&n2.key, PermissionsExt::from_mode(0o644)).unwrap();
    assert!(exposed_key(&n2.key).unwrap().contains("chmod 600"));
    assert!(first_warning(&n2, "n2").contains("chmod 600"));
}

/// One end of a connection whose two buffers are small. It never blocks.
struct End {
    input: Rc<RefCell<VecDeque<u8>>>,
    output: Rc<RefCell<VecDeque<u8>>>,
    capacity: usize,
}

impl Read for End {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let mut input = self.input.borrow_mut();
        if input.is_empty() { Err(ErrorKind::WouldBlock.into()) } else { input.read(bytes) }
    }
}

impl Write for End {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut output = self.output.borrow_mut();
        let count = bytes.len().min(self.capacity - output.len());
        if count == 0 { Err(ErrorKind::WouldBlock.into()) } else { output.write(&bytes[..count]) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Connected {
    accepted: Socket<End>,
    dialled: Socket<End>,
}

/// Connects a client to a node in memory, with buffers of `capacity` bytes.
fn connected(capacity: usize) -> Connected {
    let ca = Ca::new();
    let n1 = ca.node("n1");
    let here = Rc::default();
    let there = Rc::default();
    let end = |input: &Rc<_>, output: &Rc<_>| End {
        input: Rc::clone(input),
        output: Rc::clone(output),
        capacity,
    };
    let dialled = client(&ca.file(), &n1).connect(end(&here, &there), "n1").unwrap();
    Connected { accepted: node(&n1).accept(end(&there, &here)).unwrap(), dialled }
}

#[test]
fn after_an_invalid_record_nothing_is_sent_in_plain_text() {
    let Connected { mut accepted, mut dialled } = connected(100_000);
    for _ in 0..4 {
        let _ = dialled.write(b"hello");
        let _ = accepted.read(&mut [0; 5]);
        let _ = dialled.read(&mut [0; 5]);
    }
    assert_eq!(accepted.write(b"a secret").unwrap(), 8);
    accepted.tcp().input.borrow_mut().extend(b"\x17\x03\x03\x00\x05xxxxx");
    let error =
        std::iter::repeat_with(|| accepted.read(&mut [0; 100])).find_map(Result::err).unwrap();
    assert!(error_text(&error).contains("not valid in TLS"), "{error}");
    assert_eq!(accepted.write(b"another secret").unwrap_err().kind(), ErrorKind::BrokenPipe);
}

#[test]
fn tls_over_small_socket_buffers_delivers_every_byte_exactly_once() {
    for capacity in [700, 5_000, 100_000] {
        let Connected { mut accepted, mut dialled } = connected(capacity);
        let sent: Vec<u8> = (0..300_000_u32).map(|at| (at % 251) as u8).collect();
        let mut sent_len = 0;
        let mut received = Vec::new();
        let mut bytes = [0; 9_000];
        while received.len() < sent.len() {
            // As at the end of a turn: the poll reports that the socket is writable or readable.
            if dialled.is_unflushed() {
                let _ = dialled.flush();
            }
            match dialled.write(&sent[sent_len..sent.len().min(sent_len + 50_000)]) {
                Ok(count) => sent_len += count,
                Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
            }
            loop {
                match accepted.read(&mut bytes) {
                    Ok(count) => {
                        received.extend_from_slice(&bytes[..count]);
                        if count < bytes.len() && accepted.is_drained() {
                            assert_eq!(
                                accepted.read(&mut bytes).unwrap_err().kind(),
                                ErrorKind::WouldBlock,
                                "no event would tell of these"
                            );
                            break;
                        }
                    }
                    Err(error) => {
                        assert_eq!(error.kind(), ErrorKind::WouldBlock);
                        break;
                    }
                }
            }
            if accepted.is_unflushed() {
                let _ = accepted.flush();
            }
            match dialled.read(&mut bytes) {
                Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
                Ok(count) => panic!("{count} bytes that nobody has sent"),
            }
        }
        assert!(received == sent, "with buffers of {capacity} bytes");
    }
}

#[test]
fn a_certificate_for_localhost_is_accepted_at_the_ipv4_and_ipv6_loopback_address_but_no_other() {
    let ca = Ca::new();
    let client = client(&ca.file(), &ca.node("app"));
    let answer = |files: &Files, host| {
        let [_, answer] = exchange_at(host, Some(&node(files)), Some(&client));
        answer
    };
    let localhost = ca.node("localhost");
    let accepted = answer(&localhost, "localhost");
    for host in ["127.0.0.1", "::1"] {
        assert_eq!(answer(&localhost, host), accepted);
    }
    for (files, host, why) in [
        (&localhost, "127.0.0.2", "does not name 127.0.0.2"),
        (&localhost, "n1", "does not name n1"),
        (&ca.node("n1"), "127.0.0.1", "does not name 127.0.0.1"),
        (&ca.sign("localhost", &BOTH, [-9, -1]), "127.0.0.1", "has expired"),
    ] {
        assert!(answer(files, host).contains(why), "{host}: {why}");
    }
}

/// Makes a self-signed certificate for `n1` that is marked as a CA, as `openssl req -x509` does.
fn self_signed(ca: &Ca, purposes: &[Purpose], days: [i64; 2]) -> Files {
    let mut params = params("n1", purposes, days);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().unwrap();
    ca.write(&params.self_signed(&key).unwrap().pem(), &key)
}

/// Returns whether a client of another product that trusts the file `trusted` accepts `server`.
fn foreign_client_accepts(trusted: &Path, host: &'static str, server: &Files) -> bool {
    let algorithms = crate::signature_algorithms();
    let config = crate::foreign_config(trusted, None, algorithms).unwrap();
    let mut client =
        rustls::ClientConnection::new(config.into(), host.try_into().unwrap()).unwrap();
    let mut server = rustls::ServerConnection::new(node(server).http_config().into()).unwrap();
    let mut bytes = Vec::new();
    client.write_tls(&mut bytes).unwrap();
    server.read_tls(&mut &bytes[..]).unwrap();
    server.process_new_packets().unwrap();
    bytes.clear();
    server.write_tls(&mut bytes).unwrap();
    client.read_tls(&mut &bytes[..]).unwrap();
    client.process_new_packets().is_ok() && !client.is_handshaking()
}

#[test]
fn a_self_signed_server_is_accepted_only_if_it_is_trusted_valid_and_has_the_dialled_name() {
    let ca = Ca::new();
    let good = self_signed(&ca, &[], [-1, 1]);
    assert!(foreign_client_accepts(&good.cert, "n1", &good));
    assert!(!foreign_client_accepts(&good.cert, "n2", &good));
    assert!(!foreign_client_accepts(&good.cert, "n1", &self_signed(&ca, &[], [-1, 1])));
    for (purposes, days) in
        [(&BOTH[..], [-2, -1]), (&BOTH, [1, 2]), (&[Purpose::ClientAuth], [-1, 1])]
    {
        let bad = self_signed(&ca, purposes, days);
        assert!(!foreign_client_accepts(&bad.cert, "n1", &bad), "{purposes:?} {days:?}");
    }
}

#[test]
fn every_certificate_of_a_bundle_is_read_however_its_parts_were_saved() {
    let [first, second] = [Ca::new(), Ca::new()];
    let expected = [&first, &second].map(|ca| crate::certificates(&ca.file()).unwrap()).concat();
    let [one, other] = [&first, &second].map(|ca| std::fs::read_to_string(ca.file()).unwrap());
    let joined = [
        ("two marks", format!("\u{feff}{one}\u{feff}{other}").into_bytes()),
        ("no line feed between", format!("{}{other}", one.trim_end()).into_bytes()),
        ("a comment in Latin-1", [b"# M\xfcnchen\n", one.as_bytes(), other.as_bytes()].concat()),
        ("one commented out", format!("{one}#{one}{other}").into_bytes()),
    ];
    for (form, bytes) in test_support::saved::forms(&(one + &other)).into_iter().chain(joined) {
        std::fs::write(first.file(), bytes).unwrap();
        assert_eq!(crate::certificates(&first.file()).as_ref(), Ok(&expected), "{form}");
    }
}
