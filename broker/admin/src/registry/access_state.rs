//! What this node decides the access of MQTT clients by.

use std::sync::Arc;

use arc_swap::ArcSwap;
use rollcall_access::{AccessDirectory, AuthenticationBackends, AuthenticationOutage};
use rollcall_api::access::AccessSettings;
use rollcall_config::{AccessDefault, Config};

use super::access_settings::summarize_access_settings;
use crate::deferred::Deferred;
use crate::problem::Problem;

/// The users and rules, the authentication backends, and the access settings of the effective configuration.
#[derive(Clone)]
pub(crate) struct AccessState {
    directory: Deferred<Arc<AccessDirectory>>,
    backends: Deferred<Arc<AuthenticationBackends>>,
    pub settings: Arc<ArcSwap<AccessSettings>>,
}

impl AccessState {
    pub fn new(config: &Config) -> Self {
        let settings = Arc::new(ArcSwap::from_pointee(summarize_access_settings(config)));
        Self { directory: Deferred::default(), backends: Deferred::default(), settings }
    }

    pub fn attach(&self, directory: Arc<AccessDirectory>, backends: Arc<AuthenticationBackends>) {
        self.backends.set(backends);
        self.directory.set(directory);
    }

    pub fn directory(&self) -> Result<&AccessDirectory, Problem> {
        self.directory.get().map(Arc::as_ref)
    }

    pub fn backends(&self) -> Option<&AuthenticationBackends> {
        self.backends.get().ok().map(Arc::as_ref)
    }

    pub fn outages(&self) -> Vec<AuthenticationOutage> {
        self.backends().map_or_else(Vec::new, AuthenticationBackends::outages)
    }

    /// Returns whether any listener has `client_id_from_username`.
    pub fn names_clients_after_users(&self) -> bool {
        self.settings.load().listeners.iter().any(|listener| listener.client_id_from_username)
    }

    /// Returns whether MQTT clients may do what no policy covers (`access.default` is `allow`).
    pub fn is_allowed_by_default(&self) -> bool {
        self.settings.load().default == AccessDefault::Allow
    }
}
