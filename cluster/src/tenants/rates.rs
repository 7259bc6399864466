//! Divides the publish rates of each tenant among the nodes.
//!
//! Every node may always use an equal part of a rate. One that needs more asks the others what they use, and takes what they
//! leave. So nothing is exchanged for a tenant that stays far below its quota.

mod meter;
mod wills;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use rollcall_proto::client_id::ClientId;
use rollcall_proto::message::Message;
use rollcall_proto::tenant::Tenant;
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::NodeId;
use rollcall_schema::node::{RateDemand, TenantDemandReply, TenantDemandRequest};
use rollcall_state::roster::RosterSession;
use rollcall_state::tenants::TenantQuotas;
use rollcall_util::clock::boottime;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::replica::RosterReplica;
use crate::transport::peers::PeerConnections;
use meter::{RateMeter, share_beside};
use wills::{WillLimits, WillMeter};

/// How often a node that needs more than its part asks the others.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A node that does not respond within this time counts as needing all that it can get.
const POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// The first waiting publisher checks its turn at least this often, so that a changed quota or share applies soon.
const MAX_TURN_WAIT: Duration = Duration::from_millis(250);
/// Unused meters are kept until there are this many, or twice as many as after the last cleanup.
const MIN_METERS_FOR_CLEANUP: usize = 1_024;

/// The use of both rates of one tenant on this node.
#[derive(Debug, Default)]
struct TenantMeters {
    messages: RateMeter,
    bytes: RateMeter,
    wills: WillMeter,
    /// The publishers that wait for the rates hold this lock one after the other, in the order in which they came.
    line: Arc<tokio::sync::Mutex<()>>,
    /// Whether the tenant is in [`MeterTable::polled`].
    is_polled: bool,
}

impl TenantMeters {
    /// Returns how long it is until both debts are repaid.
    fn charge(&mut self, messages: usize, bytes: usize, equal_share: f64, now: BootTime) -> Duration {
        self.messages.charge(messages, equal_share, now).max(self.bytes.charge(bytes, equal_share, now))
    }

    fn demand(&self, now: BootTime) -> RateDemand {
        RateDemand {
            messages: self.messages.demand(now),
            bytes: self.bytes.demand(now),
            used_messages: self.messages.average_use_at(now),
            used_bytes: self.bytes.average_use_at(now),
        }
    }

    /// Asking begins at half of the node's part, so that the answer arrives before anybody is throttled.
    fn needs_larger_share(&self, equal_share: f64, now: BootTime) -> bool {
        let demand = self.demand(now);
        equal_share < 1.0 && demand.messages.max(demand.bytes) > equal_share / 2.0
    }
}

type SharedMeters = Arc<Mutex<TenantMeters>>;

#[derive(Default)]
struct MeterTable {
    by_tenant: BTreeMap<Tenant, SharedMeters>,
    len_after_cleanup: usize,
    /// The tenants about which the other nodes are asked.
    polled: BTreeMap<Tenant, SharedMeters>,
}

/// The meters of all tenants that have a rate and publish on this node. The table is locked before a tenant's meters.
pub struct TenantRates {
    replica: Arc<RosterReplica>,
    peers: PeerConnections,
    table: Mutex<MeterTable>,
    has_polled: Notify,
}

/// Charges one client's publishes to its tenant. Without a rate, that costs one atomic load.
#[derive(Debug, Default)]
pub struct RateLimiter {
    /// The generation of the registry from which `limits` were read. 0 before the first publish.
    generation: u64,
    limits: Option<RateLimits>,
}

#[derive(Debug)]
struct RateLimits {
    equal_share: f64,
    meters: SharedMeters,
}

impl TenantRates {
    pub(crate) fn new(replica: Arc<RosterReplica>, peers: PeerConnections) -> Self {
        TenantRates { replica, peers, table: Mutex::default(), has_polled: Notify::new() }
    }

    /// Charges a message if the rates of its tenant let it pass now, and nobody else waits for them.
    pub fn try_admit(&self, limiter: &mut RateLimiter, tenant: &Tenant, message: &Message) -> bool {
        let Some(limits) = self.current_limits(limiter, tenant) else { return true };
        self.try_charge(limits, tenant, charged_bytes(tenant, message), false).is_ok()
    }

