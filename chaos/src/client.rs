//! A wrapper around the third-party client `rumqttc` for a single connection. It never reconnects.

use std::time::{Duration, Instant};

use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{
    DisconnectReasonCode, Packet, PubAck, PubAckReason, SubAck, SubscribeReasonCode, UnsubAck, UnsubAckReason,
};
use rumqttc::v5::{AsyncClient, Event, EventLoop, MqttOptions};
use tokio::time::timeout;

/// How long CONNACK, SUBACK and PUBACK may take: longer than a leader failure and an election.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why an operation of a [`RumqttClient`] failed.
#[derive(Debug, thiserror::Error)]
pub enum RumqttError {
    #[error(transparent)]
    Connection(Box<rumqttc::v5::ConnectionError>),
    #[error(transparent)]
    Request(Box<rumqttc::v5::ClientError>),
    #[error("the broker sent a DISCONNECT with reason {0:?}")]
    Disconnected(DisconnectReasonCode),
    /// The acknowledgement of this type of request had a failure code.
    #[error("the broker rejected the {0}")]
    Rejected(&'static str),
    /// The connection is open, but the expected packet did not arrive in time.
    #[error("timed out waiting for the broker")]
    Timeout,
}

fn ensure_granted(granted: bool, request: &'static str) -> Result<(), RumqttError> {
    if granted { Ok(()) } else { Err(RumqttError::Rejected(request)) }
}

/// An MQTT 5.0 connection whose methods wait for the broker's acknowledgement.
pub struct RumqttClient {
    requests: AsyncClient,
    connection: EventLoop,
}

impl RumqttClient {
    /// Connects with a clean session.
    ///
    /// # Errors
    /// After an error it is unknown whether the cluster has counted the connection.
    pub async fn connect(client_id: &str, port: u16) -> Result<Self, RumqttError> {
        let mut options = MqttOptions::new(client_id, "127.0.0.1", port);
        options
            .set_clean_start(true)
            .set_keep_alive(Duration::from_secs(30))
            .set_connection_timeout(RESPONSE_TIMEOUT.as_secs());
        let (requests, connection) = AsyncClient::new(options, 16);
        let mut client = Self { requests, connection };
        client.wait_for(RESPONSE_TIMEOUT, |packet| matches!(packet, Packet::ConnAck(_)).then_some(())).await?;
        Ok(client)
    }

    /// Subscribes at QoS 1 and waits for the SUBACK.
    pub async fn subscribe(&mut self, filter: &str) -> Result<(), RumqttError> {
        let queued = self.requests.subscribe(filter, QoS::AtLeastOnce).await;
        queued.map_err(|error| RumqttError::Request(Box::new(error)))?;
        let granted =
            |ack: &SubAck| ack.return_codes.iter().all(|code| matches!(code, SubscribeReasonCode::Success(_)));
        let response = self.wait_for(RESPONSE_TIMEOUT, |packet| match packet {
            Packet::SubAck(ack) => Some(granted(ack)),
            _ => None,
        });
        ensure_granted(response.await?, "SUBSCRIBE")
    }

    /// Unsubscribes and waits for the UNSUBACK.
    pub async fn unsubscribe(&mut self, filter: &str) -> Result<(), RumqttError> {
        let queued = self.requests.unsubscribe(filter).await;
        queued.map_err(|error| RumqttError::Request(Box::new(error)))?;
        let succeeded = |ack: &UnsubAck| ack.reasons.iter().all(|reason| *reason == UnsubAckReason::Success);
        let response = self.wait_for(RESPONSE_TIMEOUT, |packet| match packet {
            Packet::UnsubAck(ack) => Some(succeeded(ack)),
            _ => None,
        });
        ensure_granted(response.await?, "UNSUBSCRIBE")
    }

    /// Publishes at QoS 1 and waits for the PUBACK.
    pub async fn publish(&mut self, topic: &str, payload: &str) -> Result<(), RumqttError> {
        let queued = self.requests.publish(topic, QoS::AtLeastOnce, false, payload.as_bytes().to_vec()).await;
        queued.map_err(|error| RumqttError::Request(Box::new(error)))?;
        let accepted = |ack: &PubAck| matches!(ack.reason, PubAckReason::Success | PubAckReason::NoMatchingSubscribers);
        let response = self.wait_for(RESPONSE_TIMEOUT, |packet| match packet {
            Packet::PubAck(ack) => Some(accepted(ack)),
            _ => None,
        });
        ensure_granted(response.await?, "PUBLISH")
    }

    /// Waits for the message with this payload.
    pub async fn wait_for_message(&mut self, payload: &str, max_wait: Duration) -> Result<(), RumqttError> {
        let select = |packet: &Packet| match packet {
            Packet::Publish(message) if message.payload == payload.as_bytes() => Some(()),
            _ => None,
        };
        self.wait_for(max_wait, select).await
    }

    /// Sends DISCONNECT; dropping a client without it closes the socket abruptly.
    pub async fn disconnect(mut self) {
        if self.requests.disconnect().await.is_ok() {
            // The wait ends with an error when the broker closes the connection.
            let _ = self.wait_for::<()>(RESPONSE_TIMEOUT, |_| None).await;
        }
    }

    async fn wait_for<T>(
        &mut self,
        max_wait: Duration,
        select: impl Fn(&Packet) -> Option<T>,
    ) -> Result<T, RumqttError> {
        let started = Instant::now();
        loop {
            match timeout(max_wait.saturating_sub(started.elapsed()), self.connection.poll()).await {
                Err(_) => return Err(RumqttError::Timeout),
                Ok(Err(error)) => return Err(RumqttError::Connection(Box::new(error))),
                Ok(Ok(Event::Incoming(Packet::Disconnect(disconnect)))) => {
                    return Err(RumqttError::Disconnected(disconnect.reason_code));
                }
                Ok(Ok(Event::Incoming(packet))) => {
                    if let Some(found) = select(&packet) {
                        return Ok(found);
                    }
                }
                Ok(Ok(Event::Outgoing(_))) => {}
            }
        }
    }
}
