//! The thread of a simulation, and its watchdog.

use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tempfile::TempDir;

use crate::{c_library, clock, environment, machines};

/// Virtual time only passes while all tasks wait. If it stands still for this much real time, one of them never does.
const STANDSTILL_TIMEOUT: Duration = Duration::from_secs(120);
/// Unoptimized futures are large, and those of all nodes are polled on this stack.
const STACK_BYTES: usize = 64 << 20;

/// Runs `clients` in virtual time, together with the nodes that it [spawns](machines::spawn).
///
/// # Errors
/// If a task panics or never waits.
pub fn simulate<T: Send + 'static>(seed: u64, clients: impl AsyncFnOnce() -> T + Send + 'static) -> anyhow::Result<T> {
    // The first recorder calibrates a timer against the system's clock, which must still be real for that.
    rollcall_telemetry::init_metrics()?;
    environment::install();
    let (sender, result) = mpsc::channel();
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
        c_library::take_over_thread(seed);
        let (output_sender, output) = mpsc::channel();
        let clients = Box::pin(async move { drop(output_sender.send(clients().await)) });
        let result = machines::run(seed, clients).and_then(|()| Ok(output.try_recv()?));
        c_library::release_thread();
        drop(sender.send(result));
    })?;
    loop {
        let before = clock::step_time();
        match result.recv_timeout(STANDSTILL_TIMEOUT) {
            Err(RecvTimeoutError::Timeout) => {
                ensure!(clock::step_time() > before, "a task spins or blocks at {before:?}");
            }
            result => return result.context("the simulation has panicked")?,
        }
    }
}

/// Creates a directory for the nodes' files, in memory if that is possible.
pub fn ram_disk_dir() -> std::io::Result<TempDir> {
    let ram_disk = Some(PathBuf::from("/dev/shm")).filter(|dir| dir.is_dir());
    tempfile::tempdir_in(ram_disk.unwrap_or_else(std::env::temp_dir))
}
