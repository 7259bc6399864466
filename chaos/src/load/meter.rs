//! For P11: a meter that retains one reading after the other. When a node does not answer it goes to another one and goes on with
//! newer readings there; the older ones may still lie where it was.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use crate::load::Scene;
use crate::load::author::Author;
use crate::load::comparison::compare;
use crate::load::follower::VALUES;
use crate::load::visit::{Visit, clean};
use crate::mqtt::link::Lost;
use crate::mqtt::wire::{Connect, Version};

/// Between two readings.
const PAUSE_MS: std::ops::Range<u64> = 50..250;
/// How long it is silent after it has moved, so that what comes back stays to be seen: longer than most cuts.
const SILENT_MS: std::ops::Range<u64> = 500..9_000;
/// Seconds; some sessions end with their connection.
const EXPIRY: [u32; 2] = [0, 3_600];

pub async fn work(scene: Scene, number: usize, mut rng: SmallRng) {
    let mut author = Author::new(&scene, format!("{VALUES}meter-{number}"));
    let mut reading = 0u64;
    let mut node = scene.any_node(&mut rng);
    while scene.working() {
        let expiry = EXPIRY[usize::from(rng.random_bool(0.5))];
        let connect = Connect { clean: false, expiry, ..clean(format!("meter-{number}"), Version::V5) };
        if let Ok(mut visit) = Visit::open(&scene, node, &connect).await {
            author.connected(visit.granted());
            // It ends by a loss, or by the end of all work.
            let _ = read(&scene, &mut author, &mut visit, &mut reading, &mut rng).await;
            visit.vanish();
        } else {
            scene.pause(&mut rng, 20..100).await;
        }
        node = (node + rng.random_range(1..scene.size)) % scene.size;
    }
}

async fn read(
    scene: &Scene,
    author: &mut Author,
    visit: &mut Visit,
    reading: &mut u64,
    rng: &mut SmallRng,
) -> Result<(), Lost> {
    let mut moved = *reading > 0;
    loop {
        *reading += 1;
        let text = reading.to_string();
        author.publish(visit, &text).await?;
        let over = !scene.working();
        if over || moved && rng.random_bool(0.5) {
            if !over {
                scene.pause(rng, SILENT_MS).await;
            }
            // Nobody else writes there, whatever becomes of this connection.
            let comparison = compare(scene, author.topic(), Some(&text), rng).await;
            scene.recorder.add(|history| history.comparisons.push(comparison));
        }
        if over {
            return Ok(());
        }
        moved = false;
        visit.stay(Duration::from_millis(rng.random_range(PAUSE_MS))).await?;
    }
}
