//! EMQX's `/api/v5`, as a script uses it.

use std::path::Path;

use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use super::assert_has_fields;
use crate::PROFILE;

/// An API key file with the BOM and CRLF line endings of a Windows editor.
///
/// The hash is the salt `9f3a`, followed by the output of `printf 9f3aexported-secret | sha256sum`.
const API_KEYS_FILE: &str = "\u{feff}boss:b0ss \r\n# others\r\nreader:r3ad:viewer\r\nsender:s3nd:publisher\r\nold:0ld:viewer:expires=1\r\n\
                    exported:$emqx$39663361ac3b918b072092ff946225029edb22fc211af0fd676fa2c87aabb8952690dcac:operator\r\n";
const USERS_PATH: &str = "v5/authentication/password_based%3Abuilt_in_database/users";

/// An HTTP client whose methods assert the response status and return the body.
struct EmqxApiClient {
    http: reqwest::Client,
    base: String,
    /// `NAME:SECRET` of an API key, or a bearer token.
    credentials: String,
}

impl EmqxApiClient {
    fn new(cluster: &TestCluster, node: usize, credentials: &str) -> Self {
        Self {
            http: reqwest::Client::new(),
            base: cluster.nodes[node].api().base().into(),
            credentials: credentials.into(),
        }
    }

    async fn send(&self, method: &str, path: &str, body: Value, status: u16) -> Value {
        let request =
            self.http.request(method.parse().expect("invalid HTTP method"), format!("{}/api/{path}", self.base));
        let request = match self.credentials.split_once(':') {
            Some((name, secret)) => request.basic_auth(name, Some(secret)),
            None => request.bearer_auth(&self.credentials),
        };
        let response =
            if body.is_null() { request } else { request.json(&body) }.send().await.expect("HTTP request failed");
        let received = response.status();
        let text = response.text().await.expect("failed to read response body");
        assert_eq!(received, status, "{method} {path} as {}: {text}", self.credentials);
        serde_json::from_str(&text).unwrap_or_default()
    }

    async fn get(&self, path: &str, status: u16) -> Value {
        self.send("GET", path, Value::Null, status).await
    }

    async fn post(&self, path: &str, body: Value, status: u16) -> Value {
        self.send("POST", path, body, status).await
    }

    async fn delete(&self, path: &str, status: u16) -> Value {
        self.send("DELETE", path, Value::Null, status).await
    }
}

