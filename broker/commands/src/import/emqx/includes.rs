//! Reads the files of `--with`, and the files that they include.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::hocon::{self, IncludeDirective};
use crate::import::error::ImportError;
use crate::import::plan::ImportPlan;
use crate::import::report::ImportOutcome::{MorePermissive, Unchanged};
use crate::import::source::{self, PathResolver};

/// Maximum nesting of includes, which also stops include cycles.
const MAX_DEPTH: usize = 16;

/// Parses HOCON files, and resolves their `include` directives recursively.
struct IncludeReader<'a> {
    command_line_files: &'a [PathBuf],
    root: &'a PathResolver,
    plan: &'a mut ImportPlan,
    /// The canonical paths of the files that another file has included.
    included: BTreeSet<PathBuf>,
}

/// Parses the configuration files of `--with`, and returns the settings of each. A file that another one includes is
/// omitted, because it is applied where it is included.
pub fn read_config_files(
    files: &[PathBuf],
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<Vec<Value>, ImportError> {
    let mut reader = IncludeReader { command_line_files: files, root, plan, included: BTreeSet::new() };
    let mut parsed = Vec::new();
    for file in files {
        parsed.push((file.canonicalize().unwrap_or_default(), reader.read(file, 0)?));
    }
    Ok(parsed.into_iter().filter(|(file, _)| !reader.included.contains(file)).map(|(_, value)| value).collect())
}

impl IncludeReader<'_> {
    fn read(&mut self, file: &Path, depth: usize) -> Result<Value, ImportError> {
        if depth > MAX_DEPTH {
            return Err(ImportError::input(file.display(), "the files include each other"));
        }
        let text = source::read(file)?;
        let mut failure = None;
        let parsed = hocon::parse_with_includes(&text, &mut |include| {
            self.include(file, include, depth).map_err(|error| failure = Some(error)).ok()
        });
        parsed.map_err(|error| failure.unwrap_or_else(|| ImportError::input(file.display(), error)))
    }

    fn include(&mut self, from: &Path, include: &IncludeDirective, depth: usize) -> Result<Value, ImportError> {
        let subject = format!("{}: include {}", source::file_name(from), include.path);
        let Some(file) = self.find_included_file(from, &include.path) else {
            if include.is_required {
                return Err(ImportError::input(subject, "the file is not found: add it with --with, or see --root"));
            }
            self.plan.note(
                MorePermissive,
                subject,
                "the file is not found, so its restrictions are missing: add it with --with",
            );
            return Ok(json!({}));
        };
        self.plan.note(Unchanged, subject, "it is read");
        self.included.extend(file.canonicalize().ok());
        self.read(&file, depth + 1)
    }

    /// Locates an included file. Relative paths start at the including file. As a fallback, a file of the same name
    /// given with `--with` is used, which may be a copy from another machine.
    fn find_included_file(&self, from: &Path, path: &str) -> Option<PathBuf> {
        let written = if path.starts_with('/') { self.root.resolve(path) } else { from.with_file_name(path) };
        let has_name = |file: &&PathBuf| file.file_name() == Path::new(path).file_name() && *file != from;
        Some(written).filter(|file| file.is_file()).or_else(|| self.command_line_files.iter().find(has_name).cloned())
    }
}
