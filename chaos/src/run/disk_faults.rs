//! Injects the faults in which a node's disk is slow, fails, or has lost data.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::time::sleep;

use crate::api::Method;
use crate::cluster::{ChaosCluster, DiskCondition};
use crate::disk::damage;
use crate::history::RunRecorder;
use crate::run::schedule::{FaultKind, PlannedFault};

/// How soon a node must exit after its disk has failed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Makes a node's syncs hang or take longer for the fault's duration.
pub(super) async fn delay_syncs(
    cluster: &ChaosCluster,
    planned: &PlannedFault,
    node: usize,
    recorder: &RunRecorder,
) -> anyhow::Result<()> {
    let delay = Duration::from_millis(if planned.alternate { 2_000 } else { 400 });
    let is_hanging = planned.fault == FaultKind::HangingDisk;
    cluster.set_disk(node, if is_hanging { DiskCondition::Hanging } else { DiskCondition::Slow(delay) })?;
    sleep(planned.duration).await;
    if is_hanging && let Err(error) = check_out_of_service(cluster, node).await {
        let waited = planned.duration;
        recorder.record_finding(format!("P14: after the disk of node-{node} has hung for {waited:?}: {error:#}"));
    }
    cluster.set_disk(node, DiskCondition::Healthy)
}

/// Fails if a node is ready, or leads a Raft group.
async fn check_out_of_service(cluster: &ChaosCluster, node: usize) -> anyhow::Result<()> {
    ensure!(cluster.api.call(node, Method::GET, "/readyz", None).await.is_err(), "it is still ready");
    let mut leaders = cluster.leaders((node + 1) % cluster.size()).await?;
    leaders.retain(|_, leader| *leader == node);
    ensure!(leaders.is_empty(), "it still leads {:?}", leaders.keys());
    Ok(())
}

/// Makes a node's writes fail for the fault's duration, and restarts it.
pub(super) async fn fail_writes(cluster: &mut ChaosCluster, planned: &PlannedFault, node: usize) -> anyhow::Result<()> {
    cluster.set_disk(node, DiskCondition::Full)?;
    sleep(planned.duration).await;
    // A node may exit when its disk fails. Most keep running without their connections.
    cluster.kill(&[node]).await?;
    cluster.set_disk(node, DiskCondition::Healthy)?;
    cluster.spawn(node)
}

/// Makes a node's syncs fail, expects it to exit by itself, and restarts it.
pub(super) async fn fail_syncs(
    cluster: &mut ChaosCluster,
    planned: &PlannedFault,
    node: usize,
    recorder: &RunRecorder,
) -> anyhow::Result<()> {
    cluster.set_disk(node, DiskCondition::FailingSyncs)?;
    if cluster.wait_for_exit(node, EXIT_TIMEOUT).await?.is_none() {
        recorder
            .record_finding(format!("P14: node-{node} has not exited within {EXIT_TIMEOUT:?} after its disk failed"));
        cluster.kill(&[node]).await?;
    }
    cluster.set_disk(node, DiskCondition::Healthy)?;
    sleep(planned.duration).await;
    cluster.spawn(node)
}

/// Kills a node, truncates its log or flips a bit in one of its files, and restarts it.
pub(super) async fn damage_file(cluster: &mut ChaosCluster, planned: &PlannedFault, node: usize) -> anyhow::Result<()> {
    cluster.kill(&[node]).await?;
    let data_dir = cluster.data_dir(node);
    let damaged = if planned.fault == FaultKind::TruncatedLog {
        damage::truncate_log(data_dir)
    } else {
        let dir = damage::REPLICATED_DIRS[planned.duration.as_millis() as usize % damage::REPLICATED_DIRS.len()];
        damage::flip_bit(&data_dir.join(dir)).map(drop)
    };
    damaged.with_context(|| format!("failed to damage the files of node-{node}"))?;
    sleep(planned.duration).await;
    cluster.spawn(node)
}

/// Copies a node's data, lets it run on, and then restarts it from the older copy.
pub(super) async fn roll_back(cluster: &mut ChaosCluster, planned: &PlannedFault, node: usize) -> anyhow::Result<()> {
    let failed = || format!("failed to copy the files of node-{node}");
    let volume_snapshot = cluster.data_dir(node).with_extension("volume-snapshot");
    cluster.kill(&[node]).await?;
    damage::copy_replicated_dirs(cluster.data_dir(node), &volume_snapshot).with_context(failed)?;
    cluster.spawn(node)?;
    cluster.wait_until_ready(node).await?;
    sleep(planned.duration).await;
    cluster.kill(&[node]).await?;
    damage::copy_replicated_dirs(&volume_snapshot, cluster.data_dir(node)).with_context(failed)?;
    cluster.spawn(node)
}
