//! Clients of two tenants with the same client ids and topics, and a stranger who tries to get into one, for P19.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout_at};

use crate::access::registry::{PASSWORD, PASSWORD_HASH};
use crate::history::RunTime;
use crate::history::tenant::TenantObservation;
use crate::load::LoadContext;
use crate::load::recorded::{RESPONSE_TIMEOUT, clean_connect};
use crate::mqtt::link::{ConnectionError, MqttConnection};
use crate::mqtt::wire::{self, AckReply, ConnectPacket, InboundPacket, Login, MqttVersion, PublishPacket, WillMessage};

/// Each has a user of the same name. The clients of the first always resume their sessions, and those of the second often end theirs.
pub const TENANTS: [&str; 2] = ["red", "blue"];
const STRANGER_NAME: &str = "stranger";
const TWIN_FILTERS: [&str; 4] = ["#", "$share/twins/twins/+", "$events/#", "$receipts/#"];
const SESSION_TAKEN_OVER: u8 = 0x8E;
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Creates the users, which switches tenants on, and lets the subscriber of all events see theirs.
pub async fn create(context: &LoadContext) -> anyhow::Result<()> {
    let policy = json!({ "effect": "allow", "actions": ["sub"], "resources": ["$tenant/#"], "client_id": "*watcher" });
    context.api.put(0, "policies/events-of-tenants", &policy).await?;
    for tenant in TENANTS {
        context
            .api
            .put(0, &format!("users/{tenant}"), &json!({ "password_hash": PASSWORD_HASH, "tenant": tenant }))
            .await?;
    }
    Ok(())
}

/// A client that has the same id as one of the other tenant.
struct Twin {
    context: LoadContext,
    tenant: &'static str,
    client_id: String,
    /// When the broker last accepted a connection.
    connected_at: Option<RunTime>,
    /// Whether an attempt to connect has had no answer, so that a node may yet act on it.
    has_unanswered_connect: bool,
    has_received: bool,
}

/// Runs one twin until the workload stops and it has received something, and then ends its session.
pub async fn run_twin(context: LoadContext, number: usize, mut rng: SmallRng) {
    let tenant = TENANTS[number % TENANTS.len()];
    let client_id = format!("twin-{}", number / TENANTS.len());
    let mut twin =
        Twin { context, tenant, client_id, connected_at: None, has_unanswered_connect: false, has_received: false };
    while twin.context.is_running() || !twin.has_received {
        match twin.visit(&mut rng).await {
            Err(ConnectionError::Protocol(violation)) => {
                twin.context.recorder.record_finding(format!("a twin received {violation}"))
            }
            Err(ConnectionError::Disconnected(SESSION_TAKEN_OVER)) if !twin.has_unanswered_connect => {
                record(&twin.context, TenantObservation::TakenOver { tenant, at: twin.context.recorder.now() });
            }
            Ok(()) | Err(_) => {}
        }
        sleep(Duration::from_millis(rng.random_range(20..800))).await;
    }
    while MqttConnection::connect(random_port(&twin.context, &mut rng), &twin.clean_connect()).await.is_err() {
        sleep(RETRY_DELAY).await;
    }
}

impl Twin {
    fn clean_connect(&self) -> ConnectPacket {
        let login = Login { username: self.tenant.into(), password: PASSWORD.into() };
        ConnectPacket { login: Some(login), ..clean_connect(self.client_id.clone(), MqttVersion::V5) }
    }

    async fn connect(&mut self, rng: &mut SmallRng) -> Result<MqttConnection, ConnectionError> {
        let always_resumes = self.tenant == TENANTS[0];
        let will = WillMessage {
            qos: 1,
            retain: true,
            topic: "twins/will".into(),
            payload: self.tenant.into(),
            delay_secs: 0,
        };
        let clean_start = !always_resumes && rng.random_bool(0.5);
        let connect =
            ConnectPacket { clean_start, session_expiry_secs: 3_600, will: Some(will), ..self.clean_connect() };
        let (stream, _) = MqttConnection::dial(random_port(&self.context, rng)).await?;
        let (link, connack) =
            MqttConnection::open(stream, &connect).await.inspect_err(|_| self.has_unanswered_connect = true)?;
        let at = self.context.recorder.now();
        if let Some(since) = self.connected_at.replace(at).filter(|_| always_resumes) {
            record(
                &self.context,
                TenantObservation::Resumed { tenant: self.tenant, since, at, is_present: connack.session_present },
            );
        }
        Ok(link)
    }

