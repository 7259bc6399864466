//! Server-side TLS 1.2 and 1.3 with reloadable certificates. A reload applies to new handshakes and keeps existing
//! connections.

mod files;
mod stream;

use std::cell::RefCell;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rollcall_access::{AccessDirectory, CertificateVerdict, verdict_from_listener_ca};
use rollcall_config::{ClientAuth, HttpTlsSection, ListenerSection};
use rollcall_telemetry::table;
use rollcall_util::net::TcpStream;
use rollcall_x509::pem::{PemError, ReloadStatus, chain_expiry_secs, reload_periodically};
use rollcall_x509::{CertificateProfile, ChainVerifier, ClientTrust, ClientVerifier, RevocationError};
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert, ServerConfig};
use rustls::sign::CertifiedKey;
use tokio_rustls::TlsAcceptor;

use files::{ParsedTlsFiles, TlsFileContents, TlsFiles};
pub use stream::TlsStream;

/// Why a TLS server could not be configured from its files.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error(transparent)]
    Pem(#[from] PemError),
    #[error("{path}: {source}", path = .path.display())]
    Revocation { path: PathBuf, source: RevocationError },
    #[error("TLS cannot be set up: {0}")]
    Setup(#[from] rustls::Error),
}

/// A server's certificate and key, and the CAs that it trusts for client certificates, as last loaded successfully from
/// their files.
pub struct TlsIdentity {
    files: TlsFiles,
    certified_key: ArcSwap<CertifiedKey>,
    client_trust: Option<Arc<TrustSource>>,
    /// The file contents that are in use.
    last_contents: Mutex<TlsFileContents>,
}

impl fmt::Debug for TlsIdentity {
    /// Shows the path of the certificate, and never the private key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the certificate in {}", self.files.cert.display())
    }
}

impl ResolvesServerCert for TlsIdentity {
    /// Returns the same certificate for every host name, and notes the name that the client requested.
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        update_handshake_info(|info| info.host = hello.server_name().map(Into::into));
        Some(self.certified_key.load_full())
    }
}

impl TlsIdentity {
    /// Loads the files. With a `directory`, it also verifies client certificates.
    fn load(files: TlsFiles, directory: Option<&Arc<AccessDirectory>>) -> Result<Self, TlsError> {
        let contents = files.read()?;
        let ParsedTlsFiles { certified, verifier } = files.parse(&contents)?;
        let client_trust = directory.map(|directory| match verifier {
            Some(verifier) => Arc::new(TrustSource::File(ArcSwap::from_pointee(verifier))),
            None => Arc::new(TrustSource::Registry(directory.clone())),
        });
        Ok(TlsIdentity {
            files,
            certified_key: ArcSwap::from_pointee(certified),
            client_trust,
            last_contents: Mutex::new(contents),
        })
    }

    /// Returns when the current certificate expires, in seconds since the Unix epoch.
    pub fn expires_at_secs(&self) -> Option<i64> {
        chain_expiry_secs(&self.certified_key.load())
    }

    /// Reloads the files. Returns whether they have changed.
    ///
    /// # Errors
    /// Returns an error if they are unreadable, or changed and invalid. The previous contents then stay in use.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let contents = self.files.read()?;
        let mut last_contents = self.last_contents.lock();
        if *last_contents == contents {
            return Ok(false);
        }
        let ParsedTlsFiles { certified, verifier } = self.files.parse(&contents)?;
        *last_contents = contents;
        self.certified_key.store(Arc::new(certified));
        if let (Some(TrustSource::File(current)), Some(verifier)) = (self.client_trust.as_deref(), verifier) {
            current.store(Arc::new(verifier));
        }
        Ok(true)
    }

    /// Reloads the files every `interval` and updates the certificate metrics, which are labelled with
    /// `config_key`. Never returns.
    pub async fn reload_periodically(self: Arc<Self>, config_key: String, interval: Duration) {
        let expiry = table::CERT_EXPIRY.gauge(&[&config_key]);
        let failing = table::CERT_RELOAD_FAILING.gauge(&[&config_key]);
        let check = move || ReloadStatus { reloaded: self.reload(), expires_at_secs: self.expires_at_secs() };
        reload_periodically(&config_key, interval, expiry, failing, check).await;
    }
}

/// Where the CAs for client certificates come from.
enum TrustSource {
    File(ArcSwap<ChainVerifier>),
    Registry(Arc<AccessDirectory>),
}

/// What a client sent in its TLS handshake. It is available even if the handshake failed.
#[derive(Default)]
pub struct HandshakeInfo {
    /// The result of verifying the client's certificate, if it sent one.
    pub verdict: Option<CertificateVerdict>,
    /// The host name that the client requested (SNI).
    pub host: Option<Box<str>>,
}

