//! Keeps the retained and queued messages of each tenant within its quotas.
//!
//! Each node reads a tenant's totals from all shards, and then admits one *step* of messages on its own: a small part of the
//! quota. After that, publishers wait for the next reading. No node admits more than its reading has left room for, so the
//! total can exceed the quota only by the steps of the other nodes.

mod account;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use rollcall_proto::message::Message;
use rollcall_schema::ids::{GroupId, LogIndex};
use rollcall_schema::node::{StoredByTenant, TenantStorageReply, TenantStorageRequest};
use rollcall_schema::roster::TenantQuota;
use rollcall_schema::shard::{RetainedLimits, ShardTargets, SweepExpired, shard_command};
use rollcall_state::cost;
use rollcall_state::shared_group::tenant_of_inbox;
use rollcall_state::tenants::TenantQuotas;
use rollcall_util::clock::boottime;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::admission::{NotAdmitted, ReachedLimit, WaitCause};
use crate::consensus::error::ClusterError;
use crate::consensus::state_budget::StateGrowth;
use crate::node::config::ClusterNodeConfig;
use crate::node::task::spawn_boxed;
use crate::replica::RosterReplica;
use crate::shard::serve::replica_unavailable;
use crate::shard::{ShardReplica, ShardRouter};
use crate::tenants::{retained_memory_share, with_default_shares};
use account::{Allowance, StorageAccount};

/// The steps of all nodes together are this fraction (1/N) of a quota. The room for [`StoragePriority::Accepted`] is as large.
const MARGIN_DIVISOR: u64 = 16;
/// How long a reading waits for a shard that this node has not written to. Then it uses that shard's previous figures.
const READ_TIMEOUT: Duration = Duration::from_millis(500);
/// The delay after a failed reading, so that publishers can retry in a loop.
const READ_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Idle accounts are kept until there are this many, or twice as many as after the last cleanup.
const MIN_ACCOUNTS_FOR_CLEANUP: usize = 1_024;
/// About what the encoding adds to the names and the content of a stored message.
const ENCODING_OVERHEAD_BYTES: usize = 24;

/// Whether the sender of a message can be told that it was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoragePriority {
    Refusable,
    /// A will, a receipt, a dead letter or a message that is retained already. It may exceed the quota a little.
    Accepted,
}

/// The limits on retained messages that are reached. A message can then still replace another, which only its shard can tell.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RetainedRoom {
    /// The limit that allows no further topic.
    pub topic_limit: Option<ReachedLimit>,
    /// The limit that allows no further bytes.
    pub byte_limit: Option<ReachedLimit>,
}

impl RetainedRoom {
    /// Returns the limits with which the shard refuses whatever would take more of a limit that is reached.
    pub fn restrict(self, limits: RetainedLimits) -> RetainedLimits {
        RetainedLimits {
            max_messages: if self.topic_limit.is_some() { 0 } else { limits.max_messages },
            max_bytes: if self.byte_limit.is_some() { 0 } else { limits.max_bytes },
        }
    }
}

/// Admits the messages that tenants store through this node.
pub struct TenantStorage {
    config: Arc<ClusterNodeConfig>,
    replica: Arc<RosterReplica>,
    shards: Arc<ShardRouter>,
    accounts: Mutex<Accounts>,
}

#[derive(Default)]
struct Accounts {
    by_tenant: BTreeMap<Box<str>, Arc<Mutex<StorageAccount>>>,
    len_after_cleanup: usize,
}

impl TenantStorage {
    pub(crate) fn new(config: Arc<ClusterNodeConfig>, replica: Arc<RosterReplica>, shards: Arc<ShardRouter>) -> Self {
        TenantStorage { config, replica, shards, accounts: Mutex::default() }
    }

    /// Counts a message towards the queues of its tenant. Submit it to the shards right afterwards.
    pub(crate) fn reserve_queued(
        &self,
        message: &Message,
        inboxes: &[ShardTargets],
        priority: StoragePriority,
    ) -> Result<(), NotAdmitted> {
        let targets = inboxes.iter().flat_map(|shard| &shard.targets);
        let count =
            |tenant: &str| targets.filter(|each| tenant_of_inbox(&each.client_id) == Some(tenant)).count() as u64;
        self.reserve_copies(message, count, priority, inboxes.iter().map(ShardTargets::shard))
    }

