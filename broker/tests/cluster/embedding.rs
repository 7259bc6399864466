//! Tests of the broker as a library: in-process nodes with a custom authenticator and authorizer.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rollcall::{
    AccessRequest, Authenticator, Authorizer, BoxFuture, Builder, ClientAuthorizer, Login, NodeHandle, Principal,
    Proof, Refusal, StartError,
};
use rumqttc::{
    AsyncClient, ConnectReturnCode, ConnectionError, Event, EventLoop, MqttOptions, Packet, QoS, SubscribeReasonCode,
};
use tokio::time::timeout;

/// A generous timeout that only catches hangs.
const HANG_TIMEOUT: Duration = Duration::from_secs(120);

/// Accepts `sensor-*` with the password `right`, and leaves other users to the broker.
struct SensorAuthenticator;

impl Authenticator for SensorAuthenticator {
    fn authenticate<'a>(&'a self, login: Login<'a>) -> BoxFuture<'a, Result<Option<Proof>, Refusal>> {
        Box::pin(async move {
            let Some(username) = login.request.username.as_deref().filter(|name| name.starts_with("sensor-")) else {
                return Ok(None);
            };
            let is_valid = login.request.password.as_deref() == Some(b"right");
            if is_valid { Ok(Some(Proof::of_user(username))) } else { Err(Refusal::NotAuthenticated) }
        })
    }
}

/// Lets each user use the topics below its name.
struct OwnTopicsAuthorizer;

struct TopicPrefix(String);

impl Authorizer for OwnTopicsAuthorizer {
    fn for_client(self: Arc<Self>, client: Principal<'_>, _allows_by_default: bool) -> Arc<dyn ClientAuthorizer> {
        Arc::new(TopicPrefix(format!("{}/", client.username.unwrap_or_default())))
    }
}

impl ClientAuthorizer for TopicPrefix {
    fn cached(&self, _request: AccessRequest<'_>) -> Option<bool> {
        None
    }

    fn authorize<'a>(&'a self, request: AccessRequest<'a>) -> BoxFuture<'a, Result<bool, Refusal>> {
        Box::pin(async move {
            Ok(match request {
                AccessRequest::Connect => true,
                AccessRequest::Subscribe { filter, .. } => filter.starts_with(&self.0),
                AccessRequest::Publish { topic, .. } | AccessRequest::Receive { topic, .. } => {
                    topic.starts_with(&self.0)
                }
            })
        })
    }
}

/// Returns a builder with timeouts that are long enough for a busy machine.
fn builder() -> Builder {
    rollcall::builder().set("cluster.claim_timeout", "30s").set("cluster.rpc_timeout", "3s")
}

fn mqtt_address(node: &NodeHandle) -> SocketAddr {
    node.listener_address("tcp").expect("default listener is missing")
}

struct TestClient {
    requests: AsyncClient,
    events: EventLoop,
}

impl TestClient {
    async fn connect(node: &NodeHandle, id: &str, username: &str, password: &str) -> Result<Self, ConnectReturnCode> {
        let mut options = MqttOptions::new(id, "127.0.0.1", mqtt_address(node).port());
        options.set_credentials(username, password);
        let (requests, mut events) = AsyncClient::new(options, 10);
        events.network_options.set_connection_timeout(HANG_TIMEOUT.as_secs());
        match events.poll().await {
            Ok(Event::Incoming(Packet::ConnAck(_))) => Ok(TestClient { requests, events }),
            Err(ConnectionError::ConnectionRefused(code)) => Err(code),
            other => panic!("{other:?} instead of a CONNACK"),
        }
    }

    async fn next_packet(&mut self) -> Packet {
        loop {
            let event = timeout(HANG_TIMEOUT, self.events.poll()).await.expect("timed out").expect("connection failed");
            if let Event::Incoming(packet) = event {
                return packet;
            }
        }
    }

    /// Returns whether the subscription was granted.
    async fn subscribe(&mut self, filter: &str) -> bool {
        self.requests.subscribe(filter, QoS::AtLeastOnce).await.expect("event loop has stopped");
        let Packet::SubAck(ack) = self.next_packet().await else { panic!("no SUBACK") };
        ack.return_codes != [SubscribeReasonCode::Failure]
    }
}

