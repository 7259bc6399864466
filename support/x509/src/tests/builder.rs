//! Writes certificates and revocation lists byte by byte, so that tests can have forms that no library produces.

use openssl::ec::{EcGroup, EcKey};
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use openssl::rsa::{Padding, Rsa};
use openssl::sign::{RsaPssSaltlen, Signer};

/// Encodes a DER element.
pub fn tlv(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = (content.len() as u16).to_be_bytes();
    let header = match content.len() {
        ..0x80 => vec![tag, length[1]],
        0x80..0x100 => vec![tag, 0x81, length[1]],
        _ => vec![tag, 0x82, length[0], length[1]],
    };
    [header, content].concat()
}

pub fn sequence(parts: &[&[u8]]) -> Vec<u8> {
    tlv(0x30, parts)
}

/// Encodes the extension 2.5.29.`arc`.
pub fn extension(arc: u8, value: &[u8]) -> Vec<u8> {
    sequence(&[&[6, 3, 0x55, 0x1D, arc], &tlv(4, &[value])])
}

pub fn name(common_name: &str) -> Vec<u8> {
    sequence(&[&tlv(0x31, &[&sequence(&[&[6, 3, 0x55, 4, 3], &tlv(0x0C, &[common_name.as_bytes()])])])])
}

fn date(text: &str) -> Vec<u8> {
    tlv(0x17, &[text.as_bytes()])
}

/// A certificate with its private key.
pub struct TestCertificate {
    pub der: Vec<u8>,
    pub serial: Vec<u8>,
    name: Vec<u8>,
    pub key: PKey<Private>,
}

/// What differs between the tests' certificates.
#[derive(Default)]
pub struct Template<'a> {
    pub is_authority: bool,
    pub has_rsa_key: bool,
    pub omits_key_ids: bool,
    pub serial: Option<&'a [u8]>,
    pub extensions: &'a [u8],
}

impl Template<'_> {
    /// Creates a certificate. Without an issuer, it is self-signed.
    pub fn issue(&self, common_name: &str, issuer: Option<&TestCertificate>) -> TestCertificate {
        let key = if self.has_rsa_key {
            PKey::from_rsa(Rsa::generate(2_048).unwrap())
        } else {
            PKey::from_ec_key(EcKey::generate(&EcGroup::from_curve_name(Nid::X9_62_PRIME256V1).unwrap()).unwrap())
        };
        let mut own =
            TestCertificate { der: Vec::new(), serial: Vec::new(), name: name(common_name), key: key.unwrap() };
        own.serial = self.serial.map_or_else(|| [&[1], &own.key_id()[..8]].concat(), <[u8]>::to_vec);
        let issuer = issuer.unwrap_or(&own);
        let mut extensions = self.extensions.to_vec();
        extensions.extend(extension(19, &sequence(&[if self.is_authority { &[1, 1, 0xFF] } else { &[] }])));
        if !self.omits_key_ids {
            extensions.extend(extension(14, &tlv(4, &[&own.key_id()])));
            extensions.extend(extension(35, &sequence(&[&tlv(0x80, &[&issuer.key_id()])])));
        }
        own.der = issuer.sign(&[
            &[0xA0, 3, 2, 1, 2],
            &tlv(2, &[&own.serial]),
            &issuer.algorithm(),
            &issuer.name,
            &sequence(&[&date("200101000000Z"), &date("491231000000Z")]),
            &own.name,
            &own.key.public_key_to_der().unwrap(),
            &tlv(0xA3, &[&sequence(&[&extensions])]),
        ]);
        own
    }
}

impl TestCertificate {
    /// Returns a PEM list that expired long ago. Each entry is a serial number with its extensions.
    pub fn list(&self, number: u8, extensions: &[u8], entries: &[(&[u8], &[u8])]) -> String {
        let encode = |(serial, extensions): &(&[u8], &[u8])| {
            let extensions = if extensions.is_empty() { Vec::new() } else { sequence(&[extensions]) };
            sequence(&[&tlv(2, &[serial]), &date("200101000000Z"), &extensions])
        };
        let entries: Vec<u8> = entries.iter().flat_map(encode).collect();
        let der = self.sign(&[
            &[2, 1, 1],
            &self.algorithm(),
            &self.name,
            &date("200102000000Z"),
            &date("200103000000Z"),
            &if entries.is_empty() { Vec::new() } else { sequence(&[&entries]) },
            &tlv(0xA0, &[&sequence(&[&extension(20, &[2, 1, number]), extensions])]),
        ]);
        format!("-----BEGIN X509 CRL-----\n{}\n-----END X509 CRL-----\n", openssl::base64::encode_block(&der))
    }

    pub fn key_id(&self) -> [u8; 20] {
        openssl::sha::sha1(&self.key.public_key_to_der().unwrap())
    }

    /// Returns ECDSA with SHA-256, or RSA-PSS without a NULL after the hash, as OpenSSL 1.1.1 writes it.
    fn algorithm(&self) -> Vec<u8> {
        if self.key.rsa().is_err() {
            return sequence(&[&[6, 8, 0x2A, 0x86, 0x48, 0xCE, 0x3D, 4, 3, 2]]);
        }
        let pkcs1 = |arc| [6, 9, 0x2A, 0x86, 0x48, 0x86, 0xF7, 0x0D, 1, 1, arc];
        let sha256 = sequence(&[&[6, 9, 0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2, 1]]);
        let mask = sequence(&[&pkcs1(8), &sha256]);
        sequence(&[&pkcs1(10), &sequence(&[&tlv(0xA0, &[&sha256]), &tlv(0xA1, &[&mask]), &[0xA2, 3, 2, 1, 32]])])
    }

    fn sign(&self, fields: &[&[u8]]) -> Vec<u8> {
        let body = sequence(fields);
        let mut signer = Signer::new(MessageDigest::sha256(), &self.key).unwrap();
        if self.key.rsa().is_ok() {
            signer.set_rsa_padding(Padding::PKCS1_PSS).unwrap();
            signer.set_rsa_pss_saltlen(RsaPssSaltlen::DIGEST_LENGTH).unwrap();
        }
        sequence(&[&body, &self.algorithm(), &tlv(3, &[&[0], &signer.sign_oneshot_to_vec(&body).unwrap()])])
    }
}
