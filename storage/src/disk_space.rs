//! Room on a disk: how much there is, and a part of it that is put by for when the rest is gone.

use std::io;
use std::path::{Path, PathBuf};

use crate::disk::{DiskFile, remove_file};

/// Bytes of a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// For programs without privileges.
    pub free_bytes: u64,
    pub total_bytes: u64,
}

impl DiskSpace {
    /// How much room the file system has that `path` is on.
    ///
    /// # Errors
    /// If it does not say.
    pub fn query(path: &Path) -> io::Result<DiskSpace> {
        let stat = rustix::fs::statvfs(path)?;
        Ok(DiskSpace { free_bytes: stat.f_bavail * stat.f_frsize, total_bytes: stat.f_blocks * stat.f_frsize })
    }
}

/// A file that holds nothing but its place. Given up, it lets the logs go on where others have filled the disk.
#[derive(Debug)]
pub struct DiskReserve {
    path: PathBuf,
    size_bytes: u64,
}

impl DiskReserve {
    /// `size` in bytes; nothing is put by yet.
    pub fn new(path: PathBuf, size_bytes: u64) -> DiskReserve {
        DiskReserve { path, size_bytes }
    }

    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    pub fn is_allocated(&self) -> bool {
        self.path.exists()
    }

    /// Puts the space by, unless it is.
    ///
    /// # Errors
    /// If there is not enough; nothing is put by then.
    pub fn allocate(&self) -> io::Result<()> {
        if self.size_bytes == 0 || self.is_allocated() {
            return Ok(());
        }
        // Some file systems take all there is before they find that it is not enough.
        if self.path.parent().is_some_and(|dir| DiskSpace::query(dir).is_ok_and(|space| space.free_bytes < self.size_bytes)) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let allocated = DiskFile::create(&self.path).and_then(|file| file.preallocate(self.size_bytes));
        allocated.inspect_err(|_| {
            // What is left of it would only be in the way; whoever cannot remove it hears of the first error.
            let _ = remove_file(&self.path);
        })
    }

    /// Makes room on the disk.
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
