//! Verification of X.509 certificate chains [RFC 5280 §6], for every TLS connection except those to Kafka.
//!
//! The rules are those of OpenSSL, because devices and their authorities were set up for brokers that use it. webpki,
//! which rustls comes with, ignores what a trusted certificate says about itself, and refuses much that such devices
//! have. Parsing is done by x509-parser, and the cryptography by ring and RustCrypto.

mod certificate;
mod chain;
mod constraints;
mod ecdsa;
mod error;
mod handshake;
mod names;
mod path;
mod peer;
mod revocation;
mod signature;
mod trusted;

pub use chain::{CertificateProfile, ChainVerifier, CheckedChain};
pub use error::ChainError;
pub use handshake::{signature_schemes, verify_tls12_signature, verify_tls13_signature};
pub use names::{attribute_text, distinguished_name};
pub use peer::{ClientVerifier, ServerVerifier};
pub use revocation::{IssuedSerial, RevocationError, RevocationLists};
pub use signature::is_signed_by;
pub use trusted::TrustedCertificates;
