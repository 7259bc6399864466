//! Locates the `rollcall` binary under test, and builds it if it is missing or stale.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use crate::repository::workspace_root;

/// Prefixes of the variables that cargo sets for the program that it runs.
const CARGO_RUN_VARIABLES: [&str; 4] = ["CARGO_MANIFEST_", "CARGO_PKG_", "CARGO_BIN_", "OUT_DIR"];

/// Returns the path of the `rollcall` binary.
///
/// This is `ROLLCALL_BIN` if it is set. Otherwise it is the workspace's binary in the profile of the running program,
/// and the first call lets cargo bring it up to date. Tests get the build without Kafka (`broker/lite`), so after
/// `cargo test` at the root, that compiles nothing.
pub fn rollcall_binary() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| match std::env::var_os("ROLLCALL_BIN") {
        Some(path) => PathBuf::from(path),
        None => build(workspace_root(), &executable_dir()),
    })
}

/// Returns the output directory of the running program's profile, such as `target/debug`.
pub fn profile_dir() -> PathBuf {
    profile_dir_of(&executable_dir()).to_owned()
}

fn executable_dir() -> PathBuf {
    let executable = std::env::current_exe().expect("the running program has a path");
    executable.parent().expect("the running program is in a directory").to_owned()
}

/// Returns whether this is cargo's `deps` directory, which holds test executables. Programs are directly in the
/// profile's directory.
fn is_deps_dir(executable_dir: &Path) -> bool {
    executable_dir.ends_with("deps")
}

fn profile_dir_of(executable_dir: &Path) -> &Path {
    if is_deps_dir(executable_dir) {
        executable_dir.parent().expect("deps is in a profile directory")
    } else {
        executable_dir
    }
}

/// Builds the binary for a program that runs from `executable_dir`, and returns its path.
///
/// Only cargo knows whether the binary is stale: `cargo test` does not write the dep-info file `rollcall.d`.
fn build(workspace: &Path, executable_dir: &Path) -> PathBuf {
    let profile_dir = profile_dir_of(executable_dir);
    let target_dir = profile_dir.parent().expect("a profile directory is in the target directory");

    let mut command = cargo(workspace);
    command.args(["build", "--quiet", "--target-dir"]).arg(target_dir);
    if let Some(profile) = profile_dir.file_name().filter(|name| *name != "debug") {
        command.arg("--profile").arg(profile);
    }
    let binary = if is_deps_dir(executable_dir) {
        command.args(["--example", "rollcall"]);
        profile_dir.join("examples/rollcall")
    } else {
        // Benchmarks measure the binary as it is released.
        command.args(["--package", "rollcall"]);
        profile_dir.join("rollcall")
    };

    let output = command.output().expect("failed to run cargo");
    assert!(output.status.success(), "failed to build rollcall:\n{}", String::from_utf8_lossy(&output.stderr));
    binary
}

fn cargo(workspace: &Path) -> Command {
    let mut command = Command::new(env!("CARGO"));
    command.current_dir(workspace);
    // Some build scripts, such as ring's, rerun when one of these changes. Everything above them would be recompiled.
    for (name, _) in std::env::vars_os() {
        if CARGO_RUN_VARIABLES.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn write(root: &Path, path: &str, text: &str) {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Creates a workspace in which another member's dev-dependency enables a feature of the binary's dependency.
    fn create_workspace(root: &Path) {
        let package = |name: &str, rest: &str| {
            let manifest = format!("[package]\nname = '{name}'\nedition = '2024'\n{rest}");
            write(root, &format!("{name}/Cargo.toml"), &manifest);
        };
        write(root, "Cargo.toml", "[workspace]\nresolver = '3'\nmembers = ['rollcall', 'shared', 'harness']");
        package("shared", "[features]\nextra = []");
        write(root, "shared/src/lib.rs", "pub const VERSION: u8 = 1;");
        package("rollcall", "[dependencies]\nshared.path = '../shared'");
        write(root, "rollcall/examples/rollcall.rs", r#"fn main() { print!("{}", shared::VERSION) }"#);
        write(root, "rollcall/src/lib.rs", "");
        package("harness", "[dev-dependencies]\nshared = { path = '../shared', features = ['extra'] }");
        write(root, "harness/src/lib.rs", "");
    }

    #[test]
    fn binary_of_cargo_test_is_reused_until_a_source_changes() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        create_workspace(root);
        let output = cargo(root).args(["test", "--no-run", "--target-dir", "target"]).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let deps = root.join("target/debug/deps");
        let artifacts = || fs::read_dir(&deps).unwrap().count();
        let artifacts_before = artifacts();

        let binary = build(root, &deps);
        assert_eq!(artifacts(), artifacts_before, "nothing is compiled with other features");
        assert_eq!(Command::new(&binary).output().unwrap().stdout, b"1");

        write(root, "shared/src/lib.rs", "pub const VERSION: u8 = 2;");
        let binary = build(root, &deps);
        assert_eq!(Command::new(&binary).output().unwrap().stdout, b"2");
    }
}
