//! Rollcall's two queues, a declared group and a persistent session, with their MQTT consumers.

use std::net::SocketAddr;

use reqwest::Method;
use rollcall_proto::codec::{self, Decoder};
use rollcall_proto::packet::{Packet, QoS, Version};
use rollcall_testkit::bench::BenchBroker;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, ack};
use rollcall_testkit::http::ApiClient;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use super::connection::BufferedConnection;
use super::deliveries::DeliveryLog;
use super::publishers::PublishProtocol;
use super::queue::BenchQueue;
use super::{CONSUMER_COUNT, CONSUMER_WINDOW, NODE_COUNT};

const GROUP_NAME: &str = "workers";
pub const FLEET_FILTER: &str = "fleet/+";
const MAX_PACKET_BYTES: usize = 1 << 20;
/// The highest limits of a queue, so that nothing is dropped. They apply to declared groups too.
const QUEUE_LIMITS: [&str; 2] = ["inbox.max_messages=10000000", "inbox.max_bytes=16GiB"];

/// Starts a cluster with these additional settings, and declares a group with the strategy `client` and no members.
pub async fn start_group(settings: &[&str]) -> BenchQueue {
    let broker = BenchBroker::rollcall(NODE_COUNT, &[&QUEUE_LIMITS, settings].concat(), None).await;
    let declaration = json!({ "filter": FLEET_FILTER, "strategy": "client" });
    declare_group(&broker.apis[0], &declaration).await;
    let path = format!("shared-groups/{GROUP_NAME}");
    for api in &broker.apis {
        until("every node has the group's queue", HANG_TIMEOUT, || async {
            let group = api.get(&path).await?;
            anyhow::ensure!(group["durable"] == true && group["strategy"] == "client", "{group}");
            Ok(())
        })
        .await;
    }
    BenchQueue::new(format!("Rollcall, group of {CONSUMER_COUNT}"), broker, PublishProtocol::Mqtt)
}

/// Declares the group [`GROUP_NAME`].
pub async fn declare_group(api: &ApiClient, declaration: &Value) {
    let path = format!("/api/v1/shared-groups/{GROUP_NAME}");
    until("the group is declared", HANG_TIMEOUT, || async {
        let response = api.request(Method::PUT, &path, Some(declaration)).await?;
        anyhow::ensure!(response.status().is_success(), "{}", response.text().await?);
        Ok(())
    })
    .await;
}

/// Connects the group's members, with clean sessions, to the nodes in turn from `first_node`.
pub async fn join_members(queue: &mut BenchQueue, first_node: usize) {
    let filter = format!("$share/{GROUP_NAME}/{FLEET_FILTER}");
    for index in 0..CONSUMER_COUNT {
        let options = ClientOptions::v5(format!("worker-{index}"));
        let connection = subscribe(queue.broker.node(first_node + index), &options, &filter).await;
        queue.consumers.spawn(record_deliveries(connection, queue.deliveries.clone()));
    }
}

/// Starts a cluster in which one persistent session, connected to `node`, receives all messages.
pub async fn start_session(node: usize) -> BenchQueue {
    let broker = BenchBroker::rollcall(NODE_COUNT, &QUEUE_LIMITS, None).await;
    let connection = subscribe(broker.node(node), &ClientOptions::v5("worker").persistent(), FLEET_FILTER).await;
    let mut queue = BenchQueue::new("Rollcall, one persistent session".to_owned(), broker, PublishProtocol::Mqtt);
    queue.consumers.spawn(record_deliveries(connection, queue.deliveries.clone()));
    queue
}

pub async fn subscribe(node: SocketAddr, options: &ClientOptions, filter: &str) -> BufferedConnection {
    let mut connect = options.to_packet();
    connect.properties.receive_maximum = Some(CONSUMER_WINDOW);
    let mut client = RawClient::connect(node, connect).await;
    let reason = client.subscribe(filter, QoS::AtLeastOnce).await;
    assert!(!reason.is_error(), "{filter} is refused: {reason:?}");
    let (stream, inbound) = client.into_parts();
    BufferedConnection::new(stream, inbound)
}

async fn record_deliveries(connection: BufferedConnection, deliveries: DeliveryLog) {
    consume(connection, |payload| deliveries.record(payload)).await;
}

/// Passes each payload to `on_payload` and then acknowledges it, until the future is dropped.
pub async fn consume(mut connection: BufferedConnection, on_payload: impl Fn(&[u8])) {
    let mut decoder = Decoder::with_version(Version::V5, MAX_PACKET_BYTES);
    loop {
        while let Some(packet) = decoder.decode(&mut connection.inbound).expect("malformed MQTT packet") {
            let Packet::Publish(message) = packet else { panic!("{packet:?} arrived instead of a PUBLISH") };
            on_payload(&message.payload);
            let puback = Packet::PubAck(ack(message.packet_id.expect("a message arrived at QoS 0")));
            codec::encode(&puback, Version::V5, &mut connection.outbound).expect("failed to encode a PUBACK");
        }
        connection.flush_and_read().await.expect("an MQTT consumer was disconnected");
    }
}
