//! `kvnode certs`: a CA for one cluster, and the certificates that it signs. The CA may also come
//! from another tool.

mod issued; // copies of all certificates
mod renew; // `kvnode certs renew`
mod revoked; // keys that must not be signed again

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use cli::{NewFile, Service};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData as _,
};
use time::{Date, Duration, OffsetDateTime};

use self::revoked::RevokedKeys;
use crate::config::flags::{CertsArgs, CertsCommand, Cluster};
use crate::exit::{Exit, Failure, OrExit, say};

/// How long the certificate of a CA is valid.
const CA_VALID: Duration = Duration::days(3650);
/// How long the certificate of a node, gateway or client is valid.
const VALID: Duration = Duration::days(365);
/// How far a new certificate is backdated, because the clocks of other machines may be behind.
const BACKDATING: Duration = Duration::hours(1);

/// The extended key usages of a node's certificate. A node is a TLS server, and also a client of
/// the nodes that it dials.
const NODE_PURPOSES: [ExtendedKeyUsagePurpose; 2] =
    [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];

/// The hosts in the certificate of a node if none are given.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// What a certificate says about its owner.
struct Subject {
    /// The certificate's common name, which is also its owner's user name in the cluster.
    name: String,
    hosts: Vec<String>,
    purposes: Vec<ExtendedKeyUsagePurpose>,
    is_node: bool,
}

impl Subject {
    /// Describes the certificate's owner for messages: its hosts, or its name if it has no hosts.
    fn description(&self) -> String {
        if self.hosts.is_empty() { self.name.clone() } else { self.distinct_hosts().join(", ") }
    }

    /// Returns the hosts without repetitions. A node's name, for example, is often its host, too.
    fn distinct_hosts(&self) -> Vec<String> {
        let mut seen = BTreeSet::new();
        self.hosts.iter().filter(|host| seen.insert(host.to_ascii_lowercase())).cloned().collect()
    }
}

pub(crate) fn certs(command: &CertsCommand) -> Result<(), Failure> {
    match command {
        CertsCommand::Init { cluster, args } => {
            let next = if cluster.is_none() { " Next: kvnode certs node NAME HOST" } else { "" };
            init(&args.certs_dir, next)?;
            let Some(Cluster(members)) = cluster else { return Ok(()) };
            for (name, address) in members {
                node(args, name, &[address.host()])?;
            }
            client(args, "admin")
        }
        CertsCommand::Node { name, host, args } => node(args, name, host),
        CertsCommand::Server { name, host, args } => server(args, name, host),
        CertsCommand::Client { name, args } => client(args, name),
        CertsCommand::Renew { names, expiring_within, args } => {
            renew::renew(&args.certs_dir, names, *expiring_within)
        }
    }
}

/// Issues or renews the certificate of the node `name`, and prints how to use it.
fn node(args: &CertsArgs, name: &str, hosts: &[String]) -> Result<(), Failure> {
    let old = args.certs_dir.join(format!("node-{name}.crt"));
    if hosts.is_empty() && old.exists() {
        let message = format!(
            "{} may be for other hosts. Name them again: kvnode certs node {name} HOST. Or keep \
             them: kvnode certs renew node-{name}",
            old.display()
        );
        return Err(Exit::Usage.with_message(message));
    }
    let is_here = hosts.iter().all(|host| LOOPBACK.contains(&host.as_str()));
    let hosts = if is_here { LOOPBACK.map(str::to_owned).to_vec() } else { hosts.to_vec() };
    let subject = Subject {
        name: name.to_owned(),
        hosts: [vec![name.to_owned()], hosts].concat(),
        purposes: NODE_PURPOSES.to_vec(),
        is_node: true,
    };
    let file = create(args, &format!("node-{name}"), &subject)?;
    say(format_args!("  kvnode run --tls {file} ..."));
    if Service::of(&Path::new(Service::STATE_DIR).join(name)).is_some() {
        say(format_args!(
            "  or for kvnode@{name}: install -m 0640 -g kvnode {file} /etc/kvnode/{name}.pem"
        ));
    }
    Ok(())
}

/// Issues the certificate with which a gateway serves its clients. It is not valid for client
/// authentication, so it gives no access to a node.
fn server(args: &CertsArgs, name: &str, hosts: &[String]) -> Result<(), Failure> {
    let purposes = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let subject =
        Subject { name: name.to_owned(), hosts: hosts.to_vec(), purposes, is_node: false };
    let file = create(args, &format!("server-{name}"), &subject)?;
    say(format_args!("  kvetcd --tls {file} ..."));
    Ok(())
}

