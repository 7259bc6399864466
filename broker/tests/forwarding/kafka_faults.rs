//! Kafka with slow responses, transactions, unusual headers and lost records, using librdkafka's in-process mock
//! broker.

use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{BaseProducer, BaseRecord, DefaultProducerContext, Producer as _};
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use rdkafka::{Offset, TopicPartitionList};
use rollcall_proto::packet::{Publish, QoS};
use rollcall_proto::properties::PublishProperties;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::forwarding::{SINK_TIMEOUT, TestKafka, check_sink, set_sink, wait_for_sink};
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::kafka::source_behind_proxy;
use crate::publish;

pub const KAFKA_TOPIC: &str = "t";

/// Starts one mock broker with [`KAFKA_TOPIC`], which has one partition.
pub fn start_mock_kafka() -> (MockCluster<'static, DefaultProducerContext>, TestKafka) {
    let mock = MockCluster::new(1).expect("failed to start mock broker");
    mock.create_topic(KAFKA_TOPIC, 1, 1).expect("failed to create topic");
    let kafka = TestKafka::mock(mock.bootstrap_servers());
    (mock, kafka)
}

fn kafka_sink(kafka: &TestKafka) -> Value {
    json!({ "type": "kafka", "url": kafka.url(), "topic": KAFKA_TOPIC, "messages": ["m"], "mode": "raw" })
}

fn kafka_source(kafka: &TestKafka) -> Value {
    json!({ "type": "kafka_source", "url": kafka.url(), "topics": [KAFKA_TOPIC], "topic": "commands", "start": "earliest" })
}

async fn connect_subscriber(cluster: &TestCluster) -> RawClient {
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("device")).await;
    client.subscribe("commands", QoS::AtLeastOnce).await;
    client
}

#[tokio::test]
async fn responses_slower_than_timeout_cause_no_duplicates() {
    let (mock, kafka) = start_mock_kafka();
    let cluster = TestCluster::start_with(1, &["sinks.timeout=200ms"]).await;
    set_sink(&cluster, "slow", kafka_sink(&kafka)).await;
    publish(&cluster, &[("m", b"1")]).await;
    wait_for_sink(&cluster, "slow", |sink| sink["position"]["delivered"] == 1).await;
    // As under a quota: the records are appended immediately, and the response is delayed.
    mock.broker_round_trip_time(1, Duration::from_secs(2)).expect("failed to set round-trip time");
    publish(&cluster, &[("m", b"2"), ("m", b"3")]).await;
    wait_for_sink(&cluster, "slow", |sink| sink["position"]["delivered"] == 3).await;
    mock.broker_round_trip_time(1, Duration::ZERO).expect("failed to reset round-trip time");
    assert_eq!(kafka.read(KAFKA_TOPIC, &[]).await, ["1", "2", "3"]);
}

#[tokio::test]
async fn producer_falls_back_without_idempotence_and_keeps_repeated_properties() {
    let (mock, kafka) = start_mock_kafka();
    let cluster = TestCluster::start(1).await;
    mock.request_errors(
        RDKafkaApiKey::InitProducerId,
        &[RDKafkaRespErr::RD_KAFKA_RESP_ERR_CLUSTER_AUTHORIZATION_FAILED],
    );
    set_sink(&cluster, "tags", kafka_sink(&kafka)).await;
    let user = [("tag", "a"), ("tag", "b")].into();
    let properties = Some(Box::new(PublishProperties { user, ..PublishProperties::default() }));
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump")).await;
    client.publish_with(Publish { properties, ..new_publish("m", "tagged", QoS::AtLeastOnce) }).await;
    wait_for_sink(&cluster, "tags", |sink| sink["position"]["delivered"] == 1).await;
    assert_eq!(cluster.nodes[0].log_lines("does not allow an idempotent producer").len(), 1);
    let headers = kafka.read(KAFKA_TOPIC, &["-f", "%h\n"]).await;
    assert!(headers.len() == 1 && headers[0].ends_with("user_tag=a,user_tag=b"), "{headers:?}");
}

