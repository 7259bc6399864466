//! The Kafka sink, which sends records with an idempotent producer and `acks=all`.
//!
//! librdkafka retries a record until Kafka responds, however long that takes. An attempt that times out leaves its
//! records with the library, and the next attempt waits for the same deliveries. So neither an outage nor a quota
//! causes duplicates.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{DeliveryFuture, FutureProducer, FutureRecord, Producer as _};
use rollcall_sinks::cloudevents::format_rfc3339;
use rollcall_sinks::definition::KafkaCompression;
use rollcall_sinks::destination::{BatchLimits, CheckResult, Destination, SendAttempt, send_async};
use rollcall_sinks::format::{FormattedRecord, RecordFormatter};
use rollcall_sinks::kafka::{KafkaDefinitionError, KafkaRecordError, describe_unusable_topic, originates_from_topic};
use rollcall_sinks::outcome::{SendOutcome, with_sensitive_details};
use rollcall_sinks::record::SinkRecord;
use rollcall_sinks::template::RecordTemplate;
use rollcall_util::blocking::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::brokers::{
    KafkaCallbacks, KafkaClientSettings, KafkaClientStatus, check_topic, describe_creation_error, is_topic_byte,
};
use crate::token::TokenRefresher;

/// The size limit of one request, unless a single record is larger. Kafka and Event Hubs accept about 1 MiB by default.
const MAX_BATCH_BYTES: usize = 900 << 10;
/// The number of topics above which a client is replaced, because librdkafka never frees a topic.
const MAX_TOPICS_PER_CLIENT: usize = 1_024;
/// How long a client with a fatal error may take to report on the requests that were in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
const PRODUCER_SETTINGS: [(&str, &str); 7] = [
    ("acks", "all"),
    ("message.timeout.ms", "0"),
    ("request.timeout.ms", "60000"),
    // Kafka decides what is too large.
    ("message.max.bytes", "1000000000"),
    // The worker has already let the batch fill.
    ("linger.ms", "2"),
    // The same partition that Kafka's Java client chooses.
    ("partitioner", "murmur2"),
    // How long Kafka has to create a missing topic.
    ("topic.metadata.propagation.max.ms", "3000"),
];

/// Sends a sink's records to Kafka.
pub struct KafkaDestination {
    settings: KafkaClientSettings,
    format: RecordFormatter,
    topic: RecordTemplate,
    key: RecordTemplate,
    /// False after Kafka has refused idempotence.
    is_idempotent: AtomicBool,
    /// `None` while an attempt owns the client, and when no client is open.
    client: Mutex<Option<ProducerClient>>,
    /// The ids of delivered records whose batch is not completely delivered yet. A retry skips them.
    delivered_ids: Mutex<HashSet<String>>,
}

/// A librdkafka producer, with the deliveries that are in progress on it.
struct ProducerClient {
    /// `None` only while this is being dropped.
    producer: Option<FutureProducer<KafkaCallbacks>>,
    status: Arc<KafkaClientStatus>,
    tokens: Option<TokenRefresher>,
    topics: HashSet<String>,
    /// The records that the library is delivering, by id.
    pending: HashMap<String, DeliveryFuture>,
}

/// A record of the current attempt that Kafka has not acknowledged yet.
struct UnacknowledgedRecord<'a> {
    record: &'a SinkRecord,
    topic: String,
    error: Option<RDKafkaErrorCode>,
}

impl KafkaDestination {
    /// Builds the producer settings and templates from the sink's definition. It does not connect yet.
    ///
    /// # Errors
    /// Fails if a template or a connection setting is invalid.
    pub fn new(format: RecordFormatter) -> Result<Self, KafkaDefinitionError> {
        let sink = &format.sink;
        let topic = sink.topic.as_deref().ok_or(KafkaDefinitionError::MissingKafkaTopic)?;
        let key = sink.key.as_deref().unwrap_or("${ClientId}");
        let compression = match sink.compression {
            Some(KafkaCompression::None) => "none",
            Some(KafkaCompression::Gzip) => "gzip",
            Some(KafkaCompression::Snappy) => "snappy",
            Some(KafkaCompression::Lz4) | None => "lz4",
            Some(KafkaCompression::Zstd) => "zstd",
        };
        let mut settings = KafkaClientSettings::new(sink)?;
        settings.config.extend(PRODUCER_SETTINGS.map(|(key, value)| (key.into(), value.into())));
        settings.config.set("compression.type", compression).set("batch.size", MAX_BATCH_BYTES.to_string());
        let topic = RecordTemplate::new(topic).map_err(KafkaDefinitionError::TopicTemplate)?;
        check_topic(&topic.render_example()).map_err(KafkaDefinitionError::KafkaTopic)?;
        let key = RecordTemplate::new(key).map_err(KafkaDefinitionError::KeyTemplate)?;
        Ok(KafkaDestination {
            settings,
            topic,
            key,
            format,
            is_idempotent: AtomicBool::new(true),
            client: Mutex::default(),
            delivered_ids: Mutex::default(),
        })
    }

