//! Checks signatures of ECDSA with the curve P-521, which ring lacks. `etcd --auto-tls` makes only
//! such keys.

use std::sync::LazyLock;

use p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use p521::ecdsa::{Signature, VerifyingKey};
use sha2::{Digest, Sha256, Sha384, Sha512};
use tokio_rustls::rustls::SignatureScheme;
use tokio_rustls::rustls::crypto::WebPkiSupportedAlgorithms;
use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id,
};

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// ECDSA with P-521 and one hash function.
#[derive(Debug)]
struct P521 {
    id: AlgorithmIdentifier,
    hash: fn(&[u8]) -> Vec<u8>,
}

/// The algorithms by their schemes. In TLS 1.2, a scheme names the hash, but allows any curve.
static SCHEMES: [(SignatureScheme, P521); 3] = [
    (
        SignatureScheme::ECDSA_NISTP256_SHA256,
        P521 { id: alg_id::ECDSA_SHA256, hash: hash::<Sha256> },
    ),
    (
        SignatureScheme::ECDSA_NISTP384_SHA384,
        P521 { id: alg_id::ECDSA_SHA384, hash: hash::<Sha384> },
    ),
    (
        SignatureScheme::ECDSA_NISTP521_SHA512,
        P521 { id: alg_id::ECDSA_SHA512, hash: hash::<Sha512> },
    ),
];

/// The usual algorithms for signatures, and those with P-521.
pub(super) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let usual = tls::signature_algorithms();
    let mut all = usual.all.to_vec();
    let mut mapping = usual.mapping.to_vec();
    for (scheme, algorithm) in &SCHEMES {
        let added: &[Algorithm] = &[algorithm];
        all.extend(added);
        match mapping.iter_mut().find(|(known, _)| known == scheme) {
            Some((_, known)) => *known = [known, added].concat().leak(),
            None => mapping.push((*scheme, added.to_vec().leak())),
        }
    }
    WebPkiSupportedAlgorithms { all: all.leak(), mapping: mapping.leak() }
});

fn hash<D: Digest>(message: &[u8]) -> Vec<u8> {
    D::digest(message).to_vec()
}

impl SignatureVerificationAlgorithm for P521 {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let key = VerifyingKey::from_sec1_bytes(public_key).map_err(|_| InvalidSignature)?;
        let signature = Signature::from_der(signature).map_err(|_| InvalidSignature)?;
        key.verify_prehash(&(self.hash)(message), &signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.id
    }
}

#[cfg(test)]
mod tests {
    use p521::ecdsa::SigningKey;
    use p521::ecdsa::signature::hazmat::PrehashSigner as _;

    use super::*;

    #[test]
    fn a_signature_with_p521_is_accepted_only_for_its_own_message() {
        let key = SigningKey::from_slice(&[1; 66]).unwrap();
        let public = key.verifying_key().to_sec1_point(false);
        for (_, algorithm) in &SCHEMES {
            let signature: Signature = key.sign_prehash(&(algorithm.hash)(b"signed")).unwrap();
            let signature = signature.to_der();
            let verify =
                |text| algorithm.verify_signature(public.as_bytes(), text, signature.as_bytes());
            assert!(verify(b"signed").is_ok());
            assert!(verify(b"forged").is_err());
        }
    }
}
