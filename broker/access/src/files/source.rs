//! A file on the disk, which is read when it has changed and its writer has finished.

use std::fs::{self, Metadata};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use rollcall_cluster::{text, wall_ms};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

use super::content::{Content, Kind};

/// The content is one entry of the replicated log. This is enough for about 60,000 users.
const MOST_MIB: u64 = 8;

/// Changes with the file, also where Kubernetes points a link to another one: inode, size and time of the last change.
/// `None` if the file is missing.
type Stamp = Option<(u64, u64, i64, i64)>;

pub struct Source {
    kind: Kind,
    path: PathBuf,
    /// At the last look.
    stamp: Stamp,
    is_read: bool,
    writers: Option<Writers>,
}

impl Source {
    pub fn new(kind: Kind, path: PathBuf) -> Self {
        // Without inotify, a writer counts as finished when the file has stopped changing.
        let events = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).ok();
        let writers = events.map(|events| Writers { events, watch: None, is_writing: false });
        let mut source = Source { kind, path, stamp: None, is_read: false, writers };
        source.has_changed();
        source
    }

    /// What the file says, once after each change, and only when it was the same at the look before.
    pub fn look(&mut self) -> Option<Result<Content, String>> {
        if self.has_changed() || self.is_read {
            return None;
        }
        let read = if self.writers.as_mut().is_some_and(Writers::is_writing) {
            Err("a program is still writing it".to_owned())
        } else {
            self.is_read = true;
            self.read()
        };
        (!self.has_changed()).then(|| read.map_err(|why| format!("{}: {why}", self.path.display())))
    }

    fn has_changed(&mut self) -> bool {
        let stamp = |file: Metadata| (file.ino(), file.size(), file.ctime(), file.ctime_nsec());
        let now = fs::metadata(&self.path).ok().map(stamp);
        if now == self.stamp {
            return false;
        }
        (self.stamp, self.is_read) = (now, false);
        if let Some(writers) = &mut self.writers {
            let watch =
                inotify::add_watch(&writers.events, &self.path, WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE).ok();
            // The writer of a file that was replaced no longer matters.
            writers.is_writing &= watch == writers.watch;
            writers.watch = watch;
        }
        true
    }

    fn read(&mut self) -> Result<Content, String> {
        let file = fs::metadata(&self.path).map_err(|error| error.to_string())?;
        if !file.is_file() || file.len() > MOST_MIB << 20 {
            return Err(format!("it must be a file of at most {MOST_MIB} MiB"));
        }
        let bytes = fs::read(&self.path);
        // Such an error may pass by itself, as when the node has too many open files.
        self.is_read = bytes.is_ok();
        let text = text::decoded(&bytes.map_err(|error| error.to_string())?).map_err(|error| error.to_string())?;
        let modified = file.modified().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
        Content::parse(self.kind, &text, wall_ms().min(modified.as_millis() as u64))
    }
}

/// Knows whether a program has written to the file and not closed it yet. The first lines of a file look like a whole one.
struct Writers {
    events: OwnedFd,
    watch: Option<i32>,
    is_writing: bool,
}

impl Writers {
    fn is_writing(&mut self) -> bool {
        let mut buffer = [MaybeUninit::uninit(); 1_024];
        let mut events = inotify::Reader::new(&self.events, &mut buffer);
        while let Ok(event) = events.next() {
            if Some(event.wd()) == self.watch || event.events().contains(ReadFlags::QUEUE_OVERFLOW) {
                self.is_writing = event.events().contains(ReadFlags::MODIFY);
            }
        }
        self.is_writing
    }
}
