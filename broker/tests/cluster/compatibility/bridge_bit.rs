//! Clients that connect with the protocol level 0x83 or 0x84, as Mosquitto's bridges do.

use rollcall_proto::packet::{Connect, Publish, QoS, Version};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;

use crate::PROFILE;

async fn next_payload_and_retain(client: &mut RawClient) -> (String, bool) {
    let message = client.next_message(HANG_TIMEOUT).await;
    (String::from_utf8_lossy(&message.payload).into_owned(), message.retain)
}

/// Checks that a bridge client gets the RETAIN flag as published and none of its own messages, while an ordinary client
/// is unaffected.
async fn check_bridge_semantics(cluster: &TestCluster, version: Version, clean_start: bool, qos: QoS) {
    let name = format!("{version:?}-{clean_start}-{}", qos as u8);
    let connect = Connect { is_bridge: true, clean_start, ..ClientOptions::new(version, &name).to_packet() };
    let message = |payload: &str, retain| Publish { retain, ..new_publish(name.as_str(), payload, qos) };
    let mut bridge = RawClient::connect(cluster.nodes[0].mqtt(), connect.clone()).await;
    let mut plain = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::new(version, format!("p{name}"))).await;
    bridge.subscribe(&name, qos).await;
    plain.subscribe(&name, qos).await;

    bridge.publish_with(message("own", true)).await;
    assert_eq!(next_payload_and_retain(&mut plain).await, ("own".into(), false), "{name}");
    for retain in [true, false] {
        plain.publish_with(message("other", retain)).await;
        assert_eq!(next_payload_and_retain(&mut bridge).await, ("other".into(), retain), "{name}");
        assert_eq!(next_payload_and_retain(&mut plain).await, ("other".into(), false), "{name}");
    }
    if clean_start || qos != QoS::AtLeastOnce {
        return;
    }
    bridge.disconnect().await;
    plain.publish_with(message("queued", true)).await;
    let mut bridge = RawClient::connect(cluster.nodes[2].mqtt(), connect).await;
    assert_eq!(next_payload_and_retain(&mut bridge).await, ("queued".into(), true), "{name}");
    bridge.publish_with(message("own", false)).await;
    plain.publish_with(message("last", false)).await;
    assert_eq!(next_payload_and_retain(&mut bridge).await, ("last".into(), false), "{name}");
}

#[apply(simulated!)]
async fn bridge_client_gets_retain_flag_and_not_its_own_messages() {
    let cluster = PROFILE.start(3).await;
    for version in [Version::V31, Version::V311] {
        for clean_start in [true, false] {
            for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
                check_bridge_semantics(&cluster, version, clean_start, qos).await;
            }
        }
    }
}