    /// Like [`Self::reserve_queued`], for this many copies in these shards.
    pub(crate) fn reserve_copies(
        &self,
        message: &Message,
        count_copies: impl FnOnce(&str) -> u64,
        priority: StoragePriority,
        shards: impl IntoIterator<Item = GroupId>,
    ) -> Result<(), NotAdmitted> {
        self.with_queue_room(message, count_copies, priority, |account, cost| account.charge(cost, shards))
    }

    /// Like [`Self::reserve_queued`], but counts nothing. `count_copies` is called only if the tenant has that quota.
    pub(crate) fn check_queued(
        &self,
        message: &Message,
        count_copies: impl FnOnce() -> u64,
    ) -> Result<(), NotAdmitted> {
        // A tenant must be able to make room by clearing a retained message.
        let priority = if message.payload.is_empty() { StoragePriority::Accepted } else { StoragePriority::Refusable };
        self.with_queue_room(message, |_| count_copies(), priority, |_, _| {})
    }

    /// Counts the copy of a retained message in the inbox of `client_id` towards the queues of its tenant.
    ///
    /// # Errors
    /// If it must wait or be refused.
    pub fn reserve_copy(&self, message: &Message, client_id: &str, shard: GroupId) -> Result<(), NotAdmitted> {
        let count = |tenant: &str| (self.replica.tenant_of(client_id) == Some(tenant)).into();
        self.reserve_copies(message, count, StoragePriority::Refusable, [shard])
    }

    /// Like [`Self::reserve_copy`], and waits for the readings that it needs. Returns whether there is room.
    pub async fn wait_to_reserve_copy(self: &Arc<Self>, message: &Message, client_id: &str, shard: GroupId) -> bool {
        self.decide(message, || self.reserve_copy(message, client_id, shard)).await.is_ok()
    }

    /// Repeats a reservation for a message until the figures of its tenant are known.
    pub(crate) async fn decide<T>(
        self: &Arc<Self>,
        message: &Message,
        reserve: impl Fn() -> Result<T, NotAdmitted>,
    ) -> Result<T, ReachedLimit> {
        loop {
            match reserve() {
                Ok(reserved) => return Ok(reserved),
                Err(NotAdmitted::Wait(_)) => self.refresh(&message.topic).await,
                Err(NotAdmitted::Refuse(limit)) => return Err(limit),
            }
        }
    }

    /// Checks that the copies of a message fit into the queues of its tenant. If they count towards a quota, `charge` is
    /// called under the same lock.
    fn with_queue_room(
        &self,
        message: &Message,
        count_copies: impl FnOnce(&str) -> u64,
        priority: StoragePriority,
        charge: impl FnOnce(&mut StorageAccount, StoredByTenant),
    ) -> Result<(), NotAdmitted> {
        let Some(tenant) = self.replica.tenant_of(&message.topic) else { return Ok(()) };
        let (account, quotas) = self.account_of(tenant);
        let Some(quota) = quotas.max_queued_bytes else { return Ok(()) };
        let queued_bytes = count_copies(tenant) * stored_bytes(message);
        if queued_bytes == 0 {
            return Ok(());
        }
        let cost = StoredByTenant { queued_bytes, ..StoredByTenant::default() };
        let allowance = self.allowance(quota, priority);
        let mut account = account.lock();
        match account.has_room(|stored| stored.queued_bytes, cost, allowance, boottime()) {
            Some(true) => charge(&mut account, cost),
            Some(false) => return Err(ReachedLimit::Tenant(TenantQuota::QueuedBytes).into()),
            None => return Err(WaitCause::UnknownTenantStorage(message.topic.clone()).into()),
        }
        Ok(())
    }

    /// Counts a message towards the state budget and the retained quotas of its tenant. Submit it to its shard right afterwards.
    pub(crate) fn reserve_retained(
        &self,
        message: &Message,
        priority: StoragePriority,
    ) -> Result<RetainedRoom, NotAdmitted> {
        let tenant = self.replica.tenant_of(&message.topic);
        if message.payload.is_empty() {
            if let Some(tenant) = tenant {
                // Whoever makes room expects the next message to fit.
                self.account_of(tenant).0.lock().record_removal(self.replica.shard_of(&message.topic));
            }
            return Ok(RetainedRoom::default());
        }
        let room = tenant.map_or(Some(RetainedRoom::default()), |name| self.charge_retained(name, message, priority));
        let room = room.ok_or_else(|| WaitCause::UnknownTenantStorage(message.topic.clone()))?;
        // The reservation need not be kept, because the queues of the shards limit what is in flight.
        let bytes = cost::retained_topic_bytes(&message.topic);
        let state_limit = self.shards.state_budget().reserve(StateGrowth::RetainedTopic, bytes, None).err();
        Ok(RetainedRoom { topic_limit: room.topic_limit.or(state_limit), ..room })
    }

