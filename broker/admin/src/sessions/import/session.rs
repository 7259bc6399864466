//! A persistent session from another broker. The node connects in its client's place, fills the inbox, subscribes, and leaves.
//!
//! The session gets its real expiry only when the node leaves. So one that is interrupted ends by itself, and is never taken
//! for complete.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use rollcall_cluster::{ClaimOutcome, Cluster, InboxReader, SubscriptionLimits, ClusterError};
use rollcall_core::events::reason_name;
use rollcall_core::router::Router;
use rollcall_core::router::mailbox::{Mailbox, MailboxLimits};
use rollcall_proto::ids::Epoch;
use rollcall_proto::message::Delivery;
use rollcall_proto::schema::roster::{Claim, Reason, Release, Subscription, SubscriptionOptions};
use rollcall_proto::schema::shard::Acknowledge;
use rollcall_proto::topic::TopicFilter;
use rollcall_state::message::to_body;
use rollcall_state::roster::NEVER_EXPIRES;
use serde::Deserialize;
use tokio::time::timeout;
use utoipa::ToSchema;

use super::stored_message::{ImportedMessage, MAX_SUBSCRIPTION_ID, ImportItemOutcome, seconds_until};
use crate::problem::Problem;

/// The address of a session whose own client has not connected yet.
const PLACEHOLDER_ADDRESS: &str = "0.0.0.0:0";
/// The expiry, in seconds, of a session that is not complete.
const INCOMPLETE_SESSION_EXPIRY_SECS: u32 = 1;
/// How long it may take to fill one session.
const FILL_TIMEOUT: Duration = Duration::from_secs(120);

/// A persistent session whose client is not connected.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportedSession {
    pub(super) client_id: String,
    username: Option<String>,
    /// Seconds after which it ends. Left out: never.
    session_expiry: Option<u32>,
    /// When it ends at the latest, in milliseconds since 1970.
    expires_at: Option<u64>,
    subscriptions: Vec<ImportedSubscription>,
    /// The oldest first. Those with QoS 0 get QoS 1.
    messages: Vec<ImportedMessage>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportedSubscription {
    filter: String,
    qos: u32,
    #[serde(default)]
    no_local: bool,
    #[serde(default)]
    retain_as_published: bool,
    /// 0: none.
    #[serde(default)]
    subscription_id: u32,
}

/// A session that is valid, and has room in an inbox.
pub(super) struct ValidatedSession {
    client_id: String,
    username: Option<String>,
    expiry_secs: u32,
    subscriptions: Vec<Subscription>,
    messages: Vec<Delivery>,
}

impl ImportedSubscription {
    fn validate(self) -> Result<Subscription, Problem> {
        let Self { filter, qos, no_local, retain_as_published, subscription_id } = self;
        TopicFilter::parse(&filter).map_err(|error| Problem::invalid(format!("{filter:?}: {error}")))?;
        if qos > 2 || subscription_id > MAX_SUBSCRIPTION_ID {
            return Err(Problem::invalid(format!("{filter:?}: its qos or its subscription_id is too large")));
        }
        let options = SubscriptionOptions { qos, no_local, retain_as_published, subscription_id, ..Default::default() };
        Ok(Subscription { filter, options: Some(options) })
    }
}

impl ImportedSession {
    pub(super) fn validate(self, cluster: &Cluster) -> Result<ValidatedSession, Problem> {
        let Self { client_id, username, session_expiry, expires_at, subscriptions, messages } = self;
        let is_name = |name: &str| name.len() <= u16::MAX.into() && !name.contains(char::is_control);
        if client_id.is_empty() || !is_name(&client_id) || !username.as_deref().is_none_or(is_name) {
            return Err(Problem::invalid("no client can have this client id or username"));
        }
        let limits = cluster.config().inbox_limits;
        let messages = messages.into_iter().map(|message| message.into_delivery(limits.max_bytes));
        let messages: Vec<_> = messages.collect::<Result<_, _>>()?;
        let bytes: usize = messages.iter().map(|delivery| to_body(&delivery.message).len()).sum();
        if messages.len() as u64 > limits.max_messages || bytes as u64 > limits.max_bytes {
            return Err(Problem::invalid(format!(
                "{} messages with {bytes} bytes wait for it: raise inbox.max_messages or inbox.max_bytes",
                messages.len()
            )));
        }
        let subscriptions = subscriptions.into_iter().map(ImportedSubscription::validate).collect::<Result<_, _>>()?;
        let expiry_secs = session_expiry.unwrap_or(NEVER_EXPIRES).min(expires_at.map_or(NEVER_EXPIRES, seconds_until));
        Ok(ValidatedSession { client_id, username, expiry_secs, subscriptions, messages })
    }
}

