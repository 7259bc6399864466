//! Clients with wills whose connections end in every possible way, for P7.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use crate::history::{RegisteredWill, RunTime, SessionResumption, WillDisposition};
use crate::load::LoadContext;
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::mqtt::wire::{self, ConnectPacket, MqttVersion};

/// The Session Expiry Interval of clients with a will delay. It is longer than every delay.
const SESSION_EXPIRY_SECS: u32 = 30;
/// The longest Will Delay Interval. The broker starts it when it notices the end of the connection.
pub const MAX_WILL_DELAY_SECS: u32 = 3;

/// Runs one client after another until the workload stops.
pub async fn run(context: LoadContext, worker: usize, mut rng: SmallRng) {
    let mut number = 0u64;
    while context.is_running() {
        number += 1;
        let delay_secs = if rng.random_bool(0.5) { 0 } else { rng.random_range(1..=MAX_WILL_DELAY_SECS) };
        let requested_at = context.recorder.now();
        let client = WillClient { context: &context, token: format!("{worker}.{number}"), delay_secs, requested_at };
        client.run(&mut rng).await;
        context.sleep_random(&mut rng, 20..300).await;
    }
}

/// A client with a unique will.
struct WillClient<'a> {
    context: &'a LoadContext,
    token: String,
    delay_secs: u32,
    requested_at: RunTime,
}

impl WillClient<'_> {
    fn connect_packet(&self) -> ConnectPacket {
        let session_expiry_secs = if self.delay_secs > 0 { SESSION_EXPIRY_SECS } else { 0 };
        ConnectPacket { session_expiry_secs, ..clean_connect(format!("mortal-{}", self.token), MqttVersion::V5) }
    }

    async fn run(&self, rng: &mut SmallRng) {
        let payload = self.token.as_bytes().to_vec();
        let topic = format!("wills/{}", self.token);
        let will = wire::WillMessage { qos: 2, retain: false, topic, payload, delay_secs: self.delay_secs };
        let connect = ConnectPacket { will: Some(will), ..self.connect_packet() };
        let mut connection = match RecordedConnection::open(self.context, self.context.random_node(rng), &connect).await
        {
            Ok(connection) => connection,
            Err(_) => return self.record(String::new(), WillDisposition::Unknown, self.context.recorder.now()),
        };
        let peer = connection.peer().to_owned();
        if connection.idle_for(Duration::from_millis(rng.random_range(10..1_500))).await.is_err() {
            let ended_at = connection.ended_at();
            return self.record(peer, WillDisposition::Ungraceful, ended_at);
        }
        let (disposition, ended_at) = match rng.random_range(0..5) {
            0 => (WillDisposition::Withdrawn, connection.disconnect().await),
            1 => (WillDisposition::Ungraceful, connection.disconnect_with_will().await),
            2 if self.delay_secs > 1 => self.resume_within_delay(connection, rng).await,
            3 => self.take_over(connection, rng).await,
            _ => (WillDisposition::Ungraceful, connection.abort()),
        };
        self.record(peer, disposition, ended_at);
    }

    /// Drops the connection and resumes the session before the will delay has passed.
    async fn resume_within_delay(
        &self,
        connection: RecordedConnection,
        rng: &mut SmallRng,
    ) -> (WillDisposition, RunTime) {
        let ended_at = connection.abort();
        tokio::time::sleep(Duration::from_millis(rng.random_range(10..400))).await;
        let node = self.context.random_node(rng);
        let resumed = RecordedConnection::open(
            self.context,
            node,
            &ConnectPacket { clean_start: false, ..self.connect_packet() },
        )
        .await;
        let Ok(resumed) = resumed else { return (WillDisposition::Unknown, ended_at) };
        let within_delay = resumed.granted_at() - ended_at < Duration::from_secs(self.delay_secs.into()) * 6 / 10;
        if within_delay {
            let client_id = self.connect_packet().client_id;
            let session_present = resumed.session_present;
            let resumption = SessionResumption {
                client_id,
                disconnected_at: ended_at,
                resumed_at: resumed.granted_at(),
                session_present,
            };
            self.context.recorder.update(|history| history.resumptions.push(resumption));
        }
        resumed.disconnect().await;
        (if within_delay { WillDisposition::Resumed } else { WillDisposition::Unknown }, ended_at)
    }

    /// Connects again with Clean Start, which ends the old session, so that the will is due without its delay.
    async fn take_over(&self, connection: RecordedConnection, rng: &mut SmallRng) -> (WillDisposition, RunTime) {
        let node = self.context.random_node(rng);
        let opened = RecordedConnection::open(
            self.context,
            node,
            &ConnectPacket { session_expiry_secs: 0, ..self.connect_packet() },
        )
        .await;
        if let Ok(newer) = opened {
            let granted_at = newer.granted_at();
            connection.watch_after_takeover(granted_at, Duration::from_secs(60)).await;
            newer.disconnect().await;
            return (WillDisposition::Ungraceful, granted_at);
        }
        (WillDisposition::Ungraceful, connection.abort())
    }

    fn record(&self, peer: String, disposition: WillDisposition, ended_at: RunTime) {
        let token = self.token.clone();
        let client_id = self.connect_packet().client_id;
        let will = RegisteredWill { token, client_id, peer, disposition, requested_at: self.requested_at, ended_at };
        self.context.recorder.update(|history| history.wills.push(will));
    }
}
