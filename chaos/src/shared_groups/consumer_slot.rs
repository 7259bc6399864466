//! Starts the consumers of a shared group with new client ids, and makes them leave, crash and hang.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use crate::load::recorded::clean_connect;
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::{ConnectPacket, MqttVersion, NEVER_EXPIRES};
use crate::shared_groups::consumer::GroupConsumer;
use crate::shared_groups::group::{ConsumerScale, GroupKind, GroupUnderTest};
use crate::shared_groups::mixed::{MEMBER_ROLES, MemberRole, SMALL_PACKET_BYTES};

/// The member of the undeclared group whose session never expires.
pub const ANCHOR_CLIENT_ID: &str = "consumer-anchor";
/// The expiry of the other persistent members. It is short, so that sessions end during the run.
const SESSION_EXPIRY_SECS: u32 = 5;
const RECEIVE_MAXIMUM: Range<u16> = 1..40;
/// The range of the time for which a consumer works before it leaves or fails.
const WORKING_TIME_MS: Range<u64> = 1_000..12_000;
/// The range of the time for which a consumer collects unacknowledged messages before it crashes.
const CRASH_DELAY_MS: Range<u64> = 100..800;
/// The range of the duration of a hang, which exceeds the groups' `ack_timeout`.
const HANG_TIME_MS: Range<u64> = 2_500..7_000;
const RESTART_DELAY_MS: Range<u64> = 50..250;
const CRASH_PROBABILITY: f64 = 0.4;
/// How often a consumer that does not crash hangs instead of leaving.
const HANG_PROBABILITY: f64 = 0.5;
/// How often a consumer continues after a hang, and acknowledges messages that the broker has taken back.
const RECOVERY_PROBABILITY: f64 = 0.3;
/// How often the next consumer of a slot keeps the client id, and so resumes a persistent session.
const SAME_CLIENT_ID_PROBABILITY: f64 = 0.2;

/// Runs one consumer after another, while the group's scale includes its index.
pub struct ConsumerSlot {
    group: Arc<GroupUnderTest>,
    index: usize,
    /// Makes the client ids of this slot unique.
    generation: u64,
    rng: SmallRng,
}

impl ConsumerSlot {
    pub fn new(group: Arc<GroupUnderTest>, index: usize, rng: SmallRng) -> Self {
        Self { group, index, generation: 0, rng }
    }

    /// Runs until the group is stopped.
    pub async fn run(mut self) {
        let group = Arc::clone(&self.group);
        let index = self.index;
        loop {
            group.wait_for_scale(|scale| scale.includes(index) || scale == ConsumerScale::Stopped).await;
            if group.scale() == ConsumerScale::Stopped {
                return;
            }
            let connect = self.next_connect();
            let role = self.role();
            let consumer = tokio::select! {
                consumer = GroupConsumer::connect(&group, &connect, role, &mut self.rng) => consumer,
                () = group.wait_for_scale(|scale| !scale.includes(index)) => continue,
            };
            // Faults close connections. The next consumer replaces this one however it ended.
            let _ = self.run_consumer(consumer).await;
            tokio::time::sleep(self.random_duration(RESTART_DELAY_MS)).await;
        }
    }

    fn role(&self) -> Option<MemberRole> {
        (self.group.kind == GroupKind::Mixed).then(|| MEMBER_ROLES[self.index])
    }

    fn next_connect(&mut self) -> ConnectPacket {
        if !self.rng.random_bool(SAME_CLIENT_ID_PROBABILITY) {
            self.generation += 1;
        }
        let client_id = format!("consumer-{}-{}-{}", self.group.kind.name(), self.index, self.generation);
        let connect = match self.group.kind {
            GroupKind::Declared if self.generation.is_multiple_of(4) => clean_connect(client_id, MqttVersion::V311),
            GroupKind::Mixed if self.role() == Some(MemberRole::PersistentExactlyOnce) => {
                persistent_connect(client_id, SESSION_EXPIRY_SECS)
            }
            GroupKind::Declared | GroupKind::Mixed => clean_connect(client_id, MqttVersion::V5),
            GroupKind::Undeclared => persistent_connect(client_id, SESSION_EXPIRY_SECS),
        };
        let max_packet_bytes = (self.role() == Some(MemberRole::SmallPackets)).then_some(SMALL_PACKET_BYTES);
        ConnectPacket { receive_maximum: self.rng.random_range(RECEIVE_MAXIMUM), max_packet_bytes, ..connect }
    }

