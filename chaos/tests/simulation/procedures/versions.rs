//! Upgrades from the oldest version that can be a peer, and rollbacks to it. Both versions are the current code with
//! another feature level, so these test how the level rises, but not the code of the older version.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use rand::seq::IndexedRandom as _;
use rollcall_chaos::api::Method;
use rollcall_simulator::machines;
use rollcall_state::roster::level::MIN_LEVEL;
use tokio::time::{Instant, sleep};

use super::ProcedureRun;
use super::nodes::{MAX_NODES, POLL_INTERVAL, SETTLE_TIMEOUT};
use crate::hosts;

/// The level of the newer version. It need not have any feature yet.
const NEW_LEVEL: u32 = MIN_LEVEL + 1;
/// The values of `cluster.finalize_after` with which an upgrade is finalized by itself.
const SHORT_WAITS: [&str; 2] = ["0s", "10s"];
/// Long enough for the leader to check the members' levels several times.
const MIXED_VERSIONS_TIME: Duration = Duration::from_secs(5);

/// Gives all machines the older version, from their next start on.
pub fn install_old_version() {
    install_on_all(MIN_LEVEL);
}

fn install_on_all(level: u32) {
    (0..MAX_NODES).for_each(|node| machines::set_feature_level(node, Some(level)));
}

impl ProcedureRun<'_> {
    pub(super) async fn upgrade(&mut self) -> anyhow::Result<()> {
        let wait = SHORT_WAITS.choose(&mut rand::rng()).filter(|_| rand::random());
        (0..MAX_NODES).for_each(|node| hosts::configure(node, "cluster.finalize_after", wait.unwrap_or(&"never")));
        self.disturb();
        self.restart_with_version(&self.some_members(self.nodes.members.len()), NEW_LEVEL).await?;
        install_on_all(NEW_LEVEL);
        self.has_old_version = false;
        if wait.is_none() {
            sleep(MIXED_VERSIONS_TIME).await;
            let level = self.feature_level().await?;
            ensure!(level == MIN_LEVEL, "level {level} has begun without finalization");
            self.nodes.request(Method::POST, "upgrade/finalize", |_| false).await?;
        }
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        while self.feature_level().await? < NEW_LEVEL {
            ensure!(Instant::now() < deadline, "the feature level has not risen");
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(super) async fn upgrade_and_roll_back(&mut self) -> anyhow::Result<()> {
        self.disturb();
        let upgraded = self.some_members(rand::random_range(1..=self.nodes.members.len()));
        self.restart_with_version(&upgraded, NEW_LEVEL).await?;
        sleep(MIXED_VERSIONS_TIME).await;
        let level = self.feature_level().await?;
        ensure!(level == MIN_LEVEL, "the feature level has risen to {level}, which prevents the rollback");
        self.restart_with_version(&upgraded, MIN_LEVEL).await
    }

    async fn restart_with_version(&mut self, nodes: &[usize], level: u32) -> anyhow::Result<()> {
        for node in nodes.iter().copied() {
            self.nodes.restart(node, || machines::set_feature_level(node, Some(level))).await?;
        }
        Ok(())
    }

    async fn feature_level(&self) -> anyhow::Result<u32> {
        let view = self.nodes.cluster.api.get(self.nodes.any_member(), "cluster?hash=false").await?;
        Ok(view["level"].as_u64().context("the status has no level")?.try_into()?)
    }
}
