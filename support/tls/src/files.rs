//! Certificates and keys from files, and the TLS configuration of new connections.

use std::fmt;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{
    ClientConfig, ClientConnection, Connection, RootCertStore, ServerConfig, ServerConnection,
    SupportedProtocolVersion,
};

use crate::certificate::Certificate;
use crate::localhost::OrLocalhost;
use crate::pem::{self, FileError, Trust};
use crate::refusal::Refusal;
use crate::self_signed::OrTrusted;
use crate::socket::{Socket, server_name};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// How long before the expiry of its certificate a node or client warns.
const EXPIRES_SOON: Duration = Duration::from_secs(30 * DAY.as_secs());

/// The paths of the PEM files of a node or client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Files {
    /// The file with this side's certificate, followed by those of intermediate CAs.
    pub cert: PathBuf,
    /// The private key of the certificate.
    pub key: PathBuf,
    /// The file with the trusted CAs: one, or an old and a new one. Their revocation lists may
    /// follow.
    pub ca: PathBuf,
}

impl Files {
    /// Uses one file for certificate, key and CAs, as `kvnode certs` makes it. All certificates but
    /// that of the key are CAs.
    pub fn in_one(path: PathBuf) -> Files {
        Files { cert: path.clone(), key: path.clone(), ca: path }
    }
}

/// A fingerprint of the TLS files, which differs after one of them was replaced or changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Versions([Option<FileVersion>; 3]);

#[derive(Clone, PartialEq, Eq, Debug)]
struct FileVersion {
    inode: u64,
    changed_s: i64,
    changed_ns: i64,
}

impl Versions {
    /// Reads the current fingerprint of `files`.
    pub fn of(files: &Files) -> Versions {
        Versions([&files.cert, &files.key, &files.ca].map(|file| {
            file.metadata().ok().map(|file| FileVersion {
                inode: file.ino(),
                changed_s: file.ctime(),
                changed_ns: file.ctime_nsec(),
            })
        }))
    }
}

/// The certificates and keys loaded from [`Files`], with the client configuration built from them.
struct Loaded {
    own: Option<Arc<CertifiedKey>>,
    trust: Trust,
    verifier: Arc<WebPkiServerVerifier>,
    config: Arc<ClientConfig>,
}

impl Loaded {
    fn new(files: &Files, has_own: bool) -> Result<Loaded, FileError> {
        let own = has_own
            .then(|| pem::own(&files.cert, &files.key, &files.ca, &provider()))
            .transpose()?;
        let trust = Trust::load(
            &files.ca,
            own.as_ref().filter(|_| files.cert == files.ca).map(|own| &own.cert[0]),
            &signature_algorithms(),
        )?;
        let verifier = server_verifier(&files.ca, &trust, provider())?;
        let config = client_config(or_localhost(&verifier), own.as_ref(), &[&TLS13]);
        Ok(Loaded { own, trust, verifier, config: Arc::new(config) })
    }
}

/// Returns a rustls configuration for a client of another product, such as etcd. Unlike a
/// [`Client`], it accepts a server whose own certificate is in the file `ca`, and checks signatures
/// with `algorithms`. `own` is the certificate to show and its key.
///
/// # Errors
/// If a file cannot be read or is invalid, or the key does not belong to the certificate.
#[doc(hidden)]
pub fn foreign_config(
    ca: &Path,
    own: Option<(&Path, &Path)>,
    algorithms: WebPkiSupportedAlgorithms,
) -> Result<ClientConfig, FileError> {
    let own = own.map(|(cert, key)| pem::own(cert, key, ca, &provider())).transpose()?;
    let trust = Trust::load(ca, None, &algorithms)?;
    let checking =
        CryptoProvider { signature_verification_algorithms: algorithms, ..(*provider()).clone() };
    let chains = or_localhost(&server_verifier(ca, &trust, Arc::new(checking))?);
    let verifier = Arc::new(OrTrusted { chains, trusted: trust.certificates });
    Ok(client_config(verifier, own.as_ref(), &[&TLS13, &TLS12]))
}

