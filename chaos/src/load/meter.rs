//! Simulates a meter that retains increasing readings, for P11.
//!
//! When a node stops responding, the meter moves to another one and publishes newer readings there. Older ones may
//! still be pending on the first node.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use crate::load::LoadContext;
use crate::load::comparison::compare_nodes;
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::load::value_observer::VALUE_TOPIC_PREFIX;
use crate::load::value_writer::ValueWriter;
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::{ConnectPacket, MqttVersion};

const READING_INTERVAL_MS: std::ops::Range<u64> = 50..250;
/// The meter pauses after a move for longer than most partitions last, so that a stale reading would stay visible.
const PAUSE_AFTER_MOVE_MS: std::ops::Range<u64> = 500..9_000;
/// The two Session Expiry Intervals from which each connection picks one at random.
const SESSION_EXPIRY_SECS: [u32; 2] = [0, 3_600];

/// Runs one simulated meter, a device that publishes retained readings, until the workload stops.
pub async fn run(context: LoadContext, number: usize, mut rng: SmallRng) {
    let mut writer = ValueWriter::new(&context, format!("{VALUE_TOPIC_PREFIX}meter-{number}"));
    let mut reading = 0u64;
    let mut node = context.random_node(&mut rng);
    while context.is_running() {
        let session_expiry_secs = SESSION_EXPIRY_SECS[usize::from(rng.random_bool(0.5))];
        let connect = ConnectPacket {
            clean_start: false,
            session_expiry_secs,
            ..clean_connect(format!("meter-{number}"), MqttVersion::V5)
        };
        if let Ok(mut connection) = RecordedConnection::open(&context, node, &connect).await {
            writer.settle_on_connack(connection.granted_at());
            // This returns when the connection fails or the workload stops.
            let _ = publish_readings(&context, &mut writer, &mut connection, &mut reading, &mut rng).await;
            connection.abort();
        } else {
            context.sleep_random(&mut rng, 20..100).await;
        }
        node = super::other_node(node, context.permanent_nodes, &mut rng);
    }
}

async fn publish_readings(
    context: &LoadContext,
    writer: &mut ValueWriter,
    connection: &mut RecordedConnection,
    reading: &mut u64,
    rng: &mut SmallRng,
) -> Result<(), ConnectionError> {
    let mut moved = *reading > 0;
    loop {
        *reading += 1;
        let text = reading.to_string();
        writer.publish(connection, &text).await?;
        let is_stopping = !context.is_running();
        if is_stopping || moved && rng.random_bool(0.5) {
            if !is_stopping {
                context.sleep_random(rng, PAUSE_AFTER_MOVE_MS).await;
            }
            // Nothing else writes to this topic, so the comparison is valid even if this connection fails.
            let comparison = compare_nodes(context, writer.topic(), Some(&text), rng).await;
            context.recorder.update(|history| history.comparisons.push(comparison));
        }
        if is_stopping {
            return Ok(());
        }
        moved = false;
        connection.idle_for(Duration::from_millis(rng.random_range(READING_INTERVAL_MS))).await?;
    }
}
