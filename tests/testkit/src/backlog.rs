//! Queues a large backlog for offline sessions and drains it. It checks order and completeness, measures memory and
//! disk usage, and checks that disk space is reclaimed.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rollcall_proto::packet::{Packet, QoS};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::client::{ClientOptions, RawClient, Received};
use crate::cluster::TestCluster;
use crate::footprint::{disk_usage_bytes, peak_memory_bytes};
use crate::wait::until;

/// The maximum number of unacknowledged messages per publisher.
const MAX_IN_FLIGHT: u32 = 200;
const PUBLISHER_COUNT: usize = 8;
/// How many sessions are connected at the same time.
const MAX_CONCURRENT_SESSIONS: usize = 32;
/// How long a message or an acknowledgement may take while the nodes work as fast as they can.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the nodes may take to free the log after the backlog is drained.
const DISK_RECLAIM_TIMEOUT: Duration = Duration::from_secs(120);

/// What may remain on disk: one log file, and snapshots that are too small to be worth rewriting.
const MAX_RESIDUAL_DISK_BYTES: u64 = 128 << 20;

/// The size of a backlog test.
#[derive(Debug, Clone, Copy)]
pub struct BacklogScenario {
    pub nodes: u16,
    pub sessions: u32,
    /// The number of messages per session.
    pub messages: u32,
    pub payload_bytes: usize,
    /// The value of `inbox.max_memory`: how much of the backlog a node keeps in memory.
    pub inbox_memory_bytes: u64,
}

/// The times and resources that a backlog test needed. Each size is the maximum over the nodes.
#[derive(Debug)]
pub struct BacklogReport {
    pub backlog: BacklogScenario,
    pub queue_time: Duration,
    pub drain_time: Duration,
    pub peak_memory_bytes: u64,
    pub disk_before_bytes: u64,
    pub disk_full_bytes: u64,
    pub disk_after_bytes: u64,
}

impl BacklogScenario {
    /// Starts a cluster and runs the test. Panics if a message is lost, duplicated or reordered, or if disk space is
    /// not reclaimed.
    pub async fn run(self, log_progress: fn(&str)) -> BacklogReport {
        let settings = [
            format!("inbox.max_memory={}B", self.inbox_memory_bytes),
            format!("inbox.max_messages={}", self.messages),
            "inbox.max_bytes=1GiB".to_owned(),
        ];
        let cluster = TestCluster::start_with(self.nodes, &settings.each_ref().map(String::as_str)).await;
        self.create_offline_sessions(&cluster).await;
        let disk_before_bytes = max_disk_usage(&cluster);
        log_progress(&format!("{} sessions are offline; {} of disk", self.sessions, format_mib(disk_before_bytes)));
        let started = Instant::now();
        self.queue(&cluster).await;
        let queue_time = started.elapsed();
        let disk_full_bytes = max_disk_usage(&cluster);
        let total = u64::from(self.sessions) * u64::from(self.messages);
        log_progress(&format!(
            "{total} messages are queued after {queue_time:.1?}; {} of disk",
            format_mib(disk_full_bytes)
        ));
        let started = Instant::now();
        self.drain(&cluster).await;
        let drain_time = started.elapsed();
        log_progress(&format!("all were delivered in {drain_time:.1?}"));
        let peak_memory_bytes =
            cluster.nodes.iter().map(|node| peak_memory_bytes(node.pid())).max().unwrap_or_default();
        let disk_after_bytes = until("disk space is reclaimed", DISK_RECLAIM_TIMEOUT, || {
            let now = max_disk_usage(&cluster);
            let is_reclaimed = now <= disk_before_bytes + MAX_RESIDUAL_DISK_BYTES;
            async move { if is_reclaimed { Ok(now) } else { Err(format_mib(now)) } }
        })
        .await;
        BacklogReport {
            backlog: self,
            queue_time,
            drain_time,
            peak_memory_bytes,
            disk_before_bytes,
            disk_full_bytes,
            disk_after_bytes,
        }
    }

    async fn create_offline_sessions(self, cluster: &TestCluster) {
        for_each_session(self.sessions, cluster, move |session, node| async move {
            let mut client = RawClient::connect(node, &session_options(session)).await;
            client.subscribe(&topic(session), QoS::AtLeastOnce).await;
            client.disconnect().await;
        })
        .await;
    }

