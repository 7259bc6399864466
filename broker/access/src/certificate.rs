//! X.509 client certificates: their entries in the registry, and the certificate that a client presents.
//!
//! - `trust`: the certificate authorities (CAs) that are trusted
//! - `kept_lists`: the revocation lists of authorities that were removed
//! - `verification`: decides whether a client's certificate is accepted
//! - `ocsp`: checks for revocation with the CA's OCSP responder

pub mod kept_lists;
pub mod ocsp;
#[cfg(test)]
mod tests;
pub mod trust;
pub mod verification;

use rollcall_outbound::web;
pub use rollcall_x509::is_signed_by;
use rollcall_x509::{IssuedSerial, attribute_text, distinguished_name, ip_address, short_name};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use x509_parser::error::X509Error;
use x509_parser::prelude::{FromDer as _, GeneralName, ParsedExtension, X509Certificate, X509Name};

use super::policy::ClientAttributes;

/// How many of the certificates that a client sends after its own are searched for issuers. This bounds the signature
/// checks of one handshake.
const MAX_INTERMEDIATES: usize = 16;

/// The name of the attribute that holds a certificate's full subject.
pub const SUBJECT_ATTRIBUTE: &str = "Certificate.Subject.DN";
/// The two names of the attribute that holds a certificate's common name.
const COMMON_NAME_ATTRIBUTES: [&str; 2] = ["Certificate.Subject.CN", "Certificate.Subject.CommonName"];
/// The OID of the access method that denotes an OCSP responder [RFC 5280 §4.2.2.1].
const OCSP_ACCESS_METHOD_OID: &str = "1.3.6.1.5.5.7.48.1";

/// The status of a registered certificate. Only active certificates are accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", schema(as = Status))]
pub enum CertificateStatus {
    Active,
    Inactive,
    /// Revoked permanently.
    Revoked,
    /// A device has presented the certificate for the first time, and an operator must activate it.
    PendingActivation,
}

impl CertificateStatus {
    pub fn as_str(self) -> &'static str {
        match self {
            CertificateStatus::Active => "active",
            CertificateStatus::Inactive => "inactive",
            CertificateStatus::Revoked => "revoked",
            CertificateStatus::PendingActivation => "pending_activation",
        }
    }
}

/// A certificate authority that issues device certificates. It is stored in the registry under its serial number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = Authority))]
pub struct CaCertificateEntry {
    /// The authority's certificate, as PEM.
    pub certificate: String,
    pub common_name: String,
    /// When the certificate expires, in milliseconds since 1970.
    pub expires_at: u64,
    pub status: CertificateStatus,
    /// Whether a device certificate becomes active as soon as it is first presented.
    pub automatic_activation: bool,
    /// The authority's certificate revocation list, as PEM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crl: Option<String>,
}

/// How a device certificate was added to the registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "openapi", schema(as = Source))]
pub enum RegistrationSource {
    Api,
    /// Just-in-time provisioning: it was registered when a device first presented it.
    Jitp,
}

/// A device certificate. It is stored in the registry under its serial number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = Device))]
pub struct DeviceCertificateEntry {
    /// SHA-256 of the certificate, in hexadecimal.
    pub fingerprint: String,
    pub ca_sn: String,
    pub common_name: String,
    /// When the certificate expires, in milliseconds since 1970.
    pub expires_at: u64,
    /// The only client id that may use the certificate. By default any may.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
    pub status: CertificateStatus,
    pub source: RegistrationSource,
}

/// The parsed certificate that a client presented in its TLS handshake, or the common name of one that a trusted proxy
/// has verified.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerCertificate {
    /// The serial number, in lowercase hexadecimal.
    pub sn: String,
    /// The serial number of the issuing CA's certificate.
    pub ca_sn: String,
    /// The serial numbers of the whole chain, beginning with this certificate's.
    pub chain: Vec<String>,
    pub common_name: String,
    /// The SHA-256 hash of the certificate, in lowercase hexadecimal.
    pub fingerprint: String,
    pub expires_at_ms: u64,
    /// The subject's fields, for `${Certificate.Subject.…}` in policies.
    pub attributes: ClientAttributes,
    /// The subject alternative names, each with its type: `dns`, `uri`, `ip` or `email`.
    pub alternative_names: Vec<(&'static str, String)>,
    /// The OCSP responder that the certificate names.
    pub responder: Option<Box<OcspResponder>>,
    /// Whether it was verified against the CAs in the registry, rather than against the listener's `client_ca`.
    pub is_registered: bool,
    /// Whether it was accepted without a known issuer, because a client in the registry lists its thumbprint.
    pub is_trusted_by_thumbprint: bool,
    /// The verified path of a registered certificate. The connection ends when one of these is revoked.
    path: Vec<IssuedSerial>,
    /// The further values of the `attributes` that the subject repeats, each with the attribute's name.
    other_values: Vec<(String, String)>,
}

