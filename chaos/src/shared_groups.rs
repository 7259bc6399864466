//! The shared groups of a run (P16): publishers feed three queues, whose consumers are scaled, crash and hang.

mod consumer;
mod consumer_slot;
mod group;
mod mixed;
mod publisher;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde_json::json;
use tokio::task::JoinSet;

use crate::api::AdminApi;
use crate::cluster::ChaosCluster;
use crate::load::LoadContext;
use crate::load::listener::PersistentSubscriber;
use crate::shared_groups::consumer_slot::{ANCHOR_CLIENT_ID, ConsumerSlot};
use crate::shared_groups::group::{ConsumerScale, GroupKind, GroupUnderTest, MAX_CONSUMERS};

/// The connections that the clients need on average. At peaks they use the headroom of the run.
pub const AVERAGE_CONNECTIONS: usize = PUBLISHER_COUNT + MAX_CONSUMERS + mixed::MEMBER_ROLES.len();
const PUBLISHER_COUNT: usize = 5;
/// Shorter than a consumer hangs.
const ACK_TIMEOUT: &str = "2s";
/// So high that no message of the declared group becomes a dead letter.
const MAX_DELIVERIES: u32 = 1_000_000;
/// How long a new cluster may take to accept a declaration.
const DECLARE_TIMEOUT: Duration = Duration::from_secs(30);
/// Messages count as lost once none of them has been settled for this long. It covers the cleanup of an expired session.
const DRAIN_STALL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the node setting that gives the undeclared group its timeout.
pub fn node_setting() -> String {
    format!("shared.ack_timeout={ACK_TIMEOUT}")
}

/// The running publishers and consumers of the shared groups.
pub struct SharedGroupWorkload {
    groups: Vec<Arc<GroupUnderTest>>,
    /// The publishers and the tasks that scale the consumers. They end when the clients of the run must finish.
    drivers: JoinSet<()>,
    consumers: JoinSet<()>,
    api: AdminApi,
}

impl SharedGroupWorkload {
    /// Creates the groups and starts their clients. Without `can_declare`, there is only the undeclared group.
    ///
    /// # Errors
    /// Fails if a group cannot be created.
    pub async fn start(
        cluster: &ChaosCluster,
        context: &LoadContext,
        can_declare: bool,
        rng: &mut SmallRng,
    ) -> anyhow::Result<Self> {
        let mut groups = Vec::new();
        let mut drivers = JoinSet::new();
        let api = cluster.api.clone();
        if can_declare {
            declare_group(cluster).await?;
            groups.push(GroupUnderTest::new(GroupKind::Declared, context));
            mixed::create(&api, rng).await?;
            let subscription = GroupKind::Mixed.subscription();
            drop(
                PersistentSubscriber::start(context, mixed::KEEPER_CLIENT_ID, subscription, 1, SmallRng::from_rng(rng))
                    .await?,
            );
            let group = GroupUnderTest::new(GroupKind::Mixed, context);
            drivers.spawn(mixed::change_declaration_randomly(Arc::clone(&group), api.clone(), SmallRng::from_rng(rng)));
            groups.push(group);
        }
        // One session that never expires keeps the undeclared group in existence. It is offline until the drain.
        let subscription = GroupKind::Undeclared.subscription();
        drop(PersistentSubscriber::start(context, ANCHOR_CLIENT_ID, subscription, 1, SmallRng::from_rng(rng)).await?);
        let undeclared = GroupUnderTest::new(GroupKind::Undeclared, context);
        let mut consumers = JoinSet::new();
        consumers.spawn(consumer_slot::run_anchor(Arc::clone(&undeclared), SmallRng::from_rng(rng)));
        groups.push(undeclared);

        for group in &groups {
            drivers.spawn(Arc::clone(group).scale_randomly(SmallRng::from_rng(rng)));
            let slot_count = if group.kind == GroupKind::Mixed { mixed::MEMBER_ROLES.len() } else { MAX_CONSUMERS };
            for index in 0..slot_count {
                consumers.spawn(ConsumerSlot::new(Arc::clone(group), index, SmallRng::from_rng(rng)).run());
            }
        }
        for number in 0..PUBLISHER_COUNT.div_ceil(context.load_divisor) {
            drivers.spawn(publisher::run(context.clone(), groups.clone(), number, SmallRng::from_rng(rng)));
        }
        Ok(Self { groups, drivers, consumers, api })
    }

    /// Drains the queues and records the groups' histories. Call it once the clients of the run must finish.
    ///
    /// # Errors
    /// Fails if a client panicked.
    pub async fn finish(mut self) -> anyhow::Result<()> {
        while let Some(result) = self.drivers.join_next().await {
            result?;
        }
        self.groups.iter().for_each(|group| group.set_scale(ConsumerScale::Draining));
        self.wait_until_drained().await;
        self.groups.iter().for_each(|group| group.set_scale(ConsumerScale::Stopped));
        while let Some(result) = self.consumers.join_next().await {
            result?;
        }
        for group in &self.groups {
            let recorded = std::mem::take(&mut *group.history.lock());
            group.context.recorder.update(|history| history.shared_groups.push(recorded));
        }
        Ok(())
    }

    /// Waits until all acknowledged messages are settled, or progress stalls.
    async fn wait_until_drained(&self) {
        let mut previous = usize::MAX;
        let mut last_progress = Instant::now();
        while previous > 0 && last_progress.elapsed() < DRAIN_STALL_TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Some(group) = self.groups.iter().find(|group| group.kind == GroupKind::Mixed)
                && let Some(stored) = mixed::read_stored(&self.api).await
            {
                group.history.lock().stored = stored;
            }
            let remaining = self.groups.iter().map(|group| group.history.lock().unsettled().len()).sum();
            if remaining < previous {
                previous = remaining;
                last_progress = Instant::now();
            }
        }
    }
}

async fn declare_group(cluster: &ChaosCluster) -> anyhow::Result<()> {
    let name = GroupKind::Declared.name();
    let declaration = json!({
        "filter": format!("{name}/#"),
        "strategy": "client",
        "ack_timeout": ACK_TIMEOUT,
        "max_deliveries": MAX_DELIVERIES,
    });
    let started = Instant::now();
    loop {
        let result = cluster.api.put(0, &format!("shared-groups/{name}"), &declaration).await;
        if result.is_ok() || started.elapsed() > DECLARE_TIMEOUT {
            return result.with_context(|| format!("failed to declare the shared group {name}"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
