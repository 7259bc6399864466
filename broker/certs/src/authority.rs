//! The authority that issues the certificates.

use std::path::Path;
use std::time::Duration;
use std::time::SystemTime;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SerialNumber,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use super::error::Error;
use super::file::{Certificate, Subject, Use};

/// How long the authority itself is valid: 10 years, because everybody who trusts it has to get its successor.
const AUTHORITY_LASTS: Duration = Duration::from_secs(3_652 * 24 * 3_600);
/// New certificates are valid from this long ago on, for machines whose clocks are behind.
const BACKDATED: Duration = Duration::from_secs(3_600);

/// A certificate and its key, in PEM.
pub struct Pair {
    pub cert: String,
    pub key: String,
}

pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    ends: SystemTime,
}

impl Authority {
    /// The certificate and the key of a new one.
    pub fn create() -> Result<Pair, Error> {
        let key = KeyPair::generate()?;
        let mut params = named("Rollcall authority", Vec::new(), SystemTime::now() + AUTHORITY_LASTS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(Pair { cert: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
    }

    pub fn new(known: &Certificate, key: KeyPair) -> Result<Self, Error> {
        let unusable = |error: rcgen::Error| Error::Unusable { path: known.path.clone(), why: error.to_string() };
        Ok(Authority { issuer: Issuer::from_ca_cert_der(&known.der, key).map_err(unusable)?, ends: known.ends })
    }

    /// When a new certificate expires: no later than the authority itself.
    pub fn end(&self, lasts: Duration) -> SystemTime {
        (SystemTime::now() + lasts).min(self.ends)
    }

    /// With a new key.
    pub fn issue(&self, subject: &Subject, lasts: Duration) -> Result<Pair, Error> {
        let key = KeyPair::generate()?;
        Ok(Pair { cert: self.certify(subject, &key, lasts)?, key: key.serialize_pem() })
    }

    /// A certificate for a key, in PEM.
    pub fn certify(&self, subject: &Subject, key: &KeyPair, lasts: Duration) -> Result<String, Error> {
        Ok(params_for(subject, self.end(lasts))?.signed_by(key, &self.issuer)?.pem())
    }
}

fn params_for(subject: &Subject, ends: SystemTime) -> Result<CertificateParams, Error> {
    let mut params = named(&subject.name, subject.hosts.clone(), ends)?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    let uses = subject.uses.iter().map(|one| match one {
        Use::Server => ExtendedKeyUsagePurpose::ServerAuth,
        Use::Client => ExtendedKeyUsagePurpose::ClientAuth,
    });
    params.extended_key_usages = uses.collect();
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

fn named(name: &str, hosts: Vec<String>, ends: SystemTime) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = (SystemTime::now() - BACKDATED).into();
    params.not_after = ends.into();
    // Every certificate gets its own number, even if the key stays the same. The first bit makes it positive, the second
    // gives it its full length.
    let mut serial: [u8; 16] = rand::random();
    serial[0] = serial[0] & 0x7F | 0x40;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    Ok(params)
}

/// Reads a key in PEM; errors call it `path`.
pub fn key_of(path: &Path, text: &str) -> Result<KeyPair, Error> {
    let unusable = |why: String| Error::Unusable { path: path.into(), why };
    let key = match PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| unusable(error.to_string()))? {
        PrivateKeyDer::Pkcs1(key) => PrivatePkcs8KeyDer::from(pkcs8(key.secret_pkcs1_der())).into(),
        other => other,
    };
    KeyPair::try_from(&key).map_err(|error| unusable(error.to_string()))
}

/// An RSA key of its own form ("BEGIN RSA PRIVATE KEY"), in the form that `ring` reads (RFC 5208).
fn pkcs8(pkcs1: &[u8]) -> Vec<u8> {
    /// Version 0, then `rsaEncryption` without parameters.
    const HEAD: [u8; 18] = [2, 1, 0, 0x30, 13, 6, 9, 0x2A, 0x86, 0x48, 0x86, 0xF7, 0x0D, 1, 1, 1, 5, 0];
    const SEQUENCE: u8 = 0x30;
    const OCTET_STRING: u8 = 4;
    // A length in two bytes: RSA keys have between 256 and 65,535.
    let long = |tag: u8, contents: &[u8]| {
        let length = u16::try_from(contents.len()).unwrap_or(u16::MAX).to_be_bytes();
        [&[tag, 0x82], &length[..], contents].concat()
    };
    long(SEQUENCE, &[&HEAD[..], &long(OCTET_STRING, pkcs1)].concat())
}
