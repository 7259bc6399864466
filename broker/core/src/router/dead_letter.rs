//! Publishes the messages that a shared subscription could not deliver on `$dead-letter/GROUP/TOPIC`.

use std::sync::Arc;

use rollcall_cluster::{ClusterError, DeadLetterOutcome};
use rollcall_proto::message::Message;
use rollcall_proto::topic::{DEAD_LETTER_PREFIX, MAX_TOPIC_LEN};
use rollcall_state::shared_group::scheduler::DeadLetterReason;

use super::Router;
use crate::accounting::drop_cause::DropCause;
use crate::accounting::drops::NO_CLIENT;

/// The user property that says why a message became a dead letter.
const REASON_PROPERTY: &str = "dead-letter-reason";

/// Returns the dead letter for a message, or `None` if it is one itself or its topic would be too long.
pub(super) fn to_dead_letter(group: &str, message: Message, reason: DeadLetterReason) -> Option<Message> {
    let topic = format!("{DEAD_LETTER_PREFIX}{group}/{}", message.topic);
    if message.topic.starts_with(DEAD_LETTER_PREFIX) || topic.len() > MAX_TOPIC_LEN {
        return None;
    }
    let mut properties = message.properties.unwrap_or_default();
    properties.user.push(REASON_PROPERTY, reason.as_str());
    Some(Message { topic: topic.into(), retain: false, retained_index: 0, properties: Some(properties), ..message })
}

impl Router {
    /// Publishes a dead letter. The original may leave its queue only if a subscriber has the letter, or if no member
    /// will ever be allowed to receive it.
    pub(super) async fn send_dead_letter(
        &self,
        letter: Option<Message>,
        reason: DeadLetterReason,
    ) -> DeadLetterOutcome {
        let is_matched = match letter {
            Some(letter) => self.publish_and_confirm(Arc::new(letter)).await,
            None => Ok(false),
        };
        match (is_matched, reason) {
            (Ok(true), _) => {
                self.meters.shared_dead_letters.increment(1);
                DeadLetterOutcome::Published
            }
            (Ok(false), DeadLetterReason::Refused) => {
                self.count_drop(NO_CLIENT, DropCause::ReceiveForbidden);
                DeadLetterOutcome::Dropped
            }
            (Ok(false), DeadLetterReason::MaxDeliveries) => DeadLetterOutcome::Kept,
            (Err(error), _) => {
                tracing::debug!(%error, "failed to publish dead letter");
                DeadLetterOutcome::Kept
            }
        }
    }

    /// Publishes a message and waits for its confirmations. Returns whether any subscription matched.
    async fn publish_and_confirm(&self, message: Arc<Message>) -> Result<bool, ClusterError> {
        let mut routed = self.publish(None, &message).await?.unwrap_or_default();
        routed.wait_for_confirmation().await?;
        Ok(routed.matched)
    }
}
