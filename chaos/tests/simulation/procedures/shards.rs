//! The procedures that split shards and change their replicas.

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::ProcedureRun;
use super::nodes::{POLL_INTERVAL, REPLICAS, SETTLE_TIMEOUT};
use crate::splits::{SPLIT_STEPS, wait_for_step, wait_until_complete};

impl ProcedureRun<'_> {
    pub(super) async fn split(&mut self) -> anyhow::Result<()> {
        let change = self.pick_split().await?;
        self.disturb();
        self.change_shards(&change).await
    }

    /// Changes the number of replicas, and then returns to the default.
    pub(super) async fn change_replicas(&mut self) -> anyhow::Result<()> {
        self.disturb();
        let mut replicas = if self.nodes.members.len() >= 5 && rand::random() { 5 } else { 1 };
        // The zones may not allow five.
        if self
            .nodes
            .cluster
            .api
            .put(self.nodes.any_member(), "shards", &json!({ "replicas": replicas }))
            .await
            .is_err()
        {
            replicas = 1;
        }
        self.change_shards(&json!({ "replicas": replicas })).await?;
        self.change_shards(&json!({ "replicas": REPLICAS })).await
    }

    /// Stops all nodes at one step of a split, and recovers without a disk that every group can spare.
    pub(super) async fn recover_during_split(&mut self) -> anyhow::Result<()> {
        self.begin_split().await?;
        self.kill_all().await?;
        self.messages.pause().await;
        let mut survivors = self.some_members(self.nodes.members.len());
        if survivors.len() >= REPLICAS {
            survivors.pop();
        }
        let incomplete = self.recover_disks(&survivors).await?.incomplete_shards();
        ensure!(incomplete.is_empty(), "the plan discards {incomplete:?}");
        self.rebuild_from(&survivors).await?;
        self.wait_for_all_splits().await
    }

    pub(super) async fn back_up_during_split(&mut self) -> anyhow::Result<()> {
        self.begin_split().await?;
        self.restore(false).await?;
        self.wait_for_all_splits().await
    }

    pub(super) async fn split_to(&self, count: usize) -> anyhow::Result<()> {
        self.change_shards(&json!({ "count": count })).await
    }

    pub(super) async fn request_shard_count(&self, count: usize) -> anyhow::Result<()> {
        self.request_change(&json!({ "count": count })).await.map(drop)
    }

    pub(super) async fn wait_for_all_splits(&mut self) -> anyhow::Result<()> {
        self.nodes.wait_until_settled().await?;
        wait_until_complete(&self.nodes.cluster.api, self.nodes.any_member(), self.nodes.members.len()).await
    }

    /// Requests more shards, and returns at a random step of the first split.
    async fn begin_split(&self) -> anyhow::Result<()> {
        let change = self.pick_split().await?;
        let (step, requested) =
            tokio::join!(timeout(SETTLE_TIMEOUT, wait_for_step(&SPLIT_STEPS)), self.request_change(&change));
        requested?;
        step.map(drop).context("no shard has split")
    }

    async fn pick_split(&self) -> anyhow::Result<Value> {
        let shards = self.nodes.cluster.api.get(self.nodes.any_member(), "shards").await?;
        Ok(json!({ "count": shards["count"].as_u64().context("there is no count")? + rand::random_range(1..=2) }))
    }

    async fn change_shards(&self, change: &Value) -> anyhow::Result<()> {
        let node = self.request_change(change).await?;
        wait_until_complete(&self.nodes.cluster.api, node, self.nodes.members.len()).await
    }

    /// Repeats the request until a member accepts it, and returns that member.
    async fn request_change(&self, change: &Value) -> anyhow::Result<usize> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            let node = self.nodes.any_member();
            let Err(error) = self.nodes.cluster.api.put(node, "shards", change).await else { return Ok(node) };
            ensure!(Instant::now() < deadline, "{change} keeps failing: {error:#}");
            sleep(POLL_INTERVAL).await;
        }
    }
}
