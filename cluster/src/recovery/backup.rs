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
use rollcall_proto::schema::backup::record::Kind;
use rollcall_proto::schema::backup::{End, Events, Group, Header};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

pub use file::{Records, Unreadable};

use crate::consensus::context::NodeContext;
use crate::node::blocking::blocking;
use crate::node::clock::wall_ms;
use file::Outlet;
use part::{Part, Way};
use rollcall_proto::ids::{GroupId, Seq};

/// How often the groups are brought to stand still before that is given up: elections may come in between.
const ATTEMPTS: u32 = 10;
/// The longest time between two attempts. It differs, so that two backups do not hinder each other again and again.
const PAUSE: Duration = Duration::from_secs(1);
/// Events read at once.
const EVENTS: usize = 10_000;

/// Why there is no backup.
#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "the cluster cannot be held for a moment: {0}; see whether every group has a leader (/api/v1/cluster), and try again"
)]
pub struct NotHeld(String);

/// The states of all groups, set aside on their leaders until they are sent.
pub struct Backup {
    context: Arc<NodeContext>,
    /// The roster first.
    parts: Vec<Part>,
}

impl Backup {
    /// Everything that is acknowledged when this is called is in it. Commands wait for some milliseconds meanwhile.
    ///
    /// # Errors
    /// [`NotHeld`] where a group has no leader, or a node is too busy.
    pub(crate) async fn take(context: &Arc<NodeContext>) -> Result<Backup, NotHeld> {
        let mut attempt = 1;
        loop {
            match hold(context).await {
                Ok(parts) => return Ok(Backup { context: context.clone(), parts }),
                Err(why) if attempt == ATTEMPTS => return Err(NotHeld(why)),
                Err(why) => tracing::debug!(why, attempt, "the cluster could not be held for a backup"),
            }
            attempt += 1;
            sleep(PAUSE.mul_f64(rand::random())).await;
        }
    }
}

/// All of them at one moment.
async fn hold(context: &Arc<NodeContext>) -> Result<Vec<Part>, String> {
    let groups = GroupId::ROSTER.0..=context.replica.roster().shard_count();
    let ways = try_join_all(groups.map(|group| Way::find(context, GroupId(group)))).await?;
    let begun = Instant::now();
    let mut parts = try_join_all(ways.into_iter().map(|way| Part::hold(context, way))).await?;
    try_join_all(parts.iter_mut().map(Part::let_go)).await?;
    tracing::info!(held = ?begun.elapsed(), "every group's state is set aside for a backup");
    Ok(parts)
}

impl Backup {
    /// Sends the file, piece by piece. Where it cannot be completed, its last record says why. Nothing is sent any more
    /// when nobody takes it.
    pub fn send(self, to: mpsc::Sender<Bytes>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let begun = Instant::now();
            let mut outlet = Outlet::new(to);
            match self.write(&mut outlet).await {
                Ok(()) => tracing::info!(bytes = outlet.bytes(), took = ?begun.elapsed(), "a backup was sent"),
                Err(why) => {
                    tracing::warn!(%why, "a backup was broken off");
                    // Who has gone does not ask why.
                    let _ = outlet.put(Kind::Failed(why.to_string())).await;
                }
            }
        })
    }

    async fn write(self, outlet: &mut Outlet) -> io::Result<()> {
        let Backup { context, parts } = self;
        let seq = parts.iter().map(|part| part.seq).max().unwrap_or(Seq(0));
        let mut last = context.replica.feed().watch();
        // This node may be behind the roster's leader.
        if timeout(context.config.claim_timeout, last.wait_for(|last| *last >= seq)).await.is_err() {
            return Err(io::Error::other("this node is far behind the others: ask another one"));
        }
        let header = Header {
            cluster: context.config.cluster_name.clone(),
            version: context.config.version.clone(),
            time: wall_ms(),
            level: context.replica.roster().level(),
            groups: parts.len() as u32,
        };
        outlet.put(Kind::Header(header)).await?;
        write_events(&context, seq, outlet).await?;
        for mut part in parts {
            outlet.put(Kind::Group(Group { number: part.group.0, index: part.index.0, seq: part.seq.0 })).await?;
            part.ask().await.map_err(io::Error::other)?;
            while let Some(piece) = part.next_piece().await.map_err(io::Error::other)? {
                outlet.put(Kind::State(piece)).await?;
            }
        }
        outlet.put(Kind::End(End {})).await
    }
}

/// Those that are kept, up to that number.
async fn write_events(context: &NodeContext, until: Seq, outlet: &mut Outlet) -> io::Result<()> {
    let mut after = context.replica.feed().first().previous();
    let mut begun = false;
    while after < until {
        let replica = context.replica.clone();
        let from = after;
        let mut events = blocking(move || replica.feed().read_raw(from, EVENTS)).await??;
        events.retain(|(seq, _)| *seq <= until.0);
        let Some((first, _)) = events.first() else { break };
        let first = *first;
        if begun && first != after.next().0 {
            return Err(io::Error::other("events went while they were read: raise events.retention"));
        }
        begun = true;
        after = Seq(first + events.len() as u64 - 1);
        let records = events.into_iter().map(|(_, bytes)| bytes).collect();
        outlet.put(Kind::Events(Events { first, records })).await?;
    }
    Ok(())
}
