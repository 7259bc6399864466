//! The crate graph: dependencies point down, and the lower crates stay light.

use std::collections::BTreeSet;
use std::process::Command;

use rollcall_tests::binary::workspace_root;
use serde_json::Value;

/// For each crate, packages that must not be among its dependencies, direct or not. A trailing `*` matches any suffix.
const FORBIDDEN_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("rollcall-proto", &["rollcall-*", "tokio", "tonic"]),
    ("rollcall-state", &["rollcall-storage", "rollcall-platform", "openraft", "rand", "tokio", "tonic"]),
    ("rollcall-storage", &["rollcall-proto", "openraft", "tokio"]),
    ("rollcall-config", &["rollcall-cluster", "openraft", "tonic"]),
    ("rollcall-cluster", &["rollcall-config", "rollcall-telemetry"]),
    ("rollcall-core", &["rollcall-sinks", "rollcall-alibaba", "rollcall-tencent", "rollcall-web"]),
    ("rollcall-core", &["axum*", "rdkafka", "tokio-postgres", "utoipa*"]),
    // Editing the web page must not recompile the command line.
    ("rollcall-cli", &["rollcall-web"]),
    // Chaos must not inherit a mistake of the code that it checks.
    ("rollcall-chaos", &["rollcall-proto", "rollcall-storage", "rollcall-util", "rollcall-platform"]),
];

fn run_cargo(arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO")).current_dir(workspace_root()).args(arguments).arg("--offline").output();
    let output = output.expect("failed to run cargo");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("invalid UTF-8")
}

fn metadata() -> Value {
    serde_json::from_str(&run_cargo(&["metadata", "--no-deps", "--format-version", "1"])).expect("invalid JSON")
}

/// Returns the names of all packages that a build of `package` alone links.
fn transitive_dependencies(package: &str, flags: &[&str]) -> BTreeSet<String> {
    let tree = run_cargo(&[&["tree", "--package", package, "--edges", "normal", "--prefix", "none"], flags].concat());
    tree.lines().skip(1).filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
}

fn matches_pattern(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == name, |prefix| name.starts_with(prefix))
}

#[test]
fn no_crate_depends_on_higher_layer() {
    for (package, patterns) in FORBIDDEN_DEPENDENCIES {
        let all = transitive_dependencies(package, &[]);
        assert!(!all.is_empty(), "{package}");
        let found: Vec<_> =
            all.iter().filter(|name| patterns.iter().any(|pattern| matches_pattern(pattern, name))).collect();
        assert!(found.is_empty(), "{package} depends on {found:?}");
    }
}

#[test]
fn optional_dependencies_come_only_with_default_features() {
    let with_features = transitive_dependencies("rollcall", &[]);
    let without_features = transitive_dependencies("rollcall", &["--no-default-features"]);
    for name in ["ratatui", "rdkafka", "rusty-s3", "tokio-postgres"] {
        assert!(with_features.contains(name) && !without_features.contains(name), "{name}");
    }
}

#[test]
fn cargo_test_covers_every_crate_except_kafka_and_the_tools() {
    let metadata = metadata();
    let default_members = metadata["workspace_default_members"].as_array().unwrap();
    let others =
        metadata["packages"].as_array().unwrap().iter().filter(|package| !default_members.contains(&package["id"]));
    let names: BTreeSet<_> = others.map(|package| package["name"].as_str().unwrap()).collect();
    assert_eq!(names, BTreeSet::from(["rollcall-forwarding-tests", "rollcall-kafka", "rollcall-tools"]));
}

#[test]
fn cargo_test_does_not_compile_openssl() {
    let metadata = metadata();
    let default_members = metadata["workspace_default_members"].as_array().unwrap();
    let is_built =
        |target: &Value| target["test"] == true || target["doctest"] == true || target["kind"][0] == "example";
    let mut arguments = vec!["tree", "--edges", "normal,build,dev", "--prefix", "none"];
    for package in metadata["packages"].as_array().unwrap() {
        if default_members.contains(&package["id"]) && package["targets"].as_array().unwrap().iter().any(is_built) {
            arguments.extend(["--package", package["name"].as_str().unwrap()]);
        }
    }
    let tree = run_cargo(&arguments);
    assert!(tree.contains("rollcall-sinks") && !tree.contains("openssl-sys") && !tree.contains("rdkafka"), "{tree}");
}

/// `cargo xtask` builds with `--workspace`. If that enabled another feature, a dependency would be compiled twice.
#[test]
fn crates_outside_cargo_test_enable_no_further_features() {
    let features = |flags: &[&str]| -> BTreeSet<String> {
        let tree = run_cargo(&[&["tree", "--prefix", "none", "--format", "{p} {f}"], flags].concat());
        tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
    };
    let of_workspace = features(&["--workspace"]);
    let changed: Vec<_> = features(&[]).into_iter().filter(|package| !of_workspace.contains(package)).collect();
    assert!(changed.is_empty(), "{changed:?}");
}
