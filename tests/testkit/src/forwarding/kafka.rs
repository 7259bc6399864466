//! A Kafka broker for tests: the one in the variable `KAFKA`, or else librdkafka's built-in mock broker.
//!
//! Tests read and write it with kcat, so that the nodes' client library is not checked against itself.

use std::process::Stdio;

use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;
use tokio::time::timeout;

use crate::client::HANG_TIMEOUT;
use crate::external::{command, run_successfully};
use crate::forwarding::SINK_TIMEOUT;
use crate::wait::until;

/// The address of a Kafka broker, and its process if the test started it.
pub struct TestKafka {
    /// `host:port`.
    pub address: String,
    creates_topics_on_demand: bool,
    _process: Option<Child>,
}

impl TestKafka {
    /// The number of partitions that librdkafka's mock broker gives each topic.
    pub const PARTITIONS: i32 = 4;

    /// Uses the broker in the variable `KAFKA`, or else starts the built-in one.
    pub async fn start() -> Self {
        match std::env::var("KAFKA") {
            Ok(address) => TestKafka { address, creates_topics_on_demand: false, _process: None },
            Err(_) => Self::start_builtin().await,
        }
    }

    /// Starts librdkafka's built-in mock broker in a kcat process. It keeps the last 5 MB of each partition.
    pub async fn start_builtin() -> Self {
        let mut kcat = command("kcat", &["-P", "-t", "unused", "-b", "127.0.0.1", "-X", "test.mock.num.brokers=1"]);
        let mut child =
            kcat.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("failed to start kcat; is it installed?");
        let mut log = BufReader::new(child.stderr.as_mut().expect("stderr is piped")).lines();
        let line = timeout(HANG_TIMEOUT, log.next_line())
            .await
            .expect("timed out waiting for kcat")
            .expect("failed to read kcat's log")
            .expect("kcat exited without a log line");
        let (_, address) = line.split_once("replaced with ").unwrap_or_else(|| panic!("no address in {line}"));
        TestKafka { address: address.to_owned(), creates_topics_on_demand: true, _process: Some(child) }
    }

    /// Uses the librdkafka mock broker at `address`, which the test runs in its own process in order to inject faults.
    pub fn mock(address: String) -> Self {
        TestKafka { address, creates_topics_on_demand: true, _process: None }
    }

    pub fn url(&self) -> String {
        format!("kafka://{}", self.address)
    }

    pub fn client_config(&self) -> ClientConfig {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", &self.address);
        config
    }

    /// Creates a topic with a unique name that starts with `name`, and returns that name.
    pub async fn create_topic(&self, name: &str) -> String {
        let topic = format!("{name}-{:08x}", rand::random::<u32>());
        if self.creates_topics_on_demand {
            run_successfully(command("kcat", &["-L", "-b", &self.address, "-t", &topic])).await;
        } else {
            let admin: AdminClient<_> = self.client_config().create().expect("failed to create the admin client");
            let new = NewTopic::new(&topic, Self::PARTITIONS, TopicReplication::Fixed(1));
            let mut created =
                admin.create_topics([&new], &AdminOptions::new()).await.expect("the CreateTopics request failed");
            created.remove(0).expect("failed to create the topic");
        }
        topic
    }

    /// Writes lines of `KEY:VALUE`, to the partitions that Kafka's Java client would choose.
    pub async fn write(&self, topic: &str, lines: &str, options: &[&str]) {
        let file = tempfile::NamedTempFile::new().expect("failed to create temp file");
        std::fs::write(&file, lines).expect("failed to write temp file");
        let mut kcat = command("kcat", &["-P", "-b", &self.address, "-t", topic, "-K:", "-X", "partitioner=murmur2"]);
        kcat.args(options).arg("-l").arg(file.path());
        run_successfully(kcat).await;
    }

    /// Returns all records of a topic, one per line, as kcat prints them with these `options`.
    pub async fn read(&self, topic: &str, options: &[&str]) -> Vec<String> {
        let mut kcat = command("kcat", &["-C", "-q", "-e", "-b", &self.address, "-t", topic, "-X", "check.crcs=true"]);
        let output = timeout(SINK_TIMEOUT, kcat.args(options).output())
            .await
            .expect("kcat timed out")
            .expect("failed to run kcat");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()
    }

    /// Waits until the topic has exactly `count` records, and returns them as JSON with their headers as an object.
    pub async fn wait_for_records(&self, topic: &str, count: usize) -> Vec<Value> {
        let lines = until("the topic has all records", 3 * HANG_TIMEOUT, || async {
            let lines = self.read(topic, &["-J"]).await;
            if lines.len() == count { Ok(lines) } else { Err(lines.join("\n")) }
        });
        let record = |line: &String| {
            let mut record: Value = serde_json::from_str(line).expect("the record is not JSON");
            let headers: Vec<String> = serde_json::from_value(record["headers"].take()).unwrap_or_default();
            record["headers"] = headers.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect();
            record
        };
        lines.await.iter().map(record).collect()
    }
}
