//! Simulates a home appliance, for P11 and P12.
//!
//! It retains `online` on the topic on which its will retains `offline`. However its connection ends, it reconnects
//! immediately to a random node.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use tokio::task::JoinSet;

use crate::history::{ExpiryProbe, GracefulDisconnect, RunTime};
use crate::load::LoadContext;
use crate::load::comparison::compare_nodes;
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::load::value_observer::VALUE_TOPIC_PREFIX;
use crate::load::value_writer::ValueWriter;
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::{ConnectPacket, MqttVersion, WillMessage};

/// The range of the Session Expiry Interval.
const SESSION_EXPIRY_SECS: std::ops::Range<u32> = 3..8;
/// The longest Will Delay Interval: short enough that either the next connection or the will may come first.
const MAX_WILL_DELAY_SECS: u32 = 2;
/// How long a superseded connection is watched: longer than a fault and the fence that follows it.
const SUPERSEDED_WATCH_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECTION_LIFETIME_MS: std::ops::Range<u64> = 0..500;
/// A node that was paused may respond to one ping before it closes its connections, so a second one follows after this
/// delay.
const LIVENESS_RECHECK_DELAY: Duration = Duration::from_millis(500);
/// How often the final connect is attempted. The crowd clients may hold all connection slots for a moment.
const MAX_FINAL_ATTEMPTS: usize = 20;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Runs one appliance until the workload stops.
pub async fn run(context: LoadContext, number: usize, mut rng: SmallRng) {
    let mut appliance = Appliance {
        writer: ValueWriter::new(&context, format!("{VALUE_TOPIC_PREFIX}appliance-{number}")),
        client_id: format!("appliance-{number}"),
        context,
        connection_count: 0,
        disconnect: None,
        ended_session: None,
        to_supersede: None,
        superseded_tasks: JoinSet::new(),
    };
    while appliance.context.is_running() {
        appliance.run_connection(&mut rng).await;
    }
    appliance.run_final_comparison(&mut rng).await;
}

struct Appliance {
    context: LoadContext,
    client_id: String,
    writer: ValueWriter,
    connection_count: u64,
    /// The graceful end of the last connection. The next CONNACK completes this record.
    disconnect: Option<GracefulDisconnect>,
    /// When the last connection ended, and the Session Expiry Interval in seconds.
    ended_session: Option<(RunTime, u32)>,
    /// A connection that is left open for the next one to take over.
    to_supersede: Option<RecordedConnection>,
    superseded_tasks: JoinSet<()>,
}

impl Appliance {
    /// Connects, publishes `online`, and ends the connection in a random way.
    async fn run_connection(&mut self, rng: &mut SmallRng) {
        let Ok((mut connection, expiry)) = self.connect(rng).await else {
            return self.context.sleep_random(rng, 20..150).await;
        };
        let result = self.stay_online(&mut connection, rng).await;
        self.writer.record_will(&self.will_text(), connection.last_alive_at());
        let peer = connection.peer().to_owned();
        let node = connection.node();
        let changed = match rng.random_range(0..10) {
            0..3 => None,
            3 if expiry > 0 => Some(0),
            4 if expiry > 0 => Some(rng.random_range(SESSION_EXPIRY_SECS)),
            5..8 => {
                self.ended_session = Some((connection.abort(), expiry));
                return;
            }
            _ => {
                // If the connection is already lost, there is nothing to take over.
                self.to_supersede = result.is_ok().then_some(connection);
                return;
            }
        };
        // The changed expiry may be lost if the node dies, so only the shorter one is certain.
        let expiry = changed.map_or(expiry, |changed| changed.min(expiry));
        let disconnected_at = connection.disconnect_and_close(changed).await;
        // A DISCONNECT on a broken connection may be lost, so nothing is promised for it.
        if result.is_ok() {
            self.ended_session = Some((disconnected_at, expiry));
            let client_id = self.client_id.clone();
            let topic = self.writer.topic().to_owned();
            let will = self.will_text();
            let next_node = node;
            let reconnected_at = disconnected_at;
            self.disconnect = Some(GracefulDisconnect {
                client_id,
                peer,
                node,
                disconnected_at,
                next_node,
                reconnected_at,
                topic,
                will,
                session_survived: false,
            });
        }
    }

    fn will_text(&self) -> String {
        format!("offline {}", self.connection_count)
    }

