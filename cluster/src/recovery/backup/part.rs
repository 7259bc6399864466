//! One group's part in a backup: what its leader does, and how it is asked to.

use std::fmt::Display;
use std::io::{self, BufWriter, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use rollcall_proto::ids::{GroupId, LogIndex, Seq};
use rollcall_proto::schema::node::{BackupPart, BackupStep, PingRequest};
use rollcall_rpc::node_client::NodeClient;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::Channel;

use crate::consensus::context::NodeContext;
use crate::consensus::groups::RaftGroup;
use crate::consensus::leader_client::LeaderClient;
use crate::node::blocking::run_blocking;
use crate::replica::replicated::FrozenState;

/// The longest that a group logs nothing.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// Bytes of a state in one piece.
const CHUNK_BYTES: usize = 256 << 10;
/// Pieces that wait to be taken.
const MAX_BUFFERED_CHUNKS: usize = 4;

type ResponseStream = Pin<Box<dyn Stream<Item = Result<BackupPart, Status>> + Send>>;

/// The part of the node that asks.
pub(super) struct GroupCapture {
    pub group: GroupId,
    pub index: LogIndex,
    pub seq: Seq,
    steps: mpsc::Sender<BackupStep>,
    responses: ResponseStream,
}

/// The way to a group's leader.
pub(super) struct LeaderConnection {
    group: GroupId,
    /// None where it is this very node.
    client: Option<NodeClient<Channel>>,
}

impl LeaderConnection {
    /// Looked for, and open, before any group is held: so none is held for one that has no leader, or while a connection is
    /// made.
    pub(super) async fn connect(context: &Arc<NodeContext>, group: GroupId) -> Result<Self, String> {
        let failed = |reason: &dyn Display| format!("{}: {reason}", group_label(group));
        let leader = LeaderClient::new(context.clone(), group).find_leader().await;
        let leader = leader.ok_or_else(|| failed(&"it has no leader"))?;
        if leader.node == context.replica.node_id() {
            return Ok(LeaderConnection { group, client: None });
        }
        let mut client = context.peers.dedicated_client(&leader.address).map_err(|error| failed(&error))?;
        let response =
            timeout(context.config.rpc_timeout, client.ping(PingRequest { to: leader.node.0, probe_disk: false }))
                .await;
        let response = response.map_err(|_| failed(&"its leader does not answer"))?;
        response.map_err(|status| failed(&status.message()))?;
        Ok(LeaderConnection { group, client: Some(client) })
    }
}

fn group_label(group: GroupId) -> String {
    if group == GroupId::ROSTER { "the roster".into() } else { format!("shard {group}") }
}

impl GroupCapture {
    /// From here on the group logs nothing, until [`Self::resume`] or for a second.
    pub(super) async fn pause(context: &Arc<NodeContext>, LeaderConnection { group, client }: LeaderConnection) -> Result<Self, String> {
        let failed = |reason: &dyn Display| format!("{}: {reason}", group_label(group));
        let (steps, step_stream) = mpsc::channel(1);
        let step_stream = ReceiverStream::new(step_stream);
        let responses: ResponseStream = if let Some(mut client) = client {
            steps.send(BackupStep { group: group.0 }).await.map_err(|error| failed(&error))?;
            let response = timeout(context.config.rpc_timeout, client.backup(step_stream)).await;
            let response = response.map_err(|_| failed(&"its leader does not answer"))?;
            Box::pin(response.map_err(|status| failed(&status.message()))?.into_inner())
        } else {
            let local_group = context.groups.get(group).ok_or_else(|| failed(&"it has just moved"))?;
            Box::pin(serve_backup(local_group, step_stream.map(Ok)))
        };
        let mut part = GroupCapture { group, index: LogIndex(0), seq: Seq(0), steps, responses };
        let first = part.next_response().await?;
        part.index = first.index();
        part.seq = first.seq();
        Ok(part)
    }

    /// Once all groups are held. An error says that it was not held all the time.
    pub(super) async fn resume(&mut self) -> Result<(), String> {
        self.send_step().await?;
        self.next_response().await.map(drop)
    }

    /// For the state, which comes from now on.
    pub(super) async fn send_step(&mut self) -> Result<(), String> {
        self.steps.send(BackupStep::default()).await.map_err(|_| self.leader_disconnected())
    }

    pub(super) async fn next_chunk(&mut self) -> Result<Option<Bytes>, String> {
        let part = self.next_response().await?;
        Ok((!part.is_last).then_some(part.state))
    }

    async fn next_response(&mut self) -> Result<BackupPart, String> {
        let response = self.responses.next().await.ok_or_else(|| self.leader_disconnected())?;
        response.map_err(|status| format!("{}: {}", group_label(self.group), status.message()))
    }

    fn leader_disconnected(&self) -> String {
        format!("{}: its leader has gone", group_label(self.group))
    }
}

/// The part of the group's leader: its answers to the first step, which has been taken, and to those that follow.
pub(crate) fn serve_backup(
    group: Arc<RaftGroup>,
    steps: impl Stream<Item = Result<BackupStep, Status>> + Send + Unpin + 'static,
) -> ReceiverStream<Result<BackupPart, Status>> {
    let (responses, parts) = mpsc::channel(MAX_BUFFERED_CHUNKS);
    tokio::spawn(run_backup_steps(group, steps, responses));
    ReceiverStream::new(parts)
}

async fn run_backup_steps(
    group: Arc<RaftGroup>,
    mut steps: impl Stream<Item = Result<BackupStep, Status>> + Unpin,
    responses: mpsc::Sender<Result<BackupPart, Status>>,
) {
    let paused = timeout(MAX_PAUSE, freeze_while_paused(&group, &mut steps, &responses)).await;
    let sent = match paused.unwrap_or_else(|_| Err(Status::deadline_exceeded("it was held for too long"))) {
        Ok(frozen) => match steps.next().await {
            Some(Ok(_)) => send_state(frozen, responses.clone()).await,
            Some(Err(_)) | None => return,
        },
        Err(status) => Err(status),
    };
    if let Err(status) = sent {
        // Who has gone does not ask why.
        let _ = responses.send(Err(status)).await;
    }
}

/// The state of a moment in which all groups stand still: from before they all do until after it, nothing may have come.
async fn freeze_while_paused(
    group: &RaftGroup,
    steps: &mut (impl Stream<Item = Result<BackupStep, Status>> + Unpin),
    responses: &mpsc::Sender<Result<BackupPart, Status>>,
) -> Result<Box<dyn FrozenState>, Status> {
    let cancelled = || Status::cancelled("nobody asks any more");
    let _pause_guard = group.log_writer.pause().await;
    let index = wait_until_committed_is_applied(group).await?;
    let seen = group.state.last_batch_index();
    let frozen = group.state.clone().freeze();
    let first = BackupPart { index, seq: frozen.seq().0, ..BackupPart::default() };
    responses.send(Ok(first)).await.map_err(|_| cancelled())?;
    steps.next().await.ok_or_else(cancelled)??;
    // Another leader may have been elected without this one knowing.
    wait_until_committed_is_applied(group).await?;
    if group.state.last_batch_index() != seen {
        return Err(Status::aborted("it has gone on meanwhile"));
    }
    responses.send(Ok(BackupPart::default())).await.map_err(|_| cancelled())?;
    Ok(frozen)
}

/// Until all that was committed is applied here; an index at or above all of that.
async fn wait_until_committed_is_applied(group: &RaftGroup) -> Result<u64, Status> {
    let read = group.read_index().await;
    let (_, index) = read.map_err(|_| Status::failed_precondition("this node does not lead the group"))?;
    let applied = group.raft.wait(Some(MAX_PAUSE)).applied_index_at_least(Some(index.0), "for a backup").await;
    applied.map_err(|error| Status::failed_precondition(error.to_string()))?;
    Ok(index.0)
}

async fn send_state(frozen: Box<dyn FrozenState>, responses: mpsc::Sender<Result<BackupPart, Status>>) -> Result<(), Status> {
    let writer = ChunkWriter(responses.clone());
    let write = move || {
        let mut writer = BufWriter::with_capacity(CHUNK_BYTES, writer);
        frozen.write_to(&mut writer)?;
        writer.flush()
    };
    let written = run_blocking(write).await.flatten();
    written.map_err(|error| Status::internal(format!("its state cannot be read: {error}")))?;
    let last = BackupPart { is_last: true, ..BackupPart::default() };
    responses.send(Ok(last)).await.map_err(|_| Status::cancelled("nobody asks any more"))
}

/// Where a state is written to.
struct ChunkWriter(mpsc::Sender<Result<BackupPart, Status>>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        let part = BackupPart { state: Bytes::copy_from_slice(chunk), ..BackupPart::default() };
        self.0.blocking_send(Ok(part)).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
