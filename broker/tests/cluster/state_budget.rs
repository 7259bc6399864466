//! What clients add to the replicated state is charged before it enters a log (P13).

use std::collections::BTreeSet;

use reqwest::{Method, StatusCode};
use rollcall_proto::packet::{Publish, QoS, SubscribeOptions};
use rollcall_proto::properties::SubscribeProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::{connack_reason, put, wait_for_warnings};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::node::NodeSpec;
use rollcall_testkit::wait::until;
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::PROFILE;

/// This gives a budget of 10.7 MiB.
pub const SMALL_MEMORY: &str = "node.max_memory=32MiB";
const SMALL_BUDGET_BYTES: f64 = ((16 << 20) / 3 * 2) as f64;

/// Returns a retained message whose topic is charged 120 KB.
pub fn on_long_topic(number: usize, payload: &str) -> Publish {
    Publish { retain: true, ..new_publish(format!("{number}/{}", "t".repeat(60_000)), payload, QoS::AtLeastOnce) }
}

/// Returns how many such messages were accepted before the first refusal.
pub async fn retain_until_refused(client: &mut RawClient) -> usize {
    for count in 0..200 {
        if client.publish_with(on_long_topic(count, "x")).await == ReasonCode::QuotaExceeded {
            return count;
        }
    }
    panic!("nothing is refused");
}

async fn subscribe_to_all(client: &mut RawClient, filters: &[String]) -> Vec<ReasonCode> {
    let filters: Vec<_> = filters.iter().map(|filter| (&**filter, SubscribeOptions::default())).collect();
    client.subscribe_with(&filters, SubscribeProperties::default()).await.reasons
}

fn numbered_filters(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("f{number}")).collect()
}

async fn connect(cluster: &TestCluster, node: usize, options: ClientOptions) -> RawClient {
    RawClient::connect(cluster.nodes[node].mqtt(), &options).await
}

#[apply(simulated!)]
async fn smallest_node_limits_retained_topics_and_a_deletion_makes_room() {
    let shrink_one = |spec: &mut NodeSpec| {
        if spec.name.ends_with('2') {
            spec.settings.push(SMALL_MEMORY.to_owned());
        }
    };
    let cluster = PROFILE.start_customized(3, &[], shrink_one).await;
    let api = cluster.nodes[0].api();
    until("the budget of the small node applies", HANG_TIMEOUT, || async {
        let bytes = api.metric("rollcall_state_budget_bytes").await;
        if bytes == SMALL_BUDGET_BYTES { Ok(()) } else { Err(bytes) }
    })
    .await;
    let mut client = connect(&cluster, 0, ClientOptions::v5("writer")).await;
    let count = retain_until_refused(&mut client).await;
    assert!((70..=78).contains(&count), "{count} topics take four fifths of the budget");
    wait_for_warnings(&api, "state_filling", &["state budget of 10 MiB"]).await;
    assert!(!client.publish_with(on_long_topic(0, "replaced")).await.is_error());
    let mut device = connect(&cluster, 1, ClientOptions::v5("device").persistent()).await;
    assert!(!device.subscribe("command", QoS::AtLeastOnce).await.is_error());

    for number in 0..10 {
        assert!(!client.publish_with(on_long_topic(number, "")).await.is_error());
    }
    let client = tokio::sync::Mutex::new(client);
    until("a new topic fits", HANG_TIMEOUT, || async {
        let code = client.lock().await.publish_with(on_long_topic(count, "x")).await;
        if code.is_error() { Err(format!("{code:?}")) } else { Ok(()) }
    })
    .await;
}

