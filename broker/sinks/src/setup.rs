//! Assembles a sink from its definition: a backlog, a destination, and the worker between them.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use rollcall_cluster::{Cluster, ClusterError, OperationError};
use rollcall_config::{self as config, Config};
use rollcall_core::node::BrokerNode;
use rollcall_core::plugin::StatusFormat;
use rollcall_core::router::Router;
use rollcall_core::router::mailbox::MailboxLimits;
use rollcall_core::system_topics::SystemTopics;
use rollcall_proto::message::Message;
use rollcall_schema::ids::Seq;

use super::bridge::path::BridgeHop;
use super::bridge::{BridgeDefinitionError, BridgeDestination, LocalEndpoint, RemoteBroker};
use super::cipher::DecryptionError;
use super::cloudevents::CloudEventSource;
use super::destination::{
    BatchLimits, CheckFinding, CheckResult, Destination, NOTHING_TO_CONNECT_TO, SendAttempt, with_timeout,
};
use super::expression::ExpressionInput;
use super::file::FileDestination;
use super::format::RecordFormatter;
use super::inbox::InboxBacklog;
use super::journal::SinkJournal;
#[cfg(feature = "kafka")]
use super::kafka::{KafkaBacklog, KafkaDefinitionError, KafkaDestination, KafkaSourcePublisher, SourceTopics};
use super::local_publisher::LocalPublisher;
use super::log::EventLogBacklog;
use super::messages;
use super::outcome::{SendOutcome, SharedIngressStatus};
use super::permission::WebhookValidator;
use super::placement::{self, SinkDuty};
#[cfg(feature = "postgres")]
use super::postgres::{PostgresDefinitionError, PostgresDestination};
use super::queue::{BacklogItem, DeliveryQueue, SinkRetryPolicy};
use super::record::SinkRecord;
use super::rule::{BacklogFilter, InvalidRuleError, RuleSender, SinkConditions, SinkRule};
use super::sink::{Sink, SinkDefinitionError, SinkSettings, TopicSettings};
use super::topic::TopicDestination;
use super::topic_template::TopicTemplate;
use super::webhook::{ValidationFailure, WebhookDestination};
use super::worker::{SinkBacklog, SinkWorker, StopSignal, WorkerParts};

/// The maximum by which a delay from `sinks.retry_delays` is extended.
const RETRY_JITTER_PERCENT: u64 = 10;

