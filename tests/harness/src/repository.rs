//! Lists and reads the files of this repository.
//!
//! It walks the directory tree instead of asking git, so it also works in a tarball and in another user's checkout.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the root of the repository.
pub fn workspace_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("tests/harness is in the workspace")
}

/// Returns the sorted relative paths of all files, without those that `.gitignore` lists and without Cargo's target directories.
pub fn all_files() -> Vec<PathBuf> {
    let mut walk = ignore::WalkBuilder::new(workspace_root());
    walk.standard_filters(false).git_ignore(true).require_git(false).sort_by_file_name(Ord::cmp);
    walk.filter_entry(|entry| entry.file_name() != ".git" && !entry.path().join("CACHEDIR.TAG").exists());
    let paths = walk.build().map(|entry| entry.expect("failed to list the repository").into_path());
    paths
        .filter(|path| path.is_file())
        .filter_map(|path| Some(path.strip_prefix(workspace_root()).ok()?.into()))
        .collect()
}

/// Returns the Rust files among [`all_files`].
pub fn rust_files() -> Vec<PathBuf> {
    all_files().into_iter().filter(|path| path.extension().is_some_and(|extension| extension == "rs")).collect()
}

/// Reads a text file, given its path from the root of the repository.
pub fn read_source(path: &Path) -> String {
    let text = fs::read_to_string(workspace_root().join(path));
    text.unwrap_or_else(|error| panic!("failed to read {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_include_this_file() {
        assert!(rust_files().contains(&PathBuf::from("tests/harness/src/repository.rs")));
    }
}
