//! Clients whose inboxes are on another node share one stream to it, and none of them holds up another (P4).

use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;

use crate::PROFILE;

/// More than a replica sends ahead of a reader.
const MESSAGE_COUNT: usize = 600;
/// More than a shared stream carries.
const LARGE_BYTES: usize = 20_000;

/// Returns a payload with its number. A few are large, so that readers switch between pushed and fetched messages.
fn payload(number: usize) -> Vec<u8> {
    let mut payload = number.to_string().into_bytes();
    if number % 97 == 50 {
        payload.resize(LARGE_BYTES, b' ');
    }
    payload
}

/// Connects a subscriber to each node. The shard has one replica, so two of them read from another node.
async fn subscribe_on_each_node(cluster: &TestCluster, name: &str) -> Vec<RawClient> {
    let mut clients = Vec::new();
    for (index, node) in cluster.nodes.iter().enumerate() {
        let options = ClientOptions::v5(format!("{name}-{index}")).persistent();
        let mut client = RawClient::connect(node.mqtt(), &options).await;
        client.subscribe("orders", QoS::AtLeastOnce).await;
        clients.push(client);
    }
    clients
}

async fn assert_receives_all(client: &mut RawClient) {
    for number in 0..MESSAGE_COUNT {
        assert!(client.next_message(HANG_TIMEOUT).await.payload == payload(number), "message {number}");
    }
}

#[apply(simulated!)]
async fn stalled_and_departed_readers_do_not_hold_up_the_others_on_their_stream() {
    let settings = ["cluster.replicas=1", "cluster.shards=1", "session.max_inflight=10", "inbox.max_messages=1000"];
    let cluster = PROFILE.start_with(3, &settings).await;
    let mut stalled = subscribe_on_each_node(&cluster, "stalled").await;
    let departing = subscribe_on_each_node(&cluster, "departing").await;
    let mut reading = subscribe_on_each_node(&cluster, "reading").await;
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    let message = |number| new_publish("orders", payload(number), QoS::AtLeastOnce);

    publisher.publish_all((0..5).map(message)).await;
    drop(departing);
    publisher.publish_all((5..MESSAGE_COUNT).map(message)).await;
    for client in reading.iter_mut().chain(&mut stalled) {
        assert_receives_all(client).await;
    }

    publisher.publish("orders", b"after the backlog", QoS::AtLeastOnce).await;
    for client in reading.iter_mut().chain(&mut stalled) {
        assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, b"after the backlog".as_slice());
    }
}
