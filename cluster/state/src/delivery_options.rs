//! Merges the overlapping subscriptions of one session, so that it receives a single copy of each message.

use rollcall_proto::message::{Message, SubscriptionIds};
use rollcall_proto::packet::QoS;
use rollcall_schema::roster::SubscriptionOptions;

/// Collects the options of one session's subscriptions that match one topic.
#[derive(Debug, Default)]
pub struct MatchingSubscriptions(Vec<SubscriptionOptions>);

/// The combined options of several subscriptions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MergedOptions {
    /// The highest QoS among the matching subscriptions [MQTT-3.3.4-2].
    pub qos: QoS,
    /// Whether any of the matching subscriptions has Retain As Published.
    pub retain_as_published: bool,
    pub subscription_ids: SubscriptionIds,
    queues_qos0: bool,
    queues_retained_qos0: bool,
}

/// How one session receives the messages on one topic.
///
/// Its own messages are treated separately, because subscriptions with No Local do not apply to them [MQTT-3.8.3-3].
#[derive(Debug, Clone)]
pub struct DeliveryOptions {
    /// The options for messages that other clients publish.
    pub for_others: MergedOptions,
    for_own: OwnMessageOptions,
}

/// The options for messages that the subscriber itself publishes.
#[derive(Debug, Clone)]
enum OwnMessageOptions {
    /// No subscription has No Local.
    SameAsOthers,
    /// All subscriptions have No Local, so the message is not delivered.
    Excluded,
    /// Some subscriptions have No Local. Holds the merged options of those without it.
    Reduced(Box<MergedOptions>),
}

impl MatchingSubscriptions {
    pub fn add(&mut self, options: &SubscriptionOptions) {
        self.0.push(*options);
    }

    /// Merges the collected subscriptions.
    pub fn finish(self) -> DeliveryOptions {
        let without_no_local = self.0.iter().filter(|options| !options.no_local);
        let for_own = match without_no_local.clone().count() {
            all if all == self.0.len() => OwnMessageOptions::SameAsOthers,
            0 => OwnMessageOptions::Excluded,
            _ => OwnMessageOptions::Reduced(Box::new(MergedOptions::merge(without_no_local))),
        };
        DeliveryOptions { for_others: MergedOptions::merge(self.0.iter()), for_own }
    }
}

impl MergedOptions {
    fn merge<'a>(mut matching: impl Iterator<Item = &'a SubscriptionOptions> + Clone) -> Self {
        let qos = matching.clone().map(|options| QoS::from_bits(options.qos as u8).unwrap_or_default()).max();
        let ids = matching.clone().map(|options| options.subscription_id).filter(|id| *id > 0);
        MergedOptions {
            qos: qos.unwrap_or_default(),
            retain_as_published: matching.clone().any(|options| options.retain_as_published),
            subscription_ids: SubscriptionIds::from(ids.collect::<Vec<_>>().as_slice()),
            queues_qos0: matching.clone().any(|options| options.queues_qos0),
            queues_retained_qos0: matching.any(|options| options.queues_retained_qos0),
        }
    }

    /// Returns whether this message goes through the session's inbox even at QoS 0.
    pub fn queues_at_qos0(&self, message: &Message) -> bool {
        self.queues_qos0 || (self.queues_retained_qos0 && message.retain)
    }

    pub(crate) fn may_queue_at_qos0(&self) -> bool {
        self.queues_qos0 || self.queues_retained_qos0
    }
}

impl DeliveryOptions {
    /// Returns the options for delivering one message, or `None` if the session does not receive it.
    ///
    /// `is_own` says whether the subscriber published the message. It is called only if a subscription has No Local.
    pub fn for_message(&self, is_own: impl FnOnce() -> bool) -> Option<&MergedOptions> {
        match &self.for_own {
            OwnMessageOptions::SameAsOthers => Some(&self.for_others),
            OwnMessageOptions::Excluded => (!is_own()).then_some(&self.for_others),
            OwnMessageOptions::Reduced(reduced) => Some(if is_own() { reduced } else { &self.for_others }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delivery_options_from_tuples(matching: &[(u32, bool, u32)]) -> DeliveryOptions {
        let mut all = MatchingSubscriptions::default();
        for (qos, no_local, subscription_id) in matching.iter().copied() {
            all.add(&SubscriptionOptions { qos, no_local, subscription_id, ..SubscriptionOptions::default() });
        }
        all.finish()
    }

    fn qos_and_subscription_ids(merged: Option<&MergedOptions>) -> Option<(u8, &[u32])> {
        merged.map(|merged| (merged.qos as u8, merged.subscription_ids.as_slice()))
    }

    #[test]
    fn no_local_subscriptions_apply_only_to_messages_of_others() {
        // [MQTT-3.3.4-2], [MQTT-3.8.3-3]
        for (matching, for_others, for_own) in [
            (&[(1, false, 3), (2, false, 0)][..], (2, &[3][..]), Some((2, &[3][..]))),
            (&[(2, true, 3)], (2, &[3]), None),
            (&[(2, true, 3), (1, false, 4), (0, false, 5)], (2, &[3, 4, 5]), Some((1, &[4, 5]))),
        ] {
            let options = delivery_options_from_tuples(matching);
            assert_eq!(qos_and_subscription_ids(options.for_message(|| false)), Some(for_others));
            assert_eq!(qos_and_subscription_ids(options.for_message(|| true)), for_own);
        }
    }
}
