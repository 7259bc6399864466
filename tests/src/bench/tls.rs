//! A listener for TLS beside the plain one.

use std::net::SocketAddr;
use std::path::PathBuf;

use tempfile::TempDir;

use crate::authority::{TestCa, IssuedCertificate};
use crate::ports;

pub struct TlsEndpoint {
    pub address: SocketAddr,
    pub(super) identity: IssuedCertificate,
    authority: TestCa,
    /// Where the files are.
    _dir: TempDir,
}

impl Default for TlsEndpoint {
    fn default() -> Self {
        Self::new()
    }
}

impl TlsEndpoint {
    /// An address that nobody has, and a certificate for it.
    pub fn new() -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let authority = TestCa::new(dir.path(), "ca");
        let identity = authority.issue("broker");
        let address = SocketAddr::from(([127, 0, 0, 1], ports::reserve_consecutive(1)));
        Self { address, identity, authority, _dir: dir }
    }

    /// The file with the authority that clients trust.
    pub fn ca_path(&self) -> PathBuf {
        self.authority.certificate_path("ca")
    }
}
