//! The faults that leave a node with a disk that is slow, fails, or has lost data.

use std::time::Duration;

use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::disk::{Errno, Operation, Trouble, damage};
use crate::history::Recorder;
use crate::run::schedule::{Fault, Planned};

/// How soon a node must exit after its disk has failed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

fn trouble(cluster: &Cluster, node: usize) -> Result<Trouble, String> {
    cluster.trouble(node).cloned().ok_or_else(|| "the disks cannot be made to fail".to_owned())
}

pub(super) async fn delay_syncs(cluster: &Cluster, planned: &Planned, node: usize) -> Result<(), String> {
    let trouble = trouble(cluster, node)?;
    if planned.fault == Fault::HangingDisk {
        trouble.hang();
    } else {
        trouble.slow_down(Duration::from_millis(if planned.turned { 2_000 } else { 400 }));
    }
    sleep(planned.lasts).await;
    trouble.end();
    Ok(())
}

pub(super) async fn fail_syncs(
    cluster: &mut Cluster,
    planned: &Planned,
    node: usize,
    recorder: &Recorder,
) -> Result<(), String> {
    let trouble = trouble(cluster, node)?;
    trouble.begin(Operation::Sync, Errno::Io);
    if !cluster.exits_within(node, EXIT_TIMEOUT).await {
        recorder.finding(format!("P14: node-{node} has not exited within {EXIT_TIMEOUT:?} after its disk failed"));
        cluster.kill(node)?;
    }
    trouble.end();
    sleep(planned.lasts).await;
    cluster.spawn(node)
}

pub(super) async fn damage_file(cluster: &mut Cluster, planned: &Planned, node: usize) -> Result<(), String> {
    cluster.kill(node)?;
    let data_dir = cluster.data_dir(node);
    let damaged = if planned.fault == Fault::TruncatedLog {
        damage::truncate_log(data_dir)
    } else {
        let folder = damage::REPLICATED[planned.lasts.as_millis() as usize % damage::REPLICATED.len()];
        damage::flip_bit(&data_dir.join(folder)).map(drop)
    };
    damaged.map_err(|error| format!("the files of node-{node} cannot be damaged: {error}"))?;
    sleep(planned.lasts).await;
    cluster.spawn(node)
}

pub(super) async fn roll_back(cluster: &mut Cluster, planned: &Planned, node: usize) -> Result<(), String> {
    let failed = |error| format!("the files of node-{node} cannot be copied: {error}");
    let volume_snapshot = tempfile::tempdir().map_err(failed)?;
    cluster.kill(node)?;
    damage::copy_replicated(cluster.data_dir(node), volume_snapshot.path()).map_err(failed)?;
    cluster.spawn(node)?;
    cluster.ready(node).await?;
    sleep(planned.lasts).await;
    cluster.kill(node)?;
    damage::copy_replicated(volume_snapshot.path(), cluster.data_dir(node)).map_err(failed)?;
    cluster.spawn(node)
}
