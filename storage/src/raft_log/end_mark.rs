//! The end mark: a small file that records how far the write-ahead log has been synced.
//!
//! A log that has lost its last records looks like one whose last write was torn by a crash, and this file
//! distinguishes the two. It is written after each sync of the log, but is itself synced only when it is created. After a
//! power cut it may be old, but it is never ahead.
//!
//! ```text
//! segment u64 | offset u64 | crc u32
//! ```

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use crate::disk::{DiskFile, FieldReader, sync_dir};

const FILE_NAME: &str = "end";

/// A position in the write-ahead log: a segment number and a byte offset in that segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WalPosition {
    pub segment: u64,
    pub offset: u64,
}

impl WalPosition {
    fn encode(self) -> [u8; 20] {
        let mut bytes = [0; 20];
        bytes[..8].copy_from_slice(&self.segment.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.offset.to_le_bytes());
        let crc = crc32fast::hash(&bytes[..16]);
        bytes[16..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }
}

/// The open end mark file.
pub(crate) struct EndMark(File);

impl EndMark {
    /// Reads the recorded position. Returns `None` if the file is missing or damaged.
    pub(crate) fn read(dir: &Path) -> Option<WalPosition> {
        let bytes = std::fs::read(dir.join(FILE_NAME)).ok()?;
        let mut fields = FieldReader(&bytes);
        let position = WalPosition { segment: fields.u64()?, offset: fields.u64()? };
        (position.encode() == *bytes).then_some(position)
    }

    /// Durably creates the file, unless it is intact.
    pub(crate) fn create_if_missing(dir: &Path, position: WalPosition) -> io::Result<()> {
        if Self::read(dir).is_some() {
            return Ok(());
        }
        let file = DiskFile::create(&dir.join(FILE_NAME))?;
        file.write_all_at(&position.encode(), 0)?;
        file.sync_all()?;
        sync_dir(dir)
    }

    pub(crate) fn open(dir: &Path) -> io::Result<EndMark> {
        OpenOptions::new().write(true).create(true).truncate(false).open(dir.join(FILE_NAME)).map(EndMark)
    }

    /// Records a position. Errors are ignored: an older mark is still true, and a failing disk fails the log itself.
    pub(crate) fn write(&self, position: WalPosition) {
        let _ = self.0.write_all_at(&position.encode(), 0);
    }
}