    async fn queue(self, cluster: &TestCluster) {
        let mut publishing = JoinSet::new();
        for publisher in 0..PUBLISHER_COUNT {
            let node = cluster.nodes[publisher % cluster.nodes.len()].mqtt();
            let options = ClientOptions::v5(format!("publisher-{publisher}"));
            let sessions = (publisher as u32..self.sessions).step_by(PUBLISHER_COUNT);
            publishing.spawn(async move {
                let mut client = RawClient::connect(node, &options).await;
                let mut in_flight = 0;
                for number in 0..self.messages {
                    for session in sessions.clone() {
                        client.publish_without_waiting(&topic(session), &self.body(number)).await;
                        in_flight += 1;
                        while in_flight >= MAX_IN_FLIGHT {
                            expect_puback(&mut client).await;
                            in_flight -= 1;
                        }
                    }
                }
                for _ in 0..in_flight {
                    expect_puback(&mut client).await;
                }
            });
        }
        publishing.join_all().await;
    }

    async fn drain(self, cluster: &TestCluster) {
        for_each_session(self.sessions, cluster, move |session, node| async move {
            let (mut client, ack) = RawClient::try_connect(node, &session_options(session)).await.expect("no CONNACK");
            assert!(ack.session_present, "{session}");
            for number in 0..self.messages {
                let message = client.next_message(MESSAGE_TIMEOUT).await;
                assert_eq!(&message.payload[..4], number.to_be_bytes(), "session {session}");
                assert_eq!(message.payload.len(), self.payload_bytes.max(4));
            }
            client.disconnect().await;
        })
        .await;
    }

    fn body(self, number: u32) -> Vec<u8> {
        let mut body = vec![number as u8; self.payload_bytes.max(4)];
        body[..4].copy_from_slice(&number.to_be_bytes());
        body
    }
}

/// Runs `act` for each session with limited concurrency, and spreads the sessions over the nodes.
async fn for_each_session<F>(sessions: u32, cluster: &TestCluster, act: impl Fn(u32, std::net::SocketAddr) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_SESSIONS));
    let mut tasks = JoinSet::new();
    for session in 0..sessions {
        let permit = permits.clone().acquire_owned().await.expect("the semaphore is never closed");
        let acting = act(session, cluster.nodes[session as usize % cluster.nodes.len()].mqtt());
        tasks.spawn(async move {
            acting.await;
            drop(permit);
        });
    }
    tasks.join_all().await;
}

fn session_options(session: u32) -> ClientOptions {
    ClientOptions::v5(format!("absent-{session}")).persistent()
}

fn topic(session: u32) -> String {
    format!("backlog/of/{session}")
}

async fn expect_puback(client: &mut RawClient) {
    match client.receive(MESSAGE_TIMEOUT).await {
        Received::Packet(Packet::PubAck(_)) => {}
        other => panic!("{other:?} came instead of a PUBACK"),
    }
}

fn max_disk_usage(cluster: &TestCluster) -> u64 {
    cluster.nodes.iter().map(|node| disk_usage_bytes(&node.spec.data_dir)).max().unwrap_or_default()
}

fn format_mib(bytes: u64) -> String {
    format!("{:.0} MiB", bytes as f64 / f64::from(1 << 20))
}

impl fmt::Display for BacklogReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let BacklogScenario { nodes, sessions, messages, payload_bytes, inbox_memory_bytes } = self.backlog;
        let total = f64::from(sessions) * f64::from(messages);
        writeln!(out, "{total} messages of {payload_bytes} B for {sessions} absent sessions, {nodes} nodes")?;
        writeln!(out, "queued   {:>10.1?}  {:>8.0}/s", self.queue_time, total / self.queue_time.as_secs_f64())?;
        writeln!(out, "drained  {:>10.1?}  {:>8.0}/s", self.drain_time, total / self.drain_time.as_secs_f64())?;
        writeln!(
            out,
            "memory   {:>10}  at most, inbox.max_memory {}",
            format_mib(self.peak_memory_bytes),
            format_mib(inbox_memory_bytes)
        )?;
        let before = format_mib(self.disk_before_bytes);
        let full = format_mib(self.disk_full_bytes);
        let after = format_mib(self.disk_after_bytes);
        writeln!(out, "disk     {before:>10}  before, {full} full, {after} after")
    }
}
