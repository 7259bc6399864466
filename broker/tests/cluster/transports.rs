//! MQTT over TLS and WebSocket, and behind a load balancer that speaks the PROXY protocol.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::{SinkExt as _, StreamExt as _};
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::authority::{IssuedCertificate, TestCa};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::{events_of_client, string_field};
use rollcall_testkit::wait::until;
use rollcall_testkit::{ports, tunnel};
use rustls::version::{TLS12, TLS13};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::{Bytes, Message};

use crate::PROFILE;

type WebSocket = WebSocketStream<TcpStream>;

/// A 3.1.1 CONNECT with the client id `ws`.
pub const CONNECT_BYTES: &[u8] = &[0x10, 14, 0, 4, b'M', b'Q', b'T', b'T', 4, 2, 0, 0, 0, 2, b'w', b's'];
const CONNACK_BYTES: &[u8] = &[0x20, 2, 0, 0];
const PINGREQ_BYTES: &[u8] = &[0xC0, 0];
const PINGRESP_BYTES: &[u8] = &[0xD0, 0];

/// Starts one node with an extra listener named `other`, and returns that listener's address.
pub async fn start_with_listener(settings: &[&str]) -> (TestCluster, SocketAddr) {
    let address = SocketAddr::from(([127, 0, 0, 1], ports::reserve_consecutive(1)));
    let bind = format!("listeners.other.bind={address}");
    (PROFILE.start_with(1, &[settings, &[&bind]].concat()).await, address)
}

pub async fn start_with_tls_listener(identity: &IssuedCertificate, settings: &[&str]) -> (TestCluster, SocketAddr) {
    let cert = format!("listeners.other.tls.cert={}", identity.cert.display());
    let key = format!("listeners.other.tls.key={}", identity.key.display());
    start_with_listener(&[&["listeners.other.type=tls", &cert, &key], settings].concat()).await
}

