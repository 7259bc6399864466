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
use rollcall_access::{Directory, Judged, judged_by_file};
use rollcall_config::{ClientAuth, ListenerTls, ServerTls};
use rollcall_telemetry::table;
use rollcall_util::pem::{Looked, PemError, expires_at, keep_fresh};
use rollcall_x509::{ChainVerifier, Profile, RevocationError};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert, ServerConfig};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, DistinguishedName, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use files::{FileContents, Loaded, TlsFiles};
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
pub struct Identity {
    files: TlsFiles,
    certified: ArcSwap<CertifiedKey>,
    clients: Option<Arc<Clients>>,
    /// What the files had in them at the last look, so that a bad one is logged once.
    seen: Mutex<FileContents>,
}

impl fmt::Debug for Identity {
    /// Leaves out the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the certificate in {}", self.files.cert.display())
    }
}

impl ResolvesServerCert for Identity {
    /// The same certificate for every host name.
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        note(|presented| presented.host = hello.server_name().map(Into::into));
        Some(self.certified.load_full())
    }
}

impl Identity {
    fn load(files: TlsFiles, auth: ClientAuth, directory: &Arc<Directory>) -> Result<Self, TlsError> {
        let contents = files.read()?;
        let Loaded { certified, verifier } = files.parse(&contents)?;
        let judge = match verifier {
            Some(verifier) => Judge::File(ArcSwap::from_pointee(verifier)),
            None => Judge::Registry(directory.clone()),
        };
        let clients = (auth != ClientAuth::None).then(|| Arc::new(Clients { auth, profile: files.profile, judge }));
        Ok(Identity { files, certified: ArcSwap::from_pointee(certified), clients, seen: Mutex::new(contents) })
    }

    /// When the certificate in use expires, in seconds since 1970.
    pub fn expires_at(&self) -> Option<i64> {
        expires_at(&self.certified.load())
    }

    /// Reads the files again. Returns whether they have changed.
    ///
    /// # Errors
    /// [`TlsError`] if they have changed and are bad: the old contents stay in use.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let contents = self.files.read()?;
        let mut seen = self.seen.lock();
        if *seen == contents {
            return Ok(false);
        }
        let loaded = self.files.parse(&contents);
        *seen = contents;
        let Loaded { certified, verifier } = loaded?;
        self.certified.store(Arc::new(certified));
        if let (Some(Judge::File(current)), Some(verifier)) = (self.clients.as_ref().map(|c| &c.judge), verifier) {
            current.store(Arc::new(verifier));
        }
        Ok(true)
    }
}

impl Identity {
    /// Reads the files again every so often, and reports when the certificate in use expires. Runs for ever.
    pub async fn keep(self: Arc<Self>, of: String, every: Duration) {
        let expiry = table::CERT_EXPIRY.gauge(&[&of]);
        let look = move || Looked { reloaded: self.reload(), expires_at: self.expires_at() };
        keep_fresh(&of, every, expiry, look).await;
    }
}

/// Verifies clients' certificates by the authorities that are accepted at the moment of the handshake.
struct Clients {
    auth: ClientAuth,
    profile: Profile,
    judge: Judge,
}

enum Judge {
    File(ArcSwap<ChainVerifier>),
    Registry(Arc<Directory>),
}

/// What a client has presented in its handshake.
#[derive(Default)]
pub struct Presented {
    /// Its certificate, if there was one, and whether that is good.
    pub judged: Option<Judged>,
    /// The host name that it has connected to.
    pub host: Option<Box<str>>,
}

tokio::task_local! {
    /// For the handshake that this task is in.
    static PRESENTED: RefCell<Presented>;
}

/// Does nothing outside of [`accept`], where nobody needs it.
fn note(note: impl FnOnce(&mut Presented)) {
    let _ = PRESENTED.try_with(|presented| note(&mut presented.borrow_mut()));
}

/// Shakes hands, and returns what the client has presented.
pub async fn accept(acceptor: &TlsAcceptor, stream: TcpStream) -> (io::Result<TlsStream>, Presented) {
    let handshake = async {
        let accepted = TlsStream::accept(acceptor.config().clone(), stream).await;
        (accepted, PRESENTED.with(RefCell::take))
    };
    PRESENTED.scope(RefCell::default(), handshake).await
}

impl Judge {
    fn judge(
        &self,
        device: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> (Result<(), rustls::Error>, Option<Judged>) {
        match self {
            Judge::File(verifier) => {
                let verified = verifier.load().verify_client(device, issuers, now);
                let judged = judged_by_file(device, issuers, &verified);
                (verified, judged)
            }
            Judge::Registry(directory) => directory.judge(device, issuers, now),
        }
    }
}

impl fmt::Debug for Clients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "clients' certificates: {:?}", self.auth)
    }
}

impl ClientCertVerifier for Clients {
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
        let (verified, judged) = self.judge.judge(end_entity, intermediates, now);
        note(|presented| presented.judged = judged);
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
        Profile::signature_schemes()
    }
}

/// The acceptor of an MQTT listener.
///
/// # Errors
/// [`TlsError`], which names the file.
pub fn acceptor(
    tls: &ListenerTls,
    cert: &Path,
    key: &Path,
    directory: &Arc<Directory>,
) -> Result<(TlsAcceptor, Arc<Identity>), TlsError> {
    let files = TlsFiles {
        chain: tls.chain.clone(),
        client_ca: tls.client_ca.clone().filter(|_| tls.client_auth != ClientAuth::None),
        crl: tls.crl.clone(),
        profile: Profile::from_setting(tls.legacy_certificates),
        ..TlsFiles::new(cert, key)
    };
    load_acceptor(files, tls.client_auth, directory)
}

fn load_acceptor(
    files: TlsFiles,
    client_auth: ClientAuth,
    directory: &Arc<Directory>,
) -> Result<(TlsAcceptor, Arc<Identity>), TlsError> {
    let identity = Arc::new(Identity::load(files, client_auth, directory)?);
    let provider = Arc::new(ring::default_provider());
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let builder = match identity.clients.clone() {
        Some(clients) => builder.with_client_cert_verifier(clients),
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
pub fn server(tls: &ServerTls) -> Result<Option<(TlsAcceptor, Arc<Identity>)>, TlsError> {
    let (Some(cert), Some(key)) = (&tls.cert, &tls.key) else { return Ok(None) };
    load_acceptor(TlsFiles::new(cert, key), ClientAuth::None, &Arc::default()).map(Some)
}
