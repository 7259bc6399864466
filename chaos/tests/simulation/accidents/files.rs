//! What can happen to the files of a stopped node, and what that means for the node.

use std::path::{Path, PathBuf};
use std::{fs, io};

use rand::seq::IndexedRandom as _;
use rollcall_simulator::disk::copy_volume;

/// The files and folders at the top of a data directory. Those that matter most are listed more often.
const TARGETS: [&str; 15] = [
    "raft-log",
    "raft-log",
    "raft-log",
    "snapshots",
    "snapshots",
    "snapshots",
    "bodies",
    "bodies",
    "bodies",
    "events",
    "events",
    "events",
    "meta",
    "presence",
    "clock",
];
/// The fields that say how to read a file are all within this many bytes.
const HEADER_BYTES: usize = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileAccident {
    Missing,
    Flipped,
    Truncated,
    RolledBack,
}

/// What an accident has done to a node's copy of the data, from harmless to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataCondition {
    /// The log, the snapshots and the body files are untouched.
    #[default]
    Intact,
    Damaged,
    /// The node cannot tell by itself that it has had more.
    Forgotten,
    /// The directory is not recognizable as this node's, so it does not start without an operator.
    Unidentified,
}

impl FileAccident {
    /// Hits a random file or folder. `backup` is an older copy of `data_dir`. Returns the path and the effect.
    pub fn apply(self, data_dir: &Path, backup: &Path) -> io::Result<(PathBuf, DataCondition)> {
        let target = *TARGETS.choose(&mut rand::rng()).unwrap();
        let mut path = PathBuf::from(target);
        let hits_folder = matches!(self, Self::Missing | Self::RolledBack) && rand::random();
        if data_dir.join(target).is_dir() && !hits_folder {
            let entries = fs::read_dir(data_dir.join(target))?.map(|entry| Ok(entry?.file_name()));
            let mut names = entries.collect::<io::Result<Vec<_>>>()?;
            names.sort();
            path.extend(names.choose(&mut rand::rng()));
        }
        let file = data_dir.join(&path);
        if !file.exists() || (file.is_dir() && !hits_folder) {
            return Ok((path, DataCondition::Intact));
        }
        match self {
            Self::Missing => remove(&file)?,
            Self::RolledBack => replace(&file, &backup.join(&path))?,
            Self::Flipped | Self::Truncated => self.change_content(&file)?,
        }
        let condition = match (target, self) {
            ("meta", Self::Missing | Self::Truncated | Self::Flipped) => DataCondition::Unidentified,
            ("raft-log", Self::RolledBack) => DataCondition::Forgotten,
            ("raft-log" | "snapshots" | "bodies", _) => DataCondition::Damaged,
            _ => DataCondition::Intact,
        };
        Ok((path, condition))
    }

    fn change_content(self, file: &Path) -> io::Result<()> {
        let mut bytes = fs::read(file)?;
        // A file may end with preallocated zeros.
        let Some(last_used) = bytes.iter().rposition(|byte| *byte != 0) else { return Ok(()) };
        let offset =
            rand::random_range(0..=if rand::random_bool(0.3) { last_used.min(HEADER_BYTES) } else { last_used });
        if self == Self::Flipped {
            bytes[offset] ^= 1 << rand::random_range(0..8);
        } else {
            bytes.truncate(offset);
        }
        fs::write(file, bytes)
    }
}

fn remove(path: &Path) -> io::Result<()> {
    if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
}

/// Replaces a file or folder by an older copy, or removes it if there is none.
pub fn replace(path: &Path, older: &Path) -> io::Result<()> {
    remove(path)?;
    if older.is_dir() {
        copy_volume(older, path)?;
    } else if older.exists() {
        fs::copy(older, path)?;
    }
    Ok(())
}

pub fn swap(one: &Path, other: &Path) -> io::Result<()> {
    let temporary = one.with_extension("swapping");
    fs::rename(one, &temporary)?;
    fs::rename(other, one)?;
    fs::rename(temporary, other)
}
