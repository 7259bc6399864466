//! The nodes' disks: real files, whose syncs take virtual time or fail, and which lose power.

mod dir_listing;
mod page_cache;
pub(crate) mod worker;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use rollcall_chaos::cluster::DiskCondition;
use rollcall_chaos::disk::damage::LOG_DIR;
use rollcall_platform::environment::DiskSpace;
use rustix::io::Errno;
use tokio::time::sleep;

use crate::clock;
pub(crate) use page_cache::CacheLoss;
use page_cache::PageCache;

/// The size of a disk that nothing fills. On a larger one, nodes allocate larger files, which takes time.
const DEFAULT_DISK_BYTES: u64 = 128 << 20;
const MAX_SYNC_LATENCY_MS: u64 = 6;
const HANG_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The directory of the index of the body files, which need not survive a restart. sled's own threads write it at
/// unpredictable times, so it neither takes space nor fails.
const BODY_INDEX_DIR: &str = "body-index";
/// A file whose size depends on the real CPU time.
const ACTIVITY_FILE: &str = "activity";
/// The directories that hold what shards have saved.
const SHARD_DIRS: [&str; 2] = ["bodies", "snapshots"];

static DISKS: Mutex<BTreeMap<usize, NodeDisk>> = Mutex::new(BTreeMap::new());
static CRASH_POINT: Mutex<Option<CrashPoint>> = Mutex::new(None);

/// A future write or sync, just before which the node that makes it loses power.
pub struct CrashPoint {
    /// Only operations below this entry of the data directory count.
    pub folder: &'static str,
    /// How many of them still succeed, on all nodes together.
    pub operations_left: u32,
}

#[derive(Default)]
struct NodeDisk {
    data_dir: PathBuf,
    condition: DiskCondition,
    sync_count: u64,
    /// The size of a disk that may fill up.
    size_bytes: Option<u64>,
    /// Replaces the size with one that only [`shard_bytes`] count against.
    shard_capacity_bytes: Option<u64>,
    /// The free space that other programs have left, if they have filled the disk.
    free_bytes_limit: Option<u64>,
    cache: PageCache,
    /// Whether the image of the current process has been taken at a crash point. What it does afterwards has no effect.
    has_lost_power: bool,
}

impl NodeDisk {
    fn image_dir(&self) -> PathBuf {
        self.data_dir.with_extension("image")
    }

    /// Counts an operation on the file at `path`, and loses power if it is the crash point.
    fn pass_crash_point(&mut self, path: &Path) {
        let mut crash_point = CRASH_POINT.lock();
        let Some(point) = crash_point.as_mut().filter(|point| path.starts_with(self.data_dir.join(point.folder)))
        else {
            return;
        };
        if point.operations_left > 0 {
            point.operations_left -= 1;
            return;
        }
        *crash_point = None;
        self.cache.copy_dir(&self.data_dir, &self.image_dir(), CacheLoss::random()).unwrap();
        self.has_lost_power = true;
    }
}

fn disk_of(node: usize) -> MappedMutexGuard<'static, NodeDisk> {
    MutexGuard::map(DISKS.lock(), |disks| disks.entry(node).or_default())
}

pub fn set_condition(node: usize, condition: DiskCondition) {
    disk_of(node).condition = condition;
}

/// Sets the size of a disk that may fill up. With `None`, nothing fills it.
pub fn set_size(node: usize, bytes: Option<u64>) {
    disk_of(node).size_bytes = bytes;
}

/// Makes a disk so small that a few messages fill it. Only snapshots and body files take space on it, because a single
/// segment of the log would not fit. With `None`, the disk has its former size.
pub fn set_shard_capacity(node: usize, bytes: Option<u64>) {
    disk_of(node).shard_capacity_bytes = bytes;
}

/// Returns the size of the snapshots and body files in a data directory.
pub fn shard_bytes(data_dir: &Path) -> io::Result<u64> {
    let dirs = SHARD_DIRS.iter().map(|name| data_dir.join(name));
    dirs.filter(|dir| dir.exists()).map(|dir| used_bytes(&dir)).sum()
}

pub fn limit_free_bytes(node: usize, limit: Option<u64>) {
    disk_of(node).free_bytes_limit = limit;
}

pub(crate) fn sync_count(node: usize) -> u64 {
    disk_of(node).sync_count
}

/// Replaces the crash point. Returns the previous one, unless a node has reached it.
pub fn set_crash_point(point: Option<CrashPoint>) -> Option<CrashPoint> {
    std::mem::replace(&mut CRASH_POINT.lock(), point)
}

