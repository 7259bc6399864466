//! Damages the files in a node's data directory.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// The subdirectory of a data directory that holds the Raft log.
pub const LOG_DIR: &str = "raft-log";
/// The subdirectory that holds the files of message bodies.
pub const BODIES_DIR: &str = "bodies";
/// The subdirectories of a data directory whose content is replicated on other nodes.
pub const REPLICATED_DIRS: [&str; 4] = [LOG_DIR, "snapshots", BODIES_DIR, "events"];

/// Flips a bit in the middle of the largest file in `dir`. Returns whether there is a file.
pub fn flip_bit(dir: &Path) -> io::Result<bool> {
    let Some((length, path)) = used_lengths(dir)?.into_iter().max() else { return Ok(false) };
    let file = File::options().read(true).write(true).open(path)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, length / 2)?;
    file.write_all_at(&[byte[0] ^ 4], length / 2).map(|()| true)
}

/// Cuts off the second half of the newest file of the write-ahead log.
pub fn truncate_log(data_dir: &Path) -> io::Result<()> {
    let newest = used_lengths(&data_dir.join(LOG_DIR))?.into_iter().max_by(|one, other| one.1.cmp(&other.1));
    let (length, path) = newest.ok_or(io::ErrorKind::NotFound)?;
    File::options().write(true).open(path)?.set_len(length / 2)
}

/// Replaces the replicated data in `to` by that in `from`, as taking or restoring a volume snapshot does. No node may run on either.
pub fn copy_replicated_dirs(from: &Path, to: &Path) -> io::Result<()> {
    for name in REPLICATED_DIRS {
        let target = to.join(name);
        if target.exists() {
            fs::remove_dir_all(&target)?;
        }
        fs::create_dir_all(&target)?;
        for entry in fs::read_dir(from.join(name))? {
            let entry = entry?;
            fs::copy(entry.path(), target.join(entry.file_name()))?;
        }
    }
    Ok(())
}

/// Lists the data files in `dir`, each with its length excluding the preallocated zeros at its end.
fn used_lengths(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension != "tmp") {
            let last = fs::read(&path)?.iter().rposition(|byte| *byte != 0);
            files.push((last.map_or(0, |last| last as u64 + 1), path));
        }
    }
    Ok(files)
}
