//! What is shipped for Prometheus and Grafana, read as files.

use std::collections::BTreeSet;
use std::fs;

use rollcall_telemetry::{Kind, table};
use rollcall_tests::binary::workspace;
use rollcall_tests::node::Node;
use rollcall_tests::prometheus::{Prometheus, alerts_file, promtool};
use serde_json::{Value, json};

/// The names of the alerts.
pub fn alerts(rules: &str) -> Vec<String> {
    rules.lines().filter_map(|line| line.trim_start().strip_prefix("- alert: ")).map(str::to_owned).collect()
}

fn dashboards() -> Vec<(String, Value)> {
    let folder = workspace().join("helm/rollcall/files/dashboards");
    let files = fs::read_dir(folder).expect("the dashboards are there").map(|file| file.expect("a file").path());
    let read = |path: std::path::PathBuf| {
        let text = fs::read_to_string(&path).expect("a dashboard");
        let name = path.file_name().expect("a name").to_string_lossy().into_owned();
        (name, serde_json::from_str(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display())))
    };
    files.map(read).collect()
}

/// Each panel's title with one of its queries.
fn queries() -> Vec<(String, String)> {
    let mut found = Vec::new();
    for (name, dashboard) in dashboards() {
        for panel in dashboard["panels"].as_array().expect("panels") {
            for target in panel["targets"].as_array().expect("targets") {
                let title = format!("{name}: {}", panel["title"].as_str().expect("a title"));
                found.push((title, target["expr"].as_str().expect("a query").to_owned()));
            }
        }
    }
    found
}

/// As Grafana asks it, of all nodes. The cluster under test has no namespace.
fn filled_in(query: &str) -> String {
    let variables = [("$__rate_interval", "5s"), ("$namespace", ""), ("$job", "rollcall"), ("$instance", ".*")];
    variables.iter().fold(query.to_owned(), |query, (name, value)| query.replace(name, value))
}

/// Every panel has something to show in a cluster at work; what only shows something in trouble is asked without that
/// condition.
pub async fn assert_dashboards_show_something(prometheus: &Prometheus) {
    for (title, query) in queries() {
        let query = filled_in(query.strip_suffix(" > 0").unwrap_or(&query));
        let found = prometheus.query(&query).await.unwrap_or_else(|error| panic!("{title}: {error}"));
        assert!(!found.is_empty(), "{title} shows nothing: {query}");
    }
}

/// Every alert's link leads to its section, without a token.
pub async fn assert_runbooks_open(node: &Node, rules: &str) {
    let page =
        reqwest::get(format!("http://127.0.0.1:{}/docs/runbooks", node.spec.http_port)).await.expect("an answer");
    let page = page.error_for_status().expect("the runbooks").text().await.expect("a page");
    for name in alerts(rules) {
        assert!(page.contains(&format!("<h2 id=\"{}\">{name}</h2>", name.to_lowercase())), "{name}: {page}");
    }
}

/// All metrics that a text names.
fn named(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("rollcall_") || word.starts_with("process_")).collect()
}

#[test]
fn alerts_and_dashboards_name_only_metrics_that_there_are() {
    let mut known: BTreeSet<String> = BTreeSet::new();
    for metric in table::SECTIONS.iter().flat_map(|(_, metrics)| *metrics) {
        let endings: &[&str] =
            if let Kind::Histogram(_) = metric.kind { &["_bucket", "_sum", "_count"] } else { &[""] };
        known.extend(endings.iter().map(|ending| format!("{}{ending}", metric.name)));
    }
    let rules = fs::read_to_string(alerts_file()).expect("the rules are there");
    let queries = queries().into_iter().map(|(_, query)| query);
    for text in queries.chain([rules]) {
        let strange: Vec<&str> = named(&text).into_iter().filter(|name| !known.contains(*name)).collect();
        assert!(strange.is_empty(), "{strange:?} in {text}");
    }
}

#[test]
fn every_alert_has_a_runbook_and_every_runbook_an_alert() {
    let rules = fs::read_to_string(alerts_file()).expect("the rules are there");
    let runbooks = fs::read_to_string(workspace().join("docs/runbooks.md")).expect("the runbooks are there");
    let sections = runbooks.lines().filter_map(|line| line.strip_prefix("## "));
    let sections: Vec<&str> = sections.filter(|title| title.starts_with("Rollcall")).collect();
    assert_eq!(alerts(&rules), sections, "in the same order");
    for name in sections {
        for annotation in ["runbook: docs/runbooks.md", "runbook_url: http://127.0.0.1:8080/docs/runbooks"] {
            let place = format!("{annotation}#{}", name.to_lowercase());
            assert_eq!(rules.lines().filter(|line| line.trim() == place).count(), 1, "{place}");
        }
    }
}

#[test]
fn every_alert_has_a_case_in_which_it_fires_and_one_in_which_it_does_not() {
    let rules = fs::read_to_string(alerts_file()).expect("the rules are there");
    let cases = fs::read_to_string(workspace().join("tests/tests/alerts/rules.yaml")).expect("the cases are there");
    let cases: Vec<(&str, bool)> = cases
        .split("alertname: ")
        .skip(1)
        .filter_map(|case| Some((case.split([',', '\n']).next()?, !case.contains("exp_alerts: []"))))
        .collect();
    for name in alerts(&rules) {
        for fires in [true, false] {
            assert!(cases.contains(&(&*name, fires)), "{name}: no case in which it fires is {fires}");
        }
    }
}

#[test]
fn promtool_finds_nothing_wrong_with_the_rules_and_their_tests_pass() {
    promtool(&["check", "rules", "--lint=all", "--lint-fatal"], &alerts_file());
    promtool(&["test", "rules"], &workspace().join("tests/tests/alerts/rules.yaml"));
}

#[test]
fn promtool_can_read_every_query_of_the_dashboards() {
    let rule = |(number, (_, query)): (usize, (String, String))| json!({"record": format!("query:{number}"), "expr": filled_in(&query)});
    let rules: Vec<Value> = queries().into_iter().enumerate().map(rule).collect();
    assert!(rules.len() > 40, "{}", rules.len());
    let folder = tempfile::tempdir().expect("a folder");
    // JSON is YAML.
    let file = folder.path().join("queries.yaml");
    let groups = json!({"groups": [{"name": "dashboards", "rules": rules}]});
    fs::write(&file, groups.to_string()).expect("the file is written");
    promtool(&["check", "rules"], &file);
}

#[test]
fn panels_answer_a_question_about_the_chosen_cluster_alone() {
    for (title, query) in queries() {
        assert!(title.ends_with('?'), "{title}");
        let series = query.matches('{').count();
        assert!(
            series > 0 && query.matches("{namespace=\"$namespace\",job=\"$job\"").count() == series,
            "{title}: {query}"
        );
    }
}

#[test]
fn dashboards_are_told_apart_and_so_are_their_panels() {
    let all = dashboards();
    let uids: BTreeSet<&str> = all.iter().filter_map(|(_, dashboard)| dashboard["uid"].as_str()).collect();
    assert_eq!(uids.len(), all.len());
    for (name, dashboard) in &all {
        let panels = dashboard["panels"].as_array().expect("panels");
        let ids: BTreeSet<u64> = panels.iter().filter_map(|panel| panel["id"].as_u64()).collect();
        assert_eq!(ids.len(), panels.len(), "{name}");
    }
}
