//! One test for each guarantee of `docs/design/guarantees.md` and for each cloud, on three real processes.
//!
//! Each shows the ordinary case. The edge cases are in the target `cluster`, which `cargo xtask cluster` runs.

mod clouds;
mod events;
mod faults;
mod messages;
mod sessions;

use rollcall_proto::packet::{Publish, QoS};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, RawClient};
use rollcall_testkit::node::TestNode;
use rollcall_testkit::profile::TestProfile;

const PROFILE: TestProfile = TestProfile::Functional;
/// The topic of the session that [`create_offline_session`] creates.
const QUEUED_TOPIC: &str = "queued";

async fn connect(node: &TestNode, client_id: &str) -> RawClient {
    RawClient::connect(node.mqtt(), &ClientOptions::v5(client_id)).await
}

async fn connect_and_subscribe(node: &TestNode, options: ClientOptions, filter: &str) -> RawClient {
    let mut client = RawClient::connect(node.mqtt(), &options).await;
    assert_eq!(client.subscribe(filter, QoS::AtLeastOnce).await, ReasonCode::GrantedQoS1);
    client
}

/// Connects the client `pump`, whose will is `offline` on [`QUEUED_TOPIC`].
async fn connect_with_will(node: &TestNode) -> RawClient {
    let mut connect = ClientOptions::v5("pump").will(QUEUED_TOPIC, b"offline").to_packet();
    connect.will.as_mut().expect("there is a will").qos = QoS::AtLeastOnce;
    RawClient::connect(node.mqtt(), connect).await
}

async fn create_offline_session(node: &TestNode) {
    connect_and_subscribe(node, ClientOptions::v5("offline").persistent(), QUEUED_TOPIC).await.disconnect().await;
}

/// Resumes the session of [`create_offline_session`], and returns the payloads that have waited for it.
async fn drain_offline_session(node: &TestNode) -> Vec<String> {
    let mut client = RawClient::connect(node.mqtt(), &ClientOptions::v5("offline").persistent()).await;
    client.publish(QUEUED_TOPIC, b"marker", QoS::AtLeastOnce).await;
    payloads(&client.messages_before(b"marker").await)
}

fn payloads(messages: &[Publish]) -> Vec<String> {
    messages.iter().map(|message| String::from_utf8_lossy(&message.payload).into_owned()).collect()
}
