//! Checks of the alert rules, runbooks and Grafana dashboards that Rollcall ships.

use std::collections::BTreeSet;
use std::fs;

use rollcall_telemetry::{MetricKind, table};
use rollcall_testkit::binary::workspace_root;
use rollcall_testkit::client::HANG_TIMEOUT;
use rollcall_testkit::node::TestNode;
use rollcall_testkit::prometheus::{Prometheus, alerts_file, promtool};
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

/// Returns the alert names in a rules file, in order.
pub fn alert_names(rules: &str) -> Vec<String> {
    rules.lines().filter_map(|line| line.trim_start().strip_prefix("- alert: ")).map(str::to_owned).collect()
}

/// Returns the file name and content of each dashboard.
fn load_dashboards() -> Vec<(String, Value)> {
    let dir = workspace_root().join("helm/rollcall/files/dashboards");
    let files =
        fs::read_dir(dir).expect("failed to list dashboards").map(|file| file.expect("failed to read entry").path());
    let read = |path: std::path::PathBuf| {
        let text = fs::read_to_string(&path).expect("failed to read dashboard");
        let name = path.file_name().expect("missing name").to_string_lossy().into_owned();
        (name, serde_json::from_str(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display())))
    };
    files.map(read).collect()
}

/// Returns a `(panel title, query)` pair for every query of every dashboard.
fn panel_queries() -> Vec<(String, String)> {
    let mut found = Vec::new();
    for (name, dashboard) in load_dashboards() {
        for panel in dashboard["panels"].as_array().expect("dashboard has no panels") {
            for target in panel["targets"].as_array().expect("panel has no targets") {
                let title = format!("{name}: {}", panel["title"].as_str().expect("missing title"));
                found.push((title, target["expr"].as_str().expect("missing query").to_owned()));
            }
        }
    }
    found
}

/// Substitutes the variables of a query as Grafana does with "All" selected. The test cluster has no namespace.
fn substitute_variables(query: &str) -> String {
    let variables =
        [("$__rate_interval", "5s"), ("$namespace", ""), ("$job", "rollcall"), ("$instance", ".*"), ("$group", ".*")];
    variables.iter().fold(query.to_owned(), |query, (name, value)| query.replace(name, value))
}

/// Asserts that every panel's query returns data for a busy cluster.
///
/// A trailing `> 0`, which hides a series while nothing is wrong, is removed first.
pub async fn assert_panels_have_data(prometheus: &Prometheus) {
    for (title, query) in panel_queries() {
        let query = substitute_variables(query.strip_suffix(" > 0").unwrap_or(&query));
        // Some series come only from a leader, and are absent after a failed scrape or while its lease has lapsed.
        until(&format!("{title} has data"), HANG_TIMEOUT, || async {
            let found = prometheus.query(&query).await.unwrap_or_else(|error| panic!("{title}: {error}"));
            if found.is_empty() { Err(format!("{query} is empty")) } else { Ok(()) }
        })
        .await;
    }
}

/// Asserts that the node serves the runbook page without a token, with a section for every alert.
pub async fn assert_runbooks_are_served(node: &TestNode, rules: &str) {
    let page = reqwest::get(format!("http://127.0.0.1:{}/docs/runbooks", node.spec.http_port))
        .await
        .expect("HTTP request failed");
    let page = page.error_for_status().expect("failed to get runbooks").text().await.expect("failed to get page");
    for name in alert_names(rules) {
        assert!(page.contains(&format!("<h2 id=\"{}\">{name}</h2>", name.to_lowercase())), "{name}: {page}");
    }
}

/// Returns the metric names that occur in `text`.
fn metric_names_in(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("rollcall_") || word.starts_with("process_")).collect()
}

