//! What devices of products get from the broker besides messages, as on Alibaba Cloud's IoT platform: calls that they
//! answer, and firmware.
//!
//! - `alink`: what devices ask by publishing, and the replies
//! - `calls`: a request to one device, and its response (RRPC)
//! - `firmware`: the files, of which every node keeps a copy; `notice`: how a device learns about a new one
//! - `campaign`: which devices are to get which firmware, and how far each of them is
//! - `driver`: notifies devices at a campaign's rate, on the node that leads
//! - `reports`: what devices say about their firmware; `progress`: what follows from it for their campaigns
//! - `device_api`: what devices do over HTTPS

pub mod alink;
pub mod calls;
pub mod campaign;
pub mod device_api;
mod driver;
pub mod firmware;
mod notice;
mod progress;
mod reports;

use std::sync::Arc;

use bytes::Bytes;
use rollcall_cluster::Cluster;
use rollcall_config::{self as config, Config, DeviceHttp};
use rollcall_core::listener::socket::reachable;
use rollcall_core::router::Router;
use rollcall_state::roster::Roster;
use serde::Serialize;
use tokio::sync::Semaphore;

use reports::Reports;

pub struct Platform {
    pub cluster: Cluster,
    pub router: Arc<Router>,
    config: config::Devices,
    calls: Semaphore,
    pub reports: Reports,
    /// What the URLs of firmware begin with; `None` if this node serves none.
    firmware_url: Option<String>,
}

impl Platform {
    pub fn start(config: &Config, cluster: Cluster, router: Arc<Router>) -> Arc<Self> {
        let (reports, heard) = Reports::new(config.devices.reports);
        let platform = Arc::new(Platform {
            cluster,
            router,
            config: config.devices.clone(),
            calls: Semaphore::new(config.devices.calls),
            reports,
            firmware_url: firmware_url(&config.device_http),
        });
        let supervisor = platform.cluster.supervisor();
        for reports in heard {
            supervisor.spawn("device reports", platform.clone().handle_reports(reports));
        }
        supervisor.spawn("firmware files", platform.clone().keep_firmware());
        supervisor.spawn("firmware campaigns", platform.clone().drive());
        platform
    }

    /// Whether devices get the platform's replies from the broker, and not from the operator's programs.
    pub fn replies(&self) -> bool {
        self.config.replies
    }

    fn roster(&self) -> Roster {
        // A copy is cheap, and does not hold the lock.
        self.cluster.roster().clone()
    }

    /// Writes an entry of the registry if the present one is still `before`. The answer: whether it was written.
    async fn write(&self, section: &str, name: &str, before: Option<Bytes>, entry: &impl Serialize) -> bool {
        // Strings and numbers: it cannot fail.
        let value = serde_json::to_vec(entry).ok().map(Bytes::from);
        let written = self.cluster.exchange(section, name, before, value).await;
        written.inspect_err(|error| tracing::debug!(section, name, %error, "an entry was not written")).is_ok()
    }
}

/// What the URLs of firmware begin with. Without TLS only on loopback.
fn firmware_url(config: &DeviceHttp) -> Option<String> {
    if let Some(url) = &config.url {
        return Some(url.trim_end_matches('/').to_owned());
    }
    let bind = config.bind?;
    match config.tls.cert {
        Some(_) => Some(format!("https://{}", reachable(bind))),
        None => bind.ip().is_loopback().then(|| format!("http://{bind}")),
    }
}
