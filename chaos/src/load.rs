//! The simulated clients of the `run` command. Each submodule is one kind of client, and records what it does and
//! observes in the history.

pub mod absentee;
pub mod appliance;
pub mod barrier;
pub mod bystander;
pub mod collector;
pub mod commands;
pub mod comparison;
pub mod crowd;
pub mod delayed;
pub mod devices;
pub mod event_sink;
pub mod event_stream;
pub mod filler;
pub mod firmware;
pub mod held;
pub mod impatient;
pub mod limited_group;
pub mod limits;
pub mod list;
pub mod listener;
pub mod member;
pub mod meter;
pub mod one_shot;
pub mod operator;
pub mod presence_reader;
pub mod probe;
pub mod recorded;
pub mod retained;
pub mod rivals;
pub mod rule;
pub mod shared;
pub mod sleeper;
pub mod state_rule;
pub mod takeover;
pub mod tenants;
pub mod value_observer;
pub mod value_writer;
pub mod will_observer;
pub mod wills;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use tokio::sync::watch;

use crate::api::AdminApi;
use crate::history::RunRecorder;

/// How long a subscriber waits for a message. A fault may delay it for its whole duration.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest pause between rounds, for each unit of [`LoadContext::load_divisor`].
const ROUND_PAUSE_MS_PER_DIVISOR: u64 = 150;

/// Returns a random one of `nodes` nodes, which is not `node` if there are several.
fn other_node(node: usize, nodes: usize, rng: &mut SmallRng) -> usize {
    (node + rng.random_range(1..nodes.max(2))) % nodes
}

/// The cluster addresses, history recorder and control signals that all simulated clients share.
#[derive(Clone)]
pub struct LoadContext {
    pub mqtt_ports: Arc<[u16]>,
    pub api: AdminApi,
    /// The factor by which the load is lower than in a full run.
    pub load_divisor: usize,
    /// How many nodes clients should use: the permanent ones, plus the spare node while it is joined.
    pub active_nodes: Arc<AtomicUsize>,
    /// The number of nodes without the spare node.
    pub permanent_nodes: usize,
    pub recorder: Arc<RunRecorder>,
    /// Becomes `true` when the clients must finish.
    pub stop: watch::Receiver<bool>,
    /// Increases with each reconnect storm.
    pub storm_count: watch::Receiver<u64>,
}

impl LoadContext {
    /// Returns `false` once the clients must finish.
    pub fn is_running(&self) -> bool {
        !*self.stop.borrow()
    }

    pub fn active_node_count(&self) -> usize {
        self.active_nodes.load(Ordering::Relaxed)
    }

    pub fn random_node(&self, rng: &mut SmallRng) -> usize {
        rng.random_range(0..self.active_node_count())
    }

    /// Returns two random nodes, which differ if there are several.
    pub fn random_node_pair(&self, rng: &mut SmallRng) -> (usize, usize) {
        let nodes = self.active_node_count();
        let first = rng.random_range(0..nodes);
        (first, other_node(first, nodes, rng))
    }

    /// Returns how many of the `full` messages of a bulk transfer are sent. Both clients and transfers shrink with the load.
    pub fn bulk_size(&self, full: usize) -> usize {
        full.div_ceil(self.load_divisor.pow(2))
    }

    /// Slows down a client that repeats its rounds without a pause at full load.
    pub async fn pause_between_rounds(&self, rng: &mut SmallRng) {
        if self.load_divisor > 1 {
            self.sleep_random(rng, 0..ROUND_PAUSE_MS_PER_DIVISOR * self.load_divisor as u64).await;
        }
    }

    /// Sleeps for a random time within `range_ms`, or until the clients must finish.
    pub async fn sleep_random(&self, rng: &mut SmallRng, range_ms: std::ops::Range<u64>) {
        let duration = Duration::from_millis(rng.random_range(range_ms));
        let mut stop = self.stop.clone();
        // Either end of the wait is fine.
        let _ = tokio::time::timeout(duration, stop.wait_for(|stop| *stop)).await;
    }
}
