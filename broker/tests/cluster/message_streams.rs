//! Streaming messages over HTTP: a stream gets what a subscriber would get, without affecting clients.

use reqwest::{Method, Response};
use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::http::ApiClient;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::PROFILE;

const MAX_STREAMS_PER_NODE: usize = 32;

/// A reader of server-sent events that carry messages.
struct SseMessageReader {
    response: Response,
    buffer: String,
}

async fn request_stream(api: &ApiClient, query: &str) -> Response {
    // This timeout covers the whole stream. The reader limits each wait.
    let request = api.build_request(Method::GET, &format!("/api/v1/messages?{query}")).timeout(10 * HANG_TIMEOUT);
    api.send(request).await.expect("HTTP request failed")
}

impl SseMessageReader {
    async fn open(api: &ApiClient, query: &str) -> Self {
        let response = request_stream(api, query).await;
        assert_eq!(response.status(), 200, "{query}");
        SseMessageReader { response, buffer: String::new() }
    }

    /// Returns the data of the next event.
    async fn next(&mut self) -> Value {
        loop {
            if let Some((event, rest)) = self.buffer.split_once("\n\n") {
                let data = event.lines().find_map(|line| line.strip_prefix("data: "));
                let data = data.map(|data| serde_json::from_str(data).expect("invalid JSON"));
                self.buffer = rest.to_owned();
                match data {
                    Some(data) => return data,
                    None => continue,
                }
            }
            let more = timeout(HANG_TIMEOUT, self.response.chunk())
                .await
                .expect("timed out reading stream")
                .expect("failed to read stream");
            self.buffer += std::str::from_utf8(&more.expect("stream ended")).expect("invalid UTF-8");
        }
    }
}

async fn publish(api: &ApiClient, body: Value) {
    let response = api.request(Method::POST, "/api/v1/publish", Some(&body)).await.expect("HTTP request failed");
    assert_eq!(response.status(), 200, "{body}");
}

#[apply(simulated!)]
async fn stream_has_messages_of_all_nodes_with_metadata() {
    let cluster = PROFILE.start_with(3, &["limits.max_connections=1"]).await;
    let mut device = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("device")).await;
    device.retain("plant/7/mode", b"auto").await;
    let api = cluster.nodes[0].api();
    let other = cluster.nodes[1].api();
    let mut stream = SseMessageReader::open(&api, "filter=plant/7/%2B&filter=b&qos=2&qos=0&retained=true").await;
    let before = stream.next().await;
    assert_eq!((&before["topic"], &before["payload"]), (&json!("plant/7/mode"), &json!("auto")));
    assert_eq!((&before["retain"], &before["received_at"]), (&json!(true), &Value::Null));

    device.publish("plant/7/state", b"on", QoS::AtLeastOnce).await;
    let live = stream.next().await;
    assert_eq!((&live["payload"], &live["clientid"], &live["qos"]), (&json!("on"), &json!("device"), &json!(1)));
    assert!(live["received_at"].is_u64(), "{live}");
    let properties = json!({
        "content_type": "image/png", "message_expiry_interval": 60, "response_topic": "answers", "correlation_data_base64": "AP8=",
        "user_properties": [{ "name": "room", "value": "1" }, { "name": "room", "value": "2" }],
    });
    publish(
        &other,
        json!({ "topic": "b", "payload": "/wA=", "encoding": "base64", "qos": 2, "properties": properties }),
    )
    .await;
    let whole = stream.next().await;
    assert_eq!((&whole["properties"], &whole["payload"], &whole["qos"]), (&properties, &json!("/wA="), &json!(0)));

    assert_eq!(
        other.get("cluster").await.expect("failed to get cluster status")["connections"],
        1,
        "a stream does not count as a connection"
    );
    assert!(other.sessions("").await.iter().all(|session| session["clientid"] == "device"));
    for invalid in ["", "filter=a%23", "filter=$share/a/b", "filter=$events/%23", "filter=a&qos=3", "filter=a&to=b"] {
        assert_eq!(request_stream(&api, invalid).await.status(), 400, "{invalid}");
    }
}

#[apply(simulated!)]
async fn slow_stream_reports_dropped_message_count() {
    const MESSAGES: u64 = 40;
    let cluster = PROFILE.start(1).await;
    let api = cluster.nodes[0].api();
    let mut stream = SseMessageReader::open(&api, "filter=large").await;
    let size = (1 << 20) + 1;
    for _ in 0..MESSAGES {
        publish(&api, json!({ "topic": "large", "payload": "x".repeat(size), "qos": 0 })).await;
    }
    let mut received = 0;
    let mut dropped = 0;
    while received + dropped < MESSAGES {
        let data = stream.next().await;
        if let Some(more) = data["dropped"].as_u64() {
            dropped += more;
            continue;
        }
        received += 1;
        assert_eq!((&data["truncated"], &data["size"]), (&json!(true), &json!(size)));
        assert_eq!(data["payload"].as_str().map(str::len), Some(size - 1), "a megabyte is sent");
    }
    assert!(received > 0 && dropped > 0, "{received} were received, {dropped} were dropped");
}

#[apply(simulated!)]
async fn stream_count_is_limited_and_closed_streams_are_released() {
    let cluster = PROFILE.start(1).await;
    let api = cluster.nodes[0].api();
    let mut streams = Vec::new();
    for _ in 0..MAX_STREAMS_PER_NODE {
        streams.push(SseMessageReader::open(&api, "filter=a").await);
    }
    assert_eq!(request_stream(&api, "filter=a").await.status(), 503);
    drop(streams);
    until("space is available again", HANG_TIMEOUT, || async {
        let status = request_stream(&api, "filter=a").await.status();
        if status == 200 { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
    until("their sessions have ended", HANG_TIMEOUT, || async {
        let sessions = api.get("cluster").await?["sessions"].clone();
        if sessions.as_u64() <= Some(1) { Ok(()) } else { Err(sessions.to_string()) }
    })
    .await;
}
