//! A malformed packet closes its own connection with the correct reason code and affects no other connection.

use std::net::SocketAddr;

use rollcall_proto::packet::{Packet, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, Received};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

use crate::PROFILE;

/// Settings that keep the connect timeout from closing a connection that the broker should have closed for its invalid
/// bytes.
const NO_CONNECT_TIMEOUT: [&str; 1] = ["session.connect_timeout=10m"];

/// Invalid packets from a connected client: a description, the bytes, and the reason codes that a 5.0 DISCONNECT may
/// have.
const INVALID_AFTER_CONNECT: &[(&str, &[u8], &[ReasonCode])] = &[
    ("packet type 0", &[0x00, 0x00], &[ReasonCode::MalformedPacket]),
    ("reserved flags of PINGREQ", &[0xC1, 0x00], &[ReasonCode::MalformedPacket]),
    ("reserved flags of SUBSCRIBE", &[0x80, 0x07, 0, 1, 0, 0, 1, b'a', 0], &[ReasonCode::MalformedPacket]),
    ("a PINGREQ with a body", &[0xC0, 0x01, 0x00], &[ReasonCode::MalformedPacket]),
    ("a remaining length of five bytes", &[0x30, 0xFF, 0xFF, 0xFF, 0xFF, 0x01], &[ReasonCode::MalformedPacket]),
    ("PUBLISH with QoS 3", &[0x36, 0x07, 0, 1, b'a', 0, 1, 0, b'x'], &[ReasonCode::MalformedPacket]),
    (
        "PUBLISH with packet id 0",
        &[0x32, 0x06, 0, 1, b'a', 0, 0, 0],
        &[ReasonCode::ProtocolError, ReasonCode::MalformedPacket],
    ),
    ("PUBLISH to a wildcard", &[0x30, 0x04, 0, 1, b'#', 0], &[ReasonCode::TopicNameInvalid]),
    ("a topic with NUL", &[0x30, 0x04, 0, 1, 0, 0], &[ReasonCode::MalformedPacket]),
    ("a topic that is not UTF-8", &[0x30, 0x05, 0, 2, 0xC3, 0x28, 0], &[ReasonCode::MalformedPacket]),
    ("a topic longer than its packet", &[0x30, 0x04, 0, 9, b'a', 0], &[ReasonCode::MalformedPacket]),
    ("an unknown property", &[0x30, 0x06, 0, 1, b'a', 2, 0x7F, 0], &[ReasonCode::MalformedPacket]),
    (
        "a property of another packet",
        &[0x30, 0x09, 0, 1, b'a', 5, 0x11, 0, 0, 0, 1],
        &[ReasonCode::ProtocolError, ReasonCode::MalformedPacket],
    ),
    ("a property twice", &[0x30, 0x08, 0, 1, b'a', 4, 0x01, 0, 0x01, 0], &[ReasonCode::ProtocolError]),
    (
        "an unknown topic alias",
        &[0x30, 0x06, 0, 0, 3, 0x23, 0, 1],
        &[ReasonCode::ProtocolError, ReasonCode::TopicAliasInvalid],
    ),
    ("SUBSCRIBE without a filter", &[0x82, 0x03, 0, 1, 0], &[ReasonCode::ProtocolError]),
    (
        "SUBSCRIBE with packet id 0",
        &[0x82, 0x07, 0, 0, 0, 0, 1, b'a', 0],
        &[ReasonCode::ProtocolError, ReasonCode::MalformedPacket],
    ),
    (
        "SUBSCRIBE with QoS 3",
        &[0x82, 0x07, 0, 1, 0, 0, 1, b'a', 3],
        &[ReasonCode::ProtocolError, ReasonCode::MalformedPacket],
    ),
    ("UNSUBSCRIBE without a filter", &[0xA2, 0x03, 0, 1, 0], &[ReasonCode::ProtocolError]),
    (
        "a second CONNECT",
        &[0x10, 0x0D, 0, 4, b'M', b'Q', b'T', b'T', 5, 2, 0, 0, 0, 0, 0],
        &[ReasonCode::ProtocolError],
    ),
    ("a CONNACK from a client", &[0x20, 0x03, 0, 0, 0], &[ReasonCode::ProtocolError, ReasonCode::MalformedPacket]),
    ("a PINGRESP from a client", &[0xD0, 0x00], &[ReasonCode::ProtocolError, ReasonCode::MalformedPacket]),
    ("AUTH without a method", &[0xF0, 0x00], &[ReasonCode::ProtocolError]),
    ("an unknown reason in DISCONNECT", &[0xE0, 0x01, 0x55], &[ReasonCode::MalformedPacket, ReasonCode::ProtocolError]),
    ("a header of more than the limit", &[0x30, 0xFF, 0xFF, 0xFF, 0x7F], &[ReasonCode::PacketTooLarge]),
];

