//! The nodes' disks: real files, whose syncs take virtual time or fail, and whose unsynced writes a power cut undoes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use rollcall_chaos::cluster::DiskCondition;
use rollcall_platform::environment::DiskSpace;
use rustix::io::Errno;
use tokio::time::sleep;

use crate::clock;

/// The size of each disk: a few times what a node uses unless a client fills it on purpose.
const DISK_BYTES: u64 = 32 << 20;
const MAX_SYNC_LATENCY_MS: u64 = 6;
const HANG_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The directory of the spilled bodies, which need not survive a restart. sled's own threads write them at unpredictable
/// times, so they neither take space nor fail.
const SPILL_DIR: &str = "bodies";
/// A file whose size depends on the real CPU time.
const ACTIVITY_FILE: &str = "activity";
/// A disk writes whole sectors, or nothing of them.
const SECTOR_BYTES: u64 = 512;

/// Does the pending writes of a node's writer thread.
pub type DiskWorker = Arc<Mutex<Box<dyn FnMut() + Send>>>;

static DISKS: Mutex<BTreeMap<usize, NodeDisk>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct NodeDisk {
    condition: DiskCondition,
    sync_count: u64,
    /// The free space that other programs have left, if they have filled the disk.
    free_bytes_limit: Option<u64>,
    workers: Vec<DiskWorker>,
    /// The files that the node has written, by inode.
    files: BTreeMap<u64, WrittenFile>,
}

struct WrittenFile {
    is_spilled: bool,
    unsynced: Vec<UnsyncedWrite>,
    /// For reading the old bytes. It also keeps the inode from being reused.
    handle: File,
}

/// What a write has replaced.
struct UnsyncedWrite {
    offset: u64,
    length: u64,
    old_bytes: Vec<u8>,
    /// The former length, if the write has extended the file.
    old_length: Option<u64>,
}

fn disk_of(node: usize) -> MappedMutexGuard<'static, NodeDisk> {
    MutexGuard::map(DISKS.lock(), |disks| disks.entry(node).or_default())
}

pub fn set_condition(node: usize, condition: DiskCondition) {
    disk_of(node).condition = condition;
}

pub fn limit_free_bytes(node: usize, limit: Option<u64>) {
    disk_of(node).free_bytes_limit = limit;
}

pub fn sync_count(node: usize) -> u64 {
    disk_of(node).sync_count
}

pub fn add_worker(node: usize, worker: DiskWorker) {
    disk_of(node).workers.push(worker);
}

/// Stops the writer threads of a node that is ending. Those that were waiting for a sync leave their writes unsynced.
pub fn interrupt_workers(node: usize) {
    let workers = std::mem::take(&mut disk_of(node).workers);
    let condition = disk_of(node).condition;
    if condition != DiskCondition::Full {
        set_condition(node, DiskCondition::FailingSyncs);
        clock::act_as(node, || workers.iter().for_each(|write| write.lock()()));
        set_condition(node, condition);
    }
}

/// Records how to undo a write, or refuses it.
pub fn before_write(node: usize, file: BorrowedFd<'_>, offset: u64, length: usize) -> rustix::io::Result<()> {
    let stat = rustix::fs::fstat(file)?;
    let mut disk = disk_of(node);
    let is_full = disk.condition == DiskCondition::Full;
    let written = disk.files.entry(stat.st_ino).or_insert_with(|| {
        let link = format!("/proc/self/fd/{}", file.as_raw_fd());
        let is_spilled = fs::read_link(&link).unwrap().iter().any(|part| part == SPILL_DIR);
        WrittenFile { is_spilled, unsynced: Vec::new(), handle: File::open(link).unwrap() }
    });
    if written.is_spilled {
        return Ok(());
    }
    if is_full {
        return Err(Errno::NOSPC);
    }
    let mut old_bytes = vec![0; length];
    let read = written.handle.read_at(&mut old_bytes, offset).unwrap();
    old_bytes.truncate(read);
    let old_length = (read < length).then_some(stat.st_size as u64);
    written.unsynced.push(UnsyncedWrite { offset, length: length as u64, old_bytes, old_length });
    Ok(())
}

