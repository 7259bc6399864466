//! The state that the clients of one shared group share: its history, and how many consumers should run.

use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::sync::watch;

use crate::history::shared_group::SharedGroupHistory;
use crate::load::LoadContext;

pub const MAX_CONSUMERS: usize = 10;
/// How many consumers work during the drain.
const DRAIN_CONSUMERS: usize = 3;
const SCALE_INTERVAL_MS: Range<u64> = 1_500..6_000;
const SCALE_TO_ZERO_PROBABILITY: f64 = 0.2;

/// The groups of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupKind {
    /// It is declared with the strategy `client`, and its members have clean sessions.
    Declared,
    /// Its members have persistent sessions.
    Undeclared,
    /// It has bad messages and members of every kind, and its declaration keeps changing. Its strategy is `topic`.
    Mixed,
}

impl GroupKind {
    /// Returns the group's name, which is also the first level of its topics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Declared => "declared",
            Self::Undeclared => "undeclared",
            Self::Mixed => "mixed",
        }
    }

    pub fn subscription(self) -> &'static str {
        match self {
            Self::Declared => "$share/declared/declared/#",
            Self::Undeclared => "$share/undeclared/undeclared/#",
            Self::Mixed => "$share/mixed/mixed/#",
        }
    }
}

/// Which consumers of a group should run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsumerScale {
    /// This many consumers run, and are replaced when they fail.
    Running(usize),
    /// The publishers have finished. [`DRAIN_CONSUMERS`] consumers run, and start no more failures.
    Draining,
    Stopped,
}

impl ConsumerScale {
    /// Returns whether the slot with this index should have a consumer.
    pub fn includes(self, slot: usize) -> bool {
        match self {
            Self::Running(count) => slot < count,
            Self::Draining => slot < DRAIN_CONSUMERS,
            Self::Stopped => false,
        }
    }

    pub fn is_running(self) -> bool {
        matches!(self, Self::Running(_))
    }
}

/// One shared group of a run.
pub struct GroupUnderTest {
    pub kind: GroupKind,
    pub context: LoadContext,
    pub history: Mutex<SharedGroupHistory>,
    scale: watch::Sender<ConsumerScale>,
}

impl GroupUnderTest {
    pub fn new(kind: GroupKind, context: &LoadContext) -> Arc<Self> {
        let is_keyed = kind != GroupKind::Undeclared;
        let history = Mutex::new(SharedGroupHistory { name: kind.name(), is_keyed, ..SharedGroupHistory::default() });
        let scale = watch::Sender::new(ConsumerScale::Running(0));
        Arc::new(Self { kind, context: context.clone(), history, scale })
    }

    pub fn scale(&self) -> ConsumerScale {
        *self.scale.borrow()
    }

    pub fn set_scale(&self, scale: ConsumerScale) {
        self.scale.send_replace(scale);
    }

    /// Waits until the scale satisfies `condition`.
    pub async fn wait_for_scale(&self, condition: impl Fn(ConsumerScale) -> bool) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.scale.subscribe().wait_for(|scale| condition(*scale)).await;
    }

    pub async fn wait_until_stopped(&self) {
        self.wait_for_scale(|scale| scale == ConsumerScale::Stopped).await;
    }

    /// Changes the number of consumers every few seconds, until the clients of the run must finish.
    pub async fn scale_randomly(self: Arc<Self>, mut rng: SmallRng) {
        while self.context.is_running() {
            let has_consumers = self.scale().includes(0);
            if has_consumers && rng.random_bool(SCALE_TO_ZERO_PROBABILITY) {
                self.history.lock().scale_to_zero_count += 1;
                self.set_scale(ConsumerScale::Running(0));
            } else {
                self.set_scale(ConsumerScale::Running(rng.random_range(1..=MAX_CONSUMERS)));
            }
            self.context.sleep_random(&mut rng, SCALE_INTERVAL_MS).await;
        }
    }
}
