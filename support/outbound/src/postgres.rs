//! Connects to one of the hosts in a PostgreSQL URL with the shared dialer, and logs in.
//!
//! The library's own `connect` would wait for a silent address until the attempt times out. It is also what applies the
//! URL's options for hosts and sockets, so that is done here.

mod url;

use std::error::Error as _;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rand::seq::SliceRandom as _;
use rollcall_util::dns;
use rollcall_x509::{ChainVerifier, ServerCheck, ServerVerifier};
use rustls::ClientConfig;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_postgres::config::{Host, LoadBalanceHosts, SslMode, SslNegotiation, TargetSessionAttrs};
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::{Client, Config, Error, SimpleQueryMessage};
use tokio_postgres_rustls::MakeRustlsConnect;
use tracing::Instrument as _;

use crate::dial;
pub use url::{PostgresUrl, PostgresUrlError};

/// The length to which server errors are truncated. They quote the offending value, which may be a whole payload.
const MAX_ERROR_CHARS: usize = 200;
const DEFAULT_PORT: u16 = 5432;
/// The fraction of the timeout that the hosts share. Connecting must end first, so that its error is reported.
const CONNECT_TIMEOUT_RATIO: f64 = 0.9;

/// A client, with the task that drives its socket.
pub type PostgresSession = (Client, JoinSet<Result<(), Error>>);