#[tokio::test]
async fn custom_authenticator_runs_before_configured_methods() {
    let data_dir = tempfile::tempdir().unwrap();
    let node = builder()
        .set("node.data_dir", data_dir.path().join("data").display())
        .set("listeners.tcp.bind", "127.0.0.1:0")
        .set("http.bind", "127.0.0.1:0")
        .set("cluster.rpc_bind", "127.0.0.1:0")
        .authenticator(SensorAuthenticator)
        .start()
        .await
        .unwrap();
    timeout(HANG_TIMEOUT, node.ready()).await.unwrap();

    assert_eq!(TestClient::connect(&node, "a", "sensor-1", "right").await.err(), None);
    let refused = TestClient::connect(&node, "b", "sensor-1", "wrong").await.err();
    assert_eq!(refused, Some(ConnectReturnCode::BadUserNamePassword));
    // Not a sensor, so it falls through to `access.anonymous`.
    assert_eq!(TestClient::connect(&node, "c", "visitor", "any").await.err(), None);
    timeout(HANG_TIMEOUT, node.shutdown()).await.unwrap();
}

#[tokio::test]
async fn embedded_cluster_routes_authorized_messages_between_nodes() {
    let data_dir = tempfile::tempdir().unwrap();
    let starting =
        builder().authenticator(SensorAuthenticator).authorizer(OwnTopicsAuthorizer).start_cluster(3, data_dir.path());
    let cluster = timeout(HANG_TIMEOUT, starting).await.unwrap().unwrap();

    let mut subscriber = TestClient::connect(&cluster.nodes[0], "subscriber", "sensor-1", "right").await.unwrap();
    assert!(!subscriber.subscribe("sensor-2/#").await);
    assert!(subscriber.subscribe("sensor-1/#").await);
    let mut publisher = TestClient::connect(&cluster.nodes[2], "publisher", "sensor-1", "right").await.unwrap();
    publisher.requests.publish("sensor-1/temperature", QoS::AtLeastOnce, false, "21").await.unwrap();
    assert!(matches!(publisher.next_packet().await, Packet::PubAck(_)));
    let Packet::Publish(message) = subscriber.next_packet().await else { panic!("no PUBLISH") };
    assert_eq!(message.payload, "21");

    drop((subscriber, publisher));
    timeout(HANG_TIMEOUT, cluster.shutdown()).await.unwrap();
}

#[tokio::test]
async fn unknown_config_key_is_named_in_the_error() {
    let Err(StartError::Configuration(problems)) = builder().set("listener.port", 1883).start().await else {
        panic!("the configuration was accepted");
    };
    assert!(problems.to_string().contains("listener.port"), "{problems}");
}

/// `cargo xtask lint --long` runs this.
#[cfg(not(feature = "kafka"))]
#[tokio::test]
async fn build_without_kafka_names_the_feature_when_a_kafka_sink_is_defined() {
    let data_dir = tempfile::tempdir().unwrap();
    let cluster = timeout(HANG_TIMEOUT, builder().start_cluster(1, data_dir.path())).await.unwrap().unwrap();
    let api = ApiClient::new(cluster.nodes[0].http_address().port());
    let sink = json!({ "type": "kafka", "url": "kafka://127.0.0.1:1", "topic": "a" });
    let source = json!({ "type": "kafka_source", "url": "kafka://127.0.0.1:1", "topics": ["a"], "topic": "a" });
    for definition in [sink, source] {
        for (method, path) in [(Method::PUT, "/api/v1/sinks/kafka"), (Method::POST, "/api/v1/sinks/kafka/check")] {
            let response = api.request(method, path, Some(&definition)).await.unwrap();
            assert_eq!(response.status(), StatusCode::UNPROCESSABLE_ENTITY);
            let problem = response.text().await.unwrap();
            assert!(problem.contains("built without the feature kafka"), "{problem}");
        }
    }
    timeout(HANG_TIMEOUT, cluster.shutdown()).await.unwrap();
}
