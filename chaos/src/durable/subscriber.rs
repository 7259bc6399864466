//! A subscriber with a persistent session. It reconnects whenever its connection ends, and records and acknowledges
//! every message.

use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::time::{Instant, interval, sleep_until};

use crate::durable::dial::{SessionDialer, SessionStatus};
use crate::durable::phase::WorkloadPhase;
use crate::durable::plan::{OnlinePattern, StreamPlan};
use crate::durable::stats::WorkloadStats;
use crate::durable::subscriber_session::SubscriberSession;
use crate::mqtt::link::{ConnectionError, MqttConnection, PING_INTERVAL};
use crate::mqtt::wire::{self, AckReply, InboundPacket};

/// The range of the time for which an always-online subscriber keeps one connection.
const CONNECTION_LIFETIME_MS: std::ops::Range<u64> = 1_000..25_000;
/// The range of the time for which an intermittent subscriber stays online.
const INTERMITTENT_ONLINE_MS: std::ops::Range<u64> = 100..3_000;
/// The range of the time for which an intermittent subscriber stays offline.
const INTERMITTENT_OFFLINE_MS: std::ops::Range<u64> = 1_000..12_000;
/// How long a connection that is due to end waits for one more message, so that it can be dropped right after it.
const LAST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(1);
/// A timeout that is longer than any run.
const NO_TIME_LIMIT: Duration = Duration::from_secs(1 << 30);

/// The task that receives the streams for one subscriber.
pub struct StreamSubscriber {
    pub number: usize,
    pub plan: Arc<StreamPlan>,
    pub dialer: SessionDialer,
    /// The session state and the received messages. It is shared with the workload, which audits it during the drain.
    pub state: Arc<Mutex<SubscriberSession>>,
    pub phase: watch::Receiver<WorkloadPhase>,
    pub stats: Arc<WorkloadStats>,
    pub rng: SmallRng,
    /// The connection that is carried over from [`Self::create_session`] or from the previous phase.
    pub link: Option<MqttConnection>,
}

impl StreamSubscriber {
    /// Connects and subscribes. The connection stays open only if this subscriber is always online.
    ///
    /// # Errors
    /// Fails if the subscription is rejected or granted at a lower QoS.
    pub async fn create_session(&mut self) -> anyhow::Result<()> {
        loop {
            let mut link = self.connect().await;
            match self.subscribe(&mut link).await {
                Ok(codes) if codes == [2] => {
                    match self.plan.online_pattern(self.number) {
                        OnlinePattern::Always => self.link = Some(link),
                        OnlinePattern::Never | OnlinePattern::Intermittent => link.disconnect().await,
                    }
                    return Ok(());
                }
                Ok(codes) => bail!("{} got the SUBACK codes {codes:02x?} instead of QoS 2", self.dialer.client_id()),
                Err(error) => self.dialer.report_protocol_error(&error),
            }
        }
    }

    /// Subscribes and returns the codes of the SUBACK. Messages may arrive before it.
    async fn subscribe(&mut self, link: &mut MqttConnection) -> Result<Vec<u8>, ConnectionError> {
        let version = link.version();
        let filter = self.plan.filter_text(self.number);
        wire::subscribe(link.output(), version, 1, &filter, 2);
        loop {
            link.flush().await?;
            match link.receive().await? {
                InboundPacket::SubAck { codes } => return Ok(codes),
                other => self.handle_packet(link, &other)?,
            }
        }
    }

    /// Connects to the session, and subscribes again if the broker has lost it.
    async fn connect(&mut self) -> MqttConnection {
        loop {
            let mut dialed = self.dialer.dial().await;
            if dialed.session != SessionStatus::Lost {
                return dialed.link;
            }
            self.state.lock().reset_packet_ids();
            match self.subscribe(&mut dialed.link).await {
                Ok(_) => return dialed.link,
                Err(error) => self.dialer.report_protocol_error(&error),
            }
        }
    }

