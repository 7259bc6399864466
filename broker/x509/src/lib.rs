//! Verification of X.509 certificates against authorities from files.
//!
//! webpki builds and verifies every chain. This crate adds what installations from OpenSSL-based brokers need: legacy
//! certificates ([`CertificateProfile::Legacy`]), revocation lists of version 1, and subjects as text.

mod chain;
mod handshake;
mod legacy;
mod names;
mod revocation;
mod server;

pub use chain::{CertificateProfile, ChainVerifier};
pub use names::distinguished_name;
pub use revocation::{RevocationError, RevocationLists};
pub use server::ServerVerifier;