/// Returns a rustls configuration for a client of a web service, such as S3, or `None` if none of
/// the `trusted` certificates can be used. A server needs one of them as its CA, or as its own.
#[doc(hidden)]
pub fn web_config(mut trusted: Vec<CertificateDer<'static>>) -> Option<ClientConfig> {
    trusted.retain(|der| Certificate::parse(der).is_some());
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    let chains = WebPkiServerVerifier::builder_with_provider(roots.into(), provider());
    let verifier = Arc::new(OrTrusted { chains: chains.build().ok()?, trusted });
    Some(client_config(verifier, None, &[&TLS13, &TLS12]))
}

fn server_verifier(
    ca: &Path,
    trust: &Trust,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<WebPkiServerVerifier>, FileError> {
    WebPkiServerVerifier::builder_with_provider(Arc::clone(&trust.roots), provider)
        .with_crls(trust.lists.clone())
        .allow_unknown_revocation_status()
        .build()
        .map_err(|_| FileError::bad_list(ca))
}

fn or_localhost(verifier: &Arc<WebPkiServerVerifier>) -> Arc<dyn ServerCertVerifier> {
    Arc::new(OrLocalhost(Arc::clone(verifier)))
}

fn client_config(
    verifier: Arc<dyn ServerCertVerifier>,
    own: Option<&Arc<CertifiedKey>>,
    versions: &[&'static SupportedProtocolVersion],
) -> ClientConfig {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(versions)
        .expect("ring has these versions");
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
    let mut config = match own {
        None => builder.with_no_client_auth(),
        Some(own) => {
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(own))))
        }
    };
    config.resumption = Resumption::disabled();
    config
}

/// The TLS configuration for outgoing connections. A clone costs nothing. It reads its PEM files
/// again when they have changed, and keeps the old certificates if the new files are unusable.
#[derive(Clone)]
pub struct Client(Arc<Mutex<Dialler>>);

struct Dialler {
    /// The files to reload when they change. `None` for the client of a [`Node`], which is reloaded
    /// as a whole.
    source: Option<(Files, Versions)>,
    loaded: Arc<Loaded>,
}

impl Dialler {
    fn reload_if_changed(&mut self) {
        if let Some((files, versions)) = &mut self.source
            && let now = Versions::of(files)
            && now != *versions
            && let Ok(new) = Loaded::new(files, self.loaded.own.is_some())
        {
            *versions = now;
            self.loaded = Arc::new(new);
        }
    }
}

impl Client {
    /// Loads a client's TLS configuration from PEM files. `own` is the certificate to show and its
    /// key. Servers must have a certificate of a CA in the file `ca`.
    ///
    /// # Errors
    /// If a file cannot be read or is invalid, or the key does not belong to the certificate.
    pub fn load(ca: &Path, own: Option<(&Path, &Path)>) -> Result<Client, FileError> {
        let (cert, key) = own.unwrap_or((ca, ca));
        let files = Files { cert: cert.to_owned(), key: key.to_owned(), ca: ca.to_owned() };
        let versions = Versions::of(&files);
        let loaded = Arc::new(Loaded::new(&files, own.is_some())?);
        Ok(Client(Arc::new(Mutex::new(Dialler { source: Some((files, versions)), loaded }))))
    }

    /// Returns a warning if this client's own certificate expires within 30 days, or has expired.
    /// A program that runs for long should log it daily.
    pub fn expiry_warning(&self) -> Option<String> {
        let mut dialler = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        dialler.reload_if_changed();
        let (files, _) = dialler.source.as_ref()?;
        let own = dialler.loaded.own.as_ref()?;
        expiry_warning(&files.cert, pem::parsed(&own.cert[0]).expiry_s())
    }

    /// Returns a rustls configuration with this client's certificates, for an HTTPS library that
    /// does not use this crate's `Socket`. It allows TLS 1.2 as well as 1.3.
    #[doc(hidden)]
    pub fn http_config(&self) -> ClientConfig {
        let loaded = &self.0.lock().unwrap_or_else(PoisonError::into_inner).loaded;
        client_config(or_localhost(&loaded.verifier), loaded.own.as_ref(), &[&TLS13, &TLS12])
    }

