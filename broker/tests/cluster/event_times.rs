//! `GET /api/v1/events` selects events by time, in pages and in streams.

use futures_util::future::join_all;
use reqwest::{Method, StatusCode};
use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::events::{event_summary, u64_field};
use rollcall_testkit::http::{ApiClient, ApiError};
use rollcall_testkit::wait::until;
use serde_json::Value;

use crate::PROFILE;

fn event_time(event: &Value) -> u64 {
    event["timestamp"].as_u64().unwrap_or_else(|| u64_field(event, "disconnected_at"))
}

/// Returns the events of all pages. `cursor` names the parameter that takes `next`.
async fn list_events(api: &ApiClient, query: &str, cursor: &str) -> Vec<Value> {
    let mut events = Vec::new();
    let mut position = String::new();
    loop {
        let page = api.get(&format!("events?{query}{position}")).await.expect("failed to get page");
        events.extend_from_slice(page["items"].as_array().expect("expected a list"));
        let Some(next) = page["next"].as_str() else { return events };
        position = format!("&{cursor}={next}");
    }
}

/// Returns the events of a stream, after asserting that it finishes with an `end` event.
async fn stream_events(api: &ApiClient, query: &str) -> Vec<Value> {
    let request = api.build_request(Method::GET, &format!("/api/v1/events?{query}"));
    let response = api.send(request.header("accept", "text/event-stream")).await;
    let text = response.expect("HTTP request failed").text().await.expect("the stream did not end");
    let events = text.strip_suffix("event: end\ndata: {}\n\n").unwrap_or_else(|| panic!("no end event: {text}"));
    let data = events.lines().filter_map(|line| line.strip_prefix("data: "));
    data.map(|data| serde_json::from_str(data).expect("event is not valid JSON")).collect()
}

async fn assert_status(api: &ApiClient, query: &str, expected: StatusCode) {
    let result = api.get(&format!("events?{query}")).await;
    assert!(matches!(result, Err(ApiError::Status { status, .. }) if status == expected), "{query}: {result:?}");
}

#[apply(simulated!)]
async fn since_and_until_are_inclusive_in_pages_and_streams() {
    // Most events are read from disk.
    let cluster = PROFILE.start_with(1, &["events.cache_size=3"]).await;
    let api = cluster.nodes[0].api();
    for number in 0..12 {
        let options = ClientOptions::v5(format!("pump-{}", number % 2));
        RawClient::connect(cluster.nodes[0].mqtt(), &options).await.disconnect().await;
    }
    api.wait_for_events(24).await;
    let all = api.events_after(0).await;
    let [first, early, late, last] = [0, 5, 17, 23].map(|index| event_time(&all[index]));
    for (since, until) in [(early, late), (early, early), (early + 1, late + 1), (0, first - 1), (0, last)] {
        let query = format!("since={since}&until={until}&limit=5");
        let mut expected = all.clone();
        expected.retain(|event| (since..=until).contains(&event_time(event)));
        assert_eq!(list_events(&api, &query, "after").await, expected, "{query}");
        assert_eq!(stream_events(&api, &query).await, expected, "{query}");
        expected.reverse();
        assert_eq!(list_events(&api, &format!("{query}&newest_first=true"), "before").await, expected, "{query}");
        expected.reverse();
        expected.retain(|event| event["clientid"] == "pump-1" && u64_field(event, "seq") < 15);
        assert_eq!(list_events(&api, &format!("{query}&clientid=pump-1&before=15"), "after").await, expected);
    }
    assert_eq!(list_events(&api, "since=1d&until=2999-01-01T00:00:00%2B01:00", "after").await, all);
    assert!(list_events(&api, "until=1d", "after").await.is_empty());
    assert_status(&api, "since=noon", StatusCode::BAD_REQUEST).await;
    assert_status(&api, "since=1h&until=2h", StatusCode::BAD_REQUEST).await;
}

#[apply(simulated!)]
async fn time_before_deleted_events_returns_410() {
    let cluster = PROFILE.start_with(1, &["events.max_stored=1000"]).await;
    let api = cluster.nodes[0].api();
    let clients = (0..50).map(async |number| {
        let mut client =
            RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5(format!("pump-{number}"))).await;
        for filter in 0..20 {
            client.subscribe(&format!("plant/{filter}"), QoS::AtMostOnce).await;
        }
        client
    });
    let _clients = join_all(clients).await;
    api.wait_for_events(1_050).await;
    let stored = list_events(&api, "limit=1000", "after").await;
    let oldest = event_time(&stored[0]);
    assert_eq!(list_events(&api, &format!("limit=1000&since={oldest}"), "after").await, stored);
    assert_status(&api, &format!("since={}", oldest - 1), StatusCode::GONE).await;
    assert_status(&api, &format!("until={}", oldest - 1), StatusCode::GONE).await;
    let page = api.get("events?since=1d&after=1049").await.expect("a cursor makes an early `since` irrelevant");
    assert_eq!(page["items"][0]["seq"], 1_050);
}

#[apply(simulated!)]
async fn reason_filter_matches_offline_events() {
    let cluster = PROFILE.start_with(1, &["presence.grace=1s"]).await;
    let api = cluster.nodes[0].api();
    let wait_for_count = async |query: &str, count: usize| {
        until(query, HANG_TIMEOUT, || async {
            let events = list_events(&api, query, "after").await;
            if events.len() == count { Ok(events) } else { Err(format!("{events:?}")) }
        })
        .await
    };
    let client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump")).await;
    wait_for_count("event=client.online", 1).await;
    client.disconnect().await;
    let events = wait_for_count("reason=normal", 2).await;
    assert_eq!(event_summary(&events[0]), "client.disconnected(normal)");
    assert_eq!(events[1]["event"], "client.offline");
}
