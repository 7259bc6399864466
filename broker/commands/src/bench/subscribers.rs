//! The subscribers of a benchmark. Each is a task that receives, counts and acknowledges messages.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rollcall_proto::packet::Packet;
use rollcall_util::watch::{WatchExt as _, WatchReceiverExt as _};
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::client::BenchClient;
use super::error::BenchError;
use super::payload::ReceiveStats;
use super::tasks::{join_tasks, run_concurrently};

/// How long subscribers wait for duplicates after the last expected message.
const DUPLICATE_WAIT_TIME: Duration = Duration::from_millis(200);

/// Counts the delivered messages of one publisher, for end-to-end flow control, which MQTT does not provide.
#[derive(Default)]
pub struct ArrivalCounter {
    /// The sum over all subscribers.
    pub count: AtomicU64,
    /// Wakes the publisher when more have arrived.
    pub changed: Notify,
}

/// What all subscribers of a benchmark have in common.
#[derive(Clone)]
pub struct SubscriberSettings {
    /// The origin of the timestamps in the payloads.
    pub run_started: Instant,
    /// The latency of messages that were sent within this time after `run_started` is ignored.
    pub warm_up: Duration,
    /// One counter per publisher, if publishers need flow control.
    pub arrivals: Option<Arc<[ArrivalCounter]>>,
}

/// Running subscribers.
pub struct SubscriberTasks {
    tasks: JoinSet<Result<(BenchClient, ReceiveStats), BenchError>>,
    /// Each task stops when its sender is dropped.
    stop_signals: Vec<oneshot::Sender<()>>,
    received: watch::Receiver<u64>,
}

impl SubscriberTasks {
    /// Starts a task for each of `clients`, which have subscribed already.
    pub fn spawn(clients: Vec<BenchClient>, settings: &SubscriberSettings) -> SubscriberTasks {
        let (counter, received) = watch::channel(0);
        let mut tasks = JoinSet::new();
        let mut stop_signals = Vec::new();
        for client in clients {
            let (stop, stopped) = oneshot::channel();
            stop_signals.push(stop);
            tasks.spawn(receive_until_stopped(client, settings.clone(), counter.clone(), stopped));
        }
        SubscriberTasks { tasks, stop_signals, received }
    }

    /// Returns how many messages all subscribers together have received so far.
    pub fn received(&self) -> u64 {
        self.received.get()
    }

    /// Waits until `expected` messages have been received, or until none has arrived for `idle_timeout`.
    pub async fn wait_for(&mut self, expected: u64, idle_timeout: Duration) {
        while self.received.get_and_update() < expected {
            if !matches!(timeout(idle_timeout, self.received.changed()).await, Ok(Ok(()))) {
                return;
            }
        }
    }

    /// Disconnects the subscribers, and returns what they have received.
    pub async fn finish(self) -> Result<ReceiveStats, BenchError> {
        sleep(DUPLICATE_WAIT_TIME).await;
        drop(self.stop_signals);
        let mut total = ReceiveStats::default();
        let mut clients = Vec::new();
        for (client, stats) in join_tasks(self.tasks).await? {
            total.merge(stats);
            clients.push(client);
        }
        run_concurrently(clients.into_iter().map(BenchClient::disconnect)).await?;
        Ok(total)
    }
}

async fn receive_until_stopped(
    mut client: BenchClient,
    settings: SubscriberSettings,
    counter: watch::Sender<u64>,
    mut stopped: oneshot::Receiver<()>,
) -> Result<(BenchClient, ReceiveStats), BenchError> {
    let mut stats = ReceiveStats::with_warm_up(settings.warm_up);
    let mut reported = HashMap::new();
    loop {
        let before = stats.received;
        receive_buffered(&mut client, &mut stats, settings.run_started).await?;
        if stats.received > before {
            counter.send_modify(|total| *total += stats.received - before);
        }
        if let Some(arrivals) = &settings.arrivals {
            report_arrivals(&stats, &mut reported, arrivals);
        }
        tokio::select! {
            filled = client.read_more() => filled?,
            _ = &mut stopped => return Ok((client, stats)),
        }
    }
}

/// Adds each publisher's progress since the last call, which `reported` holds, to its counter.
fn report_arrivals(stats: &ReceiveStats, reported: &mut HashMap<u32, u64>, arrivals: &[ArrivalCounter]) {
    for (publisher, next) in stats.progress() {
        let before = reported.insert(publisher, next).unwrap_or_default();
        if let Some(arrived) = arrivals.get(publisher as usize).filter(|_| next > before) {
            arrived.count.fetch_add(next - before, Ordering::Relaxed);
            arrived.changed.notify_one();
        }
    }
}

/// Reads the messages that have arrived already, and acknowledges them.
pub async fn receive_buffered(
    client: &mut BenchClient,
    stats: &mut ReceiveStats,
    run_started: Instant,
) -> Result<(), BenchError> {
    while let Some(packet) = client.try_next_packet()? {
        // A message with the retain flag was stored before the subscription, so an interrupted run has left it.
        if let Packet::Publish(message) = &packet
            && !message.retain
        {
            stats.record(&message.payload, run_started);
        }
        client.enqueue_ack(&packet);
    }
    client.flush().await
}
