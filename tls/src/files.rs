//! Certificates and keys from files, and the TLS configuration of new connections.

use std::fmt;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::{ClientCertVerifierBuilder, NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::{ClientConfig, ClientConnection, Connection, Error, RootCertStore, ServerConfig, ServerConnection};

use crate::refusal::Refusal;
use crate::socket::{Socket, server_name};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// How long before the expiry of its certificate a node warns.
const EXPIRES_SOON: Duration = Duration::from_secs(30 * DAY.as_secs());
/// No certificate is valid for longer, as far as this crate knows.
const LONGEST_VALID: Duration = Duration::from_secs(100 * 366 * DAY.as_secs());

/// The files of a node or client, in PEM.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Files {
    /// Its certificate, then those of intermediate CAs.
    pub cert: PathBuf,
    /// The private key of the certificate.
    pub key: PathBuf,
    /// The CAs whose certificates it accepts: one, or an old and a new one.
    pub ca: PathBuf,
}

impl Files {
    /// One file with everything, as `kvnode certs` makes it. Its first certificate is the owner's; all others are CAs.
    pub fn in_one(path: PathBuf) -> Files {
        Files { cert: path.clone(), key: path.clone(), ca: path }
    }
}

/// A file that cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{}: {problem}", path.display())]
pub struct FileError {
    /// The file.
    pub path: PathBuf,
    /// What is wrong with it.
    pub problem: String,
}

impl FileError {
    fn new(path: &Path, problem: impl fmt::Display) -> FileError {
        FileError { path: path.to_owned(), problem: problem.to_string() }
    }

    fn pem(path: &Path, error: pem::Error, expected: &str) -> FileError {
        match error {
            pem::Error::Io(error) => FileError::new(path, error),
            pem::Error::NoItemsFound => FileError::new(path, format!("it has no {expected} in PEM format")),
            error => FileError::new(path, error),
        }
    }
}

/// Dials with TLS. A clone costs nothing.
#[derive(Clone)]
pub struct Client(Arc<ClientConfig>);

impl Client {
    /// `own` is the certificate to show and its key. Servers must have a certificate of a CA in the file `ca`.
    pub fn load(ca: &Path, own: Option<(&Path, &Path)>) -> Result<Client, FileError> {
        let cert = own.map(|(cert, _)| cert);
        let own = own.map(|(cert, key)| Own::load(cert, key, ca)).transpose()?;
        Client::new(roots(ca, cert)?, own)
    }

    fn new(roots: Arc<RootCertStore>, own: Option<Own>) -> Result<Client, FileError> {
        let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().expect("ring has TLS 1.3");
        let builder = builder.with_root_certificates(roots);
        let mut config = match own {
            None => builder.with_no_client_auth(),
            Some(Own { certs, key, key_file }) => builder.with_client_auth_cert(certs, key).map_err(|error| unusable(&key_file, &error))?,
        };
        config.resumption = Resumption::disabled();
        Ok(Client(Arc::new(config)))
    }

    /// The other side must have a certificate that names `host`. It is checked while the socket is read.
    pub fn connect<S>(&self, socket: S, host: &str) -> Result<Socket<S>, Refusal> {
        let session = ClientConnection::new(Arc::clone(&self.0), server_name(host)?)?;
        Ok(Socket::with_session(socket, Connection::Client(session)))
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Client") // never the key
    }
}

/// Accepts and dials with TLS.
#[derive(Clone)]
pub struct Node {
    server: Arc<ServerConfig>,
    /// For clients that may have no certificate.
    for_anyone: Arc<ServerConfig>,
    /// For connections that this node dials.
    pub client: Client,
    /// When the certificate expires, in seconds since 1970. `None`: others refuse it already.
    pub valid_until_s: Option<u64>,
}

impl Node {
    /// Also returns warnings for the operator: others will refuse the certificate of the node `name`, now or soon, or the key is not secret.
    pub fn load(files: &Files, name: &str) -> Result<(Node, Vec<String>), FileError> {
        let (roots, own) = (roots(&files.ca, Some(&files.cert))?, Own::load(&files.cert, &files.key, &files.ca)?);
        let valid = own.valid_until_s(&roots, name);
        let expiry = match &valid {
            Err(refusal) => Some(format!("others will refuse this node: {refusal}")),
            Ok(until_s) => {
                let left = Duration::from_secs(until_s.saturating_sub(UnixTime::now().as_secs()));
                (left < EXPIRES_SOON).then(|| format!("the certificate expires in {} days", left.as_secs() / DAY.as_secs()))
            }
        };
        let expiry = expiry.map(|what| format!("{}: {what}", files.cert.display()));
        let warnings = exposed_key(&files.key).into_iter().chain(expiry).collect();
        let verifier = || WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider());
        let config = |verifier: ClientCertVerifierBuilder| {
            let verifier = verifier.build().map_err(|error| FileError::new(&files.ca, error))?;
            let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().expect("ring has TLS 1.3");
            let config = builder.with_client_cert_verifier(verifier).with_single_cert(own.certs.clone(), own.key.clone_key());
            let mut config = config.map_err(|error| unusable(&files.key, &error))?;
            (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
            Ok(Arc::new(config))
        };
        let (server, for_anyone) = (config(verifier())?, config(verifier().allow_unauthenticated())?);
        let client = Client::new(roots, Some(own))?;
        Ok((Node { server, for_anyone, client, valid_until_s: valid.ok() }, warnings))
    }

