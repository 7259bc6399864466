//! A disk in memory, as small as a run wants it. Only root can make one.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Mounted until it is dropped.
#[derive(Debug)]
pub struct SmallDisk {
    mount_point: PathBuf,
}

impl SmallDisk {
    /// # Errors
    /// Who runs this is not root, or may not mount anything all the same.
    pub fn mount(mount_point: &Path, mib: u32) -> Result<Self, String> {
        std::fs::create_dir_all(mount_point).map_err(|error| error.to_string())?;
        let size = format!("size={mib}m");
        let status = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(mount_point).status();
        match status {
            Ok(status) if status.success() => Ok(Self { mount_point: mount_point.to_owned() }),
            _ => Err(format!("there can be no disk of {mib} MiB at {}: that needs root", mount_point.display())),
        }
    }

    pub fn is_supported() -> bool {
        rustix::process::geteuid().is_root()
    }

    /// Leaves it mounted, with what is on it.
    pub fn keep(self) {
        std::mem::forget(self);
    }

    /// Leaves so many bytes free, by a file of the test's own.
    pub fn fill(&self, free_bytes: u64) {
        let file = std::fs::File::create(self.filler_path()).expect("the filler can be made");
        let stats = rustix::fs::statvfs(&self.mount_point).expect("the disk says how much it has");
        let free = stats.f_bavail * stats.f_frsize;
        let fallocate = rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, free.saturating_sub(free_bytes));
        fallocate.expect("there is as much as it says");
    }

    /// Gives back what [`Self::fill`] has taken.
    pub fn remove_filler(&self) {
        std::fs::remove_file(self.filler_path()).expect("it was filled");
    }

    fn filler_path(&self) -> PathBuf {
        self.mount_point.join("filler")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Nodes that still run keep it until they end.
        let unmounted = Command::new("umount").arg("--lazy").arg(&self.mount_point).status();
        if !unmounted.is_ok_and(|status| status.success()) {
            eprintln!("{} stays mounted", self.mount_point.display());
        }
    }
}
