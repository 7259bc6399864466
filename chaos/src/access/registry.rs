//! Generates the users and policies of the `access` command, and the clients that they apply to.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::cluster::ProcessCluster;
use crate::load::recorded::clean_connect;
use crate::mqtt::link::MqttConnection;
use crate::mqtt::wire;
use crate::mqtt::wire::{ConnectPacket, Login, MqttVersion};

/// The number of policies with a wildcard client id. Each client matches one of them, and one policy that names only
/// that client.
const WILDCARD_POLICY_COUNT: u32 = 50;
pub const PASSWORD: &str = "password";
/// The argon2id hash of the password, with the lowest cost parameters, because hashing is not what is measured.
pub const PASSWORD_HASH: &str = "$argon2id$v=19$m=8,t=1,p=1$cm9sbGNhbGw$iv20eeHj4edF4eY4I01uOLPEVdV97qHMjp7oKfr9THg";
const MAX_CONCURRENT_REQUESTS: usize = 64;
const PROGRESS_EVERY_ENTRIES: u32 = 10_000;

/// Returns the CONNECT of client `number`. Clients with even numbers authenticate.
pub fn connect_packet(number: u32) -> ConnectPacket {
    let login = Login { username: username(number), password: PASSWORD.into() };
    let login = number.is_multiple_of(2).then_some(login);
    ConnectPacket { login, ..clean_connect(client_id(number), MqttVersion::V5) }
}

/// Returns the topic that client `number` may publish and subscribe to.
pub fn topic(number: u32) -> String {
    format!("plant/{}/temperature", client_id(number))
}

fn username(number: u32) -> String {
    format!("user-{number}")
}

fn client_id(number: u32) -> String {
    format!("device-{number}-{}", number % WILDCARD_POLICY_COUNT)
}

fn policy(number: u32) -> Value {
    let allow_own_topics =
        json!({ "priority": 20, "effect": "allow", "actions": ["pub", "sub"], "resources": ["plant/${ClientId}/#"] });
    let (mut policy, field, name) = match number {
        ..WILDCARD_POLICY_COUNT => {
            let deny_closed_topics =
                json!({ "priority": 10, "effect": "deny", "actions": ["pub"], "resources": ["closed/#"] });
            (deny_closed_topics, "client_id", format!("device-*-{number}"))
        }
        _ if number.is_multiple_of(2) => (allow_own_topics, "username", username(number)),
        _ => (allow_own_topics, "client_id", client_id(number)),
    };
    policy[field] = name.into();
    policy
}

/// Creates the given numbers of users and policies through the HTTP API.
///
/// # Errors
/// Fails if a request fails or is rejected.
pub async fn populate(cluster: &ProcessCluster, users: u32, policies: u32) -> anyhow::Result<()> {
    let next = Arc::new(AtomicU32::new(0));
    let nodes = cluster.size();
    let mut tasks = JoinSet::new();
    for _ in 0..MAX_CONCURRENT_REQUESTS {
        let next = Arc::clone(&next);
        let api = cluster.api.clone();
        tasks.spawn(async move {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                let (path, body) = match number.checked_sub(users) {
                    None => (format!("users/{}", username(number)), json!({ "password_hash": PASSWORD_HASH })),
                    Some(number) if number < policies => (format!("policies/{number}"), policy(number)),
                    Some(_) => return anyhow::Ok(()),
                };
                api.put(number as usize % nodes, &path, &body).await?;
                if number.is_multiple_of(PROGRESS_EVERY_ENTRIES) {
                    eprintln!("access: created {number} of {} entries", users + policies);
                }
            }
        });
    }
    while let Some(result) = tasks.join_next().await {
        result??;
    }
    Ok(())
}

/// Creates `count` users, each with an offline session that has a subscription. `as_tenants` puts each into a tenant with quotas
/// that are never reached.
///
/// # Errors
/// Fails if a request or a connection fails.
pub async fn populate_customers(cluster: &ProcessCluster, count: u32, as_tenants: bool) -> anyhow::Result<()> {
    let mut tasks = JoinSet::new();
    for first in 0..MAX_CONCURRENT_REQUESTS {
        let api = cluster.api.clone();
        let node = first % cluster.size();
        let port = cluster.mqtt_ports()[node];
        tasks.spawn(async move {
            for number in (first as u32..count).step_by(MAX_CONCURRENT_REQUESTS) {
                let name = username(number);
                let mut user = json!({ "password_hash": PASSWORD_HASH });
                if as_tenants {
                    api.put(node, &format!("tenants/{name}"), &generous_quotas()).await?;
                    user["tenant"] = name.clone().into();
                }
                api.put(node, &format!("users/{name}"), &user).await?;
                leave_session(port, name).await?;
            }
            anyhow::Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect()
}

fn generous_quotas() -> Value {
    json!({
        "max_connections": 1_000, "max_sessions": 1_000, "publish_rate": 100_000_000, "publish_byte_rate": "100GiB",
        "max_retained_messages": 1_000, "max_queued_bytes": "1GiB",
    })
}

async fn leave_session(port: u16, username: String) -> anyhow::Result<()> {
    let filter = format!("orders/{username}");
    let connect =
        ConnectPacket { session_expiry_secs: 86_400, ..clean_connect(format!("asleep-{username}"), MqttVersion::V5) };
    let connect = ConnectPacket { login: Some(Login { username, password: PASSWORD.into() }), ..connect };
    let mut link = MqttConnection::connect(port, &connect).await?;
    wire::subscribe(link.output(), MqttVersion::V5, 1, &filter, 1);
    link.flush().await?;
    link.receive().await?;
    link.disconnect().await;
    Ok(())
}
