//! A publisher of the `fleet` benchmark, which sends one message whenever the schedule triggers it.

use std::time::Instant;

use bytestring::ByteString;
use rollcall_proto::packet::QoS;
use tokio::sync::mpsc;

use super::client::BenchClient;
use super::error::BenchError;
use super::payload::encode_payload;

/// The maximum number of a device's messages that are unacknowledged.
const MAX_IN_FLIGHT: u64 = 100;

/// A connected publisher with a topic of its own.
pub struct FleetDevice {
    pub client: BenchClient,
    pub number: u32,
    pub topic: ByteString,
    pub qos: QoS,
    pub retain: bool,
    pub payload_bytes: usize,
}

impl FleetDevice {
    /// Publishes one message per trigger. Returns when the channel is closed and all messages are acknowledged.
    pub async fn publish(mut self, mut triggers: mpsc::Receiver<()>, run_started: Instant) -> Result<Self, BenchError> {
        let mut sent = 0;
        loop {
            self.client.wait_for_acks(MAX_IN_FLIGHT - 1).await?;
            tokio::select! {
                trigger = triggers.recv() => {
                    let Some(()) = trigger else { break };
                    let payload = encode_payload(self.number, sent, run_started, self.payload_bytes);
                    self.client.enqueue_publish(self.topic.clone(), self.qos, self.retain, payload);
                    sent += 1;
                }
                filled = self.client.read_more() => {
                    filled?;
                    self.client.process_buffered_acks()?;
                }
            }
        }
        self.client.wait_for_acks(0).await?;
        Ok(self)
    }

    /// Deletes the device's retained message, if it has one, and disconnects.
    pub async fn finish(mut self) -> Result<(), BenchError> {
        if self.retain {
            self.client.delete_retained([self.topic]).await?;
        }
        self.client.disconnect().await
    }
}
