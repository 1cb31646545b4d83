//! Finds the public keys of revoked certificates, so that they are not signed again. A revocation
//! list names a certificate, not its key, so a new certificate for a stolen key would let the thief
//! in again.

use std::collections::BTreeSet;
use std::path::Path;

use tls::{Certificate, Revocations};

use super::{files_in, issued};
use crate::exit::{Exit, Failure};

/// The public keys of the revoked certificates in a directory.
pub(super) struct RevokedKeys(BTreeSet<Vec<u8>>);

impl RevokedKeys {
    /// Collects the public keys of all certificates in `dir`, including replaced ones, that a
    /// revocation list in `dir` names. Fails if the lists in `ca.crt` cannot be read.
    pub(super) fn in_dir(dir: &Path) -> Result<RevokedKeys, Failure> {
        let mut revocations = lists_of_ca(dir)?;
        let mut certificates = Vec::new();
        for path in files_in(dir, &["crt", "pem", "crl"])?.into_iter().chain(issued::all(dir)?) {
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

fn lists_of_ca(dir: &Path) -> Result<Revocations, Failure> {
    let mut revocations = Revocations::default();
    revocations.add_file(&dir.join("ca.crt")).map_err(|it| Exit::Config.with_message(it))?;
    Ok(revocations)
}

/// Fails if `FILE.pem` revokes certificates that `ca.crt` does not. Replacing the file would undo
/// those revocations, because the new one gets only the revocation lists in `ca.crt`. Lists of a CA
/// that is not in `ca.crt` are ignored.
pub(super) fn check_lists_are_kept(dir: &Path, file: &str) -> Result<(), Failure> {
    let path = dir.join(format!("{file}.pem"));
    let mut present = Revocations::default();
    if present.add_file(&path).is_err() {
        return Ok(()); // it is missing or damaged, so nobody relies on it
    }
    let kept = lists_of_ca(dir)?;
    let ca_path = dir.join("ca.crt");
    let cas = tls::certificates(&ca_path).map_err(|it| Exit::Config.with_message(it))?;
    let mut cas = cas.iter().filter_map(|der| Certificate::parse(der));
    if cas.any(|ca| present.go_beyond(&kept, &ca)) {
        return Err(Exit::Config.with_message(format!(
            "{0} revokes certificates that {1} does not, and a new file would accept them again. \
             Copy its lists: sed -n '/BEGIN X509 CRL/,/END X509 CRL/p' {0} >> {1}",
            path.display(),
            ca_path.display()
        )));
    }
    Ok(())
}

/// Returns the error message for an attempt to renew the revoked certificate `file`.
pub(super) fn refusal(dir: &Path, file: &str) -> String {
    format!(
        "{file} is revoked, and a renewal would keep its key. For a certificate with a new key, \
         delete {}.*, and issue it again",
        dir.join(file).display()
    )
}
