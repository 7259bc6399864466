//! The group of one test, and helpers for its publishers and members.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::Range;

use reqwest::{Method, StatusCode};
use rollcall_proto::packet::{Ack, Connect, Packet, Publish, QoS};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::http::{ApiClient, ApiError};
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

/// The shared subscription `$share/NAME/NAME/#`. The ids of its clients start with `NAME-`.
///
/// Node indexes wrap around, so a test runs on any number of nodes.
pub struct TestGroup {
    name: String,
    filter: String,
    nodes: Vec<SocketAddr>,
    api: ApiClient,
}

impl TestGroup {
    /// Describes the group without creating it.
    pub fn new(cluster: &TestCluster, name: &str) -> Self {
        Self {
            name: name.to_owned(),
            filter: format!("{name}/#"),
            nodes: cluster.nodes.iter().map(|node| node.mqtt()).collect(),
            api: cluster.nodes[0].api(),
        }
    }

    /// Creates a declared group.
    pub async fn declared(cluster: &TestCluster, name: &str, settings: Value) -> Self {
        let group = Self::new(cluster, name);
        group.declare(settings).await;
        group
    }

    /// Declares a second group that keeps this group's dead letters.
    pub async fn declare_dead_letter_group(&self) -> Self {
        let group = Self {
            name: format!("{}-dead", self.name),
            filter: format!("$dead-letter/{}/#", self.name),
            nodes: self.nodes.clone(),
            api: self.api.clone(),
        };
        group.declare(json!({})).await;
        group
    }

    /// Declares the group, or replaces its settings.
    pub async fn declare(&self, mut settings: Value) {
        settings["filter"] = json!(self.filter);
        let path = format!("/api/v1/shared-groups/{}", self.name);
        let response = self.api.request(Method::PUT, &path, Some(&settings)).await.expect("PUT failed");
        assert_eq!(response.status(), StatusCode::NO_CONTENT, "{path}: {:?}", response.text().await);
    }

    pub fn subscription(&self) -> String {
        format!("$share/{}/{}", self.name, self.filter)
    }

    pub fn topic(&self, level: &str) -> String {
        format!("{}/{level}", self.name)
    }

    /// Returns the options of a clean MQTT 5.0 session.
    pub fn options(&self, role: &str) -> ClientOptions {
        ClientOptions::v5(format!("{}-{role}", self.name))
    }

    pub async fn connect(&self, node: usize, connect: impl Into<Connect>) -> RawClient {
        RawClient::connect(self.nodes[node % self.nodes.len()], connect).await
    }

    /// Connects and subscribes at QoS 1.
    pub async fn join(&self, node: usize, connect: impl Into<Connect>) -> RawClient {
        self.join_at(node, connect, QoS::AtLeastOnce).await
    }

    pub async fn join_at(&self, node: usize, connect: impl Into<Connect>, qos: QoS) -> RawClient {
        let mut member = self.connect(node, connect).await;
        assert_eq!(member.subscribe(&self.subscription(), qos).await.byte(), qos as u8, "{}", member.client_id());
        member
    }

    /// Publishes the numbers at QoS 1 on `NAME/job`.
    pub async fn publish(&self, numbers: Range<usize>) {
        self.publish_on("job", numbers).await;
    }

    /// Publishes the numbers at QoS 1 on `NAME/LEVEL`.
    pub async fn publish_on(&self, level: &str, numbers: Range<usize>) {
        let mut publisher = self.connect(2, &self.options("publisher")).await;
        publisher.publish_all(numbers.map(|number| self.message(level, number, QoS::AtLeastOnce))).await;
        publisher.disconnect().await;
    }

    /// Publishes one message, and completes its acknowledgement flow.
    pub async fn publish_message(&self, message: Publish) {
        let mut publisher = self.connect(2, &self.options("publisher")).await;
        assert!(!publisher.publish_with(message).await.is_error());
        publisher.disconnect().await;
    }

    pub fn message(&self, level: &str, number: usize, qos: QoS) -> Publish {
        new_publish(self.topic(level), number.to_string(), qos)
    }

