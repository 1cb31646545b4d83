//! Why a TLS handshake has failed, as a message for an operator.

use std::io;

use rustls::{AlertDescription, CertificateError, Error};

use crate::key_kind::REMEDY;

/// The reason why a TLS handshake has failed, as a message in which "it" is the other side.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Refusal(pub String);

impl Refusal {
    /// Returns the refusal that an I/O error of a [`Socket`](crate::Socket) wraps, if any.
    pub fn of(error: &io::Error) -> Option<&Refusal> {
        error.get_ref()?.downcast_ref()
    }

    /// Returns the handshake error for a peer whose first bytes are not TLS. `we_dialled` says
    /// whether this side opened the connection; if the peer did, it is sent the message as well.
    pub(crate) fn not_tls(we_dialled: bool) -> Refusal {
        let message = match we_dialled {
            true => "it does not use TLS, and this side does: see --tls",
            false => "this address expects TLS: connect with --tls",
        };
        Refusal(message.to_owned())
    }
}

impl From<Refusal> for io::Error {
    fn from(refusal: Refusal) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, refusal)
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Refusal {
        Refusal(match &error {
            Error::NoCertificatesPresented => "it shows no certificate: it needs --tls".to_owned(),
            Error::InvalidCertificate(error) => describe_certificate_error(error),
            Error::AlertReceived(alert) => describe_alert(*alert),
            Error::PeerIncompatible(_) => "it supports neither TLS 1.3 nor the same kinds of \
                                           keys: update it, or use a key of ECDSA with P-256"
                .to_owned(),
            Error::InvalidCertRevocationList(_) => "the revocation list in the file of --tls is \
                                                    not signed by the CA that it names: make it \
                                                    again"
                .to_owned(),
            _ => "it has sent something that is not valid in TLS".to_owned(),
        })
    }
}

fn describe_certificate_error(error: &CertificateError) -> String {
    use CertificateError as E;
    match error {
        E::Expired | E::ExpiredContext { .. } => "its certificate has expired".to_owned(),
        E::NotValidYet | E::NotValidYetContext { .. } => {
            "its certificate is not valid yet: are the clocks of both machines correct?".to_owned()
        }
        E::UnknownIssuer => "its certificate is not from a CA in the file of --tls".to_owned(),
        E::BadSignature => "its certificate is not from a CA in the file of --tls, but from one \
                            of the same name"
            .to_owned(),
        E::NotValidForNameContext { expected, presented } => {
            let named: Vec<&str> = presented.iter().map(|name| name_in(name)).collect();
            let named = if named.is_empty() { "nobody".to_owned() } else { named.join(", ") };
            format!("its certificate does not name {}, but {named}", expected.to_str())
        }
        E::InvalidPurpose | E::InvalidPurposeContext { .. } => {
            "its certificate is not for this side of a connection: a client needs the purpose \
             clientAuth, and a node also serverAuth"
                .to_owned()
        }
        E::Revoked => "its certificate is revoked: issue a new one, with a new key".to_owned(),
        E::UnsupportedSignatureAlgorithmContext { .. }
        | E::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "its certificate has an unsupported signature: sign it with SHA-256 or SHA-384, by a \
             CA with a key of P-256, P-384, Ed25519 or RSA"
                .to_owned()
        }
        _ => "its certificate cannot be used: issue one of X.509 version 3 that is not itself a \
              CA, within the constraints of its CAs"
            .to_owned(),
    }
}

/// Extracts the name from a text such as `DnsName("n1")` or `IpAddress(127.0.0.1)`.
fn name_in(presented: &str) -> &str {
    let inner =
        presented.split_once('(').map_or(presented, |(_, inner)| inner.trim_end_matches(')'));
    inner.trim_matches('"')
}

fn describe_alert(alert: AlertDescription) -> String {
    let why = match alert {
        AlertDescription::CertificateRequired => {
            return "it requires a certificate: set --tls".to_owned();
        }
        AlertDescription::HandshakeFailure => {
            return format!(
                "it has no kind of key or cipher in common with this side. Its key may be one \
                 that cannot be used, such as ECDSA with P-521 or Ed448. {REMEDY}"
            );
        }
        AlertDescription::CertificateExpired => "has expired, or is not valid yet",
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "is not from a CA that it knows"
        }
        AlertDescription::BadCertificate => "does not name the member or host that it has dialled",
        AlertDescription::UnsupportedCertificate => "is not for this side of a connection",
        AlertDescription::CertificateRevoked => "is revoked: issue a new one, with a new key",
        AlertDescription::CertificateUnknown => "it cannot use: its log says why",
        other => {
            return format!(
                "it has ended the TLS handshake with alert {}: its log says why",
                u8::from(other)
            );
        }
    };
    format!("it refuses the certificate of this side, which {why}")
}
