//! The replica's end of a shared stream.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use rollcall_schema::node::{InboxChunk, InboxLaneReply, InboxLaneRequest, InboxStreamOpen, ReadInboxRequest};
use tokio::sync::{Notify, mpsc};
use tokio::task::AbortHandle;
use tonic::{Status, Streaming};

use crate::node::task::spawn_boxed;
use crate::shard::serve::{ReaderChannel, ReplicaServer};

type ReplySender = mpsc::Sender<Result<InboxLaneReply, Status>>;

/// Serves the lanes of one stream, each on a task of its own, until the stream ends.
pub(crate) async fn serve_inbox_lanes(
    server: Arc<ReplicaServer>,
    mut requests: Streaming<InboxLaneRequest>,
    replies: ReplySender,
) {
    let mut lanes: BTreeMap<u64, ServedLane> = BTreeMap::new();
    // This never waits for a lane, so a reader's credit and its end get through while the replies are held up.
    while let Ok(Some(InboxLaneRequest { lane, read })) = requests.message().await {
        match read {
            Some(ReadInboxRequest { open: Some(open), credit }) => {
                let channel = LaneChannel { number: lane, credit: Arc::default(), replies: replies.clone() };
                lanes.insert(lane, ServedLane::spawn(server.clone(), open, credit, channel));
            }
            Some(ReadInboxRequest { open: None, credit }) => {
                if let Some(served) = lanes.get(&lane) {
                    served.credit.grant(credit);
                }
            }
            None => drop(lanes.remove(&lane)),
        }
    }
}

/// An open lane. Dropping it stops its task.
struct ServedLane {
    credit: Arc<LaneCredit>,
    task: AbortHandle,
}

impl ServedLane {
    fn spawn(server: Arc<ReplicaServer>, open: InboxStreamOpen, first_credit: u32, mut channel: LaneChannel) -> Self {
        let credit = channel.credit.clone();
        let task = spawn_boxed(async move {
            if let Err(status) = server.send_inbox(open, first_credit, &mut channel).await {
                let failure = InboxLaneReply { lane: channel.number, chunk: None, error: status.message().into() };
                // Sending fails only if the stream has ended.
                drop(channel.replies.send(Ok(failure)).await);
            }
        });
        ServedLane { credit, task: task.abort_handle() }
    }
}

impl Drop for ServedLane {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The credit that a reader has granted, and the lane's task has not taken yet.
#[derive(Default)]
struct LaneCredit {
    messages: AtomicU32,
    granted: Notify,
}

impl LaneCredit {
    fn grant(&self, messages: u32) {
        self.messages.fetch_add(messages, Ordering::Relaxed);
        self.granted.notify_one();
    }
}

struct LaneChannel {
    number: u64,
    credit: Arc<LaneCredit>,
    replies: ReplySender,
}

impl ReaderChannel for LaneChannel {
    async fn send(&mut self, chunk: InboxChunk) -> bool {
        let reply = InboxLaneReply { lane: self.number, chunk: Some(chunk), error: String::new() };
        self.replies.send(Ok(reply)).await.is_ok()
    }

    async fn receive_credit(&mut self) -> Result<Option<u32>, Status> {
        self.credit.granted.notified().await;
        Ok(Some(self.credit.messages.swap(0, Ordering::Relaxed)))
    }
}
