//! A client's packets as they come and go, on whatever node it is connected to.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, Uri, header},
    response::{IntoResponse as _, Response},
};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt as _, select_all};
use rollcall_core::router::recordings::{MAX_RECORDINGS, RecordingReader};
use rollcall_proto::ids::NodeId;
use rollcall_proto::schema::roster::NodeState;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout, timeout_at};
use utoipa::{IntoParams, ToSchema};

use crate::events::{SSE_CONTENT_TYPE, SSE_KEEP_ALIVE_INTERVAL, SSE_KEEP_ALIVE_COMMENT, sse_response};
use crate::extract::{ApiPath, ApiQuery};
use crate::problem::Problem;
use crate::relay;
use crate::state::AdminState;

/// Seconds.
const DEFAULT_RECORDING_SECS: u64 = 300;
/// Seconds that one recording may take.
const MAX_RECORDING_SECS: u64 = 3_600;
const NDJSON_CONTENT_TYPE: &str = "application/x-ndjson";

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct PacketsQuery {
    /// How long to record: 1 to 3600 seconds, 300 by default.
    seconds: Option<u64>,
}

/// A packet. What else it has depends on its type; what is absent is left out.
#[derive(Debug, Serialize, ToSchema)]
pub struct RecordedPacket {
    /// Milliseconds since 1970.
    at: u64,
    /// `received` from the client, or `sent` to it.
    direction: String,
    /// Such as `PUBLISH_HEADER`.
    r#type: String,
    /// The name of the node.
    node: String,
    /// The first 1024 bytes of a message: as text, or if `encoding` is `base64`, as Base64.
    payload: Option<String>,
    /// Bytes of the whole message.
    size: Option<u64>,
    #[serde(flatten)]
    more: BTreeMap<String, Value>,
}

/// Records the packets of a client as they come and go, one JSON object for each.
///
/// The client need not be connected: the recording goes on when it connects again, on any node. Passwords and other data that
/// prove who a client is are left out. If packets come faster than they are read, up to 1000 wait on each node, and
/// `{"dropped": N}` tells how many did not. `{"missing": NODE}` names a node whose packets are not in the recording. A node
/// makes up to 16 recordings at once.
#[utoipa::path(
    get, operation_id = "packets", path = "/api/v1/sessions/{clientid}/packets", tag = "sessions",
    params(("clientid" = String, Path, description = "The client id, percent-encoded where necessary"), PacketsQuery),
    responses(
        (status = 200, description = "The packets, until the time is over", content(
            (RecordedPacket = "application/x-ndjson"), (String = "text/event-stream")
        )),
        (status = 400, description = "A query parameter is unknown or has a wrong value", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The node is still starting, or makes too many recordings", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn record_packets(
    State(state): State<AdminState>,
    ApiPath(client_id): ApiPath<String>,
    ApiQuery(query): ApiQuery<PacketsQuery>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, Problem> {
    let seconds = query.seconds.unwrap_or(DEFAULT_RECORDING_SECS);
    if !(1..=MAX_RECORDING_SECS).contains(&seconds) {
        return Err(Problem::bad_request(format!("seconds={seconds}: it must be from 1 to {MAX_RECORDING_SECS}")));
    }
    let router = state.router()?;
    let reader = router.recordings.start(&client_id).ok_or_else(|| Problem::too_many_recordings(MAX_RECORDINGS))?;
    // One that connects from now on finds the recording by itself.
    if let Some(mailbox) = router.mailbox_of(&client_id) {
        mailbox.notify_recording_started();
    }
    let mut sources = vec![local_recording(&state, reader, Instant::now() + Duration::from_secs(seconds))?];
    if !state.is_relayed {
        sources.extend(live_peers(&state)?.into_iter().map(|node| remote_recording(state.clone(), node, uri.clone())));
    }
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    Ok(stream_response(select_all(sources).boxed(), accept.contains(SSE_CONTENT_TYPE)))
}

/// What this node records.
fn local_recording(state: &AdminState, reader: RecordingReader, deadline: Instant) -> Result<BoxStream<'static, String>, Problem> {
    let node = json!(state.cluster()?.config().node_name).to_string();
    let lines = stream::unfold((reader, node), move |(mut reader, node)| async move {
        if Instant::now() >= deadline {
            // A busy client would never let it end.
            reader.close();
        }
        let line = timeout_at(deadline, reader.next()).await.ok().flatten().or_else(|| reader.try_next())?;
        // It is an object with at least one field.
        let line = format!("{},\"node\":{node}}}", line.strip_suffix('}').unwrap_or(&line));
        Some((line, (reader, node)))
    });
    Ok(lines.boxed())
}

/// The other nodes that may have the client now or later.
fn live_peers(state: &AdminState) -> Result<Vec<(NodeId, String)>, Problem> {
    let cluster = state.cluster()?;
    let roster = cluster.roster();
    let is_live = |state| matches!(state, NodeState::Up | NodeState::Draining);
    let others = roster.nodes().filter(|node| node.id() != cluster.node_id() && is_live(node.state()));
    Ok(others.map(|node| (node.id(), node.name.clone())).collect())
}

/// What another node records.
fn remote_recording(state: AdminState, (node, name): (NodeId, String), uri: Uri) -> BoxStream<'static, String> {
    let request = async move {
        let missing = |reason: &str| stream::iter([json!({ "missing": name, "detail": reason }).to_string()]).boxed();
        match relay::forward_get(&state, node, relay::path_and_query(&uri)).await {
            Ok(response) if response.status().is_success() => split_lines(response.into_body()),
            Ok(response) => missing(&format!("it answers {}", response.status())),
            Err(problem) => missing(problem.detail()),
        }
    };
    stream::once(request).flatten().boxed()
}

/// The lines of a body, which comes in pieces of any size.
fn split_lines(body: Body) -> BoxStream<'static, String> {
    let chunks = body.into_data_stream();
    let lines = stream::unfold((chunks, Vec::new()), |(mut chunks, mut rest): (_, Vec<u8>)| async move {
        loop {
            if let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
                let after = rest.split_off(end + 1);
                rest.truncate(end);
                return Some((String::from_utf8_lossy(&rest).into_owned(), (chunks, after)));
            }
            // A node that dies takes no more part.
            rest.extend_from_slice(&chunks.next().await?.ok()?);
        }
    });
    lines.boxed()
}

/// As events, or as lines of JSON.
fn stream_response(lines: BoxStream<'static, String>, as_sse: bool) -> Response {
    if !as_sse {
        let headers = [(header::CONTENT_TYPE, NDJSON_CONTENT_TYPE), (header::CACHE_CONTROL, "no-cache")];
        return (headers, Body::from_stream(lines.map(|line| Ok::<_, Infallible>(line + "\n")))).into_response();
    }
    let chunks = stream::unfold(lines, |mut lines| async move {
        let chunk = match timeout(SSE_KEEP_ALIVE_INTERVAL, lines.next()).await {
            Ok(line) => Bytes::from(format!("data: {}\n\n", line?)),
            Err(_) => Bytes::from_static(SSE_KEEP_ALIVE_COMMENT),
        };
        Some((chunk, lines))
    });
    sse_response("packets", chunks)
}
