//! The presence part of a run (P15): it configures graces and groups, and queries the nodes for the checker.

pub mod api;
pub mod audit;

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use crate::cluster::ChaosCluster;
use crate::gather;
use crate::history::RunRecorder;
use crate::history::presence::{GroupMembers, PresenceGroup, PresenceHistory};
use crate::load::recorded::clean_connect;
use crate::mqtt::link::MqttConnection;
use crate::mqtt::wire::MqttVersion;

/// The grace of clients that are in no group with a grace.
pub const DEFAULT_GRACE: Duration = Duration::from_secs(3);
/// The grace of the clients with [`LONG_GRACE_PREFIX`].
pub const LONG_GRACE: Duration = Duration::from_secs(8);
/// The grace of the other clients with [`ABSENTEE_PREFIX`].
pub const SHORT_GRACE: Duration = Duration::from_secs(2);
pub const ABSENTEE_PREFIX: &str = "absentee-";
pub const LONG_GRACE_PREFIX: &str = "absentee-long-";
pub const LIMITED_PREFIX: &str = "limited-";
/// How many clients with [`LIMITED_PREFIX`] may be connected at once.
pub const GROUP_CONNECTION_LIMIT: u64 = 3;
/// How long the leader may take to apply `presence.grace` after its election.
const GRACE_ACTIVATION_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The presence groups of every run. The first two overlap, so that the longer grace must win.
pub const GROUPS: [PresenceGroup; 5] = [
    PresenceGroup { grace: Some(SHORT_GRACE), ..group("absentees", ABSENTEE_PREFIX) },
    PresenceGroup { grace: Some(LONG_GRACE), ..group("long-grace", LONG_GRACE_PREFIX) },
    PresenceGroup { max_connections: Some(GROUP_CONNECTION_LIMIT), ..group("limited", LIMITED_PREFIX) },
    group("devices", "device-"),
    PresenceGroup { members: GroupMembers::UsernamePrefix("member-0."), ..group("members", "") },
];

const fn group(name: &'static str, client_id_prefix: &'static str) -> PresenceGroup {
    PresenceGroup { name, members: GroupMembers::ClientIdPrefix(client_id_prefix), grace: None, max_connections: None }
}

/// Returns the node settings. The retention covers the 400 days by which the nodes' clocks are corrected in a run.
pub fn node_settings() -> [String; 2] {
    [format!("presence.grace={}s", DEFAULT_GRACE.as_secs()), "presence.retention=3650d".to_owned()]
}

/// Records the configuration, waits until settled events are enabled, and creates the groups. Call it before any client
/// connects.
///
/// # Errors
/// Fails if a group is rejected, or a connected client gets no `client.online`.
pub async fn configure(cluster: &ChaosCluster, recorder: &RunRecorder) -> anyhow::Result<()> {
    let started_at = SystemTime::now().duration_since(UNIX_EPOCH)? - recorder.now();
    let presence = PresenceHistory {
        default_grace: DEFAULT_GRACE,
        groups: GROUPS.to_vec(),
        mqtt_ports: cluster.mqtt_ports().to_vec(),
        started_at_ms: started_at.as_millis() as u64,
        initial_clock_offset_ms: cluster.initial_clock_offset_secs * 1000,
        ..PresenceHistory::default()
    };
    recorder.update(|history| history.presence = Some(presence));
    let connect = clean_connect("first-client".into(), MqttVersion::V5);
    let client = MqttConnection::connect(cluster.mqtt_ports()[0], &connect).await?;
    let started = Instant::now();
    while !gather::fetch_events_after(cluster, 0, 0).await?.iter().any(|event| event["event"] == "client.online") {
        ensure!(started.elapsed() < GRACE_ACTIVATION_TIMEOUT, "P15: the first client got no client.online");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    client.disconnect().await;
    for group in &GROUPS {
        let created = cluster.api.put(0, &format!("presence-groups/{}", group.name), &group_definition(group)).await;
        created.with_context(|| format!("failed to create the presence group {}", group.name))?;
    }
    Ok(())
}

fn group_definition(group: &PresenceGroup) -> Value {
    let mut definition = match group.members {
        GroupMembers::ClientIdPrefix(prefix) => json!({ "client_id": format!("{prefix}*") }),
        GroupMembers::UsernamePrefix(prefix) => json!({ "username": format!("{prefix}*") }),
    };
    if let Some(grace) = group.grace {
        definition["grace"] = format!("{}s", grace.as_secs()).into();
    }
    if let Some(max_connections) = group.max_connections {
        definition["max_connections"] = max_connections.into();
    }
    definition
}
