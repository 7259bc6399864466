//! Runs Debian's Alertmanager with the configuration that the Helm chart ships.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use crate::binary::workspace_root;
use crate::ports;
use crate::receiver::WebhookReceiver;
use crate::wait::until;

/// An Alertmanager process, which is killed when this is dropped.
pub struct Alertmanager {
    child: Child,
    port: u16,
    /// Receives the notifications that would page the on-call engineer.
    on_call: WebhookReceiver,
    _dir: TempDir,
}

impl Alertmanager {
    /// Starts Alertmanager and waits until it is ready.
    ///
    /// It groups alerts for five seconds instead of thirty, and no less: tests evaluate the rules faster than
    /// production does, but leases and elections take just as long.
    pub async fn start() -> Self {
        let dir =
            tempfile::Builder::new().prefix("rollcall-alertmanager-").tempdir().expect("failed to create temp dir");
        let on_call = WebhookReceiver::start().await;
        let shipped = fs::read_to_string(workspace_root().join("helm/rollcall/files/alertmanager.yaml"))
            .expect("failed to read alertmanager.yaml");
        let mut config = shipped.clone();
        let webhook =
            format!("  - name: now\n    webhook_configs: [{{ url: '{}', send_resolved: false }}]\n", on_call.url);
        for (from, to) in [
            ("  - name: now\n", &*webhook),
            ("group_wait: 30s", "group_wait: 5s"),
            ("group_interval: 1m", "group_interval: 1s"),
        ] {
            assert_eq!(config.matches(from).count(), 1, "{from} in {shipped}");
            config = config.replace(from, to);
        }
        fs::write(dir.path().join("config.yaml"), config).expect("failed to write the configuration");
        let port = ports::reserve_consecutive(1);
        let log = fs::File::create(dir.path().join("log")).expect("failed to create the log file");
        let child = Command::new("prometheus-alertmanager")
            .current_dir(dir.path())
            .args(["--config.file=config.yaml", "--storage.path=data", "--cluster.listen-address="])
            .arg(format!("--web.listen-address=127.0.0.1:{port}"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn();
        let child = child.unwrap_or_else(|error| {
            panic!("Alertmanager does not start ({error}): install the package prometheus-alertmanager")
        });
        let alertmanager = Alertmanager { child, port, on_call, _dir: dir };
        until("Alertmanager is ready", Duration::from_secs(20), || async {
            let response = reqwest::get(format!("http://{}/-/ready", alertmanager.address())).await;
            response.and_then(reqwest::Response::error_for_status).map(drop)
        })
        .await;
        alertmanager
    }

    /// Returns the address to which Prometheus sends its alerts.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns the notifications for the on-call engineer, each as the sorted names of its alerts.
    pub fn notifications(&self) -> Vec<Vec<String>> {
        let names = |notification: Value| {
            let alerts = notification["alerts"].as_array().cloned().unwrap_or_default();
            let name = |alert: &Value| alert["labels"]["alertname"].as_str().unwrap_or_default().to_owned();
            let mut names: Vec<String> = alerts.iter().map(name).collect();
            names.sort();
            names
        };
        self.on_call.accepted_events().into_iter().map(names).collect()
    }
}

impl Drop for Alertmanager {
    fn drop(&mut self) {
        // It has no state worth a graceful shutdown.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}
