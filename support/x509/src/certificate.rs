//! A certificate as OpenSSL holds it, with the fields that the policy and the error messages need.

use std::sync::LazyLock;
use std::time::Duration;

use openssl::hash::{MessageDigest, hash};
use openssl::x509::X509;
use openssl_sys::{X509_V_ERR_AKID_ISSUER_SERIAL_MISMATCH, X509_V_ERR_AKID_SKID_MISMATCH, X509_V_OK};
use rustls::pki_types::UnixTime;
use x509_parser::extensions::{KeyUsage, X509Extension};
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Version};
use x509_parser::time::ASN1Time;

use crate::error::ChainError;
use crate::names::{NormalizedName, distinguished_name};
use crate::revocation::IssuedSerial;

/// A larger certificate is refused before OpenSSL parses it. One with a thousand host names fits.
pub(crate) const MAX_CERTIFICATE_BYTES: usize = 48 << 10;
/// The length to which a subject is cut in error messages. Anyone can send a very long one.
const MAX_DISPLAYED_NAME_BYTES: usize = 200;
/// The extensions for IP address blocks and AS numbers [RFC 3779].
const RESOURCE_EXTENSIONS: [&str; 2] = ["1.3.6.1.5.5.7.1.7", "1.3.6.1.5.5.7.1.8"];

/// Whether OpenSSL's configuration file leaves it any algorithms. Without them, every certificate would seem weak or forged.
static HAS_ALGORITHMS: LazyLock<bool> = LazyLock::new(|| hash(MessageDigest::sha256(), b"").is_ok());

#[derive(Debug)]
pub(crate) struct Certificate {
    pub x509: X509,
    pub der: Vec<u8>,
    /// The subject, for error messages.
    pub name: String,
    pub subject: NormalizedName,
    /// Its issuer's name and its serial number.
    pub issued: IssuedSerial,
    pub key_id: KeyId,
    pub key_usage: Option<KeyUsage>,
    pub not_before: UnixTime,
    pub not_after: UnixTime,
    pub is_version_3: bool,
    pub has_critical_resources: bool,
    pub has_repeated_extension: bool,
}

/// The SHA-256 hash of a public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyId([u8; 32]);

impl Certificate {
    pub fn parse(der: &[u8]) -> Result<Self, ChainError> {
        if !*HAS_ALGORITHMS {
            return Err(ChainError::OpensslMisconfigured);
        }
        let x509 = parse_with_openssl(der)?;
        let Ok((&[], parsed)) = X509Certificate::from_der(der) else { return Err(ChainError::Malformed) };
        let mut name = distinguished_name(parsed.subject());
        name.truncate(name.floor_char_boundary(MAX_DISPLAYED_NAME_BYTES));
        let is_resource =
            |extension: &&X509Extension<'_>| RESOURCE_EXTENSIONS.contains(&&*extension.oid.to_id_string());
        Ok(Certificate {
            x509,
            der: der.to_vec(),
            name,
            subject: NormalizedName::new(parsed.subject()),
            issued: IssuedSerial::new(&parsed),
            key_id: KeyId(openssl::sha::sha256(parsed.public_key().raw)),
            key_usage: parsed.key_usage().ok().flatten().map(|usage| *usage.value),
            not_before: to_unix_time(parsed.validity().not_before),
            not_after: to_unix_time(parsed.validity().not_after),
            is_version_3: parsed.version() == X509Version::V3,
            has_critical_resources: parsed.extensions().iter().filter(is_resource).any(|found| found.critical),
            has_repeated_extension: parsed.extensions_map().is_err(),
        })
    }

    pub fn is_self_issued(&self) -> bool {
        self.subject == self.issued.issuer
    }

    /// Returns whether this certificate's key has signed `other`.
    pub fn has_signed(&self, other: &Certificate) -> bool {
        self.x509.public_key().and_then(|key| other.x509.verify(&key)).unwrap_or(false)
    }

    /// Returns whether the authority key identifier of `other` rules this certificate out as its issuer.
    pub fn is_ruled_out_by(&self, other: &Certificate) -> bool {
        let result = self.x509.issued(&other.x509).as_raw();
        matches!(result, X509_V_ERR_AKID_SKID_MISMATCH | X509_V_ERR_AKID_ISSUER_SERIAL_MISMATCH)
    }

    /// Returns whether OpenSSL ends a chain here. It decides that by names and key identifiers, and not by the signature.
    pub fn looks_self_signed(&self) -> bool {
        self.x509.issued(&self.x509).as_raw() == X509_V_OK
    }
}

impl PartialEq for Certificate {
    fn eq(&self, other: &Self) -> bool {
        self.der == other.der
    }
}

/// Every certificate reaches OpenSSL through this function.
pub(crate) fn parse_with_openssl(der: &[u8]) -> Result<X509, ChainError> {
    if der.len() > MAX_CERTIFICATE_BYTES {
        return Err(ChainError::TooLarge);
    }
    X509::from_der(der).map_err(|_| ChainError::Malformed)
}

fn to_unix_time(time: ASN1Time) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(time.timestamp().try_into().unwrap_or(0)))
}
