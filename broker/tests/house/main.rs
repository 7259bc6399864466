//! Project rules that the compiler does not check: pure modules stay pure, dependencies point one way, queues are
//! bounded, and tests wait for conditions.

mod crates;
mod documents;
mod sleeps;
mod style;

use std::path::{Path, PathBuf};

use rollcall_tests::binary::{read_source, rust_files, workspace_root};
use rollcall_tests::clauses;

/// Files and directories whose code must depend only on its arguments.
const PURE_PATHS: &[&str] = &[
    "proto/src/codec.rs",
    "proto/src/codec",
    "proto/src/packet.rs",
    "proto/src/properties.rs",
    "proto/src/reason.rs",
    "proto/src/session.rs",
    "proto/src/session",
    "proto/src/topic.rs",
    "proto/src/trie.rs",
    "cluster/state/src",
];

/// Names that pure code must not use: runtimes, Raft, transports, stores, clocks, randomness, files, sockets and
/// threads.
const IMPURE_NAMES: &[&str] = &[
    "tokio",
    "openraft",
    "tonic",
    "sled",
    "Instant",
    "SystemTime",
    "rand",
    "RandomState",
    "fs",
    "net",
    "thread",
    "process",
    "env",
    "rustix",
    "rollcall_storage",
];

/// Returns the code of a file without comments and without the test module at its end.
fn production_code(text: &str) -> String {
    let before_tests = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    before_tests.lines().map(|line| line.split("//").next().unwrap_or_default()).collect::<Vec<_>>().join("\n")
}

fn identifiers(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|name| !name.is_empty())
}

/// Returns the [`IMPURE_NAMES`] that occur in an import or as a segment of a path such as `std::fs`.
fn impure_names_in(code: &str) -> Vec<&'static str> {
    let paths = code.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':').filter(|path| path.contains("::"));
    let parts: Vec<&str> = paths.flat_map(|path| path.split("::")).collect();
    let imported: Vec<&str> =
        code.lines().filter(|line| line.trim_start().starts_with("use ")).flat_map(identifiers).collect();
    IMPURE_NAMES.iter().filter(|bad| parts.contains(bad) || imported.contains(bad)).copied().collect()
}

fn is_test_path(path: &Path) -> bool {
    let names = ["tests", "tests.rs", "benches", "fuzz"];
    path.iter().any(|part| names.iter().any(|name| part == *name))
}

#[test]
fn pure_modules_use_no_runtime_storage_clock_or_randomness() {
    let all = rust_files();
    for pure in PURE_PATHS {
        let pure_files: Vec<&PathBuf> =
            all.iter().filter(|path| path.starts_with(pure) && !is_test_path(path)).collect();
        assert!(!pure_files.is_empty(), "{pure} has moved: update PURE_PATHS");
        for path in pure_files {
            let found = impure_names_in(&production_code(&read_source(path)));
            assert!(found.is_empty(), "{} names {found:?}", path.display());
        }
    }
}

#[test]
fn impure_code_is_detected() {
    assert_eq!(impure_names_in("use std::time::Instant;"), ["Instant"]);
    assert_eq!(impure_names_in("use std::{collections::HashMap, time::SystemTime};"), ["SystemTime"]);
    assert_eq!(impure_names_in("let now = std::time::SystemTime::now();"), ["SystemTime"]);
    assert_eq!(impure_names_in("tokio::spawn(work());"), ["tokio"]);
    assert_eq!(impure_names_in("let x = rand::random::<u8>();"), ["rand"]);
    assert_eq!(impure_names_in("std::fs::read(path)?;"), ["fs"]);
    assert!(impure_names_in(&production_code("// tokio::spawn would be wrong here\nlet net = 3;")).is_empty());
    assert!(
        impure_names_in(&production_code("fn f() {}\n#[cfg(test)]\nmod tests { use std::time::Instant; }")).is_empty()
    );
}

