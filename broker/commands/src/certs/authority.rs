//! A private certificate authority (CA) that signs certificates in memory. `directory` stores them in files.

use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SerialNumber,
};
use rollcall_x509::pem::PemFile;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use super::error::CertsError;
use super::file::{CertificateFile, CertificateSubject, KeyPurpose};

/// Validity of the CA certificate: 10 years, because replacing it means updating everyone who trusts it.
const CA_VALIDITY: Duration = Duration::from_secs(3_652 * 24 * 3_600);
/// New certificates are backdated by this much, so that machines whose clocks are behind accept them.
const CLOCK_SKEW_ALLOWANCE: Duration = Duration::from_secs(3_600);

/// A certificate and its private key, both PEM-encoded.
pub struct PemPair {
    pub cert: String,
    pub key: String,
}

/// A CA certificate with its private key, ready to sign certificates.
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    /// When the CA certificate became valid.
    not_before: SystemTime,
    /// When the CA certificate expires.
    not_after: SystemTime,
}

impl CertificateAuthority {
    /// Generates the self-signed certificate and the private key of a new CA.
    pub fn generate() -> Result<PemPair, CertsError> {
        let key = KeyPair::generate()?;
        let mut params = base_params("Rollcall authority", Vec::new(), SystemTime::now() + CA_VALIDITY)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(PemPair { cert: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
    }

    /// Loads an existing CA from its private key, and the certificate in `bundle` that belongs to that key. `path` is only
    /// used in error messages.
    pub fn new(path: &Path, bundle: &PemFile, key: KeyPair) -> Result<Self, CertsError> {
        for der in bundle.certificates()? {
            let certificate = CertificateFile::from_der(path, &der)?;
            if certificate.public_key == key.public_key_raw() {
                return Self::with_certificate(&certificate, key);
            }
        }
        Err(CertsError::ForeignAuthorityKey { path: path.into() })
    }

    fn with_certificate(certificate: &CertificateFile, key: KeyPair) -> Result<Self, CertsError> {
        let unusable =
            |error: rcgen::Error| CertsError::Unusable { path: certificate.path.clone(), reason: error.to_string() };
        Ok(CertificateAuthority {
            issuer: Issuer::from_ca_cert_der(&certificate.der, key).map_err(unusable)?,
            not_before: certificate.not_before,
            not_after: certificate.not_after,
        })
    }

    /// Returns when a certificate issued now for `validity` would expire: never later than the CA itself.
    pub fn capped_expiry(&self, validity: Duration) -> SystemTime {
        (SystemTime::now() + validity).min(self.not_after)
    }

    pub(super) fn has_expired(&self) -> bool {
        self.not_after < SystemTime::now()
    }

    /// Returns whether `certificate` has this authority's key.
    pub(super) fn is_same_as(&self, certificate: &CertificateFile) -> bool {
        certificate.public_key == self.issuer.key().public_key_raw()
    }

    /// Returns whether `other` is another authority that was not created earlier.
    pub(super) fn is_superseded_by(&self, other: &CertificateFile) -> bool {
        !self.is_same_as(other) && other.not_before >= self.not_before
    }

    /// Generates a new key and a certificate for it.
    pub fn issue_with_new_key(&self, subject: &CertificateSubject, validity: Duration) -> Result<PemPair, CertsError> {
        let key = KeyPair::generate()?;
        Ok(PemPair { cert: self.sign(subject, &key, validity)?, key: key.serialize_pem() })
    }

    /// Signs a certificate for an existing key, and returns it as PEM.
    pub fn sign(&self, subject: &CertificateSubject, key: &KeyPair, validity: Duration) -> Result<String, CertsError> {
        Ok(leaf_params(subject, self.capped_expiry(validity))?.signed_by(key, &self.issuer)?.pem())
    }
}

fn leaf_params(subject: &CertificateSubject, not_after: SystemTime) -> Result<CertificateParams, CertsError> {
    let mut params = base_params(&subject.name, subject.hosts.clone(), not_after)?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    let extended_usages = subject.purposes.iter().map(|usage| match usage {
        KeyPurpose::Server => ExtendedKeyUsagePurpose::ServerAuth,
        KeyPurpose::Client => ExtendedKeyUsagePurpose::ClientAuth,
    });
    params.extended_key_usages = extended_usages.collect();
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

/// Returns the parameters that CA and leaf certificates share: names, validity and a random serial number.
fn base_params(name: &str, hosts: Vec<String>, not_after: SystemTime) -> Result<CertificateParams, CertsError> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = (SystemTime::now() - CLOCK_SKEW_ALLOWANCE).into();
    params.not_after = not_after.into();
    // Every certificate gets its own serial number, even if the key stays the same. Clearing the top bit keeps the
    // number positive, and setting the next one keeps it at full length.
    let mut serial: [u8; 16] = rand::random();
    serial[0] = serial[0] & 0x7F | 0x40;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    Ok(params)
}

/// Parses a PEM-encoded private key. `path` is only used in error messages.
pub fn parse_private_key(path: &Path, text: &str) -> Result<KeyPair, CertsError> {
    let unusable = |reason: String| CertsError::Unusable { path: path.into(), reason };
    let key = match PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| unusable(error.to_string()))? {
        PrivateKeyDer::Pkcs1(key) => PrivatePkcs8KeyDer::from(wrap_pkcs1_in_pkcs8(key.secret_pkcs1_der())).into(),
        other => other,
    };
    KeyPair::try_from(&key).map_err(|error| unusable(error.to_string()))
}

/// Converts a PKCS #1 RSA key ("BEGIN RSA PRIVATE KEY") to PKCS #8 (RFC 5208), which is what `ring` reads.
fn wrap_pkcs1_in_pkcs8(pkcs1: &[u8]) -> Vec<u8> {
    /// Version 0, then `rsaEncryption` without parameters.
    const PKCS8_RSA_HEADER: [u8; 18] = [2, 1, 0, 0x30, 13, 6, 9, 0x2A, 0x86, 0x48, 0x86, 0xF7, 0x0D, 1, 1, 1, 5, 0];
    const SEQUENCE: u8 = 0x30;
    const OCTET_STRING: u8 = 4;
    // A two-byte DER length is enough: RSA keys have between 256 and 65,535 bytes.
    let der_element = |tag: u8, contents: &[u8]| {
        let length = u16::try_from(contents.len()).unwrap_or(u16::MAX).to_be_bytes();
        [&[tag, 0x82], &length[..], contents].concat()
    };
    der_element(SEQUENCE, &[&PKCS8_RSA_HEADER[..], &der_element(OCTET_STRING, pkcs1)].concat())
}