    /// Connects to a random node, and completes the records of the previous connection. Also returns the new Session
    /// Expiry Interval in seconds.
    async fn connect(&mut self, rng: &mut SmallRng) -> Result<(RecordedConnection, u32), ConnectionError> {
        self.connection_count += 1;
        let session_expiry_secs = if rng.random_bool(0.3) { 0 } else { rng.random_range(SESSION_EXPIRY_SECS) };
        let delay_secs = if rng.random_bool(0.6) { 0 } else { rng.random_range(1..=MAX_WILL_DELAY_SECS) };
        let topic = self.writer.topic().to_owned();
        let payload = self.will_text().into_bytes();
        let will = Some(WillMessage { qos: 1, retain: true, topic, payload, delay_secs });
        let clean_start = rng.random_bool(0.2);
        let connect = ConnectPacket {
            clean_start,
            session_expiry_secs,
            will,
            ..clean_connect(self.client_id.clone(), MqttVersion::V5)
        };
        let session = self.ended_session.take();
        let requested_at = self.context.recorder.now();
        let connection = match RecordedConnection::open(&self.context, self.context.random_node(rng), &connect).await {
            Ok(connection) => connection,
            Err(error) => {
                // The claim may have been committed anyway, so this will may be published until the next connect
                // succeeds.
                self.writer.record_will(&self.will_text(), requested_at);
                return Err(error);
            }
        };
        let granted_at = connection.granted_at();
        self.writer.settle_on_connack(granted_at);
        if let Some(old) = self.to_supersede.take() {
            self.superseded_tasks.spawn(old.watch_after_takeover(granted_at, SUPERSEDED_WATCH_TIMEOUT));
        }
        while self.superseded_tasks.try_join_next().is_some() {}
        let ended = session.is_some_and(|(_, expiry)| expiry == 0);
        if let Some(disconnect) = self.disconnect.take() {
            let disconnect = GracefulDisconnect {
                next_node: connection.node(),
                reconnected_at: granted_at,
                session_survived: ended && connection.session_present,
                ..disconnect
            };
            self.context.recorder.update(|history| history.graceful_disconnects.push(disconnect));
        }
        if let Some((disconnected_at, expiry)) = session.filter(|_| !clean_start && !ended) {
            let description = format!("the session of {}", self.client_id);
            let ttl = Duration::from_secs(expiry.into());
            let present = connection.session_present;
            let probe = ExpiryProbe {
                description,
                ttl,
                started_between: (disconnected_at, disconnected_at),
                requested_at,
                responded_at: granted_at,
                present,
            };
            self.context.recorder.update(|history| history.expiry_probes.push(probe));
        }
        Ok((connection, session_expiry_secs))
    }

    async fn stay_online(
        &mut self,
        connection: &mut RecordedConnection,
        rng: &mut SmallRng,
    ) -> Result<(), ConnectionError> {
        let online = format!("online {}", self.connection_count);
        self.writer.publish(connection, &online).await?;
        if rng.random_bool(0.2) {
            self.compare_while_connected(connection, &online, rng).await?;
        } else {
            connection.idle_for(Duration::from_millis(rng.random_range(CONNECTION_LIFETIME_MS))).await?;
        }
        connection.ping().await
    }

    /// Compares the topic on all nodes. Records nothing if the connection is lost meanwhile, because the will is then
    /// due.
    async fn compare_while_connected(
        &self,
        connection: &mut RecordedConnection,
        online: &str,
        rng: &mut SmallRng,
    ) -> Result<(), ConnectionError> {
        let comparison = tokio::select! {
            comparison = compare_nodes(&self.context, self.writer.topic(), Some(online), rng) => comparison,
            error = connection.idle_until_closed() => return Err(error),
        };
        connection.ping().await?;
        connection.idle_for(LIVENESS_RECHECK_DELAY).await?;
        connection.ping().await?;
        self.context.recorder.update(|history| history.comparisons.push(comparison));
        Ok(())
    }

    /// Connects and compares once more after all faults are healed.
    async fn run_final_comparison(mut self, rng: &mut SmallRng) {
        for _ in 0..MAX_FINAL_ATTEMPTS {
            let Ok((mut connection, _)) = self.connect(rng).await else {
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            };
            let online = format!("online {}", self.connection_count);
            let result = async {
                self.writer.publish(&mut connection, &online).await?;
                self.compare_while_connected(&mut connection, &online, rng).await
            };
            let result: Result<(), ConnectionError> = result.await;
            self.writer.record_will(&self.will_text(), connection.last_alive_at());
            connection.disconnect().await;
            if result.is_ok() {
                break;
            }
        }
        self.superseded_tasks.join_all().await;
    }
}
