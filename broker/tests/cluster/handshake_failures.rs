//! Failed handshakes are counted by reason, logged once with their likely cause, and reported by health.

use std::net::SocketAddr;

use rollcall_testkit::authority::TestCa;
use rollcall_testkit::client::HANG_TIMEOUT;
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::samples::{fetch_samples, sum_samples};
use rollcall_testkit::tunnel::connect_tls;
use rollcall_testkit::wait::until;
use rustls::version::TLS13;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::health::wait_for_warning;
use crate::transports::{CONNECT_BYTES, start_with_listener, start_with_tls_listener};

const ATTEMPT_COUNT: usize = 3;
const PROXY_V1_HEADER: &[u8] = b"PROXY TCP4 192.0.2.7 192.0.2.1 4711 1883\r\n";
/// The header of a load balancer's own connection, such as a health check.
const PROXY_V2_LOCAL_HEADER: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";

/// Sends `bytes` on several connections, and waits until the node has closed each.
async fn send_repeatedly(address: SocketAddr, bytes: &[u8]) {
    for _ in 0..ATTEMPT_COUNT {
        let mut stream = TcpStream::connect(address).await.expect("failed to connect");
        // The node may reset the connection at any point.
        let _ = stream.write_all(bytes).await;
        let _ = stream.shutdown().await;
        let _ = stream.read_to_end(&mut Vec::new()).await;
    }
}

async fn assert_reported(cluster: &TestCluster, listener: &str, reason: &str) {
    let node = &cluster.nodes[0];
    until(&format!("{listener} reports {reason}"), HANG_TIMEOUT, || async {
        let labels = [("listener", listener), ("reason", reason)];
        let count = sum_samples(&fetch_samples(&node.api()).await, "rollcall_handshake_failures_total", &labels);
        let mut lines = node.log_lines("likely_cause");
        lines.retain(|line| labels.iter().all(|(name, value)| line.contains(&format!("\"{name}\":\"{value}\""))));
        let is_right = count as usize == ATTEMPT_COUNT && lines.len() == usize::from(reason != "closed");
        if is_right { Ok(()) } else { Err(format!("{count} are counted, and the log has {lines:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_protocols_and_rejected_certificate_are_told_apart() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let (cluster, tls) = start_with_tls_listener(&TestCa::new(dir.path(), "ca").issue("node"), &[]).await;
    let tcp = cluster.nodes[0].mqtt();
    for (listener, address, bytes, reason) in [
        ("other", tls, &b""[..], "closed"),
        ("other", tls, CONNECT_BYTES, "tls_missing"),
        ("other", tls, PROXY_V2_LOCAL_HEADER, "proxy_unexpected"),
        ("tcp", tcp, PROXY_V1_HEADER, "proxy_unexpected"),
        ("tcp", tcp, b"GET /mqtt HTTP/1.1\r\n\r\n", "http_unexpected"),
    ] {
        send_repeatedly(address, bytes).await;
        assert_reported(&cluster, listener, reason).await;
    }
    let distrusting = TestCa::new(dir.path(), "another").client_config(&TLS13, None);
    for (listener, address, reason) in [("other", tls, "server_certificate"), ("tcp", tcp, "tls_unexpected")] {
        for _ in 0..ATTEMPT_COUNT {
            assert!(connect_tls(address, distrusting.clone()).await.is_err());
        }
        assert_reported(&cluster, listener, reason).await;
    }
    wait_for_warning(&cluster.nodes[0], "handshakes_failing", "clients reject the listener's certificate").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_proxy_header_and_untrusted_proxy_are_told_apart() {
    for (trusted, reason) in [("127.0.0.1", "proxy_missing"), ("192.0.2.1", "proxy_untrusted")] {
        let trusted = format!("listeners.other.trusted_proxies={trusted}");
        let (cluster, address) = start_with_listener(&["listeners.other.proxy_protocol=v2", &trusted]).await;
        send_repeatedly(address, CONNECT_BYTES).await;
        assert_reported(&cluster, "other", reason).await;
        wait_for_warning(&cluster.nodes[0], "handshakes_failing", reason).await;
    }
}
