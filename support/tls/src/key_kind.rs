//! Names the kinds of keys that the TLS library cannot use.

use std::path::Path;

use rustls::crypto::WebPkiSupportedAlgorithms;
use x509_parser::public_key::PublicKey;

use crate::certificate::Certificate;
use crate::pem::FileError;

/// The shortest key of RSA whose signatures are accepted, in bits.
const RSA_BITS_MIN: usize = 2048;

/// The names of key algorithms and curves, by their object identifiers.
const NAMES: [(&str, &str); 7] = [
    ("1.3.132.0.35", "ECDSA with P-521"),
    ("1.3.132.0.33", "ECDSA with P-224"),
    ("1.3.132.0.10", "ECDSA with secp256k1"),
    ("1.2.840.10045.2.1", "ECDSA with an unusual curve"),
    ("1.3.101.113", "Ed448"),
    ("1.2.840.10040.4.1", "DSA"),
    ("1.2.840.113549.1.1.10", "RSA-PSS"),
];

impl Certificate<'_> {
    /// Returns whether `algorithms` can check the signatures of this certificate's key.
    pub(crate) fn has_key_for(&self, algorithms: &WebPkiSupportedAlgorithms) -> bool {
        let is_kind = |id: &[u8]| self.public_key().windows(id.len()).any(|part| part == id);
        algorithms.all.iter().any(|algorithm| is_kind(&algorithm.public_key_alg_id()))
            && self.rsa_bits().is_none_or(|bits| RSA_BITS_MIN <= bits)
    }

    fn rsa_bits(&self) -> Option<usize> {
        let Ok(PublicKey::RSA(key)) = self.0.public_key().parsed() else { return None };
        Some(8 * key.modulus.iter().skip_while(|byte| **byte == 0).count())
    }

    /// Returns the error that names the kind of this certificate's key, for the file at `path`.
    pub(crate) fn unsupported_key(&self, path: &Path) -> FileError {
        let algorithm = &self.0.public_key().algorithm;
        let curve = algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok());
        let own_id = algorithm.algorithm.to_id_string();
        let ids = [curve.map(|curve| curve.to_id_string()), Some(own_id.clone())];
        let named = NAMES.iter().find(|(id, _)| ids.iter().flatten().any(|one| one == id));
        let kind = match (self.rsa_bits(), named) {
            (Some(bits), _) => format!("RSA with {bits} bits"),
            (None, Some((_, name))) => (*name).to_owned(),
            (None, None) => format!("the algorithm {own_id}"),
        };
        FileError::new(path, format!("a key of {kind} cannot be used. {REMEDY}"))
    }

    /// Returns whether a private key of this certificate's kind can be loaded.
    pub(crate) fn can_sign_with(&self, algorithms: &WebPkiSupportedAlgorithms) -> bool {
        self.has_key_for(algorithms) && self.rsa_bits().is_none_or(|bits| bits <= 4096)
    }
}

/// The advice for a key of an unsupported kind.
pub(crate) const REMEDY: &str =
    "Make one of ECDSA with the curve P-256 or P-384, Ed25519, or RSA with 2048 to 4096 bits";
