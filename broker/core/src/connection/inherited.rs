//! Authorization of the subscriptions and stored messages that a client inherits when it resumes a session.
//!
//! The session may have been created by another user, or under rules that have since changed. So its subscriptions are
//! authorized again before the CONNACK, and each stored message when it is sent.

use futures_util::{StreamExt as _, stream};
use rollcall_access::AccessRequest;
use rollcall_cluster::{ClaimOutcome, Cluster, ClusterError};
use rollcall_proto::client_id::ClientIdBuf;
use rollcall_proto::message::Delivery;
use rollcall_proto::packet::QoS;
use rollcall_proto::session::ConnectRequest;
use rollcall_proto::tracker::DeliveryStage;
use rollcall_schema::ids::Epoch;

use super::client::ClientState;
use super::restrictions::{AccessGrants, PermissionCheck};

/// The maximum number of concurrent authorizer requests for one session.
const MAX_CONCURRENT_CHECKS: usize = 8;

/// Removes the subscriptions of a resumed session that its new client is not authorized for.
pub(super) struct InheritedSubscriptions {
    cluster: Cluster,
    client_id: ClientIdBuf,
    grants: AccessGrants,
}

impl InheritedSubscriptions {
    /// Awaits a claim, and then removes the forbidden subscriptions. If that fails, the session is released unchanged.
    pub(super) async fn authorize_after_claim(
        self,
        claiming: impl Future<Output = Result<ClaimOutcome, ClusterError>>,
    ) -> Result<ClaimOutcome, ClusterError> {
        let claimed = claiming.await?;
        if let ClaimOutcome::Granted { epoch, session_present: true, .. } = claimed
            && let Err(error) = self.remove_forbidden(epoch).await
        {
            self.cluster.sessions().release_without_will(&self.client_id, epoch).await;
            return Err(error);
        }
        Ok(claimed)
    }

    async fn remove_forbidden(&self, epoch: Epoch) -> Result<(), ClusterError> {
        let mut decisions = stream::iter(self.subscriptions())
            .map(|(filter, qos)| async move {
                let request = AccessRequest::Subscribe { filter: &filter, qos };
                let decision =
                    PermissionCheck::evaluate(&self.grants.0, self.grants.1.as_ref(), request).resolve(request).await;
                (filter, decision)
            })
            .buffer_unordered(MAX_CONCURRENT_CHECKS);
        let mut forbidden = Vec::new();
        while let Some((filter, decision)) = decisions.next().await {
            // The authorizer has already logged its error.
            if !decision.map_err(|_| ClusterError::Timeout)? {
                forbidden.push(filter);
            }
        }
        if !forbidden.is_empty() {
            let count = forbidden.len();
            tracing::info!(client_id = %self.client_id, count, "removing unauthorized subscriptions of resumed session");
            self.cluster.sessions().unsubscribe(&self.client_id, epoch, forbidden).await?;
        }
        Ok(())
    }

    fn subscriptions(&self) -> Vec<(String, QoS)> {
        let roster = self.cluster.roster();
        let all = roster.sessions().get(&self.client_id).into_iter().flat_map(|session| session.subscriptions.iter());
        all.map(|(filter, options)| (filter.to_string(), QoS::from_bits(options.qos as u8).unwrap_or_default()))
            .collect()
    }
}

/// Prepares the check of inherited subscriptions. Returns `None` for a clean start or an unrestricted client.
pub(super) fn inherited_subscriptions(
    client: &ClientState,
    request: &ConnectRequest,
) -> Option<InheritedSubscriptions> {
    if request.clean_start {
        return None;
    }
    let grants = client.authorization.grants()?;
    Some(InheritedSubscriptions {
        cluster: client.listener.cluster.clone(),
        client_id: ClientIdBuf::from_validated(request.client_id.clone()),
        grants,
    })
}

/// Drops unauthorized live messages that arrived between the claim and the removal of forbidden subscriptions.
pub(super) fn drop_inherited_live_messages(client: &ClientState) {
    if client.authorization.is_restricted() {
        client.mailbox.retain(|delivery| {
            let is_allowed = matches!(decide_stored_delivery(client, delivery), PermissionCheck::Known(true));
            if !is_allowed {
                delivery.set_stage(DeliveryStage::Forbidden);
            }
            is_allowed
        });
    }
}

/// Decides whether the client could subscribe to a stored message if it were published now. Receive rules are
/// checked separately.
pub(super) fn decide_stored_delivery(client: &ClientState, delivery: &Delivery) -> PermissionCheck {
    let message = &delivery.message;
    let username = client.session.username().map_or("", |name| name);
    let is_addressed_to_user = message.recipient.as_ref().is_some_and(|recipient| recipient.username == username);
    // The session's remaining subscriptions have all been authorized.
    if is_addressed_to_user || client.is_subscribed(&message.topic) {
        return PermissionCheck::Known(true);
    }
    client.authorization.decide(AccessRequest::subscribe_from_delivery(delivery))
}
