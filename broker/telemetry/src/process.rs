//! Process metrics from the operating system and the allocator. The `process_…` names are the standard ones of
//! Prometheus client libraries.

use std::cell::Cell;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use mimalloc::MiMalloc;
use rollcall_platform::{open_descriptors, process_cpu_time, process_status};
use serde_json::Value;

use super::exposition::MetricsText;
use super::table;

/// Appends the process metrics to `page`, omitting those that cannot be read.
pub fn collect(page: &mut MetricsText) {
    page.add(&table::PROCESS_CPU, process_cpu_time().as_secs_f64());
    page.add(&table::PROCESS_START, *START_TIME_SECS);
    let status = process_status();
    let reported = [
        (&table::PROCESS_RESIDENT, status.resident_bytes),
        (&table::PROCESS_VIRTUAL, status.virtual_bytes),
        (&table::PROCESS_THREADS, status.threads),
    ];
    for (metric, value) in reported {
        if let Some(value) = value {
            page.add(metric, value as f64);
        }
    }
    if let Some(open) = open_descriptors() {
        page.add(&table::PROCESS_FDS, open as f64);
    }
    page.add(&table::PROCESS_MAX_FDS, open_file_limit().map_or(f64::INFINITY, |max_fds| max_fds as f64));
    if let Some((committed, peak)) = allocator_stats() {
        page.add(&table::ALLOCATOR_COMMITTED, committed as f64);
        page.add(&table::ALLOCATOR_PEAK, peak as f64);
    }
}

/// Returns the number of open file descriptors and their limit, if both are known.
pub fn open_files_and_limit() -> Option<(u64, u64)> {
    open_descriptors().zip(open_file_limit())
}

fn open_file_limit() -> Option<u64> {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current
}

/// The start time of the process, in seconds since the Unix epoch. It is set on first use, which `init_metrics` forces
/// at startup.
pub static START_TIME_SECS: LazyLock<f64> =
    LazyLock::new(|| SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64());

/// How often [`release_free_memory`] has been called.
static RELEASE_COUNT: AtomicU64 = AtomicU64::new(0);

/// Makes the allocator return its free pages to the system. By itself, it does that only after a delay, and while it is used.
pub fn release_free_memory() {
    RELEASE_COUNT.fetch_add(1, Ordering::Relaxed);
    release_thread_memory_if_due();
}

/// Follows up the last [`release_free_memory`] on this thread, once. Each thread has pages that no other can free.
#[expect(unsafe_code, reason = "the crate `mimalloc` does not wrap this function")]
pub fn release_thread_memory_if_due() {
    thread_local!(static SEEN_COUNT: Cell<u64> = const { Cell::new(0) });
    let count = RELEASE_COUNT.load(Ordering::Relaxed);
    if SEEN_COUNT.replace(count) != count {
        // SAFETY: any thread may call it at any time.
        unsafe { libmimalloc_sys::mi_collect(true) };
    }
}

/// Returns the allocator's current and peak committed bytes.
fn allocator_stats() -> Option<(u64, u64)> {
    let stats = MiMalloc::stats_json().ok()?;
    let stats: Value = serde_json::from_slice(stats.to_bytes()).ok()?;
    let process = &stats["process"];
    Some((process["commit_current"].as_u64()?, process["commit_peak"].as_u64()?))
}
