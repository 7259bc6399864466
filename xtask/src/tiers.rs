//! Chooses the steps of `cargo xtask ci` from the files that have changed, by the table in `.ci/tiers.toml`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::error::{Error, Result};
use crate::process::{self, JobLog};

const TABLE: &str = include_str!("../../.ci/tiers.toml");

/// The suites and steps that run for every change, and those that cover each path.
#[derive(Debug)]
pub struct TierTable {
    always: Vec<String>,
    /// What a changed file adds that is below none of the paths.
    unlisted: Vec<String>,
    by_path_prefix: BTreeMap<String, Vec<String>>,
}

/// Which steps a CI run includes.
#[derive(Debug, PartialEq, Eq)]
pub enum CiScope {
    Everything,
    Selected { reason: String, selectors: BTreeSet<String> },
}

impl TierTable {
    pub fn load() -> Result<Self> {
        let table: toml::Table = toml::from_str(TABLE).map_err(Error::TierTable)?;
        let field = |name: &str| table.get(name).cloned().unwrap_or(toml::Value::Boolean(false));
        Ok(Self {
            always: field("always").try_into().map_err(Error::TierTable)?,
            unlisted: field("unlisted").try_into().map_err(Error::TierTable)?,
            by_path_prefix: field("paths").try_into().map_err(Error::TierTable)?,
        })
    }

    /// Returns the scope for the changes in `root` since `base`, or else since the branch left its upstream.
    pub fn scope(&self, root: &Path, base: Option<&str>) -> CiScope {
        let base = base.unwrap_or("@{upstream}");
        let (reason, files) = match changed_files(root, base) {
            Ok((commit, files)) => (format!("{} files have changed since {commit}", files.len()), files),
            Err(_) => (format!("the base commit {base} is not known"), BTreeSet::new()),
        };
        CiScope::Selected { reason, selectors: self.selectors_for(files.iter().map(String::as_str)) }
    }

    /// Returns the union of what every change needs and what each of the files needs, so a larger change never runs less.
    fn selectors_for<'a>(&self, files: impl IntoIterator<Item = &'a str>) -> BTreeSet<String> {
        let mut selectors: BTreeSet<_> = self.always.iter().cloned().collect();
        for file in files {
            let rows: Vec<_> = self.by_path_prefix.iter().filter(|(prefix, _)| file.starts_with(*prefix)).collect();
            if rows.is_empty() {
                selectors.extend(self.unlisted.iter().cloned());
            }
            selectors.extend(rows.into_iter().flat_map(|(_, covering)| covering).cloned());
        }
        selectors
    }
}

/// Returns the common ancestor of `base` and `HEAD`, and the files that differ from it, committed or not.
fn changed_files(root: &Path, base: &str) -> Result<(String, BTreeSet<String>)> {
    let git = |arguments: &[&str]| JobLog::terminal().capture(process::command("git", root).args(arguments));
    let commit = git(&["merge-base", base, "HEAD"])?.trim().to_owned();
    // Without `--no-renames`, the old path of a moved file would be missing.
    let tracked = git(&["diff", "--name-only", "--no-renames", "-z", &commit, "--"])?;
    let untracked = git(&["ls-files", "--others", "--exclude-standard", "-z"])?;
    let files = tracked.split_terminator('\0').chain(untracked.split_terminator('\0'));
    Ok((commit, files.map(str::to_owned).collect()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::step::SuiteForm;
    use crate::suites;

    fn selectors_for(files: &[&str]) -> BTreeSet<String> {
        TierTable::load().unwrap().selectors_for(files.iter().copied())
    }

    #[test]
    fn file_selects_the_suites_of_every_matching_row() {
        let selectors = selectors_for(&["cluster/src/recovery/restore.rs"]);
        for expected in [
            "lint/clippy",
            "test",
            "cluster",
            "clients",
            "chaos/simulation",
            "chaos/run",
            "upgrade",
            "recovery/machines",
        ] {
            assert!(selectors.contains(expected), "{expected}");
        }
        assert!(!selectors.contains("browser"));
    }

    #[test]
    fn larger_change_selects_the_union_of_what_its_files_select() {
        let files = ["broker/page/src/main.ts", "Cargo.lock", "new/file.rs", "helm/generate", "README.md"];
        for first in files {
            for second in files {
                let union = &selectors_for(&[first]) | &selectors_for(&[second]);
                assert_eq!(selectors_for(&[first, second]), union, "{first} and {second}");
            }
        }
        let selectors = selectors_for(&["broker/page/src/main.ts", "Cargo.lock"]);
        assert!(selectors.contains("browser") && selectors.contains("forwarding"), "{selectors:?}");
    }

    #[test]
    fn table_names_existing_paths_and_steps_and_reaches_every_step() {
        let table = TierTable::load().unwrap();
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for prefix in table.by_path_prefix.keys() {
            assert!(root.join(prefix).exists(), "{prefix}");
        }
        let selectors: Vec<_> =
            table.always.iter().chain(&table.unlisted).chain(table.by_path_prefix.values().flatten()).collect();
        let steps = suites::all_steps(SuiteForm::Short);
        for selector in &selectors {
            assert!(steps.iter().any(|step| step.matches(selector)), "{selector}");
        }
        for step in steps.iter().filter(|step| !step.is_outside_ci) {
            assert!(selectors.iter().any(|selector| step.matches(selector)), "{}", step.name);
        }
    }

    #[test]
    fn changes_are_found_with_git() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let git = |line: &str| {
            let mut git = process::command("git", root);
            git.args(["-c", "user.name=Test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]);
            JobLog::terminal().capture(git.args(line.split(' '))).unwrap();
        };
        let table = TierTable::load().unwrap();
        let runs_docs =
            |base| matches!(table.scope(root, base), CiScope::Selected { selectors, .. } if selectors.contains("docs"));
        git("init --quiet --initial-branch=main");
        fs::write(root.join("README.md"), "text").unwrap();
        git("add .");
        git("commit --quiet --message=base");
        git("checkout --quiet --track -b change");
        assert!(!runs_docs(None), "nothing has changed");

        git("mv README.md CHANGELOG.md");
        git("commit --quiet --message=rename");
        fs::write(root.join("SECURITY.md"), "untracked").unwrap();
        let (_, files) = changed_files(root, "main").unwrap();
        assert_eq!(Vec::from_iter(files), ["CHANGELOG.md", "README.md", "SECURITY.md"]);
        assert!(runs_docs(None));
        assert!(!runs_docs(Some("0000000000000000000000000000000000000000")));

        git("branch --unset-upstream");
        assert!(!runs_docs(None), "there is no upstream");
    }
}
