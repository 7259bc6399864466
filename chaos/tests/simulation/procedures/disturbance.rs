//! What else happens to one node while an operator follows a procedure.

use std::sync::atomic::{AtomicU64, Ordering};

use rollcall_chaos::cluster::NodeHosts as _;
use rollcall_simulator::clock;
use rollcall_simulator::machines::{self, CpuShare};

use super::sleep_up_to;
use crate::hosts::SimulatedHosts;
use crate::logs;
use crate::splits::{SPLIT_STEPS, wait_for_step};

const MAX_PAUSE_MS: u64 = 4_000;
/// What a shard's leader logs, with the name of the new replica's node, when it begins to move the shard.
const MOVE_MESSAGE: &str = "adding shard replica";
/// About as long as it takes to copy a shard and to change its voters.
const MOVE_DURATION_MS: u64 = 400;

pub static INTERRUPTED_MOVES: AtomicU64 = AtomicU64::new(0);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disturbance {
    Starved(usize),
    /// The pause begins a little later, and ends by itself.
    Paused(usize),
    /// The power fails on the node that sends or receives the next shard that moves. It starts again by itself.
    PowerCutDuringMove,
    /// The same for a node that has just taken a step of a split.
    PowerCutDuringSplit,
}

impl Disturbance {
    pub async fn run(self, mut hosts: SimulatedHosts) {
        match self {
            Self::Starved(node) => machines::set_cpu_share(node, CpuShare::Starved),
            Self::Paused(node) => {
                sleep_up_to(MAX_PAUSE_MS / 4).await;
                pause(node).await;
            }
            Self::PowerCutDuringMove => {
                let node = wait_for_moving_node().await;
                sleep_up_to(MOVE_DURATION_MS).await;
                // A node that was being removed may have finished.
                if machines::exit_of(node).is_none() {
                    INTERRUPTED_MOVES.fetch_add(1, Ordering::Relaxed);
                    cut_power_and_restart(&mut hosts, node).await;
                }
            }
            Self::PowerCutDuringSplit => cut_power_and_restart(&mut hosts, wait_for_step(&SPLIT_STEPS).await).await,
        }
    }
}

async fn cut_power_and_restart(hosts: &mut SimulatedHosts, node: usize) {
    eprintln!("{:.3?}: node-{node} loses power", clock::now());
    machines::cut_power(node).unwrap();
    hosts.spawn(node).unwrap();
    pause(node).await;
}

async fn pause(node: usize) {
    machines::set_cpu_share(node, CpuShare::Paused);
    sleep_up_to(MAX_PAUSE_MS).await;
    machines::set_cpu_share(node, CpuShare::Full);
}

/// Waits until a shard begins to move, and returns its leader or the node of its new replica.
async fn wait_for_moving_node() -> usize {
    let (leader, line) = logs::wait_for_line(MOVE_MESSAGE).await;
    let (_, name) = line.split_once("node-").unwrap();
    let receiver = name.trim_end_matches(|c: char| !c.is_ascii_digit()).parse().unwrap();
    if rand::random() { leader.unwrap() } else { receiver }
}
