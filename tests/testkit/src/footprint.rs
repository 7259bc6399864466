//! Measures a node's resource usage: CPU time and memory from `/proc`, and disk space.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

/// The unit of `st_blocks`, regardless of the file system's block size.
const STAT_BLOCK_BYTES: u64 = 512;

/// Returns the peak resident memory of a process.
pub fn peak_memory_bytes(pid: u32) -> u64 {
    read_status_bytes(pid, "VmHWM:")
}

/// Returns the CPU time of a process's current threads. Threads that have exited do not count.
pub fn cpu_time(pid: u32) -> Duration {
    Duration::from_nanos(sum_schedstat_field(pid, 0))
}

/// Returns how many times a process's current threads were scheduled onto a CPU.
pub fn wake_up_count(pid: u32) -> u64 {
    sum_schedstat_field(pid, 2)
}

/// Sums one field of `schedstat` over all threads of a process.
fn sum_schedstat_field(pid: u32, field: usize) -> u64 {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("failed to list the process's threads");
    let of_thread = |thread: std::io::Result<std::fs::DirEntry>| {
        // A thread may end while they are counted.
        let schedstat = std::fs::read_to_string(thread.ok()?.path().join("schedstat")).ok()?;
        schedstat.split_whitespace().nth(field)?.parse::<u64>().ok()
    };
    threads.filter_map(of_thread).sum()
}

/// Returns the current resident memory of a process.
pub fn resident_memory_bytes(pid: u32) -> u64 {
    read_status_bytes(pid, "VmRSS:")
}

fn read_status_bytes(pid: u32, key: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("failed to read the process's status");
    let line = status.lines().find_map(|line| line.strip_prefix(key)).expect("the process's status lacks the field");
    let kilobytes = line.trim().strip_suffix(" kB").expect("the size is not in kB");
    kilobytes.parse::<u64>().expect("the size is not a number") << 10
}

/// Returns the disk space used below `dir`. Files that are deleted during the scan count as zero.
pub fn disk_usage_bytes(dir: &Path) -> u64 {
    let Ok(items) = std::fs::read_dir(dir) else { return 0 };
    let size = |path: &Path| match std::fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => disk_usage_bytes(path),
        Ok(metadata) => metadata.blocks() * STAT_BLOCK_BYTES,
        Err(_) => 0,
    };
    items.flatten().map(|item| size(&item.path())).sum()
}