/// Bytes that close the connection when they are sent instead of a valid CONNECT.
const INVALID_FIRST_PACKETS: &[(&str, &[u8])] = &[
    ("another protocol", b"GET / HTTP/1.1\r\n\r\n"),
    ("a PUBLISH first", &[0x30, 0x03, 0, 1, b'a']),
    ("a PINGREQ first", &[0xC0, 0x00]),
    ("a reserved connect flag", &[0x10, 0x0C, 0, 4, b'M', b'Q', b'T', b'T', 4, 3, 0, 0, 0, 0]),
    ("a will QoS of 3", &[0x10, 0x12, 0, 4, b'M', b'Q', b'T', b'T', 4, 0x1E, 0, 0, 0, 0, 0, 1, b'w', 0, 1, b'x']),
    (
        "a password without a user name in 3.1.1",
        &[0x10, 0x0F, 0, 4, b'M', b'Q', b'T', b'T', 4, 0x42, 0, 0, 0, 0, 0, 1, b'p'],
    ),
];

#[apply(simulated!)]
async fn malformed_packet_closes_only_its_connection_with_reason_code() {
    let cluster = PROFILE.start_with(1, &NO_CONNECT_TIMEOUT).await;
    let address = cluster.nodes[0].mqtt();
    let mut bystander = RawClient::connect(address, &ClientOptions::v5("bystander")).await;
    for (description, bytes, expected) in INVALID_AFTER_CONNECT {
        let mut client = RawClient::connect(address, &ClientOptions::v5("clumsy")).await;
        client.send_raw(bytes).await.expect("failed to send bytes");
        let disconnect = client
            .wait_for_close(HANG_TIMEOUT)
            .await
            .unwrap_or_else(|| panic!("{description}: closed without DISCONNECT"));
        assert!(
            expected.contains(&disconnect.reason),
            "{description}: {:?} instead of one of {expected:?}",
            disconnect.reason
        );
        bystander.ping().await;
    }
}

#[apply(simulated!)]
async fn malformed_v3_packet_closes_connection_without_response() {
    let cluster = PROFILE.start_with(1, &NO_CONNECT_TIMEOUT).await;
    let address = cluster.nodes[0].mqtt();
    let mut bystander = RawClient::connect(address, &ClientOptions::v311("bystander")).await;
    for options in [ClientOptions::v31("clumsy"), ClientOptions::v311("clumsy")] {
        for bytes in [&[0x36, 0x06, 0, 1, b'a', 0, 1, b'x'][..], &[0xF0, 0x00], &[0x30, 0x03, 0, 1, b'+']] {
            let mut client = RawClient::connect(address, &options).await;
            client.send_raw(bytes).await.expect("failed to send bytes");
            assert_eq!(client.wait_for_close(HANG_TIMEOUT).await, None, "{:?} {bytes:?}", options.version);
            bystander.ping().await;
        }
    }
}

