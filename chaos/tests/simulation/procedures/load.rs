//! A round of load that runs after each procedure, and must keep all guarantees whatever was lost before.
//!
//! All rounds use the same client ids, so each group still remembers what the others numbered in earlier rounds.

mod message;
mod publishers;
mod subscriber;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::{join_all, try_join_all};
use rand::seq::IndexedRandom as _;
use rollcall_chaos::api::AdminApi;
use rollcall_chaos::mqtt::link::MqttConnection;
use rollcall_chaos::mqtt::wire::ConnectPacket;
use rollcall_simulator::clock;
use rollcall_state::shard_map::{SLOT_COUNT, slot_of};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::nodes::POLL_INTERVAL;
use message::{COMMAND_TOPIC, GROUP_NAME, QOS2_FILTER};
use publishers::Qos2Publisher;
use subscriber::{Subscriber, SubscriberRole};

/// The number of QoS 2 publishers, of absent subscribers and of retained topics. Each has its own part of the slots, so
/// that up to this many shards have one of each.
const KEY_COUNT: u32 = 4;
const ONLINE_SUBSCRIBER_COUNT: u32 = 2;
/// How long a client waits to be accepted, or for its messages. It allows for a node to be declared down.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(20);

/// The clients of all rounds.
pub struct LoadRounds {
    /// The number of the current round, from 1.
    round: u32,
    publishers: Vec<Qos2Publisher>,
    subscribers: Vec<Subscriber>,
    /// The rounds whose messages may arrive again, because a recovery has lost their acknowledgements.
    repeatable_rounds: BTreeSet<u32>,
    pub checked_deliveries: u64,
}

impl LoadRounds {
    /// Declares the shared group, and asks for receipts. The sessions begin with the first round.
    pub async fn new(api: &AdminApi, node: usize) -> anyhow::Result<Self> {
        let group = json!({ "filter": QOS2_FILTER, "strategy": "client" });
        api.put(node, &format!("shared-groups/{GROUP_NAME}"), &group).await?;
        api.put(node, "receipts", &json!({ "topics": [format!("{COMMAND_TOPIC}/#")] })).await?;

        // A split gives the upper slots to the child, so the children have absent subscribers too.
        let absent = (0..KEY_COUNT).map(|part| (key_in_part("absent-", part, KEY_COUNT), SubscriberRole::Absent));
        let online = (0..ONLINE_SUBSCRIBER_COUNT)
            .map(|part| (key_in_part("online-", part, ONLINE_SUBSCRIBER_COUNT), SubscriberRole::Online));
        let others = [
            SubscriberRole::GroupMember,
            SubscriberRole::PersistentRetainedReader,
            SubscriberRole::CleanRetainedReader,
            SubscriberRole::EventReader,
            SubscriberRole::ReceiptReader,
        ];
        let subscribers = absent.chain(online).map(|(client_id, role)| Subscriber::new(client_id, role));
        Ok(LoadRounds {
            round: 0,
            publishers: (0..KEY_COUNT).map(Qos2Publisher::new).collect(),
            subscribers: subscribers.chain(others.map(Subscriber::in_random_shard)).collect(),
            repeatable_rounds: BTreeSet::new(),
            checked_deliveries: 0,
        })
    }

    /// Publishes a round on the nodes with these ports, and fails unless every subscriber gets its messages.
    pub async fn run_round(&mut self, ports: &[u16]) -> anyhow::Result<()> {
        self.publish_round(ports).await?;
        self.collect_round(ports).await
    }

    /// The first half of a round, after which the messages of the absent subscribers are still queued.
    pub async fn publish_round(&mut self, ports: &[u16]) -> anyhow::Result<()> {
        try_join_all(self.subscribers.iter_mut().map(|subscriber| subscriber.unsubscribe_from_retained(ports))).await?;
        self.publish(ports).await
    }

    /// The second half of a round, in which the absent subscribers return.
    pub async fn collect_round(&mut self, ports: &[u16]) -> anyhow::Result<()> {
        let round = self.round;
        let recipients = self.command_recipients();
        let absent = self.subscribers.iter_mut().filter(|subscriber| subscriber.role != SubscriberRole::Online);
        try_join_all(absent.map(|subscriber| subscriber.collect(ports, round, &recipients))).await?;

        let mut violations = Vec::new();
        for subscriber in &self.subscribers {
            match subscriber.check(round, &recipients, &self.repeatable_rounds) {
                Ok(count) => self.checked_deliveries += count,
                Err(violation) => violations.push(violation.to_string()),
            }
        }
        ensure!(violations.is_empty(), "in round {round} of the load:\n{}", violations.join("\n"));
        Ok(())
    }