    async fn send_batch(&self, records: &[Arc<SinkRecord>], limit: Duration) -> Result<(), SendOutcome> {
        let was_idempotent = self.is_idempotent.load(Ordering::Relaxed);
        let mut sent = self.try_send(records, limit).await;
        if was_idempotent != self.is_idempotent.load(Ordering::Relaxed) {
            sent = self.try_send(records, limit).await;
        }
        sent?;
        let mut delivered_ids = self.delivered_ids.lock();
        for record in records {
            delivered_ids.remove(&record.id);
        }
        Ok(())
    }

    /// Sends the records that are not delivered yet, and waits up to `limit` for Kafka's acknowledgements.
    async fn try_send(&self, records: &[Arc<SinkRecord>], limit: Duration) -> Result<(), SendOutcome> {
        let mut unsent = Vec::with_capacity(records.len());
        for record in records {
            let topic = self.render_topic(record).map_err(SendOutcome::rejected)?;
            if !originates_from_topic(record, &topic) && !self.delivered_ids.lock().contains(&record.id) {
                unsent.push(UnacknowledgedRecord { record, topic, error: None });
            }
        }
        let mut client = self.take_client().await?;
        for entry in &mut unsent {
            if let Err(error) = self.enqueue(&mut client, entry) {
                // Later records must not overtake it.
                entry.error = Some(error_code(&error));
                break;
            }
        }
        let status = client.status.clone();
        let is_complete = tokio::select! {
            biased;
            () = self.await_deliveries(&mut client, &mut unsent) => true,
            () = status.failed.notified() => false,
            () = sleep(limit) => false,
        };
        if let Some((code, reason)) = client.producer().client().fatal_error() {
            let _ = timeout(DRAIN_TIMEOUT, self.await_deliveries(&mut client, &mut unsent)).await;
            self.disable_idempotence_if_refused(code, &reason);
            return Err(self.first_failure(&unsent).unwrap_or(SendOutcome::Unavailable(reason)));
        }
        if !is_complete {
            let reason = status.last_error().unwrap_or_else(|| "it does not answer in time (sinks.timeout)".into());
            // Event Hubs closes the connection instead of refusing a large record, which the library would retry for ever.
            let is_oversized =
                |entry: &UnacknowledgedRecord<'_>| entry.record.message.content_len() > MAX_BATCH_BYTES / 2;
            if unsent.iter().any(|entry| is_oversized(entry) && client.pending.contains_key(&entry.record.id))
                && status.last_error().is_some()
            {
                return Err(SendOutcome::Unclassified(with_sensitive_details(
                    "the connection to Kafka has failed",
                    &reason,
                )));
            }
            *self.client.lock() = Some(client);
            return Err(SendOutcome::Unavailable(reason));
        }
        status.clear_error();
        let failure = self.first_failure(&unsent);
        // Otherwise drop the client, so that a new one fetches the metadata of a missing topic again.
        if !matches!(failure, Some(SendOutcome::Unavailable(_))) && client.topics.len() <= MAX_TOPICS_PER_CLIENT {
            *self.client.lock() = Some(client);
        }
        failure.map_or(Ok(()), Err)
    }

    /// Takes the current client or creates one, and refreshes its token if that is due.
    async fn take_client(&self) -> Result<ProducerClient, SendOutcome> {
        let current = self.client.lock().take();
        let mut client = match current {
            Some(client) => client,
            None => {
                let settings = self.settings.clone();
                let is_idempotent = self.is_idempotent.load(Ordering::Relaxed);
                spawn_blocking(move || ProducerClient::new(settings, is_idempotent))
                    .await
                    .map_err(SendOutcome::unavailable)??
            }
        };
        if let Some(mut tokens) = client.tokens.clone().filter(TokenRefresher::is_due) {
            let producer = client.producer().clone();
            let refreshing = spawn_blocking(move || tokens.refresh(producer.client().native_client()).map(|()| tokens));
            match refreshing.await.map_err(SendOutcome::unavailable)? {
                Ok(tokens) => client.tokens = Some(tokens),
                Err(error) => {
                    *self.client.lock() = Some(client);
                    return Err(SendOutcome::unavailable(error));
                }
            }
        }
        Ok(client)
    }

