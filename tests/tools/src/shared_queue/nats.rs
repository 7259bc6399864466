//! A NATS JetStream work queue with three replicas in files, and the part of the NATS protocol that its clients need.
//!
//! Publishers do not use MQTT here, because NATS's PUBACK does not wait for this stream. JetStream acknowledges once a
//! majority has the message, without syncing it to disk. That default is kept.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, BytesMut};
use rollcall_testkit::bench::{BenchBroker, PeerDirectory};
use rollcall_testkit::client::HANG_TIMEOUT;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::connection::BufferedConnection;
use super::deliveries::DeliveryLog;
use super::publishers::PublishProtocol;
use super::queue::BenchQueue;
use super::{CONSUMER_COUNT, CONSUMER_WINDOW, NODE_COUNT};

const LINE_END: &[u8] = b"\r\n";
/// JetStream does not respond before it has a leader, so a request to its API is repeated after this time.
const API_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// A consumer requests this many further messages whenever it has received as many.
const PULL_BATCH_MESSAGES: u16 = CONSUMER_WINDOW / 2;

/// Starts NATS from the directory `peers`, creates the stream, and connects the clients of its one pull consumer.
pub async fn start_work_queue(peers: &PeerDirectory) -> BenchQueue {
    let broker = BenchBroker::nats_without_mqtt(&peers.nats_program(), NODE_COUNT);
    let nodes = broker.native_addresses.clone();
    let stream = json!({
        "name": "fleet", "subjects": ["fleet.*"], "retention": "workqueue", "storage": "file", "num_replicas": NODE_COUNT,
    });
    call_api(nodes[0], "STREAM.CREATE.fleet", &stream).await;
    let max_ack_pending = CONSUMER_COUNT * usize::from(CONSUMER_WINDOW);
    let config = json!({ "durable_name": "workers", "ack_policy": "explicit", "max_ack_pending": max_ack_pending });
    let consumer = json!({ "stream_name": "fleet", "config": config });
    call_api(nodes[0], "CONSUMER.DURABLE.CREATE.fleet.workers", &consumer).await;

    let mut clients = Vec::new();
    for &node in nodes.iter().cycle().take(CONSUMER_COUNT) {
        clients.push(NatsClient::connect(node).await.expect("failed to connect to NATS"));
    }
    let label = format!("NATS {}, JetStream work queue", clients[0].server_version);
    let mut queue = BenchQueue::new(label, broker, PublishProtocol::Nats);
    for client in clients {
        queue.consumers.spawn(client.consume(queue.deliveries.clone()));
    }
    queue
}

/// Repeats a request to the JetStream API until it succeeds.
async fn call_api(node: SocketAddr, operation: &str, body: &Value) {
    let subject = format!("$JS.API.{operation}");
    until(&format!("{subject} succeeds"), 2 * HANG_TIMEOUT, || async {
        let mut client = NatsClient::connect(node).await?;
        timeout(API_REQUEST_TIMEOUT, client.request(&subject, body.to_string().as_bytes())).await?
    })
    .await;
}

struct NatsMessage {
    reply_subject: Option<String>,
    payload: BytesMut,
}

/// A NATS connection with one subscription, on which it receives responses and pulled messages.
pub struct NatsClient {
    connection: BufferedConnection,
    inbox_subject: String,
    server_version: String,
}

impl NatsClient {
    pub async fn connect(node: SocketAddr) -> io::Result<Self> {
        let connection = BufferedConnection::open(node).await?;
        let inbox_subject = format!("_INBOX.{:016x}", rand::random::<u64>());
        let greeting = format!("CONNECT {{\"verbose\":false}}\r\nSUB {inbox_subject} 1\r\nPING\r\n");
        let mut client = Self { connection, inbox_subject, server_version: String::new() };
        let info: Value = serde_json::from_str(client.next_line().await?.trim_start_matches("INFO"))?;
        client.server_version = info["version"].as_str().unwrap_or_default().to_owned();
        client.connection.outbound.put_slice(greeting.as_bytes());
        while client.next_line().await? != "PONG" {}
        Ok(client)
    }

    /// Publishes a message, and panics unless JetStream acknowledges it.
    pub async fn publish_to_stream(&mut self, subject: &str, payload: &[u8]) {
        let result = timeout(HANG_TIMEOUT, self.request(subject, payload)).await;
        result.expect("JetStream did not acknowledge a message").expect("JetStream refused a message");
    }

    /// Sends a request to JetStream, and fails if the response reports an error.
    async fn request(&mut self, subject: &str, payload: &[u8]) -> io::Result<()> {
        self.enqueue_request(subject, payload);
        let response: Value = serde_json::from_slice(&self.next_message().await?.payload)?;
        response.get("error").map_or(Ok(()), |error| Err(io::Error::other(error.to_string())))
    }

    /// Pulls, records and acknowledges messages until the task is aborted.
    async fn consume(mut self, deliveries: DeliveryLog) {
        // One request is always ahead, so that the server never waits for the next.
        self.enqueue_pull();
        loop {
            self.enqueue_pull();
            for _ in 0..PULL_BATCH_MESSAGES {
                let message = self.next_message().await.expect("a NATS consumer was disconnected");
                deliveries.record(&message.payload);
                let subject = message.reply_subject.expect("a message has no subject for its acknowledgement");
                self.connection.outbound.put_slice(format!("PUB {subject} 0\r\n\r\n").as_bytes());
            }
        }
    }

    fn enqueue_pull(&mut self) {
        let request = json!({ "batch": PULL_BATCH_MESSAGES }).to_string();
        self.enqueue_request("$JS.API.CONSUMER.MSG.NEXT.fleet.workers", request.as_bytes());
    }

    fn enqueue_request(&mut self, subject: &str, payload: &[u8]) {
        let outbound = &mut self.connection.outbound;
        outbound.put_slice(format!("PUB {subject} {} {}\r\n", self.inbox_subject, payload.len()).as_bytes());
        outbound.put_slice(payload);
        outbound.put_slice(LINE_END);
    }

    async fn next_message(&mut self) -> io::Result<NatsMessage> {
        let line = self.next_line().await?;
        let (reply_subject, length) = match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["MSG", _subject, _subscription, length] => (None, length),
            ["MSG", _subject, _subscription, reply_subject, length] => (Some(reply_subject.to_owned()), length),
            _ => return Err(io::Error::other(format!("{line:?} arrived instead of a message"))),
        };
        let length: usize = length.parse().map_err(io::Error::other)?;
        self.connection.fill_to(length + LINE_END.len()).await?;
        let payload = self.connection.inbound.split_to(length);
        self.connection.inbound.advance(LINE_END.len());
        Ok(NatsMessage { reply_subject, payload })
    }

    /// Returns the next line of the protocol other than a PING, which it answers.
    async fn next_line(&mut self) -> io::Result<String> {
        loop {
            let Some(end) = self.connection.inbound.iter().position(|&byte| byte == b'\n') else {
                self.connection.flush_and_read().await?;
                continue;
            };
            let line = self.connection.inbound.split_to(end + 1);
            let line = String::from_utf8_lossy(&line).trim_end().to_owned();
            // The server repeats INFO when the cluster changes. Only the first is needed.
            let is_repeated_info = line.starts_with("INFO") && !self.server_version.is_empty();
            if line == "PING" {
                self.connection.outbound.put_slice(b"PONG\r\n");
            } else if !is_repeated_info {
                return Ok(line);
            }
        }
    }
}
