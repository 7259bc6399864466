//! Takes a consistent backup of the whole cluster.
//!
//! All groups pause their writes for a moment, and each leader freezes its state. Together these states are what the
//! disks would hold if all nodes had crashed at that moment. So a restored cluster continues as after a power failure:
//! a message on its way between groups is neither lost nor duplicated.

mod file;
pub(crate) mod part;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, try_join_all};
use futures_util::stream::BoxStream;
use rollcall_presence::PresenceExport;
use rollcall_schema::backup::backup_record::Kind;
use rollcall_schema::backup::{BackupAudit, BackupEnd, BackupEvents, BackupGroup, BackupHeader};
use rollcall_util::clock::wall_ms;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

pub use file::{BackupReadError, BackupRecords};

use file::BackupOutput;
use part::{LeaderConnection, RaftGroupBackupStream, RaftGroupCaptureError};
use rollcall_schema::ids::{GroupId, Seq};

use crate::consensus::leader_client::LeaderAccess;
use crate::node::blocking::run_blocking;
use crate::node::config::ClusterNodeConfig;
use crate::presence::transfer::read_chunk;
use crate::replica::RosterReplica;
use crate::replica::presence_history::{HistoryError, PresenceHistory};

/// How often pausing all groups is attempted. An election can make an attempt fail.
const MAX_PAUSE_ATTEMPTS: u32 = 10;
/// The maximum delay between two attempts. It is random, so that two concurrent backups do not keep colliding.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How many lifecycle events are copied from the event log into one record of the backup file.
const EVENTS_PER_BACKUP_RECORD: usize = 10_000;

/// Why no backup was taken.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct BackupPauseError(CaptureError);

#[derive(Debug, thiserror::Error)]
enum CaptureError {
    #[error(
        "failed to pause the cluster for a backup: {0}; see whether every group has a leader (/api/v1/cluster), and try \
         again"
    )]
    Pause(#[from] RaftGroupCaptureError),
    #[error("shards are splitting, or this node is far behind the others: try again")]
    ShardsChanged,
    #[error("the backup would lack the presence history: {0}")]
    Presence(HistoryError),
}

/// The frozen states of all groups, which stay on their leaders until [`Self::send`] streams them.
pub struct ClusterBackup {
    config: Arc<ClusterNodeConfig>,
    replica: Arc<RosterReplica>,
    /// One per group, starting with the roster.
    parts: Vec<RaftGroupBackupStream>,
    /// This node's presence history, as of an event before the frozen states.
    presence: PresenceExport,
}

impl ClusterBackup {
    /// Freezes the states of all groups, with retries. They include everything that was acknowledged before this call.
    ///
    /// # Errors
    /// [`BackupPauseError`] if a group has no leader, a node is too busy, or this one has no presence history.
    pub(crate) async fn capture(
        access: &Arc<LeaderAccess>,
        history: &Arc<PresenceHistory>,
    ) -> Result<ClusterBackup, BackupPauseError> {
        let presence = history.export().await.map_err(CaptureError::Presence).map_err(BackupPauseError)?;
        let mut attempt = 1;
        loop {
            match capture_all_groups(access).await {
                Ok(parts) => {
                    return Ok(ClusterBackup {
                        config: access.config.clone(),
                        replica: access.replica.clone(),
                        parts,
                        presence,
                    });
                }
                Err(error) if attempt == MAX_PAUSE_ATTEMPTS => {
                    return Err(BackupPauseError(error));
                }
                Err(error) => tracing::debug!(%error, attempt, "failed to pause all groups for a backup"),
            }
            attempt += 1;
            sleep(MAX_RETRY_DELAY.mul_f64(rand::random())).await;
        }
    }
}

/// Pauses all groups, and resumes them once every leader has frozen its state.
async fn capture_all_groups(access: &Arc<LeaderAccess>) -> Result<Vec<RaftGroupBackupStream>, CaptureError> {
    let LeaderAccess { config, replica, .. } = &**access;
    let shard_count = replica.roster().shards().count();
    let groups = GroupId::ROSTER.0..=shard_count;
    let leaders = try_join_all(groups.map(|group| LeaderConnection::connect(access, GroupId(group)))).await?;
    let started_at = Instant::now();
    let mut parts =
        try_join_all(leaders.into_iter().map(|leader| RaftGroupBackupStream::pause(access, leader))).await?;
    try_join_all(parts.iter_mut().map(RaftGroupBackupStream::resume)).await?;
    // The captured roster must have no other shards. Each of these has a leader, so its parent has split.
    let roster_index = parts[0].index;
    let mut applied = replica.applied();
    let is_applied = timeout(config.rpc_timeout, applied.wait_for(|applied| *applied >= roster_index)).await.is_ok();
    if !is_applied || replica.roster().shards().count() != shard_count {
        return Err(CaptureError::ShardsChanged);
    }
    tracing::info!(paused_for = ?started_at.elapsed(), "captured the state of all groups for a backup");
    Ok(parts)
}