#[apply(simulated!)]
async fn full_budget_refuses_new_sessions_but_admits_those_who_can_make_room() {
    let cluster = PROFILE.start_with(1, &[SMALL_MEMORY]).await;
    let sleeper = |number: usize| ClientOptions::v5(format!("sleeper-{number}")).persistent();
    let with_long_name = |number| sleeper(number).username(&"u".repeat(60_000));
    let mut count = 0;
    while connack_reason(&cluster, 0, &with_long_name(count)).await != ReasonCode::QuotaExceeded {
        count += 1;
        assert!(count < 200, "nothing is refused");
    }
    assert!((80..=84).contains(&count), "{count} sessions take nine tenths of the budget");
    let mut visitor = connect(&cluster, 0, ClientOptions::v5("visitor")).await;
    let filters = numbered_filters(1_000);
    assert_eq!(subscribe_to_all(&mut visitor, &filters).await, [ReasonCode::QuotaExceeded; 1_000]);
    assert_eq!(subscribe_to_all(&mut visitor, &filters[..50]).await, [ReasonCode::Success; 50]);
    assert!(put(&cluster, "block-rules/sleepers", json!({ "client_id": "sleeper-9*" })).await.is_success());
    assert!(!connack_reason(&cluster, 0, &with_long_name(0).will("gone", b"x")).await.is_error());

    for number in 0..9 {
        connect(&cluster, 0, ClientOptions::v5(format!("sleeper-{number}"))).await.disconnect().await;
    }
    assert_eq!(subscribe_to_all(&mut visitor, &filters).await, [ReasonCode::Success; 1_000]);
}

#[apply(simulated!)]
async fn thousands_of_filters_with_a_token_have_all_events_and_larger_packets_none() {
    let cluster = PROFILE.start(3).await;
    let token = "t".repeat(2_000);
    let mut client = connect(&cluster, 0, ClientOptions::v5("gateway").username(&token)).await;
    let filters = numbered_filters(2_000);
    assert_eq!(subscribe_to_all(&mut client, &filters).await, [ReasonCode::Success; 2_000]);
    let api = cluster.nodes[1].api();
    let last_seq = api.last_seq().await.unwrap();
    let last_event = api.events_after(last_seq - 1).await.remove(0).to_string();
    assert!(last_event.contains("f1999"), "{last_event}");
    let names: Vec<_> = filters.iter().map(String::as_str).chain(["unknown"]).collect();
    let reasons = client.unsubscribe_from(&names).await.reasons;
    assert_eq!(reasons[..2_000], [ReasonCode::Success; 2_000]);
    assert_eq!(reasons[2_000], ReasonCode::NoSubscriptionExisted);

    let mut client = connect(&cluster, 1, ClientOptions::v5("reader").username(&"u".repeat(60_000))).await;
    let seq_before = api.last_seq().await.unwrap();
    assert_eq!(subscribe_to_all(&mut client, &filters).await, [ReasonCode::QuotaExceeded; 2_000]);
    assert_eq!(api.last_seq().await.unwrap(), seq_before);
}

#[apply(simulated!)]
async fn node_with_more_state_than_its_budget_still_admits_those_who_can_make_room() {
    let mut cluster = PROFILE.start(1).await;
    let mut writer = connect(&cluster, 0, ClientOptions::v5("writer")).await;
    for number in 0..120 {
        assert!(!writer.publish_with(on_long_topic(number, "x")).await.is_error());
    }
    let node = &mut cluster.nodes[0];
    node.kill();
    node.spec.settings.push(SMALL_MEMORY.to_owned());
    node.spawn();
    node.wait_until_ready().await;
    let api = node.api();
    until("the retained topics are counted", HANG_TIMEOUT, || async {
        let bytes = api.metric("rollcall_state_used_bytes").await;
        if bytes > 1.25 * SMALL_BUDGET_BYTES { Ok(()) } else { Err(bytes) }
    })
    .await;
    assert_eq!(connack_reason(&cluster, 0, &ClientOptions::v5("new").persistent()).await, ReasonCode::QuotaExceeded);
    assert!(put(&cluster, "block-rules/writer", json!({ "client_id": "writer" })).await.is_success());
    let mut cleaner = connect(&cluster, 0, ClientOptions::v5("cleaner")).await;
    assert!(!cleaner.publish_with(on_long_topic(0, "")).await.is_error());
}

#[apply(simulated!)]
async fn groups_are_charged_until_their_last_member_leaves() {
    let cluster = PROFILE.start_with(1, &[SMALL_MEMORY]).await;
    let api = cluster.nodes[0].api();
    let mut client = connect(&cluster, 0, ClientOptions::v5("worker")).await;
    let used_before = api.metric("rollcall_state_used_bytes").await;
    let groups: Vec<_> = (0..4_000).map(|number| format!("$share/g{number}/jobs")).collect();
    assert_eq!(subscribe_to_all(&mut client, &groups).await, [ReasonCode::QuotaExceeded; 4_000]);
    assert_eq!(subscribe_to_all(&mut client, &groups[..1_000]).await, [ReasonCode::Success; 1_000]);
    assert!(api.metric("rollcall_state_used_bytes").await - used_before > 1_600_000.0);
    client.unsubscribe_from(&groups.iter().map(String::as_str).collect::<Vec<_>>()).await;
    assert_eq!(api.metric("rollcall_state_used_bytes").await, used_before);
}

