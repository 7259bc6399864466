//! Certificates: PEM files, and the verification of chains for every TLS connection except those that librdkafka makes.
//!
//! rustls runs TLS, but OpenSSL verifies chains and signatures, because devices and their authorities were set up for brokers
//! that use it. This crate adds the policy of `docs/reference/certificates.md`: where a chain may end (`trusted`), and which
//! revocation lists apply (`revocation`).

mod certificate;
mod chain;
mod error;
mod handshake;
mod known_path;
mod names;
mod ocsp;
mod partial_chains;
mod peer;
pub mod pem;
mod revocation;
mod signature;
#[cfg(test)]
mod tests;
mod trusted;
mod verification;

pub use chain::{CertificateProfile, ChainVerifier, CheckedChain};
pub use error::ChainError;
pub use names::{attribute_text, distinguished_name, ip_address, short_name};
pub use ocsp::{OcspQuery, OcspQueryError, OcspStatus};
pub use partial_chains::with_partial_chains;
pub use peer::{ClientTrust, ClientVerifier, ServerCheck, ServerVerifier};
pub use revocation::{IssuedSerial, RevocationError, RevocationLists};
pub use signature::is_signed_by;
pub use trusted::TrustedCertificates;
