//! The last lines of this process's log, for operators who ask over HTTP.

use std::collections::VecDeque;
use std::io;

use parking_lot::Mutex;
use rollcall_util::clock::wall_ms;
use tracing::{Level, Metadata, Subscriber};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::{Layer, filter};

/// How many lines are kept, and how many bytes they may have together.
pub const MOST_LINES: usize = 5_000;
pub const MOST_BYTES: usize = 2 << 20;

/// The lines of this process. There is one log, as there is one recorder of metrics.
pub static TAIL: Tail = Tail(Mutex::new(Lines { lines: VecDeque::new(), bytes: 0 }));

pub struct Tail(Mutex<Lines>);

#[derive(Default)]
struct Lines {
    lines: VecDeque<Line>,
    bytes: usize,
}

#[derive(Clone, Debug)]
pub struct Line {
    /// Milliseconds since 1970.
    pub at: u64,
    pub level: Level,
    /// As in the log in JSON.
    pub json: Box<str>,
}

/// Adds each event to [`TAIL`]. Libraries may log what they send and receive below the level `info`: that is left out.
pub fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    let is_kept = |about: &Metadata<'_>| *about.level() <= Level::INFO || about.target().starts_with("rollcall");
    let layer = tracing_subscriber::fmt::layer().json().flatten_event(true).with_writer(&TAIL);
    layer.with_filter(filter::filter_fn(is_kept))
}

impl Tail {
    /// The last `most` lines that match, the oldest first. `level`: the least important that counts. `search`: what the line
    /// has to contain, in small or capital letters.
    pub fn find(&self, level: Level, search: &str, most: usize) -> Vec<Line> {
        let search = search.to_lowercase();
        let lines = self.0.lock();
        let matches =
            |line: &&Line| line.level <= level && (search.is_empty() || line.json.to_lowercase().contains(&search));
        let mut found: Vec<Line> = lines.lines.iter().rev().filter(matches).take(most).cloned().collect();
        found.reverse();
        found
    }
}

impl Lines {
    fn add(&mut self, line: Line) {
        self.bytes += line.json.len();
        self.lines.push_back(line);
        while self.lines.len() > MOST_LINES || self.bytes > MOST_BYTES {
            self.bytes -= self.lines.pop_front().map_or(self.bytes, |line| line.json.len());
        }
    }
}

/// Takes one line, which the subscriber writes in one piece.
pub struct Pen {
    tail: &'static Tail,
    level: Level,
}

impl MakeWriter<'_> for &'static Tail {
    type Writer = Pen;

    fn make_writer(&self) -> Pen {
        Pen { tail: self, level: Level::INFO }
    }

    fn make_writer_for(&self, about: &Metadata<'_>) -> Pen {
        Pen { tail: self, level: *about.level() }
    }
}

impl io::Write for Pen {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let json = String::from_utf8_lossy(line).trim_end().into();
        self.tail.0.lock().add(Line { at: wall_ms(), level: self.level, json });
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(level: Level, text: &str) -> Line {
        Line { at: 0, level, json: text.into() }
    }

    #[test]
    fn the_oldest_lines_go_when_there_are_too_many_or_they_are_too_long() {
        let mut lines = Lines::default();
        (0..MOST_LINES + 10).for_each(|number| lines.add(line(Level::INFO, &number.to_string())));
        assert_eq!((lines.lines.len(), &*lines.lines[0].json), (MOST_LINES, "10"));
        let long = "x".repeat(MOST_BYTES / 2);
        (0..3).for_each(|_| lines.add(line(Level::INFO, &long)));
        assert_eq!((lines.lines.len(), lines.bytes), (2, MOST_BYTES));
        lines.add(line(Level::INFO, &"x".repeat(MOST_BYTES + 1)));
        assert_eq!((lines.lines.len(), lines.bytes), (0, 0));
    }

    #[test]
    fn the_latest_lines_of_a_level_that_contain_a_word_are_found() {
        let tail = Tail(Mutex::default());
        let levels = [Level::ERROR, Level::WARN, Level::INFO, Level::WARN];
        levels
            .into_iter()
            .zip(["Disk", "disk", "disk", "net"])
            .for_each(|(level, text)| tail.0.lock().add(line(level, text)));
        let found = |level, search, most| {
            tail.find(level, search, most).iter().map(|line| line.json.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(found(Level::WARN, "DISK", 9), ["Disk", "disk"]);
        assert_eq!(found(Level::TRACE, "", 2), ["disk", "net"]);
    }
}
