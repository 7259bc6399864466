//! Embeds a node with a custom authenticator: sensors log in with a key that only this program knows.
//!
//! ```sh
//! cargo run --example embed
//! mosquitto_pub -u sensor-1 -P key-1 -t temperature -m 21
//! ```

use std::collections::HashMap;

use rollcall::{Authenticator, BoxFuture, Login, Proof, Refusal};
use subtle::ConstantTimeEq as _;

/// The key of each sensor, by its username. A real program would query its database.
struct SensorKeys(HashMap<&'static str, &'static str>);

impl Authenticator for SensorKeys {
    fn authenticate<'a>(&'a self, login: Login<'a>) -> BoxFuture<'a, Result<Option<Proof>, Refusal>> {
        Box::pin(async move {
            let username = login.request.username.as_deref().unwrap_or_default();
            // Other usernames fall through to the broker's configured methods.
            let Some(key) = self.0.get(username) else { return Ok(None) };
            let password = login.request.password.as_deref().unwrap_or_default();
            if password.ct_eq(key.as_bytes()).into() {
                Ok(Some(Proof::of_user(username)))
            } else {
                Err(Refusal::NotAuthenticated)
            }
        })
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = rollcall::builder()
        .set("access.anonymous", false)
        .authenticator(SensorKeys(HashMap::from([("sensor-1", "key-1"), ("sensor-2", "key-2")])))
        .start()
        .await?;
    node.ready().await;
    println!("MQTT on port 1883, the live page on http://{}/; Ctrl-C stops", node.http_address());
    tokio::signal::ctrl_c().await?;
    node.shutdown().await;
    Ok(())
}
