//! A backup: the whole cluster as it was at one moment.
//!
//! For that moment every group logs nothing, and its leader sets its state aside. Together these are what the disks would
//! hold if all nodes had died then, so whoever starts from them goes on as after a power cut: what is on its way from one
//! group to another is neither missing nor there twice.

mod file;
pub(crate) mod part;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::future::try_join_all;
use rollcall_proto::schema::backup::backup_record::Kind;
use rollcall_proto::schema::backup::{BackupEnd, BackupEvents, BackupGroup, BackupHeader};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

pub use file::{BackupRecords, BackupReadError};

use crate::consensus::context::NodeContext;
use crate::node::blocking::run_blocking;
use crate::node::clock::wall_ms;
use file::BackupOutput;
use part::{GroupCapture, LeaderConnection};
use rollcall_proto::ids::{GroupId, Seq};

/// How often the groups are brought to stand still before that is given up: elections may come in between.
const MAX_PAUSE_ATTEMPTS: u32 = 10;
/// The longest time between two attempts. It differs, so that two backups do not hinder each other again and again.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Events read at once.
const EVENTS_PER_READ: usize = 10_000;

/// Why there is no backup.
#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "the cluster cannot be held for a moment: {0}; see whether every group has a leader (/api/v1/cluster), and try again"
)]
pub struct BackupPauseError(String);

/// The states of all groups, set aside on their leaders until they are sent.
pub struct ClusterBackup {
    context: Arc<NodeContext>,
    /// The roster first.
    parts: Vec<GroupCapture>,
}

impl ClusterBackup {
    /// Everything that is acknowledged when this is called is in it. Commands wait for some milliseconds meanwhile.
    ///
    /// # Errors
    /// [`BackupPauseError`] where a group has no leader, or a node is too busy.
    pub(crate) async fn capture(context: &Arc<NodeContext>) -> Result<ClusterBackup, BackupPauseError> {
        let mut attempt = 1;
        loop {
            match capture_all_groups(context).await {
                Ok(parts) => return Ok(ClusterBackup { context: context.clone(), parts }),
                Err(error) if attempt == MAX_PAUSE_ATTEMPTS => return Err(BackupPauseError(error)),
                Err(error) => tracing::debug!(error, attempt, "the cluster could not be held for a backup"),
            }
            attempt += 1;
            sleep(MAX_RETRY_DELAY.mul_f64(rand::random())).await;
        }
    }
}

/// All of them at one moment.
async fn capture_all_groups(context: &Arc<NodeContext>) -> Result<Vec<GroupCapture>, String> {
    let groups = GroupId::ROSTER.0..=context.replica.roster().shard_count();
    let leaders = try_join_all(groups.map(|group| LeaderConnection::connect(context, GroupId(group)))).await?;
    let started_at = Instant::now();
    let mut parts = try_join_all(leaders.into_iter().map(|leader| GroupCapture::pause(context, leader))).await?;
    try_join_all(parts.iter_mut().map(GroupCapture::resume)).await?;
    tracing::info!(held = ?started_at.elapsed(), "every group's state is set aside for a backup");
    Ok(parts)
}

impl ClusterBackup {
    /// Sends the file, piece by piece. Where it cannot be completed, its last record says why. Nothing is sent any more
    /// when nobody takes it.
    pub fn send(self, to: mpsc::Sender<Bytes>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let started_at = Instant::now();
            let mut output = BackupOutput::new(to);
            match self.write(&mut output).await {
                Ok(()) => tracing::info!(bytes = output.bytes_sent(), took = ?started_at.elapsed(), "a backup was sent"),
                Err(error) => {
                    tracing::warn!(%error, "a backup was broken off");
                    // Who has gone does not ask why.
                    let _ = output.write_record(Kind::Failed(error.to_string())).await;
                }
            }
        })
    }

    async fn write(self, output: &mut BackupOutput) -> io::Result<()> {
        let ClusterBackup { context, parts } = self;
        let seq = parts.iter().map(|part| part.seq).max().unwrap_or(Seq(0));
        let mut last = context.replica.feed().watch();
        // This node may be behind the roster's leader.
        if timeout(context.config.claim_timeout, last.wait_for(|last| *last >= seq)).await.is_err() {
            return Err(io::Error::other("this node is far behind the others: ask another one"));
        }
        let header = BackupHeader {
            cluster_name: context.config.cluster_name.clone(),
            version: context.config.version.clone(),
            created_at_ms: wall_ms(),
            feature_level: context.replica.roster().level(),
            group_count: parts.len() as u32,
        };
        output.write_record(Kind::Header(header)).await?;
        write_events(&context, seq, output).await?;
        for mut part in parts {
            output.write_record(Kind::Group(BackupGroup { number: part.group.0, index: part.index.0, seq: part.seq.0 })).await?;
            part.send_step().await.map_err(io::Error::other)?;
            while let Some(chunk) = part.next_chunk().await.map_err(io::Error::other)? {
                output.write_record(Kind::State(chunk)).await?;
            }
        }
        output.write_record(Kind::End(BackupEnd {})).await
    }
}

/// Those that are kept, up to that number.
async fn write_events(context: &NodeContext, until: Seq, output: &mut BackupOutput) -> io::Result<()> {
    let mut after = context.replica.feed().first().previous();
    let mut has_started = false;
    while after < until {
        let replica = context.replica.clone();
        let from = after;
        let mut events = run_blocking(move || replica.feed().read_raw(from, EVENTS_PER_READ)).await??;
        events.retain(|(seq, _)| *seq <= until.0);
        let Some((first, _)) = events.first() else { break };
        let first_seq = *first;
        if has_started && first_seq != after.next().0 {
            return Err(io::Error::other("events went while they were read: raise events.retention"));
        }
        has_started = true;
        after = Seq(first_seq + events.len() as u64 - 1);
        let records = events.into_iter().map(|(_, bytes)| bytes).collect();
        output.write_record(Kind::Events(BackupEvents { first_seq, records })).await?;
    }
    Ok(())
}
