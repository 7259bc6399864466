//! Decides which subscribers fall behind, from how full and how old their queues are.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use rollcall_cluster::Cluster;
use rollcall_proto::client_id::ClientId;
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::LogTime;
use rollcall_schema::roster::{Reason, lifecycle_event};
use rollcall_state::inbox::Inbox;
use rollcall_state::page_map::PAGE_COUNT;
use rollcall_state::roster::presence::PresenceGroupCandidate;
use rollcall_state::roster::{Roster, RosterSession};
use rollcall_util::clock::wall_ms;
use serde::{Deserialize, Serialize};

use super::{MAX_CLIENTS, keep_first_of_each_tenant};

/// A queue needs attention if it is fuller than this in two scans in a row.
const FILLING_PERCENT: u8 = 25;
/// The queue of a connected client also does if a message has waited for this long.
const MAX_MESSAGE_WAIT_TIME: Duration = Duration::from_secs(60);
/// The queue of an offline client no longer does once it has got no message for this long.
const MAX_IDLE_TIME: Duration = Duration::from_secs(5 * 60);

/// How far a subscriber is behind.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct QueueLag {
    pub messages: u64,
    /// Of the nearer one of `inbox.max_messages` and `inbox.max_bytes`.
    pub used_percent: u8,
    /// For how long it has been behind, as far as that is known.
    pub behind_secs: u64,
    pub is_online: bool,
}

/// A queue that is not empty.
pub(super) struct QueueReading {
    client_id: String,
    messages: u64,
    used_percent: u8,
    /// The position of the next message in an inbox, or `None` for the queue of a connection.
    next_position: Option<u64>,
}

impl QueueReading {
    pub fn of_connection(client_id: &ClientId, messages: u64, used_percent: u8) -> Self {
        QueueReading { client_id: client_id.to_string(), messages, used_percent, next_position: None }
    }
}

/// What the previous scans have found about a queue.
#[derive(Clone, Copy)]
struct WatchedQueue {
    /// Since when every scan has found messages in it.
    since: BootTime,
    is_filling: bool,
    next_position: Option<u64>,
    grown_at: BootTime,
}

/// The fullest queues of the previous scan, by client id and by whether they are inboxes.
#[derive(Default)]
pub(super) struct LagDetector(BTreeMap<(String, bool), WatchedQueue>);

impl LagDetector {
    /// Returns the clients that fall behind, and the number of all waiting messages. `readings` are those of the connections.
    pub fn detect(
        &mut self,
        cluster: &Cluster,
        roster: &Roster,
        mut readings: Vec<QueueReading>,
        now: BootTime,
    ) -> (Vec<(String, QueueLag)>, u64) {
        let mut queued = readings.iter().map(|reading| reading.messages).sum();
        keep_fullest(&mut readings);
        queued += read_inboxes(cluster, roster, &mut readings);
        let previous = std::mem::take(&mut self.0);
        let mut lagging = Vec::new();
        for QueueReading { client_id, messages, used_percent, next_position } in readings {
            let Some(session) = roster.sessions().get(ClientId::from_validated(&client_id)) else { continue };
            let key = (client_id.clone(), next_position.is_some());
            let before = previous.get(&key);
            let watched = WatchedQueue {
                since: before.map_or(now, |before| before.since),
                is_filling: used_percent > FILLING_PERCENT,
                next_position,
                grown_at: before
                    .filter(|before| before.next_position == next_position)
                    .map_or(now, |before| before.grown_at),
            };
            self.0.insert(key, watched);
            let is_filling = watched.is_filling && before.is_some_and(|before| before.is_filling);
            let is_online = session.owner.is_some();
            let mut behind = now.since(watched.since);
            if is_online && next_position.is_some() && before.is_some() {
                behind = wait_of_oldest(cluster, &client_id, session);
            }
            let is_lagging = if is_online {
                is_filling || behind >= MAX_MESSAGE_WAIT_TIME
            } else {
                is_filling
                    && now.since(watched.grown_at) < MAX_IDLE_TIME
                    && has_dropped_out(cluster, &client_id, session)
            };
            if is_lagging {
                lagging
                    .push((client_id, QueueLag { messages, used_percent, behind_secs: behind.as_secs(), is_online }));
            }
        }
        lagging.sort_by_key(|(_, lag)| Reverse(lag.used_percent));
        (lagging, queued)
    }
}