    /// Hands a record to librdkafka, unless an earlier attempt has already done so.
    fn enqueue(
        &self,
        client: &mut ProducerClient,
        UnacknowledgedRecord { record, topic, .. }: &UnacknowledgedRecord<'_>,
    ) -> Result<(), KafkaError> {
        if client.pending.contains_key(&record.id) {
            return Ok(());
        }
        if !client.topics.contains(topic) {
            client.topics.insert(topic.clone());
        }
        let key = self.key.render(record).unwrap_or_default();
        let FormattedRecord { body, content_type, attributes } = self.format.format_record(record);
        let encoded = FutureRecord::to(topic).key(&*key).payload(&body).timestamp(record.timestamp_ms as i64);
        let encoded = encoded.headers(build_headers(record, content_type.as_deref(), &attributes));
        let delivery = client.producer().send_result(encoded).map_err(|(error, _)| error)?;
        client.pending.insert(record.id.clone(), delivery);
        Ok(())
    }

    /// Waits for the delivery reports. If this future is dropped, unfinished deliveries stay pending.
    async fn await_deliveries(&self, client: &mut ProducerClient, unsent: &mut [UnacknowledgedRecord<'_>]) {
        for entry in unsent {
            let Some(delivery) = client.pending.get_mut(&entry.record.id) else { continue };
            let report = delivery.await;
            let id = client.pending.remove_entry(&entry.record.id).map(|(id, _)| id);
            match report {
                Ok(Ok(_)) => self.delivered_ids.lock().extend(id),
                Ok(Err((error, _))) => entry.error = Some(error_code(&error)),
                Err(_) => entry.error = Some(RDKafkaErrorCode::PurgeQueue),
            }
        }
    }

    /// Turns idempotence off if Kafka has refused it. Brokers before Kafka 2.8 require a permission for it, and some
    /// other brokers do not support it.
    fn disable_idempotence_if_refused(&self, code: RDKafkaErrorCode, reason: &str) {
        let is_refusal =
            matches!(code, RDKafkaErrorCode::UnsupportedFeature | RDKafkaErrorCode::ClusterAuthorizationFailed);
        if is_refusal && self.is_idempotent.swap(false, Ordering::Relaxed) {
            tracing::warn!(reason, "Kafka does not allow an idempotent producer, so retries may cause duplicates");
        }
    }

    /// Returns the outcome for the first failed record. Errors that only result from another failure count last.
    fn first_failure(&self, unsent: &[UnacknowledgedRecord<'_>]) -> Option<SendOutcome> {
        use RDKafkaErrorCode::{Fatal, OutOfOrderSequenceNumber, PurgeInflight, PurgeQueue};
        let mut failures = unsent.iter().filter_map(|entry| Some((entry, entry.error?)));
        let is_consequence = |code| matches!(code, Fatal | OutOfOrderSequenceNumber | PurgeInflight | PurgeQueue);
        let (entry, code) = failures.clone().find(|(_, code)| !is_consequence(*code)).or_else(|| failures.next())?;
        Some(if is_consequence(code) { SendOutcome::unavailable(code) } else { self.classify(code, &entry.topic) })
    }

    fn classify(&self, code: RDKafkaErrorCode, topic: &str) -> SendOutcome {
        use RDKafkaErrorCode as Code;
        match code {
            Code::MessageSizeTooLarge | Code::MessageBatchTooLarge | Code::InvalidRecord | Code::InvalidTimestamp => {
                SendOutcome::Rejected(format!("Kafka answers {code}"))
            }
            Code::UnknownTopic
            | Code::UnknownTopicOrPartition
            | Code::UnknownPartition
            | Code::InvalidTopic
            | Code::TopicAuthorizationFailed => {
                let reason = format!("Kafka has no topic {topic}, or does not allow it to be used");
                // If clients influence the topic name, one of them must not block all the others.
                if self.topic.has_variables() {
                    SendOutcome::Rejected(describe_unusable_topic(&reason))
                } else {
                    SendOutcome::Unavailable(reason)
                }
            }
            code => SendOutcome::Unclassified(format!("Kafka answers {code}")),
        }
    }

    /// Renders a record's Kafka topic. `/` becomes `.`, and other characters that Kafka does not allow become `_`.
    fn render_topic(&self, record: &SinkRecord) -> Result<String, KafkaRecordError> {
        let rendered = self.topic.render(record).ok_or(KafkaRecordError::MissingTopicVariable)?;
        let allowed = |byte: &u8| match *byte {
            b'/' => '.',
            byte if is_topic_byte(byte) => char::from(byte),
            _ => '_',
        };
        let name: String = rendered.iter().map(allowed).collect();
        check_topic(&name)?;
        Ok(name)
    }
}

impl Destination for KafkaDestination {
    fn batch_limits(&self, _config: &rollcall_config::SinksSection) -> BatchLimits {
        BatchLimits::ORDERED_WITH_LINGER
    }

    fn send(self: Arc<Self>, attempt: SendAttempt) -> BoxFuture<'static, SendOutcome> {
        send_async(async move { self.send_batch(&attempt.records, attempt.timeout).await })
    }

    fn check(self: Arc<Self>, timeout: Duration) -> BoxFuture<'static, CheckResult> {
        let fixed_topic = (!self.topic.has_variables()).then(|| self.topic.render_example());
        Box::pin(self.settings.clone().check_connection(fixed_topic, timeout))
    }
}

