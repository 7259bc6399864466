//! The errors of a Kafka sink's or source's definition, and of single records.

use rollcall_proto::topic::TopicError;
use rollcall_x509::pem::PemError;

use crate::outcome::with_sensitive_details;
use crate::template::RecordTemplateError;
use crate::tls::ServerSettingsError;

/// Kafka's limit on the length of a topic name.
pub const MAX_TOPIC_CHARS: usize = 249;

/// Why the definition of a Kafka sink or source is invalid.
#[derive(Debug, thiserror::Error)]
pub enum KafkaDefinitionError {
    #[error(transparent)]
    Server(#[from] ServerSettingsError),
    #[error(transparent)]
    Certificate(#[from] PemError),
    #[error("token_url: it is for the sasl mechanism oauthbearer, and begins with https://")]
    InvalidTokenUrl,
    #[error("sasl_extensions: they are for the sasl mechanism oauthbearer, and their names have only letters")]
    InvalidSaslExtensions,
    #[error("sasl: aws-msk-iam needs kafkas://, and takes no username and no secret")]
    InvalidMskIamSettings,
    #[error("to sign in, give sasl, username and secret; for a fixed token, only sasl and secret")]
    IncompleteCredentials,
    #[error("a sink of type kafka needs a topic")]
    MissingKafkaTopic,
    #[error("topic: {0}")]
    TopicTemplate(RecordTemplateError),
    #[error("topic: {0}")]
    KafkaTopic(InvalidKafkaTopic),
    #[error("key: {0}")]
    KeyTemplate(RecordTemplateError),
    #[error("a Kafka source needs topics: the Kafka topics to read")]
    MissingSourceTopics,
    #[error("topics: {name:?}: {source}")]
    SourceTopic { name: String, source: InvalidKafkaTopic },
    #[error("group: it must not be empty")]
    EmptyGroup,
    #[error("a Kafka source needs the topic to publish to")]
    MissingMqttTopic,
    #[error("topic: {0}")]
    MqttTopic(InvalidMqttTopic),
}

/// Kafka does not allow a topic with this name.
#[derive(Debug, thiserror::Error)]
#[error("the name of a Kafka topic has 1 to {MAX_TOPIC_CHARS} of the characters a-z A-Z 0-9 . _ -")]
pub struct InvalidKafkaTopic;

/// Why a Kafka source may not publish to an MQTT topic.
#[derive(Debug, thiserror::Error)]
pub enum InvalidMqttTopic {
    #[error(transparent)]
    Malformed(#[from] TopicError),
    #[error("only the cluster itself publishes to this topic")]
    Reserved,
}

/// Why one record can never be sent to Kafka, or published from it.
#[derive(Debug, thiserror::Error)]
pub enum KafkaRecordError {
    #[error("it has no value for a variable in the topic")]
    MissingTopicVariable,
    #[error("{}", describe_unusable_topic(.0))]
    KafkaTopic(#[from] InvalidKafkaTopic),
    #[error(transparent)]
    MqttTopic(#[from] InvalidMqttTopic),
    #[error("it is larger than the {max_bytes} bytes that listeners accept (max_packet_size)")]
    TooLarge { max_bytes: usize },
}

/// Describes why a record's Kafka topic cannot be used. The details are marked as sensitive, because the topic may
/// be derived from the message.
pub fn describe_unusable_topic(details: &impl ToString) -> String {
    with_sensitive_details("the Kafka topic of the message cannot be used", &details.to_string())
}
