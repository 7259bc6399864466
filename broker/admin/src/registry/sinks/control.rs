//! Routes that control a sink without changing its definition: pause, resume, replay and test delivery.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use rollcall_api::sinks::{SinkReplayRequest, SinkTestMessage};
use rollcall_cluster::{Cluster, OperationError};
use rollcall_proto::client_id::ClientIdBuf;
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_proto::topic::TopicNameBuf;
use rollcall_sinks::journal::{POSITIONS_SECTION, SinkPosition};
use rollcall_sinks::sink::{BacklogKind, Sink};
use rollcall_sinks::{SINKS_SECTION, SinkEntry, SinkManager};
use serde::{Deserialize, Serialize};

use crate::deferred::Deferred;
use crate::extract::{ApiJson, ApiPath};
use crate::problem::Problem;
use crate::registry::{decode_entry, encode_entry, find_entry};
use crate::responses::{BadRequest, BodyNotJson, ClusterUnavailable, ConcurrentChange, InvalidBody, NotFound};

/// How often a replay tries to store a sink's rewound position. An attempt fails if the sink concurrently stores a
/// newer one.
const MAX_REPLAY_POSITION_WRITE_ATTEMPTS: u32 = 5;

/// Pauses a sink. Its events and messages are kept until it is resumed.
#[utoipa::path(
    post, path = "/api/v1/sinks/{name}/pause", tag = "events", params(("name" = String, Path, description = "The name of the sink")),
    responses(
        (status = 204, description = "The sink is paused"),
        (status = 409, description = "The entry was changed concurrently"),
        BadRequest, NotFound, ClusterUnavailable,
    )
)]
pub async fn pause_sink(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(name): ApiPath<String>,
) -> Result<StatusCode, Problem> {
    update_sink_entry(cluster.get()?, &name, |entry| entry.paused = true).await
}

/// Resumes a paused sink at its current position.
#[utoipa::path(
    post, path = "/api/v1/sinks/{name}/resume", tag = "events", params(("name" = String, Path, description = "The name of the sink")),
    responses(
        (status = 204, description = "The sink is not paused"),
        BadRequest, NotFound, ConcurrentChange, ClusterUnavailable,
    )
)]
pub async fn resume_sink(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(name): ApiPath<String>,
) -> Result<StatusCode, Problem> {
    update_sink_entry(cluster.get()?, &name, |entry| entry.paused = false).await
}