/// Why a sink cannot be run as it is defined.
#[derive(Debug, thiserror::Error)]
pub enum InvalidSinkError {
    #[error(transparent)]
    Definition(#[from] SinkDefinitionError),
    #[error(transparent)]
    Rule(#[from] InvalidRuleError),
    #[error(transparent)]
    Bridge(#[from] BridgeDefinitionError),
    #[cfg(feature = "kafka")]
    #[error(transparent)]
    Kafka(#[from] KafkaDefinitionError),
    #[cfg(feature = "postgres")]
    #[error(transparent)]
    Postgres(#[from] PostgresDefinitionError),
    #[error("this program was built without the feature {0}")]
    MissingFeature(&'static str),
    #[error(transparent)]
    Decryption(#[from] DecryptionError),
}

/// Why a test message was not delivered to a sink.
#[derive(Debug, thiserror::Error)]
pub enum SinkTestError {
    #[error(transparent)]
    Invalid(#[from] InvalidSinkError),
    #[error("nothing is sent to a sink of type pull: its consumers fetch the events")]
    PullSink,
    #[error(transparent)]
    Cluster(#[from] OperationError),
    #[error(transparent)]
    Validation(#[from] ValidationFailure),
    /// The attempt has failed with this outcome.
    #[error("{}", .0.error().unwrap_or_default())]
    NotDelivered(SendOutcome),
}

/// Builds and runs sinks, and holds the configuration and services that they share on this node.
pub struct SinkFactory {
    pub cluster: Cluster,
    pub conditions: Arc<SinkConditions>,
    router: Arc<Router>,
    system_topics: Arc<SystemTopics>,
    config: config::SinksSection,
    directory: PathBuf,
    /// The name with which this cluster identifies itself to webhooks.
    origin: String,
    /// The URL of this node's HTTP API.
    base_url: String,
    events: config::EventsSection,
    status: Option<Arc<dyn StatusFormat>>,
    /// The limits for messages that are queued in memory.
    limits: MailboxLimits,
    /// The size limit for messages from bridges and Kafka sources: the largest `max_packet_size` of any listener.
    max_payload_bytes: usize,
}

/// A validated sink that is ready to run. Nothing is connected yet.
pub struct PreparedSink {
    pub(crate) rule: Arc<SinkRule>,
    endpoint: SinkEndpoint,
}

/// What a sink sends to or reads from.
enum SinkEndpoint {
    /// A sink that pushes events or messages to a destination.
    Send(SendTarget),
    Bridge(Box<RemoteBroker>),
    /// A Kafka source: its topics, and the destination that publishes their records.
    #[cfg(feature = "kafka")]
    KafkaSource(Box<SourceTopics>, SendTarget),
    /// A pull sink, which needs no worker.
    Pull,
}

/// A destination, with the validation that must succeed before anything is sent to it.
pub struct SendTarget {
    destination: Arc<dyn Destination>,
    /// Only webhooks need validation.
    validator: Option<WebhookValidator>,
}

impl SendTarget {
    fn new(destination: impl Destination) -> Self {
        SendTarget { destination: Arc::new(destination), validator: None }
    }
}

impl SinkFactory {
    pub fn new(config: &Config, node: &BrokerNode, base_url: String, status: Option<Arc<dyn StatusFormat>>) -> Self {
        SinkFactory {
            cluster: node.cluster.clone(),
            conditions: Arc::new(SinkConditions::new(node.cluster.clone())),
            router: node.router.clone(),
            system_topics: node.system_topics.clone(),
            config: config.sinks.clone(),
            directory: config.sinks.directory.clone().unwrap_or_else(|| config.node.data_dir.join("sinks")),
            origin: config.cluster.name.clone(),
            base_url,
            status,
            events: config.events.clone(),
            limits: MailboxLimits {
                max_messages: config.inbox.max_messages,
                max_bytes: config.inbox.max_bytes as usize,
            },
            max_payload_bytes: config
                .listeners
                .values()
                .map(|listener| listener.max_packet_size as usize)
                .max()
                .unwrap_or_default(),
        }
    }

    /// Validates a sink's type-specific settings and builds its destination, without connecting.
    ///
    /// # Errors
    /// Fails if its addresses, certificates, expressions or templates are invalid, or this build lacks its type.
    pub fn prepare(&self, name: &str, sink: &Sink) -> Result<PreparedSink, InvalidSinkError> {
        Ok(PreparedSink { rule: Arc::new(SinkRule::compile(sink)?), endpoint: self.prepare_endpoint(name, sink)? })
    }

    fn prepare_endpoint(&self, name: &str, sink: &Sink) -> Result<SinkEndpoint, InvalidSinkError> {
        let format = self.formatter(sink);
        let publisher = |topic| LocalPublisher::new(self.cluster.clone(), self.router.clone(), name, topic);
        let config = &self.config;
        Ok(match &sink.settings {
            SinkSettings::Webhook(settings) => {
                let webhook = Arc::new(WebhookDestination::new(name, settings, format, &self.origin, config.timeout));
                let validator = WebhookValidator::new(&self.cluster, name, &webhook, &self.base_url);
                SinkEndpoint::Send(SendTarget { destination: webhook, validator: Some(validator) })
            }
            SinkSettings::Topic(TopicSettings { topic }) => SinkEndpoint::Send(SendTarget::new(TopicDestination {
                format,
                publisher: publisher(Some(topic.as_str())),
                topic: TopicTemplate::new(topic, sink.has_rule()).map_err(SinkDefinitionError::from)?,
                hop: BridgeHop::from_rule(self.cluster_id(), name),
            })),
            SinkSettings::File => {
                let path = self.directory.join(format!("{name}.ndjson"));
                SinkEndpoint::Send(SendTarget::new(FileDestination::new(
                    path,
                    config.max_file_size,
                    config.max_files,
                    format,
                )))
            }
            SinkSettings::Bridge(bridge) => {
                SinkEndpoint::Bridge(RemoteBroker::new(name, bridge, self.cluster_id())?.into())
            }
            SinkSettings::Pull(_) => SinkEndpoint::Pull,
            #[cfg(feature = "kafka")]
            SinkSettings::Kafka(kafka) => SinkEndpoint::Send(SendTarget::new(KafkaDestination::new(kafka, format)?)),
            #[cfg(feature = "kafka")]
            SinkSettings::KafkaSource(source) => {
                let publisher = publisher(source.mqtt_topic.as_deref());
                let publisher = KafkaSourcePublisher::new(publisher, source, sink.retain, self.max_payload_bytes)?;
                let default_group = format!("rollcall-{}-{name}", self.origin);
                SinkEndpoint::KafkaSource(
                    Box::new(SourceTopics::new(source, default_group)?),
                    SendTarget::new(publisher),
                )
            }
            #[cfg(not(feature = "kafka"))]
            SinkSettings::Kafka(_) | SinkSettings::KafkaSource(_) => {
                return Err(InvalidSinkError::MissingFeature("kafka"));
            }
            #[cfg(feature = "postgres")]
            SinkSettings::Postgres(postgres) => {
                SinkEndpoint::Send(SendTarget::new(PostgresDestination::new(postgres)?))
            }
            #[cfg(not(feature = "postgres"))]
            SinkSettings::Postgres(_) => return Err(InvalidSinkError::MissingFeature("postgres")),
        })
    }

    /// Subscribes the sink's session, so that its messages are queued from now on, whether or not the sink is running.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable.
    pub async fn subscribe(&self, name: &str, sink: &Sink, stored: Option<&Bytes>) -> Result<(), ClusterError> {
        if !messages::is_subscribed(&self.cluster, name, sink) {
            messages::open_session(&self.cluster, &self.router, self.limits, name, sink, stored).await?;
        }
        Ok(())
    }

    /// Runs the sink's worker until `stop` is signalled.
    ///
    /// # Errors
    /// Fails if another node has taken over, or the cluster is unavailable.
    pub async fn serve(
        &self,
        name: &str,
        sink: &Sink,
        PreparedSink { rule, endpoint }: PreparedSink,
        journal: SinkJournal,
        stop: StopSignal,
    ) -> Result<(), OperationError> {
        let format = self.formatter(sink);
        let ingress = SharedIngressStatus::default();
        let stored = stop.definition.clone();
        let open = || messages::open_session(&self.cluster, &self.router, self.limits, name, sink, Some(&stored));
        let hop = sink.republishes().then(|| BridgeHop::from_rule(self.cluster_id(), name));
        let filter = BacklogFilter { conditions: self.conditions.clone(), sink: name.to_owned(), hop };
        let (session, reader, destination, ingress) = match endpoint {
            SinkEndpoint::Pull => return Ok(()),
            #[cfg(feature = "kafka")]
            SinkEndpoint::KafkaSource(topics, destination) => {
                let mut queue = self.new_queue(sink, Seq(0));
                let consumer = KafkaBacklog::start(*topics, format, ingress.clone(), &mut queue, &journal);
                let worker = self.new_worker(consumer, queue, journal, (filter, rule), destination, Some(ingress));
                return self.run_without_inbox(sink, worker, stop).await;
            }
            SinkEndpoint::Send(destination) if sink.receives_events() => {
                let mut queue = self.new_queue(sink, Seq(journal.position.after));
                let log = EventLogBacklog::open(format, self.cluster.clone(), &mut queue, &journal);
                let worker = self.new_worker(log, queue, journal, (filter, rule), destination, None);
                return self.run_without_inbox(sink, worker, stop).await;
            }
            SinkEndpoint::Send(destination) => {
                let (session, reader) = open().await?;
                (session, reader, destination, None)
            }
            SinkEndpoint::Bridge(remote) => {
                let (session, reader) = open().await?;
                let local = LocalEndpoint {
                    sink: name,
                    cluster: &self.cluster,
                    router: &self.router,
                    system_topics: &self.system_topics,
                    session: &session,
                    reader: &reader,
                    position: &journal.position,
                    max_payload_bytes: self.max_payload_bytes,
                };
                let bridge = BridgeDestination::start(*remote, &local, ingress.clone());
                (session, reader, SendTarget::new(bridge), Some(ingress))
            }
        };
        destination.destination.set_fence(session.fence());
        let mut inbox = InboxBacklog::new(self.cluster.clone(), format, session, reader);
        let mut queue = self.new_queue(sink, Seq(0));
        inbox.restore(&mut queue, &journal).await?;
        self.new_worker(inbox, queue, journal, (filter, rule), destination, ingress).run(stop).await
    }

    /// Runs a worker for events or Kafka's records. If it retains them, it claims the sink's session only to be fenced by it.
    async fn run_without_inbox<B: SinkBacklog>(
        &self,
        sink: &Sink,
        worker: SinkWorker<B>,
        stop: StopSignal,
    ) -> Result<(), OperationError> {
        if !sink.retain {
            return worker.run(stop).await;
        }
        let (session, _) =
            messages::open_session(&self.cluster, &self.router, self.limits, &stop.sink, sink, Some(&stop.definition))
                .await?;
        // The claim has brought the roster up to date. If the sink has moved, this worker has an outdated position.
        let roster = self.cluster.roster().clone();
        if placement::local_duty(&self.cluster, &roster, &stop.sink, &stop.definition) == SinkDuty::None {
            return Err(ClusterError::Superseded.into());
        }
        drop(roster);
        worker.destination().set_fence(session.fence());
        tokio::select! {
            result = worker.run(stop) => result,
            () = session.wait_for_close_request() => Err(ClusterError::Superseded.into()),
        }
    }

    /// Sends one test message from this node, bypassing the condition and the queue. For a Kafka source, it only checks that the topics
    /// are reachable.
    ///
    /// # Errors
    /// Returns why the message was not delivered.
    pub async fn test(&self, name: &str, sink: &Sink, message: Message) -> Result<(), SinkTestError> {
        // A test message must not be retained.
        let PreparedSink { rule, endpoint } = self.prepare(name, &Sink { retain: false, ..sink.clone() })?;
        let record = Arc::new(SinkRecord::without_position(message.into()));
        let limit = self.config.timeout;
        let outcome = match endpoint {
            SinkEndpoint::Pull => return Err(SinkTestError::PullSink),
            #[cfg(feature = "kafka")]
            SinkEndpoint::KafkaSource(topics, _) => {
                return with_timeout(limit, topics.check_reachable()).await.map_err(SinkTestError::NotDelivered);
            }
            SinkEndpoint::Bridge(remote) => {
                let outputs = rule.apply(&record, &mut ExpressionInput::new(&record.message, record.timestamp_ms));
                let output = outputs.map_err(|error| SinkTestError::NotDelivered(SendOutcome::rejected(error)))?.pop();
                let testing = BridgeDestination::test(*remote, output.unwrap_or(record));
                return with_timeout(limit, testing).await.map_err(SinkTestError::NotDelivered);
            }
            SinkEndpoint::Send(SendTarget { destination, validator }) => {
                if let Some(validator) = validator {
                    validator.request_permission().await??;
                }
                let attempt = SendAttempt { records: vec![record], earlier_attempts: 0, timeout: limit };
                self.new_sender(rule, destination).send(attempt).await.outcome
            }
        };
        if outcome.error().is_some() { Err(SinkTestError::NotDelivered(outcome)) } else { Ok(()) }
    }

    /// Connects to the sink's destination from this node, without sending or storing anything.
    pub async fn check_connection(&self, prepared: PreparedSink) -> CheckResult {
        let limit = self.config.timeout;
        match prepared.endpoint {
            SinkEndpoint::Send(target) => target.destination.check(limit).await,
            SinkEndpoint::Bridge(remote) => with_timeout(limit, remote.check_connection()).await,
            #[cfg(feature = "kafka")]
            SinkEndpoint::KafkaSource(topics, _) => {
                with_timeout(limit, topics.check_reachable()).await?;
                Ok(CheckFinding::Verified("connected to Kafka, and found all topics".to_owned()))
            }
            SinkEndpoint::Pull => Ok(CheckFinding::Verified(NOTHING_TO_CONNECT_TO.to_owned())),
        }
    }

    fn cluster_id(&self) -> u64 {
        self.cluster.roster().cluster_id()
    }

    fn formatter(&self, sink: &Sink) -> RecordFormatter {
        let source = CloudEventSource::new(
            self.events.source.as_deref(),
            &self.origin,
            self.cluster_id(),
            self.events.node_format,
        );
        RecordFormatter { sink: sink.clone(), source: source.into(), status: self.status.clone() }
    }

    fn new_queue<T: BacklogItem>(&self, sink: &Sink, after: Seq) -> DeliveryQueue<T> {
        let policy = SinkRetryPolicy {
            delays_ms: self.config.retry_delays.iter().map(|wait| wait.as_millis() as u64).collect(),
            jitter_percent: RETRY_JITTER_PERCENT,
            max_attempts: self.config.max_attempts,
            expiry_ms: self.config.max_retry_duration.as_millis() as u64,
            max_items: self.config.max_inflight,
            max_bytes: self.limits.max_bytes,
            keeps_total_order: false,
        };
        DeliveryQueue::new(if sink.keeps_total_order() { policy.with_total_order() } else { policy }, after)
    }

    fn new_sender(&self, rule: Arc<SinkRule>, destination: Arc<dyn Destination>) -> RuleSender {
        let max_records = destination.batch_limits(&self.config).max_records;
        RuleSender {
            rule,
            limiter: self.conditions.limiter.clone(),
            destination,
            max_records,
            item_requests: Arc::default(),
        }
    }

    fn new_worker<B: SinkBacklog>(
        &self,
        backlog: B,
        queue: DeliveryQueue<B::Item>,
        journal: SinkJournal,
        (filter, rule): (BacklogFilter, Arc<SinkRule>),
        target: SendTarget,
        ingress: Option<SharedIngressStatus>,
    ) -> SinkWorker<B> {
        let config::SinksSection { timeout, max_dead_letters, .. } = self.config;
        let SendTarget { destination, validator } = target;
        let BatchLimits { max_concurrent: max_concurrent_requests, linger: min_request_interval, .. } =
            destination.batch_limits(&self.config);
        SinkWorker::new(WorkerParts {
            backlog,
            filter,
            sender: self.new_sender(rule, destination),
            queue,
            journal,
            validator,
            ingress,
            max_concurrent_requests,
            min_request_interval,
            timeout,
            max_dead_letters,
        })
    }
}
