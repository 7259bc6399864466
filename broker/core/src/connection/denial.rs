//! Records a denied publish or subscription, so that an operator can see which rule has denied it.

use rollcall_access::{AccessRequest, PolicyAction};
use rollcall_util::clock::wall_ms;

use super::client::ClientState;
use crate::accounting::denials::{Denial, shorten};

/// Records a denied request. Call it after the session has responded: if that has closed the connection, the
/// disconnect event names the denial too.
pub(super) fn record_denial(client: &mut ClientState, request: AccessRequest<'_>) {
    let is_subscription = matches!(request, AccessRequest::Subscribe { .. });
    let denial = Denial {
        action: if is_subscription { PolicyAction::Subscribe } else { PolicyAction::Publish },
        topic: shorten(request.topic().unwrap_or_default()),
        decided_by: client.authorization.denied_by(request),
        at_ms: wall_ms(),
        username: client.session.username().map(|name| shorten(name)),
        is_proven: client.authorization.is_proven(),
        peername: client.peername,
        listener: client.listener.access.listener.to_string(),
    };
    if !client.session.is_online() && client.authorization.closing_denial().is_none() {
        client.authorization.set_closing_denial(denial.to_string());
    }
    client.listener.monitoring.accounting.denials.record(client.session.client_id(), denial);
}
