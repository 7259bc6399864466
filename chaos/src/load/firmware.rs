//! Simulates firmware that never waits for an answer, and often uses one packet id for everything, for P17.

use rand::Rng;
use rand::rngs::SmallRng;

use crate::history::pipeline::{PipelineRound, PipelinedPacket};
use crate::load::LoadContext;
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::MqttVersion;

const TOPIC_COUNT: usize = 2;
const MAX_RANDOM_PACKETS: usize = 10;
/// Long enough for the session to have an inbox while it is connected.
const SESSION_EXPIRY_SECS: u32 = 1;

/// Sends pipelines to random nodes until the workload stops.
pub async fn run(context: LoadContext, worker: usize, mut rng: SmallRng) {
    let client_id = format!("firmware-{worker}");
    let mut number = 0u64;
    while context.is_running() {
        number += 1;
        if run_connection(&context, &client_id, &format!("firmware/{worker}/{number}"), &mut rng).await.is_err() {
            context.sleep_random(&mut rng, 50..200).await;
        }
        context.pause_between_rounds(&mut rng).await;
    }
}

/// Sends one pipeline that ends with a message to the client itself, and one that ends with a DISCONNECT.
async fn run_connection(
    context: &LoadContext,
    client_id: &str,
    root: &str,
    rng: &mut SmallRng,
) -> Result<(), ConnectionError> {
    let version = if rng.random() { MqttVersion::V5 } else { MqttVersion::V311 };
    let mut connect = clean_connect(client_id.to_owned(), version);
    if version == MqttVersion::V5 && rng.random() {
        connect.session_expiry_secs = SESSION_EXPIRY_SECS;
    }
    let mut connection = RecordedConnection::open(context, context.random_node(rng), &connect).await?;
    let last_topic = format!("{root}/last");
    let mut online = vec![PipelinedPacket::Subscribe(last_topic.clone())];
    online.extend(random_packets(&format!("{root}/online"), rng));
    online.push(PipelinedPacket::Publish(last_topic));
    let mut leaving = random_packets(&format!("{root}/leaving"), rng);
    leaving.push(PipelinedPacket::Disconnect);
    for sent in [online, leaving] {
        let started_at = context.recorder.now();
        let mut received = Vec::new();
        let result = connection.pipeline(&sent, rng.random(), &mut received).await;
        let ended_at = context.recorder.now();
        let round = PipelineRound { client_id: client_id.to_owned(), started_at, ended_at, sent, received };
        context.recorder.update(|history| history.pipelines.push(round));
        result?;
    }
    Ok(())
}

fn random_packets(root: &str, rng: &mut SmallRng) -> Vec<PipelinedPacket> {
    let count = rng.random_range(1..=MAX_RANDOM_PACKETS);
    let random_packet = |_| {
        let topic = format!("{root}/{}", rng.random_range(0..TOPIC_COUNT));
        match rng.random_range(0..8) {
            0 | 1 => PipelinedPacket::Subscribe(topic),
            2 => PipelinedPacket::Unsubscribe(topic),
            3 => PipelinedPacket::Ping,
            _ => PipelinedPacket::Publish(topic),
        }
    };
    (0..count).map(random_packet).collect()
}
