//! Mutual TLS between nodes. Both sides present a certificate from the cluster's own certificate authority.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use metrics::Gauge;
use parking_lot::Mutex;
use rollcall_x509::pem::{PemError, PemFile, ReloadStatus, chain_expiry_secs, reload_periodically};
use rollcall_x509::{ChainError, ChainVerifier, CheckedChain, ClientVerifier, ServerVerifier};
use rustls::client::Resumption;
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The `cluster.tls.*` settings: the PEM files for TLS between nodes.
#[derive(Debug, Clone)]
pub struct NodeTlsConfig {
    /// The certificate authority that has issued the certificates of all nodes.
    pub ca: PathBuf,
    pub cert: PathBuf,
    pub key: PathBuf,
    /// How often the files are checked for changes.
    pub reload_interval: Duration,
}

/// Why the TLS files for connections between nodes cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum NodeTlsError {
    #[error(transparent)]
    Pem(#[from] PemError),
    #[error(
        "cluster.tls.cert is not signed by an authority in cluster.tls.ca, so no other node would accept it ({0}): issue it \
         again with the key of that authority"
    )]
    ForeignCertificate(ChainError),
    #[error("TLS between nodes cannot be set up: {0}")]
    ProtocolVersions(rustls::Error),
}

/// The client and server TLS configuration of this node, built from the last valid version of its files.
pub(crate) struct NodeTlsContext {
    files: NodeTlsConfig,
    current: ArcSwap<RustlsConfigs>,
    /// The file contents that are in use.
    last_contents: Mutex<[PemFile; 3]>,
}

impl fmt::Debug for NodeTlsContext {
    /// Shows only the certificate's path, and nothing of the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the certificate in {}", self.files.cert.display())
    }
}

/// The rustls configurations for both directions, built from one version of the files.
struct RustlsConfigs {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    /// When the certificate chain expires, in seconds since the Unix epoch.
    expires_at: Option<i64>,
}

impl RustlsConfigs {
    fn new([ca, cert, key]: &[PemFile; 3]) -> Result<Self, NodeTlsError> {
        let provider = Arc::new(ring::default_provider());
        let trusted = Arc::new(ca.trusted_certificates()?);
        let own = cert.certified_key(key)?;
        let expires_at = chain_expiry_secs(&own);
        let trust = Arc::new(ChainVerifier::new(trusted.clone()));
        check_signatures(&trust, &own.cert)?;
        let own = Arc::new(SingleCertAndKey::from(own));
        let verifier = Arc::new(ClientVerifier { trust, is_mandatory: true });
        let server = ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13]);
        let server = server.map_err(NodeTlsError::ProtocolVersions)?;
        let mut server = server.with_client_cert_verifier(verifier).with_cert_resolver(own.clone());
        // Disable resumption, because a resumed session does not present its certificate again.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        let client = ServerVerifier::new(ChainVerifier::new(trusted)).into_client_config(&[&TLS13]);
        let client = client.map_err(NodeTlsError::ProtocolVersions)?;
        let mut client = client.with_client_cert_resolver(own);
        client.resumption = Resumption::disabled();
        for alpn in [&mut server.alpn_protocols, &mut client.alpn_protocols] {
            *alpn = vec![b"h2".to_vec()];
        }
        Ok(RustlsConfigs { server: Arc::new(server), client: Arc::new(client), expires_at })
    }
}

impl NodeTlsContext {
    pub(crate) fn load(files: &NodeTlsConfig) -> Result<Arc<Self>, NodeTlsError> {
        let contents = read_files(files)?;
        let current = ArcSwap::from_pointee(RustlsConfigs::new(&contents)?);
        Ok(Arc::new(NodeTlsContext { files: files.clone(), current, last_contents: Mutex::new(contents) }))
    }

    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(self.current.load().server.clone())
    }

    pub(crate) fn connector(&self) -> TlsConnector {
        TlsConnector::from(self.current.load().client.clone())
    }

    /// Rereads the files, and returns whether they have changed and were loaded.
    fn reload(&self) -> Result<bool, NodeTlsError> {
        let contents = read_files(&self.files)?;
        let mut last_contents = self.last_contents.lock();
        if *last_contents == contents {
            return Ok(false);
        }
        self.current.store(Arc::new(RustlsConfigs::new(&contents)?));
        *last_contents = contents;
        Ok(true)
    }

    /// Reloads the files whenever they change. New connections use the new certificates, and `expiry` shows when these
    /// expire.
    pub(crate) async fn reload_periodically(self: Arc<Self>, expiry: Gauge, failing: Gauge) {
        let interval = self.files.reload_interval;
        let poll = move || ReloadStatus { reloaded: self.reload(), expires_at_secs: self.current.load().expires_at };
        reload_periodically("cluster.tls", interval, expiry, failing, poll).await;
    }
}

/// Checks that the signatures of this node's own chain lead to a trusted authority. Its dates are left to the peers, because
/// this node's clock may be wrong.
fn check_signatures(trust: &ChainVerifier, chain: &[CertificateDer<'_>]) -> Result<(), NodeTlsError> {
    let checked = chain.split_first().map(|(own, issuers)| trust.verify_client(own, issuers, UnixTime::now()));
    match checked {
        Some(CheckedChain { authority: None, path: Err(error) }) => Err(NodeTlsError::ForeignCertificate(error)),
        Some(_) | None => Ok(()),
    }
}

fn read_files(files: &NodeTlsConfig) -> Result<[PemFile; 3], PemError> {
    Ok([PemFile::read(&files.ca)?, PemFile::read(&files.cert)?, PemFile::read(&files.key)?])
}
