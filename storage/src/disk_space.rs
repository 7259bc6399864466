//! A reserve of disk space that can be released when the disk is full.

use std::io;
use std::path::PathBuf;

pub use rollcall_platform::environment::DiskSpace;

use crate::disk::{DiskFile, remove_file};

/// A placeholder file that only occupies disk space. Releasing it lets the logs continue when other programs have
/// filled the disk.
#[derive(Debug)]
pub struct DiskReserve {
    path: PathBuf,
    size_bytes: u64,
}

impl DiskReserve {
    /// Creates a handle to the reserve file. No space is allocated yet.
    pub fn new(path: PathBuf, size_bytes: u64) -> DiskReserve {
        DiskReserve { path, size_bytes }
    }

    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns whether the reserve file exists.
    pub fn is_allocated(&self) -> bool {
        self.path.exists()
    }

    /// Creates the reserve file and allocates its space, unless it exists or its size is 0.
    ///
    /// # Errors
    /// If there is not enough free space. No file is left behind then.
    pub fn allocate(&self) -> io::Result<()> {
        if self.size_bytes == 0 || self.is_allocated() {
            return Ok(());
        }
        // Check first, because some file systems take all remaining space before they report that it is not enough.
        if self
            .path
            .parent()
            .is_some_and(|dir| DiskSpace::query(dir).is_ok_and(|space| space.free_bytes < self.size_bytes))
        {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let allocated = DiskFile::create(&self.path).and_then(|file| file.preallocate(self.size_bytes));
        allocated.inspect_err(|_| {
            // A partial file would only waste space. If removing it fails too, the first error is the one to report.
            let _ = remove_file(&self.path);
        })
    }

    /// Deletes the reserve file, which frees its space.
    ///
    /// # Errors
    /// If the file cannot be removed.
    pub fn release(&self) -> io::Result<()> {
        if self.is_allocated() { remove_file(&self.path) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_occupies_disk_space_until_released() {
        use std::os::unix::fs::MetadataExt as _;
        let dir = tempfile::tempdir().unwrap();
        let reserve = DiskReserve::new(dir.path().join("reserve"), 1 << 20);
        assert!(!reserve.is_allocated());
        for _ in 0..2 {
            reserve.allocate().unwrap();
            let blocks = std::fs::metadata(dir.path().join("reserve")).unwrap().blocks();
            assert!(blocks * 512 >= 1 << 20, "{blocks} blocks");
        }
        reserve.release().unwrap();
        reserve.release().unwrap();
        assert!(!reserve.is_allocated());
    }

    #[test]
    fn failed_allocation_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let space = DiskSpace::query(dir.path()).unwrap();
        assert!(space.free_bytes > 0 && space.free_bytes <= space.total_bytes);
        let reserve = DiskReserve::new(dir.path().join("reserve"), space.total_bytes * 2);
        reserve.allocate().unwrap_err();
        assert!(!reserve.is_allocated());
        DiskReserve::new(dir.path().join("none"), 0).allocate().unwrap();
        assert!(!dir.path().join("none").exists());
    }
}
