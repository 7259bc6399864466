//! Shared subscriptions: each message reaches one member, whichever nodes the members use [MQTT 5.0 §4.8.2].

use std::collections::BTreeMap;
use std::time::Duration;

use rollcall_proto::packet::{Packet, QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, Received, new_publish, next_message_of_any};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::wait::until;

use crate::PROFILE;

const JOBS_FILTER: &str = "$share/workers/jobs/+";
/// A second group for the same jobs. It has only clean sessions, and therefore no queue.
const CLEAN_JOBS_FILTER: &str = "$share/clean/jobs/+";
/// Keeps messages with a member that a test reads late or never.
const NO_ACK_TIMEOUT: &str = "shared.ack_timeout=1d";

/// Connects a member that also subscribes to `done/+`, where publishers announce that they have finished.
async fn connect_member(cluster: &TestCluster, node: usize, options: &ClientOptions) -> RawClient {
    connect_member_of(cluster, node, options, JOBS_FILTER).await
}

async fn connect_member_of(cluster: &TestCluster, node: usize, options: &ClientOptions, filter: &str) -> RawClient {
    let mut client = RawClient::connect(cluster.nodes[node].mqtt(), options).await;
    assert_eq!(client.subscribe(filter, QoS::ExactlyOnce).await, ReasonCode::GrantedQoS2);
    client.subscribe("done/+", QoS::AtLeastOnce).await;
    client
}

/// Receives and acknowledges jobs until this many publishers have finished.
async fn receive_jobs_until_done(member: &mut RawClient, publishers: usize) -> Vec<String> {
    let mut jobs = Vec::new();
    let mut done = 0;
    while done < publishers {
        let message = member.next_message(HANG_TIMEOUT).await;
        if message.topic.starts_with("done/") {
            done += 1;
        } else {
            jobs.push(String::from_utf8_lossy(&message.payload).into_owned());
        }
    }
    jobs
}

/// Returns the jobs of each member, once there are `job_count` and every member has seen all publishers finish.
///
/// A group's queue is not ordered with other subscriptions, so jobs may arrive after a message on `done/+`.
async fn receive_jobs_of_group(members: &mut [RawClient], job_count: usize, publishers: usize) -> Vec<Vec<String>> {
    let mut jobs = vec![Vec::new(); members.len()];
    let mut done = 0;
    while jobs.iter().flatten().count() < job_count || done < publishers * members.len() {
        let (index, message) = next_message_of_any(members).await;
        let message = members[index].acknowledge(message).await;
        if message.topic.starts_with("done/") {
            done += 1;
        } else {
            jobs[index].push(String::from_utf8_lossy(&message.payload).into_owned());
        }
    }
    jobs
}

fn number_strings(range: std::ops::Range<usize>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

#[apply(simulated!)]
async fn messages_are_spread_evenly_and_reach_one_member_each() {
    const MESSAGES_PER_PUBLISHER: usize = 60;
    let cluster = PROFILE.start_with(3, &[NO_ACK_TIMEOUT]).await;
    let mut mixed = Vec::new();
    let mut clean = Vec::new();
    for index in 0..6 {
        let version = [Version::V5, Version::V311, Version::V31][index % 3];
        let options = ClientOptions::new(version, format!("member-{index}"));
        let options = if index < 4 { options } else { options.persistent() };
        mixed.push(connect_member(&cluster, index % 3, &options).await);
        let options = ClientOptions::new(version, format!("clean-{index}"));
        clean.push(connect_member_of(&cluster, index % 3, &options, CLEAN_JOBS_FILTER).await);
    }
    for node in 0..3 {
        let options = ClientOptions::v5(format!("publisher-{node}"));
        let mut publisher = RawClient::connect(cluster.nodes[node].mqtt(), &options).await;
        for number in node * MESSAGES_PER_PUBLISHER..(node + 1) * MESSAGES_PER_PUBLISHER {
            let qos = [QoS::AtLeastOnce, QoS::ExactlyOnce][number % 2];
            publisher.publish("jobs/all", number.to_string().as_bytes(), qos).await;
        }
        publisher.publish(&format!("done/{node}"), b"", QoS::AtLeastOnce).await;
    }
    for members in [&mut mixed, &mut clean] {
        let jobs_by_member = receive_jobs_of_group(members, 3 * MESSAGES_PER_PUBLISHER, 3).await;
        for (member, jobs) in members.iter().zip(&jobs_by_member) {
            let client_id = member.client_id();
            assert!(
                (20..=40).contains(&jobs.len()),
                "{client_id} got {} of {}",
                jobs.len(),
                3 * MESSAGES_PER_PUBLISHER
            );
        }
        let mut all = jobs_by_member.concat();
        all.sort_by_key(|job| job.parse::<usize>().expect("expected a number"));
        assert_eq!(all, number_strings(0..3 * MESSAGES_PER_PUBLISHER));
    }
}

#[apply(simulated!)]
async fn unacknowledged_and_unsent_messages_of_leaving_member_are_redistributed() {
    const MESSAGES: usize = 600;
    let cluster = PROFILE.start(3).await;
    let mut leaving = connect_member(&cluster, 0, &ClientOptions::v5("leaving")).await;
    let mut staying = connect_member(&cluster, 1, &ClientOptions::v5("staying")).await;
    let mut publisher = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("publisher")).await;
    publisher
        .publish_all((0..MESSAGES).map(|number| new_publish("jobs/left", number.to_string(), QoS::AtLeastOnce)))
        .await;
    // The leaving member acknowledges only three messages.
    let mut kept = Vec::new();
    for _ in 0..3 {
        kept.push(String::from_utf8_lossy(&leaving.next_message(HANG_TIMEOUT).await.payload).into_owned());
    }
    leaving.ping().await;
    drop(leaving);
    let mut all = kept;
    while all.len() < MESSAGES {
        all.push(String::from_utf8_lossy(&staying.next_message(HANG_TIMEOUT).await.payload).into_owned());
    }
    all.sort_by_key(|job| job.parse::<usize>().expect("expected a number"));
    assert_eq!(all, number_strings(0..MESSAGES));
}

