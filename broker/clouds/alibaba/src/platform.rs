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
mod notification;
mod progress;
mod reports;

use std::sync::Arc;

use bytes::Bytes;
use rollcall_cluster::Cluster;
use rollcall_config::{self as config, Config, DeviceHttpSection};
use rollcall_core::listener::socket::reachable_address;
use rollcall_core::router::Router;
use rollcall_state::roster::Roster;
use serde::Serialize;
use tokio::sync::Semaphore;

use reports::OtaReportQueues;

pub struct DevicePlatform {
    pub cluster: Cluster,
    pub router: Arc<Router>,
    config: config::DevicesSection,
    call_permits: Semaphore,
    pub reports: OtaReportQueues,
    /// What the URLs of firmware begin with; `None` if this node serves none.
    firmware_base_url: Option<String>,
}

impl DevicePlatform {
    pub fn start(config: &Config, cluster: Cluster, router: Arc<Router>) -> Arc<Self> {
        let (reports, report_receivers) = OtaReportQueues::new(config.devices.max_pending_reports);
        let platform = Arc::new(DevicePlatform {
            cluster,
            router,
            config: config.devices.clone(),
            call_permits: Semaphore::new(config.devices.max_pending_calls),
            reports,
            firmware_base_url: firmware_base_url(&config.device_http),
        });
        let supervisor = platform.cluster.supervisor();
        for reports in report_receivers {
            supervisor.spawn("device reports", platform.clone().handle_reports(reports));
        }
        supervisor.spawn("firmware files", platform.clone().sync_firmware_files());
        supervisor.spawn("firmware campaigns", platform.clone().drive_campaigns());
        platform
    }

    /// Whether devices get the platform's replies from the broker, and not from the operator's programs.
    pub fn sends_replies(&self) -> bool {
        self.config.auto_reply
    }

    fn roster_snapshot(&self) -> Roster {
        // A copy is cheap, and does not hold the lock.
        self.cluster.roster().clone()
    }

    /// Writes an entry of the registry if the present one is still `before`. The answer: whether it was written.
    async fn compare_and_store(&self, section: &str, name: &str, before: Option<Bytes>, entry: &impl Serialize) -> bool {
        // Strings and numbers: it cannot fail.
        let value = serde_json::to_vec(entry).ok().map(Bytes::from);
        let written = self.cluster.compare_and_swap(section, name, before, value).await;
        written.inspect_err(|error| tracing::debug!(section, name, %error, "an entry was not written")).is_ok()
    }
}

/// What the URLs of firmware begin with. Without TLS only on loopback.
fn firmware_base_url(config: &DeviceHttpSection) -> Option<String> {
    if let Some(url) = &config.url {
        return Some(url.trim_end_matches('/').to_owned());
    }
    let bind = config.bind?;
    match config.tls.cert {
        Some(_) => Some(format!("https://{}", reachable_address(bind))),
        None => bind.ip().is_loopback().then(|| format!("http://{bind}")),
    }
}
