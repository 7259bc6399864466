//! The data format of a directory, which decides which versions of the program can open it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::meta::{BODY_FILES_FORMAT, DataDirMeta, INITIAL_FORMAT};
use super::{META_FILE, write_meta};

/// A handle to the format of an open data directory. Clones share their state.
#[derive(Clone, Debug)]
pub struct DataFormat {
    dir: PathBuf,
    has_body_files: Arc<AtomicBool>,
}

impl DataFormat {
    pub(super) fn new(dir: &Path, number: u32) -> DataFormat {
        DataFormat { dir: dir.to_owned(), has_body_files: Arc::new((number >= BODY_FILES_FORMAT).into()) }
    }

    /// Returns the number in the meta file.
    pub fn number(&self) -> u32 {
        if self.has_body_files() { BODY_FILES_FORMAT } else { INITIAL_FORMAT }
    }

    /// Returns whether snapshots may refer to body files.
    pub fn has_body_files(&self) -> bool {
        self.has_body_files.load(Ordering::Acquire)
    }

    /// Durably raises the format to 2, after which older versions refuse the directory. A directory that is still being
    /// filled gets the format with its meta file.
    ///
    /// # Errors
    /// If the disk fails. The meta file then has either format.
    pub fn enable_body_files(&self) -> io::Result<()> {
        let path = self.dir.join(META_FILE);
        if path.try_exists()? {
            let meta =
                DataDirMeta::parse_correcting_one_bit(&path, &std::fs::read(&path)?).map_err(io::Error::other)?;
            write_meta(&self.dir, &DataDirMeta { format: BODY_FILES_FORMAT, ..meta })?;
        }
        self.has_body_files.store(true, Ordering::Release);
        Ok(())
    }
}
