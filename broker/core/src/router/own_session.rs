//! A session of the cluster's own: it gets messages as a client's does, but no client can have it. It counts towards no limit,
//! and is not listed among the clients.

use std::sync::Arc;

use rollcall_cluster::{Claimed, Cluster, InboxReader, Subscribed, SubscriptionLimits, Unavailable};
use rollcall_proto::ids::Epoch;
use rollcall_proto::schema::roster::{Claim, Reason, Release, Subscription};
use rollcall_state::roster::CLUSTERS_OWN;

use super::Router;
use super::mailbox::{Mailbox, MailboxLimits};

/// Released when it is dropped.
pub struct OwnSession {
    cluster: Cluster,
    router: Arc<Router>,
    connection: u64,
    pub client_id: String,
    pub epoch: Epoch,
    /// For live messages, and for the end of the session.
    pub mailbox: Arc<Mailbox>,
}

impl Drop for OwnSession {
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

impl OwnSession {
    /// Asks for the session that `claim` describes by its client id, its expiry and its peer. One that is persistent comes with
    /// its inbox.
    ///
    /// # Errors
    /// [`Unavailable`]
    pub async fn claim(
        cluster: &Cluster,
        router: &Arc<Router>,
        limits: MailboxLimits,
        claim: Claim,
    ) -> Result<(Self, Option<Box<InboxReader>>), Unavailable> {
        let connection = rand::random::<u64>() | (1 << 63);
        let mailbox = Arc::new(Mailbox::new(limits));
        router.register(connection, mailbox.clone());
        let mut session = OwnSession {
            cluster: cluster.clone(),
            router: router.clone(),
            connection,
            client_id: claim.client_id.clone(),
            epoch: Epoch(0),
            mailbox,
        };
        // No client in the registry can have this name, so nobody else can claim the session.
        let username = Some(CLUSTERS_OWN.to_owned());
        let claim = Claim { connection, protocol_level: 5, username, registered: true, ..claim };
        let Claimed::Granted { epoch, inbox, .. } = cluster.claim(claim).await? else {
            return Err(Unavailable::NotUp);
        };
        session.epoch = epoch;
        Ok((session, inbox))
    }

    /// Returns when messages from every node come. For each subscription, whether it was there before.
    ///
    /// # Errors
    /// [`Unavailable`]
    pub async fn subscribe(&self, subscriptions: Vec<Subscription>) -> Result<Vec<bool>, Unavailable> {
        match self.cluster.subscribe(&self.client_id, self.epoch, subscriptions, SubscriptionLimits::UNLIMITED).await? {
            Subscribed::After { existed, .. } => Ok(existed),
            Subscribed::TooMany => Err(Unavailable::Unexpected),
        }
    }
}
