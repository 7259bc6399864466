//! Puts a sink together: where its records come from, where they go, and the worker between them.

use std::path::PathBuf;
use std::sync::Arc;

use rollcall_cluster::{Cluster, Refused, Unavailable};
use rollcall_config::{self as config, Config};
use rollcall_core::node::JoinedNode;
use rollcall_core::plugin::StatusFormat;
use rollcall_core::router::Router;
use rollcall_core::router::mailbox::MailboxLimits;
use rollcall_core::system_topics::SystemTopics;
use rollcall_proto::ids::Seq;
use rollcall_proto::message::Message;

use super::bridge::{Bridge, LocalEnd, Remote};
use super::cloudevents::Source;
use super::definition::{Kind, Sink};
use super::destination::{Attempt, Batching, Destination, within};
use super::file::File;
use super::format::Format;
use super::inbox::Inbox;
use super::journal::Journal;
#[cfg(feature = "kafka")]
use super::kafka::{Consumer, Producer, Publisher, Topics};
use super::log::Log;
use super::messages;
use super::outcome::{Outcome, SharedIntake};
use super::permission::Asker;
#[cfg(feature = "postgres")]
use super::postgres::Postgres;
use super::queue::{Item, Queue, RetryPolicy};
use super::record::Record;
use super::topic::Topic;
use super::webhook::Webhook;
use super::worker::{Backlog, Parts, Stop, Worker};

/// By how many percent a retry may be later than `sinks.retry` says.
const JITTER: u64 = 10;

/// What all sinks of a node share.
pub struct Setup {
    pub cluster: Cluster,
    router: Arc<Router>,
    system_topics: Arc<SystemTopics>,
    config: config::Sinks,
    directory: PathBuf,
    /// The name under which this cluster asks webhooks for permission.
    origin: String,
    /// The URL of this node's HTTP interface.
    url: String,
    events: config::Events,
    status: Option<Arc<dyn StatusFormat>>,
    /// For messages that wait in memory.
    limits: MailboxLimits,
    /// Bytes that a message from outside may have: as many as some listener accepts.
    largest: usize,
}

/// A sink whose definition is good. Nothing is connected yet.
pub enum Plan {
    /// It gets events or messages.
    Send(Target),
    Bridge(Box<Remote>),
    #[cfg(feature = "kafka")]
    KafkaSource(Box<Topics>, Target),
    /// Consumers ask for what is in it.
    Pull,
}

/// A destination, and what must agree before anything is sent to it.
pub struct Target {
    destination: Arc<dyn Destination>,
    /// Only webhooks are asked for permission.
    asker: Option<Asker>,
}

impl Target {
    fn new(destination: impl Destination) -> Self {
        Target { destination: Arc::new(destination), asker: None }
    }
}

impl Setup {
    pub fn new(config: &Config, node: &JoinedNode<'_>, url: String, status: Option<Arc<dyn StatusFormat>>) -> Self {
        Setup {
            cluster: node.cluster.clone(),
            router: node.router.clone(),
            system_topics: node.system_topics.clone(),
            config: config.sinks.clone(),
            directory: config.sinks.directory.clone().unwrap_or_else(|| config.node.data_dir.join("sinks")),
            origin: config.cluster.name.clone(),
            url,
            status,
            events: config.events.clone(),
            limits: MailboxLimits { messages: config.inbox.max_messages, bytes: config.inbox.max_bytes as usize },
            largest: config.listeners.values().map(|listener| listener.max_packet as usize).max().unwrap_or_default(),
        }
    }

