//! One connection of a member of a shared group. It records the messages that it receives and processes.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use tokio::time::{MissedTickBehavior, interval};

use crate::history::shared_group::{ConsumerAction, ConsumerRecord, JobId};
use crate::load::listener::dial_any_node;
use crate::mqtt::link::{ConnectionError, MqttConnection};
use crate::mqtt::wire::{self, AckReply, ConnectPacket, InboundPacket};
use crate::shared_groups::group::GroupUnderTest;
use crate::shared_groups::mixed::MemberRole;

/// The range of the time that a consumer needs for each message.
const PROCESSING_TIME_MS: Range<u64> = 1..15;
/// The same for a slow one. It may exceed the mixed group's `ack_timeout`.
const SLOW_PROCESSING_TIME_MS: Range<u64> = 100..900;
/// Short enough that a consumer pings while it hangs.
const CONSUMER_PING_INTERVAL: Duration = Duration::from_secs(2);

/// A connected consumer. Dropping it closes the socket without a DISCONNECT.
pub struct GroupConsumer<'a> {
    group: &'a GroupUnderTest,
    link: MqttConnection,
    /// The index of this connection in the group's history.
    connection: usize,
    processing_time: Duration,
    role: Option<MemberRole>,
    /// The received messages, oldest first, each with the reply that acknowledges it.
    unacknowledged: VecDeque<(AckReply, JobId)>,
}

impl<'a> GroupConsumer<'a> {
    /// Connects to any node and buffers the SUBSCRIBE. The caller must set a timeout.
    pub async fn connect(
        group: &'a GroupUnderTest,
        connect: &ConnectPacket,
        role: Option<MemberRole>,
        rng: &mut SmallRng,
    ) -> Self {
        let (mut link, _) = dial_any_node(&group.context, connect, rng).await;
        let is_exactly_once = matches!(role, Some(MemberRole::CleanExactlyOnce | MemberRole::PersistentExactlyOnce));
        wire::subscribe(link.output(), connect.version, 1, group.kind.subscription(), 1 + u8::from(is_exactly_once));
        let mut history = group.history.lock();
        let connection = history.connections.len();
        history.connections.push(connect.client_id.clone());
        let range = if role == Some(MemberRole::Slow) { SLOW_PROCESSING_TIME_MS } else { PROCESSING_TIME_MS };
        let processing_time = Duration::from_millis(rng.random_range(range));
        Self { group, link, connection, processing_time, role, unacknowledged: VecDeque::new() }
    }

    /// Receives and acknowledges messages until `end` completes.
    pub async fn work_until(&mut self, end: impl Future<Output = ()>) -> Result<(), ConnectionError> {
        self.serve(true, end).await.inspect_err(|error| self.report_protocol_error(error))
    }

    /// Receives messages and pings, but acknowledges nothing, until `end` completes.
    pub async fn hang_until(&mut self, end: impl Future<Output = ()>) -> Result<(), ConnectionError> {
        self.serve(false, end).await.inspect_err(|error| self.report_protocol_error(error))
    }

    pub fn has_unacknowledged(&self) -> bool {
        !self.unacknowledged.is_empty()
    }

    pub async fn disconnect(self) {
        self.link.disconnect().await;
    }

    async fn serve(&mut self, acknowledges: bool, end: impl Future<Output = ()>) -> Result<(), ConnectionError> {
        let mut end = std::pin::pin!(end);
        let mut pings = interval(CONSUMER_PING_INTERVAL);
        let mut processing = interval(self.processing_time);
        processing.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.link.flush().await?;
            let can_process = acknowledges && self.has_unacknowledged();
            tokio::select! {
                packet = self.link.receive() => self.handle_packet(packet?)?,
                _ = processing.tick(), if can_process => self.process_oldest()?,
                _ = pings.tick() => wire::ping(self.link.output()),
                () = &mut end => return Ok(()),
            }
        }
    }

    fn handle_packet(&mut self, packet: InboundPacket) -> Result<(), ConnectionError> {
        if let InboundPacket::Publish(message) = &packet
            && message.qos > 0
            && message.topic.starts_with(self.group.kind.name())
            && let Some(job) = JobId::from_payload(&message.payload)
        {
            self.record(ConsumerAction::Received, job);
            let reply = if message.qos == 1 { AckReply::PubAck } else { AckReply::PubRec };
            self.unacknowledged.push_back((reply(message.packet_id), job));
            if message.qos == 2 {
                let mut history = self.group.history.lock();
                let client_id = history.connections[self.connection].clone();
                history.exactly_once_receivers.entry(job).or_default().insert(client_id);
            }
            return Ok(());
        }
        match packet {
            InboundPacket::PingResp => Ok(()),
            InboundPacket::SubAck { codes } if codes == [1] || codes == [2] => Ok(()),
            InboundPacket::PubRel(release) => {
                wire::reply(self.link.output(), AckReply::PubComp(release.packet_id));
                Ok(())
            }
            InboundPacket::SubAck { .. } => Err(ConnectionError::Rejected("SUBSCRIBE")),
            InboundPacket::Disconnect { code, .. } => Err(ConnectionError::Disconnected(code)),
            other => Err(ConnectionError::unexpected(other, "a message of its group at QoS 1 or 2")),
        }
    }

    fn process_oldest(&mut self) -> Result<(), ConnectionError> {
        let Some((reply, job)) = self.unacknowledged.pop_front() else { return Ok(()) };
        if job.is_poison() {
            return if self.role == Some(MemberRole::Crashing) { Err(ConnectionError::Closed) } else { Ok(()) };
        }
        // The checker relies on the record preceding the acknowledgement.
        self.record(ConsumerAction::Processed, job);
        wire::reply(self.link.output(), reply);
        Ok(())
    }

    fn record(&self, action: ConsumerAction, job: JobId) {
        let at = self.group.context.recorder.now();
        self.group.history.lock().records.push(ConsumerRecord { connection: self.connection, action, job, at });
    }

    fn report_protocol_error(&self, error: &ConnectionError) {
        if let ConnectionError::Protocol(violation) = error {
            let client_id = self.group.history.lock().connections[self.connection].clone();
            self.group.context.recorder.record_finding(format!("{client_id} received {violation}"));
        }
    }
}
