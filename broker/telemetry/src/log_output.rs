//! Writes the log to standard error on its own thread, so that a reader which hangs cannot block the node.

use std::io::{self, Write};
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// Lines are dropped while this much waits. As much again may be in the middle of a write.
const MAX_QUEUED_BYTES: usize = 1 << 20;
/// How long [`flush`] waits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

struct QueuedLines {
    bytes: Vec<u8>,
    is_writing: bool,
    /// The lines that were dropped since the last report in the log.
    dropped_count: u64,
}

static QUEUE: Mutex<QueuedLines> = Mutex::new(QueuedLines { bytes: Vec::new(), is_writing: false, dropped_count: 0 });
static QUEUE_CHANGED: Condvar = Condvar::new();
pub(crate) static DROPPED_LINES: AtomicU64 = AtomicU64::new(0);

/// A writer to standard error that never blocks. Each write must consist of whole lines.
pub struct QueuedStderr;

impl Write for QueuedStderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        static WRITER: Once = Once::new();
        WRITER.call_once(|| drop(std::thread::Builder::new().name("log".into()).spawn(write_queued_lines)));
        let mut queue = QUEUE.lock();
        if queue.bytes.len() < MAX_QUEUED_BYTES {
            queue.bytes.extend_from_slice(line);
            QUEUE_CHANGED.notify_all();
        } else {
            queue.dropped_count += 1;
            DROPPED_LINES.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns how many lines were dropped, or could not be written, since the process started.
pub fn dropped_line_count() -> u64 {
    DROPPED_LINES.load(Ordering::Relaxed)
}

/// Waits briefly until all lines are written. Call it before the process ends.
pub fn flush() {
    let is_busy = |queue: &mut QueuedLines| queue.is_writing || !queue.bytes.is_empty();
    QUEUE_CHANGED.wait_while_for(&mut QUEUE.lock(), is_busy, FLUSH_TIMEOUT);
}

fn write_queued_lines() {
    loop {
        let (lines, dropped_count) = {
            let mut queue = QUEUE.lock();
            queue.is_writing = false;
            QUEUE_CHANGED.notify_all();
            QUEUE_CHANGED.wait_while(&mut queue, |queue| queue.bytes.is_empty());
            queue.is_writing = true;
            (std::mem::take(&mut queue.bytes), std::mem::take(&mut queue.dropped_count))
        };
        if io::stderr().write_all(&lines).is_err() {
            let line_count = lines.split_inclusive(|byte| *byte == b'\n').count();
            DROPPED_LINES.fetch_add(line_count as u64, Ordering::Relaxed);
        }
        if dropped_count > 0 {
            tracing::warn!(lines = dropped_count, "dropped log lines, because the log was not read fast enough");
        }
    }
}
