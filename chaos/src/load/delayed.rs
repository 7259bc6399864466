//! Publishers of delayed messages that move between the nodes, and the persistent sessions that receive them, for P20.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng as _};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::history::delayed::{DELAYED_SUBSCRIBER_COUNT, DelayedAnswer, DelayedRecord};
use crate::history::{RunRecorder, RunTime};
use crate::load::listener::{PersistentSubscriber, dial_any_node};
use crate::load::recorded::{RESPONSE_TIMEOUT, clean_connect};
use crate::load::{DELIVERY_TIMEOUT, LoadContext};
use crate::mqtt::link::{ConnectionError, MqttConnection};
use crate::mqtt::wire::{self, InboundPacket, MqttVersion, PublishPacket};

/// The setting that all nodes need.
pub const NODE_SETTING: &str = "listeners.tcp.delayed_publishing=true";
pub const PUBLISHER_COUNT: usize = 2;

/// A run waits for the longest one at its end.
const DELAYS_SECS: [u64; 3] = [1, 2, 4];
const ALL_TOPICS_FILTER: &str = "timers/#";
const RETAINED_TOPICS_FILTER: &str = "timers/+/+/state";
const MAX_BURST_MESSAGES: u16 = 4;
const BURST_PAUSE_MS: std::ops::Range<u64> = 100..1_000;
const RETAIN_PROBABILITY: f64 = 0.3;
/// How often a publisher connects to a random node after a burst.
const MOVE_PROBABILITY: f64 = 0.2;
/// How long a new subscription waits for the retained messages.
const RETAINED_READ_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Subscribes, and records the deliveries. The returned future ends once `stop` is `true`.
pub async fn start_subscribers(
    context: &LoadContext,
    stop: watch::Receiver<bool>,
    mut rng: SmallRng,
) -> anyhow::Result<impl Future<Output = ()> + use<>> {
    let mut subscribers = JoinSet::new();
    for number in 0..DELAYED_SUBSCRIBER_COUNT {
        // These ids are in different thirds of the slots, and so in different shards.
        let client_id = format!("{number}-delay-subscriber");
        let rng = SmallRng::from_rng(&mut rng);
        let subscriber = PersistentSubscriber::start(context, &client_id, ALL_TOPICS_FILTER, 1, rng).await?;
        let recorder = Arc::clone(&context.recorder);
        subscribers.spawn(subscriber.run(stop.clone(), move |message| {
            let at = recorder.now();
            let payload = String::from_utf8_lossy(&message.payload);
            recorder.update(|history| history.delayed.record_delivery(number, &message.topic, &payload, at));
        }));
    }
    Ok(async move { drop(subscribers.join_all().await) })
}

/// Publishes bursts until the workload stops and the broker has accepted a message. It repeats none.
pub async fn run_publisher(context: LoadContext, number: usize, mut rng: SmallRng) {
    let connect = clean_connect(format!("timer-{number}"), MqttVersion::V5);
    let is_accepted = |message: &DelayedRecord| message.publisher == number && message.is_accepted();
    let has_succeeded = || context.recorder.read(|history| history.delayed.messages.iter().any(is_accepted));
    let mut connection = None;
    while context.is_running() || !has_succeeded() {
        let mut link = match connection.take() {
            Some(link) => link,
            None => dial_any_node(&context, &connect, &mut rng).await.0,
        };
        match timeout(RESPONSE_TIMEOUT, publish_burst(&context.recorder, &mut link, number, &mut rng)).await {
            Ok(Ok(())) if rng.random_bool(MOVE_PROBABILITY) => link.disconnect().await,
            Ok(Ok(())) => connection = Some(link),
            Ok(Err(ConnectionError::Protocol(violation))) => {
                context.recorder.record_finding(format!("{} received {violation}", connect.client_id));
            }
            Ok(Err(_)) | Err(_) => {}
        }
        sleep(Duration::from_millis(rng.random_range(BURST_PAUSE_MS))).await;
    }
    if let Some(link) = connection {
        link.disconnect().await;
    }
}

