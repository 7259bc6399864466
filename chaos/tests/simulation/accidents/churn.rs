//! Clients that store larger messages and consume them a little later, so that the nodes compact and delete body files.
//!
//! The bodies of the [offline sessions](super::clients) lie between them and stay. So most files become sparse, and the
//! rewritten ones are small enough to be merged.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use parking_lot::Mutex;
use rand::seq::IndexedRandom as _;
use rollcall_chaos::mqtt::link::MqttConnection;
use rollcall_chaos::mqtt::wire::{self, AckReply, InboundPacket, MqttVersion};
use rollcall_util::retry::wait_until;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::clients::{PUBLISH_TIMEOUT, connect_packet, publish_and_wait, qos1_message};
use super::random_duration;

/// Each consumer gets the messages whose number is a multiple of its stride, so that neighbouring bodies are freed at
/// different times.
const CONSUMER_STRIDES: [u32; 3] = [1, 2, 4];
/// From a fraction of the smallest body file to more than its size. Consecutive messages take turns.
const PAYLOAD_BYTES: [usize; 7] = [200, 3_000, 600, 100, 1_500, 400, 5_000];
const PUBLISH_INTERVAL: Duration = Duration::from_millis(40);
/// Long enough for a snapshot to save a consumer's messages.
const MAX_ABSENCE_MS: u64 = 2_500;
/// A consumer disconnects once nothing has arrived for this long, or after this many messages.
const QUIET_TIME: Duration = Duration::from_millis(200);
const MAX_MESSAGES_PER_VISIT: usize = 60;
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
struct ChurnLedger {
    acknowledged: Vec<u32>,
    /// By consumer.
    received: [BTreeSet<u32>; CONSUMER_STRIDES.len()],
    /// The topic of a message that has arrived with another payload than it was published with.
    corrupt_topic: Option<String>,
    /// Whether a check is waiting for the consumers, which then reconnect at once.
    is_checking: bool,
}

impl ChurnLedger {
    /// Returns the consumers that lack any of `numbers`, each with such a number.
    fn missing_of(&self, numbers: &[u32]) -> Vec<(usize, u32)> {
        let deliveries = numbers.iter().flat_map(|number| consumers_of(*number).map(|consumer| (consumer, *number)));
        deliveries.filter(|(consumer, number)| !self.received[*consumer].contains(number)).collect()
    }
}

/// The running publisher and consumers.
pub struct Churn {
    ledger: Arc<Mutex<ChurnLedger>>,
    publisher: AbortHandle,
    tasks: JoinSet<()>,
}

impl Churn {
    pub async fn start(ports: &[u16]) -> anyhow::Result<Self> {
        let ledger = Arc::new(Mutex::new(ChurnLedger::default()));
        let mut tasks = JoinSet::new();
        for consumer in 0..CONSUMER_STRIDES.len() {
            create_session(ports[0], consumer).await?;
            tasks.spawn(keep_consuming(ports.to_vec(), consumer, ledger.clone()));
        }
        let publisher = tasks.spawn(keep_publishing(ports.to_vec(), ledger.clone()));
        Ok(Churn { ledger, publisher, tasks })
    }

    pub fn stop_publishing(&self) {
        self.publisher.abort();
    }

    /// Waits until the consumers have all messages that are acknowledged now. Returns their number.
    pub async fn check_all_arrive(&self) -> anyhow::Result<u64> {
        let acknowledged = self.ledger.lock().acknowledged.clone();
        let missing = || self.ledger.lock().missing_of(&acknowledged);
        self.ledger.lock().is_checking = true;
        if timeout(ARRIVAL_TIMEOUT, wait_until(POLL_INTERVAL, || missing().is_empty())).await.is_err() {
            bail!("P4: these consumers have not received these messages: {:?}", missing());
        }
        self.ledger.lock().is_checking = false;
        Ok(acknowledged.len() as u64)
    }

    /// Stops the clients. Fails if any payload was wrong, which no accident excuses.
    pub fn finish(mut self) -> anyhow::Result<()> {
        self.tasks.abort_all();
        let corrupt_topic = self.ledger.lock().corrupt_topic.take();
        ensure!(corrupt_topic.is_none(), "P4: a message has arrived with another payload: {corrupt_topic:?}");
        Ok(())
    }
}

