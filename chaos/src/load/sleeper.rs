//! Tests session and message expiry, for P12: a client goes offline for clearly less or clearly more than the time to
//! live.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use crate::history::{ExpiryProbe, RunTime};
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::load::{DELIVERY_TIMEOUT, LoadContext};
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::{ConnectPacket, MqttVersion};

/// The range of the session and message expiry intervals.
const TTL_SECS: std::ops::Range<u32> = 3..7;
/// Keeps the session alive while the expiry of a message is tested.
const LONG_SESSION_EXPIRY_SECS: u32 = 600;
/// An expiring message, and a marker behind it that does not expire. If the marker arrives first, the message has
/// expired.
const PROBE_PAYLOADS: [&str; 2] = ["ends soon", "does not end"];

/// Tests sessions and messages at random until the workload stops.
pub async fn run(context: LoadContext, worker: usize, mut rng: SmallRng) {
    let mut number = 0u64;
    while context.is_running() {
        number += 1;
        let prober = ExpiryProber { context: &context, worker, client_id: format!("sleeper-{worker}.{number}") };
        let ttl_secs = rng.random_range(TTL_SECS);
        let result = if rng.random_bool(0.5) {
            prober.probe_session_expiry(ttl_secs, &mut rng).await
        } else {
            prober.probe_message_expiry(ttl_secs, &mut rng).await
        };
        if result.is_err() {
            context.sleep_random(&mut rng, 50..250).await;
        }
    }
}

struct ExpiryProber<'a> {
    context: &'a LoadContext,
    worker: usize,
    client_id: String,
}

impl ExpiryProber<'_> {
    async fn probe_session_expiry(&self, ttl_secs: u32, rng: &mut SmallRng) -> Result<(), ConnectionError> {
        let connection = self.subscribe(ttl_secs, rng).await?;
        let (left_at, closed_at) = if rng.random_bool(0.5) {
            (connection.disconnect().await, self.context.recorder.now())
        } else {
            let left_at = connection.abort();
            (left_at, left_at)
        };
        self.stay_offline(ttl_secs, rng).await;
        let (requested_at, connection) = self.resume_session(rng).await?;
        self.record_probe(
            "the session",
            ttl_secs,
            (left_at, closed_at),
            (requested_at, connection.granted_at()),
            connection.session_present,
        );
        connection.disconnect().await;
        Ok(())
    }

    async fn probe_message_expiry(&self, ttl_secs: u32, rng: &mut SmallRng) -> Result<(), ConnectionError> {
        self.subscribe(LONG_SESSION_EXPIRY_SECS, rng).await?.disconnect().await;
        let publisher = clean_connect(format!("caller-{}", self.worker), MqttVersion::V5);
        let mut publisher = RecordedConnection::open(self.context, self.context.random_node(rng), &publisher).await?;
        let sent_at = self.context.recorder.now();
        publisher.publish_with_expiry(ttl_secs, &self.topic(), PROBE_PAYLOADS[0]).await?;
        let started_between = (sent_at, self.context.recorder.now());
        publisher.publish(&self.topic(), PROBE_PAYLOADS[1], false).await?;
        publisher.disconnect().await;
        self.stay_offline(ttl_secs, rng).await;
        let (requested_at, mut connection) = self.resume_session(rng).await?;
        let first = connection
            .find_message(DELIVERY_TIMEOUT, |message| Some(message.payload == PROBE_PAYLOADS[0].as_bytes()))
            .await?;
        if let Some(present) = first {
            self.record_probe(
                "the message",
                ttl_secs,
                started_between,
                (requested_at, self.context.recorder.now()),
                present,
            );
        }
        connection.disconnect().await;
        Ok(())
    }

    fn topic(&self) -> String {
        format!("sleepers/{}", self.client_id)
    }

    async fn subscribe(
        &self,
        session_expiry_secs: u32,
        rng: &mut SmallRng,
    ) -> Result<RecordedConnection, ConnectionError> {
        let connect = ConnectPacket { session_expiry_secs, ..clean_connect(self.client_id.clone(), MqttVersion::V5) };
        let mut connection = RecordedConnection::open(self.context, self.context.random_node(rng), &connect).await?;
        connection.subscribe(&self.topic(), 1).await?;
        Ok(connection)
    }

    /// Sleeps for clearly less or clearly more than `ttl_secs`.
    async fn stay_offline(&self, ttl_secs: u32, rng: &mut SmallRng) {
        let ttl_ms = u64::from(ttl_secs) * 1_000;
        let offline_ms = if rng.random_bool(0.6) { 100..ttl_ms - 1_000 } else { ttl_ms + 2_500..ttl_ms + 5_000 };
        self.context.sleep_random(rng, offline_ms).await;
    }

    /// Reconnects with an expiry of 0, so that the session ends afterwards. Also returns when the attempt started.
    async fn resume_session(&self, rng: &mut SmallRng) -> Result<(RunTime, RecordedConnection), ConnectionError> {
        let connect = ConnectPacket { clean_start: false, ..clean_connect(self.client_id.clone(), MqttVersion::V5) };
        let requested_at = self.context.recorder.now();
        Ok((requested_at, RecordedConnection::open(self.context, self.context.random_node(rng), &connect).await?))
    }

    fn record_probe(
        &self,
        description: &str,
        ttl_secs: u32,
        started_between: (RunTime, RunTime),
        (requested_at, responded_at): (RunTime, RunTime),
        present: bool,
    ) {
        let description = format!("{description} of {}", self.client_id);
        let ttl = Duration::from_secs(ttl_secs.into());
        let probe = ExpiryProbe { description, ttl, started_between, requested_at, responded_at, present };
        self.context.recorder.update(|history| history.expiry_probes.push(probe));
    }
}
