//! Reads certificates, keys and revocation lists. Each error names the file, the reason and the
//! remedy.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Version};

use crate::certificate::Certificate;
use crate::key_kind::REMEDY;

/// The error for a certificate, key or CA file that cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{}: {problem}", path.display())]
#[non_exhaustive]
pub struct FileError {
    /// The path of the unusable file.
    pub path: PathBuf,
    /// What is wrong with the file, and how to correct it.
    pub problem: String,
}

impl FileError {
    pub(crate) fn new(path: &Path, problem: impl fmt::Display) -> FileError {
        FileError { path: path.to_owned(), problem: problem.to_string() }
    }

    fn damaged(path: &Path) -> FileError {
        FileError::new(path, "a part of it is damaged or cut off: copy the whole file again")
    }

    pub(crate) fn bad_list(path: &Path) -> FileError {
        FileError::new(
            path,
            "its revocation list cannot be used: make a complete one of version 2, as `openssl ca \
             -gencrl` does if crlnumber is set",
        )
    }
}

fn read<T: PemObject>(path: &Path) -> Result<Vec<T>, FileError> {
    // The comments between the sections may be in any encoding.
    let bytes = File::open(path)
        .and_then(text::stream)
        .and_then(|input| text::read_bytes(input, text::FILE_LEN_MAX))
        .map_err(|error| {
            FileError::new(path, format!("{error}. Check its path and its permissions"))
        })?;
    let text = normalised(&String::from_utf8_lossy(&bytes));
    if text.contains("BEGIN ENCRYPTED") || text.contains("4,ENCRYPTED") {
        return Err(FileError::new(
            path,
            "its key is encrypted with a passphrase. Remove that: openssl pkey -in FILE -out NEW",
        ));
    }
    T::pem_slice_iter(text.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|_| FileError::damaged(path))
}

/// Puts the delimiter of each section at the start of a line. The parser silently skips any other
/// section, such as one that is indented, or one that `cat` has appended with its byte order mark
/// or to a file without a final line feed.
fn normalised(pem: &str) -> String {
    let pem = pem.replace('\u{feff}', "").replace("----------BEGIN ", "-----\n-----BEGIN ");
    pem.lines().flat_map(|line| [line.trim(), "\n"]).collect()
}

/// Reads all certificates in a PEM file.
///
/// # Errors
/// If the file cannot be read, has an encrypted key or no certificate, or has one that
/// [`Certificate::parse`] refuses.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let all: Vec<CertificateDer<'static>> = read(path)?;
    if all.is_empty() {
        return Err(FileError::new(
            path,
            "it has no certificate in PEM format. Name another file, or convert it: openssl x509 \
             -inform der -in FILE",
        ));
    }
    if all.iter().all(|der| Certificate::parse(der).is_some()) {
        Ok(all)
    } else {
        Err(FileError::damaged(path))
    }
}

pub(crate) fn parsed(der: &[u8]) -> Certificate<'_> {
    Certificate::parse(der).expect("`certificates` has checked it")
}

