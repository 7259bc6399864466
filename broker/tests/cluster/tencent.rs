//! The extensions of Tencent Cloud's TDMQ for MQTT: point-to-point topics and publishing over HTTP.

use std::net::SocketAddr;

use rollcall_proto::packet::QoS;
use rollcall_testkit::access::put;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::ports;
use rollcall_testkit::wait::until;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::PROFILE;
use crate::transports::connect_websocket;

/// Starts three nodes, each with an extra WebSocket listener, and returns the addresses of those listeners.
async fn start_tencent_cluster() -> (TestCluster, [SocketAddr; 3]) {
    let first = ports::reserve_consecutive(3);
    let addresses = [0, 1, 2].map(|index| SocketAddr::from(([127, 0, 0, 1], first + index)));
    let settings = [
        "access.anonymous=false",
        "listeners.tcp.dialect=tencent",
        "listeners.other.type=ws",
        "listeners.other.dialect=tencent",
        "listeners.other.max_packet_size=64KiB",
    ];
    let cluster = PROFILE
        .start_customized(3, &settings, |spec| {
            let index: usize = spec.name.trim_start_matches("node-").parse().expect("expected a number");
            spec.settings.push(format!("listeners.other.bind={}", addresses[index]));
        })
        .await;
    put(&cluster, "users/user0", json!({ "password": "secret0" })).await;
    (cluster, addresses)
}

fn client_options(client_id: &str) -> ClientOptions {
    ClientOptions::v5(client_id).credentials("user0", "secret0")
}

async fn assert_no_message(client: &mut RawClient) {
    client.ping().await;
    assert_eq!(client.buffered_messages().count(), 0);
}

#[apply(simulated!)]
async fn point_to_point_message_reaches_only_its_client_on_any_node() {
    let (cluster, _) = start_tencent_cluster().await;
    let mut eavesdropper = RawClient::connect(cluster.nodes[0].mqtt(), &client_options("nosy")).await;
    eavesdropper.subscribe("home/#", QoS::ExactlyOnce).await;
    let mut here = RawClient::connect(cluster.nodes[0].mqtt(), &client_options("here")).await;
    let mut there = RawClient::connect(cluster.nodes[1].mqtt(), &client_options("there")).await;
    // This subscription matches too, but the message must still arrive only once.
    there.subscribe("home/p2p/there", QoS::ExactlyOnce).await;
    let away = client_options("away").persistent();
    RawClient::connect(cluster.nodes[2].mqtt(), &away).await.disconnect().await;
    cluster.wait_for_same_seq().await;

    // QoS 2 messages from a persistent session take a different path.
    for publisher in [client_options("clean"), client_options("kept").persistent()] {
        let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &publisher).await;
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
            for (name, client) in [("here", &mut here), ("there", &mut there)] {
                publisher.publish(&format!("home/p2p/{name}"), b"psst", qos).await;
                let message = client.next_message(HANG_TIMEOUT).await;
                assert_eq!((&*message.topic, message.qos), (&*format!("home/p2p/{name}"), qos));
                assert_no_message(client).await;
            }
        }
        publisher.publish("home/p2p/away", b"later", QoS::ExactlyOnce).await;
        publisher.publish("home/p2p/nobody", b"lost", QoS::ExactlyOnce).await;
        publisher.retain("home/p2p/here", b"not kept").await;
        assert!(!here.next_message(HANG_TIMEOUT).await.retain);
    }
    here.subscribe("home/p2p/here", QoS::AtLeastOnce).await;
    assert_no_message(&mut here).await;
    assert_no_message(&mut eavesdropper).await;
    let mut back = RawClient::connect(cluster.nodes[1].mqtt(), &away).await;
    for _ in 0..2 {
        assert_eq!(back.next_message(HANG_TIMEOUT).await.payload, "later");
    }
    assert_no_message(&mut back).await;
}