    /// # Errors
    /// What is wrong with the sink's addresses, certificates or templates.
    pub fn plan(&self, name: &str, sink: &Sink) -> Result<Plan, String> {
        let format = self.format(sink);
        let router = self.router.clone();
        let config = &self.config;
        Ok(match sink.r#type {
            Kind::Webhook => {
                let webhook = Arc::new(Webhook::new(name, format, &self.origin, config.timeout));
                let asker = Asker::new(&self.cluster, name, &webhook, &self.url);
                Plan::Send(Target { destination: webhook, asker: Some(asker) })
            }
            Kind::Topic => Plan::Send(Target::new(Topic { format, router })),
            Kind::File => {
                let path = self.directory.join(format!("{name}.ndjson"));
                Plan::Send(Target::new(File::new(path, config.file_size, config.files, format)))
            }
            Kind::Bridge => Plan::Bridge(Remote::new(name, sink, self.cluster_id())?.into()),
            Kind::Pull => Plan::Pull,
            #[cfg(feature = "kafka")]
            Kind::Kafka => Plan::Send(Target::new(Producer::new(format)?)),
            #[cfg(feature = "kafka")]
            Kind::KafkaSource => {
                let publisher = Publisher::new(messages::session_of(name), sink, router, self.largest)?;
                let default_group = format!("rollcall-{}-{name}", self.origin);
                Plan::KafkaSource(Topics::new(sink, default_group)?.into(), Target::new(publisher))
            }
            #[cfg(not(feature = "kafka"))]
            Kind::Kafka | Kind::KafkaSource => return Err("this program was built without the feature kafka".into()),
            #[cfg(feature = "postgres")]
            Kind::Postgres => Plan::Send(Target::new(Postgres::new(sink)?)),
            #[cfg(not(feature = "postgres"))]
            Kind::Postgres => return Err("this program was built without the feature postgres".into()),
        })
    }

    /// From now on, the messages for this sink wait for it, whether it runs or not.
    ///
    /// # Errors
    /// [`Unavailable`]
    pub async fn subscribe(&self, name: &str, sink: &Sink) -> Result<(), Unavailable> {
        if !messages::is_subscribed(&self.cluster, name, sink) {
            messages::open(&self.cluster, &self.router, self.limits, name, sink).await?;
        }
        Ok(())
    }

    /// # Errors
    /// Why it has stopped: another node has taken over, or the cluster does not answer.
    pub async fn serve(
        &self,
        name: &str,
        sink: &Sink,
        plan: Plan,
        journal: Journal,
        stop: Stop,
    ) -> Result<(), Refused> {
        let format = self.format(sink);
        let intake = SharedIntake::default();
        let open = || messages::open(&self.cluster, &self.router, self.limits, name, sink);
        let (session, reader, destination, intake) = match plan {
            Plan::Pull => return Ok(()),
            #[cfg(feature = "kafka")]
            Plan::KafkaSource(topics, destination) => {
                let mut queue = self.queue(sink, Seq(0));
                let consumer = Consumer::start(*topics, format, intake.clone(), &mut queue, &journal);
                return self.worker(consumer, queue, journal, destination, Some(intake)).run(stop).await;
            }
            Plan::Send(destination) if sink.gets_events() => {
                let mut queue = self.queue(sink, Seq(journal.position.after));
                let log = Log::open(format, self.cluster.clone(), &mut queue, &journal);
                return self.worker(log, queue, journal, destination, None).run(stop).await;
            }
            Plan::Send(destination) => {
                let (session, reader) = open().await?;
                (session, reader, destination, None)
            }
            Plan::Bridge(remote) => {
                let (session, reader) = open().await?;
                let local = LocalEnd {
                    cluster: &self.cluster,
                    router: &self.router,
                    system_topics: &self.system_topics,
                    session: &session,
                    reader: &reader,
                    position: &journal.position,
                    max_payload_bytes: self.largest,
                };
                let bridge = Bridge::start(*remote, &local, intake.clone());
                (session, reader, Target::new(bridge), Some(intake))
            }
        };
        let mut inbox = Inbox::new(self.cluster.clone(), format, session, reader);
        let mut queue = self.queue(sink, Seq(0));
        inbox.restore(&mut queue, &journal).await?;
        self.worker(inbox, queue, journal, destination, intake).run(stop).await
    }

    /// Sends one message from this node, past all that waits. A Kafka source only looks whether it can reach its topics.
    ///
    /// # Errors
    /// Why it did not arrive.
    pub async fn test(&self, name: &str, sink: &Sink, message: Message) -> Result<(), String> {
        let record = Arc::new(Record::live(message.into()));
        let limit = self.config.timeout;
        let failure = match self.plan(name, sink)? {
            Plan::Pull => return Err("nothing is sent to a sink of type pull: its consumers ask".into()),
            #[cfg(feature = "kafka")]
            Plan::KafkaSource(topics, _) => within(limit, topics.test()).await.err(),
            Plan::Bridge(remote) => within(limit, Bridge::test(*remote, record)).await.err(),
            Plan::Send(Target { destination, asker }) => {
                if let Some(asker) = asker {
                    asker.ask().await.map_err(|error| error.to_string())?.map_err(|refusal| refusal.why)?;
                }
                Some(destination.send(Attempt { records: vec![record], earlier_attempts: 0, timeout: limit }).await)
            }
        };
        failure.as_ref().and_then(Outcome::error).map_or(Ok(()), |why| Err(why.to_owned()))
    }

    fn cluster_id(&self) -> u64 {
        self.cluster.roster().cluster_id()
    }

    fn format(&self, sink: &Sink) -> Format {
        let source = Source::new(self.events.source.as_deref(), &self.origin, self.cluster_id(), self.events.node);
        Format { sink: sink.clone(), source: source.into(), status: self.status.clone() }
    }

    fn queue<T: Item>(&self, sink: &Sink, after: Seq) -> Queue<T> {
        let policy = RetryPolicy {
            retry: self.config.retry.iter().map(|wait| wait.as_millis() as u64).collect(),
            jitter: JITTER,
            attempts: self.config.attempts,
            expiry: self.config.expiry.as_millis() as u64,
            window: self.config.window,
            bytes: self.limits.bytes,
            keeps_total_order: false,
        };
        Queue::new(if sink.r#type.keeps_total_order() { policy.with_total_order() } else { policy }, after)
    }

    fn worker<B: Backlog>(
        &self,
        backlog: B,
        queue: Queue<B::Item>,
        journal: Journal,
        target: Target,
        intake: Option<SharedIntake>,
    ) -> Worker<B> {
        let config::Sinks { timeout, dead_letters: most_dead, .. } = self.config;
        let Target { destination, asker } = target;
        let Batching { max_concurrent: at_once, max_records: together, linger: pace } =
            destination.batching(&self.config);
        Worker::new(Parts {
            backlog,
            queue,
            journal,
            destination,
            asker,
            intake,
            at_once,
            together,
            pace,
            timeout,
            most_dead,
        })
    }
}