/// Loads this side's key, its certificate, and the intermediate CAs that others need to check it.
/// These may be in `cert` or in `ca`, in any order.
pub(crate) fn own(
    cert: &Path,
    key: &Path,
    ca: &Path,
    provider: &CryptoProvider,
) -> Result<Arc<CertifiedKey>, FileError> {
    let mut all = certificates(cert)?;
    let bad_key = |problem| FileError::new(key, problem);
    let der = read::<PrivateKeyDer<'static>>(key)?.into_iter().next();
    let der = der.ok_or_else(|| {
        bad_key(
            "it has no private key in PEM format. Name another file, or convert it: openssl pkey \
             -inform der -in FILE",
        )
    })?;
    let signer = provider.key_provider.load_private_key(der).map_err(|_| {
        let algorithms = &provider.signature_verification_algorithms;
        match all.iter().map(|der| parsed(der)).find(|one| !one.can_sign_with(algorithms)) {
            Some(certificate) => certificate.unsupported_key(key),
            None => FileError::new(key, format!("this kind of key cannot be used. {REMEDY}")),
        }
    })?;
    let place = all.iter().position(|der| {
        signer.public_key().is_some_and(|public| *public == *parsed(der).public_key())
    });
    let leaf = all.remove(place.ok_or_else(|| {
        bad_key(
            "this key belongs to another certificate. Use a certificate and a key that were made \
             together",
        )
    })?);
    if parsed(&leaf).0.version() != X509Version::V3 {
        return Err(FileError::new(
            cert,
            "the certificate is not of X.509 version 3. Issue it with an extension, such as \
             extendedKeyUsage",
        ));
    }
    if ParsedCertificate::try_from(&leaf).is_err() {
        return Err(FileError::new(
            cert,
            "the certificate has an invalid field or an unknown critical extension. Issue it \
             without that",
        ));
    }
    all.extend(certificates(ca)?);
    let mut chain = vec![leaf];
    let is_missing = |chain: &[CertificateDer<'_>], der: &CertificateDer<'_>| {
        let ca = parsed(der);
        ca.0.is_ca()
            && !ca.names_issuer(&ca)
            && !chain.contains(der)
            && chain.iter().any(|known| parsed(known).names_issuer(&ca))
    };
    while let Some(place) = all.iter().position(|der| is_missing(&chain, der)) {
        chain.push(all.remove(place));
    }
    Ok(Arc::new(CertifiedKey::new(chain, signer)))
}

/// The trusted CAs and their revocation lists.
pub(crate) struct Trust {
    pub(crate) roots: Arc<RootCertStore>,
    /// The certificates from which `roots` were made.
    pub(crate) certificates: Vec<CertificateDer<'static>>,
    pub(crate) lists: Vec<CertificateRevocationListDer<'static>>,
    pub(crate) revoked: Revocations,
}

impl Trust {
    /// Loads the CAs and revocation lists from a file. `own` is this side's certificate, if it is
    /// in the same file. It must not act as a CA. One CA at least must have a key for `algorithms`.
    pub(crate) fn load(
        path: &Path,
        own: Option<&CertificateDer<'_>>,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<Trust, FileError> {
        let mut roots = RootCertStore::empty();
        // Only the first list of a CA is consulted, and operators append newer ones.
        let lists: Vec<_> = read(path)?.into_iter().rev().collect();
        let mut revoked = Revocations::default();
        revoked.add(path, &lists)?;
        let mut certificates = certificates(path)?;
        certificates.retain(|der| Some(der) != own && !revoked.contains(der));
        for ca in &certificates {
            roots.add(ca.clone()).map_err(|_| FileError::damaged(path))?;
        }
        if roots.is_empty() {
            return Err(FileError::new(
                path,
                "after its first certificate there is none of a CA. Append that: cat ca.crt >> \
                 FILE",
            ));
        }
        if !certificates.iter().any(|ca| parsed(ca).has_key_for(algorithms)) {
            return Err(parsed(&certificates[0]).unsupported_key(path));
        }
        Ok(Trust { roots: Arc::new(roots), certificates, lists, revoked })
    }
}

/// A set of revoked certificates, collected from revocation lists. Each is identified by its issuer
/// and serial number.
#[derive(Default, Debug)]
pub struct Revocations(BTreeSet<(Vec<u8>, Vec<u8>)>);

impl Revocations {
    /// Adds the revocation lists in a PEM file, if it has any.
    ///
    /// # Errors
    /// If the file cannot be read, or a list is damaged.
    pub fn add_file(&mut self, path: &Path) -> Result<(), FileError> {
        self.add(path, &read(path)?)
    }

    fn add(
        &mut self,
        path: &Path,
        lists: &[CertificateRevocationListDer<'_>],
    ) -> Result<(), FileError> {
        for der in lists {
            let (_, list) =
                CertificateRevocationList::from_der(der).map_err(|_| FileError::bad_list(path))?;
            self.0.extend(
                list.iter_revoked_certificates()
                    .map(|entry| (list.issuer().as_raw().to_vec(), entry.raw_serial().to_vec())),
            );
        }
        Ok(())
    }

    /// Whether this set has a revoked certificate that was issued by `ca` and is missing from
    /// `others`.
    pub fn go_beyond(&self, others: &Revocations, ca: &Certificate<'_>) -> bool {
        self.0.difference(&others.0).any(|(issuer, _)| issuer == ca.0.subject().as_raw())
    }

    /// Whether the DER-encoded certificate `der` is revoked. Returns `false` if it cannot be
    /// parsed.
    pub fn contains(&self, der: &[u8]) -> bool {
        let is_listed = |Certificate(parsed)| {
            self.0.contains(&(parsed.issuer().as_raw().to_vec(), parsed.raw_serial().to_vec()))
        };
        !self.0.is_empty() && Certificate::parse(der).is_some_and(is_listed)
    }
}
