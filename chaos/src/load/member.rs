//! Clients that log in as a user whose access an operator keeps changing, for P10.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::SmallRng;

use crate::history::ClientCredentials;
use crate::load::LoadContext;
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::mqtt::wire::{ConnectPacket, Login, MqttVersion};

/// How often a client uses a password that was never valid.
const BAD_PASSWORD_PROBABILITY: f64 = 0.05;
/// The ranges of a connection's lifetime: usually short, and occasionally long enough to outlast a fence.
const CONNECTION_LIFETIME_MS: [std::ops::Range<u64>; 2] = [200..4_000, 8_000..25_000];

/// Returns the topic to which the clients of `username` subscribe.
pub fn topic(username: &str) -> String {
    format!("members/{username}")
}

/// Connects repeatedly until the workload stops. `login` holds the credentials that the operator set last.
pub async fn run(context: LoadContext, name: String, login: Arc<Mutex<Login>>, mut rng: SmallRng) {
    let mut connection_count = 0u64;
    while context.is_running() {
        connection_count += 1;
        let mut login = login.lock().clone();
        if rng.random_bool(BAD_PASSWORD_PROBABILITY) {
            login.password.push('?');
        }
        let client_id = format!("{}-{name}-{connection_count}", login.username);
        let Login { username, password } = login.clone();
        let credentials = ClientCredentials { client_id: client_id.clone(), username, password };
        context.recorder.update(|history| history.credentials.push(credentials));
        let version = if rng.random_bool(0.7) { MqttVersion::V5 } else { MqttVersion::V311 };
        let topic = topic(&login.username);
        let connect = ConnectPacket { login: Some(login), ..clean_connect(client_id, version) };
        if let Ok(mut connection) = RecordedConnection::open(&context, context.random_node(&mut rng), &connect).await
            && stay_online(&mut connection, &topic, &mut rng).await
        {
            connection.disconnect().await;
        }
        context.sleep_random(&mut rng, 100..600).await;
    }
}

/// Stays connected for a random time, and returns whether the connection is still open.
async fn stay_online(connection: &mut RecordedConnection, topic: &str, rng: &mut SmallRng) -> bool {
    // The subscription may be denied. The client then stays connected without it.
    if rng.random_bool(0.5) && connection.subscribe(topic, 0).await.is_err() && connection.ping().await.is_err() {
        return false;
    }
    let range = CONNECTION_LIFETIME_MS[usize::from(rng.random_bool(0.3))].clone();
    let lifetime_ms = rng.random_range(range);
    connection.idle_until_storm(Duration::from_millis(lifetime_ms)).await.is_ok() && connection.ping().await.is_ok()
}