#[apply(simulated!)]
async fn messages_bypass_stalled_member() {
    const MESSAGES: usize = PROFILE.size(1_500, 4_000);
    /// How many messages a member may be sent before it is detected as stalled.
    const MAX_SENT_TO_STALLED: usize = 300;
    let cluster = PROFILE.start_with(3, &["inbox.max_messages=1000", NO_ACK_TIMEOUT]).await;
    let live = connect_member(&cluster, 0, &ClientOptions::v5("stuck")).await;
    let durable = connect_member(&cluster, 2, &ClientOptions::v311("stuck-for-long").persistent()).await;
    let mut working = connect_member(&cluster, 1, &ClientOptions::v5("working")).await;
    let clean_stuck = connect_member_of(&cluster, 0, &ClientOptions::v5("clean-stuck"), CLEAN_JOBS_FILTER).await;
    let mut clean_working =
        connect_member_of(&cluster, 1, &ClientOptions::v5("clean-working"), CLEAN_JOBS_FILTER).await;
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    let publishing = tokio::spawn(async move {
        // Small batches share a commit of the queue, and still let the working members keep up.
        for batch in number_strings(0..MESSAGES).chunks(10) {
            publisher.publish_all(batch.iter().map(|job| new_publish("jobs/many", job, QoS::AtLeastOnce))).await;
        }
        publisher.publish("done/1", b"", QoS::AtLeastOnce).await;
    });
    let (jobs, clean_jobs) =
        tokio::join!(receive_jobs_until_done(&mut working, 1), receive_jobs_until_done(&mut clean_working, 1));
    publishing.await.expect("publisher task failed");
    assert!(jobs.len() >= MESSAGES - 2 * MAX_SENT_TO_STALLED, "{} of {MESSAGES} were received", jobs.len());
    assert!(clean_jobs.len() >= MESSAGES - MAX_SENT_TO_STALLED, "{} of {MESSAGES} were received", clean_jobs.len());
    drop((live, durable, clean_stuck));
}

#[apply(simulated!)]
async fn in_flight_qos_2_message_is_not_redistributed() {
    let cluster = PROFILE.start(3).await;
    let mut leaving = connect_member(&cluster, 0, &ClientOptions::v5("leaving")).await;
    let mut publisher = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("publisher")).await;
    publisher.publish("jobs/once", b"in flight", QoS::ExactlyOnce).await;
    let publish = |packet: &Packet| matches!(packet, Packet::Publish(_)).then_some(());
    leaving.wait_for("PUBLISH", HANG_TIMEOUT, publish).await;
    let mut staying = connect_member(&cluster, 2, &ClientOptions::v5("staying")).await;
    drop(leaving);
    let api = cluster.nodes[1].api();
    until("the member has left", HANG_TIMEOUT, || async {
        match api.session("leaving").await {
            None => Ok(()),
            Some(session) => Err(session.to_string()),
        }
    })
    .await;
    publisher.publish("jobs/once", b"next", QoS::ExactlyOnce).await;
    assert_eq!(&staying.next_message(HANG_TIMEOUT).await.payload[..], b"next");
}

#[apply(simulated!)]
async fn offline_member_gets_messages_only_if_no_member_is_online() {
    let cluster = PROFILE.start(3).await;
    let away = ClientOptions::v5("away").persistent();
    connect_member(&cluster, 0, &away).await.disconnect().await;
    let mut there = connect_member(&cluster, 1, &ClientOptions::v311("there")).await;
    let mut publisher = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("publisher")).await;
    for number in 0..10 {
        publisher.publish("jobs/a", number.to_string().as_bytes(), QoS::AtLeastOnce).await;
        assert_eq!(there.next_message(HANG_TIMEOUT).await.payload, number.to_string());
    }
    there.unsubscribe(JOBS_FILTER).await;
    for number in 10..20 {
        publisher.publish("jobs/a", number.to_string().as_bytes(), QoS::AtLeastOnce).await;
    }
    publisher.publish("done/1", b"", QoS::AtLeastOnce).await;
    assert!(receive_jobs_until_done(&mut there, 1).await.is_empty(), "the client has left the group");
    let (back, ack) = RawClient::try_connect(cluster.nodes[1].mqtt(), &away).await.expect("no CONNACK received");
    assert!(ack.session_present);
    assert_eq!(receive_jobs_of_group(&mut [back], 10, 1).await, [number_strings(10..20)]);
}

