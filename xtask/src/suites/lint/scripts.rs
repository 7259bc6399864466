//! Lints the Python, JavaScript, TypeScript and shell files that are not in `tests/lint/exempt.txt`, and the workflows.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;
use std::process::Command;

use crate::context::StepContext;
use crate::error::{Error, Result, WithPath};
use crate::install::Requirement;
use crate::step::{CpuLoad, Step};

const EXEMPT_LIST: &str = "tests/lint/exempt.txt";
pub(super) const TOOLS_PREFIX: &str = "tests/lint/.tools";
pub(super) const TOOLS: Requirement = Requirement::Conda {
    prefix: TOOLS_PREFIX,
    packages: &[
        "actionlint=1.7.12",
        "biome=2.4.10",
        "cargo-deny=0.19.0",
        "mypy=2.3.0",
        "paho-mqtt=2.1.0",
        "python=3.11",
        "ruff=0.16.9",
        "shellcheck=0.11.0",
    ],
};
const MAX_SHEBANG_BYTES: u64 = 128;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Language {
    Python,
    /// Includes TypeScript.
    JavaScript,
    Shell,
}

impl Language {
    fn from_extension(extension: &str) -> Option<Self> {
        match extension {
            "py" | "pyi" => Some(Self::Python),
            "js" | "cjs" | "mjs" | "jsx" | "ts" | "cts" | "mts" | "tsx" => Some(Self::JavaScript),
            "sh" | "bash" => Some(Self::Shell),
            _ => None,
        }
    }

    fn from_shebang(text: &str) -> Option<Self> {
        let line = text.lines().next()?.strip_prefix("#!")?;
        line.split(['/', ' ']).find_map(|word| match word {
            "sh" | "bash" | "dash" => Some(Self::Shell),
            _ if word.starts_with("python") => Some(Self::Python),
            _ => None,
        })
    }

    fn detect(path: &Path) -> Result<Option<Self>> {
        if let Some(extension) = path.extension() {
            return Ok(Self::from_extension(&extension.to_string_lossy()));
        }
        let mut start = Vec::new();
        File::open(path).and_then(|file| file.take(MAX_SHEBANG_BYTES).read_to_end(&mut start)).with_path(path)?;
        Ok(Self::from_shebang(&String::from_utf8_lossy(&start)))
    }
}

pub fn steps() -> [Step; 4] {
    let steps = [
        Step::new("python", CpuLoad::Background, lint_python),
        Step::new("javascript", CpuLoad::Background, lint_javascript),
        Step::new("shell", CpuLoad::Background, lint_shell),
        Step::new("workflows", CpuLoad::Background, lint_workflows),
    ];
    steps.map(|step| step.installs(&[TOOLS]))
}

fn lint_python(context: &StepContext<'_>) -> Result {
    let files = files_to_lint(context, Language::Python)?;
    let ruff_options = ["--no-cache", "--config=tests/lint/ruff.toml"];
    run_on(context, linter_command(context, "ruff").arg("check").args(ruff_options), &files)?;
    run_on(context, linter_command(context, "ruff").args(["format", "--diff"]).args(ruff_options), &files)?;
    // One call for each file, because scripts in different directories may have the same module name.
    for file in files.iter().filter(|file| !file.starts_with("tests/")) {
        let mut mypy = linter_command(context, "mypy");
        mypy.args(["--strict", "--follow-imports=silent", "--cache-dir"]).arg(context.output_path("mypy"));
        context.run(mypy.arg(file))?;
    }
    Ok(())
}

fn lint_javascript(context: &StepContext<'_>) -> Result {
    let mut biome = linter_command(context, "biome");
    biome.args(["lint", "--error-on-warnings", "--colors=off", "--config-path=tests/lint/biome.json"]);
    run_on(context, &mut biome, &files_to_lint(context, Language::JavaScript)?)
}

fn lint_shell(context: &StepContext<'_>) -> Result {
    run_on(context, &mut linter_command(context, "shellcheck"), &files_to_lint(context, Language::Shell)?)
}

fn lint_workflows(context: &StepContext<'_>) -> Result {
    let shellcheck = context.path(TOOLS_PREFIX).join("bin/shellcheck");
    context.run(linter_command(context, "actionlint").arg("-shellcheck").arg(shellcheck))
}

fn linter_command(context: &StepContext<'_>, name: &str) -> Command {
    context.command(context.path(TOOLS_PREFIX).join("bin").join(name))
}

/// Runs a linter on `files`. Without arguments it would lint the whole directory, so it is not run for an empty list.
fn run_on(context: &StepContext<'_>, linter: &mut Command, files: &[String]) -> Result {
    if files.is_empty() {
        context.log.write_line("no files to lint: all files in this language are exempt");
        return Ok(());
    }
    context.run(linter.args(files))
}

/// Lists the tracked and untracked files in `language` that are neither exempt nor generated (`.gitattributes`).
fn files_to_lint(context: &StepContext<'_>, language: Language) -> Result<Vec<String>> {
    let exempt_path = context.path(EXEMPT_LIST);
    let exempt = fs::read_to_string(&exempt_path).with_path(&exempt_path)?;
    let exempt: BTreeSet<_> = exempt.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    // A stale entry would exempt the next new file with that name.
    let stale = exempt.iter().filter(|file| !context.path(file).exists());
    let stale: Vec<_> = stale.map(|file| (*file).to_owned()).collect();
    if !stale.is_empty() {
        return Err(Error::StaleExemptions(stale));
    }

    let mut git = context.command("git");
    git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]);
    let listing = context.log.capture(git.arg(":(exclude,attr:linguist-generated)"))?;
    let mut files = Vec::new();
    for file in listing.split_terminator('\0').filter(|file| !exempt.contains(file)) {
        let path = context.path(file);
        if path.is_file() && Language::detect(&path)? == Some(language) {
            files.push(file.to_owned());
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shebang_names_the_language() {
        assert_eq!(Language::from_shebang("#!/usr/bin/env bash\nset -e"), Some(Language::Shell));
        assert_eq!(Language::from_shebang("#!/bin/sh -e"), Some(Language::Shell));
        assert_eq!(Language::from_shebang("#!/usr/bin/python3.11"), Some(Language::Python));
        assert_eq!(Language::from_shebang("FROM scratch\n#!/bin/sh"), None);
    }
}
