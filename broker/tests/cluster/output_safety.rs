//! The audit log, node logs and command output are complete, contain no secrets, and escape text from clients.

use reqwest::{Method, StatusCode};
use rollcall_proto::packet::QoS;
use rollcall_testkit::access::put;
use rollcall_testkit::binary::rollcall_binary;
use rollcall_testkit::client::{ClientOptions, RawClient};
use rollcall_testkit::external::command;
use rollcall_testkit::receiver::WebhookReceiver;
use serde_json::json;

use crate::PROFILE;

#[apply(simulated!)]
async fn audit_log_has_backups_and_purges_and_cannot_be_flooded() {
    let cluster = PROFILE.start_with(1, &["http.token=adm1n", "http.metrics_token=scr4per"]).await;
    let admin = cluster.nodes[0].api().with_token("adm1n");
    let _client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump")).await;
    admin
        .request(Method::GET, "/api/v1/backup", None)
        .await
        .expect("HTTP request failed")
        .bytes()
        .await
        .expect("failed to read backup");
    admin.request(Method::DELETE, "/api/v1/sessions/pump?purge=%74rue", None).await.expect("HTTP request failed");
    let scraper = cluster.nodes[0].api().with_token("scr4per");
    for _ in 0..100 {
        let response = scraper.request(Method::POST, &format!("/{}", "a".repeat(60_000)), None).await;
        assert_eq!(response.expect("HTTP request failed").status(), StatusCode::FORBIDDEN);
    }
    let list = admin.get("audit?search=http.token").await.expect("failed to get list");
    let mut done: Vec<_> =
        list["items"].as_array().expect("expected a list").iter().filter_map(|entry| entry["what"].as_str()).collect();
    done.sort_unstable();
    assert_eq!(done, ["end the session of pump", "take a backup"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secrets_in_urls_are_redacted_in_all_outputs() {
    let server = WebhookReceiver::start_responding(|_| StatusCode::BAD_REQUEST).await;
    let url = format!("{}?key=HUSH", server.url.replace("//", "//ann:HUSH@"));
    let jwks = format!("access.jwt.jwks={url}");
    let cluster = PROFILE.start_with(1, &[&jwks, &format!("node.secrets_key={}", "k".repeat(32))]).await;
    let node = &cluster.nodes[0];
    RawClient::connect(node.mqtt(), &ClientOptions::v5("client")).await;
    for path in ["sinks", "cluster", "nodes/node-0/configuration", "nodes/node-0/log", "backup"] {
        let response =
            node.api().request(Method::GET, &format!("/api/v1/{path}"), None).await.expect("HTTP request failed");
        assert_eq!(response.status(), StatusCode::OK, "{path}");
        assert!(!response.text().await.expect("failed to read response body").contains("HUSH"), "{path}");
    }
    for setting in [
        jwks,
        format!("access.http.url={url}"),
        "http.url=ann:HUSH@host".into(),
        "bridges.a.url=mqtt://a:HUSH@b".into(),
    ] {
        let output = command(&rollcall_binary().display().to_string(), &["config", "--set", &setting])
            .output()
            .await
            .expect("failed to run process");
        assert!(!format!("{output:?}").contains("HUSH"), "{output:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_text_is_escaped_for_terminals_and_spreadsheets() {
    let cluster = PROFILE.start_customized(1, &[], |spec| spec.flags.push("--log=human".into())).await;
    let node = &cluster.nodes[0];
    put(&cluster, "policies/no", json!({ "effect": "deny", "actions": ["pub"], "resources": ["no/#"] })).await;
    let mut client =
        RawClient::connect(node.mqtt(), &ClientOptions::v5("client").username(&"\u{1}".repeat(14_000))).await;
    client.publish("no/\u{1b}[2J\nINFO forged", b"", QoS::AtLeastOnce).await;
    let lines = node.log_lines("forged");
    assert!(lines.len() == 1 && lines[0].contains("topic=no/\\u{1b}[2J\\nINFO forged"), "{lines:?}");
    let listed = cluster.ctl(0, &["sessions"], "").await;
    assert!(listed.status.success(), "{}", String::from_utf8_lossy(&listed.stderr));

    put(&cluster, "products/p", json!({})).await;
    let report = cluster.scratch_path("report.csv").display().to_string();
    cluster.ctl(0, &["devices", "import", "p", "-", "--report", &report], "DeviceName\n=1+1\n").await;
    let report = std::fs::read_to_string(report).expect("failed to read report");
    assert!(report.contains("\n\"2\",\"'=1+1\","), "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn csv_header_is_never_imported_as_user() {
    let cluster = PROFILE.start(1).await;
    let import =
        async |flags: &[&str], text: &str| cluster.ctl(0, &[&["users", "import", "-"], flags].concat(), text).await;
    let imported = import(&[], "Benutzername;Passwort\r\neve;s3cret\r\n").await;
    assert_eq!(
        String::from_utf8_lossy(&imported.stdout),
        "1 user was imported\n  eve\nline 1 was read as the names of the columns\n"
    );
    let refused = import(&[], "meter,password\nann,s3cret\n").await;
    assert!(!refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("--header"), "{refused:?}");
    assert!(import(&["--header"], "meter,password\nann,s3cret\n").await.status.success());
    let users = cluster.nodes[0].api().get("users").await.expect("failed to get list");
    let names: Vec<_> =
        users["items"].as_array().expect("expected a list").iter().map(|user| &user["username"]).collect();
    assert_eq!(names, ["ann", "eve"]);
}