impl ClusterBackup {
    /// Streams the backup file in chunks. If it cannot be completed, its last record has the reason. It stops when the
    /// receiver is dropped or stalls. `audit_log` is read last.
    pub fn send(self, audit_log: BoxStream<'static, BackupAudit>, to: mpsc::Sender<Bytes>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let started_at = Instant::now();
            let mut output = BackupOutput::new(to);
            match self.write(audit_log, &mut output).await {
                Ok(()) => tracing::info!(bytes = output.bytes_sent(), took = ?started_at.elapsed(), "sent backup"),
                Err(error) => {
                    tracing::warn!(%error, "aborted backup");
                    output.abort(error.to_string()).await;
                }
            }
        })
    }

    async fn write(self, mut audit_log: BoxStream<'static, BackupAudit>, output: &mut BackupOutput) -> io::Result<()> {
        let ClusterBackup { config, replica, parts, presence } = self;
        let seq = parts.iter().map(|part| part.seq).max().unwrap_or(Seq(0));
        let mut last = replica.feed().watch();
        // This node may lag behind the roster leader, so wait until it has all events.
        if timeout(config.claim_timeout, last.wait_for(|last| *last >= seq)).await.is_err() {
            return Err(io::Error::other("this node is far behind the others: ask another one"));
        }
        let created_at_ms = wall_ms();
        let header = BackupHeader {
            cluster_name: config.cluster_name.clone(),
            version: config.version.clone(),
            created_at_ms,
            log_time_lag_ms: created_at_ms.saturating_sub(replica.clock().now().0),
            feature_level: replica.roster().level(),
            group_count: parts.len() as u32,
        };
        output.write_record(Kind::Header(header)).await?;
        write_events(&replica, presence.position().seq, seq, output).await?;
        for mut part in parts {
            let group = BackupGroup { number: part.group.0, index: part.index.0, seq: part.seq.0 };
            output.write_record(Kind::Group(group)).await?;
            part.send_step().await.map_err(io::Error::other)?;
            while let Some(chunk) = part.next_chunk().await.map_err(io::Error::other)? {
                output.write_record(Kind::State(chunk)).await?;
            }
        }
        write_presence(presence, output).await?;
        while let Some(audit) = audit_log.next().await {
            output.write_record(Kind::Audit(audit)).await?;
        }
        output.write_record(Kind::End(BackupEnd {})).await
    }
}

async fn write_presence(mut export: PresenceExport, output: &mut BackupOutput) -> io::Result<()> {
    loop {
        let (chunk, rest) = read_chunk(export).await.map_err(io::Error::other)?;
        let Some(rows) = chunk else { return Ok(()) };
        output.write_record(Kind::Presence(rows)).await?;
        export = rest;
    }
}

/// Copies all stored lifecycle events up to `until` into the backup. `presence_seq` is the last event in its presence
/// history, which needs all later ones.
async fn write_events(
    replica: &Arc<RosterReplica>,
    presence_seq: Seq,
    until: Seq,
    output: &mut BackupOutput,
) -> io::Result<()> {
    let before_first = replica.feed().first().previous();
    let mut after = presence_seq.min(before_first);
    let mut has_started = false;
    while after < until {
        let replica = replica.clone();
        let from = after;
        let mut events = run_blocking(move || replica.feed().read_raw(from, EVENTS_PER_BACKUP_RECORD)).await??;
        events.retain(|(seq, _)| *seq <= until.0);
        let Some((first, _)) = events.first() else { break };
        let first_seq = *first;
        let is_needed_missing = !has_started && first_seq > presence_seq.next().0;
        if is_needed_missing || (has_started && first_seq != after.next().0) {
            return Err(io::Error::other("events were deleted while they were read: raise events.max_stored"));
        }
        has_started = true;
        after = Seq(first_seq + events.len() as u64 - 1);
        let records = events.into_iter().map(|(_, bytes)| bytes).collect();
        output.write_record(Kind::Events(BackupEvents { first_seq, records })).await?;
    }
    Ok(())
}
