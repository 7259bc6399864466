//! Who records which client's packets on this node. Connections ask for it once, at their CONNECT, and are told when a
//! recording of their client begins later.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::mpsc;

/// Recordings that may run on a node at once.
pub const MOST_RECORDINGS: usize = 16;
/// Packets that wait for whoever reads a recording. Further ones are dropped, and counted.
pub const MOST_WAITING: usize = 1_000;

#[derive(Debug, Default)]
pub struct Recordings {
    running: Mutex<Vec<Arc<Recording>>>,
    count: AtomicUsize,
}

/// One client's packets, for one reader.
#[derive(Debug)]
pub struct Recording {
    client_id: String,
    lines: mpsc::Sender<String>,
    /// Packets that nobody has been told of yet.
    dropped: AtomicU64,
}

/// The reader's end: when it is dropped, the recording ends.
#[derive(Debug)]
pub struct Reader {
    lines: mpsc::Receiver<String>,
    recording: Arc<Recording>,
}

impl Recordings {
    /// `None` while there are [`MOST_RECORDINGS`].
    pub fn begin(&self, client_id: &str) -> Option<Reader> {
        let mut running = self.running.lock();
        running.retain(|recording| !recording.is_over());
        if running.len() >= MOST_RECORDINGS {
            return None;
        }
        let (sender, lines) = mpsc::channel(MOST_WAITING);
        let recording = Arc::new(Recording { client_id: client_id.into(), lines: sender, dropped: AtomicU64::new(0) });
        running.push(recording.clone());
        self.count.store(running.len(), Ordering::Release);
        Some(Reader { lines, recording })
    }

    /// Those of this client.
    pub fn of(&self, client_id: &str) -> Arc<[Arc<Recording>]> {
        if self.count.load(Ordering::Acquire) == 0 {
            return Arc::default();
        }
        let mut running = self.running.lock();
        running.retain(|recording| !recording.is_over());
        self.count.store(running.len(), Ordering::Release);
        running.iter().filter(|recording| recording.client_id == client_id).cloned().collect()
    }
}

impl Recording {
    /// Whether nobody reads it any more.
    pub fn is_over(&self) -> bool {
        self.lines.is_closed()
    }

    /// Adds a packet as a line of JSON, and before it how many were dropped since the last one.
    pub fn add(&self, line: &str) {
        let dropped = self.dropped.swap(0, Ordering::Relaxed);
        let is_told = dropped == 0 || self.lines.try_send(told(dropped)).is_ok();
        if !is_told || self.lines.try_send(line.to_owned()).is_err() {
            let untold = if is_told { 0 } else { dropped };
            self.dropped.fetch_add(untold + 1, Ordering::Relaxed);
        }
    }
}

fn told(dropped: u64) -> String {
    json!({ "dropped": dropped }).to_string()
}

impl Reader {
    /// The next line.
    pub async fn next(&mut self) -> Option<String> {
        self.lines.recv().await
    }

    /// Ends the recording. What has come before can still be read.
    pub fn close(&mut self) {
        self.lines.close();
    }

    /// What is left at the end, without waiting.
    pub fn last(&mut self) -> Option<String> {
        let dropped = || Some(self.recording.dropped.swap(0, Ordering::Relaxed)).filter(|dropped| *dropped > 0);
        self.lines.try_recv().ok().or_else(|| dropped().map(told))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_reader_is_told_how_many_packets_it_has_missed() {
        let recordings = Recordings::default();
        let mut reader = recordings.begin("pump-7").expect("there is room");
        assert!(recordings.of("pump-8").is_empty());
        let all = recordings.of("pump-7");
        let [recording] = &*all else { panic!("{all:?}") };
        (0..MOST_WAITING + 5).for_each(|number| recording.add(&number.to_string()));
        assert_eq!((reader.last().as_deref(), reader.last().as_deref()), (Some("0"), Some("1")));
        recording.add("later");
        let rest: Vec<String> = std::iter::from_fn(|| reader.last()).collect();
        assert_eq!(rest[rest.len() - 3..], ["999", r#"{"dropped":5}"#, "later"]);
        drop(reader);
        assert!(recording.is_over() && recordings.of("pump-7").is_empty());
    }

    #[test]
    fn only_so_many_run_at_once() {
        let recordings = Recordings::default();
        let mut readers: Vec<_> = (0..MOST_RECORDINGS).map(|_| recordings.begin("a")).collect();
        assert!(readers.iter().all(Option::is_some) && recordings.begin("b").is_none());
        readers.pop();
        assert!(recordings.begin("b").is_some());
    }
}
