//! The name in the subject of a certificate.

/// Object identifier 2.5.4.3, encoded.
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];

const OBJECT_ID: u8 = 0x06;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const VERSION: u8 = 0xa0;
/// UTF-8, printable and ASCII strings.
const TEXTS: [u8; 3] = [0x0c, 0x13, 0x16];

/// The common name of a certificate in DER.
pub(crate) fn common_name(certificate: &[u8]) -> Option<String> {
    let (certificate, _) = element(certificate, SEQUENCE)?;
    let (mut fields, _) = element(certificate, SEQUENCE)?;
    if let Some((_, behind)) = element(fields, VERSION) {
        fields = behind;
    }
    for _ in ["serial number", "algorithm", "issuer", "validity"] {
        fields = any_element(fields)?.2;
    }
    let (mut names, _) = element(fields, SEQUENCE)?;
    while let Some((name, behind)) = element(names, SET) {
        let (name, _) = element(name, SEQUENCE)?;
        let (id, value) = element(name, OBJECT_ID)?;
        if id == COMMON_NAME {
            let (tag, text, _) = any_element(value)?;
            return String::from_utf8(text.to_vec()).ok().filter(|_| TEXTS.contains(&tag));
        }
        names = behind;
    }
    None
}

/// The content of the first element, which must have this tag, and the bytes after it.
fn element(der: &[u8], tag: u8) -> Option<(&[u8], &[u8])> {
    any_element(der).filter(|(found, ..)| *found == tag).map(|(_, content, behind)| (content, behind))
}

/// Tag, content, and the bytes after it.
fn any_element(der: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let [tag, len, behind @ ..] = der else { return None };
    let (len, behind) = match usize::from(*len) {
        short @ 0..=0x7f => (short, behind),
        long @ 0x81..=0x84 => {
            let (bytes, behind) = behind.split_at_checked(long - 0x80)?;
            (bytes.iter().fold(0, |len, byte| len << 8 | usize::from(*byte)), behind)
        }
        _ => return None,
    };
    let (content, behind) = behind.split_at_checked(len)?;
    Some((*tag, content, behind))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, DnValue, KeyPair};

    use super::*;

    fn certificate(names: &[(DnType, DnValue)]) -> Vec<u8> {
        let mut params = CertificateParams::new(["h".to_owned()]).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        names.iter().for_each(|(kind, name)| params.distinguished_name.push(kind.clone(), name.clone()));
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec()
    }

    #[test]
    fn the_common_name_is_found_among_others() {
        let name = || DnValue::Utf8String("ann".to_owned());
        assert_eq!(common_name(&certificate(&[(DnType::CommonName, name())])).as_deref(), Some("ann"));
        let organization = (DnType::OrganizationName, DnValue::Utf8String("x".repeat(300)));
        assert_eq!(common_name(&certificate(&[organization.clone(), (DnType::CommonName, name())])).as_deref(), Some("ann"));
        assert_eq!(common_name(&certificate(&[organization])), None);
    }

    #[test]
    fn a_certificate_that_is_cut_off_or_changed_causes_no_panic() {
        let whole = certificate(&[(DnType::CommonName, DnValue::Utf8String("ann".to_owned()))]);
        for place in 0..whole.len() {
            let _ = common_name(&whole[..place]);
            for byte in [0, 0x7f, 0x84, 0xff] {
                let mut changed = whole.clone();
                changed[place] = byte;
                let _ = common_name(&changed);
            }
        }
    }
}