/// Makes the writes to a file durable, or fails.
pub fn sync(node: usize, file: BorrowedFd<'_>) -> rustix::io::Result<()> {
    let inode = rustix::fs::fstat(file)?.st_ino;
    let mut disk = disk_of(node);
    if disk.files.get(&inode).is_some_and(|written| written.is_spilled) {
        return Ok(());
    }
    disk.sync_count += 1;
    if disk.condition == DiskCondition::FailingSyncs {
        return Err(Errno::IO);
    }
    if let Some(written) = disk.files.get_mut(&inode) {
        written.unsynced.clear();
    }
    Ok(())
}

/// Waits for as long as a sync takes in the disk's current condition.
pub async fn wait_for_sync(node: usize) {
    sleep(Duration::from_millis(rand::random_range(0..=MAX_SYNC_LATENCY_MS))).await;
    let condition = || disk_of(node).condition;
    if let DiskCondition::Slow(delay) = condition() {
        sleep(delay).await;
    }
    while condition() == DiskCondition::Hanging {
        sleep(HANG_POLL_INTERVAL).await;
    }
}

/// Copies what is on a node's disk now to the new directory `image`. A power cut loses any number of the last unsynced
/// writes to each file, and the first of those may be torn.
pub fn copy_image(node: usize, data_dir: &Path, image: &Path, is_power_cut: bool) -> io::Result<()> {
    let mut files = std::mem::take(&mut disk_of(node).files);
    if !is_power_cut {
        files.clear();
    }
    copy_dir(data_dir, image, &files)
}

/// Copies a data directory to the new directory `to`, as a volume snapshot does.
pub fn copy_volume(from: &Path, to: &Path) -> io::Result<()> {
    copy_dir(from, to, &BTreeMap::new())
}

fn copy_dir(from: &Path, to: &Path, files: &BTreeMap<u64, WrittenFile>) -> io::Result<()> {
    fs::create_dir(to)?;
    let mut entries = fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries.iter().filter(|entry| entry.file_name() != SPILL_DIR) {
        let metadata = entry.metadata()?;
        let target = to.join(entry.file_name());
        if metadata.is_dir() {
            copy_dir(&entry.path(), &target, files)?;
            continue;
        }
        fs::copy(entry.path(), &target)?;
        if let Some(WrittenFile { unsynced, .. }) = files.get(&metadata.ino()) {
            let kept = rand::random_range(0..=unsynced.len());
            undo_writes(&target, &unsynced[kept..])?;
        }
    }
    Ok(())
}

fn undo_writes(path: &Path, writes: &[UnsyncedWrite]) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    for (index, write) in writes.iter().enumerate().rev() {
        let end = if index == 0 { write.offset + rand::random_range(0..=write.length) } else { write.offset };
        let kept_end = (end - end % SECTOR_BYTES).max(write.offset);
        let old_bytes = write.old_bytes.get((kept_end - write.offset) as usize..).unwrap_or_default();
        file.write_all_at(old_bytes, kept_end)?;
        if let Some(old_length) = write.old_length {
            file.set_len(if kept_end > write.offset { old_length.max(kept_end) } else { old_length })?;
        }
    }
    Ok(())
}

/// Returns the space on the disk that holds `data_dir`. Measuring takes time, so it is only done if `can_fill` is set.
pub fn space(data_dir: &Path, can_fill: bool) -> io::Result<DiskSpace> {
    let used = if can_fill { used_bytes(data_dir)? } else { 0 };
    assert!(used <= DISK_BYTES, "P13: {} holds {used} bytes, more than its disk", data_dir.display());
    let limit = clock::current_node().and_then(|node| disk_of(node).free_bytes_limit);
    Ok(DiskSpace { free_bytes: limit.unwrap_or(DISK_BYTES - used), total_bytes: DISK_BYTES })
}

fn used_bytes(dir: &Path) -> io::Result<u64> {
    let mut sum = 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name() != SPILL_DIR && entry.file_name() != ACTIVITY_FILE {
            let metadata = entry.metadata()?;
            sum += if metadata.is_dir() { used_bytes(&entry.path())? } else { metadata.len() };
        }
    }
    Ok(sum)
}
