//! Sessions that the broker opens for itself, for example for sinks and message readers.
//!
//! They receive messages like a client's session, but no client can claim them, they count towards no limit, and they
//! are not listed as clients.

use std::sync::Arc;

use rollcall_cluster::{
    ClaimOutcome, Cluster, ClusterError, GrantedInbox, InboxReader, SubscribeOutcome, SubscriptionLimits,
};
use rollcall_proto::client_id::ClientIdBuf;
use rollcall_schema::ids::Epoch;
use rollcall_schema::roster::{Claim, Reason, Release, Subscription};
use rollcall_state::roster::INTERNAL_USERNAME;

use super::Router;
use super::mailbox::{Mailbox, MailboxLimits};

/// A session owned by the broker instead of a client. It is released when dropped.
pub struct InternalSession {
    cluster: Cluster,
    router: Arc<Router>,
    connection: u64,
    pub client_id: ClientIdBuf,
    pub epoch: Epoch,
    /// Receives live messages, and a close request if the session is lost.
    pub mailbox: Arc<Mailbox>,
}

/// Identifies one claim of a session. What is published with it cannot take effect after a later claim.
#[derive(Clone, Debug)]
pub struct SessionFence {
    pub(super) client_id: ClientIdBuf,
    pub(super) epoch: Epoch,
    pub(super) connection: u64,
}

impl Drop for InternalSession {
    fn drop(&mut self) {
        self.router.unregister(self.connection);
        self.count_missed(self.mailbox.close().len());
        let release = Release {
            client_id: self.client_id.to_string(),
            epoch: self.epoch.0,
            reason: Reason::Normal.into(),
            ..Release::default()
        };
        let cluster = self.cluster.clone();
        tokio::spawn(async move { cluster.sessions().release(release).await });
    }
}

impl InternalSession {
    /// Claims the session described by the client id, expiry and peer address in `claim`. Also returns the inbox of a
    /// persistent session.
    ///
    /// # Errors
    /// Returns an error if the cluster is unavailable or refuses the claim.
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
            client_id: claim.client_id().into(),
            epoch: Epoch(0),
            mailbox,
        };
        // No registered client can have this name, so no client can take the session over.
        let username = Some(INTERNAL_USERNAME.to_owned());
        let claim = Claim { connection, protocol_level: 5, username, registered: true, ..claim };
        let ClaimOutcome::Granted { epoch, inbox, .. } = cluster.sessions().claim(claim).await? else {
            return Err(ClusterError::NodeNotUp);
        };
        session.epoch = epoch;
        Ok((session, inbox.and_then(GrantedInbox::into_reader)))
    }

    pub fn fence(&self) -> SessionFence {
        SessionFence { client_id: self.client_id.clone(), epoch: self.epoch, connection: self.connection }
    }

    /// Counts QoS 0 messages that were taken from the mailbox, and will not be handled.
    pub fn count_missed(&self, count: usize) {
        self.router.count_missed(&self.client_id, count);
    }

    /// Waits until the session is lost, or another claim needs it.
    pub async fn wait_for_close_request(&self) {
        while self.mailbox.close_request().is_none() {
            self.mailbox.changed().await;
        }
    }

    /// Subscribes, and returns once the subscriptions are in effect on every node. The result says for each whether it
    /// already existed.
    ///
    /// # Errors
    /// Returns an error if the cluster is unavailable.
    pub async fn subscribe(&self, subscriptions: Vec<Subscription>) -> Result<Vec<bool>, ClusterError> {
        match self
            .cluster
            .sessions()
            .subscribe(&self.client_id, self.epoch, subscriptions, SubscriptionLimits::UNLIMITED)
            .await?
        {
            SubscribeOutcome::Accepted { existed, .. } => Ok(existed),
            SubscribeOutcome::LimitExceeded => Err(ClusterError::UnexpectedOutcome),
        }
    }
}