#[test]
fn only_one_file_uses_sled() {
    let line_uses_sled = |line: &str| line.split("//").next().unwrap_or_default().contains("sled::");
    let file_uses_sled = |path: &PathBuf| !is_test_path(path) && read_source(path).lines().any(line_uses_sled);
    let found: Vec<PathBuf> = rust_files().into_iter().filter(file_uses_sled).collect();
    assert_eq!(found, [PathBuf::from("storage/src/spill.rs")]);
}

#[test]
fn cluster_modules_import_only_from_lower_layers() {
    let overview = read_source(Path::new("cluster/src/lib.rs"));
    let layers: Vec<&str> =
        overview.lines().filter_map(|line| line.strip_prefix("//! - `")?.split('`').next()).collect();
    assert!(layers.len() >= 10, "{layers:?}");
    for path in rust_files() {
        let Ok(module) = path.strip_prefix("cluster/src") else { continue };
        let Some(layer) = layers.iter().position(|layer| module.with_extension("").starts_with(layer)) else {
            continue;
        };
        let code = read_source(&path);
        for line in code.lines().filter(|line| !line.trim_start().starts_with("//")) {
            let higher = layers[..layer].iter().find(|higher| line.contains(&format!("crate::{higher}::")));
            assert_eq!(higher, None, "{}: {line}", path.display());
        }
    }
}

/// The simulator only sees the sockets and blocking work that go through `rollcall_util`.
#[test]
fn node_uses_sockets_and_blocking_threads_only_through_the_environment() {
    let node_paths = ["cluster/src", "broker/core", "broker/http", "broker/admin", "broker/access", "broker/sinks"];
    let bypasses = ["task::spawn_blocking", "tokio::fs", "tokio::net::Tcp", "tokio::net::{"];
    for path in rust_files().iter().filter(|path| node_paths.iter().any(|node| path.starts_with(node))) {
        let code = production_code(&read_source(path));
        let found = bypasses.iter().find(|bypass| code.contains(**bypass) && !is_test_path(path));
        assert_eq!(found, None, "{}", path.display());
    }
}

#[test]
fn no_unbounded_channels_todos_or_ignored_tests() {
    // Assembled at run time so that this file does not match itself.
    let todo_markers = ["TODO", "FIXME"].map(|word| format!("{word}:"));
    let ignored = ["#[", "ignore"].concat();
    for path in rust_files() {
        let text = read_source(&path);
        if !is_test_path(&path) {
            let code = production_code(&text);
            assert!(
                !identifiers(&code).any(|name| name.contains("unbounded")),
                "{}: an unbounded queue",
                path.display()
            );
        }
        for marker in todo_markers.iter().chain([&ignored]) {
            assert!(!text.contains(marker.as_str()), "{}: {marker}", path.display());
        }
    }
}

#[test]
fn every_mqtt_clause_has_a_test_or_reason_and_cited_clauses_exist() {
    let errors = clauses::coverage_errors(&clauses::load_clauses(), &clauses::find_tests_by_clause());
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn conformance_document_is_up_to_date() {
    let path = workspace_root().join("docs/conformance.md");
    let document = clauses::render_document(&clauses::load_clauses());
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, &document).expect("failed to write docs/conformance.md");
    }
    let written = std::fs::read_to_string(&path).expect("failed to read docs/conformance.md");
    assert!(written == document, "docs/conformance.md is stale: UPDATE=1 cargo test -p rollcall-tests --test house");
}

/// `docs/security.md` must not cite a test that does not exist.
#[test]
fn every_test_named_in_security_document_exists() {
    let document = read_source(Path::new("docs/security.md"));
    let named: Vec<&str> =
        document.split('`').skip(1).step_by(2).filter(|name| name.matches('_').count() >= 4).collect();
    assert!(named.len() > 20, "{named:?}");
    let sources: String = rust_files().iter().map(|path| read_source(path)).collect();
    let missing: Vec<_> = named.iter().filter(|name| !sources.contains(&format!("fn {name}("))).collect();
    assert!(missing.is_empty(), "no test is called {missing:?}");
}
