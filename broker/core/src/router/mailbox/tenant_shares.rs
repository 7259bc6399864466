//! Makes room in the full mailbox of a platform client, so that one tenant's burst cannot displace the messages of others.

use std::collections::{BTreeMap, VecDeque};

use rollcall_proto::message::Delivery;
use rollcall_proto::packet::QoS;
use rollcall_proto::tenant::{self, QueueUse};

use super::{Mailbox, QUEUE_FULL, QueuedBytes};

/// Up to this fraction (1/n) of the messages is evicted at once, which spreads the cost of counting them.
const EVICTED_DIVISOR: usize = 16;

impl Mailbox {
    /// Drops the oldest messages of whoever holds the most, and returns their number. It is 0 if `arriving` must be dropped.
    #[cold]
    pub(super) fn evict_largest_holder(
        &self,
        waiting: &mut VecDeque<Delivery>,
        bytes: &mut QueuedBytes,
        arriving: &Delivery,
    ) -> usize {
        let mut holders: BTreeMap<&str, QueueUse> = BTreeMap::new();
        let mut total = QueueUse::default();
        for Delivery { message, .. } in &*waiting {
            let len = message.memory_bytes() as u64;
            total.add(len);
            if let Some(name) = tenant::holder_of(&message.topic) {
                holders.entry(name).or_default().add(len);
            }
        }
        let limits = QueueUse { messages: self.max_messages.into(), bytes: bytes.max.into() };
        let own = tenant::holder_of(&arriving.message.topic);
        let len = arriving.message.memory_bytes() as u64;
        let entries = waiting.iter().map(Delivery::holder_and_size);
        if !total.can_make_room(holders.iter().map(|(name, held)| (*name, *held)), entries, own, len, limits) {
            return 0;
        }
        let largest = total.largest_holder(holders.into_iter(), own, len, limits);
        let largest = largest.map(str::to_owned);
        // As in any mailbox, QoS 0 does not displace the QoS 1 and 2 messages of its own tenant.
        let spares_acknowledged = arriving.qos == QoS::AtMostOnce && largest.as_deref() == own;
        let len_before = waiting.len();
        let mut remaining = len_before.div_ceil(EVICTED_DIVISOR);
        waiting.retain(|delivery| {
            let is_evicted = remaining > 0
                && tenant::holder_of(&delivery.message.topic) == largest.as_deref()
                && !(spares_acknowledged && delivery.qos > QoS::AtMostOnce);
            if is_evicted {
                remaining -= 1;
                delivery.set_stage(QUEUE_FULL);
                bytes.used = bytes.used.saturating_sub(delivery.message.memory_bytes() as u32);
            }
            !is_evicted
        });
        len_before - waiting.len()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rollcall_proto::message::Message;
    use rollcall_proto::topic::TopicNameBuf;

    use super::*;
    use crate::router::mailbox::MailboxLimits;

    #[test]
    fn burst_of_one_tenant_displaces_no_other() {
        let mailbox = Mailbox::new(MailboxLimits { max_messages: 1_000, max_bytes: 100_000 });
        mailbox.divide_among_tenants();
        let mut dropped = 0;
        for (name, len) in [("quiet", 1), ("noisy", 30_000), ("noisy", 9_000)].into_iter().cycle().take(60) {
            let topic = TopicNameBuf::from_validated(format!("$tenant/{name}/t"));
            let message = Arc::new(Message::from_server(topic, vec![0; len], QoS::AtLeastOnce));
            dropped += mailbox.deliver(Delivery::unsolicited(message, QoS::AtLeastOnce)).unwrap();
        }
        let kept = mailbox.close();
        assert_eq!(kept.iter().filter(|delivery| delivery.message.payload.len() == 1).count(), 20);
        assert_eq!(kept.len() + dropped, 60);
    }
}