/// Issues the certificate of a client. It has no host name, so it cannot be used to pose as a node.
fn client(args: &CertsArgs, name: &str) -> Result<(), Failure> {
    let purposes = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let subject = Subject { name: name.to_owned(), hosts: Vec::new(), purposes, is_node: false };
    let file = create(args, &format!("client-{name}"), &subject)?;
    say(format_args!("  kvcli --tls {file} ..."));
    Ok(())
}

/// Creates a CA in `dir` unless one exists. `next` is advice to print after the result.
fn init(dir: &Path, next: &str) -> Result<(), Failure> {
    std::fs::create_dir_all(dir)
        .or_exit(Exit::Io, || format!("cannot create {}", dir.display()))?;
    let cert = dir.join("ca.crt");
    if cert.exists() && !dir.join("ca.key").exists() {
        return Err(missing_key(dir));
    }
    let (key, is_new) = key(&dir.join("ca.key"))?;
    if !is_new && cert.exists() {
        say(format_args!("{} already exists; nothing was changed", cert.display()));
        return Ok(());
    }
    let mut params = ca(&key);
    set_validity(&mut params, CA_VALID);
    replace(
        &cert,
        &params.self_signed(&key).or_exit(Exit::Internal, || "cannot sign the CA")?.pem(),
        0o644,
    )?;
    let dir = dir.display();
    say(format_args!(
        "{dir}/ca.crt is for every node and client. Keep {dir}/ca.key secret: it can sign a \
         certificate for any node or user.{next}"
    ));
    Ok(())
}

/// Issues a certificate for `subject` and prints the result. `file` is the base name of its files,
/// such as `node-n1`. The private key in `FILE.key` is generated if it is missing, and refused if
/// it belongs to a revoked certificate. Returns the path of `FILE.pem`.
fn create(args: &CertsArgs, file: &str, subject: &Subject) -> Result<String, Failure> {
    for host in &subject.hosts {
        tls::check_name(host).map_err(|error| Exit::Usage.with_message(error))?;
    }
    let dir = &args.certs_dir;
    let ca_key = ca_key(dir)?;
    revoked::check_lists_are_kept(dir, file)?;
    let (key, is_new) = key(&dir.join(format!("{file}.key")))?;
    if !is_new && RevokedKeys::in_dir(dir)?.contains(&key.subject_public_key_info()) {
        return Err(Exit::Config.with_message(revoked::refusal(dir, file)));
    }
    let until = sign(dir, file, subject, &key, &ca_key)?;
    let all = dir.join(format!("{file}.pem")).display().to_string();
    let owner = subject.description();
    say(format_args!("{all} is for {owner}, until {until}. It has a key, so keep it secret:"));
    Ok(all)
}

/// Reads the private key of the CA in `dir`.
fn ca_key(dir: &Path) -> Result<KeyPair, Failure> {
    let path = dir.join("ca.key");
    match text::read_file(&path) {
        Ok(pem) => parse_key(&path, &pem),
        Err(error) if error.kind() == ErrorKind::NotFound => Err(missing_key(dir)),
        Err(error) => {
            Err(Exit::Io.with_message(format!("cannot read {}: {error}", path.display())))
        }
    }
}

/// Signs a new certificate for `key`, and writes it to `dir`, where `file` is the base name of its
/// files: alone to `FILE.crt`, and with the key and all CAs to `FILE.pem`. Returns the day on which
/// it expires.
fn sign(
    dir: &Path,
    file: &str,
    subject: &Subject,
    key: &KeyPair,
    ca_key: &KeyPair,
) -> Result<Date, Failure> {
    let mut params = CertificateParams::new(subject.distinct_hosts())
        .or_exit(Exit::Usage, || format!("no certificate can name {}", subject.description()))?;
    params.distinguished_name.push(DnType::CommonName, &*subject.name);
    if subject.is_node {
        params.distinguished_name.push(DnType::OrganizationalUnitName, tls::NODE_UNIT);
    }
    // By default the serial number is derived from the key, and browsers refuse two certificates
    // with the same number.
    let number = getrandom::u64().map_err(|error| {
        Exit::Io.with_message(format!("the system has no random bytes: {error}"))
    })?;
    let key_since_ms = issued::key_since_ms(dir, file, &key.subject_public_key_info());
    params.serial_number = Some(tls::Certificate::new_serial(key_since_ms, number).into());
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages.clone_from(&subject.purposes);
    params.use_authority_key_identifier_extension = true;
    set_validity(&mut params, VALID);
    let ca_path = dir.join("ca.crt");
    let cas = text::read_file(&ca_path)
        .or_exit(Exit::Io, || format!("cannot read {}", ca_path.display()))?;
    let signed = issue(&params, key, &ca_path, ca_key)?;
    issued::keep(dir, file, &signed)?;
    let certificate = signed.pem();
    // `FILE.crt` comes last, because it decides whether a renewal is still due after a crash.
    let all = format!("{certificate}{}{cas}", key.serialize_pem());
    replace(&dir.join(format!("{file}.pem")), &all, 0o600)?;
    replace(&dir.join(format!("{file}.crt")), &certificate, 0o644)?;
    Ok(params.not_after.date())
}