#[apply(simulated!)]
async fn two_groups_and_plain_subscription_each_get_a_copy() {
    let cluster = PROFILE.start(1).await;
    let node = cluster.nodes[0].mqtt();
    let mut client = RawClient::connect(node, &ClientOptions::v5("client")).await;
    for filter in ["$share/one/t/#", "$share/two/+/x", "t/x"] {
        client.subscribe(filter, QoS::AtLeastOnce).await;
    }
    client.publish("t/x", b"thrice", QoS::AtLeastOnce).await;
    client.publish("t/y", b"last", QoS::AtLeastOnce).await;
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for _ in 0..4 {
        *counts.entry(client.next_message(HANG_TIMEOUT).await.topic.to_string()).or_default() += 1;
    }
    assert_eq!(counts, BTreeMap::from([("t/x".into(), 3), ("t/y".into(), 1)]));
}

#[apply(simulated!)]
async fn shared_subscription_gets_no_retained_messages_or_events() {
    let cluster = PROFILE.start(1).await;
    let node = cluster.nodes[0].mqtt();
    let mut client = RawClient::connect(node, &ClientOptions::v5("client")).await;
    client.retain("jobs/old", b"retained").await;
    client.subscribe(JOBS_FILTER, QoS::AtLeastOnce).await;
    assert_eq!(client.subscribe("$share/g/$events/#", QoS::AtLeastOnce).await, ReasonCode::TopicFilterInvalid);
    client.publish("jobs/new", b"live", QoS::AtLeastOnce).await;
    let message = client.next_message(HANG_TIMEOUT).await;
    assert_eq!((&*message.topic, message.retain), ("jobs/new", false));
}

#[apply(simulated!)]
async fn no_local_on_shared_subscription_is_protocol_error() {
    let cluster = PROFILE.start(1).await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("client")).await;
    // No Local is the third bit of the options.
    let filter = [&[0, 1, 0, 0, JOBS_FILTER.len() as u8], JOBS_FILTER.as_bytes(), &[0b101]].concat();
    let packet = [&[0x82, filter.len() as u8], &filter[..]].concat();
    client.send_raw(&packet).await.expect("failed to send SUBSCRIBE");
    let last = client.wait_for_close(HANG_TIMEOUT).await;
    assert_eq!(last.map(|last| last.reason), Some(ReasonCode::ProtocolError));
}

#[apply(simulated!)]
async fn will_reaches_one_member() {
    const WILLS: usize = 12;
    let cluster = PROFILE.start(3).await;
    let mut members = Vec::new();
    for (index, options) in
        [ClientOptions::v5("a"), ClientOptions::v311("b"), ClientOptions::v5("c").persistent()].iter().enumerate()
    {
        members.push(connect_member(&cluster, index, options).await);
    }
    for number in 0..WILLS {
        let options = ClientOptions::v5(format!("dying-{number}")).will("jobs/will", number.to_string().as_bytes());
        drop(RawClient::connect(cluster.nodes[number % 3].mqtt(), &options).await);
    }
    let mut received = Vec::new();
    while received.len() < WILLS {
        for member in &mut members {
            while let Some(message) = member.try_next_message(Duration::from_millis(50)).await {
                received.push(String::from_utf8_lossy(&message.payload).into_owned());
            }
        }
    }
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    publisher.publish("done/1", b"", QoS::AtLeastOnce).await;
    for member in &mut members {
        received.extend(receive_jobs_until_done(member, 1).await);
    }
    received.sort_by_key(|job| job.parse::<usize>().expect("expected a number"));
    assert_eq!(received, number_strings(0..WILLS));
}

#[apply(simulated!)]
async fn members_on_killed_node_are_skipped() {
    let mut cluster = PROFILE.start(3).await;
    let mut staying = connect_member(&cluster, 0, &ClientOptions::v5("staying")).await;
    let mut victim = connect_member(&cluster, 1, &ClientOptions::v5("dying")).await;
    cluster.nodes[1].kill();
    assert!(matches!(victim.receive(HANG_TIMEOUT).await, Received::Closed));
    let api = cluster.nodes[2].api();
    let mut publisher = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("publisher")).await;
    until("the dead node's members are gone", HANG_TIMEOUT, || async {
        match api.session("dying").await {
            None => Ok(()),
            Some(session) => Err(session.to_string()),
        }
    })
    .await;
    for number in 0..10 {
        publisher.publish("jobs/a", number.to_string().as_bytes(), QoS::AtLeastOnce).await;
        assert_eq!(staying.next_message(HANG_TIMEOUT).await.payload, number.to_string());
    }
}