    /// The other side must have a certificate of the CA. It is checked while the socket is read.
    pub fn accept<S>(&self, socket: S) -> Result<Socket<S>, Refusal> {
        accept(&self.server, socket)
    }

    /// The same, but the other side may have no certificate. Then it must identify itself in another way.
    pub fn accept_anyone<S>(&self, socket: S) -> Result<Socket<S>, Refusal> {
        accept(&self.for_anyone, socket)
    }
}

fn accept<S>(config: &Arc<ServerConfig>, socket: S) -> Result<Socket<S>, Refusal> {
    let session = ServerConnection::new(Arc::clone(config))?;
    Ok(Socket::with_session(socket, Connection::Server(session)))
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Node") // never the key
    }
}

struct Own {
    certs: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    key_file: PathBuf,
}

impl Own {
    fn load(cert: &Path, key: &Path, ca: &Path) -> Result<Own, FileError> {
        let mut certs = certificates(cert)?;
        if cert == ca {
            certs.truncate(1);
        }
        let key_der = PrivateKeyDer::from_pem_file(key).map_err(|error| FileError::pem(key, error, "private key"))?;
        Ok(Own { certs, key: key_der, key_file: key.to_owned() })
    }

    /// When the certificate expires, in seconds since 1970. An error says why others refuse it now.
    fn valid_until_s(&self, roots: &RootCertStore, name: &str) -> Result<u64, Refusal> {
        let certificate = ParsedCertificate::try_from(&self.certs[0])?;
        let algorithms = provider().signature_verification_algorithms.all;
        let check = |at_s: u64| {
            let at = UnixTime::since_unix_epoch(Duration::from_secs(at_s));
            verify_server_cert_signed_by_trust_anchor(&certificate, roots, &self.certs[1..], at, algorithms)
        };
        let now_s = UnixTime::now().as_secs();
        check(now_s)?;
        verify_server_name(&certificate, &server_name(name)?)?;
        // The verifier does not return the expiry, so find it by binary search.
        let (mut valid_s, mut invalid_s) = (now_s, now_s + LONGEST_VALID.as_secs());
        while valid_s + 1 < invalid_s {
            let between_s = u64::midpoint(valid_s, invalid_s);
            *if check(between_s).is_ok() { &mut valid_s } else { &mut invalid_s } = between_s;
        }
        Ok(valid_s)
    }
}

/// A warning if other users can read the file of a private key or another secret.
pub fn exposed_key(path: &Path) -> Option<String> {
    let mode = path.metadata().ok()?.permissions().mode();
    let path = path.display();
    (mode & 0o007 != 0).then(|| format!("{path}: every user of this machine can read this file, and pose as its owner: chmod 600 {path}"))
}

/// `own` is the file of this side's certificate.
fn roots(path: &Path, own: Option<&Path>) -> Result<Arc<RootCertStore>, FileError> {
    let mut roots = RootCertStore::empty();
    // The certificate of a node or client must not act as a CA.
    for certificate in certificates(path)?.into_iter().skip(usize::from(own == Some(path))) {
        roots.add(certificate).map_err(|error| FileError::new(path, error))?;
    }
    if roots.is_empty() {
        return Err(FileError::new(path, "after its first certificate there is none of a CA"));
    }
    Ok(Arc::new(roots))
}

/// At least one.
fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_file_iter(path).and_then(Iterator::collect);
    let all = all.map_err(|error| FileError::pem(path, error, "certificate"))?;
    if all.is_empty() { Err(FileError::pem(path, pem::Error::NoItemsFound, "certificate")) } else { Ok(all) }
}

fn unusable(key: &Path, error: &Error) -> FileError {
    match error {
        Error::InconsistentKeys(_) => FileError::new(key, "this key belongs to another certificate"),
        error => FileError::new(key, error),
    }
}

#[expect(deprecated, reason = "the alternative has post-quantum key exchange, but is a far larger library in C")]
fn provider() -> Arc<CryptoProvider> {
    // The dialling side chooses the key exchange group. P-384, which no client needs, takes so long that a flood of handshakes would stop a node.
    let kx_groups = vec![ring::kx_group::X25519, ring::kx_group::SECP256R1];
    Arc::new(CryptoProvider { kx_groups, ..ring::default_provider() })
}
