//! Publishes numbered messages to the shared groups under one client id, and moves between nodes.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use rand::Rng;
use rand::rngs::SmallRng;
use tokio::time::timeout;

use crate::history::shared_group::{FIRST_MIXED_KEY, JobId, JobKind};
use crate::load::LoadContext;
use crate::load::listener::dial_any_node;
use crate::load::recorded::{RESPONSE_TIMEOUT, clean_connect};
use crate::mqtt::link::{ConnectionError, MqttConnection};
use crate::mqtt::wire::{self, AckReply, InboundPacket, MqttVersion, PublishPacket};
use crate::shared_groups::group::{GroupKind, GroupUnderTest};
use crate::shared_groups::mixed::LARGE_PAYLOAD_BYTES;

/// The range of the number of messages that are in flight together.
const BURST_SIZE: Range<u16> = 1..12;
const BURST_PAUSE_MS: Range<u64> = 100..400;
const BURSTS_PER_CONNECTION: Range<u32> = 1..20;
/// A publisher uses several topics, because the strategy `client` keeps the order across them.
const TOPICS_PER_PUBLISHER: u32 = 3;
/// How often a publisher closes its connection with a burst in flight, instead of sending a DISCONNECT.
const ABORT_PROBABILITY: f64 = 0.3;

/// The messages that await their PUBACK, with the index of their group, by packet id.
type InFlightJobs = HashMap<u16, (usize, JobId)>;

/// Publishes until the clients of the run must finish.
pub async fn run(context: LoadContext, groups: Vec<Arc<GroupUnderTest>>, number: usize, rng: SmallRng) {
    let version = if number.is_multiple_of(2) { MqttVersion::V5 } else { MqttVersion::V311 };
    let connect = clean_connect(format!("producer-{number}"), version);
    let mut stop = context.stop.clone();
    let last_job = JobId { key: number, number: 0 };
    let mut publisher = JobPublisher { context: &context, groups, last_job, rng };
    while context.is_running() {
        let (link, _) = tokio::select! {
            dialed = dial_any_node(&context, &connect, &mut publisher.rng) => dialed,
            _ = stop.wait_for(|stop| *stop) => return,
        };
        if let Err(ConnectionError::Protocol(violation)) = publisher.publish_on(link).await {
            context.recorder.record_finding(format!("{} received {violation}", connect.client_id));
        }
    }
}

struct JobPublisher<'a> {
    context: &'a LoadContext,
    groups: Vec<Arc<GroupUnderTest>>,
    last_job: JobId,
    rng: SmallRng,
}

impl JobPublisher<'_> {
    /// Publishes some bursts, and closes the connection.
    async fn publish_on(&mut self, mut link: MqttConnection) -> Result<(), ConnectionError> {
        for _ in 0..self.rng.random_range(BURSTS_PER_CONNECTION) {
            let in_flight = self.send_burst(&mut link).await?;
            let acknowledged = timeout(RESPONSE_TIMEOUT, self.record_pubacks(&mut link, in_flight)).await;
            acknowledged
                .map_err(|_| ConnectionError::Timeout { expected: "a PUBACK", timeout: RESPONSE_TIMEOUT })??;
            self.context.sleep_random(&mut self.rng, BURST_PAUSE_MS).await;
            if !self.context.is_running() {
                break;
            }
        }
        if self.rng.random_bool(ABORT_PROBABILITY) {
            self.send_burst(&mut link).await?;
        } else {
            link.disconnect().await;
        }
        Ok(())
    }

    async fn send_burst(&mut self, link: &mut MqttConnection) -> Result<InFlightJobs, ConnectionError> {
        let version = link.version();
        let mut in_flight = InFlightJobs::new();
        for packet_id in 1..=self.rng.random_range(BURST_SIZE) {
            let group = self.rng.random_range(0..self.groups.len());
            let (job, topic) = self.next_job(self.groups[group].kind);
            let padded_len = if job.kind() == JobKind::Large { LARGE_PAYLOAD_BYTES } else { 0 };
            let payload = format!("{:padded_len$}", job.to_string()).into_bytes();
            let qos = if job.kind() == JobKind::ExactlyOnce { 2 } else { 1 };
            let message = PublishPacket { qos, duplicate: false, retain: false, packet_id, topic, payload };
            wire::publish(link.output(), version, &message);
            in_flight.insert(packet_id, (group, job));
        }
        link.flush().await?;
        Ok(in_flight)
    }

    /// Returns the next message for a group, with its topic.
    fn next_job(&mut self, group: GroupKind) -> (JobId, String) {
        self.last_job.number += 1;
        let publisher = self.last_job.key;
        if group != GroupKind::Mixed {
            return (
                self.last_job,
                format!("{}/{publisher}/{}", group.name(), self.rng.random_range(0..TOPICS_PER_PUBLISHER)),
            );
        }
        let topic_count = JobKind::TOPICS.len();
        let key = FIRST_MIXED_KEY + publisher * topic_count + self.rng.random_range(0..topic_count);
        let job = JobId { key, ..self.last_job };
        (job, format!("{}/{:?}/{key}", group.name(), job.kind()))
    }

    /// Waits for the PUBACKs and PUBCOMPs of a burst, and records each one that reports success.
    async fn record_pubacks(
        &self,
        link: &mut MqttConnection,
        mut in_flight: InFlightJobs,
    ) -> Result<(), ConnectionError> {
        while !in_flight.is_empty() {
            let ack = match link.receive().await? {
                InboundPacket::PubRec(ack) if ack.code < wire::MIN_FAILURE_CODE => {
                    wire::reply(link.output(), AckReply::PubRel(ack.packet_id));
                    link.flush().await?;
                    continue;
                }
                InboundPacket::PubAck(ack) | InboundPacket::PubRec(ack) | InboundPacket::PubComp(ack) => ack,
                InboundPacket::Disconnect { code, .. } => return Err(ConnectionError::Disconnected(code)),
                other => return Err(ConnectionError::unexpected(other, "a PUBACK")),
            };
            let unknown = || ConnectionError::unexpected(InboundPacket::PubAck(ack), "a PUBACK of a message in flight");
            let (group, job) = in_flight.remove(&ack.packet_id).ok_or_else(unknown)?;
            if ack.code < wire::MIN_FAILURE_CODE {
                self.groups[group].history.lock().acknowledged.insert(job, self.context.recorder.now());
            }
        }
        Ok(())
    }
}
