//! Reconnects a client with a persistent session to random nodes, and detects lost sessions.

use std::sync::Arc;
use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use crate::durable::stats::WorkloadStats;
use crate::mqtt::link::{ConnectionError, KEEP_ALIVE_SECS, MqttConnection};
use crate::mqtt::wire::{ConnAckPacket, ConnectPacket, MqttVersion, NEVER_EXPIRES};

/// The range of the random delay before the next attempt.
const RECONNECT_DELAY_MS: std::ops::Range<u64> = 50..250;
/// The range of the Receive Maximum of MQTT 5.0 clients: small enough that the broker reaches it, and large enough for
/// the final drain.
const RECEIVE_MAXIMUM: std::ops::Range<u16> = 8..64;

/// The state of the session according to a CONNACK.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SessionStatus {
    New,
    Resumed,
    /// The session existed before, but the broker no longer has it. This violates P8.
    Lost,
}

/// A new connection with the relevant fields of its CONNACK.
pub struct DialedConnection {
    pub link: MqttConnection,
    pub session: SessionStatus,
    pub receive_maximum: u16,
}

/// Opens the successive connections of one persistent session.
pub struct SessionDialer {
    client_id: String,
    version: MqttVersion,
    /// How many QoS 1 and 2 messages the broker may have in flight to this client (MQTT 5.0 only).
    receive_maximum: u16,
    ports: Arc<[u16]>,
    rng: SmallRng,
    stats: Arc<WorkloadStats>,
    /// Set by the first successful CONNACK. From then on the session must exist, because it never expires and nothing
    /// deletes it.
    session_exists: bool,
}

impl SessionDialer {
    pub fn new(
        client_id: String,
        version: MqttVersion,
        ports: &Arc<[u16]>,
        stats: &Arc<WorkloadStats>,
        mut rng: SmallRng,
    ) -> Self {
        let receive_maximum = rng.random_range(RECEIVE_MAXIMUM);
        let ports = Arc::clone(ports);
        let stats = Arc::clone(stats);
        Self { client_id, version, receive_maximum, ports, rng, stats, session_exists: false }
    }

    /// Tries random nodes until one accepts the connection. The caller must set a timeout.
    pub async fn dial(&mut self) -> DialedConnection {
        loop {
            let port = self.ports[self.rng.random_range(0..self.ports.len())];
            match self.open(port).await {
                Ok((link, connack)) => {
                    let session = self.classify_session(connack.session_present);
                    return DialedConnection { link, session, receive_maximum: connack.receive_maximum };
                }
                Err(error) => self.report_protocol_error(&error),
            }
            let pause = self.rng.random_range(RECONNECT_DELAY_MS);
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
    }

    /// Connects without Clean Start, which resumes the session or creates it.
    async fn open(&self, port: u16) -> Result<(MqttConnection, ConnAckPacket), ConnectionError> {
        let (stream, _) = MqttConnection::dial(port).await?;
        let connect = ConnectPacket {
            version: self.version,
            client_id: self.client_id.clone(),
            clean_start: false,
            session_expiry_secs: NEVER_EXPIRES,
            keep_alive_secs: KEEP_ALIVE_SECS,
            receive_maximum: self.receive_maximum,
            max_packet_bytes: None,
            will: None,
            login: None,
        };
        MqttConnection::open(stream, &connect).await
    }

    /// Interprets Session Present, and records a finding if the session was lost.
    ///
    /// A session may be present on the first successful connect, if the CONNACK of an earlier attempt was lost.
    fn classify_session(&mut self, present: bool) -> SessionStatus {
        match (std::mem::replace(&mut self.session_exists, true), present) {
            (_, true) => SessionStatus::Resumed,
            (false, false) => SessionStatus::New,
            (true, false) => {
                self.stats.record_finding(&format!("P8: the session of {} is gone", self.client_id));
                SessionStatus::Lost
            }
        }
    }

    /// Records a finding if the broker violated the protocol. All other connection errors are expected under faults.
    pub fn report_protocol_error(&self, error: &ConnectionError) {
        if let ConnectionError::Protocol(violation) = error {
            self.stats.record_finding(&format!("{} received {violation}", self.client_id));
        }
    }

    pub fn client_id(&self) -> &str {
        &self.client_id
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn lost_session_is_reported_as_a_finding() {
        let stats = Arc::default();
        let rng = SmallRng::seed_from_u64(1);
        let mut dialer = SessionDialer::new("a".into(), MqttVersion::V5, &Arc::from([1]), &stats, rng);
        assert_eq!(dialer.classify_session(false), SessionStatus::New);
        assert_eq!(dialer.classify_session(true), SessionStatus::Resumed);
        assert!(stats.findings().is_empty());
        assert_eq!(dialer.classify_session(false), SessionStatus::Lost);
        assert_eq!(stats.findings(), ["P8: the session of a is gone"]);
    }
}
