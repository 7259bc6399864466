//! For P12: clients that are away for less than their session lives, or a message for them, or for longer.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use crate::history::{At, Lifetime};
use crate::load::visit::{Visit, clean};
use crate::load::{DELIVERY, Scene};
use crate::mqtt::link::Lost;
use crate::mqtt::wire::{Connect, Version};

/// Seconds that a session lives, or a message.
const LIVES: std::ops::Range<u32> = 3..7;
/// Seconds of a session whose message is what matters.
const LONGER: u32 = 600;
/// A message that ends, and the one behind it, which does not: when that one comes, the other one is there or gone.
const MESSAGES: [&str; 2] = ["ends soon", "does not end"];

pub async fn work(scene: Scene, worker: usize, mut rng: SmallRng) {
    let mut number = 0u64;
    while scene.working() {
        number += 1;
        let sleeper = Sleeper { scene: &scene, worker, client_id: format!("sleeper-{worker}.{number}") };
        let lives = rng.random_range(LIVES);
        let slept = if rng.random_bool(0.5) {
            sleeper.session(lives, &mut rng).await
        } else {
            sleeper.message(lives, &mut rng).await
        };
        if slept.is_err() {
            scene.pause(&mut rng, 50..250).await;
        }
    }
}

struct Sleeper<'a> {
    scene: &'a Scene,
    worker: usize,
    client_id: String,
}

impl Sleeper<'_> {
    async fn session(&self, lives: u32, rng: &mut SmallRng) -> Result<(), Lost> {
        let visit = self.subscribe(lives, rng).await?;
        let (left, closed) = if rng.random_bool(0.5) {
            (visit.leave().await, self.scene.recorder.now())
        } else {
            let left = visit.vanish();
            (left, left)
        };
        self.sleep(lives, rng).await;
        let (asked, visit) = self.wake(rng).await?;
        self.note("the session", lives, (left, closed), (asked, visit.granted()), visit.resumed);
        visit.leave().await;
        Ok(())
    }

    async fn message(&self, lives: u32, rng: &mut SmallRng) -> Result<(), Lost> {
        self.subscribe(LONGER, rng).await?.leave().await;
        let caller = clean(format!("caller-{}", self.worker), Version::V5);
        let mut caller = Visit::open(self.scene, self.scene.any_node(rng), &caller).await?;
        let sent = self.scene.recorder.now();
        caller.publish_for(lives, &self.topic(), MESSAGES[0]).await?;
        let began = (sent, self.scene.recorder.now());
        caller.publish(&self.topic(), MESSAGES[1], false).await?;
        caller.leave().await;
        self.sleep(lives, rng).await;
        let (asked, mut visit) = self.wake(rng).await?;
        let first = visit.find(DELIVERY, |message| Some(message.payload == MESSAGES[0].as_bytes())).await?;
        if let Some(present) = first {
            self.note("the message", lives, began, (asked, self.scene.recorder.now()), present);
        }
        visit.leave().await;
        Ok(())
    }

    fn topic(&self) -> String {
        format!("sleepers/{}", self.client_id)
    }

    async fn subscribe(&self, expiry: u32, rng: &mut SmallRng) -> Result<Visit, Lost> {
        let connect = Connect { expiry, ..clean(self.client_id.clone(), Version::V5) };
        let mut visit = Visit::open(self.scene, self.scene.any_node(rng), &connect).await?;
        visit.subscribe(&self.topic(), 1).await?;
        Ok(visit)
    }

    async fn sleep(&self, lives: u32, rng: &mut SmallRng) {
        let lives = u64::from(lives) * 1_000;
        let away = if rng.random_bool(0.6) { 100..lives - 1_000 } else { lives + 2_500..lives + 5_000 };
        self.scene.pause(rng, away).await;
    }

    /// Takes the session up again, for the last time.
    async fn wake(&self, rng: &mut SmallRng) -> Result<(At, Visit), Lost> {
        let connect = Connect { clean: false, ..clean(self.client_id.clone(), Version::V5) };
        let asked = self.scene.recorder.now();
        Ok((asked, Visit::open(self.scene, self.scene.any_node(rng), &connect).await?))
    }

    fn note(&self, what: &str, lives: u32, began: (At, At), (asked, answered): (At, At), present: bool) {
        let what = format!("{what} of {}", self.client_id);
        let lives = Duration::from_secs(lives.into());
        let lifetime = Lifetime { what, lives, began, asked, answered, present };
        self.scene.recorder.add(|history| history.lifetimes.push(lifetime));
    }
}
