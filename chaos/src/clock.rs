//! Injects wall-clock offsets into processes under test.
//!
//! A preloaded library (`chaos/disk/clock.c`) adds the offset to every reading of the clock. Building it needs a C
//! compiler, `cc`.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use crate::disk::{compile_shared_library, path_to_string};

/// An adjustable offset for the wall clock of the processes that are started with [`SkewedClock::env`].
#[derive(Debug, Clone)]
pub struct SkewedClock {
    offset_file: PathBuf,
}

impl SkewedClock {
    /// Creates a clock with an offset of zero. The offset is stored in a file next to `dir`.
    pub fn for_data_dir(dir: &Path) -> Self {
        let clock = Self { offset_file: PathBuf::from(format!("{}.clock", dir.display())) };
        fs::write(&clock.offset_file, 0i64.to_ne_bytes()).expect("failed to create the clock offset file");
        clock
    }

    /// Returns the environment variables that make a process use this clock.
    pub fn env(&self) -> Vec<(String, String)> {
        vec![
            ("LD_PRELOAD".into(), path_to_string(preload_library())),
            ("CLOCK_OFFSET".into(), path_to_string(&self.offset_file)),
        ]
    }

    /// Sets the offset in seconds. It also applies to processes that are already running.
    pub fn set_offset(&self, seconds: i64) {
        // Write in place, because the preloaded library has the file mapped.
        let file =
            fs::File::options().write(true).open(&self.offset_file).expect("failed to open the clock offset file");
        file.write_all_at(&seconds.to_ne_bytes(), 0).expect("failed to write the clock offset");
    }
}

fn preload_library() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| compile_shared_library("clock", include_str!("../disk/clock.c")))
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::{Duration, SystemTime, UNIX_EPOCH};

    use super::*;

    fn reported_time(clock: &SkewedClock) -> i64 {
        let output = Command::new("date").arg("+%s").envs(clock.env()).output().expect("failed to run date");
        String::from_utf8_lossy(&output.stdout).trim().parse().expect("date printed no number")
    }

    #[test]
    fn process_sees_the_configured_offset() {
        let dir = tempfile::tempdir().expect("failed to create temp dir");
        let clock = SkewedClock::for_data_dir(&dir.path().join("node"));
        let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_secs() as i64;
        for offset in [0, -3600] {
            clock.set_offset(offset);
            let before = now();
            let reported = reported_time(&clock);
            assert!((before..=now()).contains(&(reported - offset)), "{reported} with an offset of {offset}");
        }
    }
}