#[tokio::test]
async fn refused_record_is_the_only_dead_letter_and_the_producer_carries_on() {
    let (mock, kafka) = start_mock_kafka();
    let cluster = TestCluster::start(1).await;
    set_sink(&cluster, "sink", kafka_sink(&kafka)).await;
    publish(&cluster, &[("m", b"1")]).await;
    wait_for_sink(&cluster, "sink", |sink| sink["position"]["delivered"] == 1).await;
    // A new producer would have to give up idempotence, and say so.
    mock.request_errors(
        RDKafkaApiKey::InitProducerId,
        &[RDKafkaRespErr::RD_KAFKA_RESP_ERR_CLUSTER_AUTHORIZATION_FAILED],
    );
    mock.request_errors(RDKafkaApiKey::Produce, &[RDKafkaRespErr::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE]);
    publish(&cluster, &[("m", b"too large")]).await;
    wait_for_sink(&cluster, "sink", |sink| sink["dead_letters"] == 1).await;
    publish(&cluster, &[("m", b"2"), ("m", b"3")]).await;
    wait_for_sink(&cluster, "sink", |sink| sink["position"]["delivered"] == 3).await;
    assert_eq!(kafka.read(KAFKA_TOPIC, &[]).await, ["1", "2", "3"]);
    assert_eq!(cluster.nodes[0].log_lines("does not allow an idempotent producer"), [""; 0]);
}

#[tokio::test]
async fn records_for_unknown_topics_become_dead_letters_and_others_are_delivered() {
    let (mock, kafka) = start_mock_kafka();
    let cluster = TestCluster::start(1).await;
    let sink = json!({ "type": "kafka", "url": kafka.url(), "topic": "${Topic}", "messages": ["+"], "mode": "raw" });
    set_sink(&cluster, "sink", sink).await;
    let unknown: Vec<String> = (0..60).map(|number| format!("unknown-{number}")).collect();
    for topic in &unknown {
        mock.topic_error(topic, RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART)
            .expect("failed to set the error");
    }
    // A wait for each name would take longer than the test allows for a hang.
    let messages: Vec<(&str, &[u8])> =
        unknown.iter().flat_map(|topic| [(KAFKA_TOPIC, &b"good"[..]), (topic, b"bad")]).collect();
    publish(&cluster, &messages).await;
    wait_for_sink(&cluster, "sink", |sink| sink["dead_letters"] == 60 && sink["position"]["delivered"] == 60).await;
    assert_eq!(kafka.read(KAFKA_TOPIC, &[]).await, ["good"; 60]);
}

#[tokio::test]
async fn sink_that_has_just_started_waits_while_kafka_knows_none_of_its_topics() {
    let (mock, kafka) = start_mock_kafka();
    let cluster = TestCluster::start(1).await;
    mock.topic_error(KAFKA_TOPIC, RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART)
        .expect("failed to set the error");
    let sink = json!({ "type": "kafka", "url": kafka.url(), "topic": "${Topic}", "messages": ["+"], "mode": "raw" });
    set_sink(&cluster, "sink", sink).await;
    publish(&cluster, &[(KAFKA_TOPIC, b"1")]).await;
    wait_for_sink(&cluster, "sink", |sink| sink["last_error"].to_string().contains("UNKNOWN_TOPIC_OR_PARTITION")).await;
    mock.topic_error(KAFKA_TOPIC, RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR).expect("failed to clear the error");
    wait_for_sink(&cluster, "sink", |sink| sink["position"]["delivered"] == 1 && sink["dead_letters"] == 0).await;
}