async fn wait_for_disconnected_event(cluster: &TestCluster, client_id: &str) -> Value {
    let api = cluster.nodes[0].api();
    until("the disconnected event is in the log", HANG_TIMEOUT, || async {
        let events = events_of_client(&api.events_after(0).await, client_id);
        let end = events.iter().find(|event| string_field(event, "event") == "client.disconnected");
        end.cloned().ok_or_else(|| format!("{events:?}"))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_1_2_and_1_3_clients_exchange_messages_with_plain_client() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let authority = TestCa::new(dir.path(), "ca");
    let (cluster, tls) = start_with_tls_listener(&authority.issue("node"), &["inbox.max_bytes=64MiB"]).await;
    let mut plain = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v311("plain")).await;
    plain.subscribe("from/tls", QoS::AtLeastOnce).await;
    let large = vec![b'x'; 200 << 10];
    for (client_id, version) in [("tls12", &TLS12), ("tls13", &TLS13)] {
        let tunnel_address = tunnel::tls(tls, authority.client_config(version, None)).await;
        let mut client = RawClient::connect(tunnel_address, &ClientOptions::v5(client_id)).await;
        client.subscribe("from/plain", QoS::AtLeastOnce).await;
        client.publish("from/tls", &large, QoS::AtLeastOnce).await;
        assert_eq!(plain.next_message(HANG_TIMEOUT).await.payload, large);
        for _ in 0..20 {
            plain.publish("from/plain", &large, QoS::AtLeastOnce).await;
        }
        for _ in 0..20 {
            assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, large);
        }
        client.disconnect().await;
        assert_eq!(string_field(&wait_for_disconnected_event(&cluster, client_id).await, "reason"), "normal");
    }
    let stranger = TestCa::new(dir.path(), "stranger");
    let refused = tunnel::connect_tls(tls, stranger.client_config(&TLS13, None)).await;
    assert!(refused.is_err(), "the client does not trust the certificate's issuer");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_auth_accepts_only_trusted_certificates() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let authority = TestCa::new(dir.path(), "ca");
    let stranger = TestCa::new(dir.path(), "stranger");
    let ca = format!("listeners.other.tls.client_ca={}", authority.ca_certificate_path("ca").display());
    let good = authority.issue("device");
    let bad = stranger.issue("impostor");
    for (auth, accepts_no_certificate) in [("required", false), ("optional", true)] {
        let auth = format!("listeners.other.tls.client_auth={auth}");
        let (_cluster, tls) = start_with_tls_listener(&authority.issue("node"), &[&auth, &ca]).await;
        for (identity, is_accepted) in [(Some(&good), true), (None, accepts_no_certificate), (Some(&bad), false)] {
            for version in [&TLS12, &TLS13] {
                let tunnel_address = tunnel::tls(tls, authority.client_config(version, identity)).await;
                let connected = RawClient::try_connect(tunnel_address, &ClientOptions::v5("device")).await;
                assert_eq!(connected.is_ok(), is_accepted, "{auth} {identity:?} {version:?}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reloaded_certificate_is_served_without_dropping_connections() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let old = TestCa::new(dir.path(), "old");
    let new = TestCa::new(dir.path(), "new");
    let identity = old.issue("node");
    let (_cluster, tls) = start_with_tls_listener(&identity, &["listeners.other.tls.reload_interval=1s"]).await;
    let tunnel_address = tunnel::tls(tls, old.client_config(&TLS13, None)).await;
    let mut staying = RawClient::connect(tunnel_address, &ClientOptions::v5("staying")).await;
    // An invalid certificate file is ignored.
    std::fs::write(&identity.cert, "no certificate").expect("failed to write file");
    let renewed = new.issue("renewed");
    let accepted =
        || async { tunnel::connect_tls(tls, new.client_config(&TLS13, None)).await.map_err(|error| error.to_string()) };
    assert!(accepted().await.is_err() && tunnel::connect_tls(tls, old.client_config(&TLS13, None)).await.is_ok());
    replace_file(&renewed.key, &identity.key);
    replace_file(&renewed.cert, &identity.cert);
    until("the new certificate is served", HANG_TIMEOUT, accepted).await;
    staying.ping().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reloaded_client_ca_applies_to_new_connections() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let old = TestCa::new(dir.path(), "old");
    let new = TestCa::new(dir.path(), "new");
    let ca = dir.path().join("clients.pem");
    std::fs::copy(old.ca_certificate_path("old"), &ca).expect("failed to write file");
    let settings = [
        "listeners.other.tls.reload_interval=1s".to_owned(),
        "listeners.other.tls.client_auth=required".to_owned(),
        format!("listeners.other.tls.client_ca={}", ca.display()),
    ];
    let (_cluster, tls) = start_with_tls_listener(&old.issue("node"), &settings.each_ref().map(String::as_str)).await;
    let of_old = old.client_config(&TLS13, Some(&old.issue("earlier")));
    let of_new = old.client_config(&TLS13, Some(&new.issue("later")));
    let try_connect = |name, identity| async move {
        RawClient::try_connect(tunnel::tls(tls, identity).await, &ClientOptions::v5(name))
            .await
            .map(|(client, _)| client)
    };
    let mut staying = try_connect("staying", of_old.clone()).await.expect("certificate of trusted CA was refused");
    assert!(try_connect("new", of_new.clone()).await.is_err());
    replace_file(&new.ca_certificate_path("new"), &ca);
    until("the new CA is trusted", HANG_TIMEOUT, || {
        let trying = try_connect("new", of_new.clone());
        async { trying.await.map_err(|error| error.to_string()) }
    })
    .await;
    assert!(try_connect("old", of_old).await.is_err());
    staying.ping().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_and_wss_connections_end_with_close_notify() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let authority = TestCa::new(dir.path(), "ca");
    for kind in ["tls", "wss"] {
        let type_setting = format!("listeners.other.type={kind}");
        let (_cluster, address) = start_with_tls_listener(&authority.issue("node"), &[&type_setting]).await;
        let mut stream =
            tunnel::connect_tls(address, authority.client_config(&TLS13, None)).await.expect("handshake failed");
        let packets = [CONNECT_BYTES, &[0xE0, 0]].concat();
        // Without a close_notify the end of the stream would be an error.
        let mut rest = Vec::new();
        if kind == "tls" {
            stream.write_all(&packets).await.expect("failed to send");
            stream.read_to_end(&mut rest).await.expect("connection ended without close_notify");
        } else {
            let mut request = format!("wss://{address}/mqtt").into_client_request().expect("invalid WebSocket URL");
            request.headers_mut().insert("sec-websocket-protocol", "mqtt".parse().expect("invalid header value"));
            let (mut socket, _) = tokio_tungstenite::client_async(request, stream).await.expect("handshake failed");
            socket.send(Message::Binary(packets.into())).await.expect("failed to send");
            while let Some(Ok(_)) = socket.next().await {}
            socket.get_mut().read_to_end(&mut rest).await.expect("connection ended without close_notify");
        }
    }
}

fn replace_file(new: &Path, old: &Path) {
    std::fs::rename(new, old).expect("failed to replace file");
}

/// Opens a WebSocket connection that offers `subprotocol`, and asserts that the broker selects `mqtt`. Fails if the
/// upgrade is refused.
pub async fn connect_websocket(
    address: SocketAddr,
    path: &str,
    subprotocol: Option<&str>,
) -> anyhow::Result<WebSocket> {
    let mut request = format!("ws://{address}{path}").into_client_request().expect("invalid WebSocket URL");
    if let Some(subprotocol) = subprotocol {
        let value = subprotocol.parse().expect("invalid header value");
        request.headers_mut().insert("sec-websocket-protocol", value);
    }
    let stream = TcpStream::connect(address).await.expect("failed to connect");
    let (socket, response) = tokio_tungstenite::client_async(request, stream).await?;
    assert_eq!(response.headers()["sec-websocket-protocol"], "mqtt", "[MQTT-6.0.0-4]");
    Ok(socket)
}

/// Reads binary frames until they add up to at least `count` bytes.
async fn read_frame_bytes(socket: &mut WebSocket, count: usize) -> Vec<u8> {
    let mut all = Vec::new();
    while all.len() < count {
        match tokio::time::timeout(HANG_TIMEOUT, socket.next()).await.expect("timed out waiting for frame") {
            Some(Ok(Message::Binary(frame))) => all.extend_from_slice(&frame),
            other => panic!("{other:?} instead of a binary frame [MQTT-6.0.0-1]"),
        }
    }
    all
}

async fn send_frame(socket: &mut WebSocket, frame: &[u8]) {
    socket.send(Message::Binary(Bytes::copy_from_slice(frame))).await.expect("failed to send frame");
}

async fn wait_for_close(mut socket: WebSocket) {
    let closed = async { while let Some(Ok(_)) = socket.next().await {} };
    tokio::time::timeout(HANG_TIMEOUT, closed).await.expect("timed out waiting for the broker to close the connection");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn packets_may_span_and_share_websocket_frames() {
    // [MQTT-6.0.0-2], [MQTT-6.0.0-2/3.1.1]
    let (cluster, address) = start_with_listener(&["listeners.other.type=ws"]).await;
    let mut socket = connect_websocket(address, "/mqtt", Some("mqtt")).await.expect("connection was refused");
    for byte in CONNECT_BYTES {
        send_frame(&mut socket, &[*byte]).await;
    }
    assert_eq!(read_frame_bytes(&mut socket, 4).await, CONNACK_BYTES);
    send_frame(&mut socket, &[PINGREQ_BYTES, PINGREQ_BYTES, &PINGREQ_BYTES[..1]].concat()).await;
    assert_eq!(read_frame_bytes(&mut socket, 4).await, [PINGRESP_BYTES, PINGRESP_BYTES].concat());
    send_frame(&mut socket, &PINGREQ_BYTES[1..]).await;
    assert_eq!(read_frame_bytes(&mut socket, 2).await, PINGRESP_BYTES);
    socket.close(None).await.expect("failed to send close frame");
    wait_for_close(socket).await;
    assert_eq!(
        string_field(&wait_for_disconnected_event(&cluster, "ws").await, "reason"),
        "normal",
        "a close frame is a normal disconnect"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn text_frame_closes_connection() {
    // [MQTT-6.0.0-1], [MQTT-6.0.0-1/3.1.1], [MQTT-6.0.0-4], [MQTT-6.0.0-4/3.1.1]
    let (cluster, address) = start_with_listener(&["listeners.other.type=ws", "listeners.other.path=/here"]).await;
    let mut socket = connect_websocket(address, "/here", Some("mqttv3.1, mqtt")).await.expect("connection was refused");
    send_frame(&mut socket, CONNECT_BYTES).await;
    read_frame_bytes(&mut socket, 4).await;
    socket.send(Message::text("hello")).await.expect("failed to send text frame");
    wait_for_close(socket).await;
    assert_eq!(string_field(&wait_for_disconnected_event(&cluster, "ws").await, "reason"), "tcp_closed");
    assert!(
        connect_websocket(address, "/mqtt", Some("mqtt")).await.is_err_and(|error| error.to_string().contains("404"))
    );
    for other in [None, Some("soap")] {
        assert!(
            connect_websocket(address, "/here", other).await.is_err_and(|error| error.to_string().contains("400")),
            "{other:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn text_frame_between_binary_frames_closes_connection() {
    let (_cluster, address) = start_with_listener(&["listeners.other.type=ws"]).await;
    let mut socket = connect_websocket(address, "/mqtt", Some("mqtt")).await.expect("connection was refused");
    send_frame(&mut socket, CONNECT_BYTES).await;
    read_frame_bytes(&mut socket, 4).await;
    for frame in [Message::binary(PINGREQ_BYTES), Message::text("hello"), Message::binary(PINGREQ_BYTES)] {
        socket.feed(frame).await.expect("failed to buffer frame");
    }
    socket.flush().await.expect("failed to flush frames");
    assert_eq!(read_frame_bytes(&mut socket, 2).await, PINGRESP_BYTES);
    let next = tokio::time::timeout(HANG_TIMEOUT, socket.next())
        .await
        .expect("timed out waiting for the broker to close the connection");
    assert!(!matches!(next, Some(Ok(Message::Binary(_)))), "{next:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frame_larger_than_max_packet_closes_connection() {
    let (_cluster, address) =
        start_with_listener(&["listeners.other.type=ws", "listeners.other.max_packet_size=4KiB"]).await;
    let mut socket = connect_websocket(address, "/mqtt", Some("mqtt")).await.expect("connection was refused");
    send_frame(&mut socket, CONNECT_BYTES).await;
    read_frame_bytes(&mut socket, 4).await;
    // The send may fail, because the broker closes the connection before it has read everything.
    let _ = socket.send(Message::Binary(vec![0; 1 << 20].into())).await;
    wait_for_close(socket).await;
}

/// Connects with a PROXY protocol header, and returns the `peername` of the client's event.
async fn peername_via_proxy(cluster: &TestCluster, listener: SocketAddr, header: &[u8]) -> String {
    let mut stream = TcpStream::connect(listener).await.expect("failed to connect");
    stream.write_all(&[header, CONNECT_BYTES].concat()).await.expect("failed to send PROXY header and CONNECT");
    let mut response = [0; 4];
    stream.read_exact(&mut response).await.expect("no CONNACK received");
    assert_eq!(response, CONNACK_BYTES);
    drop(stream);
    let event = wait_for_disconnected_event(cluster, "ws").await;
    string_field(&event, "peername").to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proxy_protocol_sets_client_address_in_events() {
    const TRUST_LOOPBACK: &str = "listeners.other.trusted_proxies=127.0.0.0/8";
    const NO_CONNECT_TIMEOUT: &str = "session.connect_timeout=10m";
    let v1 = b"PROXY TCP4 192.0.2.7 192.0.2.1 4711 1883\r\n";
    let v2 = [b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c", &[192, 0, 2, 7, 192, 0, 2, 1, 0x12, 0x67, 7, 0x5B][..]].concat();
    for (header, version) in [(&v1[..], "v1"), (&v2, "v2"), (&v2, "any")] {
        let setting = format!("listeners.other.proxy_protocol={version}");
        let (cluster, address) = start_with_listener(&[&setting, TRUST_LOOPBACK, NO_CONNECT_TIMEOUT]).await;
        assert_eq!(peername_via_proxy(&cluster, address, header).await, "192.0.2.7:4711", "{version}");
        let mut without = TcpStream::connect(address).await.expect("failed to connect");
        without.write_all(CONNECT_BYTES).await.expect("failed to send CONNECT");
        assert!(is_closed_by_peer(&mut without).await, "a connection without a PROXY header is closed");
    }
    let setting = "listeners.other.proxy_protocol=any";
    let (_cluster, address) =
        start_with_listener(&[setting, "listeners.other.trusted_proxies=192.0.2.0/24", NO_CONNECT_TIMEOUT]).await;
    let mut stranger = TcpStream::connect(address).await.expect("failed to connect");
    // The node may close the connection before everything is sent.
    let _ = stranger.write_all(&[&v1[..], CONNECT_BYTES].concat()).await;
    assert!(is_closed_by_peer(&mut stranger).await, "a PROXY header from an untrusted address is refused");
}

/// Returns whether the peer closes the connection after sending at most a few bytes, such as a TLS alert.
pub async fn is_closed_by_peer(stream: &mut TcpStream) -> bool {
    let mut received = Vec::new();
    let read = tokio::time::timeout(HANG_TIMEOUT, stream.read_to_end(&mut received)).await;
    read.is_ok() && received.len() < 100
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connect_timeout_applies_on_every_transport() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let identity = TestCa::new(dir.path(), "ca").issue("node");
    let tls = [
        format!("listeners.other.tls.cert={}", identity.cert.display()),
        format!("listeners.other.tls.key={}", identity.key.display()),
    ];
    let tls = tls.each_ref().map(String::as_str);
    let proxy = ["listeners.other.proxy_protocol=v2", "listeners.other.trusted_proxies=127.0.0.1"];
    for (kind, more) in [("tls", &tls[..]), ("ws", &[]), ("wss", &tls), ("tcp", &proxy)] {
        let kind = format!("listeners.other.type={kind}");
        let settings = [&[&kind, "session.connect_timeout=1s"], more].concat();
        let (_cluster, address) = start_with_listener(&settings).await;
        let started = Instant::now();
        let mut silent = TcpStream::connect(address).await.expect("failed to connect");
        let mut slow = TcpStream::connect(address).await.expect("failed to connect");
        slow.write_all(b"\r").await.expect("failed to send byte");
        for stream in [&mut silent, &mut slow] {
            assert!(is_closed_by_peer(stream).await, "{kind}");
        }
        assert!(started.elapsed() < PROFILE.deadline(Duration::from_secs(5)), "{kind}: {:?}", started.elapsed());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn websocket_without_connect_is_closed_after_connect_timeout() {
    let (_cluster, address) = start_with_listener(&["listeners.other.type=ws", "session.connect_timeout=4s"]).await;
    let started = Instant::now();
    wait_for_close(connect_websocket(address, "/mqtt", Some("mqtt")).await.expect("handshake failed")).await;
    assert!(started.elapsed() >= Duration::from_secs(4), "closed after {:?}", started.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_tls_reader_blocks_nobody_and_gets_all_messages() {
    const MESSAGES: usize = 100;
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let authority = TestCa::new(dir.path(), "ca");
    let (cluster, tls) = start_with_tls_listener(&authority.issue("node"), &["inbox.max_bytes=64MiB"]).await;
    let tunnel_address = tunnel::tls(tls, authority.client_config(&TLS13, None)).await;
    let mut slow = RawClient::connect(tunnel_address, &ClientOptions::v5("slow")).await;
    slow.subscribe("much", QoS::AtLeastOnce).await;
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    // In total, far more than the buffers along the way can hold.
    let large = vec![b'x'; 200 << 10];
    for _ in 0..MESSAGES {
        publisher.publish("much", &large, QoS::AtLeastOnce).await;
    }
    for _ in 0..MESSAGES {
        assert_eq!(slow.next_message(HANG_TIMEOUT).await.payload.len(), large.len());
    }
    slow.disconnect_with(ReasonCode::Success).await;
}
