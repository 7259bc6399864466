//! Keeps the latest log lines in memory, so that operators can read them through the admin API.

use std::collections::VecDeque;
use std::io;

use parking_lot::Mutex;
use rollcall_util::clock::wall_ms;
use tracing::{Level, Metadata, Subscriber};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::{Layer, filter};

use crate::log_format::json_layer;

/// Maximum number of lines kept.
pub const MAX_TAIL_LINES: usize = 5_000;
/// Maximum total size of the lines kept.
pub const MAX_TAIL_BYTES: usize = 2 << 20;

/// The log tail of this process. It is global because the `tracing` subscriber is.
pub static LOG_TAIL: LogTail = LogTail(Mutex::new(LineBuffer { lines: VecDeque::new(), bytes: 0 }));

/// A bounded, searchable buffer of the latest log lines.
pub struct LogTail(Mutex<LineBuffer>);

#[derive(Default)]
struct LineBuffer {
    lines: VecDeque<TailLine>,
    bytes: usize,
}

/// One line in the [`LogTail`].
#[derive(Clone, Debug)]
pub struct TailLine {
    /// When the line was logged, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    pub level: Level,
    /// The line as the JSON log prints it.
    pub json: Box<str>,
}

/// Returns a `tracing` layer that appends events to [`LOG_TAIL`]. Events of other crates below `info` are dropped,
/// because they may contain the data that those crates send and receive.
pub fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    let is_kept =
        |metadata: &Metadata<'_>| *metadata.level() <= Level::INFO || metadata.target().starts_with("rollcall");
    json_layer(&LOG_TAIL).with_filter(filter::filter_fn(is_kept))
}

impl LogTail {
    /// Returns the last `limit` lines that are at least as severe as `level` and contain `search`, ignoring case. The
    /// oldest comes first.
    pub fn find(&self, level: Level, search: &str, limit: usize) -> Vec<TailLine> {
        let search = search.to_lowercase();
        let lines = self.0.lock();
        let matches =
            |line: &&TailLine| line.level <= level && (search.is_empty() || line.json.to_lowercase().contains(&search));
        let mut found: Vec<TailLine> = lines.lines.iter().rev().filter(matches).take(limit).cloned().collect();
        found.reverse();
        found
    }
}

impl LineBuffer {
    fn add(&mut self, line: TailLine) {
        self.bytes += line.json.len();
        self.lines.push_back(line);
        while self.lines.len() > MAX_TAIL_LINES || self.bytes > MAX_TAIL_BYTES {
            self.bytes -= self.lines.pop_front().map_or(self.bytes, |line| line.json.len());
        }
    }
}

/// Appends one log line to a [`LogTail`]. It relies on the subscriber writing each line in one call.
pub struct TailWriter {
    tail: &'static LogTail,
    level: Level,
}

impl MakeWriter<'_> for &'static LogTail {
    type Writer = TailWriter;

    fn make_writer(&self) -> TailWriter {
        TailWriter { tail: self, level: Level::INFO }
    }

    fn make_writer_for(&self, metadata: &Metadata<'_>) -> TailWriter {
        TailWriter { tail: self, level: *metadata.level() }
    }
}

impl io::Write for TailWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let json = String::from_utf8_lossy(line).trim_end().into();
        self.tail.0.lock().add(TailLine { at_ms: wall_ms(), level: self.level, json });
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(level: Level, text: &str) -> TailLine {
        TailLine { at_ms: 0, level, json: text.into() }
    }

    #[test]
    fn oldest_lines_are_evicted_over_line_or_byte_limit() {
        let mut lines = LineBuffer::default();
        (0..MAX_TAIL_LINES + 10).for_each(|number| lines.add(line(Level::INFO, &number.to_string())));
        assert_eq!((lines.lines.len(), &*lines.lines[0].json), (MAX_TAIL_LINES, "10"));
        let long = "x".repeat(MAX_TAIL_BYTES / 2);
        (0..3).for_each(|_| lines.add(line(Level::INFO, &long)));
        assert_eq!((lines.lines.len(), lines.bytes), (2, MAX_TAIL_BYTES));
        lines.add(line(Level::INFO, &"x".repeat(MAX_TAIL_BYTES + 1)));
        assert_eq!((lines.lines.len(), lines.bytes), (0, 0));
    }

    #[test]
    fn find_filters_by_level_and_search_text() {
        let tail = LogTail(Mutex::default());
        let levels = [Level::ERROR, Level::WARN, Level::INFO, Level::WARN];
        levels
            .into_iter()
            .zip(["Disk", "disk", "disk", "net"])
            .for_each(|(level, text)| tail.0.lock().add(line(level, text)));
        let found = |level, search, limit| {
            tail.find(level, search, limit).iter().map(|line| line.json.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(found(Level::WARN, "DISK", 9), ["Disk", "disk"]);
        assert_eq!(found(Level::TRACE, "", 2), ["disk", "net"]);
    }
}
