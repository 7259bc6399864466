//! Keep alive and pings. The exact deadline is checked in simulated time, in `proto/tests/session/timers.rs`.

use std::time::Duration;

use futures_util::future::join_all;
use rollcall_proto::packet::{Connect, Packet, QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{HANG_TIMEOUT, RawClient};
use tokio::time::Instant;

use crate::broker::{ALL_VERSIONS, Broker, ListenerPreset};
use crate::wills::{new_will, with_will};

crate::cases![
    silent_client_times_out,
    any_packet_resets_keep_alive,
    zero_keep_alive_disables_timeout,
    server_overrides_disallowed_keep_alive,
    pingreq_gets_pingresp,
];

/// The clients' keep alive: long enough for a client on a busy machine to send its next packet in time.
const KEEP_ALIVE_SECS: u16 = 3;
/// One and a half keep alives, after which the broker closes a silent connection.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_millis(4_500);
/// The time between two packets of a client that must stay connected.
const SEND_INTERVAL: Duration = Duration::from_millis(250);

fn with_keep_alive(connect: Connect) -> Connect {
    Connect { keep_alive: KEEP_ALIVE_SECS, ..connect }
}

/// Connects a silent client, which the broker closes well after [`KEEP_ALIVE_TIMEOUT`] has passed.
async fn connect_marker(broker: &Broker) -> RawClient {
    broker.connect(Connect { keep_alive: KEEP_ALIVE_SECS + 1, ..broker.clean_v5("marker") }).await
}

/// A client that is silent for one and a half keep alives is closed, and its will is published.
///
/// [MQTT-3.1.2-22], [MQTT-3.2.2-22], [MQTT-3.1.2-24/3.1.1]
async fn silent_client_times_out(broker: Broker) {
    join_all(ALL_VERSIONS.map(async |version| {
        let topic = broker.topic(version.name());
        let mut subscriber = broker.connect(broker.clean_v5(&format!("heir{}", version.level()))).await;
        subscriber.subscribe(&topic, QoS::AtMostOnce).await;
        let silent = with_will(
            with_keep_alive(broker.clean_session(version, &format!("silent{}", version.level()))),
            new_will(topic.clone(), "x", QoS::AtMostOnce),
        );
        let (mut client, connack) = broker.try_connect(silent).await;
        assert_eq!(connack.properties.server_keep_alive, None);
        let silent_since = Instant::now();
        client.ping().await;
        let reason = client.wait_for_close(HANG_TIMEOUT).await.map(|disconnect| disconnect.reason);
        let took = silent_since.elapsed();
        assert_eq!(reason, (version == Version::V5).then_some(ReasonCode::KeepAliveTimeout));
        assert!(took > KEEP_ALIVE_TIMEOUT - Duration::from_millis(100), "{version:?} closed after {took:?}");
        // The will is published, as if the network had failed.
        assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.topic, topic);
    }))
    .await;
}

/// A PUBLISH keeps a connection alive, just as a PINGREQ does.
///
/// [MQTT-3.1.2-22], [MQTT-3.12.4-1], [MQTT-3.1.2-24/3.1.1], [MQTT-3.12.4-1/3.1.1]
async fn any_packet_resets_keep_alive(broker: Broker) {
    let mut clients = Vec::new();
    for version in ALL_VERSIONS {
        for name in ["pings", "publishes"] {
            let connect = with_keep_alive(broker.clean_session(version, &format!("{name}{}", version.level())));
            clients.push((name, broker.connect(connect).await));
        }
    }
    let mut marker = connect_marker(&broker).await;
    let started = Instant::now();
    while !marker.is_closed_within(SEND_INTERVAL).await {
        assert!(started.elapsed() < HANG_TIMEOUT, "the silent client is not closed");
        for (name, client) in &mut clients {
            match *name {
                "pings" => client.ping().await,
                _ => client.publish(&broker.topic("any"), b"x", QoS::AtMostOnce).await,
            }
        }
    }
    for (name, client) in &mut clients {
        assert_connected(client, name).await;
    }
}

async fn assert_connected(client: &mut RawClient, name: &str) {
    client.send(&Packet::PingReq).await.unwrap_or_else(|error| panic!("{name} {:?}: {error}", client.version()));
    client.wait_for("PINGRESP", HANG_TIMEOUT, |packet| matches!(packet, Packet::PingResp).then_some(())).await;
}

/// A silent client with a keep alive of 0 stays connected.
///
/// [MQTT-3.2.2-22]
async fn zero_keep_alive_disables_timeout(broker: Broker) {
    let mut clients = Vec::new();
    for version in ALL_VERSIONS {
        clients.push(broker.connect(broker.clean_session(version, &format!("silent{}", version.level()))).await);
    }
    connect_marker(&broker).await.wait_for_close(HANG_TIMEOUT).await;
    for client in &mut clients {
        assert_connected(client, "silent").await;
    }
}

/// The CONNACK has a Server Keep Alive only if the listener does not allow the requested one.
///
/// [MQTT-3.2.2-22]
async fn server_overrides_disallowed_keep_alive(broker: Broker) {
    let restricted = broker.with_listener(ListenerPreset::Restricted);
    for (requested, expected) in [(0, Some(60)), (61, Some(60)), (60, None), (30, None)] {
        let (_, connack) = restricted.try_connect(Connect { keep_alive: requested, ..broker.clean_v5("asks") }).await;
        assert_eq!(connack.properties.server_keep_alive, expected, "requested {requested}");
    }
}

/// Every PINGREQ gets a PINGRESP, in all versions.
///
/// [MQTT-3.12.4-1], [MQTT-3.12.4-1/3.1.1]
async fn pingreq_gets_pingresp(broker: Broker) {
    for version in ALL_VERSIONS {
        let mut client = broker.connect(broker.clean_session(version, "pings")).await;
        for _ in 0..3 {
            client.ping().await;
        }
    }
}