#[apply(simulated!)]
async fn pages_with_long_usernames_end_early_and_together_have_every_item() {
    const SESSION_COUNT: usize = 80;
    let cluster = PROFILE.start(1).await;
    for number in 0..SESSION_COUNT {
        let options = ClientOptions::v5(format!("c{number}")).persistent().username(&"u".repeat(60_000));
        connect(&cluster, 0, options).await.disconnect().await;
    }
    let api = cluster.nodes[0].api();
    for (list, cursor) in [
        ("sessions?limit=1000", "cursor"),
        ("sessions?limit=1000&sort=since", "cursor"),
        ("events?limit=1000&event=client.connected", "after"),
        ("events?limit=1000&event=client.connected&newest_first=true", "before"),
    ] {
        let mut client_ids = Vec::new();
        let mut path = list.to_owned();
        loop {
            let page = api.get(&path).await.unwrap();
            let items = page["items"].as_array().unwrap();
            assert!(items.len() <= 36, "{list} has {} items on a page", items.len());
            client_ids.extend(items.iter().map(|item| item["clientid"].as_str().unwrap().to_owned()));
            let Some(next) = page["next"].as_str() else { break };
            path = format!("{list}&{cursor}={next}");
        }
        assert_eq!(client_ids.len(), SESSION_COUNT, "{list}");
        assert_eq!(BTreeSet::from_iter(client_ids).len(), SESSION_COUNT, "{list}");
    }
}

#[apply(simulated!)]
async fn body_that_would_not_fit_into_the_memory_is_refused_before_it_is_parsed() {
    let cluster = PROFILE.start_with(1, &[SMALL_MEMORY]).await;
    let api = cluster.nodes[0].api();
    let status = async |body| api.request(Method::POST, "/api/v1/publish", Some(&body)).await.unwrap().status();
    assert_eq!(status(json!({ "topic": "t", "payload": ",".repeat(1 << 20) })).await, StatusCode::OK);
    assert_eq!(status(json!({ "topic": "t", "payload": vec![0; 53_000] })).await, StatusCode::PAYLOAD_TOO_LARGE);
    assert_eq!(status(json!({ "topic": "t", "payload": ",".repeat(1 << 20) })).await, StatusCode::OK);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_that_nobody_reads_are_charged_until_their_connections_close() {
    const PAGE_PATH: &str = "/api/v1/sessions?limit=1000";
    let cluster = PROFILE.start_with(1, &["node.max_memory=256MiB"]).await;
    for number in 0..40 {
        // JSON writes each of these characters as six bytes, so that a page exceeds what the kernel takes.
        let options = ClientOptions::v5(format!("c{number}")).persistent().username(&"\u{1}".repeat(60_000));
        connect(&cluster, 0, options).await.disconnect().await;
    }
    let api = cluster.nodes[0].api();
    let status = async |path| api.request(Method::GET, path, None).await.unwrap().status();
    let mut stalled = Vec::new();
    while status(PAGE_PATH).await == StatusCode::OK {
        assert!(stalled.len() < 20, "nothing is refused");
        let mut stream = TcpStream::connect(("127.0.0.1", cluster.nodes[0].spec.http_port)).await.unwrap();
        stream.write_all(format!("GET {PAGE_PATH} HTTP/1.1\r\nhost: localhost\r\n\r\n").as_bytes()).await.unwrap();
        stream.readable().await.unwrap();
        stalled.push(stream);
    }
    assert_eq!(status("/api/v1/nodes").await, StatusCode::OK);
    stalled.clear();
    until("there is room again", HANG_TIMEOUT, || async {
        (status(PAGE_PATH).await == StatusCode::OK).then_some(()).ok_or("it is refused")
    })
    .await;
}
