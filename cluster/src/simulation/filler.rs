//! A client that tries to retain more than the disks can hold, and then deletes it again.
//!
//! Its publishes must be refused before the disks are full, and be accepted again after the deletion.

use std::time::Duration;

use bytes::Bytes;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use tokio::time::timeout;

use super::sim_client::{ClientContext, ConnectOptions, ConnectionLost, SimClient};

const PAYLOAD_BYTES: usize = 100_000;
/// How long it may take until space is free again. An idle log is replaced by a snapshot after a few seconds.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(30);

/// Retains large messages until one is refused, deletes them all, and repeats until the faults are over. Then checks
/// that the disk space has been reclaimed.
pub(super) async fn run_disk_filler(context: ClientContext, seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut filler = DiskFiller { context, client: None };
    let payload = Bytes::from(vec![b'z'; PAYLOAD_BYTES]);
    let mut retained_count = 0;
    while filler.context.recorder.is_fault_phase() {
        match filler.retain(retained_count, &payload, &mut rng).await {
            Ok(true) => retained_count += 1,
            Ok(false) => {
                filler.context.pause(&mut rng, 100..1_000).await;
                filler.delete_retained(retained_count, &mut rng).await;
                retained_count = 0;
            }
            Err(ConnectionLost) => {}
        }
    }
    filler.delete_retained(retained_count, &mut rng).await;
    let retain_again = async { while !matches!(filler.retain(0, &payload, &mut rng).await, Ok(true)) {} };
    if timeout(RECLAIM_TIMEOUT, retain_again).await.is_err() {
        let finding = format!("still no disk space {RECLAIM_TIMEOUT:?} after everything was deleted");
        filler.context.recorder.update(|history| history.findings.push(finding));
    }
    if let Some(client) = filler.client {
        client.disconnect().await;
    }
}

struct DiskFiller {
    context: ClientContext,
    client: Option<SimClient>,
}

impl DiskFiller {
    /// Retains a message on topic `index`, connecting first if necessary. Returns whether it was accepted.
    async fn retain(&mut self, index: usize, payload: &Bytes, rng: &mut SmallRng) -> Result<bool, ConnectionLost> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => {
                self.context.pause(rng, 5..60).await;
                let node = self.context.random_node(rng);
                self.context.connect(node, ConnectOptions::clean("filler".into()), rng).await?
            }
        };
        let accepted = client.retain(&format!("filler/{index}"), payload.clone()).await?;
        self.client = Some(client);
        Ok(accepted)
    }

    /// Deletes all retained messages, including the one after the last acknowledged, which may have been stored too.
    async fn delete_retained(&mut self, retained_count: usize, rng: &mut SmallRng) {
        for index in (0..=retained_count).rev() {
            while !matches!(self.retain(index, &Bytes::new(), rng).await, Ok(true)) {}
        }
    }
}
