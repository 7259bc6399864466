//! Measurements that only make sense on an idle machine. Only the `timing` target has them.

use std::time::{Duration, Instant};

use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::footprint::wake_up_count;
use rollcall_testkit::wait::until;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::PROFILE;
use crate::transports::{is_closed_by_peer, start_with_listener};

const MEASUREMENT_WINDOW: Duration = Duration::from_secs(2);
/// The limit on an idle node's wake-ups, over all its threads. It has about 20 per second, and would have about 50 if
/// tasks polled for work every 100 ms.
const MAX_WAKE_UPS_PER_SECOND: u64 = 35;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_node_rarely_wakes_up() {
    let cluster = PROFILE.start(1).await;
    let node = &cluster.nodes[0];
    let mut client = RawClient::connect(node.mqtt(), &ClientOptions::v5("sensor").persistent()).await;
    client.subscribe("commands/sensor", QoS::AtLeastOnce).await;
    until("the node is idle", HANG_TIMEOUT * 3, || async {
        let before = wake_up_count(node.pid());
        sleep(MEASUREMENT_WINDOW).await;
        // The count falls when a thread ends.
        let each_second =
            wake_up_count(node.pid()).checked_sub(before).ok_or("a thread has ended")? / MEASUREMENT_WINDOW.as_secs();
        if each_second <= MAX_WAKE_UPS_PER_SECOND { Ok(()) } else { Err(format!("{each_second} wake-ups per second")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn websocket_handshake_counts_toward_connect_timeout() {
    const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
    let (_cluster, address) = start_with_listener(&["listeners.other.type=ws", "session.connect_timeout=4s"]).await;
    let started = Instant::now();
    let mut stream = TcpStream::connect(address).await.expect("failed to connect");
    sleep(CONNECT_TIMEOUT * 3 / 4).await;
    let request = format!(
        "GET /mqtt HTTP/1.1\r\nHost: {address}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
         Sec-WebSocket-Protocol: mqtt\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.expect("failed to send upgrade request");
    let mut response = String::new();
    while !response.ends_with("\r\n\r\n") {
        response.push(char::from(stream.read_u8().await.expect("failed to read response")));
    }
    assert!(response.starts_with("HTTP/1.1 101"), "{response}");
    assert!(
        is_closed_by_peer(&mut stream).await && started.elapsed() >= CONNECT_TIMEOUT,
        "the connection is closed, but not before the timeout"
    );
    assert!(started.elapsed() < CONNECT_TIMEOUT * 3 / 2, "{:?}", started.elapsed());
}