#[test]
fn alerts_and_dashboards_use_only_known_metrics() {
    let mut known: BTreeSet<String> = BTreeSet::new();
    for metric in table::SECTIONS.iter().flat_map(|(_, metrics)| *metrics) {
        let suffixes: &[&str] =
            if let MetricKind::Histogram(_) = metric.kind { &["_bucket", "_sum", "_count"] } else { &[""] };
        known.extend(suffixes.iter().map(|suffix| format!("{}{suffix}", metric.name)));
    }
    let rules = fs::read_to_string(alerts_file()).expect("failed to read alert rules");
    let queries = panel_queries().into_iter().map(|(_, query)| query);
    for text in queries.chain([rules]) {
        let unknown: Vec<&str> = metric_names_in(&text).into_iter().filter(|name| !known.contains(*name)).collect();
        assert!(unknown.is_empty(), "{unknown:?} in {text}");
    }
}

#[test]
fn alerts_and_runbooks_match_one_to_one() {
    let rules = fs::read_to_string(alerts_file()).expect("failed to read alert rules");
    let runbooks =
        fs::read_to_string(workspace_root().join("docs/reference/runbooks.md")).expect("failed to read runbooks");
    let sections = runbooks.lines().filter_map(|line| line.strip_prefix("## "));
    let sections: Vec<&str> = sections.filter(|title| title.starts_with("Rollcall")).collect();
    assert_eq!(alert_names(&rules), sections, "runbook sections must match the alerts, in order");
    for name in sections {
        for annotation in ["runbook: docs/reference/runbooks.md", "runbook_url: http://127.0.0.1:8080/docs/runbooks"] {
            let annotation_line = format!("{annotation}#{}", name.to_lowercase());
            assert_eq!(rules.lines().filter(|line| line.trim() == annotation_line).count(), 1, "{annotation_line}");
        }
    }
}

#[test]
fn every_alert_has_firing_and_non_firing_test_case() {
    let rules = fs::read_to_string(alerts_file()).expect("failed to read alert rules");
    let cases =
        fs::read_to_string(workspace_root().join("broker/tests/alerts/rules.yaml")).expect("failed to read rule tests");
    let cases: Vec<(&str, bool)> = cases
        .split("alertname: ")
        .skip(1)
        .filter_map(|case| Some((case.split([',', '\n']).next()?, !case.contains("exp_alerts: []"))))
        .collect();
    for name in alert_names(&rules) {
        for fires in [true, false] {
            assert!(cases.contains(&(&*name, fires)), "{name}: no test case with fires = {fires}");
        }
    }
}

#[test]
fn rules_pass_promtool_lint_and_tests() {
    promtool(&["check", "rules", "--lint=all", "--lint-fatal"], &alerts_file());
    promtool(&["test", "rules"], &workspace_root().join("broker/tests/alerts/rules.yaml"));
}

#[test]
fn dashboard_queries_are_valid_promql() {
    let rule = |(number, (_, query)): (usize, (String, String))| json!({"record": format!("query:{number}"), "expr": substitute_variables(&query)});
    let rules: Vec<Value> = panel_queries().into_iter().enumerate().map(rule).collect();
    assert!(rules.len() > 40, "{}", rules.len());
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    // JSON is YAML.
    let file = dir.path().join("queries.yaml");
    let groups = json!({"groups": [{"name": "dashboards", "rules": rules}]});
    fs::write(&file, groups.to_string()).expect("failed to write file");
    promtool(&["check", "rules"], &file);
}

#[test]
fn panel_titles_are_questions_and_queries_select_one_cluster() {
    for (title, query) in panel_queries() {
        assert!(title.ends_with('?'), "{title}");
        let series = query.matches('{').count();
        assert!(
            series > 0 && query.matches("{namespace=\"$namespace\",job=\"$job\"").count() == series,
            "{title}: {query}"
        );
    }
}

#[test]
fn dashboard_and_panel_ids_are_unique() {
    let all = load_dashboards();
    let uids: BTreeSet<&str> = all.iter().filter_map(|(_, dashboard)| dashboard["uid"].as_str()).collect();
    assert_eq!(uids.len(), all.len());
    for (name, dashboard) in &all {
        let panels = dashboard["panels"].as_array().expect("dashboard has no panels");
        let ids: BTreeSet<u64> = panels.iter().filter_map(|panel| panel["id"].as_u64()).collect();
        assert_eq!(ids.len(), panels.len(), "{name}");
    }
}
