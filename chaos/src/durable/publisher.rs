//! A publisher with a persistent session. It publishes in bursts at a limited rate, and resends until every message is
//! acknowledged.

use std::sync::Arc;
use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at};

use crate::durable::dial::{DialedConnection, SessionDialer, SessionStatus};
use crate::durable::phase::WorkloadPhase;
use crate::durable::plan::{StreamId, StreamPlan, encode_payload};
use crate::durable::publisher_session::{AckOutcome, InFlightMessage, PublisherSession};
use crate::durable::stats::WorkloadStats;
use crate::mqtt::link::{ConnectionError, MqttConnection, PING_INTERVAL};
use crate::mqtt::wire::{self, AckReply, InboundPacket, MqttVersion, PublishPacket};

/// The range of the number of messages in a burst. Ordering bugs only show among messages that are in flight together.
const BURST_SIZE: std::ops::RangeInclusive<usize> = 1..=7;
const MEAN_BURST_SIZE: f64 = 4.0;
/// The range of the time after which a publisher drops its own connection.
const CONNECTION_LIFETIME_MS: std::ops::Range<u64> = 500..12_000;
/// How long to wait for the last acknowledgements once all faults are healed.
const FINAL_ACK_TIMEOUT: Duration = Duration::from_secs(60);

/// The task that publishes the streams of one publisher.
pub struct StreamPublisher {
    pub number: u16,
    pub plan: Arc<StreamPlan>,
    pub dialer: SessionDialer,
    pub state: PublisherSession,
    pub phase: watch::Receiver<WorkloadPhase>,
    pub stats: Arc<WorkloadStats>,
    pub rng: SmallRng,
    /// Messages per second.
    pub rate: f64,
    pub max_in_flight: usize,
}

impl StreamPublisher {
    /// Publishes until the phase changes, then waits for the outstanding acknowledgements. Messages still in flight in
    /// the returned session were never acknowledged.
    pub async fn run(mut self) -> PublisherSession {
        let mut finish = self.phase.clone();
        let deadline = async move {
            // The sender outlives all publishers.
            let _ = finish.wait_for(|phase| *phase != WorkloadPhase::Publishing).await;
            tokio::time::sleep(FINAL_ACK_TIMEOUT).await;
        };
        tokio::select! {
            () = self.publish_and_reconnect() => {}
            () = deadline => {}
        }
        self.state
    }

    fn is_publishing(&self) -> bool {
        *self.phase.borrow() == WorkloadPhase::Publishing
    }

    async fn publish_and_reconnect(&mut self) {
        while self.is_publishing() || !self.state.is_empty() {
            let DialedConnection { mut link, session, receive_maximum } = self.dialer.dial().await;
            if session == SessionStatus::Lost {
                self.state.discard_released();
            }
            // Only MQTT 5 can refuse a single message.
            if link.version() == MqttVersion::V5 {
                self.state.record_possible_refusals();
            }
            self.max_in_flight = self.max_in_flight.min(receive_maximum.into());
            let served = match self.resend_in_flight(&mut link, session).await {
                Ok(()) => self.serve(&mut link).await,
                Err(error) => Err(error),
            };
            match served {
                Err(error) => self.dialer.report_protocol_error(&error),
                Ok(()) if self.is_publishing() => {}
                Ok(()) => link.disconnect().await,
            }
        }
    }

    /// Resends the in-flight messages of the previous connection, in their original order.
    async fn resend_in_flight(
        &mut self,
        link: &mut MqttConnection,
        session: SessionStatus,
    ) -> Result<(), ConnectionError> {
        for in_flight in self.state.in_flight() {
            if in_flight.released {
                wire::reply(link.output(), AckReply::PubRel(in_flight.packet_id));
            } else {
                write_publish(link, &self.plan, in_flight, session == SessionStatus::Resumed);
            }
        }
        link.flush().await
    }

    /// Publishes on one connection until it ends. Returns `Ok` if the publisher ended it on purpose.
    async fn serve(&mut self, link: &mut MqttConnection) -> Result<(), ConnectionError> {
        let period = Duration::from_secs_f64(MEAN_BURST_SIZE / self.rate);
        let mut bursts = interval_at(Instant::now() + period, period);
        bursts.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut keep_alive = interval(PING_INTERVAL);
        let drop_at = Instant::now() + Duration::from_millis(self.rng.random_range(CONNECTION_LIFETIME_MS));
        loop {
            if !self.is_publishing() && self.state.is_empty() {
                return Ok(());
            }
            tokio::select! {
                packet = link.receive() => {
                    let mut next = Some(packet?);
                    while let Some(packet) = next {
                        self.handle_packet(link, &packet)?;
                        next = link.try_receive()?;
                    }
                    link.flush().await?;
                }
                _ = bursts.tick(), if self.is_publishing() => {
                    self.publish_burst(link);
                    link.flush().await?;
                    if Instant::now() > drop_at {
                        // Drop the connection with messages in flight, so that their acknowledgements are lost.
                        return Ok(());
                    }
                }
                _ = keep_alive.tick() => link.keep_alive().await?,
                _ = self.phase.changed() => {}
            }
        }
    }

    /// Publishes a burst, mostly to one topic and at QoS 1 or 2, as far as the in-flight limit allows.
    fn publish_burst(&mut self, link: &mut MqttConnection) {
        let favourite = self.rng.random_range(0..self.plan.topics);
        for _ in 0..self.rng.random_range(BURST_SIZE) {
            if self.state.len() >= self.max_in_flight {
                return;
            }
            let other = self.rng.random_bool(0.3);
            let topic = if other { self.rng.random_range(0..self.plan.topics) } else { favourite };
            let stream = StreamId { publisher: self.number, topic, qos: self.rng.random_range(1..=2) };
            let in_flight = self.state.start_message(stream, std::time::Instant::now());
            write_publish(link, &self.plan, &in_flight, false);
        }
    }

    fn handle_packet(&mut self, link: &mut MqttConnection, packet: &InboundPacket) -> Result<(), ConnectionError> {
        match packet {
            InboundPacket::PingResp => return Ok(()),
            InboundPacket::Disconnect { code, .. } => return Err(ConnectionError::Disconnected(*code)),
            _ => {}
        }
        let outcome = self.state.handle_ack(packet, std::time::Instant::now())?;
        match outcome {
            AckOutcome::Acknowledged => WorkloadStats::increment(&self.stats.acknowledged),
            AckOutcome::Rejected | AckOutcome::Completed => {}
            AckOutcome::Received => {
                WorkloadStats::increment(&self.stats.acknowledged);
                if let InboundPacket::PubRec(ack) = packet {
                    wire::reply(link.output(), AckReply::PubRel(ack.packet_id));
                }
            }
        }
        Ok(())
    }
}

fn write_publish(link: &mut MqttConnection, plan: &StreamPlan, in_flight: &InFlightMessage, duplicate: bool) {
    let InFlightMessage { packet_id, stream, number, .. } = *in_flight;
    let topic = plan.topic(stream.publisher, stream.topic);
    let payload = encode_payload(stream, number);
    let version = link.version();
    let message = PublishPacket { qos: stream.qos, duplicate, retain: false, packet_id, topic, payload };
    wire::publish(link.output(), version, &message);
}
