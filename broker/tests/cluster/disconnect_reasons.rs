//! Triggers every disconnect reason with MQTT 3.1.1 and 5.0, and checks the client's reason code and the event.

use reqwest::Method;
use rollcall_proto::packet::{Packet, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::put;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, Received};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::{string_field, u64_field};
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::PROFILE;
use crate::credentials::{JWT_SECRET, sign_jwt};

/// The reason code that a client gets, or `None` if its connection just closes.
type ClientReasonCode = Option<ReasonCode>;

/// Each reason, with the code that a 3.1.1 and a 5.0 client get in a CONNACK or DISCONNECT.
const DISCONNECT_REASONS: [(&str, ClientReasonCode, ClientReasonCode); 14] = [
    ("normal", None, None),
    ("takeovered", None, Some(ReasonCode::SessionTakenOver)),
    ("kicked", None, Some(ReasonCode::AdministrativeAction)),
    ("keepalive_timeout", None, Some(ReasonCode::KeepAliveTimeout)),
    ("not_authenticated", Some(ReasonCode::BadUserNameOrPassword), Some(ReasonCode::BadUserNameOrPassword)),
    ("authentication_expired", Some(ReasonCode::NotAuthorized), Some(ReasonCode::NotAuthorized)),
    ("not_authorized", Some(ReasonCode::NotAuthorized), Some(ReasonCode::NotAuthorized)),
    ("tcp_closed", None, None),
    ("ping_without_connect", None, None),
    ("too_many_connection", Some(ReasonCode::ServerUnavailable), Some(ReasonCode::QuotaExceeded)),
    ("client_id_too_long", Some(ReasonCode::ClientIdentifierNotValid), Some(ReasonCode::ClientIdentifierNotValid)),
    ("client_id_invalid", Some(ReasonCode::ClientIdentifierNotValid), Some(ReasonCode::ClientIdentifierNotValid)),
    ("client_id_required", Some(ReasonCode::ClientIdentifierNotValid), Some(ReasonCode::ClientIdentifierNotValid)),
    ("bad_will_message", Some(ReasonCode::NotAuthorized), Some(ReasonCode::NotAuthorized)),
];

/// Returns the code of the CONNACK or DISCONNECT that ends the connection.
async fn closing_reason_code(mut client: RawClient) -> ClientReasonCode {
    match client.receive(HANG_TIMEOUT).await {
        Received::Packet(Packet::ConnAck(ack)) => Some(ack.reason),
        Received::Packet(Packet::Disconnect(disconnect)) => Some(disconnect.reason),
        Received::Closed => None,
        other => panic!("{other:?}"),
    }
}

/// Ends a connection for `reason`. Returns the client id that the event must have, and the code that the client got.
async fn trigger_disconnect(cluster: &TestCluster, reason: &str, version: Version) -> (String, ClientReasonCode) {
    let node = cluster.nodes[1].mqtt();
    let client_id = match reason {
        "client_id_too_long" => "x".repeat(129),
        "client_id_invalid" => "a\u{7f}b".to_owned(),
        "client_id_required" | "ping_without_connect" => String::new(),
        _ => format!("{reason}-{version:?}"),
    };
    let options = ClientOptions::new(version, client_id.clone()).username("somebody");
    let refused = async |options: ClientOptions| {
        RawClient::try_connect(node, &options).await.expect("no CONNACK received").1.reason
    };
    let online = async || RawClient::connect(node, &options).await;
    let code = match reason {
        "normal" => {
            online().await.disconnect().await;
            None
        }
        "takeovered" => {
            let older = online().await;
            let _newer = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
            closing_reason_code(older).await
        }
        "kicked" => {
            let client = online().await;
            cluster.nodes[0].api().kick(&client_id).await;
            closing_reason_code(client).await
        }
        "keepalive_timeout" => {
            closing_reason_code(RawClient::connect(node, &options.clone().keep_alive(1)).await).await
        }
        "not_authenticated" => Some(refused(options.credentials("eve", "wrong")).await),
        "authentication_expired" => {
            Some(refused(options.credentials("somebody", &sign_jwt(1_000_000_000, json!({})))).await)
        }
        "not_authorized" | "client_id_too_long" | "client_id_invalid" | "client_id_required" => {
            Some(refused(options).await)
        }
        "bad_will_message" => Some(refused(options.will("$events/x", b"gone")).await),
        "tcp_closed" => {
            drop(online().await);
            None
        }
        "ping_without_connect" => {
            let mut client = RawClient::open_tcp(node, version).await.expect("failed to connect");
            client.send_raw(&[0xC0, 0]).await.expect("failed to send PINGREQ");
            closing_reason_code(client).await
        }
        "too_many_connection" => {
            set_max_connections(cluster, json!(0)).await;
            let code = refused(options).await;
            set_max_connections(cluster, Value::Null).await;
            Some(code)
        }
        other => panic!("no trigger for {other}"),
    };
    (client_id, code)
}

