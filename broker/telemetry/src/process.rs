//! What Linux and the allocator know about this process. The `process_…` names are those that all Prometheus clients
//! use.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use mimalloc::MiMalloc;
use serde_json::Value;

use super::page::Page;
use super::table;

/// Adds these metrics to the page. Those that cannot be read are left out.
pub fn look(page: &mut Page) {
    page.one(&table::PROCESS_CPU, cpu().as_secs_f64());
    page.one(&table::PROCESS_START, *STARTED);
    let status = status();
    let of_status = [
        (&table::PROCESS_RESIDENT, "VmRSS", KIB),
        (&table::PROCESS_VIRTUAL, "VmSize", KIB),
        (&table::PROCESS_THREADS, "Threads", 1.0),
    ];
    for (metric, field, unit) in of_status {
        if let Some(value) = number(&status, field) {
            page.one(metric, value as f64 * unit);
        }
    }
    if let Some(open) = open_descriptors() {
        page.one(&table::PROCESS_FDS, open as f64);
    }
    let most = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    page.one(&table::PROCESS_MAX_FDS, most.map_or(f64::INFINITY, |most| most as f64));
    if let Some((committed, peak)) = allocator() {
        page.one(&table::ALLOCATOR_COMMITTED, committed as f64);
        page.one(&table::ALLOCATOR_PEAK, peak as f64);
    }
}

const KIB: f64 = 1024.0;

/// The CPU time that the process has used.
pub fn cpu() -> Duration {
    let cpu = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(cpu.tv_sec as u64, cpu.tv_nsec as u32)
}

/// The resident memory, in bytes.
pub fn resident() -> Option<u64> {
    number(&status(), "VmRSS").map(|kib| kib << 10)
}

fn status() -> String {
    fs::read_to_string("/proc/self/status").unwrap_or_default()
}

/// When this was read for the first time, in seconds since 1970. The program does that when it starts.
pub static STARTED: LazyLock<f64> =
    LazyLock::new(|| SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64());

/// The number in a line such as `VmRSS:     1234 kB`.
fn number(status: &str, field: &str) -> Option<u64> {
    let rest = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// Since Linux 6.2, the size of the folder is their number. On older versions the folder has to be read, which is slow
/// if there are a million.
fn open_descriptors() -> Option<u64> {
    let size = fs::metadata("/proc/self/fd").ok()?.size();
    if size > 0 { Some(size) } else { Some(fs::read_dir("/proc/self/fd").ok()?.count() as u64) }
}

/// The bytes that the allocator holds now, and the most that it has ever held.
fn allocator() -> Option<(u64, u64)> {
    let stats = MiMalloc::stats_json().ok()?;
    let stats: Value = serde_json::from_slice(stats.to_bytes()).ok()?;
    let process = &stats["process"];
    Some((process["commit_current"].as_u64()?, process["commit_peak"].as_u64()?))
}
