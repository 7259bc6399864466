//! What clients do while the cluster is hurt. Each kind of work writes into the history what it did and saw.

pub mod appliance;
pub mod value_writer;
pub mod barrier;
pub mod collector;
pub mod comparison;
pub mod crowd;
pub mod devices;
pub mod filler;
pub mod value_observer;
pub mod limits;
pub mod list;
pub mod listener;
pub mod member;
pub mod meter;
pub mod one_shot;
pub mod operator;
pub mod probe;
pub mod retained;
pub mod rivals;
pub mod shared;
pub mod sleeper;
pub mod event_stream;
pub mod takeover;
pub mod recorded;
pub mod wills;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use tokio::sync::watch;

use crate::history::RunRecorder;

/// From a publish to its arrival, at most: a fault may hold it for as long as it lasts.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// What all clients share.
#[derive(Clone)]
pub struct LoadContext {
    pub mqtt_ports: Arc<[u16]>,
    pub http_ports: Arc<[u16]>,
    /// How many of these nodes are there, or should be.
    pub active_nodes: Arc<AtomicUsize>,
    /// How many are always there, or should be.
    pub permanent_nodes: usize,
    pub recorder: Arc<RunRecorder>,
    /// The work is over.
    pub stop: watch::Receiver<bool>,
    /// Counts the reconnect storms.
    pub storm_count: watch::Receiver<u64>,
}

impl LoadContext {
    pub fn is_running(&self) -> bool {
        !*self.stop.borrow()
    }

    pub fn active_node_count(&self) -> usize {
        self.active_nodes.load(Ordering::Relaxed)
    }

    pub fn random_node(&self, rng: &mut SmallRng) -> usize {
        rng.random_range(0..self.active_node_count())
    }

    /// A node, and another one.
    pub fn random_node_pair(&self, rng: &mut SmallRng) -> (usize, usize) {
        let nodes = self.active_node_count();
        let first = rng.random_range(0..nodes);
        (first, (first + rng.random_range(1..nodes)) % nodes)
    }

    /// Sleeps so many milliseconds, unless the work is over before.
    pub async fn sleep_random(&self, rng: &mut SmallRng, range_ms: std::ops::Range<u64>) {
        let duration = Duration::from_millis(rng.random_range(range_ms));
        let mut stop = self.stop.clone();
        // Either end of the wait is fine.
        let _ = tokio::time::timeout(duration, stop.wait_for(|stop| *stop)).await;
    }
}
