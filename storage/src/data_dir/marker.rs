//! Small files whose presence records a state of the data directory across restarts.

use std::io;
use std::path::Path;

use crate::disk::{DiskFile, remove_file, sync_parent};

/// Returns a marker's text, or `None` if it does not exist.
pub(super) fn read(path: &Path) -> io::Result<Option<String>> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Durably creates or replaces a marker. A crash can leave its text incomplete.
pub(super) fn write(path: &Path, text: &str) -> io::Result<()> {
    let file = DiskFile::create(path)?;
    file.write_all_at(text.as_bytes(), 0)?;
    file.sync_all()?;
    sync_parent(path)
}

/// Durably removes a marker, if it exists.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    if path.try_exists()? { remove_file(path) } else { Ok(()) }
}
