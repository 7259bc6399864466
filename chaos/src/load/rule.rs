//! Sensors whose readings a sink filters, transforms and republishes for a persistent subscriber, for P4.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use serde_json::json;
use tokio::sync::watch;

use crate::history::RunRecorder;
use crate::load::LoadContext;
use crate::load::listener::PersistentSubscriber;
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::mqtt::wire::MqttVersion;

const READINGS_PER_BURST: usize = 6;
/// How long the sink may need for the last reading: longer than its longest backoff.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What the sensors have published, and what the sink has made of it.
#[derive(Debug, Default)]
pub struct RuleHistory {
    /// The alarms for all matching readings that were sent, as `TOPIC PAYLOAD`.
    pub allowed: BTreeSet<String>,
    /// The sensor and the alarm of each matching reading that was acknowledged, in order.
    pub owed: Vec<(usize, String)>,
    pub arrivals: Vec<String>,
}

/// Creates the sink and its subscriber. The returned future records the alarms until `stop` becomes `true`.
pub async fn create(
    context: &LoadContext,
    stop: watch::Receiver<bool>,
    rng: SmallRng,
) -> anyhow::Result<impl Future<Output = ()> + use<>> {
    let sink = json!({
        "type": "topic",
        "messages": ["sensors/+"],
        "condition": "payload.celsius > 80",
        "transform": "payload.number",
        "topic": "alarms/${Topic.2}",
    });
    context.api.put(0, "sinks/hot", &sink).await?;
    let subscriber = PersistentSubscriber::start(context, "alarms", "alarms/#", 1, rng).await?;
    let recorder = Arc::clone(&context.recorder);
    Ok(subscriber.run(stop, move |message| {
        let alarm = format!("{} {}", message.topic, String::from_utf8_lossy(&message.payload));
        recorder.update(|history| history.rule.arrivals.push(alarm));
    }))
}

/// Runs one sensor until the workload stops. It does not repeat a reading that was not acknowledged.
pub async fn run(context: LoadContext, sensor: usize, mut rng: SmallRng) {
    let connect = clean_connect(format!("sensor-{sensor}"), MqttVersion::V5);
    let topic = format!("sensors/{sensor}");
    let mut connection = None;
    for number in (0..).take_while(|_| context.is_running()) {
        if number % READINGS_PER_BURST == 0 || connection.is_none() {
            context.sleep_random(&mut rng, 50..800).await;
        }
        let Some(open) = &mut connection else {
            connection = RecordedConnection::open(&context, context.random_node(&mut rng), &connect).await.ok();
            continue;
        };
        // Without a temperature, the condition cannot be evaluated.
        let celsius = rng.random_bool(0.9).then(|| rng.random_range(76..90));
        let alarm = (celsius > Some(80)).then(|| format!("alarms/{sensor} {number}"));
        context.recorder.update(|history| history.rule.allowed.extend(alarm.clone()));
        match open.publish(&topic, &json!({ "number": number, "celsius": celsius }).to_string(), false).await {
            Ok(()) => context.recorder.update(|history| history.rule.owed.extend(alarm.map(|alarm| (sensor, alarm)))),
            Err(_) => drop(connection.take().map(RecordedConnection::abort)),
        }
    }
    if let Some(connection) = connection {
        connection.abort();
    }
}

/// Waits until all alarms that are owed have arrived, or the timeout has passed.
pub async fn wait_for_last_alarms(recorder: &RunRecorder) {
    let deadline = recorder.now() + DELIVERY_TIMEOUT;
    let is_complete = |rule: &RuleHistory| {
        let arrived: BTreeSet<&String> = rule.arrivals.iter().collect();
        rule.owed.iter().all(|(_, alarm)| arrived.contains(alarm))
    };
    while !recorder.read(|history| is_complete(&history.rule)) && recorder.now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
