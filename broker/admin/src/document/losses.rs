//! Finds the queued messages that a plan would discard.

use futures_util::future::join_all;
use rollcall_access::CLIENTS_SECTION;
use rollcall_access::registry::parse_value;
use rollcall_cluster::Cluster;
use rollcall_sinks::messages::sink_client_id;
use rollcall_sinks::progress::SinkProgress;
use rollcall_sinks::{SINKS_SECTION, SinkEntry};
use rollcall_state::shared_group::{SHARED_GROUPS_SECTION, SharedGroupEntry};

use super::plan::{Plan, PlannedWrite, message};
use crate::problem::{EntryMessage, Problem};
use crate::registry::clients::find_sessions;
use crate::shared_groups::declaration::find_declared_group;
use crate::shared_groups::read_queue_depth;
use crate::state::AdminState;

const MAX_CONCURRENT_READS: usize = 64;

/// Returns a message for each entry whose queue is not known to be empty, and would end.
pub(super) async fn find_losses(state: &AdminState, plan: &Plan) -> Result<Vec<EntryMessage>, Problem> {
    let cluster = state.cluster()?;
    let mut losses = Vec::new();
    let mut record = |key: &str, name: &str, count: Option<u64>| match count {
        Some(0) => {}
        Some(count) => {
            losses.push(message(key, name, format!("this discards its queued messages and dead letters ({count})")))
        }
        None => losses.push(message(key, name, "this discards its queue, which cannot be read now")),
    };
    for write in plan.writes_to(SHARED_GROUPS_SECTION) {
        record("shared_groups", &write.name, lost_from_group(cluster, write).await);
    }
    for write in plan.writes_to(SINKS_SECTION) {
        record("sinks", &write.name, lost_from_sink(cluster, write).await);
    }
    for sessions in find_sessions(cluster, &plan.removed_from(CLIENTS_SECTION), None).chunks(MAX_CONCURRENT_READS) {
        let lengths =
            join_all(sessions.iter().map(|(_, client_id)| cluster.shared_queues().session_queue_length(client_id)))
                .await;
        for ((name, _), length) in sessions.iter().zip(lengths) {
            record("clients", name, length);
        }
    }
    Ok(losses)
}

async fn lost_from_group(cluster: &Cluster, write: &PlannedWrite) -> Option<u64> {
    let next = write.after.as_ref().and_then(parse_value::<SharedGroupEntry>);
    // Another filter is another group.
    let ending = find_declared_group(&cluster.roster(), &write.name)
        .filter(|group| next.is_none_or(|next| next.filter != group.filter()));
    let Some(queue) = ending.as_ref().and_then(|group| group.queue()) else { return Some(0) };
    read_queue_depth(cluster, queue).await.map(|depth| depth.messages + depth.dead_letters)
}

async fn lost_from_sink(cluster: &Cluster, write: &PlannedWrite) -> Option<u64> {
    let [before, after] =
        [&write.before, &write.after].map(|value| Some(parse_value::<SinkEntry>(value.as_ref()?)?.sink));
    // A sink that changes between messages and events leaves its backlog behind.
    let ending = before.filter(|before| after.is_none_or(|after| after.receives_events() != before.receives_events()));
    let Some(sink) = ending else { return Some(0) };
    let length = cluster.shared_queues().session_queue_length(&sink_client_id(&write.name)).await?;
    let last_seq = cluster.events().last().0;
    let progress = SinkProgress::read(&cluster.roster(), last_seq, &write.name, &sink);
    // The queue also has the delivered messages that are kept for a replay.
    let undelivered = length.saturating_sub(progress.position.inbox.map_or(0, |inbox| inbox.kept));
    Some(undelivered.max(progress.waiting as u64) + progress.dead_letters as u64)
}
