//! What goes wrong, each for as long as the value lives that it is given as.

use std::future::Future;
use std::net::SocketAddr;
use std::time::Duration;

use reqwest::Method;
use rollcall_proto::packet::QoS;
use rollcall_tests::client::{Options, RawClient, SOON};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::forwarding::{Numbered, set_sink};
use rollcall_tests::node::Node;
use rollcall_tests::samples::{samples, sum};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::{Interval, MissedTickBehavior, interval};

/// Clients that stay and do nothing, so that limits near their number mean something.
pub const STAYING: usize = 300;
/// Clients that fall silent at the same time: more than ten and a twentieth are an alert.
const SILENT: usize = 40;

/// Clients at work until this is dropped.
pub struct Clients(JoinHandle<()>);

impl Clients {
    fn work(work: impl Future<Output = ()> + Send + 'static) -> Self {
        Clients(tokio::spawn(work))
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Limits the rate of a load, without catching up after a delay.
fn paced(period: Duration) -> Interval {
    let mut pace = interval(period);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    pace
}

pub async fn stay(node: SocketAddr) -> Vec<RawClient> {
    let mut staying = Vec::new();
    for number in 0..STAYING {
        staying.push(RawClient::connect(node, &Options::v5(format!("staying-{number}"))).await);
    }
    staying
}

/// They promise a sign of life each second, and give none.
pub fn fall_silent(node: SocketAddr) -> Clients {
    Clients::work(async move {
        loop {
            let mut silent = Vec::new();
            for number in 0..SILENT {
                silent.push(RawClient::connect(node, &Options::v5(format!("silent-{number}")).keep_alive(1)).await);
            }
            for client in &mut silent {
                client.closed(SOON).await;
            }
        }
    })
}

pub fn are_refused(node: SocketAddr) -> Clients {
    Clients::work(async move {
        let mut pace = paced(Duration::from_millis(50));
        loop {
            let refused = RawClient::try_connect(node, &Options::v5("x".repeat(200))).await;
            assert!(refused.is_ok(), "it is told so");
            pace.tick().await;
        }
    })
}

/// One reads nothing of what another publishes.
pub fn read_nothing(node: SocketAddr) -> Clients {
    Clients::work(async move {
        let mut subscriber = RawClient::connect(node, &Options::v5("deaf")).await;
        subscriber.subscribe("much", QoS::AtMostOnce).await;
        let mut publisher = RawClient::connect(node, &Options::v5("loud")).await;
        let payload = vec![0; 100_000];
        let mut pace = paced(Duration::from_millis(5));
        loop {
            publisher.publish_without_waiting("much", &payload).await;
            pace.tick().await;
        }
    })
}

/// One entry after the other for a shard's log.
pub fn fill_a_queue(node: SocketAddr) -> Clients {
    Clients::work(async move {
        let mut absent = RawClient::connect(node, &Options::v5("absent").persistent()).await;
        absent.subscribe("queue", QoS::AtLeastOnce).await;
        absent.disconnect().await;
        let mut publisher = RawClient::connect(node, &Options::v5("steady")).await;
        loop {
            publisher.publish("queue", b"one more", QoS::AtLeastOnce).await;
        }
    })
}

/// The cluster may hold hardly more connections than those who stay.
pub async fn limit_connections(node: &Node) {
    let limits = json!({"max_connections": STAYING + STAYING / 20});
    let answer = node.api().request(Method::PUT, "/api/v1/limits", Some(&limits)).await.expect("an answer");
    assert!(answer.status().is_success(), "{}", answer.status());
}

/// Messages wait for a sink that is switched off.
pub async fn pile_up(cluster: &TestCluster) {
    set_sink(cluster, "off", json!({"type": "file", "messages": ["meters/#"], "enabled": false})).await;
    Numbered { messages: 3_000, lasting: Duration::ZERO }.publish(cluster).await.expect("they are acknowledged");
}

/// All events there were so far go where nobody listens.
pub async fn give_to_nobody(node: &Node) {
    let sink = json!({"type": "webhook", "url": "http://127.0.0.1:1/", "after": 0});
    let answer = node.api().request(Method::PUT, "/api/v1/sinks/nobody", Some(&sink)).await.expect("an answer");
    assert!(answer.status().is_success(), "{}", answer.status());
}

/// A process that may open hardly more files than it has open.
pub struct FewFiles(Pid, Rlimit);

pub async fn few_files(node: &Node) -> FewFiles {
    let open = sum(&samples(&node.api()).await, "process_open_fds", &[]) as u64;
    let pid = Pid::from_raw(node.pid() as i32).expect("a process id");
    // The hard limit stays, which is what this process has too.
    let fewer = Rlimit { current: Some(open + open / 20), ..getrlimit(Resource::Nofile) };
    let before = prlimit(Some(pid), Resource::Nofile, fewer).expect("its limit can be lowered");
    FewFiles(pid, before)
}

impl Drop for FewFiles {
    fn drop(&mut self) {
        prlimit(Some(self.0), Resource::Nofile, self.1).expect("its limit can be raised again");
    }
}
