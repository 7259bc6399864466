//! Fills the nodes' disks with retained messages and deletes them again.
//!
//! The broker must reject messages before a disk is full, keep running, and accept messages again after the deletion.

use std::time::Duration;

use rand::rngs::SmallRng;

use crate::load::LoadContext;
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::MqttVersion;

const PAYLOAD_BYTES: usize = 200_000;
/// The range of the time for which the disks stay full.
const DISK_FULL_MS: std::ops::Range<u64> = 1_000..8_000;
/// The range of the time for which the disks stay empty.
const DISK_EMPTY_MS: std::ops::Range<u64> = 2_000..20_000;
/// How long it may take until a message is accepted again: snapshots must first replace the deleted data.
const SPACE_RECLAIM_TIMEOUT: Duration = Duration::from_secs(60);

/// Fills and empties the disks at least once and until the workload stops, then checks that space is reclaimed.
pub async fn run(context: LoadContext, number: usize, mut rng: SmallRng) {
    let mut filler = RetainedFiller { context: &context, number, connection: None, retained_count: 0 };
    let payload = "z".repeat(PAYLOAD_BYTES);
    while context.is_running() || context.recorder.read(|history| history.disk_full_count == 0) {
        match filler.retain(filler.retained_count, &payload, &mut rng).await {
            Ok(true) => filler.retained_count += 1,
            Ok(false) => {
                context.recorder.update(|history| history.disk_full_count += 1);
                context.sleep_random(&mut rng, DISK_FULL_MS).await;
                filler.delete_all(&mut rng).await;
                context.sleep_random(&mut rng, DISK_EMPTY_MS).await;
            }
            Err(_) => {}
        }
    }
    filler.delete_all(&mut rng).await;
    let retry = async { while !matches!(filler.retain(0, &payload, &mut rng).await, Ok(true)) {} };
    if tokio::time::timeout(SPACE_RECLAIM_TIMEOUT, retry).await.is_err() {
        context.recorder.record_finding(format!(
            "P13: the disks are still full {SPACE_RECLAIM_TIMEOUT:?} after everything was deleted"
        ));
    }
    filler.retained_count = 1;
    filler.delete_all(&mut rng).await;
}

struct RetainedFiller<'a> {
    context: &'a LoadContext,
    number: usize,
    connection: Option<RecordedConnection>,
    /// The number of topics with an acknowledged message.
    retained_count: usize,
}

impl RetainedFiller<'_> {
    /// Retains `payload` on topic `index`, and returns whether the broker accepted it.
    async fn retain(&mut self, index: usize, payload: &str, rng: &mut SmallRng) -> Result<bool, ConnectionError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let client = clean_connect(format!("filler-{}", self.number), MqttVersion::V5);
                let opened = RecordedConnection::open(self.context, self.context.random_node(rng), &client).await;
                if opened.is_err() {
                    self.context.sleep_random(rng, 50..200).await;
                }
                opened?
            }
        };
        let accepted = connection.try_retain(&format!("fillers/{}/{index}", self.number), payload).await?;
        self.connection = Some(connection);
        Ok(accepted)
    }

    async fn delete_all(&mut self, rng: &mut SmallRng) {
        // Delete one more, because an unacknowledged message may have been stored too.
        let mut remaining = self.retained_count + 1;
        while remaining > 0 {
            if matches!(self.retain(remaining - 1, "", rng).await, Ok(true)) {
                remaining -= 1;
            }
        }
        self.retained_count = 0;
    }
}