/// Waits until a client with these options is accepted, or refused if `expected` is false.
async fn wait_for_connect_result(cluster: &TestCluster, options: ClientOptions, expected: bool) {
    let check_connect = async || {
        let (_, ack) = RawClient::try_connect(cluster.nodes[2].mqtt(), &options).await.expect("no CONNACK received");
        (ack.reason.is_error() != expected).then_some(()).ok_or(format!("{ack:?}"))
    };
    until(&options.client_id, HANG_TIMEOUT, check_connect).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emqx_api_manages_cluster_within_role_and_is_audited() {
    let file = tempfile::NamedTempFile::new().expect("failed to create temp file");
    std::fs::write(&file, API_KEYS_FILE).expect("failed to write file");
    let keys = format!("http.api_keys_file={}", file.path().display());
    let cluster = PROFILE.start_with(3, &["http.token=adm1n", &keys]).await;
    let admin_key = EmqxApiClient::new(&cluster, 0, "boss:b0ss");
    check_client_routes(&cluster, &admin_key).await;
    check_publish_routes(&cluster).await;
    check_user_routes(&cluster, &admin_key).await;
    check_ban_routes(&cluster, &admin_key).await;
    check_roles(&cluster).await;
    check_login(&cluster, file.path()).await;

    let audit_log = EmqxApiClient::new(&cluster, 1, "adm1n").get("v1/audit", 200).await;
    for (user, what) in [
        ("API key boss", "end the session of hall/pump"),
        ("API key boss", "save the user ann"),
        ("API key boss", "block the client spam*: too loud"),
        ("API key reader", "sign in with an API key"),
    ] {
        let is_match = |change: &Value| change["user"] == user && change["what"] == what;
        assert!(audit_log["items"].as_array().expect("expected a list").iter().any(is_match), "{what}: {audit_log}");
    }
    assert!(cluster.nodes.iter().all(|node| node.log_lines("b0ss").is_empty()));
}

async fn check_client_routes(cluster: &TestCluster, admin_key: &EmqxApiClient) {
    let options = ClientOptions::v311("hall/pump").username("plant").persistent();
    let mut pump = RawClient::connect(cluster.nodes[1].mqtt(), &options).await;
    pump.publish("state", b"on", QoS::AtLeastOnce).await;
    pump.subscribe("orders/+", QoS::AtLeastOnce).await;
    let mut fan = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("fan")).await;
    fan.subscribe("$share/fans/air", QoS::AtMostOnce).await;

    let expected = json!({ "node": "node-1", "connected": true, "username": "plant", "recv_msg": 1, "mqueue_len": 0 });
    assert_has_fields(&admin_key.get("v5/clients/hall%2Fpump", 200).await, &expected);
    let first = admin_key.get("v5/clients?limit=1", 200).await;
    let second = admin_key.get("v5/clients?limit=1&page=2", 200).await;
    assert_eq!(first["meta"], json!({ "page": 1, "limit": 1, "count": 2, "hasnext": true }));
    assert!(second["meta"]["hasnext"] == false && first["data"][0]["clientid"] != second["data"][0]["clientid"]);
    for (query, client_id) in [
        ("clients?username=plant&username=other", "hall/pump"),
        ("clients?clientid=fan&clientid=nobody", "fan"),
        ("clients?like_clientid=pum&conn_state=connected", "hall/pump"),
        ("clients?node=node-2&gte_connected_at=2020-01-01T00:00:00Z", "fan"),
        ("subscriptions?match_topic=orders/7", "hall/pump"),
        ("subscriptions?share_group=fans&topic=air", "fan"),
    ] {
        let page = admin_key.get(&format!("v5/{query}"), 200).await;
        assert!(page["meta"]["count"] == 1 && page["data"][0]["clientid"] == client_id, "{query}: {page}");
    }
    assert_eq!(admin_key.get("v5/clients?page=0", 400).await["code"], "BAD_REQUEST");
    assert_eq!(admin_key.get("v5/clients/fan/subscriptions", 200).await[0]["topic"], "$share/fans/air");

    let all = json!({ "live_connections.count": 2, "subscriptions.count": 2, "subscriptions.shared.count": 1 });
    assert_has_fields(&admin_key.get("v5/stats?aggregate=true", 200).await, &all);
    assert_has_fields(&admin_key.get("v5/stats", 200).await[1], &json!({ "node": "node-1", "connections.count": 1 }));
    assert_has_fields(&admin_key.get("v5/nodes", 200).await[2], &json!({ "node": "node-2", "node_status": "running" }));
    assert_eq!(admin_key.get("v5/nodes/node-0/stats", 200).await["connections.count"], 0);
    assert_eq!(admin_key.get("v5/nodes/node-9", 404).await["code"], "NOT_FOUND");

    admin_key.delete("v5/clients/hall%2Fpump", 204).await;
    assert!(pump.is_closed_within(HANG_TIMEOUT).await);
    assert_eq!(admin_key.delete("v5/clients/hall%2Fpump", 404).await["code"], "CLIENTID_NOT_FOUND");
}

async fn check_publish_routes(cluster: &TestCluster) {
    let sender = EmqxApiClient::new(cluster, 0, "sender:s3nd");
    let mut reader = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("reader")).await;
    reader.subscribe("news", QoS::AtLeastOnce).await;
    let properties = json!({ "user_properties": { "room": "7" } });
    let binary = json!({ "topic": "news", "payload": "AP8=", "payload_encoding": "base64", "properties": properties });
    assert!(sender.post("v5/publish", binary, 200).await["id"].is_string());
    let received = reader.next_message(HANG_TIMEOUT).await;
    assert_eq!((&received.payload[..], received.qos), (&[0, 255][..], QoS::AtMostOnce));
    assert_eq!(received.properties.expect("missing properties").user.len(), 1);

    let message = |topic: &str, payload: &str| json!({ "topic": topic, "payload": payload, "qos": 1 });
    sender.post("v5/publish/bulk", json!([message("news", "never"), message("#", "")]), 400).await;
    let results = sender
        .post("v5/publish/bulk", json!([message("news", "1"), message("void", ""), message("news", "2")]), 202)
        .await;
    assert_eq!(results[1], json!({ "reason_code": 16, "message": "no_matching_subscribers" }));
    for payload in ["1", "2"] {
        assert_eq!(reader.next_message(HANG_TIMEOUT).await.payload, payload);
    }
}

