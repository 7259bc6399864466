//! Queries presence on random nodes while faults are injected, for P15. Each answer must be true at its `seq`, also on
//! a node that has just joined or is still being repaired.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use crate::history::presence::ListFilter;
use crate::load::LoadContext;
use crate::presence::api::{PresenceApi, PresenceQuery};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Listing makes a node scan all clients, so most queries are about one client.
const LIST_PROBABILITY: f64 = 0.05;

/// Records answers until the workload stops.
pub async fn run(context: LoadContext, _number: usize, mut rng: SmallRng) {
    let api = PresenceApi(context.api.with_timeout(REQUEST_TIMEOUT));
    while context.is_running() {
        context.sleep_random(&mut rng, 200..800).await;
        let Some(client_id) = random_client_id(&context, &mut rng) else { continue };
        let query = if rng.random_bool(LIST_PROBABILITY) {
            PresenceQuery::List(ListFilter { online: Some(true), ..ListFilter::default() })
        } else {
            PresenceQuery::Record { client_id, at_ms: None }
        };
        // During a fault, a node may fail to answer.
        if let Ok(answer) = api.query(context.random_node(&mut rng), &query).await {
            context.recorder.update(|history| history.presence.get_or_insert_default().answers.push(answer));
        }
    }
}

/// Returns the client id of a random earlier connection, unless that was refused.
fn random_client_id(context: &LoadContext, rng: &mut SmallRng) -> Option<String> {
    context.recorder.read(|history| {
        let connection = history.connections.get(rng.random_range(0..=history.connections.len()))?;
        connection.granted_at.map(|_| connection.client_id.clone())
    })
}
