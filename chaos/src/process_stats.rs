//! Reads the CPU time and memory of a process from `/proc`.

use std::fs;
use std::time::Duration;

use anyhow::Context as _;

/// The positions of `utime` and `stime` in `/proc/PID/stat`, counted after the command name, which may contain spaces.
const CPU_TIME_FIELDS: std::ops::Range<usize> = 11..13;
/// The unit of times in `/proc` (`USER_HZ`), which does not depend on the kernel's own tick.
const CLOCK_TICK: Duration = Duration::from_millis(10);

/// Returns the user and system CPU time of a process.
///
/// # Errors
/// Fails if there is no such process.
pub fn cpu_time(pid: u32) -> anyhow::Result<Duration> {
    let path = format!("/proc/{pid}/stat");
    let text = fs::read_to_string(&path).with_context(|| format!("failed to read {path}"))?;
    parse_cpu_ticks(&text).map(|ticks| CLOCK_TICK * ticks).with_context(|| format!("{path} has no times: {text}"))
}

/// Returns the resident memory of a process, in MiB.
///
/// # Errors
/// Fails if there is no such process.
pub fn resident_memory_mib(pid: u32) -> anyhow::Result<u64> {
    let path = format!("/proc/{pid}/status");
    let text = fs::read_to_string(&path).with_context(|| format!("failed to read {path}"))?;
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let size = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    size.map(|kib| kib >> 10).with_context(|| format!("{path} has no size: {text}"))
}

fn parse_cpu_ticks(text: &str) -> Option<u32> {
    let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
    fields.get(CPU_TIME_FIELDS)?.iter().map(|field| field.parse::<u32>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_ticks_are_parsed_after_any_command_name() {
        let line = "7 (a ) b) S 1 7 7 0 -1 4194560 100 0 0 0 31 11 0 0 20 0 1 0 5 6 7";
        assert_eq!(parse_cpu_ticks(line), Some(42));
        assert_eq!(parse_cpu_ticks("7 (a"), None);
    }

    #[test]
    fn busy_process_accumulates_cpu_time() {
        let pid = std::process::id();
        let before = cpu_time(pid).expect("failed to read own CPU time");
        while cpu_time(pid).expect("failed to read own CPU time") < before + CLOCK_TICK {}
    }
}
