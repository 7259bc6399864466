//! Reads the HTTP event stream, for P5, P6 and P8. After an error, a reader resumes on the next node from its last
//! `seq`.

use std::time::Duration;

use http_body_util::BodyExt as _;
use serde_json::Value;
use tokio::sync::watch;

use crate::history::{EventWatch, event_digest};
use crate::load::LoadContext;
use crate::mqtt::wire::PublishPacket;

const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// How long a reader waits for data before it tries the next node. A healthy node sends at least a comment line within
/// this time.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// Reads all events from the first one on, until `stopping` becomes `true`.
pub async fn follow(context: LoadContext, first_node: usize, stopping: watch::Receiver<bool>) -> EventWatch {
    let mut watch = EventWatch { name: format!("the stream that began at node-{first_node}"), ..EventWatch::default() };
    let mut stop = stopping.clone();
    let mut node = first_node;
    while !*stopping.borrow() {
        tokio::select! {
            // Whatever the error was, the next request resumes after the last event.
            _ = read_stream(&context, node, &mut watch) => {}
            _ = stop.wait_for(|stopping| *stopping) => break,
        }
        node = (node + 1) % context.active_node_count();
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
    watch
}

async fn read_stream(context: &LoadContext, node: usize, watch: &mut EventWatch) -> Option<()> {
    let after = watch.seen.last().map_or(watch.after, |(seq, _)| *seq);
    let mut stream = context.api.open_event_stream(node, &format!("events?after={after}")).await.ok()?;
    let mut text = Vec::new();
    loop {
        text.extend(tokio::time::timeout(READ_TIMEOUT, stream.frame()).await.ok()??.ok()?.into_data().ok()?);
        let Some(end) = text.iter().rposition(|byte| *byte == b'\n') else { continue };
        let lines: Vec<u8> = text.drain(..=end).collect();
        let lines = String::from_utf8(lines).ok()?;
        for data in lines.lines().filter_map(|line| line.strip_prefix("data:")) {
            if let Some(seen) = parse_event(data.as_bytes()) {
                watch.seen.push(seen);
            }
        }
    }
}

fn parse_event(json: &[u8]) -> Option<(u64, u64)> {
    let event: Value = serde_json::from_slice(json).ok()?;
    Some((event["seq"].as_u64()?, event_digest(&event)))
}

/// Adds an event from a subscription to `$events/#` to `watch`, which starts at the first event received.
pub fn record_mqtt_event(watch: &mut EventWatch, message: &PublishPacket) {
    if let Some((seq, digest)) = parse_event(&message.payload) {
        if watch.seen.is_empty() {
            watch.after = seq - 1;
        }
        watch.seen.push((seq, digest));
    }
}
