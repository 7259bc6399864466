//! TLS 1.2 and 1.3. Certificates can be exchanged while connections stay: the next handshake gets the new one.

mod files;
mod stream;

use std::cell::RefCell;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rollcall_access::{AccessDirectory, CertificateVerdict, verdict_from_listener_ca};
use rollcall_config::{ClientAuth, ListenerTlsSection, HttpTlsSection};
use rollcall_telemetry::table;
use rollcall_util::pem::{ReloadStatus, PemError, chain_expiry_secs, reload_periodically};
use rollcall_x509::{ChainVerifier, CertificateProfile, RevocationError};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert, ServerConfig};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, DistinguishedName, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use files::{TlsFileContents, ParsedTlsFiles, TlsFiles};
pub use stream::TlsStream;

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error(transparent)]
    Pem(#[from] PemError),
    #[error("{path}: {source}", path = .path.display())]
    Revocation { path: PathBuf, source: RevocationError },
    #[error("TLS cannot be set up: {0}")]
    Setup(#[from] rustls::Error),
}

/// The certificate and key of a listener, and the authorities that it accepts clients' certificates of: as they were in
/// the files when these were last good.
pub struct TlsIdentity {
    files: TlsFiles,
    certified_key: ArcSwap<CertifiedKey>,
    client_verifier: Option<Arc<ClientVerifier>>,
    /// What the files had in them at the last look, so that a bad one is logged once.
    last_contents: Mutex<TlsFileContents>,
}

impl fmt::Debug for TlsIdentity {
    /// Leaves out the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the certificate in {}", self.files.cert.display())
    }
}

impl ResolvesServerCert for TlsIdentity {
    /// The same certificate for every host name.
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        update_handshake_info(|info| info.host = hello.server_name().map(Into::into));
        Some(self.certified_key.load_full())
    }
}

impl TlsIdentity {
    fn load(files: TlsFiles, auth: ClientAuth, directory: &Arc<AccessDirectory>) -> Result<Self, TlsError> {
        let contents = files.read()?;
        let ParsedTlsFiles { certified, verifier } = files.parse(&contents)?;
        let trust = match verifier {
            Some(verifier) => TrustSource::File(ArcSwap::from_pointee(verifier)),
            None => TrustSource::Registry(directory.clone()),
        };
        let client_verifier = (auth != ClientAuth::None).then(|| Arc::new(ClientVerifier { auth, profile: files.profile, trust }));
        Ok(TlsIdentity { files, certified_key: ArcSwap::from_pointee(certified), client_verifier, last_contents: Mutex::new(contents) })
    }

    /// When the certificate in use expires, in seconds since 1970.
    pub fn expires_at(&self) -> Option<i64> {
        chain_expiry_secs(&self.certified_key.load())
    }

    /// Reads the files again. Returns whether they have changed.
    ///
    /// # Errors
    /// [`TlsError`] if they have changed and are bad: the old contents stay in use.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let contents = self.files.read()?;
        let mut last_contents = self.last_contents.lock();
        if *last_contents == contents {
            return Ok(false);
        }
        let loaded = self.files.parse(&contents);
        *last_contents = contents;
        let ParsedTlsFiles { certified, verifier } = loaded?;
        self.certified_key.store(Arc::new(certified));
        if let (Some(TrustSource::File(current)), Some(verifier)) = (self.client_verifier.as_ref().map(|c| &c.trust), verifier) {
            current.store(Arc::new(verifier));
        }
        Ok(true)
    }
}

impl TlsIdentity {
    /// Reads the files again every so often, and reports when the certificate in use expires. Runs for ever.
    pub async fn reload_periodically(self: Arc<Self>, config_key: String, interval: Duration) {
        let expiry = table::CERT_EXPIRY.gauge(&[&config_key]);
        let check = move || ReloadStatus { reloaded: self.reload(), expires_at_secs: self.expires_at() };
        reload_periodically(&config_key, interval, expiry, check).await;
    }
}

/// Verifies clients' certificates by the authorities that are accepted at the moment of the handshake.
struct ClientVerifier {
    auth: ClientAuth,
    profile: CertificateProfile,
    trust: TrustSource,
}

