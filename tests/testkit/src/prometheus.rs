//! Runs Debian's Prometheus, which scrapes a test cluster and evaluates alert rules.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rollcall_util::percent;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::alertmanager::Alertmanager;
use crate::binary::workspace_root;
use crate::cluster::TestCluster;
use crate::http::ApiError;
use crate::node::TestNode;
use crate::ports;
use crate::wait::until;

/// Returns the path of the alert rules that the Helm chart ships.
pub fn alerts_file() -> PathBuf {
    workspace_root().join("helm/rollcall/files/alerts.yaml")
}

/// Speeds up alert rules sixty times, by replacing minutes with seconds in `for: 5m` and in ranges such as `[5m]`.
///
/// Thresholds stay unchanged. With a scrape every half second, the rules see as many samples as the real ones do with a
/// scrape every half minute.
pub fn minutes_to_seconds(rules: &str) -> String {
    let line = |line: &str| {
        let mut parts = line.split('[');
        let before = parts.next().unwrap_or_default().to_owned();
        let ranges = parts.map(|part| match part.split_once("m]") {
            Some((number, rest)) if number.parse::<u32>().is_ok() => format!("[{number}s]{rest}"),
            _ => format!("[{part}"),
        });
        let line = before + &ranges.collect::<String>();
        let minutes = line.strip_suffix('m').filter(|line| line.trim_start().starts_with("for: "));
        minutes.map_or(line.clone(), |number| format!("{number}s")) + "\n"
    };
    rules.lines().map(line).collect()
}

/// A Prometheus process. Dropping this kills it, and prints its log if the test is failing.
pub struct Prometheus {
    child: Child,
    port: u16,
    dir: TempDir,
}

impl Prometheus {
    /// Starts Prometheus and waits until it has scraped all nodes. It scrapes them as one job and evaluates `rules`,
    /// both twice a second. Alerts go to `alertmanager`, if given.
    pub async fn start(cluster: &TestCluster, rules: &str, alertmanager: Option<&Alertmanager>) -> Self {
        let dir = tempfile::Builder::new().prefix("rollcall-prometheus-").tempdir().expect("failed to create temp dir");
        let alertmanagers: Vec<String> = alertmanager.map(Alertmanager::address).into_iter().collect();
        let config = format!(
            "global: {{ scrape_interval: 500ms, scrape_timeout: 400ms, evaluation_interval: 500ms }}\n\
             rule_files: [rules.yaml]\n\
             alerting: {{ alertmanagers: [{{ static_configs: [{{ targets: {alertmanagers:?} }}] }}] }}\n\
             scrape_configs:\n  - job_name: rollcall\n    file_sd_configs: [{{ files: [targets.json] }}]\n"
        );
        write_targets(dir.path(), &cluster.nodes);
        fs::write(dir.path().join("rules.yaml"), rules).expect("failed to write the rules");
        fs::write(dir.path().join("prometheus.yaml"), config).expect("failed to write the configuration");
        let port = ports::reserve_consecutive(1);
        let log = fs::File::create(dir.path().join("log")).expect("failed to create the log file");
        let child = Command::new("prometheus")
            .current_dir(dir.path())
            .args(["--config.file=prometheus.yaml", "--storage.tsdb.path=data"])
            .arg(format!("--web.listen-address=127.0.0.1:{port}"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap_or_else(|error| panic!("prometheus does not start ({error}): install the package prometheus"));
        let prometheus = Prometheus { child, port, dir };
        until("Prometheus has scraped all nodes", Duration::from_secs(20), || async {
            let up = prometheus.query("sum(up)").await?;
            let count = up.first().and_then(|sample| sample["value"][1].as_str()).unwrap_or("0").to_owned();
            if count == cluster.nodes.len().to_string() { Ok(()) } else { Err(format!("{count} are up")) }
        })
        .await;
        prometheus
    }

    /// Replaces the scrape targets with these nodes.
    pub fn set_targets(&self, nodes: &[TestNode]) {
        write_targets(self.dir.path(), nodes);
    }

    /// Runs an instant query and returns its samples.
    ///
    /// # Errors
    /// Fails if the query is rejected or Prometheus is unreachable.
    pub async fn query(&self, expression: &str) -> Result<Vec<Value>, ApiError> {
        let url = format!("http://127.0.0.1:{}/api/v1/query?query={}", self.port, percent::encode(expression));
        let response: Value = reqwest::get(url).await?.json().await?;
        response["data"]["result"].as_array().cloned().ok_or_else(|| ApiError::missing("result", &response))
    }

    /// Returns the names of the alerts that have fired since Prometheus started.
    ///
    /// # Errors
    /// Fails like [`Self::query`].
    pub async fn fired_alerts(&self) -> Result<BTreeSet<String>, ApiError> {
        let samples = self.query("group by (alertname) (last_over_time(ALERTS{alertstate=\"firing\"}[1h]))").await?;
        Ok(samples.iter().filter_map(|sample| sample["metric"]["alertname"].as_str()).map(str::to_owned).collect())
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- log of Prometheus ---\n{}", self.log());
        }
        // It has no state worth a graceful shutdown.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// Writes the file from which Prometheus discovers its targets.
fn write_targets(dir: &Path, nodes: &[TestNode]) {
    let addresses: Vec<String> = nodes.iter().map(|node| format!("127.0.0.1:{}", node.spec.http_port)).collect();
    let targets = json!([{ "targets": addresses }]).to_string();
    fs::write(dir.join("targets.json"), targets).expect("failed to write the targets");
}

/// Runs `promtool` on `file` and returns its output. Panics with that output if it fails.
pub fn promtool(arguments: &[&str], file: &Path) -> String {
    let output = Command::new("promtool").args(arguments).arg(file).output();
    let output =
        output.unwrap_or_else(|error| panic!("promtool does not start ({error}): install the package prometheus"));
    let printed = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "promtool {arguments:?} {}:\n{printed}", file.display());
    printed
}

#[cfg(test)]
mod tests {
    use super::minutes_to_seconds;

    #[test]
    fn only_durations_are_converted_to_seconds() {
        let rules = "  - expr: rate(a{b=\"5m\"}[5m]) > 1 and c[1d]\n    for: 10m\n    summary: 10m";
        let expected = "  - expr: rate(a{b=\"5m\"}[5s]) > 1 and c[1d]\n    for: 10s\n    summary: 10m\n";
        assert_eq!(minutes_to_seconds(rules), expected);
    }
}
