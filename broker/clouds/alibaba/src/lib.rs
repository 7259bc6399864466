//! Serves devices of Alibaba Cloud's IoT platform with the software that they have.
//!
//! - `device`: products and devices in the registry, and how a device authenticates
//! - `dialect`: what a listener with `dialect = "alibaba"` does differently; `status`: its online and offline messages
//! - `platform`: replies, calls, firmware, and the HTTPS endpoints for devices
//! - `api`: the routes that this crate adds to the admin API
//!
//! [`Alibaba`] plugs all of it into a node.

mod api;
mod device;
mod dialect;
mod platform;
mod status;

use std::sync::Arc;

use rollcall_access::{DeviceRegistry, AccessDirectory};
use rollcall_admin::ApiRoutes;
use rollcall_cluster::Cluster;
use rollcall_config::{self as config, Config};
use rollcall_core::plugin::Plugins;
use rollcall_core::router::Router;
use rollcall_http::server::{HttpServerError, HttpServer};

use api::PlatformSlot;
use device::{DeviceIndex, DeviceDirectory};
use dialect::AlibabaDialect;
use platform::DevicePlatform;
use platform::device_api::DeviceApi;

/// The platform's services on one node. The methods are listed in the order in which a starting node calls them.
#[derive(Default)]
pub struct AlibabaPlugin {
    index: Arc<DeviceIndex>,
    platform: PlatformSlot,
    /// `None` unless `device_http.bind` is set.
    device_http: Option<HttpServer>,
}

impl AlibabaPlugin {
    /// The routes for products, devices and firmware. They answer 503 until [`Self::start`].
    pub fn api_routes(&self) -> ApiRoutes {
        api::routes(self.platform.clone())
    }

    /// For the node's [`AccessDirectory`].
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
            let serving = server.with_title_case().serve(api.routes());
            platform.cluster.supervisor().spawn("device HTTP", async move { match serving.await {} });
        }
        plugins.dialects.push((config::ListenerDialect::Alibaba, Arc::new(AlibabaDialect { platform, devices })));
        plugins.status_format = Some(Arc::new(status::DeviceStatusFormat));
    }
}
