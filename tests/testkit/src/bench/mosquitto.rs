//! Starts Mosquitto for the broker comparison. It is one process with one thread.

use super::BenchBroker;
use crate::external::command;
use crate::ports;

impl BenchBroker {
    /// Starts Mosquitto with these additional configuration `lines`.
    pub async fn mosquitto(lines: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("failed to create temp dir");
        let port = ports::reserve_consecutive(1);
        let file = dir.path().join("mosquitto.conf");
        let text = format!(
            "listener {port} 127.0.0.1\nallow_anonymous true\nmax_queued_messages 0\nlog_type error\n\
             persistence_location {}/\n{}\n",
            dir.path().display(),
            lines.join("\n"),
        );
        std::fs::write(&file, text).expect("failed to write the configuration");
        let command = command("mosquitto", &["-c", &file.display().to_string()]);
        Self::start_third_party("mosquitto".into(), port, vec![command], dir).await
    }
}
