//! A CONNECT that is closed, or older than the session's connection, displaces nobody, whatever it has waited for (P11).

use std::net::SocketAddr;
use std::time::Duration;

use rollcall_harness::http_server::{HttpServer, Request};
use rollcall_proto::packet::{Packet, QoS};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, Received};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::{event_summary, events_of_client};
use rollcall_testkit::wait::until;
use tokio::sync::watch;

use crate::PROFILE;

/// How long a device waits for its CONNACK.
const CONNACK_TIMEOUT: Duration = Duration::from_secs(1);
const CLOSED_ATTEMPTS: &str = "rollcall_client_refused_total{reason=\"tcp_closed\"}";

/// A cluster whose authentication server answers the user `slow` only while `is_answering` is set.
struct SlowLogins {
    cluster: TestCluster,
    is_answering: watch::Sender<bool>,
    _server: HttpServer,
}

impl SlowLogins {
    async fn start(nodes: u16) -> Self {
        let (is_answering, answering) = watch::channel(false);
        let server = HttpServer::start(move |request: Request| {
            let mut answering = answering.clone();
            async move {
                let is_slow = String::from_utf8_lossy(request.body()).contains("slow");
                drop(answering.wait_for(|is_answering| *is_answering || !is_slow).await);
                r#"{"result":"allow"}"#
            }
        })
        .await;
        let url = format!("access.http.url=http://127.0.0.1:{}/", server.port());
        let cluster = PROFILE.start_with(nodes, &[&url, "access.http.timeout=30s"]).await;
        SlowLogins { cluster, is_answering, _server: server }
    }
}

fn device(username: &str) -> ClientOptions {
    ClientOptions::v5("pump").credentials(username, "secret").will("state", b"offline")
}

async fn send_connect(node: SocketAddr, options: &ClientOptions) -> RawClient {
    let mut client = RawClient::open_tcp(node, options.version).await.expect("the node listens");
    client.send(&Packet::Connect(Box::new(options.to_packet()))).await.expect("the connection is open");
    client
}

async fn connect_without_answer(node: SocketAddr, options: &ClientOptions) -> RawClient {
    let mut client = send_connect(node, options).await;
    assert!(matches!(client.receive(CONNACK_TIMEOUT).await, Received::TimedOut));
    client
}

async fn assert_is_refused(mut attempt: RawClient) {
    match attempt.receive(HANG_TIMEOUT).await {
        Received::Packet(Packet::ConnAck(ack)) => assert_eq!(ack.reason, ReasonCode::ServerUnavailable),
        other => panic!("{other:?} instead of a CONNACK"),
    }
}

async fn assert_is_only_connection(cluster: &TestCluster, connection: &mut RawClient) {
    connection.ping().await;
    let events = events_of_client(&cluster.agreed_events().await, "pump");
    assert_eq!(events.iter().map(event_summary).collect::<Vec<_>>(), ["client.connected"]);
}

async fn wait_for_closed_attempts(cluster: &TestCluster, count: f64) {
    until("the closed attempts are counted", HANG_TIMEOUT, || async {
        let counted = cluster.nodes[0].api().metric(CLOSED_ATTEMPTS).await;
        if counted >= count { Ok(()) } else { Err(counted.to_string()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_attempts_with_open_sockets_lose_to_a_newer_connection_on_any_node() {
    let SlowLogins { cluster, is_answering, _server } = SlowLogins::start(3).await;
    let same_node = connect_without_answer(cluster.nodes[0].mqtt(), &device("slow")).await;
    let other_node = connect_without_answer(cluster.nodes[1].mqtt(), &device("slow")).await;
    let mut newer = RawClient::connect(cluster.nodes[0].mqtt(), &device("quick")).await;
    is_answering.send_replace(true);
    assert_is_refused(same_node).await;
    assert_is_refused(other_node).await;
    assert_is_only_connection(&cluster, &mut newer).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_attempt_ends_without_its_authentication_and_displaces_nobody() {
    let SlowLogins { cluster, is_answering, _server } = SlowLogins::start(1).await;
    let mut connected = RawClient::connect(cluster.nodes[0].mqtt(), &device("quick")).await;
    let mut attempt = connect_without_answer(cluster.nodes[0].mqtt(), &device("slow")).await;
    attempt.send(&Packet::PingReq).await.expect("the connection is open");
    drop(attempt);
    wait_for_closed_attempts(&cluster, 1.0).await;
    is_answering.send_replace(true);
    assert_is_only_connection(&cluster, &mut connected).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn publish_behind_a_slow_connect_arrives_although_its_client_has_left() {
    let SlowLogins { cluster, is_answering, _server } = SlowLogins::start(1).await;
    let node = cluster.nodes[0].mqtt();
    let mut server = RawClient::connect(node, &ClientOptions::v5("server").credentials("quick", "secret")).await;
    server.subscribe("#", QoS::AtMostOnce).await;
    let mut sensor = send_connect(node, &device("slow")).await;
    sensor.publish("reading", b"21", QoS::AtMostOnce).await;
    sensor.send_raw(&[0xE0, 0]).await.expect("the connection is open");
    drop(sensor);
    assert_eq!(server.try_next_message(2 * CONNACK_TIMEOUT).await, None);
    is_answering.send_replace(true);
    assert_eq!(server.next_message(HANG_TIMEOUT).await.payload, "21");
}

/// Only Linux says how long data has waited in a socket.
#[cfg(target_os = "linux")]
#[apply(simulated!)]
async fn connect_that_waited_in_the_socket_of_a_paused_node_loses_to_a_newer_one() {
    let mut cluster = PROFILE.start(3).await;
    let paused = cluster.follower().await;
    let options = ClientOptions::v5("pump");
    cluster.nodes[paused].pause();
    let older = connect_without_answer(cluster.nodes[paused].mqtt(), &options).await;
    let mut newer = RawClient::connect(cluster.nodes[cluster.others(paused)[0]].mqtt(), &options).await;
    cluster.nodes[paused].resume();
    assert_is_refused(older).await;
    assert_is_only_connection(&cluster, &mut newer).await;
}

#[apply(simulated!)]
async fn passwords_of_closed_sockets_are_not_checked() {
    const ATTEMPT_COUNT: u16 = 20;
    let mut cluster = PROFILE.start_with(1, &["listeners.tcp.anonymous=false"]).await;
    cluster.nodes[0].pause();
    for number in 0..ATTEMPT_COUNT {
        drop(send_connect(cluster.nodes[0].mqtt(), &device(&format!("stranger-{number}"))).await);
    }
    // The last close is still on the simulated network.
    tokio::time::sleep(Duration::from_millis(100)).await;
    cluster.nodes[0].resume();
    // A checked password would be counted as wrong instead.
    wait_for_closed_attempts(&cluster, ATTEMPT_COUNT.into()).await;
}

#[apply(simulated!)]
async fn client_that_is_still_sending_gets_the_disconnect_of_a_takeover() {
    let cluster = PROFILE.start(1).await;
    let options = ClientOptions::v5("twin");
    let mut old = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
    let _new = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
    for _ in 0..10 {
        old.send(&Packet::PingReq).await.expect("the connection was reset");
    }
    let disconnect = old.wait_for_close(HANG_TIMEOUT).await.expect("closed without DISCONNECT");
    assert_eq!(disconnect.reason, ReasonCode::SessionTakenOver);
}
