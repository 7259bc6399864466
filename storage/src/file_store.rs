//! Files by what is in them: named by their SHA-256, whole and durable before they have that name, never changed.

use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use sha2::{Digest as _, Sha256};

use crate::disk::{DiskFile, create_dir, remove_file};

const TEMP_EXTENSION: &str = "tmp";

/// A folder of them.
#[derive(Debug)]
pub struct FileStore {
    dir: PathBuf,
    /// Numbers those that are being written.
    next_temp_number: AtomicU64,
}

#[derive(Debug, thiserror::Error)]
pub enum FileStoreError {
    #[error("the disk failed: {0}")]
    Io(#[from] io::Error),
    #[error("what came has another SHA-256 ({found}) or length ({length}) than was said")]
    HashMismatch { found: String, length: u64 },
}

/// Whether a text can be the name of one: 64 digits of `0-9 a-f`.
pub fn is_sha256(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b))
}

impl FileStore {
    /// Removes what an earlier run left unfinished.
    ///
    /// # Errors
    /// When the disk fails.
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

    /// Where it is, if it is here.
    pub fn path(&self, sha256: &str) -> Option<PathBuf> {
        let path = self.dir.join(sha256);
        (is_sha256(sha256) && path.is_file()).then_some(path)
    }

    /// # Errors
    /// When the disk fails.
    pub fn list(&self) -> io::Result<Vec<String>> {
        let list = std::fs::read_dir(&self.dir)?.filter_map(|item| item.ok()?.file_name().into_string().ok());
        Ok(list.filter(|name| is_sha256(name)).collect())
    }

    /// # Errors
    /// When the disk fails; it is no error if there is no such file.
    pub fn remove(&self, sha256: &str) -> io::Result<()> {
        self.path(sha256).map_or(Ok(()), |path| remove_file(&path))
    }

    /// # Errors
    /// When the disk fails.
    pub fn begin(&self) -> io::Result<PendingFile> {
        let path = self.dir.join(format!("{}.{TEMP_EXTENSION}", self.next_temp_number.fetch_add(1, Ordering::Relaxed)));
        let file = DiskFile::create(&path)?;
        Ok(PendingFile { file: Some(file), dir: self.dir.clone(), hash: Sha256::new(), length: 0 })
    }
}

/// One that is being written; dropped, it is gone.
pub struct PendingFile {
    /// `None` once it has its name.
    file: Option<DiskFile>,
    dir: PathBuf,
    hash: Sha256,
    length: u64,
}

impl PendingFile {
    pub fn len(&self) -> u64 {
        self.length
    }

    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// # Errors
    /// When the disk fails.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let Some(file) = &self.file {
            file.write_all_at(bytes, self.length)?;
        }
        self.hash.update(bytes);
        self.length += bytes.len() as u64;
        Ok(())
    }

    /// Its SHA-256, by which it is found from now on; where one is `expected`, it must be that.
    ///
    /// # Errors
    /// [`FileStoreError`]; the file is gone then.
    pub fn finish(mut self, expected: Option<&str>) -> Result<String, FileStoreError> {
        let digest = std::mem::take(&mut self.hash).finalize();
        let found = digest.iter().fold(String::new(), |mut text, byte| {
            // Into memory it cannot fail.
            let _ = write!(text, "{byte:02x}");
            text
        });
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
            // If it stays, the next start removes it.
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