/// Applies `change` to a sink's entry. Any change to the entry restarts the sink on the node that serves it.
pub(super) async fn update_sink_entry(
    cluster: &Cluster,
    name: &str,
    change: impl FnOnce(&mut SinkEntry),
) -> Result<StatusCode, Problem> {
    let before = find_entry(cluster, SINKS_SECTION, name)?;
    let mut entry: SinkEntry = decode_entry(name, &before)?;
    change(&mut entry);
    cluster.registry().compare_and_swap(SINKS_SECTION, name, Some(before), encode_entry(&entry)?).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Why a sink cannot be rewound to the requested position.
#[derive(Debug, thiserror::Error)]
enum ReplayError {
    #[error("{field}: it can be from {first} to {last}")]
    OutOfRange { field: String, first: u64, last: u64 },
    #[error("this sink has kept no messages that have arrived: see its field keep")]
    NoMessagesKept,
    #[error("the source has no partition {0}")]
    UnknownPartition(String),
    #[error("give offsets for a Kafka source, and after for any other sink")]
    PositionKindMismatch,
}

fn check_replay_position_range(field: &str, value: u64, first: u64, last: u64) -> Result<(), ReplayError> {
    if (first..=last).contains(&value) {
        Ok(())
    } else {
        Err(ReplayError::OutOfRange { field: field.to_owned(), first, last })
    }
}

/// Returns a sink's delivery `position`, moved back to where the replay should start. Fails if that is ahead of it,
/// so nothing is skipped, or is no longer stored.
fn rewind_sink_position(
    replay: &SinkReplayRequest,
    cluster: &Cluster,
    sink: &Sink,
    mut position: SinkPosition,
) -> Result<SinkPosition, ReplayError> {
    match (replay.after, replay.offsets.is_empty(), sink.backlog_kind()) {
        (Some(after), true, BacklogKind::EventLog) => {
            let earliest = cluster.events().first().0.saturating_sub(1);
            check_replay_position_range("after", after, earliest, position.after)?;
            position.after = after;
        }
        (Some(after), true, BacklogKind::Inbox) => {
            let inbox = position.inbox.as_mut().filter(|_| sink.keep > 0).ok_or(ReplayError::NoMessagesKept)?;
            check_replay_position_range("after", after, inbox.after.saturating_sub(inbox.kept), inbox.after)?;
            inbox.kept -= inbox.after - after;
            inbox.after = after;
        }
        (None, false, BacklogKind::Kafka) => {
            for (partition, offset) in &replay.offsets {
                let next = position.offsets.get_mut(partition);
                let next = next.ok_or_else(|| ReplayError::UnknownPartition(partition.clone()))?;
                check_replay_position_range(partition, *offset, 0, *next as u64)?;
                *next = *offset as i64;
            }
        }
        (_, _, BacklogKind::EventLog | BacklogKind::Inbox | BacklogKind::Kafka) => {
            return Err(ReplayError::PositionKindMismatch);
        }
    }
    Ok(position)
}

/// Redelivers what a sink has already received, from a given position on.
///
/// Events can be replayed as long as the event log has them, and messages as far back as the sink's `keep` allows.
#[utoipa::path(
    post, operation_id = "replay_sink", path = "/api/v1/sinks/{name}/replay", tag = "events", params(("name" = String, Path, description = "The name of the sink")),
    request_body = SinkReplayRequest,
    responses(
        (status = 204, description = "The sink continues from this position"),
        (status = 422, description = "The sink cannot be rewound to this position"),
        BadRequest, NotFound, ConcurrentChange, BodyNotJson, ClusterUnavailable,
    )
)]
pub async fn rewind_sink_for_replay(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(name): ApiPath<String>,
    ApiJson(replay): ApiJson<SinkReplayRequest>,
) -> Result<StatusCode, Problem> {
    /// A sink's delivery position as stored in the registry, with the extra fields of a pull sink preserved.
    #[derive(Default, Deserialize, Serialize)]
    struct StoredSinkPosition {
        #[serde(flatten)]
        position: SinkPosition,
        #[serde(flatten)]
        rest: serde_json::Map<String, serde_json::Value>,
    }
    let cluster = cluster.get()?;
    let sink = decode_entry::<SinkEntry>(&name, &find_entry(cluster, SINKS_SECTION, &name)?)?.into_sink();
    for attempt in 1..=MAX_REPLAY_POSITION_WRITE_ATTEMPTS {
        let before = cluster.roster().registry().get(POSITIONS_SECTION, &name).cloned();
        let new = || StoredSinkPosition {
            position: SinkPosition::starting_after(sink.after.unwrap_or_default()),
            ..StoredSinkPosition::default()
        };
        let mut stored = before.as_ref().map(|value| decode_entry(&name, value)).transpose()?.unwrap_or_else(new);
        stored.position = rewind_sink_position(&replay, cluster, &sink, stored.position).map_err(Problem::invalid)?;
        match cluster.registry().compare_and_swap(POSITIONS_SECTION, &name, before, encode_entry(&stored)?).await {
            Ok(_) => break,
            Err(OperationError::Rejected(_)) if attempt < MAX_REPLAY_POSITION_WRITE_ATTEMPTS => {}
            Err(error) => return Err(error.into()),
        }
    }
    update_sink_entry(cluster, &name, |entry| entry.revision += 1).await
}

/// Sends one test message from the client `rollcall-test` to a sink, bypassing its queue.
///
/// A bridge connects, and sends the message if its topic is bridged outward. A Kafka source only checks that it can
/// reach its topics.
#[utoipa::path(
    post, operation_id = "test_sink", path = "/api/v1/sinks/{name}/test", tag = "events", params(("name" = String, Path, description = "The name of the sink")),
    request_body = SinkTestMessage,
    responses(
        (status = 204, description = "The test succeeded"),
        (status = 409, description = "The test failed; `detail` has the reason"),
        BadRequest, NotFound, BodyNotJson, InvalidBody, ClusterUnavailable,
    )
)]
pub async fn send_test_message_to_sink(
    State(cluster): State<Deferred<Cluster>>,
    State(sinks): State<Deferred<Arc<SinkManager>>>,
    ApiPath(name): ApiPath<String>,
    ApiJson(SinkTestMessage { topic, payload }): ApiJson<SinkTestMessage>,
) -> Result<StatusCode, Problem> {
    let entry = decode_entry(&name, &find_entry(cluster.get()?, SINKS_SECTION, &name)?)?;
    let topic = topic.unwrap_or_else(|| "rollcall/test".into());
    let topic = TopicNameBuf::parse(topic).map_err(|error| Problem::invalid(format!("topic: {error}")))?;
    let message = Message::from_server(topic, payload.unwrap_or_else(|| r#"{"test":true}"#.into()), QoS::AtLeastOnce);
    let publisher = ClientIdBuf::from_validated("rollcall-test");
    let tested = sinks.get()?.test(&name, entry, Message { publisher, ..message }).await;
    tested
        .map(|()| StatusCode::NO_CONTENT)
        .map_err(|reason| Problem::conflict(format!("the test has failed: {reason}")))
}