fn keep_fullest(readings: &mut Vec<QueueReading>) {
    readings.sort_by_key(|reading| Reverse((reading.used_percent, reading.messages)));
    keep_first_of_each_tenant(readings, |reading| &reading.client_id);
}

/// Adds the fullest inboxes of connected and of offline clients in the shards that this node leads. Returns the number of messages
/// in all inboxes of clients there.
fn read_inboxes(cluster: &Cluster, roster: &Roster, readings: &mut Vec<QueueReading>) -> u64 {
    let shards = roster.shards().placements().iter().map(|placement| placement.shard());
    let replicas =
        shards.filter(|shard| cluster.shards().is_leader(*shard)).filter_map(|shard| cluster.shards().replica(shard));
    let now = cluster.replica().clock().now();
    let mut queued = 0;
    // Apart, so that a large offline fleet cannot hide a connected back end.
    let mut by_status = [Vec::new(), Vec::new()];
    for replica in replicas.filter(|replica| replica.shard().body_count() > 0) {
        let shard = replica.shard().clone();
        for (client_id, inbox) in shard.inboxes(0..PAGE_COUNT).filter(|(_, inbox)| !inbox.is_empty()) {
            let client_id = ClientId::from_validated(client_id);
            let Some(session) = roster.sessions().get(client_id).filter(|session| !session.is_internal()) else {
                continue;
            };
            let messages = inbox.len() as u64;
            let used_percent = used_percent_of(inbox);
            let is_online = session.owner.is_some();
            queued += messages;
            if is_online || (used_percent > FILLING_PERCENT && !is_within_grace(roster, client_id, session, now)) {
                let found = &mut by_status[usize::from(is_online)];
                let next_position = Some(inbox.next_position());
                found.push(QueueReading { client_id: client_id.to_string(), messages, used_percent, next_position });
                if found.len() >= 10 * MAX_CLIENTS {
                    keep_fullest(found);
                }
            }
        }
    }
    for mut found in by_status {
        keep_fullest(&mut found);
        readings.append(&mut found);
    }
    queued
}

fn used_percent_of(inbox: &Inbox) -> u8 {
    let percent = |used: u64, limit: u64| (100 * used).checked_div(limit).unwrap_or(0);
    let limits = inbox.limits();
    percent(inbox.len() as u64, limits.max_messages).max(percent(inbox.bytes(), limits.max_bytes)).min(100) as u8
}

/// Returns how long the oldest message has waited while its client was connected.
fn wait_of_oldest(cluster: &Cluster, client_id: &str, session: &RosterSession) -> Duration {
    let queued_at_ms = cluster.inboxes().inbox_depth(client_id, 0).map(|depth| depth.oldest_queued_at_ms);
    let since_ms = queued_at_ms.filter(|at_ms| *at_ms > 0).map(|at_ms| at_ms.max(session.connected_at_ms));
    Duration::from_millis(since_ms.map_or(0, |since_ms| wall_ms().saturating_sub(since_ms)))
}

/// Returns whether a client has been offline for less than the grace time of one of its groups.
fn is_within_grace(roster: &Roster, client_id: &ClientId, session: &RosterSession, now: LogTime) -> bool {
    let client = PresenceGroupCandidate::of_session(client_id, session);
    let grace_ms = client.and_then(|client| roster.presence_group_members().longest_grace_ms(client));
    grace_ms.zip(session.disconnected_at).is_some_and(|(grace_ms, left_at)| now.0 < left_at.0 + u64::from(grace_ms))
}

/// Returns whether the client's last connection is known to have ended without a DISCONNECT.
fn has_dropped_out(cluster: &Cluster, client_id: &str, session: &RosterSession) -> bool {
    let Ok(Some(ends)) = cluster.events().find_disconnects(&[(client_id, session.epoch)]) else {
        // The next scan will know.
        if let Err(error) = cluster.events().build_client_index() {
            tracing::debug!(%error, "failed to index the event log");
        }
        return false;
    };
    ends.iter().flatten().any(|end| {
        matches!(&end.event.body, Some(lifecycle_event::Body::Disconnected(body)) if body.reason() != Reason::Normal)
    })
}