/// Signs a certificate. The issuer is the CA in the file `cas` that belongs to `ca_key`.
fn issue(
    params: &CertificateParams,
    key: &KeyPair,
    cas: &Path,
    ca_key: &KeyPair,
) -> Result<rcgen::Certificate, Failure> {
    let unusable = |why: &str| Exit::Config.with_message(format!("{}: {why}", cas.display()));
    let all = tls::certificates(cas).map_err(|error| Exit::Config.with_message(error))?;
    let mut parsed = all.iter().filter_map(|der| Some((der, tls::Certificate::parse(der)?)));
    let found = parsed.find(|(_, ca)| ca.public_key() == ca_key.subject_public_key_info());
    let (der, ca) = found.ok_or_else(|| {
        unusable("none of its certificates belongs to ca.key. Put a CA and its own key there")
    })?;
    let signed = Issuer::from_ca_cert_der(der, ca_key)
        .and_then(|issuer| params.signed_by(key, &issuer))
        .ok();
    let valid = signed.filter(|signed| {
        tls::Certificate::parse(signed.der()).is_some_and(|signed| signed.names_issuer(&ca))
    });
    valid.ok_or_else(|| {
        unusable(
            "the name of this CA has a form that cannot be copied. Sign with the tool that has \
             made it",
        )
    })
}

/// Returns the files in `dir` that have one of these extensions, in the order of their names.
fn files_in(dir: &Path, extensions: &[&str]) -> Result<Vec<PathBuf>, Failure> {
    let paths: io::Result<Vec<PathBuf>> =
        dir.read_dir().and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths = paths.or_exit(Exit::Io, || format!("cannot read {}", dir.display()))?;
    paths.retain(|path| extensions.iter().any(|one| path.extension() == Some(one.as_ref())));
    paths.sort();
    Ok(paths)
}

fn parse_key(path: &Path, pem: &str) -> Result<KeyPair, Failure> {
    KeyPair::from_pem(pem).map_err(|_| {
        Exit::Config.with_message(format!(
            "{} is not a key that can be used: it must be of P-256, P-384, Ed25519 or RSA, in \
             PKCS #8 and without a passphrase. Convert it: openssl pkey -in FILE -out NEW",
            path.display()
        ))
    })
}

fn missing_key(dir: &Path) -> Failure {
    let next = match dir.join("ca.crt").exists() {
        true => {
            "bring it back from where you keep it, or make another CA: kvnode certs init \
             --certs-dir NEW"
        }
        false => "make a CA first: kvnode certs init",
    };
    Exit::Config.with_message(format!("{} is missing; {next}", dir.join("ca.key").display()))
}

/// Returns the content of a CA's certificate, except its validity period. The name differs for each
/// key, so that an old and a new CA can be told apart.
fn ca(key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    let id: String =
        params.key_identifier(key).iter().take(4).map(|byte| format!("{byte:02x}")).collect();
    params.distinguished_name.push(DnType::CommonName, format!("kvraft CA {id}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn set_validity(params: &mut CertificateParams, time: Duration) {
    let now = OffsetDateTime::now_utc();
    params.not_before = now - BACKDATING;
    params.not_after = now + time;
}

/// Reads the private key in `path`, or generates it in a file that only its owner can read. Also
/// returns whether the key is new.
fn key(path: &Path) -> Result<(KeyPair, bool), Failure> {
    let cannot = |error: io::Error| {
        Exit::Io.with_message(format!("cannot write {}: {error}", path.display()))
    };
    // A node signs each handshake with it. With P-384 that takes so long that a flood of handshakes
    // stops a node.
    let new = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
        .or_exit(Exit::Internal, || "cannot make a key")?;
    match NewFile::write_if_missing(path, new.serialize_pem().as_bytes()) {
        Ok(()) => Ok((new, true)),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            let pem = text::read_file(path)
                .or_exit(Exit::Io, || format!("cannot read {}", path.display()))?;
            Ok((parse_key(path, &pem)?, false))
        }
        Err(error) => Err(cannot(error)),
    }
}

/// Replaces the file atomically: a node may read it meanwhile.
fn replace(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    NewFile::replace(path, text.as_bytes(), mode)
        .or_exit(Exit::Io, || format!("cannot write {}", path.display()))
}