    /// Returns `None` if the tenant's figures must be read first.
    fn charge_retained(&self, tenant: &str, message: &Message, priority: StoragePriority) -> Option<RetainedRoom> {
        let (account, stored_quotas) = self.account_of(tenant);
        let budget_bytes = self.shards.state_budget().current_use().budget_bytes;
        let quotas = with_default_shares(stored_quotas, &self.config, budget_bytes);
        let memory_share = retained_memory_share(stored_quotas, budget_bytes);
        let [count, bytes, memory] = [quotas.max_retained_messages, quotas.max_retained_bytes, memory_share]
            .map(|quota| self.allowance(quota.unwrap_or(u64::MAX), priority));
        let shard = self.replica.shard_of(&message.topic);
        let mut cost = StoredByTenant {
            retained_messages: 1,
            retained_bytes: stored_bytes(message),
            retained_topic_bytes: cost::retained_topic_bytes(&message.topic),
            queued_bytes: 0,
        };
        let now = boottime();
        let mut account = account.lock();
        let mut check = |quota, figure, allowance| {
            account.has_room(figure, cost, allowance, now).map(|fits| (!fits).then_some(ReachedLimit::Tenant(quota)))
        };
        let count_limit = check(TenantQuota::RetainedMessages, |stored| stored.retained_messages, count)?;
        let memory_limit = check(TenantQuota::RetainedMemory, |stored| stored.retained_topic_bytes, memory)?;
        let byte_limit = check(TenantQuota::RetainedBytes, |stored| stored.retained_bytes, bytes)?;
        let topic_limit = count_limit.or(memory_limit);
        if topic_limit.is_some() {
            cost = StoredByTenant { retained_messages: 0, retained_topic_bytes: 0, ..cost };
        }
        if byte_limit.is_none() {
            account.charge(cost, [shard]);
        }
        Some(RetainedRoom { topic_limit, byte_limit })
    }

    fn allowance(&self, quota: u64, priority: StoragePriority) -> Allowance {
        let margin = quota / MARGIN_DIVISOR;
        let limit = match priority {
            StoragePriority::Refusable => quota,
            StoragePriority::Accepted => quota.saturating_add(margin),
        };
        Allowance { limit, step: margin / self.replica.topology().up_node_count().max(1) as u64 }
    }

    /// Returns the account of a tenant, and its quotas in the registry.
    fn account_of(&self, tenant: &str) -> (Arc<Mutex<StorageAccount>>, TenantQuotas) {
        let account = {
            let mut accounts = self.accounts.lock();
            accounts.by_tenant.get(tenant).cloned().unwrap_or_else(|| accounts.open(tenant))
        };
        // The generation is read first, so that a concurrent change makes the cached quotas look outdated.
        let generation = self.replica.tenants_generation();
        let cached = account.lock().quotas.filter(|(known, _)| *known == generation);
        let (_, quotas) = cached.unwrap_or_else(|| {
            let current = (generation, TenantQuotas::of(self.replica.roster().registry(), tenant));
            *account.lock().quotas.insert(current)
        });
        (account, quotas)
    }

    /// Waits for a reading of what the tenant of `topic` has stored. Concurrent callers share one.
    pub(crate) async fn refresh(self: &Arc<Self>, topic: &str) {
        let Some(tenant) = self.replica.tenant_of(topic) else { return };
        let (account, _) = self.account_of(tenant);
        let (mut finished, written) = account.lock().join_reading();
        if let Some(written) = written {
            // A task of its own, because the publisher that has begun it may leave before the others.
            let storage = self.clone();
            let tenant = tenant.to_owned();
            spawn_boxed(async move {
                let figures = storage.read_after_writes(&tenant, &written).await;
                if figures.is_err() {
                    sleep(READ_RETRY_DELAY).await;
                }
                account.lock().finish_reading(figures.ok(), written, boottime());
            });
        }
        // The channel closes when the reading has ended.
        let _ = finished.changed().await;
    }

