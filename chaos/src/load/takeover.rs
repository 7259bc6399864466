//! Reconnects a client id to a random node while its old connection is open, for P1. The old connection then tries to
//! change the session.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use tokio::task::JoinSet;

use crate::load::LoadContext;
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::mqtt::wire::MqttVersion;
use crate::run::schedule::CriticalMoment;

/// How long a superseded connection is watched: longer than a fault and the fence that follows it.
const SUPERSEDED_WATCH_TIMEOUT: Duration = Duration::from_secs(60);
/// About as long as a takeover takes in the simulator.
const TAKEOVER_MS: u64 = 50;

/// Takes over one client id repeatedly until the workload stops.
pub async fn run(context: LoadContext, id: usize, mut rng: SmallRng) {
    let mut superseded_tasks = JoinSet::new();
    let mut current: Option<RecordedConnection> = None;
    while context.is_running() {
        let node = context.random_node(&mut rng);
        let version = if rng.random_bool(0.7) { MqttVersion::V5 } else { MqttVersion::V311 };
        if let Some(old) = &current {
            let involved_node = if rng.random() { old.node() } else { node };
            let delay = Duration::from_millis(rng.random_range(0..TAKEOVER_MS));
            tokio::spawn(announce_takeover(context.clone(), involved_node, delay));
        }
        let Ok(mut newer) =
            RecordedConnection::open(&context, node, &clean_connect(format!("taken-{id}"), version)).await
        else {
            context.sleep_random(&mut rng, 50..250).await;
            continue;
        };
        if let Some(old) = current.take() {
            superseded_tasks.spawn(old.watch_after_takeover(newer.granted_at(), SUPERSEDED_WATCH_TIMEOUT));
        }
        let filter = format!("taken/{id}");
        let lifetime = Duration::from_millis(rng.random_range(20..600));
        let alive = newer.subscribe(&filter, 1).await.is_ok() && newer.idle_for(lifetime).await.is_ok();
        match rng.random_range(0..10) {
            _ if !alive => {}
            0 => drop(newer.abort()),
            1 => drop(newer.disconnect().await),
            _ => current = Some(newer),
        }
        while superseded_tasks.try_join_next().is_some() {}
    }
    if let Some(last) = current {
        last.disconnect().await;
    }
    superseded_tasks.join_all().await;
}

async fn announce_takeover(context: LoadContext, node: usize, delay: Duration) {
    tokio::time::sleep(delay).await;
    context.recorder.announce_moment(CriticalMoment::Takeover, node);
}
