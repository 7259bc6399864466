//! Two publishers on different nodes write to one topic concurrently, for P11. Either write may win, but it must be the
//! same one on all nodes.

use rand::Rng;
use rand::rngs::SmallRng;

use crate::load::LoadContext;
use crate::load::comparison::compare_nodes;
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::load::value_observer::VALUE_TOPIC_PREFIX;
use crate::load::value_writer::ValueWriter;
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::MqttVersion;

/// How many values each publisher writes before the nodes are compared.
const WRITES_PER_ROUND: std::ops::Range<u64> = 1..4;
const ROUNDS_PER_NODE_PAIR: std::ops::Range<usize> = 1..8;

/// Runs one pair of publishers until the workload stops.
pub async fn run(context: LoadContext, number: usize, mut rng: SmallRng) {
    let topic = format!("{VALUE_TOPIC_PREFIX}rivals-{number}");
    let mut rivals = ["a", "b"].map(|name| ConcurrentWriter {
        name,
        client_id: format!("rival-{number}-{name}"),
        writer: ValueWriter::new(&context, topic.clone()),
        connection: None,
        written: 0,
    });
    loop {
        context.pause_between_rounds(&mut rng).await;
        // Run one more round after all faults are healed.
        let is_stopping = !context.is_running();
        let nodes = context.random_node_pair(&mut rng);
        for _ in 0..if is_stopping { 1 } else { rng.random_range(ROUNDS_PER_NODE_PAIR) } {
            let [one, other] = &mut rivals;
            // Both write the same number of values, so that their last writes race.
            let count = rng.random_range(WRITES_PER_ROUND);
            let written = tokio::join!(one.write(&context, nodes.0, count), other.write(&context, nodes.1, count));
            if written.0.is_err() || written.1.is_err() {
                context.sleep_random(&mut rng, 20..150).await;
                break;
            }
            let comparison = compare_nodes(&context, &topic, None, &mut rng).await;
            context.recorder.update(|history| history.comparisons.push(comparison));
        }
        for connection in rivals.iter_mut().filter_map(|rival| rival.connection.take()) {
            connection.disconnect().await;
        }
        if is_stopping {
            return;
        }
    }
}

struct ConcurrentWriter {
    name: &'static str,
    client_id: String,
    writer: ValueWriter,
    connection: Option<RecordedConnection>,
    written: u64,
}

impl ConcurrentWriter {
    async fn write(&mut self, context: &LoadContext, node: usize, count: u64) -> Result<(), ConnectionError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let connection =
                    RecordedConnection::open(context, node, &clean_connect(self.client_id.clone(), MqttVersion::V5))
                        .await?;
                self.writer.settle_on_connack(connection.granted_at());
                connection
            }
        };
        for _ in 0..count {
            self.written += 1;
            self.writer.publish(&mut connection, &format!("{}{}", self.name, self.written)).await?;
        }
        self.connection = Some(connection);
        Ok(())
    }
}