tokio::task_local! {
    /// Carries data out of the rustls callbacks of the handshake that this task is running.
    static HANDSHAKE_INFO: RefCell<HandshakeInfo>;
}

/// Updates the current task's [`HandshakeInfo`]. Does nothing outside of [`accept`].
fn update_handshake_info(update: impl FnOnce(&mut HandshakeInfo)) {
    let _ = HANDSHAKE_INFO.try_with(|info| update(&mut info.borrow_mut()));
}

/// Performs the server side of a TLS handshake. Also returns what the client sent in it.
pub async fn accept(acceptor: &TlsAcceptor, stream: TcpStream) -> (io::Result<TlsStream>, HandshakeInfo) {
    let handshake = async {
        let accepted = TlsStream::accept(acceptor.config().clone(), stream).await;
        (accepted, HANDSHAKE_INFO.with(RefCell::take))
    };
    HANDSHAKE_INFO.scope(RefCell::default(), handshake).await
}

impl ClientTrust for TrustSource {
    /// Verifies the certificate against the CAs that are trusted at this moment, and notes the verdict.
    fn verify_certificate(
        &self,
        end_entity: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let (verified, verdict) = match self {
            TrustSource::File(verifier) => {
                let verified = verifier.load().verify_client(end_entity, issuers, now).path.map(drop);
                let verdict = verdict_from_listener_ca(end_entity, issuers, &verified);
                (verified.map_err(Into::into), verdict)
            }
            TrustSource::Registry(directory) => directory.verify_certificate(end_entity, issuers, now),
        };
        update_handshake_info(|info| info.verdict = verdict);
        verified
    }
}

/// Creates the TLS acceptor of an MQTT listener, and the identity through which its files are reloaded.
///
/// # Errors
/// Returns an error that names the file that could not be loaded.
pub fn listener_acceptor(
    listener: &ListenerSection,
    directory: &Arc<AccessDirectory>,
) -> Result<Option<(TlsAcceptor, Arc<TlsIdentity>)>, TlsError> {
    let auth = listener.tls.client_auth;
    let clients = (auth != ClientAuth::None).then_some((auth, directory));
    listener_files(listener).map(|files| load_acceptor(files, clients)).transpose()
}

/// Loads the files that [`listener_acceptor`] needs, and discards them.
///
/// # Errors
/// Returns an error that names the file that could not be loaded.
pub fn check_listener_files(listener: &ListenerSection) -> Result<(), TlsError> {
    listener_files(listener).map_or(Ok(()), |files| load_acceptor(files, None).map(drop))
}

/// Returns the files of an encrypted listener. Configuration validation guarantees that it has a certificate and a key.
fn listener_files(listener: &ListenerSection) -> Option<TlsFiles> {
    let tls = &listener.tls;
    let (cert, key) = tls.cert.as_ref().zip(tls.key.as_ref()).filter(|_| listener.r#type.is_encrypted())?;
    Some(TlsFiles {
        chain: tls.chain.clone(),
        client_ca: tls.client_ca.clone().filter(|_| tls.client_auth != ClientAuth::None),
        crl: tls.crl.clone(),
        profile: CertificateProfile::from_setting(tls.legacy_certificates),
        ..TlsFiles::new(cert, key)
    })
}

fn load_acceptor(
    files: TlsFiles,
    clients: Option<(ClientAuth, &Arc<AccessDirectory>)>,
) -> Result<(TlsAcceptor, Arc<TlsIdentity>), TlsError> {
    let identity = Arc::new(TlsIdentity::load(files, clients.map(|(_, directory)| directory))?);
    let provider = Arc::new(ring::default_provider());
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let is_mandatory = matches!(clients, Some((ClientAuth::Required, _)));
    let builder = match identity.client_trust.clone() {
        Some(trust) => builder.with_client_cert_verifier(Arc::new(ClientVerifier { trust, is_mandatory })),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(identity.clone());
    if clients.is_some() {
        // Disable resumption, because a resumed session would skip the verification of the client certificate.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    Ok((TlsAcceptor::from(Arc::new(config)), identity))
}

/// Creates the TLS acceptor of a server without client authentication. Returns `None` if no certificate is configured.
///
/// # Errors
/// Returns an error that names the file that could not be loaded.
pub fn server_acceptor(tls: &HttpTlsSection) -> Result<Option<(TlsAcceptor, Arc<TlsIdentity>)>, TlsError> {
    let (Some(cert), Some(key)) = (&tls.cert, &tls.key) else { return Ok(None) };
    load_acceptor(TlsFiles::new(cert, key), None).map(Some)
}
