//! A small tmpfs mount for tests of full disks. Mounting needs root.

use std::path::{Path, PathBuf};
use std::process::Command;

/// A tmpfs of limited size, which is unmounted when it is dropped.
#[derive(Debug)]
pub struct SmallDisk {
    mount_point: PathBuf,
}

impl SmallDisk {
    /// Mounts a tmpfs of `mib` MiB at `mount_point`, which is created if necessary.
    ///
    /// # Errors
    /// Fails if this process may not mount file systems.
    pub fn mount(mount_point: &Path, mib: u32) -> Result<Self, String> {
        std::fs::create_dir_all(mount_point).map_err(|error| error.to_string())?;
        let size = format!("size={mib}m");
        let status = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(mount_point).status();
        match status {
            Ok(status) if status.success() => Ok(Self { mount_point: mount_point.to_owned() }),
            _ => Err(format!("there can be no disk of {mib} MiB at {}: that needs root", mount_point.display())),
        }
    }

    /// Returns whether this process runs as root, which mounting requires.
    pub fn is_supported() -> bool {
        rustix::process::geteuid().is_root()
    }

    /// Leaves the disk mounted with its content.
    pub fn keep(self) {
        std::mem::forget(self);
    }

    /// Allocates a filler file so that only `free_bytes` remain free.
    pub fn fill(&self, free_bytes: u64) {
        let file = std::fs::File::create(self.filler_path()).expect("the filler can be made");
        let stats = rustix::fs::statvfs(&self.mount_point).expect("the disk says how much it has");
        let free = stats.f_bavail * stats.f_frsize;
        let fallocate =
            rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, free.saturating_sub(free_bytes));
        fallocate.expect("there is as much as it says");
    }

    /// Frees the space that [`Self::fill`] has allocated.
    pub fn remove_filler(&self) {
        std::fs::remove_file(self.filler_path()).expect("it was filled");
    }

    fn filler_path(&self) -> PathBuf {
        self.mount_point.join("filler")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A lazy unmount lets nodes that are still running keep the disk until they exit.
        let unmounted = Command::new("umount").arg("--lazy").arg(&self.mount_point).status();
        if !unmounted.is_ok_and(|status| status.success()) {
            eprintln!("{} stays mounted", self.mount_point.display());
        }
    }
}
