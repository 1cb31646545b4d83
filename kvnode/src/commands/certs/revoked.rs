//! Finds the keys of revoked certificates. A revocation list names a certificate, not its key, so a
//! new certificate for the same key would let its thief in again.

use std::collections::BTreeSet;
use std::path::Path;

use tls::{Certificate, Revocations};

use super::files_in;
use crate::exit::{Exit, Failure};

/// The public keys of the revoked certificates in a directory.
pub(super) struct RevokedKeys(BTreeSet<Vec<u8>>);

impl RevokedKeys {
    /// Compares all certificates in `dir` with all revocation lists there. Fails if the lists in
    /// `ca.crt` cannot be read.
    pub(super) fn in_dir(dir: &Path) -> Result<RevokedKeys, Failure> {
        let mut revocations = Revocations::default();
        revocations.add_file(&dir.join("ca.crt")).map_err(|it| Exit::Config.with_message(it))?;
        let mut certificates = Vec::new();
        for path in files_in(dir, &["crt", "pem", "crl"])? {
            // These may be any files, and a damaged one must not keep us from replacing it.
            let _ = revocations.add_file(&path);
            certificates.extend(tls::certificates(&path).unwrap_or_default());
        }
        let revoked = certificates.iter().filter(|der| revocations.contains(der));
        let keys = revoked.filter_map(|der| Some(Certificate::parse(der)?.public_key().to_vec()));
        Ok(RevokedKeys(keys.collect()))
    }

    pub(super) fn contains(&self, public_key: &[u8]) -> bool {
        self.0.contains(public_key)
    }
}

/// Returns the message that explains why the certificate `file` is not renewed.
pub(super) fn refusal(dir: &Path, file: &str) -> String {
    format!(
        "{file} is revoked, and a renewal would keep its key. For a certificate with a new key, \
         delete {}.*, and issue it again",
        dir.join(file).display()
    )
}
