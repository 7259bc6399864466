//! Compares the CPU time per message forwarded to Kafka or PostgreSQL by a sink, and by a plain MQTT consumer that uses
//! the same libraries. `cargo xtask benchmarks/forwarding --long` runs it.
//!
//! The consumer has a persistent session, writes all that it has read in one batch, and acknowledges it afterwards.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::BytesMut;
use clap::Args;
use futures_util::future::try_join_all;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use rollcall_proto::codec::{self, Decoder};
use rollcall_proto::packet::{Packet, Publish, QoS, Version};
use rollcall_testkit::client::{ClientOptions, RawClient, ack};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::forwarding::{NumberedLoad, SINK_TIMEOUT, TestKafka, TestPostgres, set_sink, wait_for_sink};
use rollcall_testkit::{doc_section, footprint};
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

/// CPU time for each forwarded message, beside a plain consumer.
#[derive(Debug, Args)]
pub struct ForwardingCostArgs {
    /// Each result is the median of this many rounds.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Rewrite the part of this document between `<!-- forwarding -->` and `<!-- end -->`.
    #[arg(long)]
    write: Option<PathBuf>,
}

const MESSAGE_LOAD: NumberedLoad = NumberedLoad { messages: 100_000, duration: Duration::from_secs(10) };
/// The consumer waits as long for a batch to fill as a sink does.
const BATCH_LINGER: Duration = Duration::from_millis(5);

/// The running system to which messages are forwarded.
enum TargetStore {
    Kafka(TestKafka, String),
    Postgres(TestPostgres),
}

/// The consumer's connection to the target system.
enum StoreWriter {
    Kafka(FutureProducer, String),
    Postgres(tokio_postgres::Client, tokio_postgres::Statement),
}

impl TargetStore {
    async fn new(name: &str) -> Self {
        if name == "Kafka" {
            let kafka = TestKafka::start().await;
            let topic = kafka.create_topic("cost").await;
            return TargetStore::Kafka(kafka, topic);
        }
        let postgres = TestPostgres::start().await;
        postgres.sql("CREATE TABLE readings (time timestamptz, topic text, payload bytea)").await;
        TargetStore::Postgres(postgres)
    }

    fn sink(&self) -> Value {
        let mut sink = match self {
            TargetStore::Kafka(kafka, topic) => {
                json!({ "type": "kafka", "url": kafka.url(), "topic": topic, "mode": "raw" })
            }
            TargetStore::Postgres(postgres) => {
                json!({ "type": "postgres", "url": postgres.url(), "secret": TestPostgres::PASSWORD, "table": "readings" })
            }
        };
        sink["messages"] = json!(["meters/#"]);
        sink
    }

    async fn writer(&self) -> StoreWriter {
        match self {
            TargetStore::Kafka(kafka, topic) => {
                let mut config = kafka.client_config();
                config.set("enable.idempotence", "true").set("compression.type", "lz4").set("linger.ms", "2");
                StoreWriter::Kafka(config.create().expect("failed to create the producer"), topic.clone())
            }
            TargetStore::Postgres(postgres) => {
                let client = postgres.client().await.expect("failed to connect to PostgreSQL");
                let insert =
                    client.prepare("INSERT INTO readings SELECT now(), * FROM unnest($1::text[], $2::bytea[])").await;
                StoreWriter::Postgres(client, insert.expect("failed to prepare the INSERT"))
            }
        }
    }
}

impl StoreWriter {
    async fn write(&self, messages: &[Publish]) {
        match self {
            StoreWriter::Kafka(producer, topic) => {
                let send = |message| producer.send_result(kafka_record(topic, message)).map_err(|(error, _)| error);
                let deliveries: Vec<_> =
                    messages.iter().map(|message| send(message).expect("failed to enqueue a record")).collect();
                assert!(try_join_all(deliveries).await.expect("no delivery reports").iter().all(Result::is_ok));
            }
            StoreWriter::Postgres(client, insert) => {
                let (topics, payloads): (Vec<&str>, Vec<&[u8]>) =
                    messages.iter().map(|message| (&*message.topic, &*message.payload)).unzip();
                client.execute(insert, &[&topics, &payloads]).await.expect("the INSERT failed");
            }
        }
    }
}

/// Builds a Kafka record with those of a sink's headers that a subscriber can know.
fn kafka_record<'a>(topic: &'a str, message: &'a Publish) -> FutureRecord<'a, str, [u8]> {
    let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let headers = [
        ("mqtt_qos", (message.qos as u8).to_string()),
        ("mqtt_retain", message.retain.to_string()),
        ("mqtt_time", time.as_millis().to_string()),
        ("mqtt_topic", message.topic.to_string()),
    ];
    let headers =
        headers.iter().fold(OwnedHeaders::new(), |all, (key, value)| all.insert(Header { key, value: Some(value) }));
    FutureRecord::to(topic).key(&*message.topic).payload(&*message.payload).headers(headers)
}

