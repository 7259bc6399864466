//! The mixed group: the roles of its members, the operator who changes its declaration, and what it stores at the end.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use anyhow::Context as _;
use rand::Rng;
use rand::rngs::SmallRng;
use serde_json::{Value, json};

use crate::api::{AdminApi, Method};
use crate::history::shared_group::{JobId, StoredJobs};
use crate::shared_groups::group::GroupUnderTest;

const GROUP_PATH: &str = "shared-groups/mixed";
/// An offline session that keeps the group in existence while it is not declared.
pub const KEEPER_CLIENT_ID: &str = "consumer-mixed-keeper";
pub const LARGE_PAYLOAD_BYTES: usize = 600;
pub const SMALL_PACKET_BYTES: u32 = 300;
const CHANGE_INTERVAL_MS: Range<u64> = 1_000..4_000;
const DELETE_PROBABILITY: f64 = 0.3;

/// How a member differs from a healthy one. No member processes a poison message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberRole {
    /// It closes its connection on a poison message. All others leave that unacknowledged.
    Crashing,
    /// It may not receive the secret topics.
    Denied,
    SmallPackets,
    CleanExactlyOnce,
    PersistentExactlyOnce,
    Slow,
}

/// The role of each slot. The first three stay until the end, so the queue must drain beside a denied member and one
/// with small packets.
pub const MEMBER_ROLES: [MemberRole; 6] = [
    MemberRole::Crashing,
    MemberRole::Denied,
    MemberRole::SmallPackets,
    MemberRole::CleanExactlyOnce,
    MemberRole::PersistentExactlyOnce,
    MemberRole::Slow,
];

/// Creates the policies, and declares the group.
pub async fn create(api: &AdminApi, rng: &mut SmallRng) -> anyhow::Result<()> {
    for (level, client_ids) in [("Secret", "consumer-mixed-1-*"), ("Forbidden", "consumer-mixed-*")] {
        let resources = [format!("mixed/{level}/#")];
        let policy =
            json!({ "effect": "deny", "actions": ["receive"], "resources": resources, "client_id": client_ids });
        api.put(0, &format!("policies/mixed-{level}"), &policy).await?;
    }
    declare(api, 0, rng).await
}

async fn declare(api: &AdminApi, node: usize, rng: &mut SmallRng) -> anyhow::Result<()> {
    let declaration = json!({
        "filter": "mixed/#",
        "strategy": "topic",
        "ack_timeout": format!("{}ms", rng.random_range(500..2_000)),
        "max_deliveries": rng.random_range(2..5),
        "max_messages": rng.random_range(500_000..1_000_000),
        "retry_backoff": format!("{}ms", rng.random_range(0..300)),
    });
    api.put(node, GROUP_PATH, &declaration).await
}

/// Changes and deletes the declaration, until the clients of the run must finish.
pub async fn change_declaration_randomly(group: Arc<GroupUnderTest>, api: AdminApi, mut rng: SmallRng) {
    while group.context.is_running() {
        let node = group.context.random_node(&mut rng);
        // Faults make requests fail, and the checks hold whether or not one took effect.
        if rng.random_bool(DELETE_PROBABILITY) {
            drop(api.send(node, Method::DELETE, GROUP_PATH, None).await);
        } else {
            drop(declare(&api, node, &mut rng).await);
        }
        group.context.sleep_random(&mut rng, CHANGE_INTERVAL_MS).await;
    }
}

/// Reads what the group stores, from the first node that responds.
pub async fn read_stored(api: &AdminApi) -> Option<StoredJobs> {
    for node in 0..api.ports.len() {
        if let Ok(stored) = read_stored_on(api, node).await {
            return Some(stored);
        }
    }
    None
}

async fn read_stored_on(api: &AdminApi, node: usize) -> anyhow::Result<StoredJobs> {
    // The queue is read first, because messages move from there to the dead letters.
    let queued = list_jobs(api, node, "messages").await?;
    let dead_letters = list_jobs(api, node, "dead-letters").await?;
    let status = api.get(node, GROUP_PATH).await?;
    let removed_count =
        ["dropped", "expired", "purged"].iter().map(|field| status[field].as_u64()).sum::<Option<u64>>();
    Ok(StoredJobs { queued, dead_letters, removed_count: removed_count.context("the group's shard cannot be read")? })
}

async fn list_jobs(api: &AdminApi, node: usize, list: &str) -> anyhow::Result<BTreeSet<JobId>> {
    let job_of = |item: &Value| JobId::from_payload(item["message"]["payload"].as_str()?.as_bytes());
    let mut jobs = BTreeSet::new();
    let mut cursor = String::new();
    loop {
        let page = api.get(node, &format!("{GROUP_PATH}/{list}?limit=1000{cursor}")).await?;
        jobs.extend(page["items"].as_array().into_iter().flatten().filter_map(job_of));
        let Some(next) = page["next"].as_str() else { return Ok(jobs) };
        cursor = format!("&cursor={next}");
    }
}