/// Returns whether the node has reached a crash point, and so must send nothing until its process has been ended.
pub(crate) fn has_lost_power(node: usize) -> bool {
    disk_of(node).has_lost_power
}

/// Prepares the disk for a new process. All that is on it now is durable.
pub(crate) fn mount(node: usize, data_dir: &Path) -> io::Result<()> {
    fs::create_dir_all(data_dir)?;
    let mut disk = disk_of(node);
    disk.data_dir = data_dir.to_owned();
    disk.cache = PageCache::default();
    disk.cache.sync_tree(data_dir)
}

/// Copies the files that survive the exit or power cut, and makes the copy the data directory.
///
/// The ended process keeps the original files open and locked.
pub(crate) fn unmount(node: usize, loss: CacheLoss) -> io::Result<()> {
    let mut disk = disk_of(node);
    let data_dir = disk.data_dir.clone();
    let image = disk.image_dir();
    if !data_dir.exists() {
        return Ok(());
    }
    if !std::mem::take(&mut disk.has_lost_power) {
        disk.cache.copy_dir(&data_dir, &image, loss)?;
    }
    fs::rename(&data_dir, data_dir.with_extension(format!("ended-{}", clock::step_time().as_millis())))?;
    fs::rename(image, data_dir)
}

/// Records how to undo a write, or refuses it.
pub(crate) fn before_write(node: usize, file: BorrowedFd<'_>, offset: u64, length: usize) -> rustix::io::Result<()> {
    let mut disk = disk_of(node);
    let Some(path) = disk.cache.durable_path_of(file) else { return Ok(()) };
    if disk.condition == DiskCondition::Full {
        return Err(Errno::NOSPC);
    }
    disk.pass_crash_point(&path);
    disk.cache.record_write(file, offset, length);
    Ok(())
}

/// Makes the content of a file or the entries of a directory durable, or fails. A [`worker`] is suspended meanwhile.
pub(crate) fn sync(node: usize, file: BorrowedFd<'_>) -> rustix::io::Result<()> {
    let Some(path) = disk_of(node).cache.durable_path_of(file) else { return Ok(()) };
    disk_of(node).pass_crash_point(&path);
    worker::suspend_for_sync();
    let mut disk = disk_of(node);
    disk.sync_count += 1;
    if disk.condition == DiskCondition::FailingNextLogSync && path.starts_with(disk.data_dir.join(LOG_DIR)) {
        disk.condition = DiskCondition::Healthy;
        return Err(Errno::IO);
    }
    if disk.condition == DiskCondition::FailingSyncs {
        return Err(Errno::IO);
    }
    disk.cache.sync(file).unwrap();
    Ok(())
}

/// Waits for as long as a sync takes in the disk's current condition.
pub(crate) async fn wait_for_sync(node: usize) {
    sleep(Duration::from_millis(rand::random_range(0..=MAX_SYNC_LATENCY_MS))).await;
    let condition = || disk_of(node).condition;
    if let DiskCondition::Slow(delay) = condition() {
        sleep(delay).await;
    }
    while condition() == DiskCondition::Hanging {
        sleep(HANG_POLL_INTERVAL).await;
    }
}

/// Copies a data directory to the new directory `to`, as a volume snapshot does.
pub fn copy_volume(from: &Path, to: &Path) -> io::Result<()> {
    PageCache::default().copy_dir(from, to, CacheLoss::Nothing)
}

/// Returns the space on a node's disk. Measuring takes time, so a disk that nothing fills counts as empty.
pub(crate) fn space(node: usize, data_dir: &Path) -> io::Result<DiskSpace> {
    let size_bytes = disk_of(node).size_bytes;
    let shard_capacity_bytes = disk_of(node).shard_capacity_bytes;
    let (used, total_bytes) = match (shard_capacity_bytes, size_bytes) {
        (Some(capacity_bytes), _) => (shard_bytes(data_dir)?, capacity_bytes),
        (None, Some(size_bytes)) => (used_bytes(data_dir)?, size_bytes),
        (None, None) => (0, DEFAULT_DISK_BYTES),
    };
    assert!(used <= total_bytes, "P13: {} holds {used} bytes, more than its disk", data_dir.display());
    Ok(DiskSpace { free_bytes: disk_of(node).free_bytes_limit.unwrap_or(total_bytes - used), total_bytes })
}

fn used_bytes(dir: &Path) -> io::Result<u64> {
    let mut sum = 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name() != BODY_INDEX_DIR && entry.file_name() != ACTIVITY_FILE {
            let metadata = entry.metadata()?;
            sum += if metadata.is_dir() { used_bytes(&entry.path())? } else { metadata.len() };
        }
    }
    Ok(sum)
}
