//! Publishes jobs to a shared subscription with one stuck member, for P3. The other member must get all jobs, including
//! those that were queued for the stuck one when it disconnects.
//!
//! Both members have clean sessions, so the group has no queue. [`crate::shared_groups`] tests the groups that have one.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use tokio::sync::Notify;

use crate::history::{DeliveryExpectation, DeliveryRound};
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::load::{DELIVERY_TIMEOUT, LoadContext};
use crate::mqtt::link::{ConnectionError, MqttConnection};
use crate::mqtt::wire::{self, ConnectPacket, InboundPacket, MqttVersion, PublishPacket};

/// How many messages are published in a round: more than can be queued for one member with default settings.
const JOBS_PER_ROUND: usize = 4_000;
const PUBLISH_BATCH_SIZE: usize = 50;
/// How many jobs can be in flight to the stuck member.
const STUCK_RECEIVE_MAXIMUM: u16 = 10;
/// The pause between rounds, which leaves CPU time for the other clients.
const ROUND_PAUSE_MS: std::ops::Range<u64> = 1_000..10_000;

/// Runs rounds until the workload stops.
pub async fn run(context: LoadContext, worker: usize, mut rng: SmallRng) {
    let mut number = 0u64;
    while context.is_running() {
        number += 1;
        if run_round(&context, worker, number, &mut rng).await.is_err() {
            context.sleep_random(&mut rng, 50..200).await;
        }
        context.sleep_random(&mut rng, ROUND_PAUSE_MS).await;
    }
}

async fn run_round(
    context: &LoadContext,
    worker: usize,
    number: u64,
    rng: &mut SmallRng,
) -> Result<(), ConnectionError> {
    let (subscriber_node, publisher_node) = context.random_node_pair(rng);
    let filter = format!("$share/crew/jobs/{worker}");
    let stuck = connect_stuck_member(context, worker, context.random_node(rng), &filter).await?;
    let mut member =
        RecordedConnection::open(context, subscriber_node, &clean_connect(format!("member-{worker}"), MqttVersion::V5))
            .await?;
    member.subscribe(&filter, 1).await?;
    let mut publisher =
        RecordedConnection::open(context, publisher_node, &clean_connect(format!("foreman-{worker}"), MqttVersion::V5))
            .await?;
    let topic = format!("jobs/{worker}");
    let jobs: Vec<(String, String)> =
        (0..context.bulk_size(JOBS_PER_ROUND)).map(|job| (topic.clone(), format!("{number}.{job}"))).collect();
    let published_at = context.recorder.now();
    let publishing_ended = Notify::new();
    let publishing = async {
        let result = publish_jobs(&mut publisher, &jobs).await;
        drop(stuck);
        publishing_ended.notify_one();
        result
    };
    let missing: Mutex<BTreeSet<&str>> = Mutex::new(jobs.iter().map(|(_, job)| job.as_str()).collect());
    let is_last_job = |message: &PublishPacket| {
        let mut missing = missing.lock();
        std::str::from_utf8(&message.payload).is_ok_and(|job| missing.remove(job)) && missing.is_empty()
    };
    // The stuck member holds its jobs until publishing ends, so the timeout starts then.
    let deadline = async {
        publishing_ended.notified().await;
        tokio::time::sleep(DELIVERY_TIMEOUT).await;
    };
    let receiving = async {
        tokio::select! {
            biased;
            received = member.wait_for_message(Duration::MAX, is_last_job) => received,
            () = deadline => Ok(None),
        }
    };
    let (publish_result, received) = tokio::join!(publishing, receiving);
    let missing = missing.into_inner().len();
    let round = DeliveryRound {
        expectation: DeliveryExpectation::SharedSubscription,
        topic: format!("{missing} of {} jobs in round {number} of {topic}", jobs.len()),
        subscriber_node,
        publisher_node,
        published_at,
        ended_at: context.recorder.now(),
        arrived: received == Ok(Some(())),
        interrupted: received.is_err() || publish_result.is_err(),
    };
    context.recorder.update(|history| history.rounds.push(round));
    publish_result?;
    received?;
    publisher.disconnect().await;
    member.disconnect().await;
    Ok(())
}

async fn publish_jobs(publisher: &mut RecordedConnection, jobs: &[(String, String)]) -> Result<(), ConnectionError> {
    for batch in jobs.chunks(PUBLISH_BATCH_SIZE) {
        publisher.publish_all(batch, false).await?;
    }
    Ok(())
}

/// Connects a member that subscribes but never acknowledges a message.
async fn connect_stuck_member(
    context: &LoadContext,
    worker: usize,
    node: usize,
    filter: &str,
) -> Result<MqttConnection, ConnectionError> {
    let client = ConnectPacket {
        receive_maximum: STUCK_RECEIVE_MAXIMUM,
        ..clean_connect(format!("stuck-{worker}"), MqttVersion::V5)
    };
    let mut link = MqttConnection::connect(context.mqtt_ports[node], &client).await?;
    wire::subscribe(link.output(), MqttVersion::V5, 1, filter, 1);
    link.flush().await?;
    match link.receive().await? {
        InboundPacket::SubAck { codes } if codes == [1] => Ok(link),
        other => Err(ConnectionError::unexpected(other, "a successful SUBACK")),
    }
}