/// Sends the request of Tencent's documented example, `curl --request POST -H "Authorization: …" --data "…" URL`.
///
/// Returns the raw response.
async fn post_like_curl(address: SocketAddr, version: &str, path: &str, credentials: &str) -> String {
    let body = r#"{ "message": "Hello, world" }"#;
    let request = format!(
        "POST {path} HTTP/{version}\r\nHost: {address}\r\nUser-Agent: curl/7.88.1\r\nAccept: */*\r\n\
         Authorization: Basic {credentials}\r\nConnection: close\r\nContent-Length: {}\r\n\
         Content-Type: application/x-www-form-urlencoded\r\n\r\n{body}",
        body.len()
    );
    let mut stream = TcpStream::connect(address).await.expect("failed to connect");
    stream.write_all(request.as_bytes()).await.expect("failed to send");
    let mut response = String::new();
    tokio::time::timeout(HANG_TIMEOUT, stream.read_to_string(&mut response))
        .await
        .expect("timed out reading response")
        .expect("failed to read response");
    response
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn http_publish_is_authorized_and_delivered_like_mqtt_publish() {
    const USER0_BASIC_CREDENTIALS: &str = "dXNlcjA6c2VjcmV0MA==";
    let (cluster, addresses) = start_tencent_cluster().await;
    let deny = json!({ "effect": "deny", "actions": ["pub"], "resources": ["secret/#"], "username": "user0" });
    put(&cluster, "policies/secret", deny).await;
    let mut device = RawClient::connect(cluster.nodes[1].mqtt(), &client_options("curl-x")).await;
    device.subscribe("home/#", QoS::ExactlyOnce).await;
    let status = |response: &str| response.split(' ').nth(1).map(str::to_owned).unwrap_or_default();

    let first = "/topics/home%2Froom?qos=1&client_id=curl-x&retained=true&ContentType=application/json\
                 &MessageExpiryInterval=3600&UserProp.1.Key=sampleKey&UserProp.1.Value=sampleValue";
    for version in ["1.0", "1.1"] {
        let response = post_like_curl(addresses[0], version, first, USER0_BASIC_CREDENTIALS).await;
        assert!(status(&response) == "200" && response.contains("x-message-id: "), "{response}");
        let message = device.next_message(HANG_TIMEOUT).await;
        let properties = message.properties.expect("missing properties");
        assert_eq!((&*message.topic, &*message.payload), ("home/room", &br#"{ "message": "Hello, world" }"#[..]));
        assert_eq!(properties.user, [("sampleKey", "sampleValue")].into());
        assert!(properties.content_type.as_deref() == Some("application/json") && properties.message_expiry.is_some());
    }
    device.subscribe("home/room", QoS::AtLeastOnce).await;
    assert!(device.next_message(HANG_TIMEOUT).await.retain, "the message was retained");
    let alone = post_like_curl(addresses[2], "1.1", "/topics/any/p2p/curl-x", USER0_BASIC_CREDENTIALS).await;
    assert_eq!((status(&alone), &*device.next_message(HANG_TIMEOUT).await.topic), ("200".to_owned(), "any/p2p/curl-x"));

    for (path, credentials, expected) in [
        ("/topics/home", "dXNlcjA6d3Jvbmc=", "401"),
        ("/topics/home", "none", "401"),
        ("/topics/secret/plan", USER0_BASIC_CREDENTIALS, "403"),
        ("/topics/$events/client_connected", USER0_BASIC_CREDENTIALS, "403"),
        ("/topics/home?qos=3", USER0_BASIC_CREDENTIALS, "400"),
        ("/topics/home%2F%23", USER0_BASIC_CREDENTIALS, "400"),
        ("/other", USER0_BASIC_CREDENTIALS, "404"),
    ] {
        assert_eq!(status(&post_like_curl(addresses[1], "1.1", path, credentials).await), expected, "{path}");
    }
    assert_no_message(&mut device).await;
    connect_websocket(addresses[1], "/mqtt", Some("mqtt")).await.expect("WebSocket handshake failed on the same port");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_http_publishes_are_refused_while_unfinished_ones_fill_the_memory() {
    const BODY_BYTES: usize = 1 << 20;
    let address = SocketAddr::from(([127, 0, 0, 1], ports::reserve_consecutive(1)));
    let bind = format!("listeners.other.bind={address}");
    let settings = ["node.max_memory=256MiB", "listeners.other.type=ws", "listeners.other.dialect=tencent", &bind];
    let cluster = PROFILE.start_with(1, &settings).await;
    let send_all_but_one_byte = async |length: usize| {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let head = format!("POST /topics/t HTTP/1.0\r\nContent-Length: {length}\r\n\r\n");
        // The server closes the connection of a request that it refuses.
        let is_sent = stream.write_all(&[head.as_bytes(), &vec![b'x'; length - 1]].concat()).await.is_ok();
        is_sent.then_some(stream)
    };
    let is_published = async |length| {
        let Some(mut stream) = send_all_but_one_byte(length).await else { return false };
        let mut status = [0; 12];
        stream.write_all(b"x").await.is_ok() && stream.read_exact(&mut status).await.is_ok() && status.ends_with(b"200")
    };
    let mut unfinished = Vec::new();
    while is_published(BODY_BYTES).await {
        assert!(unfinished.len() < 100, "nothing is refused");
        unfinished.push(send_all_but_one_byte(BODY_BYTES).await);
    }
    assert!(unfinished.len() >= 25, "only {} bodies fit", unfinished.len());
    assert!(is_published(1_000).await);
    unfinished.clear();
    until("there is room again", HANG_TIMEOUT, || async {
        is_published(BODY_BYTES).await.then_some(()).ok_or("it is refused")
    })
    .await;
    assert!(!is_published(3 << 20).await, "the body exceeds max_packet_size");
    drop(cluster);
}
