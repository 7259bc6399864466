//! What `rollcall serve` does with its process, for a simulated node.

use rollcall::server::{Server, ServerOptions};
use rollcall_config::EffectiveConfig;
use rollcall_telemetry::PrometheusRecorder;
use tokio::sync::Notify;

/// The signals and the metrics of one run of a node.
pub struct SimulatedProcess {
    pub(crate) terminate: Notify,
    pub(crate) hangup: Notify,
    pub(crate) recorder: PrometheusRecorder,
}

impl SimulatedProcess {
    pub(crate) fn new() -> Self {
        Self { terminate: Notify::new(), hangup: Notify::new(), recorder: rollcall_telemetry::new_recorder().unwrap() }
    }

    /// Runs a node until it has drained or failed.
    pub async fn serve(&self, effective: EffectiveConfig, options: ServerOptions) -> anyhow::Result<()> {
        let options = ServerOptions { metrics: Some(self.recorder.handle()), ..options };
        let server = tokio::select! {
            biased;
            server = Server::start(effective, options) => server?,
            () = self.terminate.notified() => return Ok(()),
        };
        let reloader = server.reloader.clone();
        let reload_on_hangup = async {
            loop {
                self.hangup.notified().await;
                // The reloader logs the result.
                let _ = reloader.reload().await;
            }
        };
        tokio::select! {
            result = server.run_until(self.terminate.notified()) => Ok(result?),
            never = reload_on_hangup => never,
        }
    }
}
