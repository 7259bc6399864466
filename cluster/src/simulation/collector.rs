//! A client that retains many messages, and then repeatedly subscribes to all of them and checks that they arrive.

use std::collections::BTreeSet;

use bytes::Bytes;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use rollcall_chaos::history::{DeliveryExpectation, DeliveryRound};
use rollcall_proto::packet::QoS;
use tokio::time::timeout;

use super::clients::DELIVERY_TIMEOUT;
use super::sim_client::{ClientContext, ConnectOptions, ConnectionLost};

/// The number of retained messages that the client publishes. It is enough to fill several pages.
const RETAINED_COUNT: usize = 60;

/// Publishes the retained messages, and then checks their delivery repeatedly until the faults are over.
pub(super) async fn run_collector(context: ClientContext, seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    while context.recorder.is_fault_phase() && publish_retained_messages(&context, &mut rng).await.is_err() {}
    while context.recorder.is_fault_phase() {
        // After a lost connection, the next iteration tries again.
        let _ = check_all_delivered(&context, &mut rng).await;
        context.pause(&mut rng, 20..400).await;
    }
}

fn topic(index: usize) -> String {
    format!("collection/{index}")
}

async fn publish_retained_messages(context: &ClientContext, rng: &mut SmallRng) -> Result<(), ConnectionLost> {
    context.pause(rng, 5..60).await;
    let mut client = context.connect(context.random_node(rng), ConnectOptions::clean("collector".into()), rng).await?;
    for index in 0..RETAINED_COUNT {
        client.publish(&topic(index), Bytes::from_static(b"kept"), true).await?;
    }
    client.disconnect().await;
    Ok(())
}

/// Subscribes to all the retained messages, and records whether each arrives in time.
async fn check_all_delivered(context: &ClientContext, rng: &mut SmallRng) -> Result<(), ConnectionLost> {
    let node = context.random_node(rng);
    let mut client = context.connect(node, ConnectOptions::clean("collector".into()), rng).await?;
    let published_at = context.recorder.now();
    client.subscribe("collection/#", QoS::AtLeastOnce).await?;
    let mut missing: BTreeSet<String> = (0..RETAINED_COUNT).map(topic).collect();
    let receive_all = async {
        while !missing.is_empty() {
            missing.remove(&client.next_message().await?.0);
        }
        Ok::<_, ConnectionLost>(())
    };
    let result = timeout(DELIVERY_TIMEOUT, receive_all).await;
    let topic = format!("{} of {RETAINED_COUNT} retained messages", missing.len());
    let arrived = matches!(result, Ok(Ok(())));
    let interrupted = matches!(result, Ok(Err(_)));
    let ended_at = context.recorder.now();
    let round = DeliveryRound {
        expectation: DeliveryExpectation::Retained,
        topic,
        subscriber_node: node,
        publisher_node: node,
        published_at,
        ended_at,
        arrived,
        interrupted,
    };
    context.recorder.update(|history| history.rounds.push(round));
    client.disconnect().await;
    Ok(())
}