fn consumers_of(number: u32) -> impl Iterator<Item = usize> {
    (0..CONSUMER_STRIDES.len()).filter(move |consumer| number.is_multiple_of(CONSUMER_STRIDES[*consumer]))
}

/// Returns a topic with one level for each consumer, which says whether the message is for it, and then the number.
fn topic_of(number: u32) -> String {
    let levels = CONSUMER_STRIDES.map(|stride| if number.is_multiple_of(stride) { "yes" } else { "no" });
    format!("churn/{}/{number}", levels.join("/"))
}

fn payload_of(number: u32) -> Vec<u8> {
    number.to_be_bytes().repeat(PAYLOAD_BYTES[number as usize % PAYLOAD_BYTES.len()] / size_of::<u32>())
}

fn random_port(ports: &[u16]) -> u16 {
    *ports.choose(&mut rand::rng()).unwrap()
}

async fn resume_session(port: u16, consumer: usize) -> anyhow::Result<MqttConnection> {
    let connect = connect_packet(format!("consumer-{consumer}"), true);
    Ok(timeout(PUBLISH_TIMEOUT, MqttConnection::connect(port, &connect)).await??)
}

async fn create_session(port: u16, consumer: usize) -> anyhow::Result<()> {
    let mut connection = resume_session(port, consumer).await?;
    wire::subscribe(connection.output(), MqttVersion::V5, 1, &format!("churn/{}yes/#", "+/".repeat(consumer)), 1);
    connection.flush().await?;
    ensure!(connection.receive().await? == InboundPacket::SubAck { codes: vec![1] }, "the subscription was refused");
    connection.disconnect().await;
    Ok(())
}

/// Publishes for ever, and moves to a random node after each failure.
async fn keep_publishing(ports: Vec<u16>, ledger: Arc<Mutex<ChurnLedger>>) {
    let connect = connect_packet("churn".to_owned(), false);
    let mut numbers = 0..;
    loop {
        sleep(QUIET_TIME).await;
        let connecting = timeout(PUBLISH_TIMEOUT, MqttConnection::connect(random_port(&ports), &connect));
        let Ok(Ok(mut connection)) = connecting.await else { continue };
        for number in &mut numbers {
            let message = qos1_message(&topic_of(number), payload_of(number));
            let Ok(Ok(())) = timeout(PUBLISH_TIMEOUT, publish_and_wait(&mut connection, &message)).await else { break };
            ledger.lock().acknowledged.push(number);
            sleep(PUBLISH_INTERVAL).await;
        }
    }
}

async fn keep_consuming(ports: Vec<u16>, consumer: usize, ledger: Arc<Mutex<ChurnLedger>>) {
    loop {
        let _ = timeout(random_duration(MAX_ABSENCE_MS), wait_until(POLL_INTERVAL, || ledger.lock().is_checking)).await;
        if consume(random_port(&ports), consumer, &ledger).await.is_err() {
            sleep(QUIET_TIME).await;
        }
    }
}

/// Resumes a session, and acknowledges some or all of its messages.
async fn consume(port: u16, consumer: usize, ledger: &Mutex<ChurnLedger>) -> anyhow::Result<()> {
    let mut connection = resume_session(port, consumer).await?;
    for _ in 0..rand::random_range(1..=MAX_MESSAGES_PER_VISIT) {
        let Ok(packet) = timeout(QUIET_TIME, connection.receive()).await else { break };
        let InboundPacket::Publish(message) = packet? else { bail!("the session was disconnected") };
        let number = message.topic.rsplit('/').next().and_then(|level| level.parse().ok());
        match number.filter(|number| message.payload == payload_of(*number)) {
            Some(number) => _ = ledger.lock().received[consumer].insert(number),
            None => ledger.lock().corrupt_topic = Some(message.topic),
        }
        wire::reply(connection.output(), AckReply::PubAck(message.packet_id));
        connection.flush().await?;
    }
    connection.disconnect().await;
    Ok(())
}
