//! Names the likely cause of a failed PROXY, TLS or WebSocket handshake, counts it, and logs it with a rate limit.

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use metrics::Counter;
use rollcall_telemetry::table;
use rollcall_util::throttle::LogThrottle;
use rustls::AlertDescription;

use super::handshake::HandshakeError;
use super::transport::proxy_protocol::ProxyHeaderError;

/// Each listener logs each kind of failure at most this often.
pub const HANDSHAKE_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The first byte of a TLS ClientHello [RFC 8446 §5.1].
const TLS_HANDSHAKE_RECORD: u8 = 0x16;

/// The kind of a failed handshake: the label `reason` of `rollcall_handshake_failures_total`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeFailure {
    Closed,
    ProxyUntrusted,
    ProxyMissing,
    ProxyInvalid,
    ProxyUnexpected,
    TlsMissing,
    TlsUnexpected,
    TlsIncompatible,
    TlsAborted,
    ServerCertificate,
    ClientCertificate,
    WebSocket,
    HttpUnexpected,
    Timeout,
}

impl HandshakeFailure {
    /// All kinds, in the order of their declaration.
    pub const ALL: [Self; 14] = [
        Self::Closed,
        Self::ProxyUntrusted,
        Self::ProxyMissing,
        Self::ProxyInvalid,
        Self::ProxyUnexpected,
        Self::TlsMissing,
        Self::TlsUnexpected,
        Self::TlsIncompatible,
        Self::TlsAborted,
        Self::ServerCertificate,
        Self::ClientCertificate,
        Self::WebSocket,
        Self::HttpUnexpected,
        Self::Timeout,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::ProxyUntrusted => "proxy_untrusted",
            Self::ProxyMissing => "proxy_missing",
            Self::ProxyInvalid => "proxy_invalid",
            Self::ProxyUnexpected => "proxy_unexpected",
            Self::TlsMissing => "tls_missing",
            Self::TlsUnexpected => "tls_unexpected",
            Self::TlsIncompatible => "tls_incompatible",
            Self::TlsAborted => "tls_aborted",
            Self::ServerCertificate => "server_certificate",
            Self::ClientCertificate => "client_certificate",
            Self::WebSocket => "websocket",
            Self::HttpUnexpected => "http_unexpected",
            Self::Timeout => "timeout",
        }
    }

    /// Returns the usual cause, for the log and for health warnings.
    pub fn likely_cause(self) -> &'static str {
        match self {
            Self::Closed => "the peer reset the connection or sent nothing, as health checks do",
            Self::ProxyUntrusted => {
                "the load balancer's address is not in the listener's trusted_proxies, or clients bypass the load balancer"
            }
            Self::ProxyMissing => {
                "the load balancer sends no PROXY header, or not the version in the listener's proxy_protocol"
            }
            Self::ProxyInvalid => "the load balancer sends a malformed PROXY header",
            Self::ProxyUnexpected => {
                "the load balancer sends a PROXY header that the listener does not expect: see its proxy_protocol"
            }
            Self::TlsMissing => "clients connect without TLS, or the load balancer terminates it",
            Self::TlsUnexpected => "clients or the load balancer use TLS, but the listener does not",
            Self::TlsIncompatible => "clients offer no supported TLS version or cipher suite",
            Self::TlsAborted => {
                "clients abort the TLS handshake, as some do if they distrust the listener's certificate"
            }
            Self::ServerCertificate => {
                "clients reject the listener's certificate: they do not trust its issuer, or its names or dates are wrong"
            }
            Self::ClientCertificate => "clients present no certificate, or one that is untrusted, expired or revoked",
            Self::WebSocket => "requests are no WebSocket upgrade with the listener's path and the subprotocol mqtt",
            Self::HttpUnexpected => "clients or the load balancer use HTTP or WebSocket, but the listener expects MQTT",
            Self::Timeout => "peers do not complete the handshake within session.connect_timeout",
        }
    }

    /// Recognizes another protocol in the first bytes on a listener that expects MQTT.
    pub(crate) fn instead_of_mqtt(start: &[u8]) -> Option<Self> {
        Self::instead_of_plain_text(start).or(start.starts_with(b"GET ").then_some(Self::HttpUnexpected))
    }

    /// Recognizes a PROXY header or TLS in the first bytes on a listener that expects neither.
    pub(crate) fn instead_of_plain_text(start: &[u8]) -> Option<Self> {
        if start.starts_with(b"PROX") || start.starts_with(b"\r\n\r\n") {
            return Some(Self::ProxyUnexpected);
        }
        (start.first() == Some(&TLS_HANDSHAKE_RECORD)).then_some(Self::TlsUnexpected)
    }

    /// Recognizes another protocol in the first bytes on a listener that expects TLS.
    pub(crate) fn instead_of_tls(start: &[u8]) -> Option<Self> {
        let is_tls = start.first() == Some(&TLS_HANDSHAKE_RECORD);
        (!is_tls).then(|| Self::instead_of_plain_text(start).unwrap_or(Self::TlsMissing))
    }

    /// Classifies the error of a TLS handshake.
    pub fn of_tls_error(error: &io::Error) -> Self {
        use AlertDescription::{
            BadCertificate, CertificateExpired, CertificateRevoked, CertificateUnknown, DecryptError, UnknownCA,
        };
        match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(rustls::Error::AlertReceived(
                BadCertificate | CertificateExpired | CertificateRevoked | CertificateUnknown | DecryptError
                | UnknownCA,
            )) => Self::ServerCertificate,
            Some(rustls::Error::NoCertificatesPresented | rustls::Error::InvalidCertificate(_)) => {
                Self::ClientCertificate
            }
            Some(rustls::Error::PeerIncompatible(_)) => Self::TlsIncompatible,
            Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => Self::TlsMissing,
            // HAProxy ends its TLS health checks with a reset, often before the node has finished the handshake.
            _ if matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe) => Self::Closed,
            _ => Self::TlsAborted,
        }
    }
}

