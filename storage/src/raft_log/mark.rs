//! Marks: two small files that each record a position which the write-ahead log has reached.
//!
//! A log that has lost its last records looks like one whose last write was torn by a crash, and the marks distinguish
//! the two. A mark is written after the log has been synced, so it is never ahead.
//!
//! ```text
//! segment u64 | offset u64 | crc u32
//! ```

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use crate::disk::{DiskFile, FieldReader, sync_dir};

/// The mark of the last synced record's end. It is synced only when it is created, so it may be old after a power cut.
pub(crate) const END_MARK: &str = "end";
/// The mark of the last segment's file size. It changes rarely and is always synced, so it reveals a truncated or
/// missing file even after a power cut.
pub(crate) const SIZE_MARK: &str = "size";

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

/// The open file of [`END_MARK`] or [`SIZE_MARK`].
pub(crate) struct WalMark {
    file: File,
    /// The position that was last synced through this handle.
    synced: Option<WalPosition>,
}

impl WalMark {
    /// Reads the recorded position. Returns `None` if the file is missing or damaged.
    pub(crate) fn read(dir: &Path, name: &str) -> Option<WalPosition> {
        let bytes = std::fs::read(dir.join(name)).ok()?;
        let mut fields = FieldReader(&bytes);
        let position = WalPosition { segment: fields.u64()?, offset: fields.u64()? };
        (position.encode() == *bytes).then_some(position)
    }

    /// Durably creates the file, unless it is intact.
    pub(crate) fn create_if_missing(dir: &Path, name: &str, position: WalPosition) -> io::Result<()> {
        if Self::read(dir, name).is_some() {
            return Ok(());
        }
        let file = DiskFile::create(&dir.join(name))?;
        file.write_all_at(&position.encode(), 0)?;
        file.sync_all()?;
        sync_dir(dir)
    }

    pub(crate) fn open(dir: &Path, name: &str) -> io::Result<WalMark> {
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(dir.join(name))?;
        Ok(WalMark { file, synced: None })
    }

    /// Records a position. Errors are ignored: an older mark is still true, and a failing disk fails the log itself.
    pub(crate) fn write(&self, position: WalPosition) {
        let _ = self.file.write_all_at(&position.encode(), 0);
    }

    /// Records a position and syncs it, unless it has not changed.
    pub(crate) fn write_durably(&mut self, position: WalPosition) -> io::Result<()> {
        if self.synced != Some(position) {
            self.file.write_all_at(&position.encode(), 0)?;
            self.file.sync_data()?;
            self.synced = Some(position);
        }
        Ok(())
    }
}
