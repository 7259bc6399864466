//! Loads certificates and keys from PEM files, and reloads them when the files change.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use metrics::Gauge;
use rustls::CertificateError;
use rustls::crypto::ring;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use tokio::time::{MissedTickBehavior, interval};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::{ChainError, TrustedCertificates};

use rollcall_util::blocking::spawn_blocking;
use rollcall_util::clock::wall_ms;
use rollcall_util::text::{TextEncodingError, decode};

/// Why a certificate or a key could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum PemError {
    #[error("{path}: {source}", path = .path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{path} is not a PEM file with the required content: {source}", path = .path.display())]
    Pem { path: PathBuf, source: pem::Error },
    #[error("{path}: {source}", path = .path.display())]
    NotText { path: PathBuf, source: TextEncodingError },
    #[error("{path} has no certificate in it", path = .path.display())]
    NoCertificate { path: PathBuf },
    #[error("{path} begins {begun} certificates, and only {found} can be read: the file is damaged", path = .path.display())]
    Corrupt { path: PathBuf, begun: usize, found: usize },
    #[error(
        "the key in {path} is encrypted, and a node cannot prompt for its password: remove the password, as `openssl pkey -in {path} \
         -out plain.pem` does", path = .path.display()
    )]
    Encrypted { path: PathBuf },
    #[error("{path} has no private key in it", path = .path.display())]
    NoKey { path: PathBuf },
    #[error("the key in {key} does not belong to the certificate in {cert}", cert = .cert.display(), key = .key.display())]
    KeyMismatch { cert: PathBuf, key: PathBuf },
    #[error("failed to load the authorities in {path}: {source}", path = .path.display())]
    InvalidAuthority { path: PathBuf, source: ChainError },
    #[error("the certificate in {cert} and the key in {key} cannot be used together: {source}", cert = .cert.display(), key = .key.display())]
    UnusableKeyPair { cert: PathBuf, key: PathBuf, source: rustls::Error },
}

/// The path and the contents of a certificate or key file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PemFile {
    path: PathBuf,
    bytes: Vec<u8>,
}

impl PemFile {
    /// Wraps contents that are already in memory. `path` is only used in error messages.
    pub fn new(path: impl Into<PathBuf>, bytes: impl Into<Vec<u8>>) -> Self {
        PemFile { path: path.into(), bytes: bytes.into() }
    }

    /// Reads the file at `path`.
    ///
    /// # Errors
    /// [`PemError::File`] if it cannot be read.
    pub fn read(path: &Path) -> Result<Self, PemError> {
        let failed = |source| PemError::File { path: path.into(), source };
        Ok(PemFile { path: path.into(), bytes: std::fs::read(path).map_err(failed)? })
    }

    /// Returns the contents as text that a PEM parser accepts.
    ///
    /// It repairs what joining and editing files leaves behind: certificates without a line break between them, byte
    /// order marks, and spaces around lines.
    ///
    /// # Errors
    /// [`PemError::NotText`] if the file is neither UTF-8 nor UTF-16.
    pub fn normalized_text(&self) -> Result<String, PemError> {
        let text = decode(&self.bytes).map_err(|source| PemError::NotText { path: self.path.clone(), source })?;
        let text = text.replace('\u{feff}', "").replace("-----BEGIN", "\n-----BEGIN");
        Ok(text.lines().flat_map(|line| [line.trim(), "\n"]).collect())
    }

    /// Parses all certificates in the file, which may also be a single one in DER.
    ///
    /// # Errors
    /// [`PemError`] if there are none, or one is corrupt.
    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, PemError> {
        let path = || self.path.clone();
        if X509Certificate::from_der(&self.bytes).is_ok_and(|(rest, _)| rest.is_empty()) {
            return Ok(vec![self.bytes.clone().into()]);
        }
        let text = self.normalized_text()?;
        let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
        let found = found.map_err(|source| PemError::Pem { path: path(), source })?;
        match (text.matches("-----BEGIN CERTIFICATE-----").count(), found.len()) {
            (0, 0) => Err(PemError::NoCertificate { path: path() }),
            (begun, found) if begun != found => Err(PemError::Corrupt { path: path(), begun, found }),
            (_, _) => Ok(found),
        }
    }