/// Returns the CPU time of the Kafka client's threads in this process.
fn kafka_client_cpu() -> Duration {
    let threads = std::fs::read_dir("/proc/self/task")
        .expect("failed to list /proc/self/task")
        .flatten()
        .map(|thread| thread.path());
    let read = |path: PathBuf| std::fs::read_to_string(path).unwrap_or_default();
    let of_client = threads
        .filter(|thread| ["rdk:", "producer poll"].iter().any(|prefix| read(thread.join("comm")).starts_with(prefix)));
    let nanoseconds =
        of_client.filter_map(|thread| read(thread.join("schedstat")).split(' ').next()?.parse::<u64>().ok());
    Duration::from_nanos(nanoseconds.sum())
}

/// Forwards all messages as a plain consumer. Returns the CPU time of this thread and of the Kafka client's threads.
async fn consume(node: SocketAddr, store: &TargetStore, subscribed: oneshot::Sender<()>) -> Duration {
    let cpu =
        || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("negative CPU time") + kafka_client_cpu();
    let writer = store.writer().await;
    let mut client = RawClient::connect(node, &ClientOptions::v5("consumer").persistent()).await;
    client.subscribe("meters/#", QoS::AtLeastOnce).await;
    subscribed.send(()).expect("the publishers stopped waiting");
    let (mut socket, mut unread) = client.into_parts();
    let mut decoder = Decoder::with_version(Version::V5, 1 << 20);
    let before = cpu();
    let mut count = 0;
    while count < MESSAGE_LOAD.messages {
        unread.reserve(1 << 18);
        assert!(
            timeout(SINK_TIMEOUT, socket.read_buf(&mut unread))
                .await
                .expect("timed out waiting for messages")
                .expect("failed to read")
                > 0
        );
        let mut messages = Vec::new();
        let mut acks = BytesMut::new();
        let lingering = sleep(BATCH_LINGER);
        while let Some(Packet::Publish(message)) = decoder.decode(&mut unread).expect("malformed packet") {
            codec::encode(&Packet::PubAck(ack(message.packet_id.expect("no packet id"))), Version::V5, &mut acks)
                .expect("failed to encode a PUBACK");
            messages.push(message);
        }
        writer.write(&messages).await;
        socket.write_all(&acks).await.expect("failed to send the PUBACKs");
        count += messages.len() as u64;
        lingering.await;
    }
    cpu() - before
}

/// Returns the CPU time per message in microseconds: of all nodes, and of the consumer.
async fn measure(name: &str, by_sink: bool) -> [f64; 2] {
    let cluster = TestCluster::start_with(3, &["inbox.max_messages=100000"]).await;
    let store = TargetStore::new(name).await;
    let cpu = || cluster.nodes.iter().map(|node| footprint::cpu_time(node.pid())).sum::<Duration>();
    let before = cpu();
    let of_consumer = if by_sink {
        set_sink(&cluster, "cost", store.sink()).await;
        MESSAGE_LOAD.publish(&cluster).await.expect("a publisher panicked");
        wait_for_sink(&cluster, "cost", |sink| sink["position"]["delivered"].as_u64() >= Some(MESSAGE_LOAD.messages))
            .await;
        Duration::ZERO
    } else {
        let (subscribed, ready) = oneshot::channel();
        let node = cluster.nodes[0].mqtt();
        let runtime = || Builder::new_current_thread().enable_all().build().expect("failed to create a runtime");
        let consumer = tokio::task::spawn_blocking(move || runtime().block_on(consume(node, &store, subscribed)));
        ready.await.expect("the consumer failed to subscribe");
        MESSAGE_LOAD.publish(&cluster).await.expect("a publisher panicked");
        consumer.await.expect("the consumer panicked")
    };
    [cpu() - before, of_consumer].map(|time| time.as_secs_f64() * 1e6 / MESSAGE_LOAD.messages as f64)
}

#[tokio::main(worker_threads = 2)]
pub async fn run(arguments: ForwardingCostArgs) {
    let mut table =
        "| to | with a sink: the nodes | with a consumer: the nodes + the consumer | ratio |\n|---|--:|--:|--:|\n"
            .to_owned();
    for name in ["Kafka", "PostgreSQL"] {
        let mut sinks = Vec::new();
        let mut consumers = Vec::new();
        for _ in 0..arguments.rounds {
            sinks.push(measure(name, true).await);
            consumers.push(measure(name, false).await);
        }
        eprintln!("{name}: with a sink {sinks:.1?}, with a consumer {consumers:.1?}");
        let [[sink, _], [nodes, consumer]] = [sinks, consumers].map(|mut rounds| {
            rounds.sort_by(|one, other| (one[0] + one[1]).total_cmp(&(other[0] + other[1])));
            rounds[rounds.len() / 2]
        });
        table +=
            &format!("| {name} | {sink:.1} µs | {nodes:.1} + {consumer:.1} µs | {:.2} |\n", sink / (nodes + consumer));
    }
    println!("{table}");
    if let Some(document) = &arguments.write {
        doc_section::rewrite(document, "forwarding", &table);
    }
}
