//! Keys and signatures that the `openssl` command makes, independently of the code under test.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use super::der;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    Ec(&'static str),
    Rsa(u16),
    Ed25519,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hash {
    Sha1,
    Sha256,
    Sha384,
    Sha512,
}

pub fn run_openssl(dir: &Path, line: &str) -> Output {
    Command::new("openssl").args(line.split(' ')).current_dir(dir).output().expect("openssl must be installed")
}

fn output_of(dir: &Path, line: &str) -> Vec<u8> {
    let output = run_openssl(dir, line);
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

pub fn to_pem(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

/// A private key in the file `name` of `dir`.
#[derive(Clone, Debug)]
pub struct SigningKey {
    dir: PathBuf,
    name: String,
    kind: KeyType,
}

impl SigningKey {
    /// Returns the key of a type for one position in a chain, and creates it on first use.
    pub fn get(dir: &Path, kind: KeyType, position: usize) -> Self {
        let (label, options) = match kind {
            KeyType::Ec(curve) => (curve.to_owned(), format!("EC -pkeyopt ec_paramgen_curve:{curve}")),
            KeyType::Rsa(bits) => (bits.to_string(), format!("RSA -pkeyopt rsa_keygen_bits:{bits}")),
            KeyType::Ed25519 => ("ed25519".to_owned(), "ED25519".to_owned()),
        };
        let name = format!("{label}-{position}.key");
        if !dir.join(&name).exists() {
            output_of(dir, &format!("genpkey -algorithm {options} -out {name}"));
            output_of(dir, &format!("pkey -in {name} -pubout -outform DER -out {name}.public"));
        }
        SigningKey { dir: dir.into(), name, kind }
    }

    pub fn public_key_info(&self) -> Vec<u8> {
        fs::read(self.dir.join(format!("{}.public", self.name))).expect("failed to read the public key")
    }

    pub fn algorithm(&self, hash: Hash) -> Vec<u8> {
        let ecdsa = ["1", "3.2", "3.3", "3.4"][hash as usize];
        let rsa = [5, 11, 12, 13][hash as usize];
        match self.kind {
            KeyType::Ec(_) => der::sequence(&[der::oid(&format!("1.2.840.10045.4.{ecdsa}"))]),
            KeyType::Rsa(_) => der::sequence(&[der::oid(&format!("1.2.840.113549.1.1.{rsa}")), der::null()]),
            KeyType::Ed25519 => der::sequence(&[der::oid("1.3.101.112")]),
        }
    }

    /// Turns the body of a certificate or a revocation list into the signed whole.
    pub fn sign(&self, body: Vec<u8>, hash: Hash, is_damaged: bool) -> Vec<u8> {
        let digest = if self.kind == KeyType::Ed25519 { String::new() } else { format!(" -digest {hash:?}") };
        fs::write(self.dir.join("body"), [&body[..], if is_damaged { b"x" } else { b"" }].concat())
            .expect("failed to write the body");
        let signature = output_of(&self.dir, &format!("pkeyutl -sign -rawin -in body -inkey {}{digest}", self.name));
        der::sequence(&[body, self.algorithm(hash), der::element(0x03, &[&[0], &signature[..]].concat())])
    }
}