    /// Reads a tenant's figures from all shards. They include all that this node has submitted to the `written` ones so far.
    async fn read_after_writes(
        &self,
        tenant: &str,
        written: &BTreeSet<GroupId>,
    ) -> Result<Vec<(GroupId, StoredByTenant)>, ClusterError> {
        let read = async |shard| {
            let reply = if written.contains(&shard) {
                // Commands are applied in order, so this empty one follows the messages. It usually shares their entry.
                let response = self.shards.submit(shard, shard_command::Kind::Sweep(SweepExpired::default())).await?;
                let reading = timeout(self.config.rpc_timeout, self.read_at(shard, response.index, Some(tenant)));
                Some(reading.await.ok().flatten().ok_or(ClusterError::Unreachable)?)
            } else {
                self.read_latest(shard, Some(tenant)).await
            };
            Ok(reply.map(|mut reply| (shard, reply.tenants.remove(tenant).unwrap_or_default())))
        };
        join_all(self.all_shards().map(read)).await.into_iter().filter_map(Result::transpose).collect()
    }

    /// Returns what one tenant has stored in the whole cluster or, without a name, each tenant. `None` if a shard cannot be read.
    pub async fn totals(&self, tenant: Option<&str>) -> Option<BTreeMap<String, StoredByTenant>> {
        let mut totals = BTreeMap::<String, StoredByTenant>::new();
        for reply in join_all(self.all_shards().map(|shard| self.read_latest(shard, tenant))).await {
            for (name, stored) in reply?.tenants {
                let total = totals.entry(name).or_default();
                *total = account::sum([*total, stored]);
            }
        }
        Some(totals)
    }

    fn all_shards(&self) -> impl Iterator<Item = GroupId> + use<> {
        (1..=self.replica.topology().shard_map.shard_count()).map(GroupId)
    }

    /// Reads what is committed or, from a shard without a leader, what a replica has.
    async fn read_latest(&self, shard: GroupId, tenant: Option<&str>) -> Option<TenantStorageReply> {
        let index = timeout(READ_TIMEOUT, self.shards.read_index(shard)).await.ok().and_then(Result::ok);
        timeout(READ_TIMEOUT, self.read_at(shard, index.unwrap_or(LogIndex(0)), tenant)).await.ok()?
    }

    /// Reads from the local replica if there is one, and otherwise from another node.
    async fn read_at(&self, shard: GroupId, index: LogIndex, tenant: Option<&str>) -> Option<TenantStorageReply> {
        let request = TenantStorageRequest { shard: shard.0, index: index.0, tenant: tenant.map(str::to_owned) };
        if let Some(replica) = self.shards.replica(shard)
            && let Ok(reply) = serve_tenant_storage(&replica, &request).await
        {
            return Some(reply);
        }
        for (replica, mut client) in self.shards.replica_clients(shard) {
            match client.tenant_storage(request.clone()).await {
                Ok(reply) => return Some(reply.into_inner()),
                Err(error) => tracing::debug!(%error, %replica, "failed to read the storage of tenants from replica"),
            }
        }
        None
    }
}

impl Accounts {
    fn open(&mut self, tenant: &str) -> Arc<Mutex<StorageAccount>> {
        if self.by_tenant.len() >= MIN_ACCOUNTS_FOR_CLEANUP.max(2 * self.len_after_cleanup) {
            // A new account begins with a reading, so dropping an idle one loses nothing.
            let now = boottime();
            self.by_tenant.retain(|_, account| !account.lock().is_idle(now));
            self.len_after_cleanup = self.by_tenant.len();
        }
        self.by_tenant.entry(tenant.into()).or_insert_with(|| Arc::new(StorageAccount::new(boottime()).into())).clone()
    }
}

fn stored_bytes(message: &Message) -> u64 {
    (message.content_len() + message.publisher.len() + message.username.len() + ENCODING_OVERHEAD_BYTES) as u64
}

/// Returns what tenants have stored in a shard, once the replica has applied the requested index.
///
/// # Errors
/// If the shard has moved away.
pub(crate) async fn serve_tenant_storage(
    replica: &ShardReplica,
    request: &TenantStorageRequest,
) -> Result<TenantStorageReply, Status> {
    if !replica.wait_until_readable(request.index()).await {
        return Err(replica_unavailable());
    }
    Ok(TenantStorageReply { tenants: replica.shard().stored_by_tenants(request.tenant.as_deref()) })
}
