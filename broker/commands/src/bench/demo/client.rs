//! One simulated client of the demo: it connects, subscribes, publishes, loses its connection and reconnects.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use rand::random_range;
use rollcall_proto::packet::{QoS, Will};
use rollcall_proto::properties::WillProperties;
use rollcall_util::clock::wall_ms;
use rollcall_util::retry::Backoff;
use serde_json::Value;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::bench::client::{BenchClient, ConnectOptions};
use crate::bench::error::BenchError;

const KEEP_ALIVE_SECS: u16 = 60;
/// How often a client pings. If it receives nothing between two pings, it reconnects.
const PING_INTERVAL: Duration = Duration::from_secs(30);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));
/// How many connections of a flapping client end immediately, so that it is marked as flapping within seconds. It is
/// the default of `presence.flapping_connects`.
const INITIAL_FLAPS: u32 = 10;
/// How long a mostly offline client stays offline. It reconnects long before its queue is full.
const LONG_OUTAGE: Duration = Duration::from_secs(30 * 60);
/// The period with which all publish rates rise and fall.
const LOAD_PERIOD_MS: u64 = 240_000;

/// The identity and behaviour of a simulated client.
#[derive(Default)]
pub(super) struct ClientProfile {
    pub client_id: String,
    pub username: String,
    pub password: Option<&'static str>,
    pub is_persistent: bool,
    /// The topic of a retained `online`, which the client's will replaces with `offline`.
    pub status_topic: Option<String>,
    pub subscriptions: Vec<(String, QoS)>,
    pub telemetry: Option<Telemetry>,
    pub connectivity: Connectivity,
}

/// The messages that a client publishes periodically.
pub(super) struct Telemetry {
    pub topic: String,
    pub qos: QoS,
    /// The mean time between two messages.
    pub interval: Duration,
    pub payload: fn() -> Value,
}

/// How reliable a client's network is.
#[derive(Clone, Copy, Default)]
pub(super) enum Connectivity {
    #[default]
    Stable,
    Flapping,
    MostlyOffline,
}

impl Connectivity {
    /// Returns how long the client's next connection lasts, and how long it is offline afterwards.
    fn next_cycle(self, completed_cycles: u32) -> (Duration, Duration) {
        let seconds = |min, max| Duration::from_secs_f64(random_range(min..max));
        match self {
            Self::Stable => (Duration::MAX, Duration::ZERO),
            Self::Flapping if completed_cycles < INITIAL_FLAPS => (seconds(0.1, 0.2), seconds(0.3, 0.5)),
            Self::Flapping => (seconds(8.0, 20.0), seconds(2.0, 6.0)),
            Self::MostlyOffline => (seconds(1.0, 4.0), LONG_OUTAGE),
        }
    }
}

/// Runs a client forever. It starts with the listener `address_index`, and uses the next one after each failure.
pub(super) async fn run(
    profile: ClientProfile,
    addresses: Arc<[String]>,
    mut address_index: usize,
    start_delay: Duration,
) {
    sleep(start_delay).await;
    let mut backoff = RECONNECT_BACKOFF;
    let mut completed_cycles: u32 = 0;
    loop {
        let (online_time, offline_time) = profile.connectivity.next_cycle(completed_cycles);
        if let Ok(client) = connect(&profile, &addresses[address_index % addresses.len()]).await {
            backoff.reset();
            // The timeout drops the connection without a DISCONNECT, as a network outage would.
            if timeout(online_time, exchange_messages(&profile, client)).await.is_err() {
                completed_cycles = completed_cycles.saturating_add(1);
                sleep(offline_time).await;
                continue;
            }
        }
        address_index += 1;
        sleep(backoff.next_delay_with_jitter()).await;
    }
}

/// Connects, subscribes and publishes the client's status.
pub(super) async fn connect(profile: &ClientProfile, address: &str) -> Result<BenchClient, BenchError> {
    let status_topic = profile.status_topic.as_deref().map(ByteString::from);
    let will = status_topic.clone().map(|topic| Will {
        topic,
        payload: Bytes::from_static(b"offline"),
        qos: QoS::AtLeastOnce,
        retain: true,
        properties: WillProperties::default(),
    });
    let options = ConnectOptions {
        client_id: profile.client_id.clone(),
        username: Some(&profile.username),
        password: profile.password,
        is_clean: !profile.is_persistent,
        keep_alive_secs: KEEP_ALIVE_SECS,
        will,
        tls: None,
        response_timeout: RESPONSE_TIMEOUT,
    };
    let mut client = BenchClient::connect_with(address, options).await?;
    for (filter, qos) in &profile.subscriptions {
        client.enqueue_subscribe(filter.as_str().into(), *qos);
    }
    if let Some(topic) = status_topic {
        client.enqueue_publish(topic, QoS::AtLeastOnce, true, Bytes::from_static(b"online"));
    }
    client.wait_for_acks(0).await?;
    Ok(client)
}

/// Publishes telemetry, acknowledges messages and pings, until the connection fails.
async fn exchange_messages(profile: &ClientProfile, mut client: BenchClient) -> Result<(), BenchError> {
    let interval = profile.telemetry.as_ref().map_or(PING_INTERVAL, |telemetry| telemetry.interval);
    let mut publish_at = Instant::now() + interval.mul_f64(random_range(0.0..1.0));
    let mut ping_at = Instant::now() + PING_INTERVAL;
    let mut has_received = true;
    loop {
        client.process_buffered_acks()?;
        let flushed = timeout(RESPONSE_TIMEOUT, client.flush()).await;
        flushed.map_err(|_| client.disconnected_error(io::ErrorKind::TimedOut.into()))??;
        tokio::select! {
            received = client.read_more() => {
                received?;
                has_received = true;
            }
            () = sleep_until(publish_at) => {
                if let Some(Telemetry { topic, qos, payload, .. }) = &profile.telemetry {
                    client.enqueue_publish(topic.as_str().into(), *qos, false, payload().to_string().into());
                }
                publish_at = Instant::now() + vary_interval(interval);
            }
            () = sleep_until(ping_at) => {
                if !has_received {
                    return Err(client.disconnected_error(io::ErrorKind::TimedOut.into()));
                }
                has_received = false;
                client.enqueue_ping();
                ping_at = Instant::now() + PING_INTERVAL;
            }
        }
    }
}

/// Varies an interval randomly and with [`LOAD_PERIOD_MS`], so that charts of the message rate are not flat.
fn vary_interval(mean: Duration) -> Duration {
    let phase = (wall_ms() % LOAD_PERIOD_MS) as f64 / LOAD_PERIOD_MS as f64;
    let load_factor = 1.0 + 0.2 * (phase * std::f64::consts::TAU).sin();
    mean.mul_f64(load_factor * random_range(0.7..1.3))
}
