//! Compatibility with Alibaba Cloud's IoT platform, so that its devices can connect with their existing firmware.
//!
//! - `device`: products and devices in the registry, and device authentication
//! - `dialect`: the behaviour of listeners with `dialect = "alibaba"`
//! - `status`: the online and offline messages
//! - `platform`: Alink replies, RRPC, firmware upgrades, and the HTTPS endpoints for devices
//! - `api`: the routes that this module adds to the admin API
//!
//! [`AlibabaPlugin`] connects all of it to a node.

mod api;
mod device;
mod dialect;
mod platform;
mod status;

use std::sync::Arc;

use rollcall_access::{AccessDirectory, DeviceRegistry};
use rollcall_admin::ApiRoutes;
use rollcall_admin::http::server::{HttpServer, HttpServerError};
use rollcall_cluster::Cluster;
use rollcall_config::{self as config, Config};
use rollcall_core::plugin::Plugins;
use rollcall_core::router::Router;

use api::PlatformSlot;
use device::{DeviceDirectory, DeviceIndex};
use dialect::AlibabaDialect;
use platform::DevicePlatform;
use platform::device_api::DeviceApi;

/// Installs the platform's services on one node. A starting node calls the methods in the order in which they are
/// listed.
#[derive(Default)]
pub struct AlibabaPlugin {
    index: Arc<DeviceIndex>,
    platform: PlatformSlot,
    /// `None` unless `device_http.bind` is set.
    device_http: Option<HttpServer>,
}

impl AlibabaPlugin {
    /// Returns the admin API routes for products, devices and firmware. Those that need the running services respond
    /// with 503 until [`Self::start`].
    pub fn api_routes(&self) -> ApiRoutes {
        api::routes(self.platform.clone())
    }

    /// Returns the device index, to be passed to the node's [`AccessDirectory`].
    pub fn device_registry(&self) -> Arc<dyn DeviceRegistry> {
        self.index.clone()
    }

    /// Binds the HTTP port for devices, if one is configured.
    ///
    /// # Errors
    /// If the port is taken, or its certificate cannot be used.
    pub fn bind(&mut self, config: &config::DeviceHttpSection) -> Result<(), HttpServerError> {
        let bind = |address| HttpServer::bind("device_http", address, &config.tls, config.max_connections);
        self.device_http = config.bind.map(bind).transpose()?;
        Ok(())
    }

    /// Starts the background tasks, and adds the dialect and the status messages to `plugins`.
    pub fn start(
        self,
        config: &Config,
        cluster: Cluster,
        router: Arc<Router>,
        directory: Arc<AccessDirectory>,
        plugins: &mut Plugins,
    ) {
        let devices = DeviceDirectory::new(directory, self.index);
        let platform = DevicePlatform::start(config, cluster, router);
        self.platform.set(platform.clone());
        if let Some(server) = self.device_http {
            let api = DeviceApi::new(config, platform.clone(), devices.clone());
            let serving = server.for_devices().serve(api.routes());
            platform.cluster.supervisor().spawn("device HTTP", async move { match serving.await {} });
        }
        plugins.dialects.push((config::ListenerDialect::Alibaba, Arc::new(AlibabaDialect { platform, devices })));
        plugins.status_format = Some(Arc::new(status::DeviceStatusFormat));
    }
}