impl ValidatedSession {
    pub(super) async fn store(self, cluster: Cluster, router: Arc<Router>) -> Result<ImportItemOutcome, Problem> {
        let is_unfinished = match cluster.roster().session(&self.client_id) {
            _ if self.expiry_secs <= INCOMPLETE_SESSION_EXPIRY_SECS => return Ok(ImportItemOutcome::Expired),
            None => false,
            Some(session) if session.peer.peername() != PLACEHOLDER_ADDRESS => return Ok(ImportItemOutcome::Conflict),
            Some(session) if session.session_expiry_secs > INCOMPLETE_SESSION_EXPIRY_SECS => return Ok(ImportItemOutcome::AlreadyPresent),
            Some(_) => true,
        };
        // A client that connects meanwhile waits until this mailbox is gone, and so finds its session complete.
        let connection = rand::random::<u64>() | (1 << 63);
        router.register(connection, Arc::new(Mailbox::new(MailboxLimits { max_messages: 1, max_bytes: 1 })));
        let claim = Claim {
            client_id: self.client_id.clone(),
            username: self.username.clone(),
            connection,
            protocol_level: 5,
            clean_start: is_unfinished,
            session_expiry_secs: INCOMPLETE_SESSION_EXPIRY_SECS,
            peername: PLACEHOLDER_ADDRESS.into(),
            sockname: PLACEHOLDER_ADDRESS.into(),
            ..Claim::default()
        };
        let outcome = self.claim_fill_and_release(&cluster, claim).await;
        router.unregister(connection);
        outcome
    }

    async fn claim_fill_and_release(&self, cluster: &Cluster, claim: Claim) -> Result<ImportItemOutcome, Problem> {
        let (epoch, outcome) = match cluster.claim(claim).await? {
            ClaimOutcome::Refused(reason) => {
                return Err(Problem::unavailable(format!("{:?} is refused: {}", self.client_id, reason_name(reason))));
            }
            ClaimOutcome::Granted { epoch, session_present: false, inbox: Some(inbox) } => {
                let filled = timeout(FILL_TIMEOUT, self.fill(cluster, epoch, &inbox)).await;
                (epoch, filled.unwrap_or(Err(ClusterError::Timeout)).map(|()| ImportItemOutcome::Added))
            }
            // Its client was a moment faster.
            ClaimOutcome::Granted { epoch, .. } => (epoch, Ok(ImportItemOutcome::Conflict)),
        };
        let release = Release {
            client_id: self.client_id.clone(),
            epoch: epoch.0,
            reason: Reason::Normal.into(),
            detail: "imported".into(),
            session_expiry_secs: Some(if outcome.is_ok() { self.expiry_secs } else { 0 }),
            ..Release::default()
        };
        cluster.release(release).await;
        let outcome = outcome?;
        // A release also returns when this node has gone down before it was logged.
        let roster = cluster.roster();
        let session = roster.session(&self.client_id);
        let is_complete = session.is_some_and(|session| session.epoch != epoch || session.session_expiry_secs > INCOMPLETE_SESSION_EXPIRY_SECS);
        if is_complete { Ok(outcome) } else { Err(ClusterError::NodeNotUp.into()) }
    }

    /// Subscribes last, so that no new message comes before an old one.
    async fn fill(&self, cluster: &Cluster, epoch: Epoch, inbox: &InboxReader) -> Result<(), ClusterError> {
        let shard = inbox.shard();
        let incarnation = inbox.incarnation();
        let mut pending_commands = Vec::new();
        for delivery in &self.messages {
            cluster.shards().wait_for_capacity(shard).await;
            if cluster.shards().is_low_on_disk(shard) {
                return Err(ClusterError::DiskFull);
            }
            pending_commands.push(cluster.enqueue_for(shard, &self.client_id, incarnation, delivery, None));
        }
        // Otherwise the client would get all its messages marked as duplicates.
        let nothing_sent = Acknowledge {
            client_id: self.client_id.clone(),
            incarnation: incarnation.0,
            epoch: epoch.0,
            closed: true,
            ..Acknowledge::default()
        };
        pending_commands.push(cluster.acknowledge(shard, nothing_sent));
        try_join_all(pending_commands).await?;
        if !self.subscriptions.is_empty() {
            cluster
                .subscribe(&self.client_id, epoch, self.subscriptions.clone(), SubscriptionLimits::UNLIMITED)
                .await?;
        }
        Ok(())
    }
}
