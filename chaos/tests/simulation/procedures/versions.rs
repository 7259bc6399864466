//! Upgrades and rollbacks. An older version is the current code with a lower feature level, so these test how the level
//! rises, but not the code of that version.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use rand::seq::IndexedRandom as _;
use rollcall_chaos::api::Method;
use rollcall_simulator::machines;
use rollcall_state::roster::level::{MAX_AUTOMATIC_LEVEL, MAX_SUPPORTED_LEVEL, PEER_CALLS, SHARED_QUEUES};
use tokio::time::{Instant, sleep};

use super::ProcedureRun;
use super::nodes::{MAX_NODES, POLL_INTERVAL, SETTLE_TIMEOUT};
use crate::hosts;

const OLD_LEVELS: [u32; 4] = [SHARED_QUEUES, PEER_CALLS, MAX_AUTOMATIC_LEVEL, MAX_AUTOMATIC_LEVEL];
/// The values of `cluster.finalize_after` with which an upgrade is finalized by itself.
const SHORT_WAITS: [&str; 2] = ["0s", "10s"];
/// Long enough for the leader to check the members' levels several times.
const MIXED_VERSIONS_TIME: Duration = Duration::from_secs(5);

/// Gives all machines the same older version, and returns its feature level.
pub fn install_old_version() -> u32 {
    let level = *OLD_LEVELS.choose(&mut rand::rng()).unwrap();
    (0..MAX_NODES).for_each(|node| machines::limit_feature_level(node, Some(level)));
    level
}

impl ProcedureRun<'_> {
    pub(super) async fn upgrade(&mut self) -> anyhow::Result<()> {
        let wait = SHORT_WAITS.choose(&mut rand::rng()).filter(|_| rand::random());
        (0..MAX_NODES).for_each(|node| hosts::configure(node, "cluster.finalize_after", wait.unwrap_or(&"never")));
        self.disturb();
        self.restart_with_version(&self.some_members(self.nodes.members.len()), None).await?;
        self.install_current_version();
        if wait.is_none() {
            sleep(MIXED_VERSIONS_TIME).await;
            let level = self.feature_level().await?;
            ensure!(level <= MAX_AUTOMATIC_LEVEL, "level {level} has begun without finalization");
            self.nodes.request(Method::POST, "upgrade/finalize", |_| false).await?;
        }
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        while self.feature_level().await? < MAX_SUPPORTED_LEVEL {
            ensure!(Instant::now() < deadline, "the feature level has not risen");
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(super) async fn upgrade_and_roll_back(&mut self) -> anyhow::Result<()> {
        self.disturb();
        let can_roll_back_all = self.old_level >= Some(MAX_AUTOMATIC_LEVEL);
        let mut upgraded = self.some_members(if can_roll_back_all { self.nodes.members.len() } else { 2 });
        if !can_roll_back_all {
            upgraded.pop();
        }
        self.restart_with_version(&upgraded, None).await?;
        sleep(MIXED_VERSIONS_TIME).await;
        let level = self.feature_level().await?;
        ensure!(Some(level) <= self.old_level, "the feature level has risen to {level}, which prevents the rollback");
        self.restart_with_version(&upgraded, self.old_level).await
    }

    pub(super) fn install_current_version(&mut self) {
        (0..MAX_NODES).for_each(|node| machines::limit_feature_level(node, None));
        self.old_level = None;
    }

    async fn restart_with_version(&mut self, nodes: &[usize], level: Option<u32>) -> anyhow::Result<()> {
        for node in nodes.iter().copied() {
            self.nodes.restart(node, || machines::limit_feature_level(node, level)).await?;
        }
        Ok(())
    }

    pub(super) async fn feature_level(&self) -> anyhow::Result<u32> {
        let view = self.nodes.cluster.api.get(self.nodes.any_member(), "cluster?hash=false").await?;
        Ok(view["level"].as_u64().context("the status has no level")?.try_into()?)
    }
}