#[tokio::test]
async fn records_for_a_deleted_topic_become_dead_letters_and_others_are_stored_once() {
    let (mock, kafka) = start_mock_kafka();
    // In later versions, the mock broker crashes when it names the leader of a partition that has none.
    mock.apiversion(RDKafkaApiKey::Produce, Some(0), Some(7)).expect("failed to limit the version");
    mock.create_topic("deleted", 1, 1).expect("failed to create topic");
    let cluster = TestCluster::start(1).await;
    let sink = json!({ "type": "kafka", "url": kafka.url(), "topic": "${Topic}", "messages": ["+"], "mode": "raw" });
    set_sink(&cluster, "sink", sink).await;
    publish(&cluster, &[("deleted", b"1"), (KAFKA_TOPIC, b"1")]).await;
    wait_for_sink(&cluster, "sink", |sink| sink["position"]["delivered"] == 2).await;
    mock.topic_error("deleted", RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART)
        .expect("failed to set the error");
    // The error only affects metadata. Without a leader, the mock broker stores no records either.
    mock.partition_leader("deleted", 0, None).expect("failed to remove the leader");
    publish(&cluster, &[("deleted", b"2"), (KAFKA_TOPIC, b"2")]).await;
    wait_for_sink(&cluster, "sink", |sink| sink["dead_letters"] == 1 && sink["position"]["delivered"] == 3).await;
    assert_eq!(kafka.read(KAFKA_TOPIC, &[]).await, ["1", "2"]);
}

#[tokio::test]
async fn retriable_errors_are_retried_and_reported_by_name() {
    let (mock, kafka) = start_mock_kafka();
    let cluster = TestCluster::start(1).await;
    let sink = json!({ "type": "kafka", "url": kafka.url(), "topic": "${Topic}", "messages": ["+"], "mode": "raw" });
    set_sink(&cluster, "sink", sink).await;
    publish(&cluster, &[(KAFKA_TOPIC, b"1")]).await;
    wait_for_sink(&cluster, "sink", |sink| sink["position"]["delivered"] == 1).await;
    let reports = |name: &'static str| move |sink: &Value| sink["last_error"].to_string().contains(name);

    mock.request_errors(RDKafkaApiKey::Produce, &[RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_ENOUGH_REPLICAS; 1_000]);
    publish(&cluster, &[(KAFKA_TOPIC, b"2")]).await;
    wait_for_sink(&cluster, "sink", reports("NOT_ENOUGH_REPLICAS")).await;
    mock.clear_request_errors(RDKafkaApiKey::Produce);
    wait_for_sink(&cluster, "sink", |sink| sink["position"]["delivered"] == 2).await;

    let unknown = RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART;
    mock.topic_error(KAFKA_TOPIC, unknown).expect("failed to set the error");
    mock.request_errors(RDKafkaApiKey::Produce, &[unknown; 1_000]);
    publish(&cluster, &[(KAFKA_TOPIC, b"3"), (KAFKA_TOPIC, b"4")]).await;
    wait_for_sink(&cluster, "sink", reports("UNKNOWN_TOPIC_OR_PART")).await;
    mock.topic_error(KAFKA_TOPIC, RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR).expect("failed to clear the error");
    mock.clear_request_errors(RDKafkaApiKey::Produce);
    wait_for_sink(&cluster, "sink", |sink| sink["position"]["delivered"] == 4).await;

    // As while Kafka creates a topic.
    mock.topic_error("new", RDKafkaRespErr::RD_KAFKA_RESP_ERR_LEADER_NOT_AVAILABLE).expect("failed to set the error");
    publish(&cluster, &[("new", b"5")]).await;
    wait_for_sink(&cluster, "sink", reports("LEADER_NOT_AVAILABLE")).await;
    mock.topic_error("new", RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR).expect("failed to clear the error");
    let sink = wait_for_sink(&cluster, "sink", |sink| sink["position"]["delivered"] == 5).await;
    assert_eq!(sink["dead_letters"], 0);
    assert_eq!(kafka.read(KAFKA_TOPIC, &[]).await, ["1", "2", "3", "4"]);
}