    /// Asserts that the queue has nothing else for the only connected member, by sending it a marker.
    pub async fn assert_drained_by(&self, member: &mut RawClient) {
        self.publish_message(new_publish(self.topic("job"), "marker", QoS::AtLeastOnce)).await;
        assert_eq!(member.messages_before(b"marker").await, [], "{}", member.client_id());
        self.wait_for_status(json!({ "queued": 0 })).await;
    }

    pub async fn status(&self) -> Result<Value, ApiError> {
        self.api.get(&format!("shared-groups/{}", self.name)).await
    }

    /// Returns the numbers in the list `messages` or `dead-letters`, each with its whole item.
    pub async fn list(&self, list: &str) -> Vec<(usize, Value)> {
        let page = self.api.get(&format!("shared-groups/{}/{list}", self.name)).await.expect("GET failed");
        let number = |item: &Value| item["message"]["payload"].as_str()?.trim_end().parse().ok();
        let items = page["items"].as_array().expect("the page has no items");
        items.iter().map(|item| (number(item).expect("expected a number"), item.clone())).collect()
    }

    /// Sends a request to a path below the group's, and returns the JSON body of the response.
    pub async fn call(&self, method: Method, path: &str) -> Value {
        let path = format!("/api/v1/shared-groups/{}/{path}", self.name);
        let response = self.api.request(method, &path, None).await.expect("the request failed");
        assert_eq!(response.status(), StatusCode::OK, "{path}");
        response.json().await.expect("invalid JSON")
    }

    /// Waits until the API reports these fields for the group.
    pub async fn wait_for_status(&self, expected: Value) {
        let fields = expected.as_object().expect("expected a JSON object");
        until(&format!("group {} has {expected}", self.name), HANG_TIMEOUT, || async {
            let status = self.status().await?;
            if fields.iter().all(|(name, value)| status[name] == *value) { Ok(()) } else { Err(status.to_string()) }
        })
        .await;
    }

    pub async fn wait_until_ended(&self) {
        until(&format!("group {} has ended", self.name), HANG_TIMEOUT, || async {
            match self.status().await {
                Err(ApiError::Status { status: StatusCode::NOT_FOUND, .. }) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }
}

/// Builds a CONNECT with a Receive Maximum.
pub fn with_window(options: &ClientOptions, receive_maximum: u16) -> Connect {
    let mut connect = options.to_packet();
    connect.properties.receive_maximum = Some(receive_maximum);
    connect
}

/// Returns the number that is the message's payload.
pub fn number_of(message: &Publish) -> usize {
    String::from_utf8_lossy(&message.payload)
        .trim_end()
        .parse()
        .unwrap_or_else(|_| panic!("expected a number in {message:?}"))
}

pub fn user_property<'a>(message: &'a Publish, name: &str) -> Option<&'a str> {
    message.properties.as_ref()?.user.get(name)
}

/// Acknowledges a QoS 1 message with an error code.
pub async fn reject(member: &mut RawClient, message: &Publish) {
    let puback = Ack::new(message.packet_id.expect("QoS 0"), ReasonCode::UnspecifiedError);
    member.send(&Packet::PubAck(puback)).await.expect("failed to send PUBACK");
}

/// Asserts that the member's next messages are these numbers, and acknowledges them.
pub async fn expect_and_ack(member: &mut RawClient, numbers: impl IntoIterator<Item = usize>) {
    for number in numbers {
        assert_eq!(number_of(&member.next_message(HANG_TIMEOUT).await), number, "{}", member.client_id());
    }
}

/// Asserts that the member's next messages are these numbers, and returns them unacknowledged.
pub async fn expect_without_ack(member: &mut RawClient, numbers: Range<usize>) -> Vec<Publish> {
    let mut messages = Vec::new();
    for number in numbers {
        let message = member.next_message_without_ack().await;
        assert_eq!(number_of(&message), number, "{}", member.client_id());
        messages.push(message);
    }
    messages
}

/// Acknowledges messages until all of `numbers` have arrived. Returns all that arrived, in order and with duplicates.
pub async fn ack_until_received(member: &mut RawClient, numbers: impl IntoIterator<Item = usize>) -> Vec<usize> {
    let mut missing: BTreeSet<usize> = numbers.into_iter().collect();
    let mut received = Vec::new();
    while !missing.is_empty() {
        let number = number_of(&member.next_message(HANG_TIMEOUT).await);
        missing.remove(&number);
        received.push(number);
    }
    received
}
