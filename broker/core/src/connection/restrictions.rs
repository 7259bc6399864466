//! The rights of a client that may not do everything.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use rollcall_access::{ClientAuthorizer, Refusal, ClientPermissions, AccessRequest};
use rollcall_proto::message::Delivery;
use rollcall_proto::packet::{PacketId, QoS};
use tokio::time::Instant;

/// Pause between two log lines about publishes that one client may not make.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Deliveries that wait for the server's answer about the first of them; numbered ones have their packet id. Meanwhile no
/// more are taken out of the mailbox or the inbox, whose limits therefore hold here too.
pub(super) type PendingDeliveries = VecDeque<(Option<PacketId>, Delivery)>;

/// What the policies allow, and who is asked where none of them fits.
pub(super) type AccessGrants = (ClientPermissions, Option<Arc<dyn ClientAuthorizer>>);

pub(super) struct ClientRestrictions {
    pub rights: ClientPermissions,
    /// Decides where no policy fits.
    pub authorizer: Option<Arc<dyn ClientAuthorizer>>,
    pub pending_deliveries: PendingDeliveries,
    /// The last publish that was allowed. Most clients publish to few topics, and it is not looked up again.
    last_allowed_publish: Option<(String, QoS, bool)>,
    /// When a publish that is not allowed was last logged.
    refusal_logged_at: Option<Instant>,
}

/// Whether something is allowed, or who knows it.
pub(super) enum PermissionCheck {
    Known(bool),
    NeedsAuthorizer(Arc<dyn ClientAuthorizer>),
}

impl PermissionCheck {
    /// The policies come first, and then the server. Without one, `access.default` decides.
    pub(super) fn evaluate(rights: &ClientPermissions, authorizer: Option<&Arc<dyn ClientAuthorizer>>, request: AccessRequest<'_>) -> Self {
        match (rights.policy_decision(request), authorizer) {
            (Some(is_allowed), _) => PermissionCheck::Known(is_allowed),
            (None, Some(authorizer)) => authorizer.cached(request).map_or_else(|| PermissionCheck::NeedsAuthorizer(authorizer.clone()), PermissionCheck::Known),
            (None, None) => PermissionCheck::Known(rights.default_decision(request)),
        }
    }

    pub(super) async fn resolve(self, request: AccessRequest<'_>) -> Result<bool, Refusal> {
        match self {
            PermissionCheck::Known(is_allowed) => Ok(is_allowed),
            PermissionCheck::NeedsAuthorizer(authorizer) => authorizer.authorize(request).await,
        }
    }
}

impl ClientRestrictions {
    /// `None` if nothing has to be checked. The server's answers and what waits for them are taken over from `before`.
    pub(super) fn new((rights, authorizer): AccessGrants, previous: Option<Box<Self>>) -> Option<Box<Self>> {
        let (previous_authorizer, pending_deliveries) = previous.map(|previous| (previous.authorizer, previous.pending_deliveries)).unwrap_or_default();
        let authorizer = authorizer.map(|authorizer| previous_authorizer.filter(|previous_authorizer| previous_authorizer.is_equivalent(&*authorizer)).unwrap_or(authorizer));
        let is_needed = !rights.is_unrestricted() || authorizer.is_some() || !pending_deliveries.is_empty();
        is_needed.then(|| Box::new(ClientRestrictions { rights, authorizer, pending_deliveries, last_allowed_publish: None, refusal_logged_at: None }))
    }

    pub(super) fn decide(&self, request: AccessRequest<'_>) -> PermissionCheck {
        PermissionCheck::evaluate(&self.rights, self.authorizer.as_ref(), request)
    }

    pub(super) fn may_publish(&mut self, topic: &str, qos: QoS, retain: bool) -> bool {
        if self.last_allowed_publish.as_ref().is_some_and(|last| (last.0.as_str(), last.1, last.2) == (topic, qos, retain)) {
            return true;
        }
        let is_allowed = self.rights.may_publish(topic, qos, retain);
        if is_allowed {
            let (last_topic, last_qos, last_retain) = self.last_allowed_publish.get_or_insert_default();
            last_topic.clear();
            last_topic.push_str(topic);
            *last_qos = qos;
            *last_retain = retain;
        }
        is_allowed
    }

    /// Whether a publish that is not allowed is to be logged: one a second is.
    pub(super) fn may_log_refusal(&mut self) -> bool {
        let is_due = self.refusal_logged_at.is_none_or(|at| at.elapsed() >= REFUSAL_LOG_INTERVAL);
        if is_due {
            self.refusal_logged_at = Some(Instant::now());
        }
        is_due
    }
}