#[tokio::test]
async fn source_reads_transactions_and_empty_headers_and_commits_group_offsets() {
    let (_mock, kafka) = start_mock_kafka();
    let cluster = TestCluster::start(1).await;
    let mut device = connect_subscriber(&cluster).await;
    kafka.write(KAFKA_TOPIC, "k:flagged\n", &["-H", "flag"]).await;
    let producer: BaseProducer =
        kafka.client_config().set("transactional.id", "tx").create().expect("failed to create producer");
    producer.init_transactions(HANG_TIMEOUT).expect("failed to initialize transactions");
    producer.begin_transaction().expect("failed to begin transaction");
    producer.send(BaseRecord::<(), _>::to(KAFKA_TOPIC).payload("committed")).expect("failed to queue record");
    producer.commit_transaction(HANG_TIMEOUT).expect("failed to commit transaction");
    // The proxy adds the checksum that the mock broker's transaction markers lack.
    let (source, _proxy) = source_behind_proxy(&kafka, KAFKA_TOPIC).await;
    set_sink(&cluster, "orders", source).await;
    let before = device.messages_before(b"committed").await;
    assert_eq!(before.iter().map(|message| &message.payload).collect::<Vec<_>>(), ["flagged"]);
    assert_eq!(before[0].properties.as_ref().expect("missing properties").user.get("flag"), Some(""));

    let observer: BaseConsumer =
        kafka.client_config().set("group.id", "rollcall-rollcall-orders").create().expect("failed to create client");
    let (_, end) = observer.fetch_watermarks(KAFKA_TOPIC, 0, HANG_TIMEOUT).expect("failed to fetch watermarks");
    until("the group has no lag", SINK_TIMEOUT, || async {
        let mut partitions = TopicPartitionList::new();
        partitions.add_partition(KAFKA_TOPIC, 0);
        let committed = observer.committed_offsets(partitions, HANG_TIMEOUT).map_err(|error| error.to_string())?;
        (committed.elements()[0].offset() == Offset::Offset(end)).then_some(()).ok_or(format!("{committed:?}"))
    })
    .await;
}

#[tokio::test]
async fn source_does_not_replay_old_records_of_truncated_partition() {
    let (_whole_mock, whole) = start_mock_kafka();
    let (_truncated_mock, truncated) = start_mock_kafka();
    truncated.write(KAFKA_TOPIC, "k:open\n", &[]).await;
    whole.write(KAFKA_TOPIC, "k:open\nk:close\nk:lock\n", &[]).await;
    let cluster = TestCluster::start(1).await;
    let mut device = connect_subscriber(&cluster).await;
    set_sink(&cluster, "door", kafka_source(&whole)).await;
    device.messages_before(b"lock").await;
    wait_for_sink(&cluster, "door", |sink| sink["position"]["offsets"]["t/0"] == 3).await;
    set_sink(&cluster, "door", kafka_source(&truncated)).await;
    wait_for_sink(&cluster, "door", |sink| sink["position"]["offsets"]["t/0"] == 1).await;
    truncated.write(KAFKA_TOPIC, "k:new\n", &[]).await;
    assert_eq!(device.messages_before(b"new").await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn check_finds_a_missing_topic_and_does_not_create_it() {
    let cluster = TestCluster::start(1).await;
    let (_mock, kafka) = start_mock_kafka();
    let sink = |topic: &str| json!({ "type": "kafka", "url": kafka.url(), "topic": topic, "messages": ["a"] });
    let source = |topic: &str| json!({ "type": "kafka_source", "url": kafka.url(), "topic": "a", "topics": [topic] });
    for (definition, expected) in [
        (sink(KAFKA_TOPIC), true),
        (sink("mqtt.${Topic}"), true),
        (source(KAFKA_TOPIC), true),
        (sink("never-created"), false),
        (source("never-created"), false),
    ] {
        let (ok, detail) = check_sink(&cluster, "checked", &definition).await;
        assert_eq!(ok, expected, "{definition}: {detail}");
    }
}
