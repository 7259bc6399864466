//! Finds out what the clients of a scenario can do on the broker that is running.

use std::collections::BTreeSet;

use rollcall_proto::packet::Publish;
use rollcall_proto::packet::QoS::{AtLeastOnce, AtMostOnce};
use rollcall_testkit::client::{ClientOptions, RawClient, new_publish};
use rollcall_testkit::tunnel;
use rustls::version::{TLS12, TLS13};

use super::generate::{ClientSpec, ImportScenario};
use crate::import::pki::OpensslPki;

const TOPICS: [&str; 6] = ["public/news", "public/a/b", "users/ann", "users/pump", "users/eve", "secret"];

/// One thing that a client could do on a broker, or that it was refused.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Observation {
    pub kind: &'static str,
    /// Indexes of the scenario's clients: the observed one, followed by the publisher if it received a message.
    pub clients: Vec<usize>,
    topic: String,
}

impl Observation {
    fn new(kind: &'static str, client: usize, topic: &str) -> Self {
        Observation { kind, clients: vec![client], topic: topic.into() }
    }

    /// Creates the observation that a message was delivered. Its payload is the index of its publisher, unless it comes
    /// from the remote broker.
    fn from_message(kind: &'static str, receiver: Option<usize>, message: &Publish) -> Self {
        let publisher = String::from_utf8_lossy(&message.payload).parse().ok();
        Observation { kind, clients: receiver.into_iter().chain(publisher).collect(), topic: message.topic.to_string() }
    }

    pub fn describe(&self, scenario: &ImportScenario) -> String {
        let clients: Vec<_> = self.clients.iter().map(|index| &scenario.clients[*index]).collect();
        format!("{} {}: {clients:?}", self.kind, self.topic)
    }
}

/// Lets every client of the scenario connect, subscribe and publish, and returns what succeeded and what was delivered.
pub async fn observe_clients(scenario: &ImportScenario, pki: &OpensslPki) -> BTreeSet<Observation> {
    let mut observations = BTreeSet::new();
    let mut connected = Vec::new();
    for (index, client) in scenario.clients.iter().enumerate() {
        let connection = connect(scenario, client, pki).await;
        observations.insert(Observation::new(if connection.is_some() { "connects" } else { "is refused" }, index, ""));
        connected.extend(connection.map(|connection| (index, connection)));
    }
    if connected.is_empty() {
        return observations;
    }
    let mut remote = None;
    if let Some([plain, _]) = scenario.remote_addresses {
        let mut observer = RawClient::connect(plain, &ClientOptions::v5("observer")).await;
        observer.retain("sync/in", b"ready").await;
        remote = Some(observer);
    }
    for (_, client) in &mut connected {
        client.subscribe("#", AtMostOnce).await;
        if remote.is_some() {
            client.messages_before(b"ready").await;
        }
    }
    if let Some(remote) = &mut remote {
        for topic in TOPICS {
            remote.publish(topic, b"far", AtLeastOnce).await;
            remote.publish(&format!("site/{topic}"), b"far", AtLeastOnce).await;
        }
        remote.publish("sync/in", b"end", AtLeastOnce).await;
        record_deliveries("is bridged", &mut connected, &mut observations).await;
        remote.subscribe("#", AtMostOnce).await;
    }
    for (index, client) in &mut connected {
        let own = [format!("clients/{}", scenario.clients[*index].id), "clients/ann".to_owned()];
        for topic in TOPICS.into_iter().chain(own.iter().map(String::as_str)) {
            if !client.publish_with(new_publish(topic, index.to_string(), AtLeastOnce)).await.is_error() {
                observations.insert(Observation::new("publishes", *index, topic));
            }
        }
    }
    connected[0].1.publish("sync/out", b"end", AtLeastOnce).await;
    record_deliveries("receives", &mut connected, &mut observations).await;
    if let Some(remote) = &mut remote {
        let messages = remote.messages_before(b"end").await;
        observations.extend(
            messages
                .iter()
                .filter(|message| !is_sync_message(message))
                .map(|message| Observation::from_message("is bridged", None, message)),
        );
    }
    observations
}

fn is_sync_message(message: &Publish) -> bool {
    message.topic.starts_with("sync/")
}

async fn record_deliveries(
    kind: &'static str,
    connected: &mut [(usize, RawClient)],
    observations: &mut BTreeSet<Observation>,
) {
    for (index, client) in connected {
        let messages = client.messages_before(b"end").await;
        observations.extend(
            messages
                .iter()
                .filter(|message| !is_sync_message(message))
                .map(|message| Observation::from_message(kind, Some(*index), message)),
        );
    }
}

async fn connect(scenario: &ImportScenario, client: &ClientSpec, pki: &OpensslPki) -> Option<RawClient> {
    let listener = &scenario.listeners[client.listener];
    let version = if client.uses_tls12 { &TLS12 } else { &TLS13 };
    let tls = listener.is_tls.then(|| pki.client_config(version, client.certificate.map(|name| (name, name))));
    let address = match (listener.is_websocket, tls) {
        (true, tls) => tunnel::websocket(listener.address, client.path, tls).await,
        (false, Some(tls)) => tunnel::tls(listener.address, tls).await,
        (false, None) => listener.address,
    };
    let options = ClientOptions {
        username: client.username.map(Into::into),
        password: client.password.map(Into::into),
        ..ClientOptions::v5(&*client.id)
    };
    let (connection, connack) = RawClient::try_connect(address, &options).await.ok()?;
    (!connack.reason.is_error()).then_some(connection)
}
