//! Accepts a server's certificate for `localhost` when the client dials 127.0.0.1 or ::1.
//!
//! A tunnel such as `kubectl port-forward` ends at those addresses, and 127.0.0.1 is where clients
//! look by default. But certificates from other tools often list only names.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, Error, SignatureScheme};

const ADDRESSES: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

/// A verifier of server certificates that delegates to the wrapped one, but also accepts a
/// certificate for `localhost` from a server that was dialled as 127.0.0.1 or ::1.
#[derive(Debug)]
pub(crate) struct OrLocalhost(pub(crate) Arc<WebPkiServerVerifier>);

impl ServerCertVerifier for OrLocalhost {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verify = |name| self.0.verify_server_cert(certificate, intermediates, name, ocsp, now);
        let localhost = ServerName::try_from("localhost").expect("it is a valid name");
        match host {
            ServerName::IpAddress(ip) if ADDRESSES.contains(&IpAddr::from(*ip)) => {
                verify(host).or_else(|error| verify(&localhost).map_err(|_| error))
            }
            _ => verify(host),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
