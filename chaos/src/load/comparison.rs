//! Compares the retained and the last delivered value of a topic across all nodes while nothing writes to it, for P11.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use crate::history::{RunHistory, ValueComparison};
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::load::{DELIVERY_TIMEOUT, LoadContext};
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::MqttVersion;

/// How long to wait for the last value to reach every observer. The checker excludes time under faults.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(12);
/// An extra wait that gives a stale value the chance to arrive.
const LATE_VALUE_WAIT_MS: std::ops::Range<u64> = 50..400;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The CONNACK reason code at the connection limit. Such connects are retried, because the crowd clients hold the
/// connection slots only briefly.
const QUOTA_EXCEEDED: u8 = 0x97;
const MAX_CONNECT_RETRIES: usize = 30;
const CONNECT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Takes a snapshot of `topic` on all nodes, once they agree or the timeout has passed.
///
/// All writes to the topic must have been acknowledged. `expected` is the last value, if it is known.
pub async fn compare_nodes(
    context: &LoadContext,
    topic: &str,
    expected: Option<&str>,
    rng: &mut SmallRng,
) -> ValueComparison {
    let from = context.recorder.now();
    loop {
        let in_time = context.recorder.now() < from + CONVERGENCE_TIMEOUT;
        if in_time && !all_agree(&last_received(context, topic), expected) {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        tokio::time::sleep(Duration::from_millis(rng.random_range(LATE_VALUE_WAIT_MS))).await;
        let mut retained = Vec::new();
        for node in 0..context.permanent_nodes {
            let Ok(value) = fetch_retained(context, topic, node).await else { continue };
            retained.push((node, value));
            if retained.last().is_some_and(|(_, value)| value.is_none()) {
                // One node without the value proves a violation, and it has already cost a full delivery timeout.
                break;
            }
        }
        let received = last_received(context, topic);
        // The retained value was committed before this comparison began, so a mismatch is final. The observers may
        // still catch up.
        let is_mismatch = expected.is_some() && !all_agree(&retained, expected);
        if !in_time || is_mismatch || all_agree(&[retained.as_slice(), &received].concat(), expected) {
            let topic = topic.to_owned();
            let expected = expected.map(str::to_owned);
            return ValueComparison { topic, expected, from, to: context.recorder.now(), retained, received };
        }
    }
}

fn all_agree(values: &[(usize, Option<String>)], expected: Option<&str>) -> bool {
    let Some((_, first)) = values.first() else { return true };
    let reference = expected.or(first.as_deref());
    reference.is_some() && values.iter().all(|(_, value)| value.as_deref() == reference)
}

fn last_received(context: &LoadContext, topic: &str) -> Vec<(usize, Option<String>)> {
    let last = |history: &RunHistory, node: usize| {
        let mut arrivals = history.arrivals.iter().rev();
        arrivals.find(|arrival| arrival.node == node && arrival.topic == topic).map(|arrival| arrival.text.clone())
    };
    context.recorder.read(|history| (0..context.permanent_nodes).map(|node| (node, last(history, node))).collect())
}

async fn fetch_retained(context: &LoadContext, topic: &str, node: usize) -> Result<Option<String>, ConnectionError> {
    let connect = clean_connect(format!("new-subscriber-{}", topic.replace('/', "-")), MqttVersion::V5);
    let mut opened = RecordedConnection::open(context, node, &connect).await;
    for _ in 0..MAX_CONNECT_RETRIES {
        if !matches!(opened, Err(ConnectionError::Refused(QUOTA_EXCEEDED))) {
            break;
        }
        tokio::time::sleep(CONNECT_RETRY_INTERVAL).await;
        opened = RecordedConnection::open(context, node, &connect).await;
    }
    let mut connection = opened?;
    connection.subscribe(topic, 1).await?;
    let found = connection
        .find_message(DELIVERY_TIMEOUT, |message| Some(String::from_utf8_lossy(&message.payload).into_owned()))
        .await?;
    connection.disconnect().await;
    Ok(found)
}
