//! Many retained messages, and somebody who subscribes to all of them at once, again and again.

use std::collections::BTreeSet;

use bytes::Bytes;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use rollcall_chaos::history::{Round, Wanted};
use rollcall_proto::packet::QoS;
use tokio::time::timeout;

use super::clients::DELIVERY;
use super::visit::{Gone, Scene, Wish};

/// Several pages.
const MESSAGES: usize = 60;

pub(super) async fn collects(scene: Scene, seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    while scene.record.is_working() && retain(&scene, &mut rng).await.is_err() {}
    while scene.record.is_working() {
        // It comes again.
        let _ = look(&scene, &mut rng).await;
        scene.pause(&mut rng, 20..400).await;
    }
}

fn topic(place: usize) -> String {
    format!("collection/{place}")
}

async fn retain(scene: &Scene, rng: &mut SmallRng) -> Result<(), Gone> {
    scene.pause(rng, 5..60).await;
    let mut visit = scene.open(scene.any_node(rng), Wish::clean("collector".into()), rng).await?;
    for place in 0..MESSAGES {
        visit.publish(&topic(place), Bytes::from_static(b"kept"), true).await?;
    }
    visit.leave().await;
    Ok(())
}

async fn look(scene: &Scene, rng: &mut SmallRng) -> Result<(), Gone> {
    let here = scene.any_node(rng);
    let mut visit = scene.open(here, Wish::clean("collector".into()), rng).await?;
    let published = scene.record.now();
    visit.subscribe("collection/#", QoS::AtLeastOnce).await?;
    let mut missing: BTreeSet<String> = (0..MESSAGES).map(topic).collect();
    let taking = async {
        while !missing.is_empty() {
            missing.remove(&visit.message().await?.0);
        }
        Ok::<_, Gone>(())
    };
    let came = timeout(DELIVERY, taking).await;
    let topic = format!("{} of {MESSAGES} messages of a collection", missing.len());
    let arrived = matches!(came, Ok(Ok(())));
    let broke = matches!(came, Ok(Err(_)));
    let ended = scene.record.now();
    let round = Round { wanted: Wanted::Retained, topic, here, there: here, published, ended, arrived, broke };
    scene.record.add(|history| history.rounds.push(round));
    visit.leave().await;
    Ok(())
}