    /// Runs a round that a recovery is about to lose in some groups, and in which sessions also begin, reconnect and make
    /// clean starts. Nodes may be unreachable meanwhile, so it need not succeed.
    pub async fn run_lost_round(&mut self, ports: &[u16]) {
        self.repeatable_rounds.insert(self.round + 1);
        self.subscribers.push(Subscriber::in_random_shard(SubscriberRole::Online));
        let round = async {
            try_join_all(self.publishers.iter_mut().map(|publisher| publisher.maybe_start_clean(ports))).await?;
            try_join_all(self.subscribers.iter_mut().map(|subscriber| subscriber.maybe_reconnect(ports))).await?;
            self.publish(ports).await?;
            self.collect_round(ports).await
        };
        let result = timeout(CLIENT_TIMEOUT, round).await.context("timed out").flatten();
        if let Err(error) = result {
            eprintln!("{:.3?}: the round before the recovery is incomplete: {error:#}", clock::now());
        }
        self.subscribers.iter_mut().for_each(Subscriber::abort_connection);
        self.subscribers.last_mut().unwrap().allow_loss_of_session();
    }

    /// Allows the messages of all rounds so far to arrive again.
    pub fn excuse_repeats(&mut self) {
        self.repeatable_rounds.extend(1..=self.round);
    }

    /// Begins a round, and returns when the online subscribers have all of it, including the wills.
    async fn publish(&mut self, ports: &[u16]) -> anyhow::Result<()> {
        self.round += 1;
        let round = self.round;
        try_join_all(self.subscribers.iter_mut().map(|subscriber| subscriber.prepare(ports))).await?;

        // The first will and event have lower numbers in the roster than the last ones of a lost round.
        let publishing = async {
            publishers::subscribe_and_crash(ports, round, 0).await?;
            let qos2 = try_join_all(self.publishers.iter_mut().map(|publisher| publisher.publish(ports, round)));
            tokio::try_join!(qos2, publishers::publish_at_qos1(ports, round))?;
            publishers::subscribe_and_crash(ports, round, 1).await
        };
        let publishing = async { timeout(CLIENT_TIMEOUT, publishing).await.context("a publisher has no answer")? };
        let online = self.subscribers.iter_mut().filter(|subscriber| subscriber.role == SubscriberRole::Online);
        let receiving = join_all(online.map(|subscriber| subscriber.collect(ports, round, &[])));
        let (published, received) = tokio::join!(publishing, receiving);
        published.and(received.into_iter().collect()).with_context(|| format!("in round {round} of the load"))
    }

    /// Returns the client ids for which a command causes a receipt.
    fn command_recipients(&self) -> Vec<String> {
        let roles = [SubscriberRole::Absent, SubscriberRole::Online];
        let recipients = self.subscribers.iter().filter(|subscriber| roles.contains(&subscriber.role));
        recipients.map(|subscriber| subscriber.client_id.clone()).collect()
    }
}

/// Returns a client id or topic whose slot is in the upper quarter of one of `part_count` equal parts of all slots.
pub fn key_in_part(prefix: &str, part: u32, part_count: u32) -> String {
    let end = (part + 1) * SLOT_COUNT / part_count;
    let slots = end - SLOT_COUNT / part_count / 4..end;
    (0..).map(|number| format!("{prefix}{number}")).find(|key| slots.contains(&slot_of(key).0)).unwrap()
}

/// Connects to random nodes until one accepts. Also returns whether the session is present.
pub async fn connect(ports: &[u16], packet: &ConnectPacket) -> anyhow::Result<(MqttConnection, bool)> {
    let deadline = Instant::now() + CLIENT_TIMEOUT;
    loop {
        let port = *ports.choose(&mut rand::rng()).unwrap();
        let attempt = async { MqttConnection::open(MqttConnection::dial(port).await?.0, packet).await };
        match attempt.await {
            Ok((connection, connack)) => return Ok((connection, connack.session_present)),
            Err(error) => ensure!(Instant::now() < deadline, "{} cannot connect: {error}", packet.client_id),
        }
        sleep(POLL_INTERVAL).await;
    }
}
