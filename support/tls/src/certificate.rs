//! Extracts names and purposes from X.509 certificates.

use std::net::IpAddr;

use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use crate::refusal::Refusal;

/// The organizational unit (OU) in the subject that marks the certificate of a node.
pub const NODE_UNIT: &str = "kvraft node";

/// The beginning of the serial numbers that [`Certificate::new_serial`] makes.
const SERIAL_MARK: [u8; 4] = *b"kvrf";

/// A parsed certificate.
pub struct Certificate<'a>(pub(crate) X509Certificate<'a>);

impl<'a> Certificate<'a> {
    /// Parses a certificate in DER, or returns `None` if the bytes are not one.
    pub fn parse(der: &'a [u8]) -> Option<Certificate<'a>> {
        X509Certificate::from_der(der).ok().map(|(_, parsed)| Certificate(parsed))
    }

    /// Returns the user that the certificate names: its common name, or without one its first DNS
    /// name or URI.
    ///
    /// # Errors
    /// If the certificate has several common names.
    pub fn user(&self) -> Result<Option<&str>, Refusal> {
        let mut names = self.0.subject().iter_common_name();
        match (names.next(), names.next()) {
            (Some(name), None) => Ok(name.as_str().ok()),
            (Some(_), Some(_)) => Err(Refusal(
                "its certificate has several common names: issue one with only the name of the \
                 user"
                    .to_owned(),
            )),
            (None, _) => Ok(self.alternative_names().next()),
        }
    }

    pub(crate) fn alternative_names(&self) -> impl Iterator<Item = &str> {
        self.general_names().filter_map(|name| {
            if let GeneralName::DNSName(name) | GeneralName::URI(name) = name {
                Some(*name)
            } else {
                None
            }
        })
    }

    /// Returns the DNS names and IP addresses that the certificate is valid for.
    pub fn hosts(&self) -> Vec<String> {
        let host = |name: &GeneralName<'_>| match *name {
            GeneralName::DNSName(name) => Some(name.to_owned()),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
                let ip = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
                Some(ip.ok()?.to_string())
            }
            _ => None,
        };
        self.general_names().filter_map(host).collect()
    }

    fn general_names(&self) -> impl Iterator<Item = &GeneralName<'_>> {
        let extension = self.0.subject_alternative_name().into_iter().flatten();
        extension.flat_map(|names| &names.value.general_names)
    }

    /// Whether the subject has nothing but common names and [`NODE_UNIT`], and all alternative
    /// names are DNS names or IP addresses.
    pub fn has_only_plain_names(&self) -> bool {
        let subject = self.0.subject();
        let plain = subject.iter_common_name().count() + usize::from(self.is_marked_as_node());
        subject.iter_attributes().count() == plain
            && self.general_names().count() == self.hosts().len()
    }

    /// Whether the certificate is that of a CA.
    pub fn is_ca(&self) -> bool {
        self.0.is_ca()
    }

    /// Returns the serial number, in hexadecimal digits.
    pub fn serial(&self) -> String {
        format!("{:X}", self.0.serial)
    }

    /// Makes the serial number for a certificate whose key was first certified at `key_since_ms`.
    /// The validity period cannot tell that, because it is backdated, and begins anew with each
    /// renewal.
    pub fn new_serial(key_since_ms: u64, random: u64) -> Vec<u8> {
        [&SERIAL_MARK[..], &key_since_ms.to_be_bytes(), &random.to_be_bytes()].concat()
    }

    /// Returns when the certificate's key was first certified, in milliseconds since 1970. For a
    /// certificate of another tool, it is the beginning of the validity period.
    pub fn key_since_ms(&self) -> u64 {
        match self.0.raw_serial().strip_prefix(&SERIAL_MARK).map(<[u8]>::as_chunks) {
            Some((&[time, _random], [])) => u64::from_be_bytes(time),
            _ => 1000 * u64::try_from(self.0.validity().not_before.timestamp()).unwrap_or(0),
        }
    }

    /// Returns when the certificate expires, in seconds since 1970.
    pub fn expiry_s(&self) -> u64 {
        u64::try_from(self.0.validity().not_after.timestamp()).unwrap_or(0)
    }

    /// Whether the certificate's subject has [`NODE_UNIT`].
    pub fn is_marked_as_node(&self) -> bool {
        self.0.subject().iter_organizational_unit().any(|unit| unit.as_str() == Ok(NODE_UNIT))
    }

    /// Whether a server may use the certificate.
    pub fn is_for_servers(&self) -> bool {
        self.0
            .extended_key_usage()
            .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.server_auth))
    }

    /// Whether the certificate's extended key usage, if it has one, allows client authentication.
    pub fn is_for_clients(&self) -> bool {
        self.0
            .extended_key_usage()
            .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.client_auth))
    }

    /// Returns the certificate's `SubjectPublicKeyInfo`, in DER.
    pub fn public_key(&self) -> &[u8] {
        self.0.public_key().raw
    }

    /// Whether the certificate names `ca` as its issuer. The signature is not checked.
    pub fn names_issuer(&self, ca: &Certificate<'_>) -> bool {
        self.0.issuer().as_raw() == ca.0.subject().as_raw()
    }
}