/// The OCSP responder of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OcspResponder {
    pub url: String,
    /// The certificate to ask about, as DER.
    pub certificate: Vec<u8>,
    /// The issuer's certificate as DER, if the client sent it.
    pub issuer: Option<Vec<u8>>,
}

/// A certificate cannot be parsed.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error("not a PEM certificate")]
    Pem,
    #[error("not a valid X.509 certificate: {0}")]
    Unreadable(x509_parser::nom::Err<X509Error>),
}

/// Decodes the first certificate in a PEM text.
///
/// # Errors
/// Returns [`CertificateError::Pem`] if there is none.
pub fn from_pem(text: &str) -> Result<CertificateDer<'static>, CertificateError> {
    CertificateDer::from_pem_slice(text.as_bytes()).map_err(|_| CertificateError::Pem)
}

/// Parses a DER-encoded certificate.
///
/// # Errors
/// Returns [`CertificateError::Unreadable`] if it is malformed.
pub fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    let parsed = X509Certificate::from_der(der);
    parsed.map(|(_, parsed)| parsed).map_err(CertificateError::Unreadable)
}

/// Returns the serial number in lowercase hexadecimal, without the leading zero byte that keeps it positive in DER.
pub fn serial_number_hex(certificate: &X509Certificate<'_>) -> String {
    let raw = certificate.raw_serial();
    let bytes = raw.strip_prefix(&[0]).filter(|rest| !rest.is_empty()).unwrap_or(raw);
    hex::encode(bytes)
}

/// Returns the SHA-256 hash of `der` in lowercase hexadecimal.
pub fn fingerprint(der: &[u8]) -> String {
    hex::encode(Sha256::digest(der))
}

/// Returns the first common name (CN) in `name`, or an empty string.
pub fn common_name(name: &X509Name<'_>) -> String {
    name.iter_common_name().next().and_then(attribute_text).unwrap_or_default()
}

/// Returns the end of the certificate's validity, in milliseconds since the Unix epoch.
pub fn expires_at_ms(certificate: &X509Certificate<'_>) -> u64 {
    u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0).saturating_mul(1000)
}

