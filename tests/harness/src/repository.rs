//! Lists and reads the files of this repository.
//!
//! It walks the directory tree instead of asking git, so it also works in a tarball and in another user's checkout.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the root of the repository.
pub fn workspace_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("tests/harness is in the workspace")
}

/// Returns all Rust files, as [`matching_files`] does.
pub fn rust_files() -> Vec<PathBuf> {
    matching_files("*.rs")
}

/// Returns the sorted relative paths that match `pattern`, in which `*` matches any text, including slashes.
///
/// Cargo's target directories and the entries of the root `.gitignore` are left out.
pub fn matching_files(pattern: &str) -> Vec<PathBuf> {
    list_files(workspace_root(), pattern)
}

/// Reads a text file, given its path from the root of the repository.
pub fn read_source(path: &Path) -> String {
    let text = fs::read_to_string(workspace_root().join(path));
    text.unwrap_or_else(|error| panic!("failed to read {}: {error}", path.display()))
}

fn list_files(root: &Path, pattern: &str) -> Vec<PathBuf> {
    let gitignore = fs::read_to_string(root.join(".gitignore")).unwrap_or_default();
    let mut files = Vec::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(dir) = pending.pop() {
        let entries = fs::read_dir(root.join(&dir));
        for entry in entries.unwrap_or_else(|error| panic!("failed to list {}: {error}", dir.display())) {
            let entry = entry.expect("failed to read a directory entry");
            let path = dir.join(entry.file_name());
            if is_ignored(&gitignore, &path) || entry.path().join("CACHEDIR.TAG").exists() {
                continue;
            }
            if entry.file_type().is_ok_and(|file_type| file_type.is_dir()) {
                pending.push(path);
            } else if matches_glob(pattern, &path.to_string_lossy()) {
                files.push(path);
            }
        }
    }
    files.sort();
    files
}

/// Supports the rules that this repository uses: names, paths from the root, and `*`.
fn is_ignored(gitignore: &str, path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let mut rules = gitignore.lines().chain([".git"]).map(|line| line.trim_end_matches('/'));
    rules.any(|rule| {
        if rule.contains('/') {
            matches_glob(rule.trim_start_matches('/'), &path.to_string_lossy())
        } else {
            matches_glob(rule, &name)
        }
    })
}

fn matches_glob(pattern: &str, text: &str) -> bool {
    let Some((prefix, pattern_rest)) = pattern.split_once('*') else { return pattern == text };
    let Some(text_rest) = text.strip_prefix(prefix) else { return false };
    (0..=text_rest.len()).filter_map(|start| text_rest.get(start..)).any(|tail| matches_glob(pattern_rest, tail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_listed_without_git_and_without_ignored_ones() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join(".gitignore"), "/data\nnode_modules/\n").unwrap();
        let listed = ["a.rs", "src/data/b.rs"];
        let left_out = ["a.md", ".git/c.rs", "data/d.rs", "web/node_modules/e.rs", "out/CACHEDIR.TAG", "out/f.rs"];
        for path in listed.iter().chain(&left_out).map(|path| root.path().join(path)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        assert_eq!(list_files(root.path(), "*.rs"), listed.map(PathBuf::from));
        assert_eq!(list_files(root.path(), "src/*"), [PathBuf::from("src/data/b.rs")]);
    }

    #[test]
    fn sources_include_this_file() {
        assert!(rust_files().contains(&PathBuf::from("tests/harness/src/repository.rs")));
    }
}
