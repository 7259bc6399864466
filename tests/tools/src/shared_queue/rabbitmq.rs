//! A RabbitMQ quorum queue with three replicas, and the part of AMQP 0-9-1 that its consumers need.
//!
//! Publishers use MQTT, whose connections are lighter in RabbitMQ than those of AMQP. The PUBACK waits for the queue's
//! confirm, which comes once a majority has synced the message to disk.

use std::net::SocketAddr;

use bytes::{Buf as _, BufMut as _, BytesMut};
use rollcall_testkit::bench::{BenchBroker, PeerDirectory};
use rollcall_testkit::client::HANG_TIMEOUT;
use tokio::time::timeout;

use super::connection::BufferedConnection;
use super::deliveries::DeliveryLog;
use super::publishers::PublishProtocol;
use super::queue::BenchQueue;
use super::{CONSUMER_COUNT, CONSUMER_WINDOW, NODE_COUNT};

const QUEUE_NAME: &str = "workers";

const PROTOCOL_HEADER: &[u8] = b"AMQP\x00\x00\x09\x01";
const FRAME_HEADER_BYTES: usize = 7;
const METHOD_FRAME: u8 = 1;
const FRAME_END: u8 = 0xCE;
const CONTROL_CHANNEL: u16 = 0;
const CONSUMER_CHANNEL: u16 = 1;

/// The ids of a class and of one of its methods.
type AmqpMethod = [u16; 2];

const CONNECTION_START: AmqpMethod = [10, 10];
const CONNECTION_START_OK: AmqpMethod = [10, 11];
const CONNECTION_TUNE: AmqpMethod = [10, 30];
const CONNECTION_TUNE_OK: AmqpMethod = [10, 31];
const CONNECTION_OPEN: AmqpMethod = [10, 40];
const CHANNEL_OPEN: AmqpMethod = [20, 10];
const QUEUE_DECLARE: AmqpMethod = [50, 10];
const QUEUE_BIND: AmqpMethod = [50, 20];
const BASIC_QOS: AmqpMethod = [60, 10];
const BASIC_CONSUME: AmqpMethod = [60, 20];
const BASIC_DELIVER: AmqpMethod = [60, 60];
const BASIC_ACK: AmqpMethod = [60, 80];

const RESERVED_FIELD: &[u8] = &[0; 2];
const EMPTY_TABLE: &[u8] = &[0; 4];
const NO_FLAGS: &[u8] = &[0];
const DECLARE_DURABLE_FLAG: &[u8] = &[0b10];
const ACK_MULTIPLE_FLAG: &[u8] = &[1];
/// Marks the value of a table's field as a long string.
const LONG_STRING_TYPE: &[u8] = b"S";

/// Starts RabbitMQ from the directory `peers`, declares the queue, and connects its consumers.
pub async fn start_quorum_queue(peers: &PeerDirectory) -> BenchQueue {
    let broker = BenchBroker::rabbitmq(Some(peers), NODE_COUNT, CONSUMER_WINDOW).await;
    let nodes = broker.native_addresses.clone();
    let mut client = AmqpClient::connect(nodes[0]).await;
    client.declare_queue().await;
    let label = format!("RabbitMQ {}, quorum queue", client.server_version);
    let mut queue = BenchQueue::new(label, broker, PublishProtocol::Mqtt);
    for &node in nodes.iter().cycle().take(CONSUMER_COUNT) {
        let mut client = AmqpClient::connect(node).await;
        client.subscribe().await;
        queue.consumers.spawn(client.consume(queue.deliveries.clone()));
    }
    queue
}

/// An AMQP connection with one channel. Its methods panic if the broker does not respond as expected.
struct AmqpClient {
    connection: BufferedConnection,
    server_version: String,
}

impl AmqpClient {
    async fn connect(node: SocketAddr) -> Self {
        let connection = BufferedConnection::open(node).await.expect("failed to connect to RabbitMQ");
        let mut client = Self { connection, server_version: String::new() };
        client.connection.outbound.put_slice(PROTOCOL_HEADER);
        let start = client.expect_response(CONNECTION_START).await;
        client.server_version = find_string_field(&start, "version").unwrap_or_default();
        // RabbitMQ's default user, which exists only for clients on loopback.
        let credentials = long_string(b"\0guest\0guest");
        let start_ok = [EMPTY_TABLE, &short_string("PLAIN"), &credentials, &short_string("en_US")];
        client.enqueue(CONTROL_CHANNEL, CONNECTION_START_OK, &start_ok);
        let tune = client.expect_response(CONNECTION_TUNE).await;
        // Accept the limits, but turn heartbeats off. Their interval is the last field.
        let limits = &tune[..tune.len() - size_of::<u16>()];
        client.enqueue(CONTROL_CHANNEL, CONNECTION_TUNE_OK, &[limits, &0_u16.to_be_bytes()]);
        client.call(CONTROL_CHANNEL, CONNECTION_OPEN, &[&short_string("/"), &short_string(""), NO_FLAGS]).await;
        client.call(CONSUMER_CHANNEL, CHANNEL_OPEN, &[&short_string("")]).await;
        client
    }

