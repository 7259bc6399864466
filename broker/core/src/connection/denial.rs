//! Records a denied publish or subscription, so that an operator can see which rule has denied it.

use rollcall_access::{AccessRequest, PolicyAction};
use rollcall_util::clock::wall_ms;

use super::Connection;
use crate::accounting::denials::{Denial, shorten};

impl Connection {
    /// Records a denied request. Call it after the session has responded: if that has closed the connection, the
    /// disconnect event names the denial too.
    pub(super) fn record_denial(&mut self, request: AccessRequest<'_>) {
        let is_subscription = matches!(request, AccessRequest::Subscribe { .. });
        let denial = Denial {
            action: if is_subscription { PolicyAction::Subscribe } else { PolicyAction::Publish },
            topic: shorten(request.topic().unwrap_or_default()),
            decided_by: self.authorization.denied_by(request),
            at_ms: wall_ms(),
            username: self.session.username().map(|name| shorten(name)),
            is_proven: self.authorization.is_proven(),
            peername: self.peername,
            listener: self.listener.access.listener.to_string(),
        };
        if !self.session.is_online() && self.authorization.closing_denial().is_none() {
            self.authorization.set_closing_denial(denial.to_string());
        }
        self.listener.router.accounting.denials.record(self.session.client_id(), denial);
    }
}
