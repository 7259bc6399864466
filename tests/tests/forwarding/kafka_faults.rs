//! Kafka with slow answers, transactions, odd headers and lost records. The broker is that of librdkafka, in this process.

use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{BaseProducer, BaseRecord, DefaultProducerContext, Producer as _};
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use rdkafka::{Offset, TopicPartitionList};
use rollcall_proto::packet::{Publish, QoS};
use rollcall_proto::properties::PublishProperties;
use rollcall_tests::client::{Options, RawClient, SOON, publication};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::forwarding::{Kafka, PATIENCE, set_sink, sink_when};
use rollcall_tests::patience::until;
use serde_json::{Value, json};

use crate::publish;

pub const TOPIC: &str = "t";

/// One broker with [`TOPIC`], which has one partition.
pub fn start_mock() -> (MockCluster<'static, DefaultProducerContext>, Kafka) {
    let mock = MockCluster::new(1).expect("a broker");
    mock.create_topic(TOPIC, 1, 1).expect("a topic");
    let kafka = Kafka::mock(mock.bootstrap_servers());
    (mock, kafka)
}

fn sink(kafka: &Kafka) -> Value {
    json!({ "type": "kafka", "url": kafka.url(), "topic": TOPIC, "messages": ["m"], "mode": "raw" })
}

fn source(kafka: &Kafka) -> Value {
    json!({ "type": "kafka_source", "url": kafka.url(), "topics": [TOPIC], "topic": "commands", "start": "earliest" })
}

async fn subscriber(cluster: &TestCluster) -> RawClient {
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &Options::v5("device")).await;
    client.subscribe("commands", QoS::AtLeastOnce).await;
    client
}

#[tokio::test]
async fn answers_that_take_longer_than_the_timeout_cause_no_duplicates() {
    let (mock, kafka) = start_mock();
    let cluster = TestCluster::start_with(1, &["sinks.timeout=200ms"]).await;
    set_sink(&cluster, "slow", sink(&kafka)).await;
    publish(&cluster, &[("m", b"1")]).await;
    sink_when(&cluster, "slow", |sink| sink["position"]["delivered"] == 1).await;
    // As under a quota: the records are appended at once, and the answer comes late.
    mock.broker_round_trip_time(1, Duration::from_secs(2)).expect("a delay");
    publish(&cluster, &[("m", b"2"), ("m", b"3")]).await;
    sink_when(&cluster, "slow", |sink| sink["position"]["delivered"] == 3).await;
    mock.broker_round_trip_time(1, Duration::ZERO).expect("no delay");
    assert_eq!(kafka.read(TOPIC, &[]).await, ["1", "2", "3"]);
}

#[tokio::test]
async fn the_producer_is_idempotent_unless_kafka_forbids_it_and_repeats_repeated_properties() {
    let (mock, kafka) = start_mock();
    let cluster = TestCluster::start(1).await;
    mock.request_errors(
        RDKafkaApiKey::InitProducerId,
        &[RDKafkaRespErr::RD_KAFKA_RESP_ERR_CLUSTER_AUTHORIZATION_FAILED],
    );
    set_sink(&cluster, "tags", sink(&kafka)).await;
    let user = [("tag", "a"), ("tag", "b")].into();
    let properties = Some(Box::new(PublishProperties { user, ..PublishProperties::default() }));
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &Options::v5("pump")).await;
    client.publish_with(Publish { properties, ..publication("m", "tagged", QoS::AtLeastOnce) }).await;
    sink_when(&cluster, "tags", |sink| sink["position"]["delivered"] == 1).await;
    assert_eq!(cluster.nodes[0].log_lines("does not allow an idempotent producer").len(), 1);
    let headers = kafka.read(TOPIC, &["-f", "%h\n"]).await;
    assert!(headers.len() == 1 && headers[0].ends_with("user_tag=a,user_tag=b"), "{headers:?}");
}

#[tokio::test]
async fn a_source_reads_transactions_takes_any_header_and_shows_its_offsets_in_a_group() {
    let (_mock, kafka) = start_mock();
    let cluster = TestCluster::start(1).await;
    let mut device = subscriber(&cluster).await;
    kafka.write(TOPIC, "k:flagged\n", &["-H", "flag"]).await;
    let producer: BaseProducer = kafka.client_config().set("transactional.id", "tx").create().expect("a producer");
    producer.init_transactions(SOON).expect("transactions");
    producer.begin_transaction().expect("it begins");
    producer.send(BaseRecord::<(), _>::to(TOPIC).payload("committed")).expect("it is queued");
    producer.commit_transaction(SOON).expect("it ends with a marker");
    set_sink(&cluster, "orders", source(&kafka)).await;
    let before = device.messages_before(b"committed").await;
    assert_eq!(before.iter().map(|message| &message.payload).collect::<Vec<_>>(), ["flagged"]);
    assert_eq!(before[0].properties.as_ref().expect("properties").user.get("flag"), Some(""));

    let observer: BaseConsumer =
        kafka.client_config().set("group.id", "rollcall-rollcall-orders").create().expect("a client");
    let (_, end) = observer.fetch_watermarks(TOPIC, 0, SOON).expect("the end");
    until("the group has no lag", PATIENCE, || async {
        let mut partitions = TopicPartitionList::new();
        partitions.add_partition(TOPIC, 0);
        let committed = observer.committed_offsets(partitions, SOON).map_err(|error| error.to_string())?;
        (committed.elements()[0].offset() == Offset::Offset(end)).then_some(()).ok_or(format!("{committed:?}"))
    })
    .await;
}

#[tokio::test]
async fn a_source_does_not_replay_old_records_of_a_truncated_partition() {
    let (_whole_mock, whole) = start_mock();
    let (_truncated_mock, truncated) = start_mock();
    truncated.write(TOPIC, "k:open\n", &[]).await;
    whole.write(TOPIC, "k:open\nk:close\nk:lock\n", &[]).await;
    let cluster = TestCluster::start(1).await;
    let mut device = subscriber(&cluster).await;
    set_sink(&cluster, "door", source(&whole)).await;
    device.messages_before(b"lock").await;
    sink_when(&cluster, "door", |sink| sink["position"]["offsets"]["t/0"] == 3).await;
    set_sink(&cluster, "door", source(&truncated)).await;
    sink_when(&cluster, "door", |sink| sink["position"]["offsets"]["t/0"] == 1).await;
    truncated.write(TOPIC, "k:new\n", &[]).await;
    assert_eq!(device.messages_before(b"new").await, []);
}
