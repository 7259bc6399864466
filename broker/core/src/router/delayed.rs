//! Accepts the messages for `$delayed/SECONDS/TOPIC`, and publishes them when they are due.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rollcall_access::AccessDirectory;
use rollcall_cluster::{ClusterError, DelayedMessage, MessageOrigin, NotAdmitted, StorageTarget};
use rollcall_config::Config;
use rollcall_proto::delay::{DelayedTopic, InvalidDelayedTopic};
use rollcall_proto::message::Message;
use rollcall_schema::shard::DelayDetails;
use rollcall_state::message::{expires_at, expires_in_ms};
use rollcall_util::clock::boottime;

use super::internal_publish::InternalSender;
use super::routed::PendingConfirmation;
use super::{InternalPublish, PublishBatch, RoutedPublish, Router};
use crate::accounting::denials::shorten;
use crate::accounting::drop_cause::DropCause;

/// Why a message for `$delayed/…` is refused before it is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.description())]
pub enum DelayError {
    InvalidTopic(InvalidDelayedTopic),
    TooLong,
    /// A message for a single client has no subscribers to look up when it is due.
    DirectMessage,
}

impl DelayError {
    pub fn description(self) -> &'static str {
        match self {
            Self::InvalidTopic(invalid) => invalid.description(),
            Self::TooLong => {
                "the delay is longer than delayed.max_delay: give a number of seconds, not a point in time"
            }
            Self::DirectMessage => "a message for a single client cannot be delayed",
        }
    }
}

impl Router {
    /// Adopts the listeners' `delayed_publishing`, at the start and after a reload.
    pub(crate) fn configure_delays(&self, config: &Config) {
        let is_on = config.listeners.values().any(|listener| listener.delayed_publishing);
        self.delays_internal_publishes.store(is_on, Ordering::Relaxed);
        if is_on {
            self.accounting.unused_prefixes.forget_unmatched();
        }
    }

    /// Gives a message for `$delayed/SECONDS/TOPIC` the topic TOPIC, and returns its delay. Any other message is unchanged.
    /// Call it before the topic is authorized.
    ///
    /// # Errors
    /// If the message must be refused.
    pub fn take_delay(&self, message: &mut Message) -> Result<Option<Box<DelayDetails>>, DelayError> {
        let parsed = DelayedTopic::parse(&message.topic, self.has_tenants()).map_err(DelayError::InvalidTopic)?;
        let Some(DelayedTopic { delay_secs, topic }) = parsed else { return Ok(None) };
        if Duration::from_secs(delay_secs.into()) > self.cluster.config().max_delay {
            return Err(DelayError::TooLong);
        }
        // The expiry interval begins when the message is due. It has whole seconds, of which none has really passed.
        let expires_in_ms = expires_in_ms(message, boottime()).map(|millis| millis.next_multiple_of(1_000));
        message.topic = topic;
        message.expires_at = None;
        Ok(Some(Box::new(DelayDetails { delay_secs, expires_in_ms, publisher: None })))
    }

    /// Prepares a message of the HTTP API or of a sink. They have no listener, so it is delayed if any listener would delay it.
    ///
    /// # Errors
    /// As [`Self::take_delay`].
    pub fn prepare_with_delay(&self, mut message: Message) -> Result<InternalPublish, DelayError> {
        let is_on = self.delays_internal_publishes.load(Ordering::Relaxed);
        let delay = if is_on { self.take_delay(&mut message)? } else { None };
        Ok(InternalPublish { delay, ..message.into() })
    }

    /// Passes a message to the shard that keeps it until it is due.
    ///
    /// # Errors
    /// If it must wait or be refused.
    #[cold]
    pub fn route_delayed(
        &self,
        batch: &mut PublishBatch,
        message: &Message,
        origin: MessageOrigin,
        details: &DelayDetails,
    ) -> Result<RoutedPublish, NotAdmitted> {
        let _permit = self.cluster.admit(message, origin, StorageTarget::Delayed, &mut batch.spill_allowance)?;
        let response = self.cluster.delayed().store(message, details.clone());
        Ok(RoutedPublish::new(true, vec![PendingConfirmation::Shard(response)]))
    }

    /// Publishes those of the due messages that are still allowed, in order, and returns when they are stored.
    ///
    /// # Errors
    /// If that is uncertain for any of them.
    pub(crate) async fn publish_due(
        &self,
        due: Vec<DelayedMessage>,
        directory: &AccessDirectory,
    ) -> Result<(), ClusterError> {
        let now = boottime();
        let log_time = self.cluster.replica().clock().now();
        let mut allowed = Vec::with_capacity(due.len());
        let mut forbidden = Vec::new();
        for DelayedMessage { id, message, details } in due {
            if details.publisher.is_some_and(|publisher| directory.forbids_delayed(&publisher, &message)) {
                forbidden.push(message);
            } else {
                // The expiry interval has been running since the message was due. Only whole seconds count, so a message that is
                // on time has all of it. One that has none left is still routed, so it replaces an older retained message and
                // is counted like any other that expires.
                let overdue_ms = log_time.since(id.due_at()) / 1_000 * 1_000;
                let remaining_ms = details.expires_in_ms.map(|interval_ms| interval_ms.saturating_sub(overdue_ms));
                allowed.push(Message { expires_at: expires_at(remaining_ms, now), ..message });
            }
        }
        let publishers: Vec<_> = allowed.iter().map(|message| message.publisher.clone()).collect();
        let messages = allowed.into_iter().map(InternalPublish::from).collect();
        let refusals = self.publish_in_order(messages, InternalSender::DelayQueue).await?;
        // Counting comes last, because a batch that fails is repeated.
        self.meters.delayed_published.increment(publishers.len() as u64);
        for (publisher, refusal) in publishers.iter().zip(refusals) {
            if let Some(limit) = refusal {
                self.count_refusal(publisher, limit);
            }
        }
        forbidden.iter().for_each(|message| self.count_forbidden_delayed(message));
        Ok(())
    }

    fn count_forbidden_delayed(&self, message: &Message) {
        let client_id = &message.publisher;
        if let Some(suppressed) = self.accounting.denied_publish_log.admit(client_id) {
            let topic = shorten(&message.topic);
            tracing::info!(%client_id, %topic, suppressed, "dropped delayed message: it is no longer authorized");
        }
        self.count_drop(client_id, DropCause::PublishForbidden);
    }
}
