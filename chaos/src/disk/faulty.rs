//! A disk whose writes and syncs fail, or take long, from some moment on: a library preloaded into the processes under test
//! (`chaos/disk/trouble.c`) looks at each of them for a file that says so.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use crate::disk::{compile_shared_library, path_to_string};

/// What fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskOperation {
    Write,
    Sync,
}

/// With which error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedErrno {
    /// An input or output error.
    Io = 5,
    /// No space is left on the device.
    Full = 28,
}

/// The disk below a directory.
#[derive(Debug, Clone)]
pub struct FaultyDisk {
    dir: PathBuf,
    control_file: PathBuf,
}

impl FaultyDisk {
    /// The file that says what fails lies beside the directory.
    pub fn for_data_dir(dir: &Path) -> Self {
        assert!(dir.is_absolute(), "{}", dir.display());
        Self { dir: dir.into(), control_file: PathBuf::from(format!("{}.trouble", dir.display())) }
    }

    /// The environment of a process whose disk can be made to fail.
    pub fn env(&self) -> Vec<(String, String)> {
        vec![
            ("LD_PRELOAD".into(), path_to_string(preload_library())),
            ("TROUBLE_DIR".into(), path_to_string(&self.dir)),
            ("TROUBLE_ORDER".into(), path_to_string(&self.control_file)),
        ]
    }

    /// From now on, until [`FaultyDisk::heal`].
    pub fn inject_error(&self, operation: DiskOperation, errno: InjectedErrno) {
        let letter = match operation {
            DiskOperation::Write => 'w',
            DiskOperation::Sync => 's',
        };
        self.write_command(letter, errno as u64);
    }

    /// Each sync takes so much longer from now on, until [`FaultyDisk::heal`] or [`FaultyDisk::inject_error`].
    pub fn slow_down(&self, delay: Duration) {
        self.write_command('d', delay.as_millis() as u64);
    }

    /// Syncs do not return until [`FaultyDisk::heal`] or another order.
    pub fn hang(&self) {
        self.write_command('h', 1);
    }

    fn write_command(&self, letter: char, number: u64) {
        // Whole at once, as the other side reads it at any time.
        let temp_path = self.control_file.with_extension("fresh");
        fs::write(&temp_path, format!("{letter} {number}")).expect("the order can be written");
        fs::rename(temp_path, &self.control_file).expect("the order can be put in place");
    }

    pub fn heal(&self) {
        fs::remove_file(&self.control_file).expect("there was trouble");
    }
}

fn preload_library() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| compile_shared_library("trouble", include_str!("../../disk/trouble.c")))
}
