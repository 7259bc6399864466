//! Devices whose retained states a sink renames and retains, for P11. Each output must end equal to its input.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use serde_json::json;

use crate::load::LoadContext;
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::MqttVersion;

const OUTPUT_PREFIX: &str = "status/";
/// A device moves on to another topic after this many bursts, so that no later value hides a lost one.
const BURSTS_PER_TOPIC: usize = 2;
const VALUES_PER_BURST: usize = 3;
/// How long the sink may need for the last state: longer than its longest backoff.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// All retained outputs count as read after this long without one.
const QUIET_TIME: Duration = Duration::from_secs(2);

/// The final states, by their topic without its first level. A deleted one is empty.
#[derive(Debug, Default)]
pub struct StateRuleHistory {
    /// Only topics whose last value was acknowledged.
    pub inputs: BTreeMap<String, String>,
    pub outputs: BTreeMap<String, String>,
}

impl StateRuleHistory {
    /// Iterates over each topic with its input and its output.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str, &str)> {
        self.inputs
            .iter()
            .map(|(topic, input)| (&**topic, &**input, self.outputs.get(topic).map_or("", String::as_str)))
    }
}

pub async fn create(context: &LoadContext) -> anyhow::Result<()> {
    let topic = format!("{OUTPUT_PREFIX}${{Topic.2..}}");
    context
        .api
        .put(0, "sinks/rename", &json!({ "type": "topic", "messages": ["tele/#"], "topic": topic, "retain": true }))
        .await
}

/// Runs one device until the workload stops.
pub async fn run(context: LoadContext, device: usize, mut rng: SmallRng) {
    let connect = clean_connect(format!("switch-{device}"), MqttVersion::V5);
    let mut connection = None;
    for burst in (0..).take_while(|_| context.is_running()) {
        context.sleep_random(&mut rng, 20..400).await;
        let Some(open) = &mut connection else {
            connection = RecordedConnection::open(&context, context.random_node(&mut rng), &connect).await.ok();
            continue;
        };
        let topic = format!("{device}/{}", burst / BURSTS_PER_TOPIC);
        context.recorder.update(|history| drop(history.state_rule.inputs.remove(&topic)));
        match publish_burst(open, &format!("tele/{topic}"), burst, &mut rng).await {
            Ok(last) => context.recorder.update(|history| drop(history.state_rule.inputs.insert(topic, last))),
            Err(_) => drop(connection.take().map(RecordedConnection::abort)),
        }
    }
    if let Some(connection) = connection {
        connection.abort();
    }
}

/// Retains and deletes values at QoS 0 and 1, and returns the last.
async fn publish_burst(
    connection: &mut RecordedConnection,
    topic: &str,
    burst: usize,
    rng: &mut SmallRng,
) -> Result<String, ConnectionError> {
    let mut value = String::new();
    for number in 0..VALUES_PER_BURST {
        value = if rng.random_bool(0.1) { String::new() } else { format!("{burst}.{number}") };
        if rng.random() {
            connection.publish(topic, &value, true).await?;
        } else {
            connection.retain_at_qos0(topic, &value);
        }
    }
    // It follows the values into the sink's queue, so its PUBACK also stands for those at QoS 0.
    connection.publish("tele/marker", "end", false).await?;
    Ok(value)
}

/// Reads the retained outputs until they equal the inputs, or the timeout has passed.
pub async fn read_outputs(context: &LoadContext) {
    let recorder = &context.recorder;
    let deadline = recorder.now() + DELIVERY_TIMEOUT;
    while recorder.now() < deadline
        && recorder.read(|history| history.state_rule.pairs().any(|(_, input, output)| input != output))
    {
        match try_read_outputs(context).await {
            Ok(outputs) => recorder.update(|history| history.state_rule.outputs = outputs),
            Err(_) => tokio::time::sleep(QUIET_TIME).await,
        }
    }
}

async fn try_read_outputs(context: &LoadContext) -> Result<BTreeMap<String, String>, ConnectionError> {
    let mut connection =
        RecordedConnection::open(context, 0, &clean_connect("status-reader".into(), MqttVersion::V5)).await?;
    connection.subscribe(&format!("{OUTPUT_PREFIX}#"), 1).await?;
    let mut outputs = BTreeMap::new();
    while let Some(message) = connection.find_message(QUIET_TIME, |message| Some(message.clone())).await? {
        outputs.insert(
            message.topic[OUTPUT_PREFIX.len()..].to_owned(),
            String::from_utf8_lossy(&message.payload).into_owned(),
        );
    }
    connection.disconnect().await;
    Ok(outputs)
}
