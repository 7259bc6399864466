//! The simulated fleet of `rollcall dev --demo`: a few hundred MQTT clients that run until they are dropped.

mod catalog;
mod client;
mod history;

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

pub use catalog::demo_resources;
pub use history::simulate_history;

use crate::bench::error::BenchError;

/// The delay between the first connects of two clients.
const CONNECT_INTERVAL: Duration = Duration::from_millis(10);

/// The running clients. Dropping it closes all their connections.
pub struct DemoFleet {
    clients: JoinSet<()>,
}

impl DemoFleet {
    /// Starts the clients, spread over the MQTT listeners at `addresses`, which must not be empty.
    ///
    /// # Errors
    /// Fails if the first listener does not accept the first client. Later failures are retried on the other listeners.
    pub async fn start(addresses: Vec<String>) -> Result<Self, BenchError> {
        rollcall_util::open_files::raise_limit();
        let profiles = catalog::client_profiles();
        client::connect(&profiles[0], &addresses[0]).await?.disconnect().await?;
        let addresses: Arc<[String]> = addresses.into();
        let mut clients = JoinSet::new();
        let mut start_delay = Duration::ZERO;
        for (index, profile) in profiles.into_iter().chain(catalog::tenant_client_profiles()).enumerate() {
            clients.spawn(client::run(profile, addresses.clone(), index, start_delay));
            start_delay += CONNECT_INTERVAL;
        }
        Ok(Self { clients })
    }

    /// Returns the number of clients, online or not.
    pub fn client_count(&self) -> usize {
        self.clients.len()
    }

    /// Waits until a client's task panics, and resumes that panic. Clients never end otherwise. This is cancel safe.
    pub async fn propagate_panic(&mut self) {
        match self.clients.join_next().await {
            Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Some(_) | None => std::future::pending().await,
        }
    }
}
