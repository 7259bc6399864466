//! Tests of the CONNECT timeout and the keep alive.

use std::time::Duration;

use rollcall_proto::packet::{Packet, Version};
use rollcall_proto::reason::{DisconnectReason, ReasonCode};
use rollcall_proto::session::{KeepAliveGrace, SessionConfig};

use crate::harness::*;

#[test]
fn connection_without_connect_times_out() {
    let mut harness = SessionHarness::new(test_config());
    assert_eq!(harness.session.poll_timeout(), Some(at_ms(60_000)));
    assert_eq!(harness.advance(59_999), []);
    let actions = harness.advance(1);
    assert_eq!(actions.len(), 1);
    assert_eq!(expect_close(&actions).reason, DisconnectReason::TcpClosed);
}

#[test]
fn connection_closes_after_one_and_a_half_keep_alives() {
    // [MQTT-3.1.2-22]
    let mut packet = connect_packet(Version::V5, "c");
    packet.will = Some(will("w"));
    let mut harness = SessionHarness::online_as(packet, test_config());
    assert_eq!(harness.session.poll_timeout(), Some(at_ms(15_000)));
    assert_eq!(harness.advance(14_999), []);
    let actions = harness.advance(1);
    assert_eq!(disconnect_code(&actions), Some(ReasonCode::KeepAliveTimeout));
    let close = expect_close(&actions);
    assert_eq!(close.reason, DisconnectReason::KeepAliveTimeout);
    assert_eq!(close.will.map(|w| w.topic), Some("w".into()));
    assert_eq!(harness.session.poll_timeout(), None);
}

#[test]
fn progress_within_a_packet_counts_only_above_the_minimum_rate() {
    for (bytes_per_second, survives) in [(100, true), (50, false)] {
        let mut harness = SessionHarness::online(Version::V311, test_config());
        for _ in 0..60 {
            harness.advance(1_000);
            harness.session.record_progress(bytes_per_second, harness.now);
        }
        assert_eq!(harness.session.is_closed(), !survives);
    }
}

#[test]
fn any_packet_extends_the_deadline_and_ping_gets_pingresp() {
    let mut harness = SessionHarness::online(Version::V311, test_config());
    harness.now = at_ms(14_000);
    assert_eq!(sent_packets(&harness.handle(Packet::PingReq)), [Packet::PingResp], "[MQTT-3.12.4-1]");
    assert_eq!(harness.session.poll_timeout(), Some(at_ms(29_000)));
    assert_eq!(harness.advance(1_000), [], "a timer armed earlier has no effect");
}

#[test]
fn keep_alive_grace_can_be_a_fixed_duration() {
    let harness = SessionHarness::online(
        Version::V311,
        SessionConfig { keep_alive_grace: KeepAliveGrace::Plus(Duration::from_secs(5)), ..test_config() },
    );
    assert_eq!(harness.session.poll_timeout(), Some(at_ms(15_000)));
    let twice = KeepAliveGrace::Percent(200).idle_timeout(60);
    assert_eq!(
        (twice, KeepAliveGrace::Plus(Duration::from_secs(5)).idle_timeout(60)),
        (Duration::from_secs(120), Duration::from_secs(65))
    );
}

#[test]
fn zero_keep_alive_has_no_deadline() {
    let mut packet = connect_packet(Version::V311, "c");
    packet.keep_alive = 0;
    let mut harness = SessionHarness::online_as(packet, test_config());
    assert_eq!(harness.session.poll_timeout(), None);
    assert_eq!(harness.advance(u64::MAX / 2), []);
}

#[test]
fn paused_keep_alive_does_not_expire() {
    let mut harness = SessionHarness::online(Version::V311, test_config());
    harness.session.pause_keep_alive(at_ms(5_000));
    assert_eq!(harness.session.poll_timeout(), None);
    harness.now = at_ms(100_000);
    assert_eq!(harness.advance(0), []);
    harness.session.resume_keep_alive(at_ms(100_000));
    assert_eq!(harness.session.poll_timeout(), Some(at_ms(110_000)), "10 s of its 15 were left");
    harness.session.resume_keep_alive(at_ms(200_000));
    assert_eq!(harness.session.poll_timeout(), Some(at_ms(110_000)), "resuming without a pause has no effect");
}

#[test]
fn keep_alive_starts_when_the_claim_is_granted() {
    let mut harness = SessionHarness::new(test_config());
    harness.claim(connect_packet(Version::V311, "c"));
    assert_eq!(harness.session.poll_timeout(), None);
    harness.now = at_ms(50_000);
    harness.grant(false);
    assert_eq!(harness.session.poll_timeout(), Some(at_ms(65_000)));
}
