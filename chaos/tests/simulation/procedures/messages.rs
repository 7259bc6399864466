//! Stores numbered messages for offline sessions, and keeps track of which must arrive.
//!
//! The sessions subscribe once, and stay away until the end of the run.

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use rand::seq::IndexedRandom as _;
use rollcall_simulator::clock;
use tokio::time::{sleep, timeout};

use crate::accidents::clients::{self, PUBLISH_INTERVAL, PUBLISH_TIMEOUT, SESSION_COUNT};

/// A message that must reach every session.
pub struct AcknowledgedMessage {
    number: u32,
    /// The MQTT port of the node that has acknowledged it.
    pub port: u16,
    pub acknowledged_at: Duration,
}

#[derive(Default)]
struct PublisherState {
    /// The ports on which to publish. Without any, the publisher waits.
    ports: Vec<u16>,
    acknowledged: Vec<AcknowledgedMessage>,
}

pub struct MessageLedger {
    publisher: Arc<Mutex<PublisherState>>,
}

impl MessageLedger {
    /// Creates the sessions, stores `backlog` messages, and starts a publisher that has no ports yet.
    pub async fn start(port: u16, backlog: u32) -> anyhow::Result<Self> {
        let ledger = MessageLedger { publisher: Arc::default() };
        try_join_all((0..SESSION_COUNT).map(|session| clients::create_offline_session(port, session))).await?;
        clients::publish(port, 0..backlog).await?;
        let message = |number| AcknowledgedMessage { number, port, acknowledged_at: clock::now() };
        ledger.publisher.lock().acknowledged.extend((0..backlog).map(message));
        tokio::spawn(keep_publishing(ledger.publisher.clone(), backlog));
        Ok(ledger)
    }

    pub fn publish_on(&self, ports: Vec<u16>) {
        self.publisher.lock().ports = ports;
    }

    /// Stops publishing, and waits until the last message has its answer.
    pub async fn pause(&self) {
        self.publish_on(Vec::new());
        sleep(PUBLISH_TIMEOUT).await;
    }

    /// Stops expecting the messages whose loss the manual announces.
    pub fn excuse(&self, is_excused: impl Fn(&AcknowledgedMessage) -> bool) {
        self.publisher.lock().acknowledged.retain(|message| !is_excused(message));
    }

    /// Fails if a session does not get an acknowledged message. Returns the number of deliveries that were checked.
    pub async fn check_all_arrive(&self, port: u16) -> anyhow::Result<u64> {
        self.pause().await;
        let collected = try_join_all((0..SESSION_COUNT).map(|session| clients::collect(port, session))).await?;
        let publisher = self.publisher.lock();
        let numbers = publisher.acknowledged.iter().map(|message| message.number);
        let is_lost = |number: &u32| collected.iter().any(|received| !received.contains(number));
        let lost: Vec<u32> = numbers.filter(is_lost).collect();
        ensure!(lost.is_empty(), "P4: {} of {} messages are lost: {lost:?}", lost.len(), publisher.acknowledged.len());
        Ok((publisher.acknowledged.len() * SESSION_COUNT) as u64)
    }
}

async fn keep_publishing(publisher: Arc<Mutex<PublisherState>>, first_number: u32) {
    for number in first_number.. {
        let port = publisher.lock().ports.choose(&mut rand::rng()).copied();
        if let Some(port) = port
            && let Ok(Ok(())) = timeout(PUBLISH_TIMEOUT, clients::publish(port, number..number + 1)).await
        {
            publisher.lock().acknowledged.push(AcknowledgedMessage { number, port, acknowledged_at: clock::now() });
        }
        sleep(PUBLISH_INTERVAL).await;
    }
}
