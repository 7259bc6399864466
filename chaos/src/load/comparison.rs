//! For P11: what every node has of a topic that nobody writes to for a while, as a new subscriber gets it and as the one that stays
//! there received it last.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use crate::history::{Comparison, History};
use crate::load::visit::{Visit, clean};
use crate::load::{DELIVERY, Scene};
use crate::mqtt::link::Lost;
use crate::mqtt::wire::Version;

/// Until the last value has come to everybody; the checker counts no time under faults.
const LIMIT: Duration = Duration::from_secs(12);
/// How long a value that comes too late is waited for, in milliseconds.
const LATE_MS: std::ops::Range<u64> = 50..400;
const LOOK: Duration = Duration::from_millis(20);
/// Quota exceeded: the crowd is there, which goes again soon.
const REFUSED: u8 = 0x97;
const TRIES: usize = 30;
const AGAIN: Duration = Duration::from_millis(100);

/// All that was published on the topic has been acknowledged; `promised` is the last value where that is known.
pub async fn compare(scene: &Scene, topic: &str, promised: Option<&str>, rng: &mut SmallRng) -> Comparison {
    let from = scene.recorder.now();
    loop {
        let in_time = scene.recorder.now() < from + LIMIT;
        if in_time && !agree(&received(scene, topic), promised) {
            tokio::time::sleep(LOOK).await;
            continue;
        }
        tokio::time::sleep(Duration::from_millis(rng.random_range(LATE_MS))).await;
        let mut retained = Vec::new();
        for node in 0..scene.size {
            let Ok(value) = retained_at(scene, topic, node).await else { continue };
            retained.push((node, value));
            if retained.last().is_some_and(|(_, value)| value.is_none()) {
                // One such node says enough, and has taken long enough.
                break;
            }
        }
        let received = received(scene, topic);
        // What is retained was decided before the question; who stays at a node may still have to hear of it.
        let wrong = promised.is_some() && !agree(&retained, promised);
        if !in_time || wrong || agree(&[retained.as_slice(), &received].concat(), promised) {
            let topic = topic.to_owned();
            let promised = promised.map(str::to_owned);
            return Comparison { topic, promised, from, to: scene.recorder.now(), retained, received };
        }
    }
}

fn agree(values: &[(usize, Option<String>)], promised: Option<&str>) -> bool {
    let Some((_, first)) = values.first() else { return true };
    let wanted = promised.or(first.as_deref());
    wanted.is_some() && values.iter().all(|(_, value)| value.as_deref() == wanted)
}

fn received(scene: &Scene, topic: &str) -> Vec<(usize, Option<String>)> {
    let last = |history: &History, node: usize| {
        let mut arrivals = history.arrivals.iter().rev();
        arrivals.find(|it| it.node == node && it.topic == topic).map(|it| it.text.clone())
    };
    scene.recorder.look(|history| (0..scene.size).map(|node| (node, last(history, node))).collect())
}

async fn retained_at(scene: &Scene, topic: &str, node: usize) -> Result<Option<String>, Lost> {
    let connect = clean(format!("new-subscriber-{}", topic.replace('/', "-")), Version::V5);
    let mut opened = Visit::open(scene, node, &connect).await;
    for _ in 0..TRIES {
        if !matches!(opened, Err(Lost::Refused(REFUSED))) {
            break;
        }
        tokio::time::sleep(AGAIN).await;
        opened = Visit::open(scene, node, &connect).await;
    }
    let mut visit = opened?;
    visit.subscribe(topic, 1).await?;
    let found = visit.find(DELIVERY, |message| Some(String::from_utf8_lossy(&message.payload).into_owned())).await?;
    visit.leave().await;
    Ok(found)
}
