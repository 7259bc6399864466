//! Process metrics from the operating system and the allocator. The `process_…` names are the standard ones of
//! Prometheus client libraries.

use std::cell::Cell;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use mimalloc::MiMalloc;
use serde_json::Value;

use super::exposition::MetricsText;
use super::table;

/// What `metrics_process` reports for a resource without a limit.
const NO_RESOURCE_LIMIT: u64 = 0;

/// Appends the process metrics to `page`, omitting those that cannot be read.
pub fn collect(page: &mut MetricsText) {
    let process = metrics_process::collector::collect();
    if let Some(seconds) = process.cpu_seconds_total {
        page.add(&table::PROCESS_CPU, seconds);
    }
    let reported = [
        (&table::PROCESS_START, process.start_time_seconds),
        (&table::PROCESS_RESIDENT, process.resident_memory_bytes),
        (&table::PROCESS_VIRTUAL, process.virtual_memory_bytes),
        (&table::PROCESS_THREADS, process.threads),
        (&table::PROCESS_FDS, process.open_fds),
    ];
    for (metric, value) in reported {
        if let Some(value) = value {
            page.add(metric, value as f64);
        }
    }
    if let Some(limit) = process.max_fds {
        page.add(&table::PROCESS_MAX_FDS, if limit == NO_RESOURCE_LIMIT { f64::INFINITY } else { limit as f64 });
    }
    if let Some((committed, peak)) = allocator_stats() {
        page.add(&table::ALLOCATOR_COMMITTED, committed as f64);
        page.add(&table::ALLOCATOR_PEAK, peak as f64);
    }
}

/// Returns the number of open file descriptors and their limit, if both are known.
pub fn open_files_and_limit() -> Option<(u64, u64)> {
    let process = metrics_process::collector::collect();
    process.open_fds.zip(process.max_fds.filter(|limit| *limit != NO_RESOURCE_LIMIT))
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
