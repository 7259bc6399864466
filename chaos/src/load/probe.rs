//! Health probes: one client per node that repeatedly connects, subscribes, publishes and receives. The first success
//! after a fault marks the node's recovery.

use std::time::Duration;

use rand::rngs::SmallRng;

use crate::history::ProbeRecord;
use crate::load::LoadContext;
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::MqttVersion;

/// How long a probe waits for each response. A timeout for the whole probe would take a busy node for one that serves
/// nobody, because a probe needs several commits in a row.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// The CONNACK reason code at the connection limit. It does not count as a failed probe, because the crowd clients
/// cause it on purpose.
const QUOTA_EXCEEDED: u8 = 0x97;

/// Probes `node` until the workload stops.
pub async fn run(context: LoadContext, node: usize, mut rng: SmallRng) {
    while context.is_running() {
        let started_at = context.recorder.now();
        let result = probe_once(&context, node).await;
        let ended_at = context.recorder.now();
        if result != Err(ConnectionError::Refused(QUOTA_EXCEEDED)) {
            let succeeded = result == Ok(true);
            context
                .recorder
                .update(|history| history.probes.push(ProbeRecord { node, started_at, ended_at, succeeded }));
        }
        context.sleep_random(&mut rng, 50..150).await;
        context.pause_between_rounds(&mut rng).await;
    }
}

/// Returns whether a client of `node` receives its own message.
pub async fn probe_once(context: &LoadContext, node: usize) -> Result<bool, ConnectionError> {
    let connect = clean_connect(format!("probe-{node}"), MqttVersion::V5);
    let mut connection = run_step("a CONNACK", RecordedConnection::open(context, node, &connect)).await??;
    let topic = format!("probe/{node}");
    run_step("a SUBACK", connection.subscribe(&topic, 1)).await??;
    run_step("a PUBACK", connection.publish(&topic, "x", false)).await??;
    let arrived = connection.wait_for_message(STEP_TIMEOUT, |message| message.topic == topic).await?.is_some();
    run_step("the end of the connection", connection.disconnect()).await?;
    Ok(arrived)
}

async fn run_step<T>(expected: &'static str, step: impl Future<Output = T>) -> Result<T, ConnectionError> {
    tokio::time::timeout(STEP_TIMEOUT, step)
        .await
        .map_err(|_| ConnectionError::Timeout { expected, timeout: STEP_TIMEOUT })
}
