//! What a trusted proxy says about a client: the name in its certificate, and its address.

use std::net::SocketAddr;

use futures_util::{SinkExt as _, StreamExt as _};
use rollcall_proto::packet::{Packet, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::wait_for_disconnect_event;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::import::{LegacyHost, assert_contains_all, can_connect, free_address};
use tokio::net::TcpStream;
use tokio_tungstenite::client_async;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use crate::transports::start_with_listener;

/// Connects as `admin` after a PROXY v2 header, in which a verified certificate has `common_name`. Returns the client
/// if it is accepted.
async fn connect_through_proxy(address: SocketAddr, common_name: Option<&str>) -> Option<RawClient> {
    let mut body = vec![192, 0, 2, 7, 192, 0, 2, 1, 0x12, 0x67, 7, 0x5B];
    if let Some(name) = common_name {
        let length = name.len() as u8;
        body.extend([0x20, 0, length + 8, 0x07, 0, 0, 0, 0, 0x22, 0, length].into_iter().chain(name.bytes()));
    }
    let mut client = RawClient::open_tcp(address, Version::V5).await.expect("failed to connect");
    let header = [&b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0"[..], &[body.len() as u8], &body].concat();
    client.send_raw(&header).await.expect("failed to send the header");
    let connect = ClientOptions::v5("c").username("admin").to_packet();
    client.send(&Packet::Connect(Box::new(connect))).await.expect("failed to send CONNECT");
    let reason = |packet: &Packet| if let Packet::ConnAck(connack) = packet { Some(connack.reason) } else { None };
    (client.wait_for("CONNACK", HANG_TIMEOUT, reason).await == ReasonCode::Success).then_some(client)
}

/// Imports one EMQX listener at the returned address. The third value is the report.
async fn import_emqx(listener: &str, settings: &str) -> (LegacyHost, SocketAddr, String) {
    let machine = LegacyHost::new();
    let address = free_address();
    let listeners = format!(
        "listeners {{ tcp.default {{ bind = \"{address}\", {listener} }}, ssl.default.enable = false, \
         ws.default.enable = false, wss.default.enable = false }}"
    );
    machine.export_emqx("export", &format!("{listeners}\n{settings}\nauthorization.sources = []"));
    let report = machine.run("rollcall import emqx emqx-export.tar.gz --write out").await;
    (machine, address, report)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imported_listener_takes_the_username_only_from_the_proxy() {
    let own = "proxy_protocol = true, use_username_as_clientid = true";
    let (machine, address, _) = import_emqx(own, "mqtt.peer_cert_as_username = cn").await;
    let cluster = machine.start_in_place(&["access.default=allow"]).await;
    assert!(connect_through_proxy(address, None).await.is_none());
    let _client = connect_through_proxy(address, Some("pump-7")).await.unwrap();
    assert_eq!(cluster.nodes[0].api().session("pump-7").await.unwrap()["username"], "pump-7");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listener_whose_source_of_identity_is_lost_refuses_all_clients() {
    for settings in ["zones.plant.mqtt.peer_cert_as_username = dn", "mqtt.peer_cert_as_clientid = cn"] {
        let (machine, address, report) = import_emqx("proxy_protocol = true, zone = plant", settings).await;
        assert_contains_all(&report, &["refuses all clients"]);
        let _cluster = machine.start_in_place(&["access.default=allow"]).await;
        assert!(connect_through_proxy(address, Some("pump-7")).await.is_none(), "{settings}");
    }
    let (machine, address, _) =
        import_emqx("enable_authn = false", "mqtt.clientid_override = \"upper(username)\"").await;
    let _cluster = machine.start_in_place(&["access.default=allow"]).await;
    assert!(!can_connect(address, &ClientOptions::v5("c").username("admin")).await);
}

#[apply(simulated!)]
async fn certificate_of_a_proxy_authenticates_nobody_unless_that_is_configured() {
    let proxy = ["listeners.other.proxy_protocol=v2", "listeners.other.trusted_proxies=127.0.0.1"];
    let (_cluster, address) = start_with_listener(&[&proxy[..], &["access.anonymous=false"]].concat()).await;
    assert!(connect_through_proxy(address, Some("pump-7")).await.is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn websocket_client_has_the_forwarded_address_only_behind_a_trusted_proxy() {
    for (trusted, expected) in [("127.0.0.1", "192.0.2.7:"), ("10.0.0.1", "127.0.0.1:")] {
        let trusted = format!("listeners.other.trusted_proxies={trusted}");
        let (cluster, address) = start_with_listener(&["listeners.other.type=ws", &trusted]).await;
        let mut request = "ws://localhost/mqtt".into_client_request().unwrap();
        request.headers_mut().insert("sec-websocket-protocol", "mqtt".parse().unwrap());
        request.headers_mut().insert("x-forwarded-for", "10.9.9.9, 192.0.2.7".parse().unwrap());
        let (mut socket, _) = client_async(request, TcpStream::connect(address).await.unwrap()).await.unwrap();
        socket.send(Message::binary(&b"\x10\x0e\0\x04MQTT\x04\x02\0\0\0\x02ws"[..])).await.unwrap();
        socket.next().await.unwrap().unwrap();
        drop(socket);
        let event = wait_for_disconnect_event(&cluster, "ws").await;
        assert!(event["peername"].as_str().unwrap().starts_with(expected), "{event}");
    }
}
