//! The address and certificates for a benchmark over TLS.

use std::net::SocketAddr;
use std::path::PathBuf;

use tempfile::TempDir;

use crate::authority::{IssuedCertificate, TestCa};
use crate::ports;

/// A reserved address for a TLS listener, with its certificate and CA.
pub struct TlsEndpoint {
    pub address: SocketAddr,
    pub(super) identity: IssuedCertificate,
    authority: TestCa,
    /// Holds the certificate files.
    _dir: TempDir,
}

impl Default for TlsEndpoint {
    fn default() -> Self {
        Self::new()
    }
}

impl TlsEndpoint {
    /// Reserves a port and issues a certificate for it.
    pub fn new() -> Self {
        let dir = tempfile::tempdir().expect("failed to create temp dir");
        let authority = TestCa::new(dir.path(), "ca");
        let identity = authority.issue("broker");
        let address = SocketAddr::from(([127, 0, 0, 1], ports::reserve_consecutive(1)));
        Self { address, identity, authority, _dir: dir }
    }

    /// Returns the path of the CA certificate that clients must trust.
    pub fn ca_path(&self) -> PathBuf {
        self.authority.ca_certificate_path("ca")
    }
}
