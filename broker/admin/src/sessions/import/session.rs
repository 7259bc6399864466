//! Imports a persistent session from another broker.
//!
//! The node claims the session in place of its client, fills the inbox, subscribes, and releases it. Only the release
//! sets the real expiry, so an interrupted import expires by itself and is never mistaken for a complete one.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use rollcall_cluster::{
    ClaimOutcome, Cluster, ClusterError, GrantedInbox, InboxReader, ReachedLimit, SubscriptionLimits,
};
use rollcall_core::events::reason_name;
use rollcall_core::router::Router;
use rollcall_core::router::mailbox::{Mailbox, MailboxLimits};
use rollcall_proto::client_id::ClientIdBuf;
use rollcall_proto::message::Delivery;
use rollcall_proto::topic::TopicFilter;
use rollcall_schema::ids::Epoch;
use rollcall_schema::roster::{Claim, Reason, Release, Subscription, SubscriptionOptions};
use rollcall_schema::shard::Acknowledge;
use rollcall_state::message::to_body;
use rollcall_state::roster::NEVER_EXPIRES;
use serde::Deserialize;
use tokio::time::timeout;
use utoipa::ToSchema;

use super::stored_message::{ImportItemOutcome, ImportedMessage, MAX_SUBSCRIPTION_ID, seconds_until};
use crate::problem::Problem;

/// The peer address of an imported session until its real client connects.
const IMPORTED_SESSION_PLACEHOLDER_ADDRESS: &str = "0.0.0.0:0";
/// The session expiry interval during an import, so that a partly imported session expires if the import fails.
const INCOMPLETE_IMPORT_SESSION_EXPIRY_SECS: u32 = 1;
/// How long it may take to store one imported session's messages and subscriptions.
const SESSION_IMPORT_TIMEOUT: Duration = Duration::from_secs(120);

/// A session in an import request: a persistent session from another broker, whose client is not connected.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportedSession {
    pub(super) client_id: String,
    username: Option<String>,
    /// The session expiry interval, in seconds. By default the session never expires.
    session_expiry: Option<u32>,
    /// The latest time at which the session expires, in milliseconds since the Unix epoch.
    expires_at: Option<u64>,
    subscriptions: Vec<ImportedSubscription>,
    /// The queued messages, oldest first. QoS 0 is raised to QoS 1.
    messages: Vec<ImportedMessage>,
}

/// A subscription of a session in an import request.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportedSubscription {
    filter: String,
    qos: u32,
    #[serde(default)]
    no_local: bool,
    #[serde(default)]
    retain_as_published: bool,
    /// The MQTT 5.0 subscription identifier, or 0 for none.
    #[serde(default)]
    subscription_id: u32,
}

/// An imported session that is valid and fits into an inbox.
pub(super) struct ValidatedImportSession {
    client_id: ClientIdBuf,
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
    /// Checks an imported session's client id, username, subscriptions and messages, and that the messages fit into an
    /// inbox. Returns it ready to store.
    pub(super) fn validate(self, cluster: &Cluster) -> Result<ValidatedImportSession, Problem> {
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
        let client_id = ClientIdBuf::from_validated(client_id);
        Ok(ValidatedImportSession { client_id, username, expiry_secs, subscriptions, messages })
    }
}

impl ValidatedImportSession {
    /// Stores the imported session in the cluster, unless it has expired or the cluster already has a complete one with
    /// this client id.
    pub(super) async fn store_unless_expired_or_present(
        self,
        cluster: Cluster,
        router: Arc<Router>,
    ) -> Result<ImportItemOutcome, Problem> {
        let is_unfinished = match cluster.roster().sessions().get(&self.client_id) {
            _ if self.expiry_secs <= INCOMPLETE_IMPORT_SESSION_EXPIRY_SECS => return Ok(ImportItemOutcome::Expired),
            None => false,
            Some(session) if session.peer.peername() != IMPORTED_SESSION_PLACEHOLDER_ADDRESS => {
                return Ok(ImportItemOutcome::Conflict);
            }
            Some(session) if session.session_expiry_secs > INCOMPLETE_IMPORT_SESSION_EXPIRY_SECS => {
                return Ok(ImportItemOutcome::AlreadyPresent);
            }
            Some(_) => true,
        };
        // A client that connects during the import waits until this mailbox is unregistered, and so finds its session
        // complete.
        let connection = rand::random::<u64>() | (1 << 63);
        router.register(connection, Arc::new(Mailbox::new(MailboxLimits { max_messages: 1, max_bytes: 1 })));
        let claim = Claim {
            client_id: self.client_id.to_string(),
            username: self.username.clone(),
            connection,
            protocol_level: 5,
            clean_start: is_unfinished,
            session_expiry_secs: INCOMPLETE_IMPORT_SESSION_EXPIRY_SECS,
            peername: IMPORTED_SESSION_PLACEHOLDER_ADDRESS.into(),
            sockname: IMPORTED_SESSION_PLACEHOLDER_ADDRESS.into(),
            ..Claim::default()
        };
        let outcome = self.claim_populate_and_release_session(&cluster, claim).await;
        router.unregister(connection);
        outcome
    }

