//! Cuts the power at the moments at which a missing or late sync shows. None of these cuts may damage or lose anything.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::time::Duration;

use anyhow::ensure;
use rand::seq::IndexedRandom as _;
use rollcall_chaos::cluster::{ChaosCluster, DiskCondition};
use rollcall_simulator::disk::{self, CrashPoint};
use rollcall_simulator::machines;
use rollcall_util::retry::wait_until;
use tokio::time::timeout;

use super::clients::AcknowledgedNumbers;
use crate::logs::{self, LineTrigger};

/// What a node logs before it copies the live bodies of some files to new ones.
pub const REWRITE_MESSAGE: &str = "rewriting body files";
const CUTS_PER_SEED: usize = 5;
/// How long to wait for the chosen moment.
const MOMENT_TIMEOUT: Duration = Duration::from_secs(4);
const MOMENT_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Makes a sync take longer than a PUBACK needs to reach its client.
const SLOW_SYNCS: DiskCondition = DiskCondition::Slow(Duration::from_millis(100));
const SNAPSHOT_FOLDER: &str = "snapshots";
const BODIES_FOLDER: &str = "bodies";
const OTHER_FOLDERS: [&str; 3] = ["raft-log", "events", "presence"];
/// A crash point is among this many next operations in its folder.
const CRASH_POINT_RANGE: u32 = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PowerCutMoment {
    /// A client has just received a PUBACK. All nodes lose power.
    Acknowledgement,
    /// A node is between two steps of storing a snapshot. The others may lose power too.
    Snapshot,
    /// The same for a file of message bodies.
    BodyFile,
    /// The same for a compaction, up to the end of the snapshot that lists the new files.
    Compaction,
    /// A node has just deleted a file of message bodies.
    Deletion,
    /// A node is between two steps of writing its log, its events or its presence history.
    OtherWrite,
}

pub const POWER_CUT_MOMENTS: [PowerCutMoment; 6] = [
    PowerCutMoment::Acknowledgement,
    PowerCutMoment::Snapshot,
    PowerCutMoment::BodyFile,
    PowerCutMoment::Compaction,
    PowerCutMoment::Deletion,
    PowerCutMoment::OtherWrite,
];

/// Cuts the power several times, and checks that the nodes return without a repair. Returns the moments that were hit.
pub async fn cause(
    cluster: &mut ChaosCluster,
    acknowledged: &AcknowledgedNumbers,
) -> anyhow::Result<Vec<PowerCutMoment>> {
    let all_nodes: Vec<usize> = (0..cluster.size()).collect();
    let mut hits = Vec::new();
    for _ in 0..CUTS_PER_SEED {
        let moment = *POWER_CUT_MOMENTS.choose(&mut rand::rng()).unwrap();
        let is_hit = match moment {
            PowerCutMoment::Acknowledgement => wait_for_acknowledgement(cluster, acknowledged).await?,
            PowerCutMoment::Snapshot => crash_in(cluster, SNAPSHOT_FOLDER).await,
            PowerCutMoment::BodyFile => crash_in(cluster, BODIES_FOLDER).await,
            PowerCutMoment::Compaction => crash_in_compaction(cluster).await,
            PowerCutMoment::Deletion => crash_after_deletion(cluster).await?,
            PowerCutMoment::OtherWrite => crash_in(cluster, OTHER_FOLDERS.choose(&mut rand::rng()).unwrap()).await,
        };
        if !is_hit {
            continue;
        }
        hits.push(moment);
        if moment == PowerCutMoment::Acknowledgement || rand::random() {
            cluster.kill(&all_nodes).await?;
        }
        eprintln!("{:.3?}: power cut at {moment:?}", rollcall_simulator::clock::now());
        for node in 0..cluster.size() {
            if cluster.poll_exit(node)?.is_some() {
                cluster.spawn(node)?;
            }
        }
        cluster.wait_until_all_ready().await?;
    }
    logs::check_that_only_damaged_nodes_repair(&BTreeSet::new(), cluster.size())?;
    Ok(hits)
}

/// Slows all disks down until the next PUBACK. Returns whether one has come.
async fn wait_for_acknowledgement(cluster: &ChaosCluster, acknowledged: &AcknowledgedNumbers) -> anyhow::Result<bool> {
    let set_disks = |condition| (0..cluster.size()).try_for_each(|node| cluster.set_disk(node, condition));
    set_disks(SLOW_SYNCS)?;
    // The first may have been synced before.
    let count = acknowledged.lock().len() + 2;
    let has_come = holds_in_time(|| acknowledged.lock().len() >= count).await;
    set_disks(DiskCondition::Healthy)?;
    Ok(has_come)
}

/// Makes some node lose power at one of the next operations in `folder`. Returns whether that has happened.
async fn crash_in(cluster: &mut ChaosCluster, folder: &'static str) -> bool {
    set_crash_point_in(folder);
    wait_for_crash(cluster).await
}

fn set_crash_point_in(folder: &'static str) {
    disk::set_crash_point(Some(CrashPoint { folder, operations_left: rand::random_range(0..CRASH_POINT_RANGE) }));
}

/// Makes the next node that rewrites body files lose power within that snapshot. Returns whether that has happened.
async fn crash_in_compaction(cluster: &mut ChaosCluster) -> bool {
    let action = || set_crash_point_in(if rand::random() { BODIES_FOLDER } else { SNAPSHOT_FOLDER });
    logs::set_trigger(Some(LineTrigger { text: REWRITE_MESSAGE, action }));
    let _ = timeout(MOMENT_TIMEOUT, logs::wait_for_line(REWRITE_MESSAGE)).await;
    logs::set_trigger(None).is_none() && wait_for_crash(cluster).await
}

/// Cuts the power of the next node that deletes a body file. Returns whether that has happened.
async fn crash_after_deletion(cluster: &mut ChaosCluster) -> anyhow::Result<bool> {
    let list = |node| -> BTreeSet<OsString> {
        let entries = fs::read_dir(cluster.data_dir(node).join(BODIES_FOLDER)).into_iter().flatten().flatten();
        entries.map(|entry| entry.file_name()).collect()
    };
    let mut listed: Vec<_> = (0..cluster.size()).map(list).collect();
    let mut deleter = None;
    let mut has_deleted = || {
        deleter = (0..listed.len()).find(|&node| {
            let before = std::mem::replace(&mut listed[node], list(node));
            !before.is_subset(&listed[node])
        });
        deleter.is_some()
    };
    let rewrites_before = logs::count(REWRITE_MESSAGE);
    if !holds_in_time(&mut has_deleted).await && logs::count(REWRITE_MESSAGE) > rewrites_before {
        ensure!(holds_in_time(has_deleted).await, "P13: the files that a compaction has replaced are not deleted");
    }
    let Some(node) = deleter else { return Ok(false) };
    machines::cut_power(node)?;
    Ok(true)
}

/// Returns whether a node reaches the crash point in time, and removes that otherwise.
async fn wait_for_crash(cluster: &mut ChaosCluster) -> bool {
    let nodes = 0..cluster.size();
    let mut has_ended = || nodes.clone().any(|node| cluster.poll_exit(node).is_ok_and(|exit| exit.is_some()));
    holds_in_time(&mut has_ended).await;
    // A node may have reached the crash point in this very step.
    disk::set_crash_point(None).is_none() && holds_in_time(has_ended).await
}

/// Returns whether `condition` holds within [`MOMENT_TIMEOUT`].
async fn holds_in_time(condition: impl FnMut() -> bool) -> bool {
    timeout(MOMENT_TIMEOUT, wait_until(MOMENT_POLL_INTERVAL, condition)).await.is_ok()
}
