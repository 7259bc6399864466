//! Formats a receipt as a message. `docs/guides/receipts.md` describes its fields.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ring::digest::{Digest, SHA256, digest};
use rollcall_proto::message::{Message, is_safe_property_value};
use rollcall_proto::packet::QoS;
use rollcall_proto::tenant::Tenant;
use rollcall_proto::topic::{MAX_TOPIC_LEN, RECEIPT_PREFIX, TopicNameBuf};
use rollcall_state::receipts::{NO_SESSION, RECEIPT_CLIENT_ID_PROPERTY, RECEIPT_PROPERTY};
use serde::Serialize;

/// What receipts say about their message. It shares no memory with that, so the payload can be freed.
pub(super) struct ReceiptSubject {
    pub topic: String,
    publisher: String,
    correlation_data: Option<Vec<u8>>,
    payload_hash: Option<Digest>,
    is_retained: bool,
    queued_at_ms: u64,
}

impl ReceiptSubject {
    pub fn new(message: &Message, queued_at_ms: u64, has_payload: bool) -> Self {
        let correlation_data =
            message.properties.as_ref().and_then(|properties| properties.correlation_data.as_deref());
        ReceiptSubject {
            topic: message.topic.to_string(),
            publisher: message.publisher.to_string(),
            correlation_data: correlation_data.map(<[u8]>::to_vec),
            payload_hash: has_payload.then(|| digest(&SHA256, &message.payload)),
            is_retained: message.retain,
            queued_at_ms,
        }
    }

    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.topic.len() + self.publisher.len() + self.correlation_data.as_ref().map_or(0, Vec::len)
    }
}

/// The fields of a receipt that say how the delivery has ended.
#[derive(Clone, Copy, Default, Serialize)]
pub(super) struct ReceiptOutcome {
    pub outcome: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason_code: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub may_have_been_sent: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live_subscribers: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub durable: Option<bool>,
}

/// What became of one message for one session.
pub(super) struct Receipt {
    pub id: String,
    pub client_id: String,
    pub outcome: ReceiptOutcome,
    pub ended_at_ms: u64,
    pub subject: Arc<ReceiptSubject>,
}

#[derive(Serialize)]
struct ReceiptBody<'a> {
    id: &'a str,
    #[serde(flatten)]
    outcome: ReceiptOutcome,
    clientid: Option<&'a str>,
    topic: &'a str,
    from_clientid: Option<&'a str>,
    correlation_data: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    correlation_data_base64: Option<String>,
    payload_sha256: Option<String>,
    queued_at: u64,
    timestamp: u64,
}

impl Receipt {
    /// Returns `None` if the topic would be too long.
    pub fn to_message(&self, has_tenants: bool) -> Option<Message> {
        let subject = &*self.subject;
        // A tenant gets the receipts of its own sessions, with its own names. Those of the platform's sessions stay outside.
        let is_about = |tenant: &Tenant| self.client_id == NO_SESSION || tenant.own_name(&self.client_id).is_some();
        let tenant = Tenant::of(&subject.topic).filter(|tenant| has_tenants && is_about(tenant));
        let prefix = tenant.as_ref().map_or("", Tenant::prefix);
        let own_topic = subject.topic.strip_prefix(prefix)?;
        let topic = Some([prefix, RECEIPT_PREFIX, own_topic].concat()).filter(|topic| topic.len() <= MAX_TOPIC_LEN)?;
        let correlation = subject.correlation_data.as_deref();
        let correlation_text = correlation.and_then(|data| std::str::from_utf8(data).ok());
        // A client gets a retained message again with each subscription, whatever became of the copy in its queue.
        let may_have_been_sent = self.outcome.may_have_been_sent.map(|is_sent| is_sent || subject.is_retained);
        let body = ReceiptBody {
            id: &self.id,
            outcome: ReceiptOutcome { may_have_been_sent, ..self.outcome },
            clientid: self.client_id.strip_prefix(prefix).filter(|client_id| *client_id != NO_SESSION),
            topic: own_topic,
            from_clientid: subject.publisher.strip_prefix(prefix).filter(|publisher| !publisher.is_empty()),
            correlation_data: correlation_text,
            correlation_data_base64: correlation
                .filter(|_| correlation_text.is_none())
                .map(|data| BASE64_STANDARD.encode(data)),
            payload_sha256: subject.payload_hash.map(hex::encode),
            queued_at: subject.queued_at_ms,
            // The two times may come from different clocks.
            timestamp: self.ended_at_ms.max(subject.queued_at_ms),
        };
        let payload = serde_json::to_vec(&body).ok()?;
        let mut message = Message::from_server(TopicNameBuf::from_validated(topic), payload, QoS::AtLeastOnce);
        let properties = message.properties.get_or_insert_default();
        properties.content_type = Some("application/json".into());
        properties.payload_format = Some(true);
        properties.user.push(RECEIPT_PROPERTY, self.outcome.outcome);
        if let Some(client_id) = body.clientid.filter(|client_id| is_safe_property_value(client_id)) {
            properties.user.push(RECEIPT_CLIENT_ID_PROPERTY, client_id);
        }
        Some(message)
    }
}