#[apply(simulated!)]
async fn invalid_first_packet_closes_connection() {
    let cluster = PROFILE.start_with(1, &NO_CONNECT_TIMEOUT).await;
    let address = cluster.nodes[0].mqtt();
    let mut bystander = RawClient::connect(address, &ClientOptions::v5("bystander")).await;
    for (description, bytes) in INVALID_FIRST_PACKETS {
        let mut client = RawClient::open_tcp(address, Version::V311).await.expect("failed to connect");
        client.send_raw(bytes).await.expect("failed to send bytes");
        match client.receive(HANG_TIMEOUT).await {
            Received::Closed => {}
            other => panic!("{description}: {other:?} instead of a closed connection"),
        }
        bystander.ping().await;
    }
}

/// Opens `count` connections from a second loopback address, and sends nothing on them.
async fn open_idle_sockets(to: SocketAddr, count: usize) -> Vec<TcpStream> {
    let mut silent = Vec::new();
    for _ in 0..count {
        let socket = TcpSocket::new_v4().expect("failed to create socket");
        socket.bind(([127, 0, 0, 2], 0).into()).expect("failed to bind to 127.0.0.2");
        silent.push(socket.connect(to).await.expect("failed to connect"));
    }
    silent
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_sockets_from_one_address_do_not_block_other_clients() {
    let cluster = PROFILE
        .start_with(1, &["http.max_connections=8", "listeners.tcp.max_connections=8", NO_CONNECT_TIMEOUT[0]])
        .await;
    let node = &cluster.nodes[0];
    let _http = open_idle_sockets(([127, 0, 0, 1], node.spec.http_port).into(), 8).await;
    let _mqtt = open_idle_sockets(node.mqtt(), 8).await;
    timeout(HANG_TIMEOUT, node.api().check_ready())
        .await
        .expect("readiness request timed out")
        .expect("node is not ready");
    RawClient::connect(node.mqtt(), &ClientOptions::v5("not-silent")).await.ping().await;
}

#[apply(simulated!)]
async fn unknown_protocol_name_or_level_gets_return_code_1() {
    let cluster = PROFILE.start_with(1, &NO_CONNECT_TIMEOUT).await;
    let address = cluster.nodes[0].mqtt();
    let name = [0x10, 0x0C, 0, 4, b'M', b'Q', b'T', b'X', 4, 2, 0, 0, 0, 0];
    let level = [0x10, 0x0D, 0, 4, b'M', b'Q', b'T', b'T', 6, 2, 0, 0, 0, 1, b'x'];
    for connect in [&name[..], &level] {
        let mut client = RawClient::open_tcp(address, Version::V311).await.expect("failed to connect");
        client.send_raw(connect).await.expect("failed to send bytes");
        match client.receive(HANG_TIMEOUT).await {
            Received::Packet(Packet::ConnAck(ack)) => assert_eq!(ack.reason, ReasonCode::UnsupportedProtocolVersion),
            other => panic!("{other:?} instead of a CONNACK"),
        }
        client.wait_for_close(HANG_TIMEOUT).await;
    }
}

#[apply(simulated!)]
async fn packet_sent_byte_by_byte_is_decoded() {
    let cluster = PROFILE.start_with(1, &NO_CONNECT_TIMEOUT).await;
    let mut client = RawClient::open_tcp(cluster.nodes[0].mqtt(), Version::V311).await.expect("failed to connect");
    let connect_and_ping = b"\x10\x10\x00\x04MQTT\x04\x02\x00\x00\x00\x04slow\xC0\x00";
    for byte in connect_and_ping {
        client.send_raw(&[*byte]).await.expect("failed to send byte");
        tokio::task::yield_now().await;
    }
    client.wait_for("CONNACK", HANG_TIMEOUT, |packet| matches!(packet, Packet::ConnAck(_)).then_some(())).await;
    client.wait_for("PINGRESP", HANG_TIMEOUT, |packet| matches!(packet, Packet::PingResp).then_some(())).await;
}
