//! The permission to call a webhook. It gives it when it is asked, or somebody opens the link that it got with the
//! question.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ring::digest::{SHA256, digest};
use rollcall_access::registry::parse_value;
use rollcall_cluster::{Cluster, OperationError};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq as _;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::webhook::{ValidationFailure, WebhookDestination};

/// The section with the links, by the names of sinks.
pub const WEBHOOK_PERMISSIONS_SECTION: &str = "sink-permissions";

/// How long to wait until a webhook that has given no permission is asked again.
const VALIDATION_RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The same if it has accepted the question, so that somebody can open the link.
const MANUAL_VALIDATION_TIMEOUT: Duration = Duration::from_secs(600);
/// How often to look whether somebody has opened the link.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A link, and whether somebody has opened it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WebhookPermission {
    /// The secret part of the link.
    code: String,
    /// SHA-256 of the webhook's URL, because another URL needs another permission.
    url: Vec<u8>,
    is_given: bool,
    /// How many requests a minute are allowed, if there is a limit.
    rate: Option<u32>,
}

impl WebhookPermission {
    fn new(url: Vec<u8>) -> Self {
        WebhookPermission { code: format!("{:032x}", rand::random::<u128>()), url, is_given: false, rate: None }
    }

    /// The permission that the link with this code gives; `None` if the code is wrong.
    pub fn grant(self, code: &str, rate: Option<u32>) -> Option<Self> {
        let is_valid = bool::from(self.code.as_bytes().ct_eq(code.as_bytes()));
        is_valid.then_some(WebhookPermission { is_given: true, rate, ..self })
    }
}

/// Asks a webhook for its permission.
pub struct WebhookValidator {
    cluster: Cluster,
    /// The name of the sink.
    name: String,
    webhook: Arc<WebhookDestination>,
    /// The URL of this node's HTTP interface, with which links begin.
    base_url: String,
}

impl WebhookValidator {
    pub fn new(cluster: &Cluster, name: &str, webhook: &Arc<WebhookDestination>, base_url: &str) -> Self {
        WebhookValidator { cluster: cluster.clone(), name: name.to_owned(), webhook: webhook.clone(), base_url: base_url.to_owned() }
    }

    /// Returns the shortest time between two requests, or why there may be none yet.
    ///
    /// # Errors
    /// [`OperationError`]
    pub async fn request_permission(&self) -> Result<Result<Duration, ValidationFailure>, OperationError> {
        let permission = self.get_or_create_permission().await?;
        if permission.is_given {
            return Ok(Ok(min_request_interval(permission.rate)));
        }
        let webhook = self.webhook.clone();
        let code = permission.code;
        let link = format!("{}/api/v1/sinks/{}/validate?code={code}", self.base_url, self.name);
        let result = spawn_blocking(move || webhook.validate(&code, &link)).await;
        Ok(result.unwrap_or_else(|error| Err(ValidationFailure::new(error))).map(min_request_interval))
    }

    /// Waits until the webhook can be asked again, or somebody has opened the link.
    pub async fn wait_before_retry(&self, awaits_manual_validation: bool) {
        let opened = async {
            while !self.read_entry().1.is_some_and(|permission| permission.is_given) {
                sleep(POLL_INTERVAL).await;
            }
        };
        // In both cases it is asked again.
        let _ = timeout(if awaits_manual_validation { MANUAL_VALIDATION_TIMEOUT } else { VALIDATION_RETRY_INTERVAL }, opened).await;
    }

    /// The entry in the registry, and what it says about this URL.
    fn read_entry(&self) -> (Option<Bytes>, Option<WebhookPermission>) {
        let entry = self.cluster.roster().registry_entry(WEBHOOK_PERMISSIONS_SECTION, &self.name).cloned();
        let permission = entry.as_ref().and_then(parse_value::<WebhookPermission>);
        (entry, permission.filter(|permission| permission.url == self.url_hash()))
    }

    /// SHA-256 of the webhook's URL.
    fn url_hash(&self) -> Vec<u8> {
        digest(&SHA256, self.webhook.url().as_bytes()).as_ref().to_vec()
    }

    async fn get_or_create_permission(&self) -> Result<WebhookPermission, OperationError> {
        let (entry, stored) = self.read_entry();
        if let Some(permission) = stored {
            return Ok(permission);
        }
        let permission = WebhookPermission::new(self.url_hash());
        // Strings and numbers: it cannot fail.
        let value = serde_json::to_vec(&permission).ok().map(Bytes::from);
        self.cluster.compare_and_swap(WEBHOOK_PERMISSIONS_SECTION, &self.name, entry, value).await?;
        Ok(permission)
    }
}

/// The shortest time between two requests, of which so many are allowed in a minute.
fn min_request_interval(rate: Option<u32>) -> Duration {
    rate.filter(|rate| *rate > 0).map_or(Duration::ZERO, |rate| Duration::from_secs(60) / rate)
}
