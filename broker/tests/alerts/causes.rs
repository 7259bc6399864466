//! Faults and loads that make alerts fire.
//!
//! A function that returns a guard keeps its fault active until the guard is dropped.

use std::fs;
use std::future::Future;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use reqwest::Method;
use rollcall_chaos::net::FaultyNetwork;
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::put;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::forwarding::{NumberedLoad, set_sink};
use rollcall_testkit::node::TestNode;
use rollcall_testkit::samples::{fetch_samples, sum_samples};
use rollcall_testkit::wait::until;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::{Interval, MissedTickBehavior, interval};

/// The number of idle clients, which exist so that a limit can be set just above the connection count.
pub const IDLE_CLIENT_COUNT: usize = 300;
/// The number of clients that time out together. The alert needs more than ten, and more than 5 % of all clients.
const SILENT_CLIENT_COUNT: usize = 40;
/// The number of clients in the presence group. The alert needs ten of them to go offline.
pub const GROUP_CLIENT_COUNT: usize = 30;

/// A task that runs clients until it is dropped.
pub struct BackgroundLoad(JoinHandle<()>);

impl BackgroundLoad {
    fn spawn(task: impl Future<Output = ()> + Send + 'static) -> Self {
        BackgroundLoad(tokio::spawn(task))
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
    let mut clients = Vec::new();
    for number in 0..IDLE_CLIENT_COUNT {
        clients.push(RawClient::connect(node, &ClientOptions::v5(format!("staying-{number}"))).await);
    }
    clients
}

/// Creates a presence group, and keeps its clients connected to any of `nodes` until the result is dropped.
pub async fn connect_group(cluster: &TestCluster, nodes: &[usize]) -> Vec<BackgroundLoad> {
    let status = put(cluster, "presence-groups/north", json!({"client_id": "north-*"})).await;
    assert!(status.is_success(), "{status}");
    let nodes: Vec<SocketAddr> = nodes.iter().map(|node| cluster.nodes[*node].mqtt()).collect();
    let clients = (0..GROUP_CLIENT_COUNT).map(|number| BackgroundLoad::spawn(stay_connected(nodes.clone(), number)));
    let clients = clients.collect();
    wait_until_group_is_online(cluster).await;
    clients
}

/// Connects a client of the group, and tries the next node whenever it is refused or disconnected.
async fn stay_connected(nodes: Vec<SocketAddr>, number: usize) {
    let options = ClientOptions::v5(format!("north-{number}"));
    let mut pace = rate_limiter(Duration::from_millis(100));
    for node in nodes.iter().cycle().skip(number) {
        pace.tick().await;
        if let Ok((mut client, ack)) = RawClient::try_connect(*node, &options).await
            && ack.reason == ReasonCode::Success
        {
            client.wait_for_close(Duration::from_secs(3_600)).await;
        }
    }
}

pub async fn wait_until_group_is_online(cluster: &TestCluster) {
    for node in &cluster.nodes {
        until("all clients of the group are online", HANG_TIMEOUT, || async {
            let samples = fetch_samples(&node.api()).await;
            let online = sum_samples(&samples, "rollcall_group_clients", &[("state", "online")]);
            if online == GROUP_CLIENT_COUNT as f64 { Ok(()) } else { Err(format!("{online} are online")) }
        })
        .await;
    }
}

/// Keeps connecting clients with a keep alive of one second that never send a packet.
pub fn cause_keep_alive_timeouts(node: SocketAddr) -> BackgroundLoad {
    BackgroundLoad::spawn(async move {
        loop {
            let mut silent = Vec::new();
            for number in 0..SILENT_CLIENT_COUNT {
                silent
                    .push(RawClient::connect(node, &ClientOptions::v5(format!("silent-{number}")).keep_alive(1)).await);
            }
            for client in &mut silent {
                client.wait_for_close(HANG_TIMEOUT).await;
            }
        }
    })
}

/// Keeps connecting with a client id that is too long.
pub fn cause_refused_connections(node: SocketAddr) -> BackgroundLoad {
    BackgroundLoad::spawn(async move {
        let mut pace = rate_limiter(Duration::from_millis(50));
        loop {
            let refused = RawClient::try_connect(node, &ClientOptions::v5("x".repeat(200))).await;
            assert!(refused.is_ok(), "expected a CONNACK");
            pace.tick().await;
        }
    })
}

/// Floods a subscriber that never reads.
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

/// Keeps publishing to an offline session, so that its shard keeps appending log entries.
pub fn cause_shard_writes(node: SocketAddr) -> BackgroundLoad {
    BackgroundLoad::spawn(async move {
        let mut offline_client = RawClient::connect(node, &ClientOptions::v5("absent").persistent()).await;
        offline_client.subscribe("queue", QoS::AtLeastOnce).await;
        offline_client.disconnect().await;
        let mut publisher = RawClient::connect(node, &ClientOptions::v5("steady")).await;
        loop {
            publisher.publish("queue", b"one more", QoS::AtLeastOnce).await;
        }
    })
}

/// Sets the cluster's connection limit to 5 % above the number of idle clients and those of the group.
pub async fn limit_connections(node: &TestNode) {
    let clients = IDLE_CLIENT_COUNT + GROUP_CLIENT_COUNT;
    let limits = json!({"max_connections": clients + clients / 20});
    let response = node.api().request(Method::PUT, "/api/v1/limits", Some(&limits)).await.expect("HTTP request failed");
    assert!(response.status().is_success(), "{}", response.status());
}

/// Restarts a follower with a file in place of the directory of its presence history. Returns the path of that file.
pub async fn block_presence_history(cluster: &mut TestCluster, net: &FaultyNetwork) -> PathBuf {
    let follower = cluster.follower().await;
    let node = &mut cluster.nodes[follower];
    node.kill();
    let path = node.spec.data_dir.join("presence");
    if path.exists() {
        fs::remove_dir_all(&path).expect("failed to remove presence history");
    }
    fs::write(&path, "").expect("failed to write file");
    node.spawn();
    net.register_process(follower, node.pid());
    cluster.wait_until_all_ready().await;
    path
}

/// Connects more one-time clients with long usernames than a presence history of 1 MiB can hold.
pub async fn fill_presence_history(node: SocketAddr) {
    let username = "u".repeat(1_000);
    for number in 0..900 {
        let options = ClientOptions::v5(format!("once-{number}")).username(&username);
        // A node refuses clients while its short lease has expired, which a busy machine can cause.
        let client = until("a client is accepted", HANG_TIMEOUT, || async {
            let (client, ack) = RawClient::try_connect(node, &options).await.map_err(|error| error.to_string())?;
            if ack.reason == ReasonCode::Success { Ok(client) } else { Err(format!("{ack:?}")) }
        });
        client.await.disconnect().await;
    }
}

/// Queues messages for a disabled sink.
pub async fn fill_disabled_sink(cluster: &TestCluster) {
    set_sink(cluster, "off", json!({"type": "file", "messages": ["meters/#"], "enabled": false})).await;
    NumberedLoad { messages: 3_000, duration: Duration::ZERO }.publish(cluster).await.expect("publisher task failed");
}

/// Makes a shared group give up on a message, which then waits in a group for dead letters that has no members.
pub async fn cause_unread_dead_letter(cluster: &TestCluster) {
    let jobs = json!({"filter": "jobs", "ack_timeout": "100ms", "max_deliveries": 1});
    for (name, group) in [("failed", json!({"filter": "$dead-letter/workers/#"})), ("workers", jobs)] {
        let status = put(cluster, &format!("shared-groups/{name}"), group).await;
        assert!(status.is_success(), "{status}");
    }
    let node = cluster.nodes[0].mqtt();
    let mut worker = RawClient::connect(node, &ClientOptions::v5("worker")).await;
    worker.subscribe("$share/workers/jobs", QoS::AtLeastOnce).await;
    RawClient::connect(node, &ClientOptions::v5("dispatcher")).await.publish("jobs", b"1", QoS::AtLeastOnce).await;
    worker.next_message_without_ack().await;
}

/// Adds a webhook that replays all events to a closed port.
pub async fn add_unreachable_sink(node: &TestNode) {
    let sink = json!({"type": "webhook", "url": "http://127.0.0.1:1/", "after": 0});
    let response =
        node.api().request(Method::PUT, "/api/v1/sinks/nobody", Some(&sink)).await.expect("HTTP request failed");
    assert!(response.status().is_success(), "{}", response.status());
}

/// Restores the original open-file limit of a process when dropped.
pub struct LoweredFileLimit(Pid, Rlimit);

/// Lowers the node's open-file limit to 5 % above its current number of open files.
pub async fn lower_file_limit(node: &TestNode) -> LoweredFileLimit {
    let open = sum_samples(&fetch_samples(&node.api()).await, "process_open_fds", &[]) as u64;
    let pid = Pid::from_raw(node.pid() as i32).expect("invalid process id");
    // Keep the hard limit, which the node inherited from this process.
    let lowered = Rlimit { current: Some(open + open / 20), ..getrlimit(Resource::Nofile) };
    let before = prlimit(Some(pid), Resource::Nofile, lowered).expect("failed to lower open-file limit");
    LoweredFileLimit(pid, before)
}

impl Drop for LoweredFileLimit {
    fn drop(&mut self) {
        prlimit(Some(self.0), Resource::Nofile, self.1).expect("failed to restore open-file limit");
    }
}
