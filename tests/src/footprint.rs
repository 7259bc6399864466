//! What a node takes of the machine: memory of its process, space of its folder.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

/// `st_blocks` counts these, whatever the file system's own blocks are.
const STAT_BLOCK_BYTES: u64 = 512;

/// Bytes: the most memory the process ever had resident.
pub fn peak_memory_bytes(pid: u32) -> u64 {
    read_status_bytes(pid, "VmHWM:")
}

/// The processor time that the threads of the process have had which it has now.
pub fn cpu_time(pid: u32) -> Duration {
    Duration::from_nanos(sum_schedstat_field(pid, 0))
}

/// How often these threads have got a processor.
pub fn wake_up_count(pid: u32) -> u64 {
    sum_schedstat_field(pid, 2)
}

/// The sum of one field of the scheduler's statistics, over all threads.
fn sum_schedstat_field(pid: u32, field: usize) -> u64 {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("the process runs");
    let of_thread = |thread: std::io::Result<std::fs::DirEntry>| {
        // A thread may end while they are counted.
        let schedstat = std::fs::read_to_string(thread.ok()?.path().join("schedstat")).ok()?;
        schedstat.split_whitespace().nth(field)?.parse::<u64>().ok()
    };
    threads.filter_map(of_thread).sum()
}

/// Bytes: the memory the process has resident.
pub fn resident_memory_bytes(pid: u32) -> u64 {
    read_status_bytes(pid, "VmRSS:")
}

fn read_status_bytes(pid: u32, key: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the process runs");
    let line = status.lines().find_map(|line| line.strip_prefix(key)).expect("Linux tells it");
    let kilobytes = line.trim().strip_suffix(" kB").expect("in kB");
    kilobytes.parse::<u64>().expect("a number") << 10
}

/// Bytes on disk of everything below the folder. Files that go while they are counted count nothing.
pub fn disk_usage_bytes(dir: &Path) -> u64 {
    let Ok(items) = std::fs::read_dir(dir) else { return 0 };
    let size = |path: &Path| match std::fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => disk_usage_bytes(path),
        Ok(metadata) => metadata.blocks() * STAT_BLOCK_BYTES,
        Err(_) => 0,
    };
    items.flatten().map(|item| size(&item.path())).sum()
}
