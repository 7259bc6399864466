//! The permission to call a webhook. It gives it when it is asked, or somebody opens the link that it got with the
//! question.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ring::digest::{SHA256, digest};
use rollcall_access::registry::parsed;
use rollcall_cluster::{Cluster, Refused};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq as _;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::webhook::{NotAllowed, Webhook};

/// The section with the links, by the names of sinks.
pub const PERMISSIONS: &str = "sink-permissions";

/// How long to wait until a webhook that has given no permission is asked again.
const ASK_AGAIN: Duration = Duration::from_secs(60);
/// The same if it has accepted the question, so that somebody can open the link.
const ASK_LATER: Duration = Duration::from_secs(600);
/// How often to look whether somebody has opened the link.
const LOOK: Duration = Duration::from_secs(1);

/// A link, and whether somebody has opened it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Permission {
    /// The secret part of the link.
    code: String,
    /// SHA-256 of the webhook's URL, because another URL needs another permission.
    url: Vec<u8>,
    is_given: bool,
    /// How many requests a minute are allowed, if there is a limit.
    rate: Option<u32>,
}

impl Permission {
    fn new(url: Vec<u8>) -> Self {
        Permission { code: format!("{:032x}", rand::random::<u128>()), url, is_given: false, rate: None }
    }

    /// The permission that the link with this code gives; `None` if the code is wrong.
    pub fn given(self, code: &str, rate: Option<u32>) -> Option<Self> {
        let is_right = bool::from(self.code.as_bytes().ct_eq(code.as_bytes()));
        is_right.then_some(Permission { is_given: true, rate, ..self })
    }
}

/// Asks a webhook for its permission.
pub struct Asker {
    cluster: Cluster,
    /// The name of the sink.
    name: String,
    webhook: Arc<Webhook>,
    /// The URL of this node's HTTP interface, with which links begin.
    url: String,
}

impl Asker {
    pub fn new(cluster: &Cluster, name: &str, webhook: &Arc<Webhook>, url: &str) -> Self {
        Asker { cluster: cluster.clone(), name: name.to_owned(), webhook: webhook.clone(), url: url.to_owned() }
    }

    /// Returns the shortest time between two requests, or why there may be none yet.
    ///
    /// # Errors
    /// [`Refused`]
    pub async fn ask(&self) -> Result<Result<Duration, NotAllowed>, Refused> {
        let permission = self.permission().await?;
        if permission.is_given {
            return Ok(Ok(pace(permission.rate)));
        }
        let webhook = self.webhook.clone();
        let code = permission.code;
        let link = format!("{}/api/v1/sinks/{}/validate?code={code}", self.url, self.name);
        let asked = spawn_blocking(move || webhook.ask(&code, &link)).await;
        Ok(asked.unwrap_or_else(|error| Err(NotAllowed::new(error))).map(pace))
    }

    /// Waits until the webhook can be asked again, or somebody has opened the link.
    pub async fn wait(&self, is_asked: bool) {
        let opened = async {
            while !self.stored().1.is_some_and(|permission| permission.is_given) {
                sleep(LOOK).await;
            }
        };
        // In both cases it is asked again.
        let _ = timeout(if is_asked { ASK_LATER } else { ASK_AGAIN }, opened).await;
    }

    /// The entry in the registry, and what it says about this URL.
    fn stored(&self) -> (Option<Bytes>, Option<Permission>) {
        let entry = self.cluster.roster().entry(PERMISSIONS, &self.name).cloned();
        let permission = entry.as_ref().and_then(parsed::<Permission>);
        (entry, permission.filter(|permission| permission.url == self.asked()))
    }

    /// SHA-256 of the webhook's URL.
    fn asked(&self) -> Vec<u8> {
        digest(&SHA256, self.webhook.url().as_bytes()).as_ref().to_vec()
    }

    async fn permission(&self) -> Result<Permission, Refused> {
        let (entry, stored) = self.stored();
        if let Some(permission) = stored {
            return Ok(permission);
        }
        let permission = Permission::new(self.asked());
        // Strings and numbers: it cannot fail.
        let value = serde_json::to_vec(&permission).ok().map(Bytes::from);
        self.cluster.exchange(PERMISSIONS, &self.name, entry, value).await?;
        Ok(permission)
    }
}

/// The shortest time between two requests, of which so many are allowed in a minute.
fn pace(rate: Option<u32>) -> Duration {
    rate.filter(|rate| *rate > 0).map_or(Duration::ZERO, |rate| Duration::from_secs(60) / rate)
}
