//! The configuration keys that handlers read, and that cannot change while the node runs.

use std::time::Duration;

use rollcall_config::{Config, EventNodeFormat};
use rollcall_outbound::SecretUrl;

pub(crate) struct ApiSettings {
    /// Whether events name their node by its address or by its name (`events.node_format`).
    pub event_node_format: EventNodeFormat,
    /// The size of the largest message that an inbox can hold.
    pub max_message_bytes: u64,
    /// `node.max_memory`, as set or detected.
    pub max_memory_bytes: u64,
    /// How long recent activity samples are kept (`http.history_retention`).
    pub history_retention: Duration,
    /// `http.grafana_url`, without credentials.
    pub grafana_url: Option<Box<str>>,
    /// `events.source` and the cluster's name, from which the `source` of CloudEvents is built.
    pub cloud_event_source: (Option<String>, String),
}

impl ApiSettings {
    pub fn new(config: &Config) -> Self {
        let grafana_url = config.http.grafana_url.as_deref();
        Self {
            event_node_format: config.events.node_format,
            max_message_bytes: config.inbox.max_bytes,
            max_memory_bytes: config.node.max_memory_bytes(),
            history_retention: config.http.history_retention,
            grafana_url: grafana_url.map(|url| SecretUrl::from(url).without_credentials().into()),
            cloud_event_source: (config.events.source.clone(), config.cluster.name.clone()),
        }
    }
}
