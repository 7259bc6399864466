//! The services that Alibaba Cloud's IoT platform offers to devices besides messaging: replies, RRPC and firmware
//! upgrades.
//!
//! - `alink`: parses the requests that devices publish, and builds the replies
//! - `calls`: a request to one device, and its response (RRPC)
//! - `firmware`: stores firmware files, and copies them to every node
//! - `notification`: announces new firmware to a device
//! - `campaign`: which devices get which firmware, and their progress
//! - `driver`: notifies devices at a campaign's rate, on the leader
//! - `reports`: queues the firmware reports of devices
//! - `progress`: applies these reports to the campaigns
//! - `device_api`: the HTTPS endpoints for devices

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

/// The running device services of one node. The submodules add its methods.
pub struct DevicePlatform {
    pub cluster: Cluster,
    pub router: Arc<Router>,
    config: config::DevicesSection,
    /// Limits the RRPC calls in progress (`devices.max_pending_calls`).
    call_permits: Semaphore,
    pub reports: OtaReportQueues,
    /// The base URL of firmware downloads. `None` if this node serves no firmware.
    firmware_base_url: Option<String>,
}

impl DevicePlatform {
    /// Creates the platform, and starts its background tasks under the cluster's supervisor.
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

    /// Returns whether the broker sends the platform's replies to devices. If not, the operator's own programs do.
    pub fn sends_replies(&self) -> bool {
        self.config.auto_reply
    }

    fn roster_snapshot(&self) -> Roster {
        // Cloning is cheap, and the copy does not hold the lock.
        self.cluster.roster().clone()
    }

    /// Writes a registry entry if the current one is still `before`. Returns whether it was written.
    async fn compare_and_store(
        &self,
        section: &str,
        name: &str,
        before: Option<Bytes>,
        entry: &impl Serialize,
    ) -> bool {
        // Serializing strings and numbers cannot fail.
        let value = serde_json::to_vec(entry).ok().map(Bytes::from);
        let written = self.cluster.registry().compare_and_swap(section, name, before, value).await;
        written.inspect_err(|error| tracing::debug!(section, name, %error, "failed to write registry entry")).is_ok()
    }
}

/// Returns the base URL of firmware downloads. Unless `device_http.url` is set, plain HTTP is only offered on a
/// loopback address.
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
