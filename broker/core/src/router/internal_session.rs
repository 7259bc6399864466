//! A session of the cluster's own: it gets messages as a client's does, but no client can have it. It counts towards no limit,
//! and is not listed among the clients.

use std::sync::Arc;

use rollcall_cluster::{ClaimOutcome, Cluster, InboxReader, SubscribeOutcome, SubscriptionLimits, ClusterError};
use rollcall_proto::ids::Epoch;
use rollcall_proto::schema::roster::{Claim, Reason, Release, Subscription};
use rollcall_state::roster::INTERNAL_USERNAME;

use super::Router;
use super::mailbox::{Mailbox, MailboxLimits};

/// Released when it is dropped.
pub struct InternalSession {
    cluster: Cluster,
    router: Arc<Router>,
    connection: u64,
    pub client_id: String,
    pub epoch: Epoch,
    /// For live messages, and for the end of the session.
    pub mailbox: Arc<Mailbox>,
}

impl Drop for InternalSession {
    fn drop(&mut self) {
        self.router.unregister(self.connection);
        let release = Release {
            client_id: std::mem::take(&mut self.client_id),
            epoch: self.epoch.0,
            reason: Reason::Normal.into(),
            ..Release::default()
        };
        let cluster = self.cluster.clone();
        tokio::spawn(async move { cluster.release(release).await });
    }
}

impl InternalSession {
    /// Asks for the session that `claim` describes by its client id, its expiry and its peer. One that is persistent comes with
    /// its inbox.
    ///
    /// # Errors
    /// [`ClusterError`]
    pub async fn claim(
        cluster: &Cluster,
        router: &Arc<Router>,
        limits: MailboxLimits,
        claim: Claim,
    ) -> Result<(Self, Option<Box<InboxReader>>), ClusterError> {
        let connection = rand::random::<u64>() | (1 << 63);
        let mailbox = Arc::new(Mailbox::new(limits));
        router.register(connection, mailbox.clone());
        let mut session = InternalSession {
            cluster: cluster.clone(),
            router: router.clone(),
            connection,
            client_id: claim.client_id.clone(),
            epoch: Epoch(0),
            mailbox,
        };
        // No client in the registry can have this name, so nobody else can claim the session.
        let username = Some(INTERNAL_USERNAME.to_owned());
        let claim = Claim { connection, protocol_level: 5, username, registered: true, ..claim };
        let ClaimOutcome::Granted { epoch, inbox, .. } = cluster.claim(claim).await? else {
            return Err(ClusterError::NodeNotUp);
        };
        session.epoch = epoch;
        Ok((session, inbox))
    }

    /// Returns when messages from every node come. For each subscription, whether it was there before.
    ///
    /// # Errors
    /// [`ClusterError`]
    pub async fn subscribe(&self, subscriptions: Vec<Subscription>) -> Result<Vec<bool>, ClusterError> {
        match self.cluster.subscribe(&self.client_id, self.epoch, subscriptions, SubscriptionLimits::UNLIMITED).await? {
            SubscribeOutcome::Accepted { existed, .. } => Ok(existed),
            SubscribeOutcome::LimitExceeded => Err(ClusterError::UnexpectedOutcome),
        }
    }
}
