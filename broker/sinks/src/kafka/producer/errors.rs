//! Classifies the errors with which librdkafka gives up on a record.

use rdkafka::error::RDKafkaErrorCode;

use crate::kafka::ffi;

/// What an error is about, which decides what happens to the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorScope {
    /// Kafka will never accept this batch, because of its size or one of its records.
    Batch,
    MissingTopic,
    ForbiddenTopic,
    /// Kafka's protocol calls the error retriable, or it only concerns this client.
    Temporary,
    Unknown,
}

impl ErrorScope {
    pub fn of(code: RDKafkaErrorCode) -> Self {
        use RDKafkaErrorCode as Code;
        match code {
            Code::MessageSizeTooLarge | Code::MessageBatchTooLarge | Code::InvalidRecord | Code::InvalidTimestamp => {
                ErrorScope::Batch
            }
            Code::UnknownTopic | Code::UnknownTopicOrPartition | Code::UnknownPartition | Code::UnknownTopicId => {
                ErrorScope::MissingTopic
            }
            Code::InvalidTopic | Code::TopicAuthorizationFailed => ErrorScope::ForbiddenTopic,
            Code::CoordinatorLoadInProgress
            | Code::CoordinatorNotAvailable
            | Code::FencedLeaderEpoch
            | Code::KafkaStorageError
            | Code::LeaderNotAvailable
            | Code::ListenerNotFound
            | Code::NetworkException
            | Code::NotController
            | Code::NotCoordinator
            | Code::NotEnoughReplicas
            | Code::NotEnoughReplicasAfterAppend
            | Code::NotLeaderForPartition
            | Code::ReplicaNotAvailable
            | Code::RequestTimedOut
            | Code::ThrottlingQuotaExceeded
            | Code::UnknownLeaderEpoch
            | Code::Fatal
            | Code::OutOfOrderSequenceNumber
            | Code::PurgeInflight
            | Code::PurgeQueue
            | Code::UnknownProducerId => ErrorScope::Temporary,
            // This includes CORRUPT_MESSAGE. It is retriable too, but Kafka before 2.4 also sends it for an invalid record.
            _ => ErrorScope::Unknown,
        }
    }
}

pub fn describe_error(code: RDKafkaErrorCode) -> String {
    ffi::describe_error(|number, _| number == code as i32).unwrap_or_else(|| format!("Kafka answers {code}"))
}