    async fn claim_populate_and_release_session(
        &self,
        cluster: &Cluster,
        claim: Claim,
    ) -> Result<ImportItemOutcome, Problem> {
        let (epoch, outcome) = match cluster.sessions().claim(claim).await? {
            ClaimOutcome::Refused(reason) => {
                return Err(Problem::unavailable(format!("{:?} is refused: {}", self.client_id, reason_name(reason))));
            }
            ClaimOutcome::Granted { epoch, session_present: false, inbox: Some(GrantedInbox::Open(inbox)) } => {
                let filled =
                    timeout(SESSION_IMPORT_TIMEOUT, self.enqueue_messages_and_subscribe(cluster, epoch, &inbox)).await;
                (epoch, filled.unwrap_or(Err(ClusterError::Timeout)).map(|()| ImportItemOutcome::Added))
            }
            // The real client connected first.
            ClaimOutcome::Granted { epoch, .. } => (epoch, Ok(ImportItemOutcome::Conflict)),
        };
        let release = Release {
            client_id: self.client_id.to_string(),
            epoch: epoch.0,
            reason: Reason::Normal.into(),
            detail: "imported".into(),
            session_expiry_secs: Some(if outcome.is_ok() { self.expiry_secs } else { 0 }),
            ..Release::default()
        };
        cluster.sessions().release(release).await;
        let outcome = outcome?;
        // `release` also returns if this node went down before the release was committed, so check the roster.
        let roster = cluster.roster();
        let session = roster.sessions().get(&self.client_id);
        let is_complete = session.is_some_and(|session| {
            session.epoch != epoch || session.session_expiry_secs > INCOMPLETE_IMPORT_SESSION_EXPIRY_SECS
        });
        if is_complete { Ok(outcome) } else { Err(ClusterError::NodeNotUp.into()) }
    }

    /// Puts an imported session's messages into its inbox and then adds its subscriptions, in this order so that no new
    /// message overtakes an old one.
    async fn enqueue_messages_and_subscribe(
        &self,
        cluster: &Cluster,
        epoch: Epoch,
        inbox: &InboxReader,
    ) -> Result<(), ClusterError> {
        let shard = inbox.shard();
        let incarnation = inbox.incarnation();
        let mut pending_commands = Vec::new();
        for delivery in &self.messages {
            cluster.shards().wait_for_capacity(shard).await;
            if cluster.shards().is_low_on_disk(shard) {
                return Err(ClusterError::Refused(ReachedLimit::Disk));
            }
            pending_commands.push(cluster.inboxes().enqueue_for_session(
                shard,
                &self.client_id,
                incarnation,
                delivery,
                None,
            ));
        }
        // Record that nothing was sent yet. Otherwise the client would receive all messages with the DUP flag.
        let nothing_sent = Acknowledge {
            client_id: self.client_id.to_string(),
            incarnation: incarnation.0,
            epoch: epoch.0,
            closed: true,
            ..Acknowledge::default()
        };
        pending_commands.push(cluster.inboxes().acknowledge(shard, nothing_sent));
        try_join_all(pending_commands).await?;
        if !self.subscriptions.is_empty() {
            cluster
                .sessions()
                .subscribe(&self.client_id, epoch, self.subscriptions.clone(), SubscriptionLimits::UNLIMITED)
                .await?;
        }
        Ok(())
    }
}
