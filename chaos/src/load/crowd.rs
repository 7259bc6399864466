//! Periodically opens more connections than the limit allows, on all nodes at the same time, for P2.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use crate::load::LoadContext;
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::MqttVersion;

/// The time from the start of one surge of connects to the start of the next.
const PERIOD_MS: u128 = 10_000;
/// How long the clients keep connecting at the start of each period.
const CROWDED_MS: u128 = 3_000;
const QUOTA_EXCEEDED: u8 = 0x97;

/// Runs one client of the crowd until the workload stops.
pub async fn run(context: LoadContext, number: usize, mut rng: SmallRng) {
    while context.is_running() {
        let period = context.recorder.now().as_millis() / PERIOD_MS;
        if context.recorder.now().as_millis() % PERIOD_MS > CROWDED_MS {
            context.sleep_random(&mut rng, 50..300).await;
            continue;
        }
        let node = context.random_node(&mut rng);
        match RecordedConnection::open(
            &context,
            node,
            &clean_connect(format!("crowd-{number}-{period}"), MqttVersion::V5),
        )
        .await
        {
            Err(error) => {
                if error == ConnectionError::Refused(QUOTA_EXCEEDED) {
                    context.recorder.update(|history| history.refused_by_limit += 1);
                }
                context.sleep_random(&mut rng, 100..400).await;
            }
            Ok(mut connection) => {
                let hold = Duration::from_millis(rng.random_range(200..1_500));
                if connection.idle_for(hold).await.is_ok() && connection.ping().await.is_ok() {
                    connection.disconnect().await;
                }
            }
        }
    }
}
