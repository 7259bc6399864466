//! Maps the numbered statements (clauses) of the MQTT specifications to their tests, and renders
//! `docs/reference/conformance.md`.
//!
//! A test covers a clause by naming its id in a comment above it or anywhere inside it: `[MQTT-3.8.3-3]` for 5.0,
//! `[MQTT-3.8.3-4/3.1.1]` for 3.1.1. The clauses are paraphrased in `tests/clauses`. Each must have either a test or a
//! reason for having none.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use crate::binary::{read_source, rust_files};

/// The exemption of a clause that could be tested but is not.
pub const NO_TEST_YET: &str = "no test yet";

/// For each protocol version: its name, its clause file, and the suffix of its ids in tests.
const MQTT_VERSIONS: [(&str, &str, &str); 2] = [("5.0", "mqtt-5.0.tsv", ""), ("3.1.1", "mqtt-3.1.1.tsv", "/3.1.1")];

/// One numbered statement of an MQTT specification.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Clause {
    /// The id as tests write it, without brackets and with the version suffix for 3.1.1.
    pub id: String,
    /// `server`, `client` or `both`.
    pub applies_to: String,
    pub statement: String,
    /// Why the clause has no test. Empty if it must have one.
    pub exemption: String,
}

/// The file and function name of a test.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TestLocation {
    pub file: String,
    pub function: String,
}

/// The tests that cover each clause id.
pub type TestsByClause = BTreeMap<String, BTreeSet<TestLocation>>;

/// Loads the clauses of each protocol version, in the order of the specification.
pub fn load_clauses() -> Vec<(&'static str, Vec<Clause>)> {
    MQTT_VERSIONS.into_iter().map(|(version, file, suffix)| (version, read_clause_file(file, suffix))).collect()
}

fn read_clause_file(file: &str, suffix: &str) -> Vec<Clause> {
    let text = read_source(&Path::new("tests/clauses").join(file));
    let clause = |line: &str| {
        let fields: Vec<&str> = line.split('\t').collect();
        let [id, applies_to, statement, exemption] = fields[..] else { panic!("{file}: four fields, not {line:?}") };
        assert!(["server", "client", "both"].contains(&applies_to), "{file}: {id} is about {applies_to:?}");
        Clause {
            id: format!("{id}{suffix}"),
            applies_to: applies_to.into(),
            statement: statement.into(),
            exemption: exemption.into(),
        }
    };
    text.lines().skip(1).map(clause).collect()
}

/// Scans all Rust files of the workspace for tests that name clause ids.
pub fn find_tests_by_clause() -> TestsByClause {
    let mut coverage = TestsByClause::new();
    for file in rust_files() {
        let text = read_source(&file);
        for (function, ids) in find_tests(&text, is_case_file(&file)) {
            for id in ids {
                let location = TestLocation { file: file.display().to_string(), function: function.clone() };
                coverage.entry(id).or_default().insert(location);
            }
        }
    }
    coverage
}

/// Returns whether `file` belongs to the conformance suite, whose test functions have no `#[test]` attribute.
fn is_case_file(file: &Path) -> bool {
    file.starts_with("broker/tests/conformance")
}

/// Returns the test functions in `text`, each with the clause ids above and inside it. With `cases`, conformance cases
/// count too, which have no test attribute.
fn find_tests(text: &str, cases: bool) -> Vec<(String, BTreeSet<String>)> {
    let mut found: Vec<(String, BTreeSet<String>)> = Vec::new();
    let mut above = BTreeSet::new();
    let mut is_test = false;
    // The indentation of the test function that contains the current line, if any.
    let mut within: Option<usize> = None;
    for line in text.lines() {
        let code = line.trim_start();
        let indented = line.len() - code.len();
        if let Some(depth) = within {
            if let Some((_, ids)) = found.last_mut() {
                ids.extend(ids_in(line));
            }
            if line == format!("{}}}", " ".repeat(depth)) {
                within = None;
            }
        } else if code.starts_with("//") {
            above.extend(ids_in(code));
        } else if code.starts_with("#[") {
            is_test |= code.starts_with("#[test]") || code.starts_with("#[tokio::test");
        } else {
            let ids = std::mem::take(&mut above);
            let marked = std::mem::take(&mut is_test);
            if let Some(name) = function_name(code)
                && (marked || cases && code.contains("(broker: Broker)"))
            {
                found.push((name.to_owned(), ids));
                within = Some(indented);
            }
        }
    }
    found
}

/// Returns the name of the function that starts on this line.
fn function_name(code: &str) -> Option<&str> {
    let code = code.strip_prefix("pub ").unwrap_or(code);
    let code = code.strip_prefix("async ").unwrap_or(code);
    code.strip_prefix("fn ")?.split(['(', '<']).next()
}

/// Returns every `[MQTT-…]` in `line`, without its brackets.
fn ids_in(line: &str) -> impl Iterator<Item = String> {
    let behind = line.split("[MQTT-").skip(1);
    behind.filter_map(|rest| rest.split_once(']')).map(|(id, _)| format!("MQTT-{id}"))
}

