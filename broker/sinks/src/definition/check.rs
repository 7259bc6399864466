//! Validates that the fields of a sink definition are consistent with each other and with its type.

use rollcall_outbound::{SecretUrl, web};
use rollcall_proto::topic;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::{REDACTED_PLACEHOLDER, Sink, SinkKind, SinkOutputMode, topic_for_client};
use crate::cloudevents::EVENT_TYPES;

/// Attributes that every CloudEvent has, so that enrichments cannot use their names.
const RESERVED_ATTRIBUTES: [&str; 9] =
    ["specversion", "id", "time", "type", "source", "subject", "data", "datacontenttype", "dataschema"];
/// Headers that the broker sets itself.
const RESERVED_HEADERS: [&str; 6] =
    ["content-type", "content-length", "host", "webhook-id", "webhook-timestamp", "webhook-signature"];
/// The upper limit of `keep`. A node that takes over a sink has to read all kept messages.
const MAX_KEPT_MESSAGES: usize = 100_000;

impl Sink {
    /// Validates the definition. The addresses and templates of Kafka, PostgreSQL and bridges are validated later, by
    /// their clients.
    ///
    /// # Errors
    /// Returns the first problem found.
    pub fn check(&self) -> Result<(), String> {
        match (self.r#type, &self.url, &self.topic) {
            (SinkKind::Webhook, Some(url), None) if web::is_url(url.expose()) => {}
            (SinkKind::Webhook, ..) => {
                return Err("a webhook needs a url that begins with https:// or http://, and no topic".into());
            }
            (SinkKind::Topic, None, Some(name)) => self.check_topic(name)?,
            (SinkKind::Topic, ..) => return Err("a sink of type topic needs a topic, and no url".into()),
            (SinkKind::File, None, None) => {}
            (SinkKind::File, ..) => {
                return Err("a sink of type file is called as the file: it takes no url and no topic".into());
            }
            (SinkKind::Pull, None, None) => self.check_pull()?,
            (SinkKind::Pull, ..) => {
                return Err("consumers ask a sink of type pull: it takes no url and no topic".into());
            }
            // Their clients check addresses and templates.
            (SinkKind::Kafka | SinkKind::Postgres | SinkKind::Bridge | SinkKind::KafkaSource, ..) => {}
        }
        self.check_fields()?;
        let authority = self.url.as_ref().map(SecretUrl::expose).and_then(|url| url.split('/').nth(2));
        if self.r#type == SinkKind::Webhook && authority.is_some_and(|authority| authority.contains('@')) {
            return Err("url: give names and passwords in headers (authorization), where nobody sees them again".into());
        }
        if self.secret.as_deref() == Some(REDACTED_PLACEHOLDER) {
            return Err("secret: this is what stands for one that is hidden: enter the secret itself".into());
        }
        if matches!(self.mode, SinkOutputMode::Batch | SinkOutputMode::EventGrid) && self.r#type != SinkKind::Webhook {
            return Err("mode: batch and eventgrid are for webhooks".into());
        }
        if matches!(self.mode, SinkOutputMode::Status | SinkOutputMode::EventGrid) && !self.messages.is_empty() {
            return Err("mode: status and eventgrid are for events, and messages are none".into());
        }
        if matches!(self.mode, SinkOutputMode::Binary | SinkOutputMode::Raw) && self.r#type == SinkKind::File {
            return Err("mode: a file has one JSON object on each line, so it cannot be binary or raw".into());
        }
        let is_host = |b: u8| b.is_ascii_alphanumeric() || b"-._:".contains(&b);
        if self.origin.as_ref().is_some_and(|origin| origin.is_empty() || !origin.bytes().all(is_host)) {
            return Err("origin: it is the name of a host, such as eventgrid.azure.net".into());
        }
        self.check_messages()?;
        if let Some(unknown) = self.types.iter().find(|name| !EVENT_TYPES.contains(&name.as_str())) {
            return Err(format!("types: {unknown:?} is none of {}", EVENT_TYPES.join(", ")));
        }
        self.check_headers()?;
        if self.ca.as_ref().is_some_and(|ca| CertificateDer::from_pem_slice(ca.as_bytes()).is_err()) {
            return Err("ca: it is no certificate in PEM".into());
        }
        Ok(())
    }

    fn check_pull(&self) -> Result<(), String> {
        if self.secret.as_ref().is_none_or(|secret| secret.is_empty() || secret == REDACTED_PLACEHOLDER) {
            return Err("a sink of type pull needs a secret: the access key that its consumers send".into());
        }
        if self.mode != SinkOutputMode::Structured {
            return Err("mode: consumers of a sink of type pull get structured events".into());
        }
        Ok(())
    }

    /// Rejects fields that this type of sink would ignore, because setting one is a mistake.
    fn check_fields(&self) -> Result<(), String> {
        use SinkKind::{Bridge, File, Kafka, KafkaSource, Postgres, Pull, Topic, Webhook};
        const CLIENT_KINDS: &[SinkKind] = &[Kafka, KafkaSource, Postgres, Bridge];
        let fields: [(&[&str], &[SinkKind]); 17] = [
            (&["secret"], &[Webhook, Pull, Kafka, KafkaSource, Postgres, Bridge]),
            (&["ca"], &[Webhook, Kafka, KafkaSource, Postgres, Bridge]),
            (&["headers", "origin"], &[Webhook]),
            (&["messages"], &[Webhook, File, Kafka, Postgres]),
            (&["keep"], &[Webhook, File, Kafka, Postgres, Bridge]),
            (
                &["types", "client_id_prefix", "subject_begins_with", "subject_ends_with"],
                &[Webhook, Topic, File, Pull, Kafka, Postgres],
            ),
            (&["mode"], &[Webhook, Topic, File, Pull, Kafka]),
            (&["topic"], &[Topic, Kafka, KafkaSource]),
            (&["username", "cert", "cert_key"], CLIENT_KINDS),
            (&["sasl", "token_url", "scope", "sasl_extensions"], &[Kafka, KafkaSource]),
            (&["key", "compression"], &[Kafka]),
            (&["table", "columns"], &[Postgres]),
            (&["topics"], &[Bridge, KafkaSource]),
            (&["start", "group"], &[KafkaSource]),
            (&["version", "client_id", "remote_name", "outgoing_retain"], &[Bridge]),
            (&["legacy_certificates", "verify_hostname", "alpn"], &[Bridge]),
            (&["notifications", "notification_topic", "notifications_local_only"], &[Bridge]),
        ];
        let given = serde_json::json!(self);
        let unset = serde_json::json!(Sink::default());
        let mut unsupported =
            fields.iter().filter(|(_, kinds)| !kinds.contains(&self.r#type)).flat_map(|(names, _)| *names);
        match unsupported.find(|name| given[name] != unset[name]) {
            Some(name) => Err(format!("{name}: a sink of type {} does not have this field", given["type"])),
            None => Ok(()),
        }
    }

    fn check_messages(&self) -> Result<(), String> {
        if self.receives_events() && (self.keep > 0 || !self.enrichments.is_empty()) {
            return Err("keep and enrichments are for messages".into());
        }
        if self.keep > MAX_KEPT_MESSAGES {
            return Err(format!("keep: at most {MAX_KEPT_MESSAGES} messages can be kept"));
        }
        for filter in &self.messages {
            topic::validate_filter(filter).map_err(|error| format!("messages: {filter:?}: {error}"))?;
            if topic::overlap(filter, "$events/#") {
                return Err(format!("messages: {filter:?}: events come to a sink without messages"));
            }
        }
        let is_attribute = |name: &String| {
            !name.is_empty()
                && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit())
                && !RESERVED_ATTRIBUTES.contains(&name.as_str())
        };
        if let Some(name) = self.enrichments.keys().find(|name| !is_attribute(name)) {
            return Err(format!(
                "enrichments: {name:?}: a name has a-z and 0-9 alone, and is none of {}",
                RESERVED_ATTRIBUTES.join(", ")
            ));
        }
        Ok(())
    }

    fn check_headers(&self) -> Result<(), String> {
        let is_header = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
        let is_value = |text: &str| text.bytes().all(|b| (b' '..=b'~').contains(&b));
        let bad = self.headers.iter().find(|(name, value)| {
            !is_header(name)
                || !is_value(value)
                || RESERVED_HEADERS.contains(&name.to_lowercase().as_str())
                || name.to_lowercase().starts_with("ce-")
        });
        if let Some((name, _)) = bad {
            return Err(format!("headers: {name:?} is none that can be sent, or is the sender's own"));
        }
        Ok(())
    }

    fn check_topic(&self, name: &str) -> Result<(), String> {
        let example = topic_for_client(name, "x");
        topic::validate_name(&example).map_err(|error| format!("topic: {name:?}: {error}"))?;
        if topic::is_event_topic(&example) {
            return Err(format!("topic: {name:?}: only the cluster itself publishes there"));
        }
        Ok(())
    }
}
