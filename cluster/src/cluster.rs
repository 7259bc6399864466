//! The handle to this node's part in the cluster.

mod claim;
pub(crate) mod durable;
pub(crate) mod files;
mod members;
mod readiness;
pub(crate) mod server;
mod start;
mod status;

use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rollcall_proto::ids::{Epoch, LogIndex, NodeId, Seq};
use rollcall_proto::schema::roster::{
    CertificateRejected, Expected, Kick, Limits, NodeDraining, NodeStopped, Register, Release, Subscribe, Subscription,
    TurnedAway, Unsubscribe, command, outcome,
};
use rollcall_state::roster::level::{CLIENTS, REGISTRY};
use rollcall_state::roster::{Roster, Session};
use rollcall_storage::{DataDir, LogStats};
use rollcall_util::supervisor::Supervisor;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::consensus::changes::Decision;
use crate::consensus::context::NodeContext;
use crate::consensus::groups::{GroupError, Groups};
use crate::consensus::leader_service::LeaderService;
use crate::consensus::lease::Leases;
use crate::consensus::propose::Proposals;
use crate::consensus::reach::Reach;
use crate::consensus::unavailable::Unavailable;
use crate::node::blocking::blocking;
use crate::node::config::Config;
use crate::node::damage::Damage;
use crate::node::disk::DiskError;
use crate::node::disk_health::DiskHealth;
use crate::node::space::Space;
use crate::node::tls::NodeTlsError;
use crate::recovery::backup::{Backup, NotHeld};
use crate::replica::Replica;
use crate::replica::feed::EventFeed;
use crate::replica::newest::Newest;
use crate::shard::Shards;
use crate::transport::forward::Links;

pub use claim::Claimed;
pub use members::Refused;
pub use readiness::NotReady;
pub use status::{GroupStatus, PeerStatus, Queues};

/// Why this node cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("{key} {address} cannot be bound: {source}; free the port, or set {key} to another")]
    Bind { key: &'static str, address: String, source: io::Error },
    #[error("cluster.heartbeat and cluster.election do not fit together: {0}")]
    Timing(String),
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error("cluster.tls: {0}")]
    Tls(#[from] NodeTlsError),
}

/// What a subscription came to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subscribed {
    /// Every node knows it; it follows the event of that `seq`. One per filter: whether it was subscribed before.
    After { seq: Seq, existed: Vec<bool> },
    /// The session would hold more than it may: nothing was changed.
    TooMany,
}

#[derive(Clone)]
pub struct Cluster {
    inner: Arc<Inner>,
}

struct Inner {
    config: Arc<Config>,
    replica: Arc<Replica>,
    leases: Arc<Leases>,
    links: Arc<Links>,
    leader_service: Arc<LeaderService>,
    proposals: Proposals,
    barrier: watch::Receiver<LogIndex>,
    groups: Arc<Groups>,
    shards: Arc<Shards>,
    /// Held by the one of all who wait for readiness that polls it.
    readiness_poll: tokio::sync::Mutex<()>,
    draining: AtomicBool,
    /// Once for each start.
    caught_up: watch::Receiver<bool>,
    drain_asked: watch::Sender<bool>,
    context: Arc<NodeContext>,
    reach: Reach,
    newest: Newest,
    _data_dir: DataDir,
}

/// What a session may be subscribed to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SubscriptionLimits {
    /// 0 means no limit.
    pub max_filters: u32,
    /// The highest sum of [`rollcall_state::roster::subscription_cost`]. 0 means no limit.
    pub max_bytes: u64,
}

impl SubscriptionLimits {
    pub const UNLIMITED: Self = SubscriptionLimits { max_filters: 0, max_bytes: 0 };
}

impl Cluster {
    pub fn config(&self) -> &Config {
        &self.inner.config
    }

    pub fn me(&self) -> NodeId {
        self.inner.replica.me()
    }