async fn set_max_connections(cluster: &TestCluster, max_connections: Value) {
    let body = json!({ "max_connections": max_connections });
    let response =
        cluster.nodes[0].api().request(Method::PUT, "/api/v1/limits", Some(&body)).await.expect("HTTP request failed");
    assert!(response.status().is_success(), "{}", response.status());
}

/// Waits for the client's last event, and compares each field with the table in Tencent's documentation.
async fn assert_disconnected_event(cluster: &TestCluster, after: u64, client_id: &str, reason: &str, username: &str) {
    let event = until(&format!("{client_id} ended by {reason}"), 2 * HANG_TIMEOUT, || async {
        let events = cluster.nodes[0].api().events_after(after).await;
        let found = events.iter().rfind(|event| event["reason"] == reason && event["clientid"] == client_id);
        found.cloned().ok_or_else(|| format!("{events:?}"))
    })
    .await;
    for field in ["peername", "sockname", "node"] {
        assert!(string_field(&event, field).parse::<std::net::SocketAddr>().is_ok(), "{field} of {event}");
    }
    let mut expected = json!({
        "clientid": client_id,
        "event": "client.disconnected",
        "disconnected_at": u64_field(&event, "disconnected_at"),
        "node": event["node"],
        "reason": reason,
        "username": username,
        "peername": event["peername"],
        "sockname": event["sockname"],
        "seq": u64_field(&event, "seq"),
        "epoch": u64_field(&event, "epoch"),
    });
    for own_field in ["ended_at", "last_seen"].into_iter().filter(|field| event.get(field).is_some()) {
        assert!(u64_field(&event, own_field) <= u64_field(&event, "disconnected_at"), "{event}");
        expected[own_field] = event[own_field].clone();
    }
    if reason == "not_authenticated" {
        expected["detail"] = "the password is wrong".into();
    }
    if reason == "too_many_connection" {
        expected["detail"] = "the cluster has reached max_connections".into();
    }
    assert_eq!(event, expected);
    let node = cluster.nodes.iter().find(|node| node.event_name() == string_field(&event, "sockname"));
    if reason != "server_internal_error" {
        assert_eq!(event["node"], node.expect("sockname is not a node's address").event_name(), "{event}");
    }
}

#[apply(simulated!)]
async fn all_sixteen_disconnect_reasons_match_documented_table() {
    let settings = ["listeners.tcp.client_id_required=true", &format!("access.jwt.secret={JWT_SECRET}")];
    let mut cluster = PROFILE.start_with(3, &settings).await;
    put(&cluster, "users/eve", json!({ "password": "right" })).await;
    put(&cluster, "policies/none", json!({ "effect": "deny", "actions": ["connect"], "client_id": "not_authorized*" }))
        .await;
    for (reason, v311, v5) in DISCONNECT_REASONS {
        for (version, code) in [(Version::V311, v311), (Version::V5, v5)] {
            let after = cluster.nodes[0].api().last_seq().await.expect("failed to get last event seq");
            let (client_id, actual_code) = trigger_disconnect(&cluster, reason, version).await;
            assert_eq!(actual_code, code, "{reason} {version:?}");
            let username = match reason {
                "ping_without_connect" => "",
                "not_authenticated" => "eve",
                _ => "somebody",
            };
            assert_disconnected_event(&cluster, after, &client_id, reason, username).await;
        }
    }
    // The two reasons that affect a whole node.
    for (reason, v5) in [("server_internal_error", None), ("go_away", Some(ReasonCode::UseAnotherServer))] {
        let after = cluster.nodes[0].api().last_seq().await.expect("failed to get last event seq");
        let options =
            [ClientOptions::v311("older"), ClientOptions::v5("newer")].map(|options| options.username("somebody"));
        let node = cluster.nodes[2].mqtt();
        let older = RawClient::connect(node, &options[0]).await;
        let newer = RawClient::connect(node, &options[1]).await;
        if reason == "go_away" {
            cluster.nodes[2].terminate();
        } else {
            cluster.nodes[2].kill();
        }
        assert_eq!((closing_reason_code(older).await, closing_reason_code(newer).await), (None, v5), "{reason}");
        assert_disconnected_event(&cluster, after, "older", reason, "somebody").await;
        assert_disconnected_event(&cluster, after, "newer", reason, "somebody").await;
        if reason != "go_away" {
            cluster.nodes[2].spawn();
            cluster.wait_until_ready(2).await;
        }
    }
}
