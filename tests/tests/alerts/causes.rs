//! What goes wrong, each for as long as the value lives that it is given as.

use std::future::Future;
use std::net::SocketAddr;
use std::time::Duration;

use reqwest::Method;
use rollcall_proto::packet::QoS;
use rollcall_tests::client::{ClientOptions, RawClient, HANG_TIMEOUT};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::forwarding::{NumberedLoad, set_sink};
use rollcall_tests::node::TestNode;
use rollcall_tests::samples::{fetch_samples, sum_samples};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::{Interval, MissedTickBehavior, interval};

/// Clients that stay and do nothing, so that limits near their number mean something.
pub const IDLE_CLIENTS: usize = 300;
/// Clients that fall silent at the same time: more than ten and a twentieth are an alert.
const SILENT_CLIENTS: usize = 40;

/// Clients at work until this is dropped.
pub struct BackgroundLoad(JoinHandle<()>);

impl BackgroundLoad {
    fn spawn(spawn: impl Future<Output = ()> + Send + 'static) -> Self {
        BackgroundLoad(tokio::spawn(spawn))
    }
}

impl Drop for BackgroundLoad {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Limits the rate of a load, without catching up after a delay.
fn rate_limiter(period: Duration) -> Interval {
    let mut pace = interval(period);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    pace
}

pub async fn connect_idle_clients(node: SocketAddr) -> Vec<RawClient> {
    let mut staying = Vec::new();
    for number in 0..IDLE_CLIENTS {
        staying.push(RawClient::connect(node, &ClientOptions::v5(format!("staying-{number}"))).await);
    }
    staying
}

/// They promise a sign of life each second, and give none.
pub fn cause_keep_alive_timeouts(node: SocketAddr) -> BackgroundLoad {
    BackgroundLoad::spawn(async move {
        loop {
            let mut silent = Vec::new();
            for number in 0..SILENT_CLIENTS {
                silent.push(RawClient::connect(node, &ClientOptions::v5(format!("silent-{number}")).keep_alive(1)).await);
            }
            for client in &mut silent {
                client.wait_for_close(HANG_TIMEOUT).await;
            }
        }
    })
}

pub fn cause_refused_connections(node: SocketAddr) -> BackgroundLoad {
    BackgroundLoad::spawn(async move {
        let mut pace = rate_limiter(Duration::from_millis(50));
        loop {
            let refused = RawClient::try_connect(node, &ClientOptions::v5("x".repeat(200))).await;
            assert!(refused.is_ok(), "it is told so");
            pace.tick().await;
        }
    })
}

/// One reads nothing of what another publishes.
pub fn cause_dropped_messages(node: SocketAddr) -> BackgroundLoad {
    BackgroundLoad::spawn(async move {
        let mut subscriber = RawClient::connect(node, &ClientOptions::v5("deaf")).await;
        subscriber.subscribe("much", QoS::AtMostOnce).await;
        let mut publisher = RawClient::connect(node, &ClientOptions::v5("loud")).await;
        let payload = vec![0; 100_000];
        let mut pace = rate_limiter(Duration::from_millis(5));
        loop {
            publisher.publish_without_waiting("much", &payload).await;
            pace.tick().await;
        }
    })
}

/// One entry after the other for a shard's log.
pub fn cause_shard_writes(node: SocketAddr) -> BackgroundLoad {
    BackgroundLoad::spawn(async move {
        let mut absent = RawClient::connect(node, &ClientOptions::v5("absent").persistent()).await;
        absent.subscribe("queue", QoS::AtLeastOnce).await;
        absent.disconnect().await;
        let mut publisher = RawClient::connect(node, &ClientOptions::v5("steady")).await;
        loop {
            publisher.publish("queue", b"one more", QoS::AtLeastOnce).await;
        }
    })
}

/// The cluster may hold hardly more connections than those who stay.
pub async fn limit_connections(node: &TestNode) {
    let limits = json!({"max_connections": IDLE_CLIENTS + IDLE_CLIENTS / 20});
    let answer = node.api().request(Method::PUT, "/api/v1/limits", Some(&limits)).await.expect("an answer");
    assert!(answer.status().is_success(), "{}", answer.status());
}

/// Messages wait for a sink that is switched off.
pub async fn fill_disabled_sink(cluster: &TestCluster) {
    set_sink(cluster, "off", json!({"type": "file", "messages": ["meters/#"], "enabled": false})).await;
    NumberedLoad { messages: 3_000, duration: Duration::ZERO }.publish(cluster).await.expect("they are acknowledged");
}

/// All events there were so far go where nobody listens.
pub async fn add_unreachable_sink(node: &TestNode) {
    let sink = json!({"type": "webhook", "url": "http://127.0.0.1:1/", "after": 0});
    let answer = node.api().request(Method::PUT, "/api/v1/sinks/nobody", Some(&sink)).await.expect("an answer");
    assert!(answer.status().is_success(), "{}", answer.status());
}

/// A process that may open hardly more files than it has open.
pub struct LoweredFileLimit(Pid, Rlimit);

pub async fn lower_file_limit(node: &TestNode) -> LoweredFileLimit {
    let open = sum_samples(&fetch_samples(&node.api()).await, "process_open_fds", &[]) as u64;
    let pid = Pid::from_raw(node.pid() as i32).expect("a process id");
    // The hard limit stays, which is what this process has too.
    let fewer = Rlimit { current: Some(open + open / 20), ..getrlimit(Resource::Nofile) };
    let before = prlimit(Some(pid), Resource::Nofile, fewer).expect("its limit can be lowered");
    LoweredFileLimit(pid, before)
}

impl Drop for LoweredFileLimit {
    fn drop(&mut self) {
        prlimit(Some(self.0), Resource::Nofile, self.1).expect("its limit can be raised again");
    }
}
