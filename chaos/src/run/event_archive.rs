//! Copies the event log during a run whose nodes delete old events, so that the checkers still get all of it.

use std::time::Duration;

use anyhow::{Context as _, bail};
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::api::{AdminApi, Method, StatusCode};
use crate::cluster::ChaosCluster;
use crate::gather::EventLogs;

/// Short, so that a paused node does not make the archive fall behind.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PAGE_SIZE: usize = 1000;

/// A background task that reads all events from whichever node answers.
pub struct EventArchive {
    task: JoinHandle<anyhow::Result<EventLogs>>,
    stop: watch::Sender<bool>,
    max_stored_events: u64,
}

impl EventArchive {
    pub fn start(cluster: &ChaosCluster, max_stored_events: u64) -> Self {
        let (stop, stopping) = watch::channel(false);
        let api = cluster.api.with_timeout(REQUEST_TIMEOUT);
        Self { task: tokio::spawn(copy_events(api, cluster.size(), stopping)), stop, max_stored_events }
    }

    /// Stops copying, and returns the older events as the beginning of every node's log. The rest is still on the nodes.
    ///
    /// # Errors
    /// Fails if events were deleted before they were copied.
    pub async fn finish(self) -> anyhow::Result<EventLogs> {
        self.stop.send_replace(true);
        let mut logs = self.task.await??;
        logs.keep_common_prefix(surely_stored_after(logs.last_seq(), self.max_stored_events));
        Ok(logs)
    }
}

/// Returns a `seq` after which every node still has all events, with a margin for those that are yet to come.
pub fn surely_stored_after(last_seq: u64, max_stored_events: u64) -> u64 {
    last_seq.saturating_sub(max_stored_events / 2)
}

async fn copy_events(api: AdminApi, nodes: usize, stopping: watch::Receiver<bool>) -> anyhow::Result<EventLogs> {
    let mut logs = EventLogs::new(nodes);
    let mut gone_count = 0;
    for node in (0..nodes).cycle() {
        let is_last_page = *stopping.borrow();
        let after = logs.last_seq();
        let page = match api.send(node, Method::GET, &format!("events?after={after}&limit={PAGE_SIZE}"), None).await {
            Ok((StatusCode::OK, page)) => serde_json::from_str(&page)?,
            failure => {
                gone_count += usize::from(matches!(failure, Ok((StatusCode::GONE, _))));
                if gone_count >= nodes {
                    bail!("the events after {after} were deleted before they were read: raise --max-stored-events");
                }
                Value::Null
            }
        };
        let items = page["items"].as_array().map_or(&[][..], Vec::as_slice);
        for item in items {
            gone_count = 0;
            logs.push(0, item).context("failed to archive an event")?;
        }
        if items.len() < PAGE_SIZE {
            if is_last_page {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(logs)
}
