//! Keeps a copy of each issued certificate, as `issued/FILE/SERIAL.crt`, where `FILE` is a name
//! such as `node-n1`. An old certificate stays valid after its renewal, so it must remain possible
//! to revoke it, and to find the public key of a revoked one.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use tls::Certificate;

use super::{files_in, replace};
use crate::exit::{Exit, Failure, OrExit};

const DIRECTORY: &str = "issued";

/// Saves copies of `new` and of the certificate `FILE.crt` that it will replace in `issued/FILE/`,
/// so that both can be revoked later. The old one may have no copy yet, if another tool or an
/// earlier version issued it.
pub(super) fn keep(dir: &Path, file: &str, new: &rcgen::Certificate) -> Result<(), Failure> {
    let copies = dir.join(DIRECTORY).join(file);
    std::fs::create_dir_all(&copies)
        .or_exit(Exit::Io, || format!("cannot create {}", copies.display()))?;
    let save = |der: &[u8], pem: &str| {
        let serial = Certificate::parse(der).expect("it was parsed before").serial();
        replace(&copies.join(format!("{serial}.crt")), pem, 0o644)
    };
    let old = dir.join(format!("{file}.crt"));
    // A damaged file must not keep us from replacing it.
    if let (Ok(chain), Ok(pem)) = (tls::certificates(&old), text::read_file(&old)) {
        save(&chain[0], &pem)?;
    }
    save(new.der(), &new.pem())
}

/// Returns when `public_key` was first certified in `dir` under the name `file`, in milliseconds
/// since 1970. That is now for a new key. So a renewal does not make the certificate of a removed
/// user pass for that of its successor.
pub(super) fn key_since_ms(dir: &Path, file: &str, public_key: &[u8]) -> u64 {
    let mut paths = files_in(&dir.join(DIRECTORY).join(file), &["crt"]).unwrap_or_default();
    paths.push(dir.join(format!("{file}.crt")));
    let earlier: Vec<_> =
        paths.iter().flat_map(|path| tls::certificates(path).unwrap_or_default()).collect();
    let now_ms = u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis());
    earlier
        .iter()
        .filter_map(|der| Certificate::parse(der))
        .filter(|certificate| certificate.public_key() == public_key)
        .map(|certificate| certificate.key_since_ms())
        .min()
        .unwrap_or(now_ms.unwrap_or(u64::MAX))
}

/// Returns the paths of all certificates that are saved under `issued/` in `dir`.
pub(super) fn all(dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let issued = dir.join(DIRECTORY);
    let entries = match issued.read_dir() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.or_exit(Exit::Io, || format!("cannot read {}", issued.display()))?,
    };
    let mut paths = Vec::new();
    for copies in entries.flatten().map(|entry| entry.path()).filter(|path| path.is_dir()) {
        paths.extend(files_in(&copies, &["crt"])?);
    }
    Ok(paths)
}
