//! Locates and reads the source broker's files, with helpers for parsing binary ones.

use std::io;
use std::path::{Path, PathBuf};

use rollcall_util::text;

use super::error::ImportError;

/// Maps the paths in the source broker's configuration to paths on this machine.
pub struct PathResolver {
    /// The directory of `--root`, below which absolute paths are resolved.
    root_dir: PathBuf,
    /// The directory of the file given on the command line.
    config_dir: PathBuf,
}

impl PathResolver {
    pub fn new(root_dir: PathBuf, file: &Path) -> Self {
        Self { root_dir, config_dir: file.parent().map(Path::to_owned).unwrap_or_default() }
    }

    /// Returns the local path for `path`. The broker's working directory is unknown, so a relative path is tried next
    /// to the configuration file first, and then in the current directory.
    pub fn resolve(&self, path: &str) -> PathBuf {
        match Path::new(path).strip_prefix("/") {
            Ok(below) => self.root_dir.join(below),
            Err(_) => Some(self.config_dir.join(path)).filter(|path| path.exists()).unwrap_or_else(|| path.into()),
        }
    }
}

/// Normalizes line endings and removes trailing whitespace, so that the result does not depend on the editor.
pub fn trim_line_ends(text: &str) -> String {
    text.trim_end().lines().flat_map(|line| [line.trim_end(), "\n"]).collect()
}

/// Reads a text file, and normalizes its whitespace.
pub fn read(path: &Path) -> Result<String, ImportError> {
    text::read(path).map(|text| trim_line_ends(&text)).map_err(|cause| read_error(path, &cause))
}

/// Builds the error for an unreadable file, with advice for the common causes.
pub fn read_error(path: &Path, cause: &io::Error) -> ImportError {
    let advice = match cause.kind() {
        io::ErrorKind::NotFound => " (for files that were copied from elsewhere, see --root)",
        io::ErrorKind::PermissionDenied => " (run the import as root, or as the broker's user)",
        _ => "",
    };
    ImportError::input(path.display(), format!("{cause}{advice}"))
}

/// Returns the last component of `path`, for the report.
pub fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Consumes `length` bytes from `rest`, or returns `None` if it has fewer.
pub fn take_bytes<'a>(rest: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    rest.split_off(..length)
}

/// Consumes a big-endian number of `width` bytes, at most four.
pub fn take_be_number(rest: &mut &[u8], width: usize) -> Option<usize> {
    Some(take_bytes(rest, width)?.iter().fold(0, |number, byte| number << 8 | usize::from(*byte)))
}
