//! File operations whose order and error handling decide what survives a crash.

use std::fs::{File, OpenOptions};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

#[cfg(test)]
use crate::fault::FaultInjector;

/// A large file is synced whenever this much has been written, because a sync of the write-ahead log can wait for all that is
/// on its way to the same disk.
pub(crate) const SYNC_INTERVAL_BYTES: usize = 256 << 10;

/// A file that is read and written at explicit offsets. Tests can inject faults into its writes and syncs.
#[derive(Debug)]
pub(crate) struct DiskFile {
    file: File,
    path: PathBuf,
    #[cfg(test)]
    faults: FaultInjector,
}

impl DiskFile {
    /// Creates the file, or truncates an existing one.
    pub(crate) fn create(path: &Path) -> io::Result<DiskFile> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
        Ok(DiskFile::from_parts(file, path))
    }

    pub(crate) fn open(path: &Path) -> io::Result<DiskFile> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        Ok(DiskFile::from_parts(file, path))
    }

    fn from_parts(file: File, path: &Path) -> DiskFile {
        DiskFile {
            file,
            path: path.to_path_buf(),
            #[cfg(test)]
            faults: FaultInjector::default(),
        }
    }

    #[cfg(test)]
    pub(crate) fn with_faults(mut self, faults: &FaultInjector) -> DiskFile {
        self.faults = faults.clone();
        self
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn into_file(self) -> File {
        self.file
    }

    /// Renames the file within its directory, and syncs the directory.
    pub(crate) fn rename_durably(&mut self, path: &Path) -> io::Result<()> {
        std::fs::rename(&self.path, path)?;
        self.path = path.to_path_buf();
        sync_parent(path)
    }

    pub(crate) fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        #[cfg(test)]
        self.faults.before_write(&self.file, bytes, offset)?;
        self.file.write_all_at(bytes, offset)
    }

    pub(crate) fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(bytes, offset)
    }

    pub(crate) fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    pub(crate) fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    /// Makes the written data durable (`fdatasync`).
    pub(crate) fn sync_data(&self) -> io::Result<()> {
        #[cfg(test)]
        self.faults.before_sync()?;
        self.file.sync_data()
    }

    /// Makes data and length durable (`fsync`).
    pub(crate) fn sync_all(&self) -> io::Result<()> {
        #[cfg(test)]
        self.faults.before_sync()?;
        self.file.sync_all()
    }

    /// Extends the file to `len` bytes and reserves its blocks. Later writes then do not change its length, and a full
    /// disk is detected here.
    ///
    /// If the file system cannot reserve blocks, only the length is set.
    pub(crate) fn preallocate(&self, len: u64) -> io::Result<()> {
        #[cfg(test)]
        self.faults.before_preallocate()?;
        rollcall_platform::preallocate(&self.file, len)
    }
}

/// Opens a file and drops its cached pages, so that reading it checks the disk and not the page cache.
pub(crate) fn open_uncached(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    rollcall_platform::drop_cached_pages(&file);
    Ok(file)
}

/// Returns whether an error from reading a stored file means that its content is wrong or lost. A lack of file
/// descriptors, memory or permissions says nothing about the content.
pub fn is_unreadable_content(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    /// The error number of a bad sector, which is the same on all Unix systems.
    const EIO: i32 = 5;
    matches!(error.kind(), InvalidData | NotFound | UnexpectedEof) || error.raw_os_error() == Some(EIO)
}

/// Syncs a directory, which makes created, renamed and removed entries durable.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Syncs the directory that contains `path`.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => sync_dir(dir),
        Some(_) | None => sync_dir(Path::new(".")),
    }
}

/// Creates a directory and its missing parents, durably.
pub(crate) fn create_dir(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> =
        dir.ancestors().take_while(|part| !part.as_os_str().is_empty() && !part.is_dir()).collect();
    std::fs::create_dir_all(dir)?;
    missing.into_iter().try_for_each(sync_parent)
}

/// Removes a file and syncs its directory, so that a crash cannot reorder consecutive removals.
pub(crate) fn remove_file(path: &Path) -> io::Result<()> {
    std::fs::remove_file(path)?;
    sync_parent(path)
}

/// Lists the files in `dir` that are named `<number><suffix>`, sorted by number. Deletes `.tmp` files, which a crash
/// has left behind.
pub(crate) fn numbered_files(dir: &Path, suffix: &str) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut found = Vec::new();
    for item in std::fs::read_dir(dir)? {
        let path = item?.path();
        let Some(name) = path.file_name().and_then(|name| name.to_str()) else { continue };
        if name.ends_with(".tmp") {
            std::fs::remove_file(&path)?;
        } else if let Some(number) = name.strip_suffix(suffix).and_then(|stem| stem.parse().ok()) {
            found.push((number, path));
        }
    }
    found.sort();
    Ok(found)
}

/// Returns a random checksum salt for a new file. It must differ from those of earlier files, but need not be secret.
pub(crate) fn random_salt(number: u64) -> u64 {
    RandomState::new().hash_one(number)
}

/// Reads little-endian integers from the front of a byte slice. Each method returns `None` if too few bytes are left.
pub(crate) struct FieldReader<'a>(pub(crate) &'a [u8]);

impl FieldReader<'_> {
    pub(crate) fn u8(&mut self) -> Option<u8> {
        let (first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*first)
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        let (first, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(u32::from_le_bytes(*first))
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        let (first, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(u64::from_le_bytes(*first))
    }
}