/// Sends some messages with the same delay in one write, and records their PUBACKs.
async fn publish_burst(
    recorder: &RunRecorder,
    link: &mut MqttConnection,
    publisher: usize,
    rng: &mut SmallRng,
) -> Result<(), ConnectionError> {
    let delay_secs = DELAYS_SECS[rng.random_range(0..DELAYS_SECS.len())];
    let mut index_by_packet_id = BTreeMap::new();
    for packet_id in 1..=rng.random_range(1..=MAX_BURST_MESSAGES) {
        let retain = rng.random_bool(RETAIN_PROBABILITY);
        let topic = format!("timers/{publisher}/{delay_secs}/{}", if retain { "state" } else { "event" });
        let delayed_topic = format!("$delayed/{delay_secs}/{topic}");
        let mut index = 0;
        recorder.update(|history| {
            index = history.delayed.messages.len();
            history.delayed.messages.push(DelayedRecord {
                publisher,
                topic,
                delay: Duration::from_secs(delay_secs),
                retain,
                // Under the lock, so that the records are sorted by it.
                sent_at: recorder.now(),
                answer: DelayedAnswer::Missing,
                arrivals: Default::default(),
            });
        });
        index_by_packet_id.insert(packet_id, index);
        let payload = index.to_string().into_bytes();
        let message = PublishPacket { qos: 1, duplicate: false, retain, packet_id, topic: delayed_topic, payload };
        wire::publish(link.output(), MqttVersion::V5, &message);
    }
    link.flush().await?;

    while !index_by_packet_id.is_empty() {
        let packet = link.receive().await?;
        if let InboundPacket::Disconnect { code, .. } = packet {
            return Err(ConnectionError::Disconnected(code));
        }
        let InboundPacket::PubAck(ack) = packet else { return Err(ConnectionError::unexpected(packet, "a PUBACK")) };
        let Some(index) = index_by_packet_id.remove(&ack.packet_id) else {
            return Err(ConnectionError::unexpected(packet, "the PUBACK of an open packet id"));
        };
        let answer = if ack.code < wire::MIN_FAILURE_CODE {
            DelayedAnswer::Accepted { at: recorder.now() }
        } else {
            DelayedAnswer::Refused { code: ack.code }
        };
        recorder.update(|history| history.delayed.messages[index].answer = answer);
    }
    Ok(())
}

/// Waits for the last deliveries, and records the retained messages. Call it after the publishers have stopped. What is
/// still wrong after the timeouts is left for the checker to report.
pub async fn finish(context: &LoadContext) {
    let recorder = &context.recorder;
    let deadline = recorder.now() + DELIVERY_TIMEOUT;
    while is_delivery_pending(recorder, recorder.now()) && recorder.now() < deadline {
        sleep(POLL_INTERVAL).await;
    }

    // The shard of a topic can store its retained message later than those of the subscribers store their copies.
    let deadline = recorder.now() + DELIVERY_TIMEOUT;
    for node in (0..context.permanent_nodes).cycle() {
        if are_latest_values_retained(recorder) || recorder.now() > deadline {
            return;
        }
        // After a timeout or a lost connection, the next node is asked.
        let _ = read_retained(context, node).await;
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether an accepted message is missing, or another one could still arrive on time.
fn is_delivery_pending(recorder: &RunRecorder, now: RunTime) -> bool {
    let is_pending = |message: &DelayedRecord| match message.answer {
        DelayedAnswer::Accepted { .. } => message.arrivals.contains(&None),
        DelayedAnswer::Missing | DelayedAnswer::Refused { .. } => now < message.earliest_due_at() + POLL_INTERVAL,
    };
    recorder.read(|history| history.delayed.messages.iter().any(is_pending))
}

fn are_latest_values_retained(recorder: &RunRecorder) -> bool {
    recorder.read(|history| {
        let delayed = &history.delayed;
        delayed.last_accepted_retained().into_values().all(|index| delayed.retains_latest(index))
    })
}

/// Records the retained messages that a new subscription gets, until they are the expected ones.
async fn read_retained(context: &LoadContext, node: usize) -> Result<(), ConnectionError> {
    let connect = clean_connect("timer-state-reader".into(), MqttVersion::V5);
    let mut link = MqttConnection::connect(context.mqtt_ports[node], &connect).await?;
    wire::subscribe(link.output(), MqttVersion::V5, 1, RETAINED_TOPICS_FILTER, 0);
    link.flush().await?;
    let deadline = Instant::now() + RETAINED_READ_TIMEOUT;
    while !are_latest_values_retained(&context.recorder)
        && let Ok(packet) = timeout_at(deadline, link.receive()).await
    {
        if let InboundPacket::Publish(message) = packet?
            && message.retain
        {
            let payload = String::from_utf8_lossy(&message.payload).into_owned();
            context.recorder.update(|history| drop(history.delayed.retained_payloads.insert(message.topic, payload)));
        }
    }
    link.disconnect().await;
    Ok(())
}
