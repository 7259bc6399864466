//! Checks the connection settings of a Kafka sink by requesting metadata.

use std::time::Duration;

use rdkafka::producer::{FutureProducer, Producer as _};

use crate::destination::{CheckFinding, CheckResult, check_blocking, with_timeout};
use crate::kafka::brokers::{KafkaCallbacks, KafkaClientSettings, create_client, describe_creation_error};
use crate::outcome::SendOutcome;

impl KafkaClientSettings {
    /// Checks that a broker accepts the connection and has `topic`, if one is given. It creates no topic.
    pub async fn check_connection(self, topic: Option<String>, timeout: Duration) -> CheckResult {
        let callbacks = KafkaCallbacks::default();
        let status = callbacks.0.clone();
        let fetching = check_blocking(move || self.fetch_metadata(callbacks, topic.as_deref(), timeout));
        tokio::select! {
            result = with_timeout(timeout, fetching) => result,
            // The request itself would only time out, whereas the client reports the cause at once.
            () = status.failed.notified() => Err(SendOutcome::Unavailable(status.last_error().unwrap_or_default())),
        }
    }

    /// Creates a client and requests the metadata of `topic`, or of all topics. This blocks.
    fn fetch_metadata(mut self, callbacks: KafkaCallbacks, topic: Option<&str>, timeout: Duration) -> CheckResult {
        self.config.set("allow.auto.create.topics", "false");
        let producer: FutureProducer<KafkaCallbacks> = create_client(&self.probed_config(), callbacks)
            .map_err(|error| SendOutcome::Unavailable(describe_creation_error(error)))?;
        let client = producer.client();
        if let Some(tokens) = &mut self.tokens {
            tokens.refresh(client.native_client()).map_err(SendOutcome::unavailable)?;
        }
        let metadata = client.fetch_metadata(topic, timeout).map_err(SendOutcome::unavailable)?;
        let has_partitions = metadata.topics().iter().any(|found| !found.partitions().is_empty());
        match topic {
            None => Ok(CheckFinding::Unverified(
                "connected to Kafka. The topic depends on each record, so it was not checked".into(),
            )),
            Some(topic) if has_partitions => {
                Ok(CheckFinding::Verified(format!("connected to Kafka, and found the topic {topic}")))
            }
            Some(topic) => Err(SendOutcome::Unavailable(format!(
                "connected to Kafka, but the topic {topic} does not exist yet or is not permitted"
            ))),
        }
    }
}