    /// Starts TLS on an outgoing connection. The other side must have a certificate that names
    /// `host`. It is checked while the socket is read.
    ///
    /// # Errors
    /// If `host` is neither a valid DNS name nor an IP address, or no session can be created.
    #[doc(hidden)]
    pub fn connect<S>(&self, socket: S, host: &str) -> Result<Socket<S>, Refusal> {
        let mut dialler = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        dialler.reload_if_changed();
        let config = Arc::clone(&dialler.loaded.config);
        let session = ClientConnection::new(config, server_name(host)?)?;
        Ok(Socket::with_session(socket, Connection::Client(session)))
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Client") // never the key
    }
}

/// The TLS configuration of a node, for incoming and outgoing connections.
#[derive(Clone)]
pub struct Node {
    server: Arc<ServerConfig>,
    /// The configuration for clients that may have no certificate.
    for_anyone: Arc<ServerConfig>,
    for_http: Arc<ServerConfig>,
    loaded: Arc<Loaded>,
    /// The configuration for connections that this node dials.
    pub client: Client,
    /// When the certificate expires, in seconds since 1970. `None`: others refuse it already.
    pub valid_until_s: Option<u64>,
}

impl Node {
    /// Loads a node's TLS configuration from PEM files. Also returns warnings for the operator:
    /// others will refuse the certificate of the node `name`, now or soon, or the key is not
    /// secret. Without a name, the first one in the certificate is assumed.
    ///
    /// # Errors
    /// If a file cannot be read or is invalid, or the key does not belong to the certificate.
    pub fn load<'a>(
        files: &Files,
        name: impl Into<Option<&'a str>>,
    ) -> Result<(Node, Vec<String>), FileError> {
        let has_own_certificate = true;
        let loaded = Arc::new(Loaded::new(files, has_own_certificate)?);
        let own = loaded.own.as_ref().expect("it was requested");
        let builder = WebPkiClientVerifier::builder_with_provider(
            Arc::clone(&loaded.trust.roots),
            provider(),
        );
        let builder =
            builder.with_crls(loaded.trust.lists.clone()).allow_unknown_revocation_status();
        let strict = builder.clone().build().map_err(|_| FileError::bad_list(&files.ca))?;
        let lenient =
            builder.allow_unauthenticated().build().map_err(|_| FileError::bad_list(&files.ca))?;

        // The same checks that a peer makes, when it dials and when it is dialled.
        let leaf = pem::parsed(&own.cert[0]);
        let valid =
            server_name(name.into().or(leaf.alternative_names().next()).unwrap_or("a-member"))
                .and_then(|name| {
                    loaded.verifier.verify_server_cert(
                        &own.cert[0],
                        &own.cert[1..],
                        &name,
                        &[],
                        UnixTime::now(),
                    )?;
                    strict.verify_client_cert(&own.cert[0], &own.cert[1..], UnixTime::now())?;
                    let ends = own.cert.iter().map(|der| pem::parsed(der).expiry_s());
                    // An intermediate CA that has expired is not a part of the chain that was just
                    // accepted.
                    Ok(ends.filter(|end_s| UnixTime::now().as_secs() <= *end_s).min().unwrap_or(0))
                });
        let expiry = match &valid {
            Err(refusal) => {
                Some(format!("{}: others will refuse this node: {refusal}", files.cert.display()))
            }
            Ok(until_s) => expiry_warning(&files.cert, *until_s),
        };
        let warnings = exposed_key(&files.key).into_iter().chain(expiry).collect();
        let config = |verifier, versions: &[&'static SupportedProtocolVersion]| {
            let builder = ServerConfig::builder_with_provider(provider())
                .with_protocol_versions(versions)
                .expect("ring has these versions");
            let mut config = builder
                .with_client_cert_verifier(verifier)
                .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(own))));
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
            Arc::new(config)
        };
        let server = config(strict, &[&TLS13]);
        let for_anyone = config(Arc::clone(&lenient), &[&TLS13]);
        let for_http = config(lenient, &[&TLS13, &TLS12]);
        let client =
            Client(Arc::new(Mutex::new(Dialler { source: None, loaded: Arc::clone(&loaded) })));
        Ok((
            Node { server, for_anyone, for_http, loaded, client, valid_until_s: valid.ok() },
            warnings,
        ))
    }

    /// Whether the other side of an established connection has a certificate that the current
    /// revocation lists name.
    pub fn is_revoked<S>(&self, socket: &Socket<S>) -> bool {
        self.revokes(socket.chain())
    }

    /// Whether a revocation list names one of these certificates.
    pub fn revokes(&self, chain: &[CertificateDer<'_>]) -> bool {
        chain.iter().any(|der| self.loaded.trust.revoked.contains(der))
    }

    /// Whether the node's own certificate names `host`.
    pub fn is_for_host(&self, host: &str) -> bool {
        let own = self.loaded.own.as_ref().expect("a node has a certificate");
        let leaf = ParsedCertificate::try_from(&own.cert[0]).expect("loading has checked it");
        server_name(host).is_ok_and(|name| verify_server_name(&leaf, &name).is_ok())
    }

    /// Returns when the node's own certificate expires, in seconds since 1970.
    pub fn expiry_s(&self) -> u64 {
        let own = self.loaded.own.as_ref().expect("a node has a certificate");
        pem::parsed(&own.cert[0]).expiry_s()
    }

    /// Returns the TLS configuration for HTTPS that `accept_http` uses, for a server that does not
    /// use this crate's `Socket`.
    pub fn http_config(&self) -> ServerConfig {
        ServerConfig::clone(&self.for_http)
    }

    /// Starts TLS on an incoming connection. The other side must have a certificate of the CA. It
    /// is checked while the socket is read.
    ///
    /// # Errors
    /// If no session can be created. A failed handshake is reported by a later read.
    pub fn accept<S>(&self, socket: S) -> Result<Socket<S>, Refusal> {
        accept(&self.server, socket)
    }

    /// Accepts a connection even without a certificate. The other side must then identify itself in
    /// another way.
    ///
    /// # Errors
    /// If no session can be created. A failed handshake is reported by a later read.
    pub fn accept_anyone<S>(&self, socket: S) -> Result<Socket<S>, Refusal> {
        accept(&self.for_anyone, socket)
    }

    /// Accepts an HTTPS connection, with or without a certificate. It also allows TLS 1.2: by
    /// default, nginx before 1.23.4 offers its backends nothing newer.
    ///
    /// # Errors
    /// If no session can be created. A failed handshake is reported by a later read.
    pub fn accept_http<S>(&self, socket: S) -> Result<Socket<S>, Refusal> {
        accept(&self.for_http, socket)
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

/// Returns a warning that names `file` if its certificate expires within 30 days, or has expired.
/// `until_s` is the certificate's expiry, in seconds since 1970.
pub fn expiry_warning(file: &Path, until_s: u64) -> Option<String> {
    let what = match until_s.checked_sub(UnixTime::now().as_secs()) {
        None => "has expired".to_owned(),
        Some(left_s) if left_s < EXPIRES_SOON.as_secs() => {
            format!("expires in {} days", left_s / DAY.as_secs())
        }
        Some(_) => return None,
    };
    Some(format!(
        "{}: the certificate {what}. Renew it where the CA is kept: kvnode certs renew",
        file.display()
    ))
}

/// Returns a warning if other users can read the file of a private key or another secret.
pub fn exposed_key(path: &Path) -> Option<String> {
    let mode = path.metadata().ok()?.permissions().mode();
    let path = path.display();
    (mode & 0o007 != 0).then(|| {
        format!(
            "{path}: every user of this machine can read this file, and pose as its owner: chmod \
             600 {path}"
        )
    })
}

/// Returns the algorithms with which this crate checks signatures.
#[doc(hidden)]
pub fn signature_algorithms() -> WebPkiSupportedAlgorithms {
    provider().signature_verification_algorithms
}

#[expect(
    deprecated,
    reason = "the alternative has post-quantum key exchange, but is a far larger library in C"
)]
fn provider() -> Arc<CryptoProvider> {
    // The dialling side chooses the key exchange group. P-384, which no client needs, takes so long
    // that a flood of handshakes would stop a node.
    let kx_groups = vec![ring::kx_group::X25519, ring::kx_group::SECP256R1];
    Arc::new(CryptoProvider { kx_groups, ..ring::default_provider() })
}
