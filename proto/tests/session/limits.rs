//! Tests of the reason strings that name the limit a client has exceeded.

use rollcall_proto::codec::DecodeError;
use rollcall_proto::packet::{Packet, QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_proto::session::{SessionAction, SessionConfig};

use crate::harness::*;

/// Refuses a SUBSCRIBE and a PUBLISH with Quota Exceeded, for a client with these CONNECT properties. Returns the
/// actions for each.
fn exceed_quotas(maximum: Option<u32>, request_problem_information: Option<bool>) -> [Vec<SessionAction>; 2] {
    let mut client = connect_packet(Version::V5, "c");
    client.properties.maximum_packet_size = maximum;
    client.properties.request_problem_information = request_problem_information;
    let mut harness = SessionHarness::online_as(client, test_config());
    harness.handle(subscribe_packet(3, &["a"]));
    harness.session.acknowledge_subscribe(id(3), &[ReasonCode::QuotaExceeded]);
    let suback = harness.actions();
    let token = harness.publish(QoS::ExactlyOnce, 4);
    [suback, harness.acknowledge(token, ReasonCode::QuotaExceeded)]
}

#[test]
fn refused_subscribe_or_publish_names_the_limit() {
    let [suback, pubrec] = exceed_quotas(None, None).map(|actions| reason_string(&actions).unwrap());
    assert!(suback.contains("max_subscriptions"), "{suback}");
    assert!(pubrec.contains("disk.reserve") && pubrec.contains("retained.max_messages"), "{pubrec}");
}

#[test]
fn reason_string_is_omitted_if_unwanted_or_too_large() {
    // [MQTT-3.1.2-29], [MQTT-3.9.2-1], [MQTT-3.5.2-2]
    for (maximum, request_problem_information) in [(None, Some(false)), (Some(30), None)] {
        for actions in exceed_quotas(maximum, request_problem_information) {
            assert_eq!(reason_string(&actions), None);
            assert!(matches!(&sent_packets(&actions)[..], [Packet::SubAck(_) | Packet::PubRec(_)]), "{actions:?}");
        }
    }
}

#[test]
fn disconnect_names_the_exceeded_limit() {
    let mut harness = SessionHarness::online(Version::V5, test_config());
    harness
        .session
        .handle_decode_error(&DecodeError::PacketTooLarge { size: 3_000_000, limit: 1_000 }, Some(Version::V5));
    let reason = reason_string(&harness.actions()).unwrap();
    assert!(reason.contains("3000000 bytes") && reason.contains("max_packet_size"), "{reason}");

    let mut harness = SessionHarness::online(Version::V5, test_config());
    harness.session.disconnect_over_limit("the limit");
    let actions = harness.actions();
    assert_eq!(
        (disconnect_code(&actions), reason_string(&actions)),
        (Some(ReasonCode::QuotaExceeded), Some("the limit".into()))
    );

    let mut harness = SessionHarness::new(SessionConfig { client_id_max_length: 3, ..test_config() });
    let actions = harness.handle(Packet::Connect(Box::new(connect_packet(Version::V5, "long"))));
    assert!(reason_string(&actions).unwrap().contains("client_id_max_length"));
}
