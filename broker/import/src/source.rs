//! Finds and reads the files of the other broker.

use std::io;
use std::path::{Path, PathBuf};

use rollcall_util::text;

use super::error::ImportError;

/// Where the paths in a configuration begin.
pub struct PathResolver {
    root_dir: PathBuf,
    /// The folder of the file on the command line.
    config_dir: PathBuf,
}

impl PathResolver {
    pub fn new(root_dir: PathBuf, file: &Path) -> Self {
        Self { root_dir, config_dir: file.parent().map(Path::to_owned).unwrap_or_default() }
    }

    /// A relative path began in the broker's working directory, which is not written down anywhere.
    pub fn resolve(&self, path: &str) -> PathBuf {
        match Path::new(path).strip_prefix("/") {
            Ok(below) => self.root_dir.join(below),
            Err(_) => Some(self.config_dir.join(path)).filter(|path| path.exists()).unwrap_or_else(|| path.into()),
        }
    }
}

/// The same text, whichever editor has saved it.
pub fn normalize_whitespace(text: &str) -> String {
    text.trim_end().lines().flat_map(|line| [line.trim_end(), "\n"]).collect()
}

pub fn read(path: &Path) -> Result<String, ImportError> {
    text::read(path).map(|text| normalize_whitespace(&text)).map_err(|cause| read_error(path, &cause))
}

pub fn read_error(path: &Path, cause: &io::Error) -> ImportError {
    let advice = match cause.kind() {
        io::ErrorKind::NotFound => " (for files that were copied from elsewhere, see --root)",
        io::ErrorKind::PermissionDenied => " (run the import as root, or as the broker's user)",
        _ => "",
    };
    ImportError::input(path.display(), format!("{cause}{advice}"))
}

/// The name of a file without its folder, for the table.
pub fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Takes the next bytes of a binary file; `None` if there are fewer.
pub fn take_bytes<'a>(rest: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    rest.split_off(..length)
}

/// Takes a number of up to four bytes, with the most significant byte first.
pub fn take_number(rest: &mut &[u8], width: usize) -> Option<usize> {
    Some(take_bytes(rest, width)?.iter().fold(0, |number, byte| number << 8 | usize::from(*byte)))
}
