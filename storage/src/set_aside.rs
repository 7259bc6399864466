//! Keeps the files that a repair has replaced, in case they hold the only copy of something.

use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::disk::{create_dir, numbered_files, sync_dir, sync_parent};

/// The name of the directory in a data directory.
pub(crate) const SET_ASIDE_DIR: &str = "set-aside";

/// The directory with one folder for each repair, named after its Unix time in milliseconds. The node never reads them.
#[derive(Clone, Debug)]
pub struct SetAsideDir(PathBuf);

impl SetAsideDir {
    pub fn in_data_dir(data_dir: &Path) -> Self {
        SetAsideDir(data_dir.join(SET_ASIDE_DIR))
    }

    /// Durably moves those of `paths` that exist to a new folder, in order, and logs where.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn move_in(&self, paths: &[PathBuf]) -> io::Result<()> {
        self.keep(paths, |from, to| std::fs::rename(from, to).and_then(|()| sync_parent(from)))
    }

    /// Like [`Self::move_in`], but leaves the file where it is.
    pub(crate) fn copy_in(&self, path: &Path) -> io::Result<()> {
        self.keep(&[path.to_owned()], |from, to| std::fs::write(to, std::fs::read(from)?))
    }

    fn keep(&self, paths: &[PathBuf], transfer: impl Fn(&Path, &Path) -> io::Result<()>) -> io::Result<()> {
        let existing: Vec<_> =
            paths.iter().filter(|path| path.exists()).filter_map(|path| Some((path, path.file_name()?))).collect();
        if existing.is_empty() {
            return Ok(());
        }
        let folder = self.create_folder()?;
        for (path, name) in &existing {
            transfer(path, &folder.join(name))?;
        }
        sync_dir(&folder)?;
        let files: Vec<_> = existing.iter().map(|(_, name)| name.to_string_lossy()).collect();
        let files = files.join(" ");
        tracing::warn!(files, folder = %folder.display(), "set files aside; they are kept until the disk is almost full");
        Ok(())
    }

    fn create_folder(&self) -> io::Result<PathBuf> {
        create_dir(&self.0)?;
        let now_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let next = numbered_files(&self.0, "")?.last().map_or(0, |(newest, _)| newest + 1);
        let folder = self.0.join(now_ms.max(next).to_string());
        create_dir(&folder).map(|()| folder)
    }

    /// Deletes the oldest folder and returns its path, or `None` if there is none.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn delete_oldest(&self) -> io::Result<Option<PathBuf>> {
        if !self.0.try_exists()? {
            return Ok(None);
        }
        let Some((_, oldest)) = numbered_files(&self.0, "")?.into_iter().next() else { return Ok(None) };
        std::fs::remove_dir_all(&oldest).map(|()| Some(oldest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_repair_gets_its_own_folder_and_oldest_is_deleted_first() {
        let tmp = tempfile::tempdir().unwrap();
        let aside = SetAsideDir::in_data_dir(tmp.path());
        let file = tmp.path().join("file");
        for content in ["old", "new"] {
            std::fs::write(&file, content).unwrap();
            aside.move_in(&[file.clone(), tmp.path().join("absent")]).unwrap();
            assert!(!file.exists());
        }
        assert!(aside.delete_oldest().unwrap().is_some());
        let [(_, kept)] = &numbered_files(&aside.0, "").unwrap()[..] else { panic!("expected one folder") };
        assert_eq!(std::fs::read_to_string(kept.join("file")).unwrap(), "new");
        assert_eq!(aside.delete_oldest().unwrap().as_ref(), Some(kept));
        assert_eq!(aside.delete_oldest().unwrap(), None);
    }
}