    /// Connects and disconnects according to the subscriber's pattern until the workload is done.
    pub async fn run(mut self) {
        let pattern = self.plan.online_pattern(self.number);
        loop {
            let phase = *self.phase.borrow_and_update();
            let (online_time, offline_time) = match (phase, pattern) {
                (WorkloadPhase::Done, _) => break,
                (WorkloadPhase::Draining, _) => (None, None),
                (WorkloadPhase::Publishing | WorkloadPhase::AwaitingAcks, OnlinePattern::Always) => {
                    (Some(self.random_duration(CONNECTION_LIFETIME_MS)), None)
                }
                (WorkloadPhase::Publishing | WorkloadPhase::AwaitingAcks, OnlinePattern::Intermittent) => (
                    Some(self.random_duration(INTERMITTENT_ONLINE_MS)),
                    Some(self.random_duration(INTERMITTENT_OFFLINE_MS)),
                ),
                (WorkloadPhase::Publishing | WorkloadPhase::AwaitingAcks, OnlinePattern::Never) => {
                    self.wait_for_phase_change(NO_TIME_LIMIT).await;
                    continue;
                }
            };
            if let Err(error) = self.run_connection(online_time.unwrap_or(NO_TIME_LIMIT)).await {
                self.dialer.report_protocol_error(&error);
            }
            let same_phase = *self.phase.borrow() == phase;
            if let Some(offline_time) = offline_time.filter(|_| same_phase) {
                self.wait_for_phase_change(offline_time).await;
            }
        }
        if let Some(link) = self.link.take() {
            link.disconnect().await;
        }
    }

    fn random_duration(&mut self, range: std::ops::Range<u64>) -> Duration {
        Duration::from_millis(self.rng.random_range(range))
    }

    /// Waits until the phase changes or `timeout` passes.
    async fn wait_for_phase_change(&mut self, timeout: Duration) {
        // Either end of the wait is fine; the sender outlives all subscribers.
        let _ = tokio::time::timeout(timeout, self.phase.changed()).await;
    }

    /// Receives on one connection until it ends. If the phase changes first, the connection is kept for the next call.
    async fn run_connection(&mut self, online_time: Duration) -> Result<(), ConnectionError> {
        let mut phase_changes = self.phase.clone();
        let link = match self.link.take() {
            Some(link) => link,
            None => tokio::select! {
                link = self.connect() => link,
                _ = phase_changes.wait_for(|phase| *phase == WorkloadPhase::Done) => return Ok(()),
            },
        };
        self.serve(link, online_time).await
    }

    async fn serve(&mut self, mut link: MqttConnection, online_time: Duration) -> Result<(), ConnectionError> {
        let drop_at = Instant::now() + online_time;
        let mut keep_alive = interval(PING_INTERVAL);
        loop {
            tokio::select! {
                packet = link.receive() => {
                    let mut next = Some(packet?);
                    while let Some(packet) = next {
                        self.handle_packet(&mut link, &packet)?;
                        next = link.try_receive()?;
                    }
                    if Instant::now() > drop_at {
                        // Drop the connection between recording and acknowledging, where a delivery is most in doubt.
                        return Ok(());
                    }
                    link.flush().await?;
                }
                _ = keep_alive.tick() => link.keep_alive().await?,
                () = sleep_until(drop_at + LAST_MESSAGE_TIMEOUT) => {
                    link.disconnect().await;
                    return Ok(());
                }
                _ = self.phase.changed() => {
                    self.link = Some(link);
                    return Ok(());
                }
            }
        }
    }

    /// Records a packet and buffers its acknowledgement, which the next flush sends.
    fn handle_packet(&mut self, link: &mut MqttConnection, packet: &InboundPacket) -> Result<(), ConnectionError> {
        let reply = match packet {
            InboundPacket::Publish(publish) => {
                let recorded = self.state.lock().handle_publish(&self.plan, publish);
                match (recorded, publish.qos) {
                    (Ok(reply), _) => reply,
                    (Err(violation), qos) => {
                        self.stats.record_finding(&format!("{} received {violation}", self.dialer.client_id()));
                        match qos {
                            0 => return Ok(()),
                            1 => AckReply::PubAck(publish.packet_id),
                            _ => AckReply::PubRec(publish.packet_id),
                        }
                    }
                }
            }
            InboundPacket::PubRel(ack) => self.state.lock().handle_pubrel(ack.packet_id),
            InboundPacket::PingResp => return Ok(()),
            InboundPacket::Disconnect { code, .. } => return Err(ConnectionError::Disconnected(*code)),
            other => return Err(ConnectionError::unexpected(other.clone(), "a PUBLISH or PUBREL")),
        };
        wire::reply(link.output(), reply);
        Ok(())
    }
}
