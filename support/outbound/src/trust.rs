//! The CAs that may issue the certificates of other servers: the system's, or private ones.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use rollcall_x509::TrustedCertificates;
use rollcall_x509::pem::{PemError, PemFile};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

/// The root certificates in the system's trust store.
pub static SYSTEM_ROOT_CERTIFICATES: LazyLock<Vec<CertificateDer<'static>>> = LazyLock::new(|| {
    let found = rustls_native_certs::load_native_certs();
    for error in &found.errors {
        tracing::warn!(%error, "failed to load some of the system's root certificates");
    }
    found.certs
});

/// [`SYSTEM_ROOT_CERTIFICATES`], parsed once.
pub static SYSTEM_TRUST_STORE: LazyLock<Arc<TrustedCertificates>> =
    LazyLock::new(|| Arc::new(TrustedCertificates::parse_valid(&SYSTEM_ROOT_CERTIFICATES)));

/// A file of CA certificates is unreadable or invalid.
#[derive(Debug, thiserror::Error)]
#[error("{setting}: {source}")]
pub struct CaFileError {
    setting: &'static str,
    source: Box<PemError>,
}

/// Returns the CAs in the file that `setting` names, or the system's if it names none.
///
/// # Errors
/// Fails if the file is unreadable or has no valid certificates.
pub fn from_file(setting: &'static str, path: Option<&Path>) -> Result<Arc<TrustedCertificates>, CaFileError> {
    let Some(path) = path else { return Ok(SYSTEM_TRUST_STORE.clone()) };
    let trusted = PemFile::read(path).and_then(|file| file.trusted_certificates());
    trusted.map(Arc::new).map_err(|source| CaFileError { setting, source: Box::new(source) })
}

/// Returns the CAs in `pem`, or the system's if it is `None`.
pub fn from_pem(pem: Option<&str>) -> Arc<TrustedCertificates> {
    pem.map_or_else(|| SYSTEM_TRUST_STORE.clone(), |pem| extend(Vec::new(), pem))
}

/// Returns the system's CAs together with those in `pem`.
pub fn system_and_pem(pem: Option<&str>) -> Arc<TrustedCertificates> {
    pem.map_or_else(|| SYSTEM_TRUST_STORE.clone(), |pem| extend(SYSTEM_ROOT_CERTIFICATES.clone(), pem))
}

fn extend(mut certificates: Vec<CertificateDer<'static>>, pem: &str) -> Arc<TrustedCertificates> {
    // The PEM was validated when it was stored. Anything that is unreadable nevertheless is not trusted.
    certificates.extend(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten());
    Arc::new(TrustedCertificates::parse_valid(&certificates))
}
