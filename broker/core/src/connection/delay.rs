//! A client's publishes on `$delayed/SECONDS/TOPIC`.

use std::net::IpAddr;
use std::sync::Arc;

use rollcall_access::{DeviceRole, ListenerAccessControl};
use rollcall_proto::delay::is_delayed;
use rollcall_proto::message::Message;
use rollcall_proto::reason::ReasonCode;
use rollcall_proto::session::Session;
use rollcall_schema::shard::DelayedPublisher;

use super::authorization::ClientAuthorization;
use super::client::ClientState;
use super::publish_queue::InboundPublish;
use crate::accounting::denials::shorten;
use crate::accounting::drop_cause::DropCause;
use crate::router::DelayError;

/// Gives a publish with a delay its real topic, which is the one to authorize.
#[inline]
pub(super) fn take_delay(client: &ClientState, publish: &mut InboundPublish) -> Result<(), DelayError> {
    if is_delayed(&publish.message.topic, true) {
        publish.delay = client.listener.router.take_delay(Arc::make_mut(&mut publish.message))?;
    }
    Ok(())
}

/// Refuses a publish whose delay cannot be accepted, and counts it.
#[cold]
pub(super) fn refuse_delay(client: &mut ClientState, publish: &InboundPublish, error: DelayError) {
    let client_id = client.session.client_id();
    if let Some(suppressed) = client.listener.monitoring.accounting.denied_publish_log.admit(client_id) {
        let topic = shorten(&publish.message.topic);
        tracing::info!(%client_id, %topic, %error, suppressed, "refused delayed message");
    }
    client.count_drop(DropCause::DelayRefused);
    match error {
        DelayError::InvalidTopic(_) | DelayError::DirectMessage => {
            client.session.reject_invalid_topic(publish.token, error.description());
        }
        DelayError::TooLong => {
            client.refuse_publish(publish.token, ReasonCode::QuotaExceeded, error.description().into());
        }
    }
}

/// Notes a message that has reached nobody, in case its client has expected it to be delayed.
#[inline]
pub(super) fn record_undelivered(client: &ClientState, topic: &str) {
    let listener = &client.listener;
    let prefixes = &listener.monitoring.accounting.unused_prefixes;
    prefixes.record_unmatched(Some(&listener.access.listener), client.session.client_id(), topic);
}

impl ClientAuthorization {
    /// Returns what is needed to check an allowed message again when it is due.
    pub(super) fn delayed_publisher(
        &mut self,
        session: &Session,
        access: &ListenerAccessControl,
        source: IpAddr,
        message: &Message,
    ) -> DelayedPublisher {
        let role = match (self.device().is_some(), self.may_publish(message)) {
            (false, _) => DeviceRole::None,
            (true, true) => DeviceRole::Device,
            (true, false) => DeviceRole::Gateway,
        };
        access.describe_delayed_publisher(self.principal(session, access, source), role, message)
    }
}