impl ProducerClient {
    /// Creates a librdkafka producer. This blocks.
    fn new(
        KafkaClientSettings { mut config, tokens }: KafkaClientSettings,
        is_idempotent: bool,
    ) -> Result<Self, SendOutcome> {
        if is_idempotent {
            // With the second setting, nothing overtakes a batch that Kafka has refused: the client fails instead.
            config.set("enable.idempotence", "true").set("enable.gapless.guarantee", "true");
        } else {
            config.set("max.in.flight", "1");
        }
        let callbacks = KafkaCallbacks::default();
        let status = callbacks.0.clone();
        let producer =
            config.create_with_context(callbacks).map_err(describe_creation_error).map_err(SendOutcome::Unavailable)?;
        Ok(ProducerClient { producer: Some(producer), status, tokens, topics: HashSet::new(), pending: HashMap::new() })
    }

    /// Returns the librdkafka producer, which is present until this is dropped.
    fn producer(&self) -> &FutureProducer<KafkaCallbacks> {
        self.producer.as_ref().expect("the producer is only taken in drop")
    }
}

impl Drop for ProducerClient {
    fn drop(&mut self) {
        // Dropping a producer waits for the library's threads, which a runtime thread must not do.
        let producer = self.producer.take();
        // If no thread can be started, it is dropped here after all.
        let _ = std::thread::Builder::new().name("kafka-close".into()).spawn(move || drop(producer));
    }
}

fn error_code(error: &KafkaError) -> RDKafkaErrorCode {
    error.rdkafka_error_code().unwrap_or(RDKafkaErrorCode::Fail)
}

fn build_headers(record: &SinkRecord, content_type: Option<&str>, attributes: &[(String, String)]) -> OwnedHeaders {
    let message = &record.message;
    let time = format_rfc3339(record.timestamp_ms);
    let position = record.position.map(|position| position.to_string());
    let own = [
        ("content-type", content_type),
        ("mqtt_client_id", Some(&*message.publisher)),
        ("mqtt_qos", Some(["0", "1", "2"][message.qos as usize])),
        ("mqtt_retain", Some(if message.retain { "true" } else { "false" })),
        ("mqtt_time", Some(&*time)),
        ("mqtt_topic", Some(&*message.topic)),
        ("rollcall_id", Some(&*record.id)),
        ("rollcall_position", position.as_deref()),
    ];
    let mut headers = OwnedHeaders::new_with_capacity(own.len() + attributes.len());
    for (name, value) in attributes {
        headers = headers.insert(Header { key: &format!("ce_{name}"), value: Some(value) });
    }
    for (key, value) in own.into_iter().filter(|(_, value)| value.is_some()) {
        headers = headers.insert(Header { key, value });
    }
    // With a prefix, so that no client can forge one of the other headers.
    for (name, value) in record.properties() {
        headers = headers.insert(Header { key: &format!("user_{name}"), value: Some(value) });
    }
    headers
}
