//! Polls a file on disk, and reads it once it has changed and its writer has finished.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use rollcall_platform::WriteWatcher;
use rollcall_util::clock::wall_ms;
use rollcall_util::text::{self, TextEncodingError};

use super::content::{FileContent, FileContentError, FileParser};

/// The size limit of a file, whose content becomes one entry of the replicated log. It is enough for about 60,000
/// users.
const MAX_FILE_MIB: u64 = 8;

/// The inode, size and change time (seconds, nanoseconds) of a file, or `None` if it is missing. It also changes when
/// Kubernetes points a symlink at another file.
type FileStamp = Option<(u64, u64, i64, i64)>;

/// A polled file cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{path}: {kind}", path = .path.display())]
pub struct PollError {
    path: PathBuf,
    kind: PollErrorKind,
}

#[derive(Debug, thiserror::Error)]
enum PollErrorKind {
    #[error("a program is still writing it")]
    BeingWritten,
    #[error("it must be a file of at most {MAX_FILE_MIB} MiB")]
    NotFileOrTooLarge,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Encoding(#[from] TextEncodingError),
    #[error(transparent)]
    Content(#[from] FileContentError),
}

/// Detects changes of one file, and parses it.
pub struct FilePoller {
    parser: FileParser,
    path: PathBuf,
    /// The stamp at the last poll.
    stamp: FileStamp,
    /// Whether the file has been read since its stamp last changed.
    is_read: bool,
    /// Detects open writers. A partly written file can look complete, so it is not read while one exists.
    writers: WriteWatcher,
}

impl FilePoller {
    pub fn new(parser: FileParser, path: PathBuf) -> Self {
        let mut poller = FilePoller { parser, path, stamp: None, is_read: false, writers: WriteWatcher::default() };
        poller.refresh_stamp();
        poller
    }

    /// Returns the parsed file once after each change, as soon as it is unchanged between two polls. Otherwise returns
    /// `None`.
    pub fn poll(&mut self) -> Option<Result<FileContent, PollError>> {
        if self.refresh_stamp() || self.is_read {
            return None;
        }
        let read = if self.writers.is_being_written() {
            Err(PollErrorKind::BeingWritten)
        } else {
            self.is_read = true;
            self.read()
        };
        // Discard the result if the file changed while it was being read.
        (!self.refresh_stamp()).then(|| read.map_err(|kind| PollError { path: self.path.clone(), kind }))
    }

    /// Reads the file's stamp, and returns whether it has changed. If so, the file is marked as unread.
    fn refresh_stamp(&mut self) -> bool {
        let stamp = |file: Metadata| (file.ino(), file.size(), file.ctime(), file.ctime_nsec());
        let current_stamp = fs::metadata(&self.path).ok().map(stamp);
        if current_stamp == self.stamp {
            return false;
        }
        self.stamp = current_stamp;
        self.is_read = false;
        self.writers.watch(&self.path);
        true
    }

    fn read(&mut self) -> Result<FileContent, PollErrorKind> {
        let file = fs::metadata(&self.path)?;
        if !file.is_file() || file.len() > MAX_FILE_MIB << 20 {
            return Err(PollErrorKind::NotFileOrTooLarge);
        }
        let bytes = fs::read(&self.path);
        // Retry after an I/O error, which may be temporary, for example if the node has too many open files.
        self.is_read = bytes.is_ok();
        let text = text::decode(&bytes?)?;
        let modified = file.modified().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
        Ok(FileContent::parse(self.parser, &text, wall_ms().min(modified.as_millis() as u64))?)
    }
}