impl From<&HandshakeError> for HandshakeFailure {
    fn from(error: &HandshakeError) -> Self {
        match error {
            HandshakeError::Io(_) | HandshakeError::Proxy(ProxyHeaderError::Io(_)) => Self::Closed,
            HandshakeError::UntrustedProxy => Self::ProxyUntrusted,
            HandshakeError::Proxy(ProxyHeaderError::MissingHeader) => Self::ProxyMissing,
            HandshakeError::Proxy(_) => Self::ProxyInvalid,
            HandshakeError::WrongProtocol(failure) => *failure,
            HandshakeError::Tls(error) => Self::of_tls_error(error),
            HandshakeError::Certificate(..) => Self::ClientCertificate,
            HandshakeError::WebSocket(_) => Self::WebSocket,
            HandshakeError::TimedOut => Self::Timeout,
        }
    }
}

/// Counts and logs the failed handshakes of one listener.
pub struct HandshakeFailureReporter {
    listener: String,
    /// Indexed by [`HandshakeFailure`].
    by_kind: [(Counter, LogThrottle); HandshakeFailure::ALL.len()],
}

impl HandshakeFailureReporter {
    pub fn new(listener: &str) -> Self {
        let by_kind = HandshakeFailure::ALL
            .map(|failure| (table::HANDSHAKE_FAILURES.counter(&[listener, failure.as_str()]), LogThrottle::default()));
        Self { listener: listener.to_owned(), by_kind }
    }

    pub fn report(&self, failure: HandshakeFailure, peername: SocketAddr, error: &dyn Display) {
        let (counter, throttle) = &self.by_kind[failure as usize];
        counter.increment(1);
        let reason = failure.as_str();
        if failure != HandshakeFailure::Closed && throttle.allows(HANDSHAKE_LOG_INTERVAL) {
            let likely_cause = failure.likely_cause();
            tracing::warn!(listener = self.listener, %peername, reason, likely_cause, %error, "handshake failed");
        } else {
            tracing::debug!(%peername, reason, %error, "handshake failed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_match_their_indexes_and_the_documented_labels() {
        assert!(HandshakeFailure::ALL.iter().enumerate().all(|(index, failure)| *failure as usize == index));
        let documented = table::HANDSHAKE_FAILURES.labels[1].values.known().unwrap();
        assert_eq!(documented, HandshakeFailure::ALL.map(HandshakeFailure::as_str));
    }
}
