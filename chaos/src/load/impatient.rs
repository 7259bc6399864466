//! Devices that give up a CONNECT whose authentication is slow, and try again on any node, for P11.
//!
//! The first socket is closed, or stays open as after the loss of a route. It must not displace the second one.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use crate::load::LoadContext;
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::mqtt::wire::{ConnectPacket, Login, MqttVersion};

/// The user whose authentication takes as many milliseconds as its password says.
pub const SLOW_USERNAME: &str = "slow";

const FIRST_AUTHENTICATION_MS: std::ops::Range<u64> = 500..2_500;
const SECOND_AUTHENTICATION_MS: std::ops::Range<u64> = 0..600;
const MIN_CONNACK_WAIT_MS: u64 = 200;
/// How long the second connection stays after the first attempt has been authenticated.
const STAY_MS: u64 = 500;

/// Runs one device until the workload stops.
pub async fn run(context: LoadContext, number: usize, mut rng: SmallRng) {
    while context.is_running() {
        context.pause_between_rounds(&mut rng).await;
        let version = if rng.random_bool(0.5) { MqttVersion::V5 } else { MqttVersion::V311 };
        let connect_after = |delay_ms: u64| ConnectPacket {
            login: Some(Login { username: SLOW_USERNAME.into(), password: delay_ms.to_string() }),
            ..clean_connect(format!("impatient-{number}"), version)
        };
        let authentication_ms = rng.random_range(FIRST_AUTHENTICATION_MS);
        let wait_ms = rng.random_range(MIN_CONNACK_WAIT_MS..authentication_ms);
        let first = connect_after(authentication_ms);
        let second = connect_after(rng.random_range(SECOND_AUTHENTICATION_MS));
        let first_node = context.random_node(&mut rng);
        let second_node = context.random_node(&mut rng);
        let closes_first = rng.random_bool(0.5);

        let first_attempt = async {
            tokio::select! {
                _ = RecordedConnection::open(&context, first_node, &first) => {}
                () = sleep(Duration::from_millis(wait_ms)), if closes_first => {}
            }
        };
        let second_attempt = async {
            sleep(Duration::from_millis(wait_ms)).await;
            let Ok(mut connection) = RecordedConnection::open(&context, second_node, &second).await else { return };
            if connection.idle_for(Duration::from_millis(authentication_ms - wait_ms + STAY_MS)).await.is_ok() {
                connection.disconnect().await;
            }
        };
        tokio::join!(first_attempt, second_attempt);
    }
}
