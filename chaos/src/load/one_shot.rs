//! For P3: what a publisher at a command line does. It connects, says all it has at QoS 0, says DISCONNECT and closes; and whoever is
//! subscribed gets all of it.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::SmallRng;

use crate::history::{Round, Wanted};
use crate::load::Scene;
use crate::load::visit::{Visit, clean};
use crate::mqtt::link::Lost;
use crate::mqtt::wire::Version;

/// Messages of one publisher; the first is retained.
const MESSAGES: usize = 5;
/// Publishers that one subscriber hears before it goes to another node.
const HEARD: usize = 8;
/// Where there is no fault nothing holds them up but a busy machine.
const ARRIVES: Duration = Duration::from_secs(5);

pub async fn work(scene: Scene, worker: usize, mut rng: SmallRng) {
    let mut number = 0u64;
    while scene.working() {
        let here = scene.any_node(&mut rng);
        if rounds(&scene, worker, &mut number, here, &mut rng).await.is_err() {
            scene.pause(&mut rng, 50..200).await;
        }
    }
}

async fn rounds(scene: &Scene, worker: usize, number: &mut u64, here: usize, rng: &mut SmallRng) -> Result<(), Lost> {
    let subscriber = clean(format!("one-shot-subscriber-{worker}"), Version::V5);
    let mut subscriber = Visit::open(scene, here, &subscriber).await?;
    subscriber.subscribe(&format!("one-shot/{worker}/#"), 0).await?;
    for _ in 0..HEARD {
        if !scene.working() {
            break;
        }
        *number += 1;
        let topic = |place: usize| format!("one-shot/{worker}/{place}");
        let said: Vec<(String, String)> =
            (0..MESSAGES).map(|place| (topic(place), format!("{number}.{place}"))).collect();
        let there = scene.any_node(rng);
        let version = if rng.random_bool(0.5) { Version::V5 } else { Version::V311 };
        let publisher = Visit::open(scene, there, &clean(format!("one-shot-{worker}"), version)).await?;
        let published = scene.recorder.now();
        publisher.say_and_hang_up(&said).await;
        let missing: Mutex<BTreeSet<&str>> = Mutex::new(said.iter().map(|(_, payload)| payload.as_str()).collect());
        let came = subscriber.message(ARRIVES, |message| {
            let mut missing = missing.lock();
            std::str::from_utf8(&message.payload).is_ok_and(|payload| missing.remove(payload)) && missing.is_empty()
        });
        let came = came.await;
        let arrived = came == Ok(Some(()));
        let broke = came.is_err();
        let ended = scene.recorder.now();
        let missing: Vec<&str> = missing.into_inner().into_iter().collect();
        let topic = format!("{} of one-shot-{worker}", missing.join(", "));
        let round = Round { wanted: Wanted::Parting, topic, here, there, published, ended, arrived, broke };
        scene.recorder.add(|history| history.rounds.push(round));
        came?;
        scene.pause(rng, 20..200).await;
    }
    subscriber.leave().await;
    Ok(())
}
