//! No clock is trusted (P12): what is to live for some seconds lives for them, whatever the wall clocks of the nodes say.

use std::sync::Mutex;

use futures_util::future::join_all;
use rollcall_chaos::clock::Clock;
use rollcall_proto::packet::QoS;
use rollcall_proto::properties::PublishProperties;
use rollcall_tests::client::{Options, RawClient, SOON, publication};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::patience::until;

use crate::PROFILE;

/// Each goes to either of two nodes; so many never all go to the same one.
const ELECTIONS: usize = 24;
const HOUR: i64 = 3_600;

/// Nodes with a clock of their own each, all wrong by so many seconds at first.
async fn start(count: u16, wrong: i64) -> (TestCluster, Vec<Clock>) {
    let clocks = Mutex::new(Vec::new());
    let cluster = PROFILE
        .start_changed(count, &[], |spec| {
            let clock = Clock::beside(&spec.data_dir);
            clock.set(wrong);
            spec.env.extend(clock.env());
            clocks.lock().expect("nobody panicked").push(clock);
        })
        .await;
    (cluster, clocks.into_inner().expect("nobody panicked"))
}

async fn leave_sessions(cluster: &TestCluster) {
    for number in 0..6 {
        let mut client =
            RawClient::connect(cluster.nodes[0].mqtt(), &Options::v5(format!("away-{number}")).persistent()).await;
        client.subscribe(&format!("away/{number}"), QoS::AtLeastOnce).await;
        client.disconnect().await;
    }
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &Options::v5("publisher")).await;
    for number in 0..6 {
        let mut message = publication(format!("away/{number}"), "kept", QoS::AtLeastOnce);
        message.properties = Some(Box::new(PublishProperties { message_expiry: Some(600), ..Default::default() }));
        publisher.publish_with(message).await;
    }
}

/// Waits until the leader has checked nearly every page of the roster for expired sessions, which takes half a minute.
async fn wait_for_a_full_sweep(cluster: &TestCluster) {
    // These sessions expire at once, and their ids hash to pages all over the roster.
    const MARKERS: usize = 100;
    let api = cluster.nodes[0].api();
    let markers = (0..MARKERS).map(async |number| {
        let options = Options { session_expiry: Some(1), ..Options::v5(format!("marker-{number}")) };
        RawClient::connect(cluster.nodes[0].mqtt(), &options).await.disconnect().await;
    });
    join_all(markers).await;
    for number in 0..MARKERS {
        until("the marker session is swept", 4 * SOON, || async {
            api.session(&format!("marker-{number}")).await.map_or(Ok(()), |session| Err(session.to_string()))
        })
        .await;
    }
}

/// Waits until the cluster's dates are `ahead` seconds ahead of this machine's clock.
async fn dates_follow(cluster: &TestCluster, ahead: i64) {
    until("dates follow the clock", SOON, || async {
        // The date advances with new log entries.
        RawClient::connect(cluster.nodes[0].mqtt(), &Options::v5("passer-by")).await.disconnect().await;
        let date = cluster.nodes[0].api().get("cluster").await?["time"].as_i64().unwrap_or_default();
        let now = std::time::UNIX_EPOCH.elapsed().expect("after 1970").as_millis() as i64;
        let expected = now + ahead * 1_000;
        if date.abs_diff(expected) < 60_000 { Ok(()) } else { Err(format!("{date} instead of {expected}")) }
    })
    .await;
}

async fn find_sessions(cluster: &TestCluster) {
    for number in 0..6 {
        let options = Options::v5(format!("away-{number}")).persistent();
        let node = cluster.nodes[number % cluster.nodes.len()].mqtt();
        let (mut client, ack) = RawClient::try_connect(node, &options).await.expect("a CONNACK");
        assert!(ack.session_present, "session {number} has expired");
        assert_eq!(client.message(SOON).await.payload, b"kept"[..]);
        client.disconnect().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_clock_is_ahead_ends_nothing_and_dates_stay_right() {
    let (mut cluster, clocks) = start(3, 0).await;
    leave_sessions(&cluster).await;
    let wrong = cluster.follower().await;
    clocks[wrong].set(2 * HOUR);
    for _ in 0..ELECTIONS {
        let leader = cluster.leader().await;
        if leader == wrong {
            break;
        }
        cluster.nodes[leader].kill();
        // A leader that is back before anyone missed it leads on.
        until("another node leads", SOON, || async {
            if cluster.leader().await == leader { Err(format!("node {leader} still does")) } else { Ok(()) }
        })
        .await;
        cluster.nodes[leader].spawn();
        cluster.ready(leader).await;
    }
    assert_eq!(cluster.leader().await, wrong);
    wait_for_a_full_sweep(&cluster).await;
    find_sessions(&cluster).await;
    let told = cluster.nodes[wrong].api().events_after(0).await;
    let last = told.last().and_then(|event| event["timestamp"].as_u64().or(event["disconnected_at"].as_u64()));
    let now = std::time::UNIX_EPOCH.elapsed().expect("after 1970").as_millis() as u64;
    assert!(last.expect("a date").abs_diff(now) < 60_000, "events are dated by the clock in the middle");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_that_is_set_passes_no_time_also_where_the_node_starts_again() {
    let (mut cluster, clocks) = start(1, -400 * 24 * HOUR).await;
    leave_sessions(&cluster).await;
    let clock = &clocks[0];
    for ahead in [0, -24 * HOUR, 0] {
        clock.set(ahead);
        dates_follow(&cluster, ahead).await;
    }
    find_sessions(&cluster).await;
    leave_sessions(&cluster).await;
    cluster.nodes[0].kill();
    clock.set(30 * 24 * HOUR);
    cluster.nodes[0].spawn();
    cluster.ready(0).await;
    dates_follow(&cluster, 30 * 24 * HOUR).await;
    find_sessions(&cluster).await;
}