/// Why a server cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum PostgresConnectError {
    #[error("the URL names no host that is reached over TCP")]
    NoHost,
    #[error("error connecting to server: {0}")]
    Io(#[from] io::Error),
    #[error("{}", describe_error(.0))]
    Login(#[source] Error),
    #[error(
        "{}. Even sslmode=require verifies the certificate and the host name: set ca, and to skip the name also \
         sslmode=verify-ca",
        describe_error(.0)
    )]
    Certificate(#[source] Error),
    #[error("{} (channel_binding=require needs TLS and a SCRAM password)", describe_error(.0))]
    ChannelBinding(#[source] Error),
    #[error("the server does not match target_session_attrs")]
    SessionAttributes,
    #[error("it does not answer in time ({0})")]
    TimedOut(&'static str),
}

impl From<Error> for PostgresConnectError {
    fn from(error: Error) -> Self {
        let from_tls = error.source().and_then(|cause| cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref());
        if matches!(from_tls, Some(rustls::Error::InvalidCertificate(_))) {
            PostgresConnectError::Certificate(error)
        } else if describe_error(&error).contains("did not use channel binding") {
            // The library has no error kind for this.
            PostgresConnectError::ChannelBinding(error)
        } else {
            PostgresConnectError::Login(error)
        }
    }
}

/// Opens the connections to one database.
pub struct PostgresConnector {
    config: Config,
    tls: MakeRustlsConnect,
    /// The setting that limits the time for connecting, for errors.
    timeout_key: &'static str,
}

struct PostgresHost {
    /// The name in its certificate.
    name: String,
    /// `host:port`
    address: String,
}

impl PostgresConnector {
    /// Creates a connector. With `sslmode=prefer`, it does not verify the server's certificate.
    pub fn new(mut config: Config, mut tls: ClientConfig, timeout_key: &'static str) -> Self {
        if config.get_application_name().is_none() {
            config.application_name("rollcall");
        }
        if config.get_ssl_negotiation() == SslNegotiation::Direct {
            tls.alpn_protocols = vec![b"postgresql".to_vec()];
        }
        if config.get_ssl_mode() == SslMode::Prefer {
            // As in libpq: an attacker who could forge a certificate could just as well refuse TLS.
            let verifier = ServerVerifier { chain: ChainVerifier::default(), check: ServerCheck::Nothing };
            tls.dangerous().set_certificate_verifier(Arc::new(verifier));
        }
        PostgresConnector { config, tls: MakeRustlsConnect::new(tls), timeout_key }
    }

    /// Logs in at the first host that allows it. Hosts are not raced, because their order is a preference.
    ///
    /// # Errors
    /// Returns the last error of a login, or else of a connection.
    pub async fn connect(&self, limit: Duration) -> Result<PostgresSession, PostgresConnectError> {
        let mut hosts = self.hosts();
        self.balance(&mut hosts);
        let mut login_error = None;
        let mut connect_error = PostgresConnectError::NoHost;
        for host in &hosts {
            let share = limit.mul_f64(CONNECT_TIMEOUT_RATIO / hosts.len() as f64);
            match timeout(share, self.connect_to_host(host, &mut login_error)).await {
                Ok(Ok(session)) => return Ok(session),
                Ok(Err(error)) => connect_error = error.into(),
                Err(_) => connect_error = PostgresConnectError::TimedOut(self.timeout_key),
            }
        }
        Err(login_error.unwrap_or(connect_error))
    }

    fn hosts(&self) -> Vec<PostgresHost> {
        let ports = self.config.get_ports();
        let mut hosts = Vec::new();
        for (index, host) in self.config.get_hosts().iter().enumerate() {
            let Host::Tcp(name) = host else { continue };
            let port = ports.get(index).or(ports.first()).copied().unwrap_or(DEFAULT_PORT);
            let ip = self.config.get_hostaddrs().get(index).copied().or_else(|| name.parse().ok());
            let address = ip.map_or_else(|| format!("{name}:{port}"), |ip| SocketAddr::new(ip, port).to_string());
            hosts.push(PostgresHost { name: name.clone(), address });
        }
        hosts
    }

    fn balance<T>(&self, candidates: &mut [T]) {
        if self.config.get_load_balance_hosts() == LoadBalanceHosts::Random {
            candidates.shuffle(&mut rand::rng());
        }
    }

    /// Tries the addresses of a host until one allows the login, or none is left to connect to.
    async fn connect_to_host(
        &self,
        host: &PostgresHost,
        login_error: &mut Option<PostgresConnectError>,
    ) -> io::Result<PostgresSession> {
        let mut addresses = dns::resolve(&host.address).await?;
        self.balance(&mut addresses);
        loop {
            let (stream, address) = self.open_socket(&addresses).await?;
            let error = match self.log_in(&self.config, stream, &host.name).await {
                Ok(session) => return Ok(session),
                Err(error) => error,
            };
            let tries_plaintext = self.config.get_ssl_mode() == SslMode::Prefer && may_work_without_tls(&error);
            *login_error = Some(error);
            if tries_plaintext && let Ok(session) = self.log_in_without_tls(address, &host.name).await {
                return Ok(session);
            }
            addresses.retain(|other| *other != address);
        }
    }

    async fn open_socket(&self, addresses: &[SocketAddr]) -> io::Result<(TcpStream, SocketAddr)> {
        let limit = self.config.get_connect_timeout().copied().unwrap_or(Duration::MAX);
        let (stream, address) = timeout(limit, dial::connect(addresses)).await??;
        self.set_socket_options(&stream)?;
        Ok((stream, address))
    }

    fn set_socket_options(&self, stream: &TcpStream) -> io::Result<()> {
        let socket = SockRef::from(stream);
        #[cfg(target_os = "linux")]
        if let Some(limit) = self.config.get_tcp_user_timeout() {
            socket.set_tcp_user_timeout(Some(*limit))?;
        }
        if !self.config.get_keepalives() {
            return Ok(());
        }
        let mut keepalive = TcpKeepalive::new().with_time(self.config.get_keepalives_idle());
        if let Some(interval) = self.config.get_keepalives_interval() {
            keepalive = keepalive.with_interval(interval);
        }
        if let Some(retries) = self.config.get_keepalives_retries() {
            keepalive = keepalive.with_retries(retries);
        }
        socket.set_tcp_keepalive(&keepalive)
    }

    async fn log_in_without_tls(
        &self,
        address: SocketAddr,
        name: &str,
    ) -> Result<PostgresSession, PostgresConnectError> {
        let mut plain = self.config.clone();
        plain.ssl_mode(SslMode::Disable);
        let (stream, _) = self.open_socket(&[address]).await?;
        self.log_in(&plain, stream, name).await
    }

    async fn log_in(
        &self,
        config: &Config,
        stream: TcpStream,
        name: &str,
    ) -> Result<PostgresSession, PostgresConnectError> {
        let tls =
            MakeTlsConnect::<TcpStream>::make_tls_connect(&mut self.tls.clone(), name).map_err(io::Error::other)?;
        let (client, socket) = config.connect_raw(stream, tls).await?;
        let task = JoinSet::from_iter([socket.in_current_span()]);
        let wanted = config.get_target_session_attrs();
        if wanted != TargetSessionAttrs::Any && is_read_only(&client).await? != (wanted == TargetSessionAttrs::ReadOnly)
        {
            return Err(PostgresConnectError::SessionAttributes);
        }
        Ok((client, task))
    }
}

/// Returns the server's message, or the library's error with its cause.
pub fn describe_error(error: &Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(error), _) => error.message().chars().take(MAX_ERROR_CHARS).collect(),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}

async fn is_read_only(client: &Client) -> Result<bool, Error> {
    let messages = client.simple_query("SHOW transaction_read_only").await?;
    let is_on = |message: &SimpleQueryMessage| matches!(message, SimpleQueryMessage::Row(row) if matches!(row.try_get(0_usize), Ok(Some("on"))));
    Ok(messages.iter().any(is_on))
}

/// Returns whether libpq would fall back to plaintext: the handshake has failed, or pg_hba.conf only allows this client
/// without TLS.
fn may_work_without_tls(error: &PostgresConnectError) -> bool {
    let (PostgresConnectError::Login(error) | PostgresConnectError::Certificate(error)) = error else { return false };
    error.code().is_none_or(|code| *code == SqlState::INVALID_AUTHORIZATION_SPECIFICATION)
}