enum TrustSource {
    File(ArcSwap<ChainVerifier>),
    Registry(Arc<AccessDirectory>),
}

/// What a client has presented in its handshake.
#[derive(Default)]
pub struct HandshakeInfo {
    /// Its certificate, if there was one, and whether that is good.
    pub verdict: Option<CertificateVerdict>,
    /// The host name that it has connected to.
    pub host: Option<Box<str>>,
}

tokio::task_local! {
    /// For the handshake that this task is in.
    static HANDSHAKE_INFO: RefCell<HandshakeInfo>;
}

/// Does nothing outside of [`accept`], where nobody needs it.
fn update_handshake_info(update_handshake_info: impl FnOnce(&mut HandshakeInfo)) {
    let _ = HANDSHAKE_INFO.try_with(|info| update_handshake_info(&mut info.borrow_mut()));
}

/// Shakes hands, and returns what the client has presented.
pub async fn accept(acceptor: &TlsAcceptor, stream: TcpStream) -> (io::Result<TlsStream>, HandshakeInfo) {
    let handshake = async {
        let accepted = TlsStream::accept(acceptor.config().clone(), stream).await;
        (accepted, HANDSHAKE_INFO.with(RefCell::take))
    };
    HANDSHAKE_INFO.scope(RefCell::default(), handshake).await
}

impl TrustSource {
    fn verify(
        &self,
        device: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> (Result<(), rustls::Error>, Option<CertificateVerdict>) {
        match self {
            TrustSource::File(verifier) => {
                let verified = verifier.load().verify_client(device, issuers, now);
                let verdict = verdict_from_listener_ca(device, issuers, &verified);
                (verified, verdict)
            }
            TrustSource::Registry(directory) => directory.verify_certificate(device, issuers, now),
        }
    }
}

impl fmt::Debug for ClientVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "clients' certificates: {:?}", self.auth)
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.auth == ClientAuth::Required
    }

    /// Without hints, as these could not change later. A client then offers the certificate that it has.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let (verified, verdict) = self.trust.verify(end_entity, intermediates, now);
        update_handshake_info(|info| info.verdict = verdict);
        verified.map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.profile.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.profile.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        CertificateProfile::signature_schemes()
    }
}

/// The acceptor of an MQTT listener.
///
/// # Errors
/// [`TlsError`], which names the file.
pub fn listener_acceptor(
    tls: &ListenerTlsSection,
    cert: &Path,
    key: &Path,
    directory: &Arc<AccessDirectory>,
) -> Result<(TlsAcceptor, Arc<TlsIdentity>), TlsError> {
    let files = TlsFiles {
        chain: tls.chain.clone(),
        client_ca: tls.client_ca.clone().filter(|_| tls.client_auth != ClientAuth::None),
        crl: tls.crl.clone(),
        profile: CertificateProfile::from_setting(tls.legacy_certificates),
        ..TlsFiles::new(cert, key)
    };
    load_acceptor(files, tls.client_auth, directory)
}

fn load_acceptor(
    files: TlsFiles,
    client_auth: ClientAuth,
    directory: &Arc<AccessDirectory>,
) -> Result<(TlsAcceptor, Arc<TlsIdentity>), TlsError> {
    let identity = Arc::new(TlsIdentity::load(files, client_auth, directory)?);
    let provider = Arc::new(ring::default_provider());
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let builder = match identity.client_verifier.clone() {
        Some(client_verifier) => builder.with_client_cert_verifier(client_verifier),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(identity.clone());
    if client_auth != ClientAuth::None {
        // A resumed session would not be asked for its certificate again.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    Ok((TlsAcceptor::from(Arc::new(config)), identity))
}

/// The acceptor of a server that does not ask its clients for certificates; `None` if it has no certificate itself.
///
/// # Errors
/// [`TlsError`], which names the file.
pub fn server_acceptor(tls: &HttpTlsSection) -> Result<Option<(TlsAcceptor, Arc<TlsIdentity>)>, TlsError> {
    let (Some(cert), Some(key)) = (&tls.cert, &tls.key) else { return Ok(None) };
    load_acceptor(TlsFiles::new(cert, key), ClientAuth::None, &Arc::default()).map(Some)
}