    /// Charges a message when its turn has come. A publisher that leaves before that has taken nothing from the others.
    pub fn wait_for_turn(self: &Arc<Self>, tenant: &Tenant, message: &Message) -> BoxFuture<'static, ()> {
        let rates = self.clone();
        let bytes = charged_bytes(tenant, message);
        let tenant = tenant.clone();
        Box::pin(async move {
            let mut limiter = RateLimiter::default();
            let Some(limits) = rates.current_limits(&mut limiter, &tenant) else { return };
            let line = limits.meters.lock().line.clone();
            let _first_in_line = line.lock().await;
            while let Some(limits) = rates.current_limits(&mut limiter, &tenant)
                && let Err(wait) = rates.try_charge(limits, &tenant, bytes, true)
            {
                sleep(wait.min(MAX_TURN_WAIT)).await;
            }
        })
    }

    /// Charges the will of a connection on this node that has ended. Call it before the session is released.
    pub fn charge_will(&self, tenant: &Tenant, client_id: &ClientId) {
        if let Some((meters, limits)) = self.will_limits_of(tenant) {
            let bytes = self.replica.roster().sessions().get(client_id).map_or(0, RosterSession::will_bytes);
            meters.lock().wills.charge(bytes as usize, limits, boottime());
        }
    }

    /// Returns whether the wills of a tenant are within its rates, so that a client may connect with another one.
    pub(crate) fn admits_will(&self, tenant: &Tenant) -> bool {
        self.will_limits_of(tenant).is_none_or(|(meters, limits)| meters.lock().wills.admits(limits, boottime()))
    }

    fn will_limits_of(&self, tenant: &Tenant) -> Option<(SharedMeters, WillLimits)> {
        let RateLimits { meters, equal_share } = self.limits_of(tenant)?;
        let roster = self.replica.roster();
        let session_count = roster.sessions().of_tenant(tenant.name()).sessions;
        let quotas = TenantQuotas::of(roster.registry(), tenant.name());
        Some((meters, WillLimits { quotas, session_count, share: equal_share }))
    }

    fn current_limits<'a>(&self, limiter: &'a mut RateLimiter, tenant: &Tenant) -> Option<&'a RateLimits> {
        let generation = self.replica.tenants_generation();
        if limiter.generation != generation {
            *limiter = RateLimiter { generation, limits: self.limits_of(tenant) };
        }
        limiter.limits.as_ref()
    }

    /// Charges a message of `bytes`, or returns how long it is until the debt of the earlier ones is repaid.
    fn try_charge(&self, limits: &RateLimits, tenant: &Tenant, bytes: usize, is_first: bool) -> Result<(), Duration> {
        let now = boottime();
        let mut meters = limits.meters.lock();
        let wait = meters.charge(0, 0, limits.equal_share, now);
        // The line is tried under the lock of the meters, so only a publisher that waits can be holding it.
        let may_pass = wait.is_zero() && (is_first || meters.line.try_lock().is_ok());
        if may_pass {
            meters.charge(1, bytes, limits.equal_share, now);
        }
        if !meters.is_polled && meters.needs_larger_share(limits.equal_share, now) {
            meters.is_polled = true;
            drop(meters);
            self.table.lock().polled.insert(tenant.clone(), limits.meters.clone());
            self.has_polled.notify_one();
        }
        may_pass.then_some(()).ok_or(wait)
    }

    fn limits_of(&self, tenant: &Tenant) -> Option<RateLimits> {
        let quotas = TenantQuotas::of(self.replica.roster().registry(), tenant.name());
        quotas.publish_rate.or(quotas.publish_byte_rate)?;
        let equal_share = self.equal_share();
        let mut table = self.table.lock();
        if table.by_tenant.len() >= MIN_METERS_FOR_CLEANUP.max(2 * table.len_after_cleanup) {
            // A debt must outlast the connections, or a client would escape it by connecting again.
            let now = boottime();
            table.by_tenant.retain(|_, meters| {
                let demand = meters.lock().demand(now);
                let has_debt =
                    demand.messages.max(demand.bytes).is_infinite() || !meters.lock().wills.is_idle(equal_share, now);
                Arc::strong_count(meters) > 1 || has_debt
            });
            table.len_after_cleanup = table.by_tenant.len();
        }
        let meters = table.by_tenant.entry(tenant.clone()).or_default().clone();
        meters.lock().messages.set_rate(quotas.publish_rate);
        meters.lock().bytes.set_rate(quotas.publish_byte_rate);
        Some(RateLimits { equal_share, meters })
    }

    fn equal_share(&self) -> f64 {
        1.0 / self.replica.topology().up_node_count().max(1) as f64
    }

    /// Answers another node.
    pub(crate) fn demands(&self, request: &TenantDemandRequest) -> TenantDemandReply {
        let now = boottime();
        let table = self.table.lock();
        let demand = |name: &String| table.by_tenant.get(name.as_str()).map(|meters| meters.lock().demand(now));
        TenantDemandReply { demands: request.tenants.iter().map(|name| demand(name).unwrap_or_default()).collect() }
    }

    /// Updates this node's shares while any tenant needs more than the equal one. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            let polled = self.tenants_to_poll();
            if polled.is_empty() {
                self.has_polled.notified().await;
                continue;
            }
            let request = TenantDemandRequest { tenants: polled.keys().map(Tenant::to_string).collect() };
            let replies = self.ask_others(&request).await;
            let now = boottime();
            for (index, meters) in polled.values().enumerate() {
                let unknown = RateDemand { messages: f64::INFINITY, bytes: f64::INFINITY, ..RateDemand::default() };
                let demands = replies.iter().map(|reply| reply.get(index).copied().unwrap_or(unknown));
                let mut meters = meters.lock();
                meters.messages.set_share(share_beside(demands.clone().map(|demand| demand.messages)), now);
                meters.bytes.set_share(share_beside(demands.map(|demand| demand.bytes)), now);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn tenants_to_poll(&self) -> BTreeMap<Tenant, SharedMeters> {
        let equal_share = self.equal_share();
        let now = boottime();
        let mut table = self.table.lock();
        table.polled.retain(|_, meters| {
            let mut meters = meters.lock();
            meters.is_polled = meters.needs_larger_share(equal_share, now);
            meters.is_polled
        });
        table.polled.clone()
    }

    /// Returns how many messages and bytes each tenant publishes per second on the nodes that respond. Only a rate that has a
    /// limit is measured.
    pub async fn measure(&self, names: &[&str]) -> Vec<[u64; 2]> {
        let roster = self.replica.roster().clone();
        let quotas: Vec<_> = names.iter().map(|name| TenantQuotas::of(roster.registry(), name)).collect();
        let request = TenantDemandRequest { tenants: names.iter().map(|name| (*name).to_owned()).collect() };
        let mut replies = vec![self.demands(&request).demands];
        if quotas.iter().any(|quotas| quotas.publish_rate.or(quotas.publish_byte_rate).is_some()) {
            replies.extend(self.ask_others(&request).await);
        }
        let rates_of = |(index, quotas): (usize, &TenantQuotas)| {
            let total = |share_of: fn(&RateDemand) -> f64, rate: Option<u64>| {
                let share: f64 = replies.iter().filter_map(|reply| reply.get(index)).map(share_of).sum();
                (share * rate.unwrap_or(0) as f64).round() as u64
            };
            [
                total(|demand| demand.used_messages, quotas.publish_rate),
                total(|demand| demand.used_bytes, quotas.publish_byte_rate),
            ]
        };
        quotas.iter().enumerate().map(rates_of).collect()
    }

    async fn ask_others(&self, request: &TenantDemandRequest) -> Vec<Vec<RateDemand>> {
        let me = self.replica.node_id();
        let others: Vec<_> = self.replica.topology().up_nodes().filter(|node| *node != me).collect();
        join_all(others.into_iter().map(|node| self.ask(node, request.clone()))).await
    }

    /// Returns no demands if the node does not respond.
    async fn ask(&self, node: NodeId, request: TenantDemandRequest) -> Vec<RateDemand> {
        let client = self.replica.rpc_address(node).and_then(|address| self.peers.client(node, &address).ok());
        let Some(mut client) = client else { return Vec::new() };
        let reply = timeout(POLL_TIMEOUT, client.tenant_demand(request)).await.ok().and_then(Result::ok);
        reply.map(|reply| reply.into_inner().demands).unwrap_or_default()
    }
}

/// Returns the size of a message as its tenant sees it.
fn charged_bytes(tenant: &Tenant, message: &Message) -> usize {
    message.content_len().saturating_sub(tenant.prefix().len())
}