async fn check_user_routes(cluster: &TestCluster, admin_key: &EmqxApiClient) {
    let ann = format!("{USERS_PATH}/ann");
    let new = json!({ "user_id": "ann", "password": "first", "is_superuser": true });
    let expected = json!({ "user_id": "ann", "is_superuser": true });
    assert_eq!(admin_key.post(USERS_PATH, new.clone(), 201).await, expected);
    assert_eq!(admin_key.post(USERS_PATH, new, 409).await["code"], "ALREADY_EXISTS");
    admin_key.send("PUT", &ann, json!({ "password": "second" }), 200).await;
    assert_eq!(admin_key.get(&format!("{USERS_PATH}?like_user_id=nn"), 200).await["data"], json!([expected]));
    wait_for_connect_result(cluster, ClientOptions::v5("a").credentials("ann", "second"), true).await;
    wait_for_connect_result(cluster, ClientOptions::v5("a").credentials("ann", "first"), false).await;
    admin_key.delete(&ann, 204).await;
    admin_key.get(&ann, 404).await;
    admin_key.get("v5/authentication/jwt/users", 404).await;
}

async fn check_ban_routes(cluster: &TestCluster, admin_key: &EmqxApiClient) {
    let ban = json!({ "as": "clientid", "who": "spam*", "reason": "too loud", "until": 4_102_444_800_u64 });
    assert_eq!(admin_key.post("v5/banned", ban.clone(), 200).await["until"], "2100-01-01T00:00:00.000+00:00");
    assert_eq!(admin_key.post("v5/banned", ban, 400).await["code"], "ALREADY_EXISTS");
    wait_for_connect_result(cluster, ClientOptions::v5("spam*"), false).await;
    wait_for_connect_result(cluster, ClientOptions::v5("spam-filter"), true).await;
    for kind in ["clientid_re", "peerhost"] {
        admin_key.post("v5/banned", json!({ "as": kind, "who": "a.*" }), 400).await;
    }
    let network = json!({ "as": "peerhost_net", "who": "192.0.2.0/24", "until": "infinity" });
    admin_key.post("v5/banned", network.clone(), 200).await;
    admin_key.delete("v5/banned/clientid/spam*", 204).await;
    wait_for_connect_result(cluster, ClientOptions::v5("spam*"), true).await;
    assert_has_fields(&admin_key.get("v5/banned", 200).await["data"][0], &network);
    for status in [204, 404] {
        admin_key.delete("v5/banned/peerhost_net/192.0.2.0%2F24", status).await;
    }
}

async fn check_roles(cluster: &TestCluster) {
    for (credentials, [read, publish, kick, unban]) in [
        ("adm1n", [200, 202, 404, 404]),
        ("exported:exported-secret", [200, 202, 404, 403]),
        ("sender:s3nd", [403, 202, 403, 403]),
        ("reader:r3ad", [200, 403, 403, 403]),
        ("old:0ld", [401; 4]),
        ("boss:r3ad", [401; 4]),
    ] {
        let script = EmqxApiClient::new(cluster, 1, credentials);
        script.get("v5/clients", read).await;
        script.post("v5/publish", json!({ "topic": "void", "payload": "" }), publish).await;
        script.delete("v5/clients/nobody", kick).await;
        assert!(script.delete("v5/banned/username/nobody", unban).await["code"].is_string());
    }
    EmqxApiClient::new(cluster, 1, "boss:b0ss").get("v1/sessions", 401).await;
}

async fn check_login(cluster: &TestCluster, file: &Path) {
    let unauthenticated = EmqxApiClient::new(cluster, 0, "nothing");
    let admin = EmqxApiClient::new(cluster, 2, "adm1n");
    unauthenticated.post("v5/login", json!({ "username": "reader", "password": "wrong" }), 401).await;
    let response = unauthenticated.post("v5/login", json!({ "username": "reader", "password": "r3ad" }), 200).await;
    let reader = EmqxApiClient::new(cluster, 2, response["token"].as_str().expect("missing token"));
    reader.delete("v5/clients/nobody", 403).await;
    reader.get("v1/sessions", 401).await;

    std::fs::write(file, "reader:another\nb0ss\n").expect("failed to write file");
    assert!(admin.post("v1/reload", Value::Null, 422).await["detail"].to_string().contains("line 2"));
    reader.get("v5/clients", 200).await;
    std::fs::write(file, "reader:another\n").expect("failed to write file");
    admin.post("v1/reload", Value::Null, 200).await;
    assert_eq!(reader.get("v5/clients", 401).await["code"], "BAD_TOKEN");
}
