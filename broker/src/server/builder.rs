//! Configures and starts nodes inside the calling process.

use std::fmt::Display;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::try_join_all;
use rollcall_access::{Authenticator, Authorizer};
use rollcall_admin::http::StaticFile;
use rollcall_config::EffectiveConfig;

use crate::server::{ClusterHandle, NodeHandle, ServerOptions, StartError};

/// The configuration keys for which [`Builder::start_cluster`] chooses a free port.
const BIND_KEYS: [&str; 3] = ["listeners.tcp.bind", "http.bind", "cluster.rpc_bind"];

/// Starts a node, or a cluster, in this process.
///
/// The keys and defaults are those of `rollcall serve`, but the environment is not read. Nodes log through `tracing` and
/// install no subscriber or signal handler. Metrics belong to the process: several nodes in it share their counters.
#[derive(Clone)]
#[must_use]
pub struct Builder {
    options: ServerOptions,
}

impl Builder {
    /// Creates a builder with the default configuration. Its nodes serve `static_files` alongside the admin API.
    pub fn new(static_files: &'static [StaticFile]) -> Self {
        Builder { options: ServerOptions { static_files, ..ServerOptions::default() } }
    }

    /// Reads a configuration file, as `--config` does.
    pub fn config_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.options.sources.file = Some(path.into());
        self
    }

    /// Sets a configuration key, as `--set` does. It overrides the file and earlier calls.
    pub fn set(mut self, key: &str, value: impl Display) -> Self {
        self.options.sources.set.push(format!("{key}={value}"));
        self
    }

    /// Adds an authenticator to all listeners. It runs after those added earlier, and before the configured methods.
    pub fn authenticator(mut self, authenticator: impl Authenticator) -> Self {
        self.options.access.authenticators.push(Arc::new(authenticator));
        self
    }

    /// Sets the authorizer of all listeners. It decides the requests that no policy allows or denies.
    pub fn authorizer(mut self, authorizer: impl Authorizer) -> Self {
        self.options.access.authorizer = Some(Arc::new(authorizer));
        self
    }

    /// Starts one node. It does not serve clients until it is [ready](NodeHandle::ready), which needs a quorum of its
    /// cluster.
    ///
    /// # Errors
    /// Returns an error if, for example, a configuration key is unknown or a port is in use.
    pub async fn start(self) -> Result<NodeHandle, StartError> {
        NodeHandle::start(EffectiveConfig::load(&self.options.sources)?, self.options).await
    }

    /// Starts a new cluster of `count` nodes on free ports of 127.0.0.1, and waits until all are ready. The nodes are named
    /// `node-0`, `node-1` and so on, and each has its data in the subdirectory of `data_dir` with its name.
    ///
    /// # Errors
    /// As [`Self::start`]. The nodes that have started are stopped.
    pub async fn start_cluster(self, count: usize, data_dir: &Path) -> Result<ClusterHandle, StartError> {
        self.start_cluster_with(count, data_dir, |_, node| node).await
    }

    /// Like [`Self::start_cluster`], but first passes each node's index and builder to `customize`. To restart a
    /// cluster on its existing data, give each node a fixed `cluster.rpc_bind`.
    ///
    /// # Errors
    /// As for [`Self::start_cluster`].
    pub async fn start_cluster_with(
        self,
        count: usize,
        data_dir: &Path,
        mut customize: impl FnMut(usize, Builder) -> Builder,
    ) -> Result<ClusterHandle, StartError> {
        // Keep all ports bound until the nodes start, so that the system does not assign one twice.
        let mut reserved = Vec::new();
        let mut nodes = Vec::new();
        let mut peers = Vec::new();
        for index in 0..count {
            let name = format!("node-{index}");
            let mut node = self.clone().set("node.data_dir", data_dir.join(&name).display()).set("node.name", name);
            for key in BIND_KEYS {
                let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(StartError::NoFreePort)?;
                node = node.set(key, socket.local_addr().map_err(StartError::NoFreePort)?);
                reserved.push(socket);
            }
            let node = customize(index, node);
            peers.push(EffectiveConfig::load(&node.options.sources)?.config.cluster.advertised_rpc());
            nodes.push(node);
        }
        drop(reserved);
        let peers = peers.join(",");
        let nodes = try_join_all(nodes.into_iter().map(|node| node.set("cluster.peers", &peers).start())).await?;
        for node in &nodes {
            node.ready().await;
        }
        Ok(ClusterHandle { nodes })
    }
}
