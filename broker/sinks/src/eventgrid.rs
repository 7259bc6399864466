//! Lifecycle events in the schema that Azure Event Grid had before it knew CloudEvents, and its handshake.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::cloudevents::{CloudEvent, Data};

/// The version of `data` in all events.
pub const DATA_VERSION: &str = "1";
/// The version of the schema itself.
pub const METADATA_VERSION: &str = "1";

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct GridEvent<'a> {
    id: &'a str,
    event_time: &'a str,
    event_type: &'static str,
    topic: &'a str,
    subject: &'a str,
    data_version: &'static str,
    metadata_version: &'static str,
    data: &'a Data<'a>,
}

impl<'a> From<&'a CloudEvent<'a>> for GridEvent<'a> {
    fn from(event: &'a CloudEvent<'a>) -> Self {
        GridEvent {
            id: &event.id,
            event_time: &event.time,
            event_type: event.r#type,
            topic: event.source,
            subject: &event.subject,
            data_version: DATA_VERSION,
            metadata_version: METADATA_VERSION,
            data: &event.data,
        }
    }
}

/// The event that asks a webhook for permission. `link`: what can be opened instead of sending `code` back.
pub fn validation(topic: &str, time: &str, code: &str, link: &str) -> Value {
    json!([{
        "id": code,
        "topic": topic,
        "subject": "",
        "data": { "validationCode": code, "validationUrl": link },
        "eventType": "Microsoft.EventGrid.SubscriptionValidationEvent",
        "eventTime": time,
        "metadataVersion": METADATA_VERSION,
        "dataVersion": DATA_VERSION,
    }])
}

/// Whether the answer to [`validation`] has the code.
pub fn is_echoed(answer: &[u8], code: &str) -> bool {
    #[derive(Deserialize)]
    struct Echo {
        /// Some of Azure's own examples write it in the second way.
        #[serde(rename = "validationResponse", alias = "ValidationResponse")]
        code: String,
    }
    serde_json::from_slice::<Echo>(answer).is_ok_and(|echo| echo.code == code)
}

#[cfg(test)]
mod tests {
    use rollcall_proto::schema::roster::{Connected, Event, event};

    use super::*;
    use crate::cloudevents::Source;
    use rollcall_config::EventNode;

    #[test]
    fn an_event_is_the_one_in_azure_s_documentation() {
        let client_id = "session1".into();
        let username = Some("client1".into());
        let body = Some(event::Body::Connected(Connected::default()));
        let event = Event { seq: 7, time: 1_690_593_829_645, client_id, username, epoch: 1, body, ..Event::default() };
        let source = Source::new(Some("/subscriptions/s/namespaces/myns"), "", 0x0123_4567_89ab_cdef, EventNode::Name);
        let expected = json!({
            "id": "01234567-89ab-8cde-8000-000000000007",
            "eventTime": "2023-07-29T01:23:49.645Z",
            "eventType": "Microsoft.EventGrid.MQTTClientSessionConnected",
            "topic": "/subscriptions/s/namespaces/myns",
            "subject": "clients/client1/sessions/session1",
            "dataVersion": "1",
            "metadataVersion": "1",
            "data": {
                "namespaceName": "myns",
                "clientAuthenticationName": "client1",
                "clientSessionName": "session1",
                "sequenceNumber": 1,
            },
        });
        assert_eq!(json!(GridEvent::from(&source.event(&event))), expected);
    }

    #[test]
    fn a_code_is_echoed_in_either_spelling() {
        assert!(is_echoed(br#"{"validationResponse":"c"}"#, "c") && is_echoed(br#"{"ValidationResponse":"c"}"#, "c"));
        assert!(!is_echoed(br#"{"validationResponse":"d"}"#, "c") && !is_echoed(b"", "c"));
    }
}