    /// Connects, subscribes to everything, publishes, and leaves with or without its will.
    async fn visit(&mut self, rng: &mut SmallRng) -> Result<(), ConnectionError> {
        let mut link = self.connect(rng).await?;
        wire::subscribe_all(link.output(), MqttVersion::V5, 1, &TWIN_FILTERS, 1);
        for packet_id in 2..5 {
            let topic = format!("twins/{}", rng.random_range(0..3));
            let message = PublishPacket { retain: rng.random_bool(0.3), ..new_message(topic, self.tenant, packet_id) };
            wire::publish(link.output(), MqttVersion::V5, &message);
        }
        let deadline = Instant::now() + Duration::from_millis(rng.random_range(300..2_000));
        while let Some(packet) = receive_until(&self.context, &mut link, self.tenant, deadline).await? {
            self.has_received |= matches!(packet, InboundPacket::Publish(_));
        }
        if rng.random_bool(0.5) {
            link.disconnect().await;
        }
        Ok(())
    }
}

/// Tries, without a login, to take a twin's client id, and to read and write its topics.
pub async fn run_stranger(context: LoadContext, number: usize, mut rng: SmallRng) {
    while context.is_running() {
        let impostor = clean_connect(format!("$tenant/{}/twin-0", TENANTS[0]), MqttVersion::V5);
        let has_succeeded = MqttConnection::connect(random_port(&context, &mut rng), &impostor).await.is_ok();
        record(&context, TenantObservation::Intrusion { attempt: "take a twin's id", has_succeeded });
        if let Err(ConnectionError::Protocol(violation)) = intrude(&context, number, &mut rng).await {
            context.recorder.record_finding(format!("a stranger received {violation}"));
        }
        context.sleep_random(&mut rng, 20..300).await;
    }
}

async fn intrude(context: &LoadContext, number: usize, rng: &mut SmallRng) -> Result<(), ConnectionError> {
    let connect = clean_connect(format!("{STRANGER_NAME}-{number}"), MqttVersion::V5);
    let mut link = MqttConnection::connect(random_port(context, rng), &connect).await?;
    wire::subscribe_all(link.output(), MqttVersion::V5, 1, &["$tenant/+/twins/#", "twins/#", "+/+/twins/#"], 1);
    wire::publish(
        link.output(),
        MqttVersion::V5,
        &new_message(format!("$tenant/{}/twins/0", TENANTS[0]), STRANGER_NAME, 2),
    );
    wire::publish(link.output(), MqttVersion::V5, &new_message("twins/0".into(), STRANGER_NAME, 3));
    let deadline = Instant::now() + RESPONSE_TIMEOUT / 4;
    while let Some(packet) = receive_until(context, &mut link, STRANGER_NAME, deadline).await? {
        let (attempt, code) = match packet {
            InboundPacket::SubAck { codes } => ("subscribe", codes[0]),
            InboundPacket::PubAck(ack) if ack.packet_id == 2 => ("publish", ack.code),
            _ => continue,
        };
        record(context, TenantObservation::Intrusion { attempt, has_succeeded: code < wire::MIN_FAILURE_CODE });
    }
    link.disconnect().await;
    Ok(())
}

/// Returns the next packet, or `None` at the deadline. A message is recorded and acknowledged.
async fn receive_until(
    context: &LoadContext,
    link: &mut MqttConnection,
    receiver: &'static str,
    deadline: Instant,
) -> Result<Option<InboundPacket>, ConnectionError> {
    link.flush().await?;
    let Ok(packet) = timeout_at(deadline, link.receive()).await else { return Ok(None) };
    let packet = packet?;
    if let InboundPacket::Disconnect { code, .. } = packet {
        return Err(ConnectionError::Disconnected(code));
    }
    if let InboundPacket::Publish(message) = &packet {
        if message.qos > 0 {
            wire::reply(link.output(), AckReply::PubAck(message.packet_id));
        }
        let text = String::from_utf8_lossy(&message.payload).into_owned();
        let sender = match serde_json::from_str::<Value>(&text) {
            // Some events have no username. The twins are the only clients that a tenant may learn about.
            Ok(event) if event["clientid"].as_str().is_some_and(|id| id.starts_with("twin-")) => {
                event["username"].as_str().unwrap_or(receiver).to_owned()
            }
            Ok(_) | Err(_) => text,
        };
        record(context, TenantObservation::Message { receiver, topic: message.topic.clone(), sender });
    }
    Ok(Some(packet))
}

fn new_message(topic: String, sender: &str, packet_id: u16) -> PublishPacket {
    PublishPacket { qos: 1, duplicate: false, retain: false, packet_id, topic, payload: sender.into() }
}

fn random_port(context: &LoadContext, rng: &mut SmallRng) -> u16 {
    context.mqtt_ports[context.random_node(rng)]
}

fn record(context: &LoadContext, observation: TenantObservation) {
    context.recorder.update(|history| history.tenants.push(observation));
}
