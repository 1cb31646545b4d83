//! Accepts a server whose own certificate is in the file of trusted CAs, as Go and OpenSSL do.
//!
//! `openssl req -x509` marks a self-signed certificate as a CA, and webpki refuses every CA as the
//! certificate of a server. A copy in the trusted file needs no chain, so only its own fields are
//! checked. The handshake still proves that the server has its key.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};

use crate::pem;

/// A verifier of server certificates that accepts those in `trusted` themselves, and delegates all
/// others.
#[derive(Debug)]
pub(crate) struct OrTrusted {
    pub(crate) chains: Arc<dyn ServerCertVerifier>,
    pub(crate) trusted: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for OrTrusted {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.trusted.contains(certificate) {
            return self.chains.verify_server_cert(certificate, intermediates, host, ocsp, now);
        }
        let fields = pem::parsed(certificate);
        if now.as_secs().cast_signed() < fields.0.validity().not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        } else if fields.expiry_s() < now.as_secs() {
            return Err(CertificateError::Expired.into());
        } else if !fields.is_for_servers() {
            return Err(CertificateError::InvalidPurpose.into());
        }
        verify_server_name(&ParsedCertificate::try_from(certificate)?, host)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}