    /// Parses the first private key in the file.
    ///
    /// # Errors
    /// [`PemError`] if there is none, or it is encrypted or corrupt.
    pub fn private_key(&self) -> Result<PrivateKeyDer<'static>, PemError> {
        let path = || self.path.clone();
        let text = self.normalized_text()?;
        PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|source| match source {
            _ if text.contains("ENCRYPTED") => PemError::Encrypted { path: path() },
            pem::Error::NoItemsFound => PemError::NoKey { path: path() },
            source => PemError::Pem { path: path(), source },
        })
    }

    /// Returns the certificates in the file as trusted ones.
    ///
    /// # Errors
    /// [`PemError`] if there are none, or one is malformed.
    pub fn trusted_certificates(&self) -> Result<TrustedCertificates, PemError> {
        TrustedCertificates::parse(&self.certificates()?)
            .map_err(|source| PemError::InvalidAuthority { path: self.path.clone(), source })
    }

    /// Combines the certificate chain in this file with the private key in `key`. A chain in reverse order, as some
    /// authorities issue it, is turned around.
    ///
    /// # Errors
    /// [`PemError`] if a file is invalid, or the key does not belong to the leaf certificate.
    pub fn certified_key(&self, key: &PemFile) -> Result<CertifiedKey, PemError> {
        let secret = key.private_key()?;
        let mut chain = self.certificates()?;
        let unusable = |source| PemError::UnusableKeyPair { cert: self.path.clone(), key: key.path.clone(), source };
        let signing_key = ring::default_provider().key_provider.load_private_key(secret).map_err(unusable)?;
        // Compare the keys here, because rustls does it with a parser that rejects X.509 version 1. Validating the
        // certificate is up to the peer.
        let has_key = |certificate: &CertificateDer<'_>| {
            let parsed = X509Certificate::from_der(certificate).ok();
            parsed.zip(signing_key.public_key()).is_some_and(|((_, parsed), own)| parsed.public_key().raw == &*own)
        };
        if chain.last().is_some_and(has_key) && !has_key(&chain[0]) {
            chain.reverse();
        }
        if X509Certificate::from_der(&chain[0]).is_err() {
            return Err(unusable(CertificateError::BadEncoding.into()));
        }
        if !has_key(&chain[0]) {
            return Err(PemError::KeyMismatch { cert: self.path.clone(), key: key.path.clone() });
        }
        Ok(CertifiedKey::new(chain, signing_key))
    }
}

/// Extends a chain by the issuers of its last certificate, as far as they are among `candidates`.
///
/// Expired issuers are skipped, and so are self-signed ones, which a peer must already have.
pub fn append_issuers(chain: &mut Vec<CertificateDer<'static>>, candidates: &[CertificateDer<'static>]) {
    let is_issuer = |candidate: &[u8], issued: &[u8]| {
        let parsed = X509Certificate::from_der(candidate).ok().zip(X509Certificate::from_der(issued).ok());
        parsed.is_some_and(|((_, issuer), (_, issued))| {
            issuer.subject().as_raw() == issued.issuer().as_raw()
                && issuer.subject().as_raw() != issuer.issuer().as_raw()
                && issuer.validity().is_valid()
        })
    };
    while let Some(last) = chain.last()
        && let Some(issuer) =
            candidates.iter().find(|candidate| !chain.contains(candidate) && is_issuer(candidate, last))
    {
        chain.push(issuer.clone());
    }
}

/// Returns the earliest expiry of any certificate in the chain, in seconds since the Unix epoch.
pub fn chain_expiry_secs(certified_key: &CertifiedKey) -> Option<i64> {
    let end = |certificate: &CertificateDer<'_>| {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        Some(parsed.validity().not_after.timestamp())
    };
    certified_key.cert.iter().filter_map(end).min()
}

/// The result of checking certificate files for changes.
pub struct ReloadStatus<E> {
    /// Whether new certificates were loaded, or why the files are invalid.
    pub reloaded: Result<bool, E>,
    /// When the certificates in use expire, in seconds since the Unix epoch.
    pub expires_at_secs: Option<i64>,
}

