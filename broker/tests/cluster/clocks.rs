//! Session and message expiry do not depend on the wall clocks of the nodes (P12).

use futures_util::future::join_all;
use rollcall_proto::packet::QoS;
use rollcall_proto::properties::PublishProperties;
use rollcall_simulator::scripted::faults::set_clock_offset;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::wait::until;

use crate::PROFILE;

/// How many elections to force until the skewed node leads. Each is won by one of two nodes, so it practically never
/// loses all of them.
const MAX_ELECTIONS: usize = 24;
const HOUR_SECS: i64 = 3_600;

/// Creates six offline sessions, each with a queued message that expires in ten minutes.
async fn create_offline_sessions(cluster: &TestCluster) {
    for number in 0..6 {
        let mut client =
            RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5(format!("away-{number}")).persistent())
                .await;
        client.subscribe(&format!("away/{number}"), QoS::AtLeastOnce).await;
        client.disconnect().await;
    }
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    for number in 0..6 {
        let mut message = new_publish(format!("away/{number}"), "kept", QoS::AtLeastOnce);
        message.properties = Some(Box::new(PublishProperties { message_expiry: Some(600), ..Default::default() }));
        publisher.publish_with(message).await;
    }
}

/// Waits until the leader has checked nearly every page of the roster for expired sessions, which takes half a minute.
async fn wait_for_expiry_sweep(cluster: &TestCluster) {
    // These sessions expire at once, and their ids hash to pages all over the roster.
    const MARKER_COUNT: usize = 100;
    let api = cluster.nodes[0].api();
    let markers = (0..MARKER_COUNT).map(async |number| {
        let options = ClientOptions { session_expiry: Some(1), ..ClientOptions::v5(format!("marker-{number}")) };
        RawClient::connect(cluster.nodes[0].mqtt(), &options).await.disconnect().await;
    });
    join_all(markers).await;
    for number in 0..MARKER_COUNT {
        until("the marker session is swept", 4 * HANG_TIMEOUT, || async {
            api.session(&format!("marker-{number}")).await.map_or(Ok(()), |session| Err(session.to_string()))
        })
        .await;
    }
}

/// Waits until the cluster's clock is `ahead_secs` ahead of the test's clock.
async fn wait_for_cluster_clock(cluster: &TestCluster, ahead_secs: i64) {
    until("the cluster's clock follows the node's", HANG_TIMEOUT, || async {
        // The cluster's clock only advances with new log entries.
        RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("passer-by")).await.disconnect().await;
        let cluster_time_ms = cluster.nodes[0].api().get("cluster").await?["time"].as_i64().unwrap_or_default();
        let now = std::time::UNIX_EPOCH.elapsed().expect("system clock is before 1970").as_millis() as i64;
        let expected = now + ahead_secs * 1_000;
        if cluster_time_ms.abs_diff(expected) < 60_000 {
            Ok(())
        } else {
            Err(format!("{cluster_time_ms} instead of {expected}"))
        }
    })
    .await;
}

/// Asserts that the sessions of [`create_offline_sessions`] and their messages have not expired.
async fn assert_sessions_survive(cluster: &TestCluster) {
    for number in 0..6 {
        let options = ClientOptions::v5(format!("away-{number}")).persistent();
        let node = cluster.nodes[number % cluster.nodes.len()].mqtt();
        let (mut client, ack) = RawClient::try_connect(node, &options).await.expect("no CONNACK received");
        assert!(ack.session_present, "session {number} has expired");
        assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, b"kept"[..]);
        client.disconnect().await;
    }
}

#[apply(simulated!)]
async fn leader_with_fast_clock_expires_nothing_and_keeps_timestamps_correct() {
    let mut cluster = PROFILE.start(3).await;
    create_offline_sessions(&cluster).await;
    let skewed = cluster.follower().await;
    set_clock_offset(&cluster.nodes[skewed].spec, 2 * HOUR_SECS);
    for _ in 0..MAX_ELECTIONS {
        let leader = cluster.leader().await;
        if leader == skewed {
            break;
        }
        cluster.nodes[leader].kill();
        // A leader that restarts before an election would remain the leader.
        until("another node leads", HANG_TIMEOUT, || async {
            if cluster.leader().await == leader { Err(format!("node {leader} is still the leader")) } else { Ok(()) }
        })
        .await;
        cluster.nodes[leader].spawn();
        cluster.wait_until_ready(leader).await;
    }
    assert_eq!(cluster.leader().await, skewed);
    wait_for_expiry_sweep(&cluster).await;
    assert_sessions_survive(&cluster).await;
    let events = cluster.nodes[skewed].api().events_after(0).await;
    let last = events.last().and_then(|event| event["timestamp"].as_u64().or(event["disconnected_at"].as_u64()));
    let now = std::time::UNIX_EPOCH.elapsed().expect("system clock is before 1970").as_millis() as u64;
    assert!(last.expect("event has no timestamp").abs_diff(now) < 60_000, "event timestamps use the median clock");
}

#[apply(simulated!)]
async fn wall_clock_step_expires_nothing_even_across_restart() {
    let mut cluster = PROFILE.start_customized(1, &[], |spec| set_clock_offset(spec, -400 * 24 * HOUR_SECS)).await;
    create_offline_sessions(&cluster).await;
    for ahead_secs in [0, -24 * HOUR_SECS, 0] {
        set_clock_offset(&cluster.nodes[0].spec, ahead_secs);
        wait_for_cluster_clock(&cluster, ahead_secs).await;
    }
    assert_sessions_survive(&cluster).await;
    create_offline_sessions(&cluster).await;
    cluster.nodes[0].kill();
    set_clock_offset(&cluster.nodes[0].spec, 30 * 24 * HOUR_SECS);
    cluster.nodes[0].spawn();
    cluster.wait_until_ready(0).await;
    wait_for_cluster_clock(&cluster, 30 * 24 * HOUR_SECS).await;
    assert_sessions_survive(&cluster).await;
}