    async fn run_consumer(&mut self, mut consumer: GroupConsumer<'_>) -> Result<(), ConnectionError> {
        loop {
            let working_time = self.random_duration(WORKING_TIME_MS);
            consumer.work_until(self.end_of_work(working_time)).await?;
            let may_fail = self.group.scale().is_running();
            if may_fail && self.rng.random_bool(CRASH_PROBABILITY) {
                consumer.hang_until(tokio::time::sleep(self.random_duration(CRASH_DELAY_MS))).await?;
                self.group.history.lock().crash_count += u64::from(consumer.has_unacknowledged());
                return Ok(());
            }
            // A consumer that is scaled away does not hang, or the group would rarely be without members.
            let may_hang = may_fail && self.group.scale().includes(self.index);
            if !may_hang || !self.rng.random_bool(HANG_PROBABILITY) {
                consumer.disconnect().await;
                return Ok(());
            }
            let hang_time = self.random_duration(HANG_TIME_MS);
            consumer.hang_until(self.end_of_hang(hang_time)).await?;
            self.group.history.lock().hang_count += u64::from(consumer.has_unacknowledged());
            if !self.rng.random_bool(RECOVERY_PROBABILITY) || !self.group.scale().includes(self.index) {
                return Ok(());
            }
        }
    }

    /// Completes when the slot is scaled away, or after `working_time` unless the drain has begun.
    async fn end_of_work(&self, working_time: Duration) {
        let scaled_away = || self.group.wait_for_scale(|scale| !scale.includes(self.index));
        if tokio::time::timeout(working_time, scaled_away()).await.is_err() && !self.group.scale().is_running() {
            scaled_away().await;
        }
    }

    /// Completes after `hang_time`, or when the group is stopped.
    ///
    /// In the declared group, a consumer that the drain does not need hangs until the end. Only `ack_timeout` can then
    /// free its messages.
    async fn end_of_hang(&self, hang_time: Duration) {
        // Either end of the wait is fine.
        let _ = tokio::time::timeout(hang_time, self.group.wait_until_stopped()).await;
        let scale = self.group.scale();
        if self.group.kind == GroupKind::Declared && !scale.is_running() && !scale.includes(self.index) {
            self.group.wait_until_stopped().await;
        }
    }

    fn random_duration(&mut self, range_ms: Range<u64>) -> Duration {
        Duration::from_millis(self.rng.random_range(range_ms))
    }
}

/// Resumes the session of [`ANCHOR_CLIENT_ID`] for the drain, so that messages that a broker keeps for this member do not
/// count as lost.
pub async fn run_anchor(group: Arc<GroupUnderTest>, mut rng: SmallRng) {
    group.wait_for_scale(|scale| !scale.is_running()).await;
    let connect = persistent_connect(ANCHOR_CLIENT_ID.to_owned(), NEVER_EXPIRES);
    loop {
        let mut consumer = tokio::select! {
            consumer = GroupConsumer::connect(&group, &connect, None, &mut rng) => consumer,
            () = group.wait_until_stopped() => return,
        };
        if consumer.work_until(group.wait_until_stopped()).await.is_ok() {
            return consumer.disconnect().await;
        }
    }
}

fn persistent_connect(client_id: String, session_expiry_secs: u32) -> ConnectPacket {
    ConnectPacket { clean_start: false, session_expiry_secs, ..clean_connect(client_id, MqttVersion::V5) }
}