    /// Declares the queue, and binds it to the exchange that receives MQTT messages.
    async fn declare_queue(&mut self) {
        let name = short_string(QUEUE_NAME);
        let table = long_string(&[&short_string("x-queue-type"), LONG_STRING_TYPE, &long_string(b"quorum")].concat());
        self.call(CONSUMER_CHANNEL, QUEUE_DECLARE, &[RESERVED_FIELD, &name, DECLARE_DURABLE_FLAG, &table]).await;
        let bind = [RESERVED_FIELD, &name, &short_string("amq.topic"), &short_string("fleet.*"), NO_FLAGS, EMPTY_TABLE];
        self.call(CONSUMER_CHANNEL, QUEUE_BIND, &bind).await;
    }

    async fn subscribe(&mut self) {
        let no_size_limit = 0_u32.to_be_bytes();
        self.call(CONSUMER_CHANNEL, BASIC_QOS, &[&no_size_limit, &CONSUMER_WINDOW.to_be_bytes(), NO_FLAGS]).await;
        let consume = [RESERVED_FIELD, &short_string(QUEUE_NAME), &short_string("worker"), NO_FLAGS, EMPTY_TABLE];
        self.call(CONSUMER_CHANNEL, BASIC_CONSUME, &consume).await;
    }

    /// Records and acknowledges messages until the task is aborted.
    async fn consume(mut self, deliveries: DeliveryLog) {
        loop {
            let mut deliver = self.next_method(BASIC_DELIVER).await;
            let consumer_tag_bytes = deliver.get_u8();
            deliver.advance(consumer_tag_bytes.into());
            let delivery_tag = deliver.get_u64();
            let _content_header = self.next_frame().await;
            deliveries.record(&self.next_frame().await);
            // One acknowledgement covers all earlier messages, so it replaces one that has not been sent yet.
            self.connection.outbound.clear();
            self.enqueue(CONSUMER_CHANNEL, BASIC_ACK, &[&delivery_tag.to_be_bytes(), ACK_MULTIPLE_FLAG]);
        }
    }

    /// Sends a method and waits for its confirmation, which has the next method id.
    async fn call(&mut self, channel: u16, method: AmqpMethod, arguments: &[&[u8]]) {
        self.enqueue(channel, method, arguments);
        let [class_id, method_id] = method;
        self.expect_response([class_id, method_id + 1]).await;
    }

    fn enqueue(&mut self, channel: u16, method: AmqpMethod, arguments: &[&[u8]]) {
        let payload = [method.map(u16::to_be_bytes).concat(), arguments.concat()].concat();
        let outbound = &mut self.connection.outbound;
        outbound.put_u8(METHOD_FRAME);
        outbound.put_u16(channel);
        outbound.put_slice(&long_string(&payload));
        outbound.put_u8(FRAME_END);
    }

    async fn expect_response(&mut self, expected: AmqpMethod) -> BytesMut {
        timeout(HANG_TIMEOUT, self.next_method(expected)).await.expect("RabbitMQ did not respond")
    }

    /// Returns the arguments of the next frame, which must be the method `expected`.
    async fn next_method(&mut self, expected: AmqpMethod) -> BytesMut {
        let mut frame = self.next_frame().await;
        let method = [frame.get_u16(), frame.get_u16()];
        assert_eq!(method, expected, "unexpected AMQP method: {frame:?}");
        frame
    }

    /// Returns the payload of the next frame.
    async fn next_frame(&mut self) -> BytesMut {
        let connection = &mut self.connection;
        connection.fill_to(FRAME_HEADER_BYTES).await.expect("an AMQP client was disconnected");
        let _frame_type = connection.inbound.get_u8();
        let _channel = connection.inbound.get_u16();
        let length = connection.inbound.get_u32() as usize;
        connection.fill_to(length + 1).await.expect("an AMQP client was disconnected");
        let payload = connection.inbound.split_to(length);
        assert_eq!(connection.inbound.get_u8(), FRAME_END, "malformed AMQP frame");
        payload
    }
}

fn short_string(text: &str) -> Vec<u8> {
    [&[text.len() as u8], text.as_bytes()].concat()
}

fn long_string(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

/// Searches encoded arguments for a table field with this name and a string value.
fn find_string_field(arguments: &[u8], name: &str) -> Option<String> {
    let prefix = [&short_string(name), LONG_STRING_TYPE].concat();
    let start = arguments.windows(prefix.len()).position(|window| window == prefix)?;
    let mut value = &arguments[start + prefix.len()..];
    let length = value.get_u32() as usize;
    Some(String::from_utf8_lossy(value.get(..length)?).into_owned())
}