    /// This node's copy of the roster; hold it briefly, entries wait meanwhile.
    pub fn roster(&self) -> impl Deref<Target = Roster> + '_ {
        self.inner.replica.roster()
    }

    pub fn replica(&self) -> &Arc<Replica> {
        &self.inner.replica
    }

    /// What this node's live subscribers were given last.
    pub fn newest(&self) -> &Newest {
        &self.inner.newest
    }

    pub fn events(&self) -> &EventFeed {
        self.inner.replica.feed()
    }

    pub fn leases(&self) -> &Arc<Leases> {
        &self.inner.leases
    }

    pub fn links(&self) -> &Arc<Links> {
        &self.inner.links
    }

    pub fn shards(&self) -> &Arc<Shards> {
        &self.inner.shards
    }

    /// Gives a session back; waits until it is done or this node has gone down, which gives back everything.
    pub async fn release(&self, release: Release) {
        match self.inner.proposals.ask_patiently(command::Kind::Release(release)).await {
            Ok(_) | Err(Unavailable::NotUp) => {}
            Err(error) => tracing::warn!(%error, "a release was not confirmed"),
        }
    }

    /// Makes the event of a connection that this node has refused.
    ///
    /// # Errors
    /// [`Unavailable`]: there may be no such event.
    pub async fn turned_away(&self, who: TurnedAway) -> Result<(), Unavailable> {
        self.inner.proposals.ask(command::Kind::TurnedAway(who)).await.map(|_| ())
    }

    /// Makes the event of a device's certificate that this node has not taken.
    ///
    /// # Errors
    /// [`Unavailable`]: there may be no such event.
    pub async fn certificate_rejected(&self, rejected: CertificateRejected) -> Result<(), Unavailable> {
        if !self.has_level(REGISTRY).await {
            return Err(Unavailable::Upgrading);
        }
        self.inner.proposals.ask(command::Kind::CertificateRejected(rejected)).await.map(|_| ())
    }

    /// Returns only when every node that may match a publish knows the subscriptions.
    ///
    /// # Errors
    /// [`Unavailable`]; [`Unavailable::Superseded`] when the session is no longer owned at that epoch.
    pub async fn subscribe(
        &self,
        client_id: &str,
        epoch: Epoch,
        subscriptions: Vec<Subscription>,
        limits: SubscriptionLimits,
    ) -> Result<Subscribed, Unavailable> {
        let SubscriptionLimits { max_filters, max_bytes } = limits;
        let command = Subscribe { client_id: client_id.into(), epoch: epoch.0, subscriptions, max_filters, max_bytes };
        let answer = self.inner.proposals.ask(command::Kind::Subscribe(command)).await?;
        match &answer.outcome {
            outcome::Kind::Subscribed(subscribed) => {
                self.everywhere(answer.index).await?;
                Ok(Subscribed::After { seq: Seq(subscribed.after), existed: subscribed.existed.clone() })
            }
            outcome::Kind::TooMany(_) => Ok(Subscribed::TooMany),
            outcome::Kind::Stale(_) => Err(Unavailable::Superseded),
            other => Err(unexpected(other)),
        }
    }

    /// For each filter whether there was a subscription; returns only when no node matches them any more.
    ///
    /// # Errors
    /// As [`Self::subscribe`].
    pub async fn unsubscribe(
        &self,
        client_id: &str,
        epoch: Epoch,
        filters: Vec<String>,
    ) -> Result<Vec<bool>, Unavailable> {
        let command = Unsubscribe { client_id: client_id.into(), epoch: epoch.0, filters };
        let answer = self.inner.proposals.ask(command::Kind::Unsubscribe(command)).await?;
        match &answer.outcome {
            outcome::Kind::Unsubscribed(unsubscribed) => {
                self.everywhere(answer.index).await?;
                Ok(unsubscribed.existed.clone())
            }
            outcome::Kind::Stale(_) => Err(Unavailable::Superseded),
            other => Err(unexpected(other)),
        }
    }

    /// The barrier: a lease that still runs somewhere holds it for at most one route lease.
    async fn everywhere(&self, index: LogIndex) -> Result<(), Unavailable> {
        let mut barrier = self.inner.barrier.clone();
        // What changed nothing has nothing to wait for but the last change before it.
        let changed = index.min(self.inner.replica.route_index());
        let passed = barrier.wait_for(|index| *index >= changed);
        match timeout(self.inner.config.claim_timeout, passed).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(Unavailable::Timeout),
        }
    }

    /// Closes a client's connection; with `purge` ends its session too. Whether there was such a session. The cluster's own
    /// sessions do not count: ending the session of a sink would drop its messages.
    ///
    /// # Errors
    /// [`Unavailable`]
    pub async fn kick(&self, client_id: &str, purge: bool) -> Result<bool, Unavailable> {
        if self.roster().session(client_id).is_some_and(Session::is_clusters_own) {
            return Ok(false);
        }
        self.kick_any(client_id, purge).await
    }

    /// Ends one of the cluster's own sessions, and drops the messages that wait for it.
    ///
    /// # Errors
    /// [`Unavailable`]
    pub async fn end_own_session(&self, client_id: &str) -> Result<(), Unavailable> {
        self.kick_any(client_id, true).await.map(drop)
    }

    async fn kick_any(&self, client_id: &str, purge: bool) -> Result<bool, Unavailable> {
        let command = Kick { client_id: client_id.into(), purge };
        let answer = self.inner.proposals.ask_for_change(command::Kind::Kick(command)).await?;
        Ok(matches!(answer.outcome, outcome::Kind::Done(_)))
    }

    /// # Errors
    /// [`Unavailable`]
    pub async fn set_limits(&self, limits: Limits) -> Result<(), Unavailable> {
        self.inner.proposals.ask_for_change(command::Kind::SetLimits(limits)).await.map(|_| ())
    }

    /// Whether the cluster has this feature level. One that was just formed or upgraded is given a moment to reach it.
    pub async fn has_level(&self, level: u32) -> bool {
        let known = |_: &LogIndex| self.roster().level() >= level;
        timeout(self.inner.config.claim_timeout, self.inner.replica.applied().wait_for(known)).await.is_ok()
    }

    /// Makes an entry in the registry, or changes or removes it; whether there was one. Returns only when every node that may
    /// let clients in knows it.
    ///
    /// # Errors
    /// [`Refused::Now`] while some node's version does not know the registry yet, and where the entry is not as expected;
    /// [`Refused::Unavailable`].
    pub async fn register(&self, register: Register) -> Result<bool, Refused> {
        if !self.has_level(if register.client.is_some() { CLIENTS } else { REGISTRY }).await {
            let why = "not every node's version knows the registry: upgrade them all (GET /api/v1/cluster, `level`)";
            return Err(Refused::Now(why.into()));
        }
        let answer = self.inner.proposals.ask_for_change(command::Kind::Register(register)).await?;
        match &answer.outcome {
            outcome::Kind::Registered(registered) => {
                self.everywhere(answer.index).await.map_err(|_| Unavailable::Spreading)?;
                Ok(registered.existed)
            }
            outcome::Kind::Conflict(conflict) => Err(Refused::Now(conflict.why.clone())),
            other => Err(unexpected(other).into()),
        }
    }

    /// As [`Self::register`], if the entry is still as it was `before`.
    ///
    /// # Errors
    /// As [`Self::register`].
    pub async fn exchange(
        &self,
        section: &str,
        name: &str,
        before: Option<Bytes>,
        value: Option<Bytes>,
    ) -> Result<bool, Refused> {
        let expected = Some(Expected { value: before });
        let register = Register { section: section.into(), name: name.into(), value, expected, ..Register::default() };
        self.register(register).await
    }

    /// What has become of a change that was [`Unavailable::Undecided`] on this node; `None` where it knows of none.
    pub fn decision(&self, change: u32) -> Option<Decision> {
        self.inner.proposals.decision(change)
    }

    /// The term in which this node leads the roster, if it does: who does something for all nodes does it here.
    pub fn leading(&self) -> Option<u64> {
        self.inner.leader_service.leading()
    }

    /// No new connections from now on, and another leader, so that what follows holds up nobody.
    ///
    /// # Errors
    /// [`Unavailable`] when the cluster does not answer; the node then stops without the others knowing why.
    pub fn begin_drain(&self) -> BoxFuture<'_, Result<(), Unavailable>> {
        Box::pin(async move {
            self.inner.draining.store(true, Ordering::Release);
            self.inner.proposals.ask(command::Kind::NodeDraining(NodeDraining {})).await?;
            self.hand_over().await;
            Ok(())
        })
    }

    /// The last word of this node: whatever it still held is released as drained, and it routes nothing any more.
    ///
    /// # Errors
    /// [`Unavailable`]
    pub async fn finish_drain(&self) -> Result<(), Unavailable> {
        self.inner.leases.give_up_routes_for_good();
        self.inner.proposals.ask(command::Kind::NodeStopped(NodeStopped {})).await.map(|_| ())
    }

    /// Stops all groups; what was acknowledged is on disk already.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.inner.groups.shutdown().await;
            let replica = self.inner.replica.clone();
            if let Err(error) = blocking(move || replica.feed().sync()).await.flatten() {
                tracing::error!(%error, "the event log was not synced; it will be made again from the log");
            }
        })
    }

    /// Everything that is acknowledged when this is called is in it. Commands wait for some milliseconds meanwhile.
    ///
    /// # Errors
    /// [`NotHeld`] where a group has no leader, or a node is too busy.
    pub fn backup(&self) -> BoxFuture<'_, Result<Backup, NotHeld>> {
        Box::pin(Backup::take(&self.inner.context))
    }

    /// How much room there is on disks.
    pub fn space(&self) -> &Space {
        &self.inner.context.space
    }

    pub(crate) fn context(&self) -> &Arc<NodeContext> {
        &self.inner.context
    }

    pub fn disk_health(&self) -> DiskHealth {
        *self.inner.context.disk_health.borrow()
    }

    /// What was found damaged on this node's disk.
    pub fn damage(&self) -> Damage {
        self.inner.groups.damage().get()
    }

    /// Runs this node's long-lived tasks.
    pub fn supervisor(&self) -> &Supervisor {
        &self.inner.config.supervisor
    }

    /// Size and speed of the write-ahead log.
    pub fn log_stats(&self) -> LogStats {
        self.inner.groups.log().stats()
    }
}

fn unexpected(outcome: &outcome::Kind) -> Unavailable {
    tracing::error!(?outcome, "the roster gave an answer that does not fit the command");
    Unavailable::Unexpected
}

#[cfg(test)]
mod tests;
