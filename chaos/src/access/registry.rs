//! Many users and policies, and the clients that they are about.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use reqwest::Client;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::cluster::Cluster;
use crate::load::visit::clean;
use crate::mqtt::wire::{Connect, Login, Version};

/// Policies with wildcards; each client is named by one of them and by one that names it alone.
const WILDCARDS: u32 = 50;
const PASSWORD: &str = "password";
/// The password's hash, by argon2id with the least memory and time that there can be: hashing is not what is measured.
const HASH: &str = "$argon2id$v=19$m=8,t=1,p=1$cm9sbGNhbGw$iv20eeHj4edF4eY4I01uOLPEVdV97qHMjp7oKfr9THg";
/// Requests under way.
const AT_ONCE: usize = 64;
const TELL: u32 = 10_000;

/// Number `number` of all clients; those with an even one log in.
pub fn client(number: u32) -> Connect {
    let login = Login { username: username(number), password: PASSWORD.into() };
    let login = number.is_multiple_of(2).then_some(login);
    Connect { login, ..clean(client_id(number), Version::V5) }
}

pub fn topic(number: u32) -> String {
    format!("plant/{}/temperature", client_id(number))
}

fn username(number: u32) -> String {
    format!("user-{number}")
}

fn client_id(number: u32) -> String {
    format!("device-{number}-{}", number % WILDCARDS)
}

fn policy(number: u32) -> Value {
    let own =
        json!({ "priority": 20, "effect": "allow", "actions": ["pub", "sub"], "resources": ["plant/${ClientId}/#"] });
    let (mut policy, about, name) = match number {
        ..WILDCARDS => {
            let closed = json!({ "priority": 10, "effect": "deny", "actions": ["pub"], "resources": ["closed/#"] });
            (closed, "client_id", format!("device-*-{number}"))
        }
        _ if number.is_multiple_of(2) => (own, "username", username(number)),
        _ => (own, "client_id", client_id(number)),
    };
    policy[about] = name.into();
    policy
}

/// # Errors
/// Something was refused.
pub async fn fill(cluster: &Cluster, users: u32, policies: u32) -> Result<(), String> {
    let next = Arc::new(AtomicU32::new(0));
    let ports = cluster.http_ports();
    let http = Client::new();
    let mut entering = JoinSet::new();
    for _ in 0..AT_ONCE {
        let next = Arc::clone(&next);
        let ports = Arc::clone(&ports);
        let http = http.clone();
        entering.spawn(async move {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                let (path, body) = match number.checked_sub(users) {
                    None => (format!("users/{}", username(number)), json!({ "password_hash": HASH })),
                    Some(number) if number < policies => (format!("policies/{number}"), policy(number)),
                    Some(_) => return Ok(()),
                };
                let port = ports[number as usize % ports.len()];
                let answer = http.put(format!("http://127.0.0.1:{port}/api/v1/{path}")).json(&body).send().await;
                let answer = answer.map_err(|error| error.to_string())?;
                if !answer.status().is_success() {
                    return Err(format!("{path}: {}", answer.text().await.unwrap_or_default()));
                }
                if number % TELL == 0 {
                    eprintln!("access: {number} of {} entries are made", users + policies);
                }
            }
        });
    }
    while let Some(entered) = entering.join_next().await {
        entered.map_err(|error| error.to_string())??;
    }
    Ok(())
}
