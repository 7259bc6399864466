//! Injects the faults in which a node's disk is slow, fails, or has lost data.

use std::time::Duration;

use anyhow::Context as _;
use tokio::time::sleep;

use crate::cluster::ChaosCluster;
use crate::disk::{DiskOperation, FaultyDisk, InjectedErrno, damage};
use crate::history::RunRecorder;
use crate::run::schedule::{FaultKind, PlannedFault};

/// How soon a node must exit after its disk has failed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

fn faulty_disk(cluster: &ChaosCluster, node: usize) -> anyhow::Result<FaultyDisk> {
    cluster.faulty_disk(node).cloned().context("the disks do not support fault injection")
}

/// Makes a node's syncs hang or take longer for the fault's duration.
pub(super) async fn delay_syncs(cluster: &ChaosCluster, planned: &PlannedFault, node: usize) -> anyhow::Result<()> {
    let disk = faulty_disk(cluster, node)?;
    if planned.fault == FaultKind::HangingDisk {
        disk.hang();
    } else {
        disk.slow_down(Duration::from_millis(if planned.alternate { 2_000 } else { 400 }));
    }
    sleep(planned.duration).await;
    disk.heal();
    Ok(())
}

/// Makes a node's syncs fail, expects it to exit by itself, and restarts it.
pub(super) async fn fail_syncs(
    cluster: &mut ChaosCluster,
    planned: &PlannedFault,
    node: usize,
    recorder: &RunRecorder,
) -> anyhow::Result<()> {
    let disk = faulty_disk(cluster, node)?;
    disk.inject_error(DiskOperation::Sync, InjectedErrno::Io);
    if !cluster.exits_within(node, EXIT_TIMEOUT).await {
        recorder
            .record_finding(format!("P14: node-{node} has not exited within {EXIT_TIMEOUT:?} after its disk failed"));
        cluster.kill(node)?;
    }
    disk.heal();
    sleep(planned.duration).await;
    cluster.spawn(node)
}

/// Kills a node, truncates its log or flips a bit in one of its files, and restarts it.
pub(super) async fn damage_file(cluster: &mut ChaosCluster, planned: &PlannedFault, node: usize) -> anyhow::Result<()> {
    cluster.kill(node)?;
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
    let volume_snapshot = tempfile::tempdir().with_context(failed)?;
    cluster.kill(node)?;
    damage::copy_replicated_dirs(cluster.data_dir(node), volume_snapshot.path()).with_context(failed)?;
    cluster.spawn(node)?;
    cluster.wait_until_ready(node).await?;
    sleep(planned.duration).await;
    cluster.kill(node)?;
    damage::copy_replicated_dirs(volume_snapshot.path(), cluster.data_dir(node)).with_context(failed)?;
    cluster.spawn(node)
}
