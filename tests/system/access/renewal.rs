//! Tests `kvnode certs renew`, and the warnings before a client's certificate expires.

use std::collections::BTreeMap;

use tests::page::blocks_under;
use tests::{CommandOutput, host, programs};

use crate::access::tls::Secure;

/// Returns the content of each file in the directory of certificates, by its name.
fn files(secure: &Secure) -> BTreeMap<String, Vec<u8>> {
    let entries = secure.certs.read_dir().expect("a directory").flatten();
    let entries = entries.filter(|entry| entry.file_name() != "issued");
    let file = |entry: std::fs::DirEntry| {
        (entry.file_name().display().to_string(), std::fs::read(entry.path()).expect("a file"))
    };
    entries.map(file).collect()
}

/// Runs `kvnode certs renew`, and returns its output and the names of the certificates that it has
/// renewed. Asserts that exactly their `.crt` and `.pem` files have changed, and no private key.
fn renew(secure: &Secure, args: &[&str]) -> (CommandOutput, Vec<String>) {
    let before = files(secure);
    let ran = secure.try_certs([&["renew"], args].concat());
    let prefix = format!("renewed {}/", secure.certs.display());
    let renewed: Vec<String> = String::from_utf8_lossy(&ran.stdout)
        .lines()
        .filter_map(|line| Some(line.strip_prefix(&prefix)?.split_once(".pem")?.0.to_owned()))
        .collect();
    let mut changed = files(secure);
    changed.retain(|name, bytes| before.get(name) != Some(bytes));
    let expected = renewed.iter().flat_map(|name| [format!("{name}.crt"), format!("{name}.pem")]);
    assert_eq!(Vec::from_iter(changed.into_keys()), Vec::from_iter(expected), "{ran}");
    (ran, renewed)
}

/// Describes the certificate `name` in one line: its user, its hosts, and whether it is for a node,
/// for servers and for clients.
fn owner(secure: &Secure, name: &str) -> String {
    let chain = tls::certificates(&secure.certs.join(format!("{name}.crt"))).expect("a file");
    let it = tls::Certificate::parse(&chain[0]).expect("a certificate");
    let kind = [it.is_marked_as_node(), it.is_for_servers(), it.is_for_clients()];
    format!("{:?} {:?} {kind:?}", it.user(), it.hosts())
}

#[test]
fn a_renewal_keeps_the_hosts_purposes_and_key_of_each_certificate() {
    let secure = Secure::prepare(1);
    secure.certs(["node", "n1", "db1.example.org", "10.0.0.1", "fd00::1"]);
    secure.certs(["server", "gw", "gw.example.org"]);
    let (ran, renewed) = renew(&secure, &[]);
    ran.expect_code(0);
    assert_eq!(renewed, ["client-alice", "node-n1", "server-gw"]);
    assert_eq!(
        ["client-alice", "node-n1", "server-gw"].map(|name| owner(&secure, name)),
        [
            r#"Ok(Some("alice")) [] [false, false, true]"#,
            r#"Ok(Some("n1")) ["n1", "db1.example.org", "10.0.0.1", "fd00::1"] [true, true, true]"#,
            r#"Ok(Some("gw")) ["gw.example.org"] [false, true, false]"#,
        ]
    );
}

#[test]
fn a_certificate_lists_a_host_once_even_if_it_was_given_twice() {
    let secure = Secure::prepare(1);
    secure.certs(["node", "db1", "db1", "10.0.0.1", "DB1", "10.0.0.1"]);
    assert_eq!(
        owner(&secure, "node-db1"),
        r#"Ok(Some("db1")) ["db1", "10.0.0.1"] [true, true, true]"#
    );
}

#[test]
fn certs_renew_selects_certificates_by_name_and_by_expiry_and_refuses_unknown_names() {
    let secure = Secure::prepare(2);
    assert_eq!(renew(&secure, &["node-n2"]).1, ["node-n2"]);
    assert_eq!(renew(&secure, &["--expiring-within=366d", "node-n1"]).1, ["node-n1"]);
    let (ran, renewed) = renew(&secure, &["--expiring-within=364d"]);
    assert_eq!((ran.code, renewed), (0, vec![]));
    let (ran, renewed) = renew(&secure, &["node-n1", "n2"]);
    ran.expect_code(64).expect_output(&["no certificate n2", "client-alice, node-n1, node-n2"]);
    assert!(renewed.is_empty());
}

#[test]
fn a_revoked_key_gets_no_new_certificate() {
    if host::lacks("openssl", "a_revoked_key_gets_no_new_certificate") {
        return;
    }
    let secure = Secure::prepare(1);
    // The revoked certificate of bob is an earlier one for the same key.
    secure.certs(["client", "bob"]);
    // It has no copy in `issued` yet, as if an earlier version had made it.
    secure.shell("cp client-bob.crt earlier.crt; rm -r issued");
    secure.certs(["renew", "client-bob"]);
    secure.shell("revoke client-alice; revoke earlier; rm earlier.crt");
    let (ran, renewed) = renew(&secure, &[]);
    ran.expect_code(0).expect_output(&["client-alice is revoked", "client-bob is revoked"]);
    assert_eq!(renewed, ["node-n1"]);
    assert!(String::from_utf8_lossy(&files(&secure)["node-n1.pem"]).contains("BEGIN X509 CRL"));

    let before = files(&secure);
    for command in [["renew", "client-alice"], ["client", "alice"]] {
        secure.try_certs(command).expect_code(78).expect_output(&["client-alice is revoked"]);
    }
    assert_eq!(files(&secure), before);
    secure.shell("rm client-alice.*");
    secure.certs(["client", "alice"]);
    assert_eq!(renew(&secure, &["client-alice"]).1, ["client-alice"]);
}

