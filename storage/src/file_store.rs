//! A content-addressed file store. A file is named by its SHA-256, gets that name only once it is complete and durable,
//! and never changes.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use sha2::{Digest as _, Sha256};

use crate::disk::{DiskFile, create_dir, remove_file};

/// The extension of files that are still being written.
const TEMP_EXTENSION: &str = "tmp";

/// A directory of immutable files, each named by its SHA-256.
#[derive(Debug)]
pub struct FileStore {
    dir: PathBuf,
    /// Gives each unfinished file a unique name.
    next_temp_number: AtomicU64,
}

/// An error finishing a [`PendingFile`].
#[derive(Debug, thiserror::Error)]
pub enum FileStoreError {
    #[error("the disk failed: {0}")]
    Io(#[from] io::Error),
    /// The content does not have the expected hash. The fields describe the actual content.
    #[error("the received file (SHA-256 {found}, {length} bytes) does not have the expected SHA-256")]
    HashMismatch { found: String, length: u64 },
}

/// Returns whether `text` is a valid file name in the store: 64 lowercase hexadecimal digits.
pub fn is_sha256(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b))
}

impl FileStore {
    /// Opens the store in `dir`, creating it if necessary, and deletes the unfinished files of an earlier run.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn open(dir: PathBuf) -> io::Result<Self> {
        create_dir(&dir)?;
        for item in std::fs::read_dir(&dir)? {
            let path = item?.path();
            if path.extension().is_some_and(|extension| extension == TEMP_EXTENSION) {
                std::fs::remove_file(path)?;
            }
        }
        Ok(FileStore { dir, next_temp_number: AtomicU64::new(0) })
    }

    /// Returns the path of the file with this hash, if it is stored.
    pub fn path(&self, sha256: &str) -> Option<PathBuf> {
        let path = self.dir.join(sha256);
        (is_sha256(sha256) && path.is_file()).then_some(path)
    }

    /// Returns the hashes of all stored files.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn list(&self) -> io::Result<Vec<String>> {
        let list = std::fs::read_dir(&self.dir)?.filter_map(|item| item.ok()?.file_name().into_string().ok());
        Ok(list.filter(|name| is_sha256(name)).collect())
    }

    /// Removes the file with this hash, if it is stored.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn remove(&self, sha256: &str) -> io::Result<()> {
        self.path(sha256).map_or(Ok(()), |path| remove_file(&path))
    }

    /// Starts writing a new file.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn begin(&self) -> io::Result<PendingFile> {
        let path = self.dir.join(format!("{}.{TEMP_EXTENSION}", self.next_temp_number.fetch_add(1, Ordering::Relaxed)));
        let file = DiskFile::create(&path)?;
        Ok(PendingFile { file: Some(file), dir: self.dir.clone(), hash: Sha256::new(), length: 0 })
    }
}

/// A file that is being written to a [`FileStore`]. It is deleted if it is dropped before [`Self::finish`].
pub struct PendingFile {
    /// `None` once the file has its final name.
    file: Option<DiskFile>,
    dir: PathBuf,
    hash: Sha256,
    length: u64,
}

impl PendingFile {
    /// Returns the number of bytes written so far.
    pub fn len(&self) -> u64 {
        self.length
    }

    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Appends bytes to the file.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let Some(file) = &self.file {
            file.write_all_at(bytes, self.length)?;
        }
        self.hash.update(bytes);
        self.length += bytes.len() as u64;
        Ok(())
    }

    /// Syncs the file, renames it to its SHA-256, and returns that hash.
    ///
    /// # Errors
    /// If the hash differs from `expected`, or the disk fails. The file is then deleted.
    pub fn finish(mut self, expected: Option<&str>) -> Result<String, FileStoreError> {
        let digest = std::mem::take(&mut self.hash).finalize();
        let found = hex::encode(digest);
        if expected.is_some_and(|expected| expected != found) {
            return Err(FileStoreError::HashMismatch { found, length: self.length });
        }
        if let Some(file) = &mut self.file {
            file.sync_all()?;
            file.rename_durably(&self.dir.join(&found))?;
        }
        self.file = None;
        Ok(found)
    }
}

impl Drop for PendingFile {
    fn drop(&mut self) {
        if let Some(file) = &self.file {
            // If this fails, the next start removes the file.
            let _ = std::fs::remove_file::<&Path>(file.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHA256_OF_ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

    #[test]
    fn file_is_found_by_hash_once_finished() {
        let tmp = tempfile::tempdir().unwrap();
        let files = FileStore::open(tmp.path().join("files")).unwrap();
        let mut file = files.begin().unwrap();
        file.write(b"a").unwrap();
        assert!(files.list().unwrap().is_empty());
        file.write(b"bc").unwrap();
        assert_eq!(file.finish(Some(SHA256_OF_ABC)).unwrap(), SHA256_OF_ABC);
        assert_eq!(std::fs::read(files.path(SHA256_OF_ABC).unwrap()).unwrap(), b"abc");
        files.remove(SHA256_OF_ABC).unwrap();
        assert!(files.path(SHA256_OF_ABC).is_none());
    }

    #[test]
    fn mismatched_or_abandoned_file_is_removed() {
        let tmp = tempfile::tempdir().unwrap();
        let files = FileStore::open(tmp.path().into()).unwrap();
        let mut file = files.begin().unwrap();
        file.write(b"abd").unwrap();
        assert!(matches!(file.finish(Some(SHA256_OF_ABC)), Err(FileStoreError::HashMismatch { length: 3, .. })));
        drop(files.begin().unwrap());
        std::fs::write(tmp.path().join("7.tmp"), "x").unwrap();
        let files = FileStore::open(tmp.path().into()).unwrap();
        assert_eq!(std::fs::read_dir(tmp.path()).unwrap().count(), 0);
        assert!(files.path("../../etc/passwd").is_none());
    }
}
