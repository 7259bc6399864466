//! The route that serves time series of each node's load, for the charts of the web UI and `rollcall top`.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use rollcall_api::stats::{NodeLoadHistory, NodeLoadHistoryList};
use rollcall_cluster::Cluster;
use rollcall_config::parse_duration;
use rollcall_schema::node::ActivitySample;
use rollcall_telemetry::activity::{SAMPLE_INTERVAL, downsample, finest_step_ms};
use serde::Deserialize;
use utoipa::IntoParams;

use crate::deferred::Deferred;
use crate::extract::ApiQuery;
use crate::problem::Problem;
use crate::responses::{BadRequest, NodeStarting};
use crate::settings::ApiSettings;
use crate::warnings::warning::wall_ms_ago;

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct LoadHistoryQuery {
    /// Only samples after this time, in milliseconds since the Unix epoch. By default all recent samples
    /// (`http.history_retention`).
    #[serde(default)]
    after: u64,
    /// Only the newest this many samples of each node.
    last: Option<usize>,
    /// How far back the samples go, such as `6h` or `30d`. Nodes keep one sample per minute for a day, and one per 10
    /// minutes for 30 days.
    span: Option<String>,
    /// The interval between samples, such as `5m`. By default the shortest one that is available for the whole `span`.
    step: Option<String>,
}

impl LoadHistoryQuery {
    /// Returns the start time and the sample interval of the requested load history, in milliseconds. An interval of 0
    /// selects all recent samples.
    fn start_and_step_ms(&self, history_retention: Duration) -> Result<(u64, u64), Problem> {
        let duration = |name: &str, text: &Option<String>| match text {
            Some(text) => parse_duration(text).map(Some).ok_or_else(|| {
                Problem::bad_request(format!("{name}={text}: a whole number and a unit, such as 15m, 6h or 30d"))
            }),
            None => Ok(None),
        };
        let span = duration("span", &self.span)?;
        let step = duration("step", &self.step)?;
        let after = span.map_or(0, wall_ms_ago).max(self.after);
        let step = step
            .map_or(0, |step| step.as_millis() as u64)
            .max(span.map_or(0, |span| finest_step_ms(span, history_retention)));
        Ok((after, step))
    }
}

fn node_load_history(
    (node, samples): (String, Option<Vec<ActivitySample>>),
    step: u64,
    last: usize,
) -> NodeLoadHistory {
    let has_responded = samples.is_some();
    let samples = samples.unwrap_or_default();
    let mut samples = if step == 0 { samples } else { downsample(&samples, step) };
    samples.drain(..samples.len().saturating_sub(last));
    let series = |field: fn(&ActivitySample) -> u64| samples.iter().map(field).collect();
    NodeLoadHistory {
        node,
        has_responded,
        at: series(|sample| sample.time_ms),
        connections: series(|sample| sample.connections),
        messages_received: series(|sample| sample.messages_received),
        messages_sent: series(|sample| sample.messages_sent),
        bytes_received: series(|sample| sample.bytes_received),
        bytes_sent: series(|sample| sample.bytes_sent),
        cpu: series(|sample| sample.cpu_time_ms),
        memory: series(|sample| sample.resident_bytes),
        timed_acks: series(|sample| sample.timed_acks),
        ack_time: series(|sample| sample.ack_time_us),
        queued: series(|sample| sample.queued),
        disk: series(|sample| sample.disk_used_bytes),
    }
}

/// Lists activity samples of every node that is up: connections, messages, bytes, latency, queues, CPU time, memory and disk.
///
/// Without parameters it returns the recent samples, which are taken every 5 seconds. With `span` or `step`, they go
/// back up to 30 days.
#[utoipa::path(
    get, operation_id = "activity", path = "/api/v1/activity", tag = "cluster", params(LoadHistoryQuery),
    responses(
        (status = 200, description = "The samples of each node", body = NodeLoadHistoryList),
        BadRequest, NodeStarting,
    )
)]
pub async fn list_node_load_history(
    State(cluster): State<Deferred<Cluster>>,
    State(settings): State<Arc<ApiSettings>>,
    ApiQuery(query): ApiQuery<LoadHistoryQuery>,
) -> Result<Json<NodeLoadHistoryList>, Problem> {
    let (after, step) = query.start_and_step_ms(settings.history_retention)?;
    let nodes = cluster.get()?.members().activity(after, step).await;
    let last = query.last.unwrap_or(usize::MAX);
    let items = nodes.into_iter().map(|node| node_load_history(node, step, last)).collect();
    Ok(Json(NodeLoadHistoryList { items, next: None, step: step.max(SAMPLE_INTERVAL.as_millis() as u64) }))
}