#[test]
fn a_revoked_key_is_refused_even_if_its_certificate_was_deleted() {
    if host::lacks("openssl", "a_revoked_key_is_refused_even_if_its_certificate_was_deleted") {
        return;
    }
    let secure = Secure::prepare(1);
    secure.shell("revoke client-alice; rm client-alice.{crt,pem}");
    secure.try_certs(["client", "alice"]).expect_code(78).expect_output(&["alice is revoked"]);
}

#[test]
fn the_documented_revocation_covers_both_the_old_and_the_renewed_certificate() {
    if host::lacks(
        "openssl",
        "the_documented_revocation_covers_both_the_old_and_the_renewed_certificate",
    ) {
        return;
    }
    let mut secure = Secure::prepare(3);
    secure.certs(["client", "app"]);
    secure.shell("cp client-app.pem stolen.pem");
    secure.certs(["renew"]);
    let page = include_str!("../../../docs/operate/security.md");
    let steps = blocks_under(page, "Revoking a certificate")[0];
    let kvnode = programs::kvnode();
    secure.shell(&format!("kvnode() {{ '{}' \"$@\"; }}; cd ..; {steps}", kvnode.display()));
    secure.start();
    for file in ["stolen", "client-app"] {
        secure.kvcli_with(file, &["get", "k"]).expect_code(5).expect_output(&["revoked"]);
    }
}

#[test]
fn reissuing_a_pem_file_is_refused_if_it_would_drop_a_revocation() {
    if host::lacks("openssl", "reissuing_a_pem_file_is_refused_if_it_would_drop_a_revocation") {
        return;
    }
    let secure = Secure::prepare(1);
    secure
        .shell("cp ca.crt plain; revoke client-alice; cat ca.crt >> node-n1.pem; mv plain ca.crt");
    let before = files(&secure);
    let refusals = [&["renew", "node-n1"][..], &["node", "n1", "db1"]]
        .map(|command| secure.try_certs(command).expect_code(78));
    assert_eq!(files(&secure), before);
    let (_, fix) = refusals[0].stderr.split_once("Copy its lists: ").expect("advice");
    secure.shell(fix);
    assert_eq!(renew(&secure, &[]).1, ["node-n1"]);

    secure.shell("rm ca.crt ca.key");
    secure.certs(["init"]);
    secure.certs(["node", "n1", "db1"]);
}

#[test]
fn certificates_that_cannot_be_renewed_are_named_and_do_not_hold_up_the_others() {
    if host::lacks(
        "openssl",
        "certificates_that_cannot_be_renewed_are_named_and_do_not_hold_up_the_others",
    ) {
        return;
    }
    let secure = Secure::prepare(3);
    secure.shell(
        "issue other /CN=other ca basicConstraints=CA:true
        issue client-foreign /CN=admin other extendedKeyUsage=clientAuth
        issue client-mail /CN=admin ca extendedKeyUsage=emailProtection
        issue client-ca /CN=sub ca basicConstraints=CA:true
        issue client-org /O=acme/CN=app ca extendedKeyUsage=clientAuth
        issue client-uri /CN=app ca subjectAltName=URI:urn:app
        rm client-alice.key; cp node-n3.key node-n1.key; echo damaged > node-n2.crt",
    );
    let (ran, renewed) = renew(&secure, &[]);
    assert_eq!(renewed, ["node-n3"]);
    ran.expect_code(78).expect_output(&[
        "client-foreign: its CA is not in ca.crt",
        "client-mail: it is neither for servers nor for clients",
        "client-ca: it is a CA, or has names that a renewal would drop",
        "client-org: it is a CA, or has names",
        "client-uri: it is a CA, or has names",
        "client-alice.key: No such file",
        "node-n1.key belongs to another certificate",
        "node-n2.crt: it has no certificate",
    ]);
}

#[test]
fn kvcli_and_doctor_warn_until_a_client_certificate_that_expires_soon_is_renewed() {
    if host::lacks(
        "openssl",
        "kvcli_and_doctor_warn_until_a_client_certificate_that_expires_soon_is_renewed",
    ) {
        return;
    }
    let mut secure = Secure::prepare(1);
    secure.start();
    secure.shell("DAYS=9 issue client-app /CN=app ca extendedKeyUsage=clientAuth");
    let app = |args: &[&str]| secure.kvcli_with("client-app", args);
    let warning = "client-app.pem: the certificate expires in";
    app(&["put", "k", "v"]).expect_code(0).expect_output(&[warning, "kvnode certs renew"]);
    let as_json = app(&["get", "missing", "-o", "json"]).expect_code(1).stderr;
    let document: serde_json::Value = serde_json::from_str(&as_json).expect("one document");
    assert_eq!(document["code"], 1, "{as_json}");
    app(&["doctor"]).expect_code(1).expect_stdout(&[warning]);

    assert_eq!(renew(&secure, &["--expiring-within", "60d"]).1, ["client-app"]);
    assert_eq!(app(&["get", "k"]).expect_code(0).stderr, "");
}
