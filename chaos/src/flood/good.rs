//! Clients with right passwords, at a steady pace.

use std::time::{Duration, Instant};

use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use crate::cluster::Cluster;
use crate::load::visit::clean;
use crate::mqtt::link::{Link, Lost};
use crate::mqtt::wire::{self, Login, Version};

/// Whose password the flood guesses, too.
pub const KNOWN: &str = "known";
const PASSWORD: &str = "right";
/// The password's hash, by argon2id with the least memory and time that there can be.
const LIGHT: &str = "$argon2id$v=19$m=8,t=1,p=1$OMdN/4+XpC8SWrHK9fl6fQ$CTQFo1jnaS2VrQ6d46skEck0n+8tYzXo9yLUqsZ+XtU";
const REMEMBERED_EVERY: Duration = Duration::from_millis(20);
/// Each of them is hashed, which takes a processor for a while.
const FIRST_EVERY: Duration = Duration::from_millis(500);

/// From asking for a connection to the CONNACK, or what came instead.
pub type Took = Result<Duration, Lost>;

#[derive(Debug, Default)]
pub struct Logins {
    pub remembered: Vec<Took>,
    pub first: Vec<Took>,
}

pub struct Good {
    /// Those who log in for the first time in each part of the run.
    newcomers: u32,
}

impl Good {
    /// # Errors
    /// A user could not be entered.
    pub async fn enter(cluster: &Cluster, time: Duration, light: bool) -> Result<Self, String> {
        let newcomers = (time.as_millis() / FIRST_EVERY.as_millis()) as u32;
        let names = (0..2 * newcomers).map(newcomer).chain([KNOWN.to_owned()]);
        let user = if light { json!({ "password_hash": LIGHT }) } else { json!({ "password": PASSWORD }) };
        for name in names {
            cluster.put(0, &format!("users/{name}"), &user).await?;
        }
        for port in cluster.mqtt_ports().iter() {
            log_in(*port, KNOWN.into()).await.map_err(|lost| format!("the first login: {lost:?}"))?;
        }
        Ok(Self { newcomers })
    }

    /// # Errors
    /// A client panicked.
    pub async fn log_in(&self, cluster: &Cluster, part: u32, time: Duration) -> Result<Logins, String> {
        let ports = cluster.mqtt_ports();
        let first = part * self.newcomers;
        let newcomers = (first..first + self.newcomers).map(newcomer);
        let known = (0..time.as_millis() / REMEMBERED_EVERY.as_millis()).map(|_| KNOWN.to_owned());
        let (remembered, first) =
            tokio::try_join!(one_by_one(&ports, known, REMEMBERED_EVERY), one_by_one(&ports, newcomers, FIRST_EVERY))?;
        Ok(Logins { remembered, first })
    }
}

fn newcomer(number: u32) -> String {
    format!("newcomer-{number}")
}

/// None waits for the one before it.
async fn one_by_one(ports: &[u16], users: impl Iterator<Item = String>, every: Duration) -> Result<Vec<Took>, String> {
    let mut pace = interval(every);
    let mut logins = JoinSet::new();
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for (user, port) in users.zip(ports.iter().copied().cycle()) {
        pace.tick().await;
        logins.spawn(log_in(port, user));
    }
    let mut took = Vec::new();
    while let Some(login) = logins.join_next().await {
        took.push(login.map_err(|error| error.to_string())?);
    }
    Ok(took)
}

async fn log_in(port: u16, username: String) -> Took {
    let asked = Instant::now();
    let (stream, peer) = Link::dial(port).await?;
    let login = Some(Login { username, password: PASSWORD.into() });
    let (mut link, _) =
        Link::open(stream, &wire::Connect { login, ..clean(format!("good-{peer}"), Version::V5) }).await?;
    let took = asked.elapsed();
    wire::disconnect(link.output());
    link.flush().await?;
    while link.receive().await.is_ok() {}
    Ok(took)
}