impl PeerCertificate {
    /// Parses the chain that a client sent: its own certificate as DER, and those of its issuers.
    ///
    /// # Errors
    /// Fails if any of the certificates is malformed.
    pub fn from_chain(device: &[u8], issuers: &[CertificateDer<'_>]) -> Result<Self, CertificateError> {
        let parsed = parse(device)?;
        let mut chain = vec![serial_number_hex(&parsed)];
        for issuer in issuers {
            chain.push(serial_number_hex(&parse(issuer)?));
        }
        let (attributes, other_values) = subject_attributes(parsed.subject());
        Ok(PeerCertificate {
            sn: chain[0].clone(),
            ca_sn: chain.get(1).cloned().unwrap_or_default(),
            chain,
            common_name: common_name(parsed.subject()),
            fingerprint: fingerprint(device),
            expires_at_ms: expires_at_ms(&parsed),
            attributes,
            other_values,
            alternative_names: alternative_names(&parsed),
            responder: find_ocsp_responder(device, &parsed, issuers),
            ..PeerCertificate::default()
        })
    }

    /// Stands for a certificate that a trusted proxy has verified, and of which it has passed on only the common name.
    pub fn verified_by_proxy(common_name: String) -> Self {
        let attributes = COMMON_NAME_ATTRIBUTES.map(|name| (name.to_owned(), common_name.clone())).into();
        PeerCertificate { common_name, attributes, expires_at_ms: u64::MAX, ..PeerCertificate::default() }
    }

    /// Returns whether it was created by [`Self::verified_by_proxy`], and so has no serial number and no dates.
    pub fn is_from_proxy(&self) -> bool {
        self.fingerprint.is_empty()
    }

    /// Returns the full subject, such as `CN=pump,O=Example`.
    pub fn subject(&self) -> &str {
        self.attributes.get(SUBJECT_ATTRIBUTE).map_or("", String::as_str)
    }

    /// Returns whether the subject has several different values for an attribute, such as two organizational units.
    pub fn is_ambiguous(&self, attribute: &str) -> bool {
        let [short, long] = COMMON_NAME_ATTRIBUTES;
        let attribute = if attribute == long { short } else { attribute };
        self.other_values.iter().any(|(name, _)| name == attribute)
    }

    /// Iterates over all common names in the subject.
    pub fn common_names(&self) -> impl Iterator<Item = &str> {
        let others = self.other_values.iter().filter(|(name, _)| name == COMMON_NAME_ATTRIBUTES[0]);
        [&self.common_name].into_iter().chain(others.map(|(_, value)| value)).map(String::as_str)
    }

    /// Records the serial number of the issuing CA and adds it to the chain, because clients need not send the CA's
    /// certificate.
    pub fn set_issuer(&mut self, sn: &str) {
        if !self.chain.iter().any(|known| known == sn) {
            self.chain.push(sn.to_owned());
        }
        sn.clone_into(&mut self.ca_sn);
    }
}

fn find_ocsp_responder(
    der: &[u8],
    certificate: &X509Certificate<'_>,
    issuers: &[CertificateDer<'_>],
) -> Option<Box<OcspResponder>> {
    let access = certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityInfoAccess(access) => Some(access),
        _ => None,
    })?;
    let url = access.accessdescs.iter().find_map(|description| match &description.access_location {
        GeneralName::URI(url)
            if description.access_method.to_id_string() == OCSP_ACCESS_METHOD_OID && web::is_url(url) =>
        {
            Some((*url).to_owned())
        }
        _ => None,
    })?;
    // The client chooses what it sends, so a matching name alone would let it choose the key that signs the response.
    let is_issuer = |issuer: &&CertificateDer<'_>| parse(issuer).is_ok_and(|issuer| is_signed_by(der, &issuer));
    let issuer = issuers.iter().take(MAX_INTERMEDIATES).find(is_issuer).map(|der| der.to_vec());
    Some(Box::new(OcspResponder { url, certificate: der.to_vec(), issuer }))
}

fn alternative_names(certificate: &X509Certificate<'_>) -> Vec<(&'static str, String)> {
    let Ok(Some(names)) = certificate.subject_alternative_name() else { return Vec::new() };
    let named = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some(("dns", (*name).to_owned())),
        GeneralName::URI(name) => Some(("uri", (*name).to_owned())),
        GeneralName::RFC822Name(name) => Some(("email", (*name).to_owned())),
        GeneralName::IPAddress(bytes) => Some(("ip", ip_address(bytes)?.to_string())),
        _ => None,
    };
    names.value.general_names.iter().filter_map(named).collect()
}

/// Returns the subject's fields as policy attributes, under the short names that OpenSSL prints. A repeated field gives
/// its first value. The second result has the values that differ from that.
fn subject_attributes(name: &X509Name<'_>) -> (ClientAttributes, Vec<(String, String)>) {
    const FIELDS: [&str; 8] = ["CN", "O", "OU", "C", "L", "ST", "serialNumber", "emailAddress"];
    let mut found = ClientAttributes::from([(SUBJECT_ATTRIBUTE.to_owned(), distinguished_name(name))]);
    let mut other_values = Vec::new();
    for attribute in name.iter_attributes() {
        if let Some(short) = short_name(attribute).filter(|short| FIELDS.contains(short))
            && let Some(value) = attribute_text(attribute)
        {
            let variable = format!("Certificate.Subject.{short}");
            if *found.entry(variable.clone()).or_insert_with(|| value.clone()) != value {
                other_values.push((variable, value));
            }
        }
    }
    let [short, long] = COMMON_NAME_ATTRIBUTES;
    if let Some(name) = found.get(short).cloned() {
        found.insert(long.into(), name);
    }
    (found, other_values)
}
