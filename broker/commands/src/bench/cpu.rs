//! Reads the CPU time of the broker's processes from `/proc`, for `--broker-pid`.

use std::fs;
use std::io;
use std::time::Duration;

use serde_json::{Value, json};

use super::error::BenchError;

/// The unit of CPU time in `/proc/PID/stat`, which is the same on all Linux systems.
const CLOCK_TICK: Duration = Duration::from_millis(10);

/// Measures the CPU time that the broker uses from now on.
pub struct CpuMeter {
    readings: Vec<CpuReading>,
}

/// The CPU time of all the broker's processes in one phase. It is unknown without `--broker-pid`.
pub struct CpuUsage(Option<Duration>);

/// The CPU time of one process so far, from two sources.
struct CpuReading {
    pid: u32,
    /// Includes threads that have exited, but user and system time are each rounded down to a [`CLOCK_TICK`].
    process: Duration,
    /// Has a resolution of nanoseconds, but includes only the threads that still exist.
    threads: Duration,
}

impl CpuMeter {
    pub fn start(pids: &[u32]) -> Result<CpuMeter, BenchError> {
        let readings = pids.iter().map(|&pid| CpuReading::read(pid)).collect::<Result<_, _>>()?;
        Ok(CpuMeter { readings })
    }

    pub fn stop(self) -> Result<CpuUsage, BenchError> {
        let mut total = None;
        for before in &self.readings {
            *total.get_or_insert_default() += CpuReading::read(before.pid)?.since(before);
        }
        Ok(CpuUsage(total))
    }
}

impl CpuUsage {
    /// Adds the CPU time for each of `count` operations to `report`, in microseconds.
    pub fn write_to(&self, report: &mut Value, count: u64) {
        if let Some(total) = self.0 {
            let each_ns = total.as_nanos() / u128::from(count.max(1));
            report["broker_cpu_us_each"] = json!(each_ns as f64 / 1_000.0);
        }
    }
}

impl CpuReading {
    fn read(pid: u32) -> Result<CpuReading, BenchError> {
        let error = |cause| BenchError::CpuTime { pid, cause };
        let process = process_time(pid).map_err(error)?;
        let threads = thread_time(pid).map_err(error)?;
        Ok(CpuReading { pid, process, threads })
    }

    /// Returns the precise difference, unless the coarse one shows that it misses threads that have exited.
    fn since(&self, before: &CpuReading) -> Duration {
        let coarse = self.process.saturating_sub(before.process);
        let precise = self.threads.checked_sub(before.threads);
        precise.filter(|precise| precise.abs_diff(coarse) <= 2 * CLOCK_TICK).unwrap_or(coarse)
    }
}

fn process_time(pid: u32) -> io::Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The command name is in parentheses and may contain spaces, so count the fields after it.
    let (_, fields) = stat.rsplit_once(')').ok_or(io::ErrorKind::InvalidData)?;
    let ticks = fields.split_whitespace().skip(11).take(2).map(str::parse::<u32>).sum::<Result<u32, _>>();
    Ok(CLOCK_TICK * ticks.map_err(io::Error::other)?)
}

fn thread_time(pid: u32) -> io::Result<Duration> {
    // A thread can exit before its file is read, and some kernels do not have the file.
    let nanoseconds = fs::read_dir(format!("/proc/{pid}/task"))?.filter_map(|thread| {
        let statistics = fs::read_to_string(thread.ok()?.path().join("schedstat")).ok()?;
        statistics.split(' ').next()?.parse::<u64>().ok()
    });
    Ok(Duration::from_nanos(nanoseconds.sum()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(process_ms: u64, threads_ms: u64) -> CpuReading {
        CpuReading { pid: 1, process: Duration::from_millis(process_ms), threads: Duration::from_millis(threads_ms) }
    }

    #[test]
    fn precise_time_is_used_unless_threads_have_exited() {
        let before = reading(100, 104);
        assert_eq!(reading(110, 107).since(&before), Duration::from_millis(3));
        assert_eq!(reading(300, 150).since(&before), Duration::from_millis(200));
        assert_eq!(reading(110, 50).since(&before), Duration::from_millis(10));
    }
}
