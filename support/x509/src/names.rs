//! The names in a certificate: distinguished names, as text and as they are compared, and alternative names.

use std::net::IpAddr;

use x509_parser::asn1_rs::{Tag, ToDer as _};
use x509_parser::prelude::{AttributeTypeAndValue, X509Name};

/// OpenSSL's short names of attribute types.
const SHORT_NAMES: [(&str, &str); 21] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.4", "SN"),
    ("2.5.4.5", "serialNumber"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "street"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("2.5.4.12", "title"),
    ("2.5.4.13", "description"),
    ("2.5.4.15", "businessCategory"),
    ("2.5.4.17", "postalCode"),
    ("2.5.4.41", "name"),
    ("2.5.4.42", "GN"),
    ("2.5.4.43", "initials"),
    ("2.5.4.46", "dnQualifier"),
    ("2.5.4.65", "pseudonym"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("1.2.840.113549.1.9.1", "emailAddress"),
];

/// A name in which the string type, the case of ASCII letters and extra spaces make no difference [RFC 5280 §7.1].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct NormalizedName(Vec<Vec<NormalizedAttribute>>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct NormalizedAttribute {
    oid: Vec<u8>,
    /// The text, or the DER encoding of a value that is not text.
    value: Result<String, Vec<u8>>,
}

impl NormalizedName {
    pub fn new(name: &X509Name<'_>) -> Self {
        let parts = name.iter().map(|part| {
            let mut attributes: Vec<_> = part.iter().map(NormalizedAttribute::new).collect();
            attributes.sort();
            attributes
        });
        NormalizedName(parts.collect())
    }
}

impl NormalizedAttribute {
    fn new(attribute: &AttributeTypeAndValue<'_>) -> Self {
        let normalize = |text: String| text.split_ascii_whitespace().collect::<Vec<_>>().join(" ").to_ascii_lowercase();
        let value = attribute_text(attribute).map(normalize);
        NormalizedAttribute {
            oid: attribute.attr_type().as_bytes().to_vec(),
            value: value.ok_or_else(|| attribute.attr_value().to_der_vec().unwrap_or_default()),
        }
    }
}

/// Formats a name as `openssl x509 -nameopt RFC2253` does, such as `CN=pump,O=Example\, Inc.,C=DE`.
pub fn distinguished_name(name: &X509Name<'_>) -> String {
    let mut parts = Vec::new();
    for part in name.iter() {
        let mut attributes: Vec<_> = part.iter().map(format_attribute).collect();
        attributes.reverse();
        parts.push(attributes.join("+"));
    }
    parts.reverse();
    parts.join(",")
}

fn format_attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    if let Some(name) = short_name(attribute)
        && let Some(text) = attribute_text(attribute)
    {
        return format!("{name}={}", escape_value(&text));
    }
    let der = attribute.attr_value().to_der_vec().unwrap_or_default();
    let oid = attribute.attr_type().to_id_string();
    format!("{}=#{}", short_name(attribute).unwrap_or(&oid), hex::encode_upper(der))
}

/// Returns the name under which OpenSSL prints the attribute's type, such as `CN`.
pub fn short_name(attribute: &AttributeTypeAndValue<'_>) -> Option<&'static str> {
    let oid = attribute.attr_type().to_id_string();
    SHORT_NAMES.iter().find(|(known, _)| *known == oid).map(|(_, name)| *name)
}

/// Decodes an attribute of any string type. Returns `None` if it is not text.
pub fn attribute_text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let bytes = attribute.as_slice();
    match attribute.attr_value().tag() {
        Tag::TeletexString => Some(bytes.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let units: Vec<_> = bytes.as_chunks().0.iter().copied().map(u16::from_be_bytes).collect();
            String::from_utf16(&units).ok()
        }
        Tag::UniversalString => {
            bytes.as_chunks().0.iter().map(|unit| char::from_u32(u32::from_be_bytes(*unit))).collect()
        }
        Tag::VisibleString => str::from_utf8(bytes).ok().map(str::to_owned),
        _ => attribute.as_str().ok().map(str::to_owned),
    }
}

fn escape_value(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for (index, byte) in text.bytes().enumerate() {
        let is_at_edge = index == 0 || index + 1 == text.len();
        let is_special = b",+\"\\<>;".contains(&byte) || (byte == b' ' && is_at_edge) || (byte == b'#' && index == 0);
        if is_special {
            escaped.extend(['\\', char::from(byte)]);
        } else if byte.is_ascii_control() || !byte.is_ascii() {
            escaped.push_str(&format!("\\{byte:02X}"));
        } else {
            escaped.push(char::from(byte));
        }
    }
    escaped
}

/// Converts the bytes of an `iPAddress` alternative name.
pub fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}
