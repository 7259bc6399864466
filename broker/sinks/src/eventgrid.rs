//! Azure Event Grid's own event schema, which predates CloudEvents, and its webhook validation handshake.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::cloudevents::{CloudEvent, CloudEventData};

/// The version of `data` in all events.
pub const DATA_VERSION: &str = "1";
/// The version of the schema itself.
pub const METADATA_VERSION: &str = "1";

/// A lifecycle event in the Event Grid schema.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct EventGridEvent<'a> {
    id: &'a str,
    event_time: &'a str,
    event_type: &'static str,
    topic: &'a str,
    subject: &'a str,
    data_version: &'static str,
    metadata_version: &'static str,
    data: &'a CloudEventData<'a>,
}

impl<'a> From<&'a CloudEvent<'a>> for EventGridEvent<'a> {
    fn from(event: &'a CloudEvent<'a>) -> Self {
        EventGridEvent {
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

/// Builds the event that requests a webhook's permission. The webhook either echoes `code`, or an operator opens
/// `link`.
pub fn validation_event(topic: &str, time: &str, code: &str, link: &str) -> Value {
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

/// Returns whether the response to a [`validation_event`] echoes the code.
pub fn echoes_validation_code(response: &[u8], code: &str) -> bool {
    #[derive(Deserialize)]
    struct ValidationResponse {
        /// Some of Azure's own examples use the capitalized spelling.
        #[serde(rename = "validationResponse", alias = "ValidationResponse")]
        code: String,
    }
    serde_json::from_slice::<ValidationResponse>(response).is_ok_and(|echo| echo.code == code)
}

#[cfg(test)]
mod tests {
    use rollcall_schema::roster::{ConnectedEvent, LifecycleEvent, lifecycle_event};

    use super::*;
    use crate::cloudevents::CloudEventSource;
    use rollcall_config::EventNodeFormat;

    #[test]
    fn event_matches_the_example_in_azure_documentation() {
        let client_id = "session1".into();
        let username = Some("client1".into());
        let body = Some(lifecycle_event::Body::Connected(ConnectedEvent::default()));
        let event = LifecycleEvent {
            seq: 7,
            time_ms: 1_690_593_829_645,
            client_id,
            username,
            epoch: 1,
            body,
            ..LifecycleEvent::default()
        };
        let source = CloudEventSource::new(
            Some("/subscriptions/s/namespaces/myns"),
            "",
            0x0123_4567_89ab_cdef,
            EventNodeFormat::Name,
        );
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
        assert_eq!(json!(EventGridEvent::from(&source.to_cloud_event(&event))), expected);
    }

    #[test]
    fn validation_code_is_accepted_in_both_spellings() {
        assert!(
            echoes_validation_code(br#"{"validationResponse":"c"}"#, "c")
                && echoes_validation_code(br#"{"ValidationResponse":"c"}"#, "c")
        );
        assert!(!echoes_validation_code(br#"{"validationResponse":"d"}"#, "c") && !echoes_validation_code(b"", "c"));
    }
}
