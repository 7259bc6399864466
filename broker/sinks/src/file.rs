//! Writes events or messages to a file, one on each line. When the file is large, a new one is begun.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::format::Format;
use super::outcome::Outcome;
use super::record::Record;
use crate::destination::{Attempt, Batching, Destination, send_blocking};

pub struct File {
    path: PathBuf,
    /// At how many bytes a new file is begun.
    size: u64,
    /// How many older files are kept. The newest of them is `NAME.ndjson.1`.
    older: u32,
    format: Format,
}

impl File {
    pub fn new(path: PathBuf, size: u64, older: u32, format: Format) -> Self {
        File { path, size, older, format }
    }

    /// This blocks.
    fn send_batch(&self, records: &[Arc<Record>]) -> Outcome {
        match self.write(records) {
            Ok(()) => Outcome::Arrived,
            Err(error) => Outcome::later(format!("{}: {error}", self.path.display())),
        }
    }

    fn write(&self, records: &[Arc<Record>]) -> io::Result<()> {
        if let Some(directory) = self.path.parent() {
            fs::create_dir_all(directory)?;
        }
        if fs::metadata(&self.path).is_ok_and(|file| file.len() >= self.size) {
            self.begin_anew()?;
        }
        let mut lines = Vec::new();
        for record in records {
            // In JSON, a line break can only be white space.
            lines.extend(self.format.apply(record).body.into_iter().filter(|byte| !b"\r\n".contains(byte)));
            lines.push(b'\n');
        }
        let mut file = OpenOptions::new().create(true).append(true).open(&self.path)?;
        file.write_all(&lines)?;
        file.sync_data()
    }

    fn begin_anew(&self) -> io::Result<()> {
        let older = |number: u32| {
            let mut path = self.path.clone().into_os_string();
            path.push(format!(".{number}"));
            PathBuf::from(path)
        };
        for number in (1..self.older).rev() {
            match fs::rename(older(number), older(number + 1)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }
        if self.older == 0 { fs::remove_file(&self.path) } else { fs::rename(&self.path, older(1)) }
    }
}

impl Destination for File {
    fn batching(&self, config: &rollcall_config::Sinks) -> Batching {
        // One at a time, so that the lines of the file are in order.
        Batching { max_records: config.batch, ..Batching::ORDERED }
    }

    fn send(self: Arc<Self>, attempt: Attempt) -> BoxFuture<'static, Outcome> {
        send_blocking(move || self.send_batch(&attempt.records))
    }
}

#[cfg(test)]
mod tests {
    use rollcall_cluster::feed::Recorded;
    use rollcall_proto::schema::roster::Event;

    use super::*;
    use crate::cloudevents::Source;
    use crate::definition::{Mode, Sink};
    use rollcall_config::EventNode;

    #[test]
    fn a_large_file_makes_room_and_so_many_are_kept() {
        let folder = tempfile::tempdir().expect("a folder");
        let source = Arc::new(Source::new(None, "rollcall", 1, EventNode::Name));
        let format = Format { sink: Sink { mode: Mode::Native, ..Sink::default() }, source, status: None };
        let file = File::new(folder.path().join("a.ndjson"), 10, 2, format.clone());
        for seq in 1..=5 {
            let record = format.record_of(&Recorded::new(Event { seq, ..Event::default() }));
            assert!(matches!(file.send_batch(&[record.into()]), Outcome::Arrived));
        }
        let seq = |name: &str| {
            let text = fs::read_to_string(folder.path().join(name)).expect("it is there");
            serde_json::from_str::<serde_json::Value>(&text).expect("one line")["seq"].as_u64()
        };
        assert_eq!(["a.ndjson", "a.ndjson.1", "a.ndjson.2"].map(seq), [Some(5), Some(4), Some(3)]);
        assert_eq!(fs::read_dir(folder.path()).expect("a folder").count(), 3);
    }
}
