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
use crate::node::blocking::blocking;
use crate::replica::replicated::Frozen;

/// The longest that a group logs nothing.
const STILL: Duration = Duration::from_secs(1);
/// Bytes of a state in one piece.
const PIECE: usize = 256 << 10;
/// Pieces that wait to be taken.
const AHEAD: usize = 4;

type Answers = Pin<Box<dyn Stream<Item = Result<BackupPart, Status>> + Send>>;

/// The part of the node that asks.
pub(super) struct Part {
    pub group: GroupId,
    pub index: LogIndex,
    pub seq: Seq,
    steps: mpsc::Sender<BackupStep>,
    answers: Answers,
}

/// The way to a group's leader.
pub(super) struct Way {
    group: GroupId,
    /// None where it is this very node.
    client: Option<NodeClient<Channel>>,
}

impl Way {
    /// Looked for, and open, before any group is held: so none is held for one that has no leader, or while a connection is
    /// made.
    pub(super) async fn find(context: &Arc<NodeContext>, group: GroupId) -> Result<Self, String> {
        let failed = |why: &dyn Display| format!("{}: {why}", name(group));
        let leader = LeaderClient::new(context.clone(), group).find_leader().await;
        let leader = leader.ok_or_else(|| failed(&"it has no leader"))?;
        if leader.node == context.replica.me() {
            return Ok(Way { group, client: None });
        }
        let mut client = context.peers.own_client(&leader.address).map_err(|error| failed(&error))?;
        let answered =
            timeout(context.config.rpc_timeout, client.ping(PingRequest { to: leader.node.0, probe_disk: false }))
                .await;
        let answered = answered.map_err(|_| failed(&"its leader does not answer"))?;
        answered.map_err(|status| failed(&status.message()))?;
        Ok(Way { group, client: Some(client) })
    }
}

fn name(group: GroupId) -> String {
    if group == GroupId::ROSTER { "the roster".into() } else { format!("shard {group}") }
}

impl Part {
    /// From here on the group logs nothing, until [`Self::let_go`] or for a second.
    pub(super) async fn hold(context: &Arc<NodeContext>, Way { group, client }: Way) -> Result<Self, String> {
        let failed = |why: &dyn Display| format!("{}: {why}", name(group));
        let (steps, asked) = mpsc::channel(1);
        let asked = ReceiverStream::new(asked);
        let answers: Answers = if let Some(mut client) = client {
            steps.send(BackupStep { group: group.0 }).await.map_err(|error| failed(&error))?;
            let answered = timeout(context.config.rpc_timeout, client.backup(asked)).await;
            let answered = answered.map_err(|_| failed(&"its leader does not answer"))?;
            Box::pin(answered.map_err(|status| failed(&status.message()))?.into_inner())
        } else {
            let held = context.groups.get(group).ok_or_else(|| failed(&"it has just moved"))?;
            Box::pin(take_part(held, asked.map(Ok)))
        };
        let mut part = Part { group, index: LogIndex(0), seq: Seq(0), steps, answers };
        let first = part.answer().await?;
        part.index = first.index();
        part.seq = first.seq();
        Ok(part)
    }

    /// Once all groups are held. An error says that it was not held all the time.
    pub(super) async fn let_go(&mut self) -> Result<(), String> {
        self.ask().await?;
        self.answer().await.map(drop)
    }

    /// For the state, which comes from now on.
    pub(super) async fn ask(&mut self) -> Result<(), String> {
        self.steps.send(BackupStep::default()).await.map_err(|_| self.gone())
    }

    pub(super) async fn next_piece(&mut self) -> Result<Option<Bytes>, String> {
        let part = self.answer().await?;
        Ok((!part.last).then_some(part.state))
    }

    async fn answer(&mut self) -> Result<BackupPart, String> {
        let answer = self.answers.next().await.ok_or_else(|| self.gone())?;
        answer.map_err(|status| format!("{}: {}", name(self.group), status.message()))
    }

