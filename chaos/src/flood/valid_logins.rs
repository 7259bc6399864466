//! Measures the latency of valid logins, which are sent at a steady rate.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use crate::cluster::ProcessCluster;
use crate::load::recorded::clean_connect;
use crate::mqtt::link::{ConnectionError, MqttConnection};
use crate::mqtt::wire::{self, Login, MqttVersion};

/// The user whose password the nodes have cached. The flood uses the same name.
pub const KNOWN_USERNAME: &str = "known";
const PASSWORD: &str = "right";
/// The argon2id hash of the password, with the lowest cost parameters.
const CHEAP_PASSWORD_HASH: &str =
    "$argon2id$v=19$m=8,t=1,p=1$OMdN/4+XpC8SWrHK9fl6fQ$CTQFo1jnaS2VrQ6d46skEck0n+8tYzXo9yLUqsZ+XtU";
const CACHED_LOGIN_INTERVAL: Duration = Duration::from_millis(20);
/// The time between the first logins of two new users. It is long, because each one needs an expensive password hash.
const FIRST_LOGIN_INTERVAL: Duration = Duration::from_millis(500);

/// The time from opening the connection to the CONNACK, or the error.
pub type LoginResult = Result<Duration, ConnectionError>;

/// The results of the valid logins in one phase.
#[derive(Debug, Default)]
pub struct LoginResults {
    /// Logins whose password the node had already verified.
    pub cached: Vec<LoginResult>,
    /// First logins of new users, whose password must be hashed.
    pub first: Vec<LoginResult>,
}

/// The users that are registered for the valid logins.
pub struct ValidUsers {
    /// How many users log in for the first time in each of the two phases.
    new_users_per_phase: u32,
}

impl ValidUsers {
    /// Creates enough users for two phases of `duration`, and logs the known user in once on every node.
    ///
    /// # Errors
    /// Fails if a user cannot be created or cannot log in.
    pub async fn create(cluster: &ProcessCluster, duration: Duration, light: bool) -> anyhow::Result<Self> {
        let new_users_per_phase = (duration.as_millis() / FIRST_LOGIN_INTERVAL.as_millis()) as u32;
        let names = (0..2 * new_users_per_phase).map(new_username).chain([KNOWN_USERNAME.to_owned()]);
        let user =
            if light { json!({ "password_hash": CHEAP_PASSWORD_HASH }) } else { json!({ "password": PASSWORD }) };
        for name in names {
            cluster.api.put(0, &format!("users/{name}"), &user).await?;
        }
        for port in cluster.mqtt_ports().iter() {
            log_in(*port, KNOWN_USERNAME.into()).await.context("the first login failed")?;
        }
        Ok(Self { new_users_per_phase })
    }

    /// Sends valid logins for `duration`. `phase` is 0 or 1, and selects the new users.
    ///
    /// # Errors
    /// Fails if a client task panics.
    pub async fn measure_logins(
        &self,
        cluster: &ProcessCluster,
        phase: u32,
        duration: Duration,
    ) -> anyhow::Result<LoginResults> {
        let ports = cluster.mqtt_ports();
        let first = phase * self.new_users_per_phase;
        let new_users = (first..first + self.new_users_per_phase).map(new_username);
        let known = (0..duration.as_millis() / CACHED_LOGIN_INTERVAL.as_millis()).map(|_| KNOWN_USERNAME.to_owned());
        let (cached, first) = tokio::try_join!(
            log_in_at_interval(&ports, known, CACHED_LOGIN_INTERVAL),
            log_in_at_interval(&ports, new_users, FIRST_LOGIN_INTERVAL)
        )?;
        Ok(LoginResults { cached, first })
    }
}

fn new_username(number: u32) -> String {
    format!("newcomer-{number}")
}

/// Starts one login per `period`, without waiting for the previous one.
async fn log_in_at_interval(
    ports: &[u16],
    users: impl Iterator<Item = String>,
    period: Duration,
) -> anyhow::Result<Vec<LoginResult>> {
    let mut ticker = interval(period);
    let mut logins = JoinSet::new();
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for (user, port) in users.zip(ports.iter().copied().cycle()) {
        ticker.tick().await;
        logins.spawn(log_in(port, user));
    }
    let mut results = Vec::new();
    while let Some(login) = logins.join_next().await {
        results.push(login?);
    }
    Ok(results)
}

async fn log_in(port: u16, username: String) -> LoginResult {
    let started = Instant::now();
    let (stream, peer) = MqttConnection::dial(port).await?;
    let login = Some(Login { username, password: PASSWORD.into() });
    let (mut link, _) = MqttConnection::open(
        stream,
        &wire::ConnectPacket { login, ..clean_connect(format!("good-{peer}"), MqttVersion::V5) },
    )
    .await?;
    let latency = started.elapsed();
    wire::disconnect(link.output());
    link.flush().await?;
    while link.receive().await.is_ok() {}
    Ok(latency)
}