/// Returns the inconsistencies: duplicate or unknown ids, and clauses with neither or both of a test and an exemption.
pub fn coverage_errors(clauses: &[(&str, Vec<Clause>)], coverage: &TestsByClause) -> Vec<String> {
    let all: BTreeMap<&str, &Clause> =
        clauses.iter().flat_map(|(_, version_clauses)| version_clauses).map(|c| (&*c.id, c)).collect();
    let mut errors = Vec::new();
    if all.len() < clauses.iter().map(|(_, version_clauses)| version_clauses.len()).sum() {
        errors.push("a clause id is listed twice".to_owned());
    }
    for (id, locations) in coverage.iter().filter(|(id, _)| !all.contains_key(&***id)) {
        errors.push(format!("{id} is not an MQTT clause, but {locations:?} name it"));
    }
    for (id, clause) in all {
        match (coverage.contains_key(id), clause.exemption.is_empty()) {
            (false, true) => errors.push(format!("{id} has neither a test nor a reason: {}", clause.statement)),
            (true, false) => errors.push(format!("{id} has both tests and an exemption: {}", clause.exemption)),
            (true, true) | (false, false) => {}
        }
    }
    errors
}

/// Renders `docs/reference/conformance.md`.
pub fn render_document(clauses: &[(&str, Vec<Clause>)]) -> String {
    let mut out = String::from(INTRODUCTION);
    for (version, version_clauses) in clauses {
        // Writing to a String cannot fail.
        let counts = format_counts(version_clauses);
        let _ = write!(
            out,
            "\n## MQTT {version}\n\n{counts}\n\n| Clause | Statement | Why it has no test |\n|---|---|---|\n"
        );
        for clause in version_clauses.iter().filter(|clause| !clause.exemption.is_empty()) {
            let _ = writeln!(out, "| {} | {} | {} |", short_id(&clause.id), clause.statement, clause.exemption);
        }
    }
    out
}

fn format_counts(clauses: &[Clause]) -> String {
    let tested = clauses.iter().filter(|clause| clause.exemption.is_empty()).count();
    let not_yet = clauses.iter().filter(|clause| clause.exemption == NO_TEST_YET).count();
    let total = clauses.len();
    let exempt = total - tested - not_yet;
    format!("Of {total} statements, {tested} are tested, {exempt} do not apply, and {not_yet} have no test yet.")
}

fn short_id(id: &str) -> &str {
    id.trim_start_matches("MQTT-").trim_end_matches("/3.1.1")
}

const INTRODUCTION: &str = "# MQTT conformance

`tests/clauses` paraphrases every numbered statement of MQTT 5.0 and 3.1.1. A test names the statements that it covers, so
`git grep MQTT-3.1.0-1` finds those of one. `cargo test` fails if a statement has neither a test nor a reason, and with `UPDATE=1`
generates this page. Most cases also run for MQTT 3.1.
";

#[cfg(test)]
mod tests {
    use super::*;

    /// Source code for the scanner's test. It uses another id prefix, so that the scan of the workspace does not find
    /// these ids.
    const SAMPLE_SOURCE: &str = "
/// [ID-9.9.9-9] is not in a test.
fn helper() {}

/// [ID-1.0.0-1], [ID-1.0.0-2/3.1.1]
#[test]
fn a_test() {
    // [ID-1.0.0-3]
    helper();
}
// [ID-9.9.9-8]
const OTHER: u8 = 0;

    #[tokio::test(flavor = \"multi_thread\")]
    async fn another() {
        assert!(true, \"[ID-1.0.0-4]\");
    }

/// [ID-1.0.0-5]
async fn a_case(broker: Broker) {
}
";

    fn scan_sample(cases: bool) -> Vec<(String, Vec<String>)> {
        find_tests(&SAMPLE_SOURCE.replace("[ID-", "[MQTT-"), cases)
            .into_iter()
            .map(|(name, ids)| (name, ids.into_iter().collect()))
            .collect()
    }

    #[test]
    fn clause_ids_above_and_inside_a_test_are_found() {
        let ids = |ids: &[&str]| ids.iter().map(|id| format!("MQTT-{id}")).collect::<Vec<_>>();
        let first = ("a_test".to_owned(), ids(&["1.0.0-1", "1.0.0-2/3.1.1", "1.0.0-3"]));
        let second = ("another".to_owned(), ids(&["1.0.0-4"]));
        let third = ("a_case".to_owned(), ids(&["1.0.0-5"]));
        assert_eq!(scan_sample(false), [first.clone(), second.clone()]);
        assert_eq!(scan_sample(true), [first, second, third]);
    }

    #[test]
    fn clause_must_be_known_and_either_tested_or_exempt() {
        let clause = |id: &str, exemption: &str| Clause {
            id: id.into(),
            applies_to: "server".into(),
            statement: "it does".into(),
            exemption: exemption.into(),
        };
        let clauses = [("5.0", vec![clause("MQTT-1", ""), clause("MQTT-2", "declined"), clause("MQTT-3", "declined")])];
        let location = TestLocation { file: "f.rs".into(), function: "f".into() };
        let coverage: TestsByClause =
            ["MQTT-2", "MQTT-4"].map(|id| (id.to_owned(), BTreeSet::from([location.clone()]))).into();
        let errors = coverage_errors(&clauses, &coverage);
        assert_eq!(errors.len(), 3, "{errors:?}");
        for id in ["MQTT-1", "MQTT-2", "MQTT-4"] {
            assert!(errors.iter().any(|error| error.starts_with(id)), "{id}: {errors:?}");
        }
    }
}