/// Calls `reload` on a blocking thread once per `period`, for ever, and sets `expiry` to when the certificates in use
/// expire. `failing` is 1 while `reload` fails.
///
/// `setting` names the configuration section in log messages. Each error is logged once, until it changes.
pub async fn reload_periodically<E: std::error::Error + Send + 'static>(
    setting: &str,
    period: Duration,
    expiry: Gauge,
    failing: Gauge,
    reload: impl Fn() -> ReloadStatus<E> + Clone + Send + 'static,
) {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last_error = None;
    let mut expired = None;
    loop {
        ticks.tick().await;
        let ReloadStatus { reloaded, expires_at_secs } = match spawn_blocking(reload.clone()).await {
            Ok(status) => status,
            Err(error) => {
                tracing::error!(setting, %error, "failed to read TLS certificate");
                continue;
            }
        };
        expiry.set(expires_at_secs.map_or(f64::NAN, |at| at as f64));
        failing.set(f64::from(reloaded.is_err()));
        match reloaded.map_err(|error| error.to_string()) {
            Ok(is_new) => {
                last_error = None;
                if is_new {
                    tracing::info!(setting, "reloaded TLS certificates");
                }
            }
            Err(error) => {
                if last_error.as_ref() != Some(&error) {
                    tracing::error!(setting, error, "failed to reload TLS certificates; keeping the previous ones");
                }
                last_error = Some(error);
            }
        }
        let ended = expires_at_secs.filter(|at| *at <= (wall_ms() / 1_000) as i64);
        if ended.is_some() && ended != expired {
            tracing::error!(setting, "the certificate has expired: peers that verify it cannot connect; replace it");
        }
        expired = ended;
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

    use super::*;

    fn pem_file(bytes: impl Into<Vec<u8>>) -> PemFile {
        PemFile::new("file.pem", bytes)
    }

    fn self_signed_authority(name: &str) -> CertifiedIssuer<'static, KeyPair> {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
    }

    fn issue_node_certificate(by: &CertifiedIssuer<'static, KeyPair>) -> (Certificate, KeyPair) {
        let key = KeyPair::generate().unwrap();
        (CertificateParams::new(["node".to_owned()]).unwrap().signed_by(&key, by).unwrap(), key)
    }

    #[test]
    fn all_authorities_are_read_from_sloppily_joined_files() {
        let [one, other] = ["one", "other"].map(|name| self_signed_authority(name).pem());
        let utf16 = format!("{one}{other}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        for file in [
            format!("{one}{other}").into_bytes(),
            format!("\u{feff}{}{other}", one.trim_end()).into_bytes(),
            format!("{one}\u{feff}{other}").replace('\n', "\r\n").into_bytes(),
            format!("{one}{other}").replace('\n', " \t\n").into_bytes(),
            [&[0xFF, 0xFE], &utf16[..]].concat(),
        ] {
            assert_eq!(pem_file(file).certificates().unwrap().len(), 2);
        }
        assert_eq!(pem_file(self_signed_authority("alone").der().to_vec()).certificates().unwrap().len(), 1, "as DER");
        let cut = format!("{}{other}", &one[..one.len() / 2]);
        assert!(matches!(pem_file(cut).certificates(), Err(PemError::Corrupt { .. } | PemError::Pem { .. })));
    }

    #[test]
    fn reversed_chain_is_reordered() {
        let authority = self_signed_authority("one");
        let (node, key) = issue_node_certificate(&authority);
        let key = pem_file(key.serialize_pem());
        for chain in [format!("{}{}", node.pem(), authority.pem()), format!("{}{}", authority.pem(), node.pem())] {
            assert_eq!(pem_file(chain).certified_key(&key).unwrap().cert[0], *node.der());
        }
    }

    #[test]
    fn unusable_key_error_names_the_cause() {
        let (node, key) = issue_node_certificate(&self_signed_authority("one"));
        let other = KeyPair::generate().unwrap().serialize_pem();
        let encrypted = key.serialize_pem().replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
        let last_error = |key: String| pem_file(node.pem()).certified_key(&pem_file(key)).unwrap_err().to_string();
        assert!(last_error(other).contains("does not belong to the certificate"));
        assert!(last_error(encrypted).contains("openssl pkey"));
        assert!(last_error(node.pem()).contains("has no private key"));
    }
}