    fn gone(&self) -> String {
        format!("{}: its leader has gone", name(self.group))
    }
}

/// The part of the group's leader: its answers to the first step, which has been taken, and to those that follow.
pub(crate) fn take_part(
    group: Arc<RaftGroup>,
    steps: impl Stream<Item = Result<BackupStep, Status>> + Send + Unpin + 'static,
) -> ReceiverStream<Result<BackupPart, Status>> {
    let (answers, parts) = mpsc::channel(AHEAD);
    tokio::spawn(answer_steps(group, steps, answers));
    ReceiverStream::new(parts)
}

async fn answer_steps(
    group: Arc<RaftGroup>,
    mut steps: impl Stream<Item = Result<BackupStep, Status>> + Unpin,
    answers: mpsc::Sender<Result<BackupPart, Status>>,
) {
    let held = timeout(STILL, stand_still(&group, &mut steps, &answers)).await;
    let sent = match held.unwrap_or_else(|_| Err(Status::deadline_exceeded("it was held for too long"))) {
        Ok(frozen) => match steps.next().await {
            Some(Ok(_)) => send(frozen, answers.clone()).await,
            Some(Err(_)) | None => return,
        },
        Err(status) => Err(status),
    };
    if let Err(status) = sent {
        // Who has gone does not ask why.
        let _ = answers.send(Err(status)).await;
    }
}

/// The state of a moment in which all groups stand still: from before they all do until after it, nothing may have come.
async fn stand_still(
    group: &RaftGroup,
    steps: &mut (impl Stream<Item = Result<BackupStep, Status>> + Unpin),
    answers: &mpsc::Sender<Result<BackupPart, Status>>,
) -> Result<Box<dyn Frozen>, Status> {
    let gone = || Status::cancelled("nobody asks any more");
    let _held = group.log_writer.hold().await;
    let index = catch_up(group).await?;
    let seen = group.replicated.seen();
    let frozen = group.replicated.clone().freeze();
    let first = BackupPart { index, seq: frozen.seq().0, ..BackupPart::default() };
    answers.send(Ok(first)).await.map_err(|_| gone())?;
    steps.next().await.ok_or_else(gone)??;
    // Another leader may have been elected without this one knowing.
    catch_up(group).await?;
    if group.replicated.seen() != seen {
        return Err(Status::aborted("it has gone on meanwhile"));
    }
    answers.send(Ok(BackupPart::default())).await.map_err(|_| gone())?;
    Ok(frozen)
}

/// Until all that was committed is applied here; an index at or above all of that.
async fn catch_up(group: &RaftGroup) -> Result<u64, Status> {
    let read = group.read_index().await;
    let (_, index) = read.map_err(|_| Status::failed_precondition("this node does not lead the group"))?;
    let applied = group.raft.wait(Some(STILL)).applied_index_at_least(Some(index.0), "for a backup").await;
    applied.map_err(|error| Status::failed_precondition(error.to_string()))?;
    Ok(index.0)
}

async fn send(frozen: Box<dyn Frozen>, answers: mpsc::Sender<Result<BackupPart, Status>>) -> Result<(), Status> {
    let pieces = Pieces(answers.clone());
    let write = move || {
        let mut pieces = BufWriter::with_capacity(PIECE, pieces);
        frozen.write_to(&mut pieces)?;
        pieces.flush()
    };
    let written = blocking(write).await.flatten();
    written.map_err(|error| Status::internal(format!("its state cannot be read: {error}")))?;
    let last = BackupPart { last: true, ..BackupPart::default() };
    answers.send(Ok(last)).await.map_err(|_| Status::cancelled("nobody asks any more"))
}

/// Where a state is written to.
struct Pieces(mpsc::Sender<Result<BackupPart, Status>>);

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(PIECE)];
        let part = BackupPart { state: Bytes::copy_from_slice(piece), ..BackupPart::default() };
        self.0.blocking_send(Ok(part)).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
