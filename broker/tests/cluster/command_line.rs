//! `rollcall ctl` with real-world input: files as other programs save them, other spellings, and wrong flags.

use std::process::Output;

use reqwest::StatusCode;
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::{delete, put};
use rollcall_testkit::binary::rollcall_binary;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::external::command;
use rollcall_testkit::wait::until;
use serde_json::Value;

use crate::PROFILE;

async fn run_rollcall(arguments: &[&str]) -> Output {
    command(&rollcall_binary().display().to_string(), arguments).output().await.expect("failed to run process")
}

/// Asserts that a command has failed, and returns its standard error.
fn failure_stderr(output: &Output) -> String {
    assert!(!output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn error_names_missing_or_wrong_flag() {
    let cluster = PROFILE.start_with(1, &["http.token=adm1n-t0ken"]).await;
    let url = cluster.nodes[0].api().base().to_owned();
    let bare = url.trim_start_matches("http://");
    let token = ["--token", "adm1n-t0ken"];
    let output = run_rollcall(&[&["ctl", "--url", bare], &token[..], &["status"]].concat()).await;
    assert!(output.status.success(), "an address without http:// is accepted: {output:?}");
    let output = failure_stderr(&run_rollcall(&["ctl", "--url", &url, "status"]).await);
    assert!(output.contains("give the node's http.token with --token"), "{output}");
    let output = failure_stderr(&run_rollcall(&["ctl", "--url", &url, "--token", "wrong", "status"]).await);
    assert!(output.contains("is this the node's http.token"), "{output}");
    for command in [&["status"][..], &["wait", "--timeout", "1h"]] {
        let options = ["ctl", "--url", "https://127.0.0.1:1", "--ca-file", "no-such-file"];
        let output = failure_stderr(&run_rollcall(&[&options, command].concat()).await);
        assert!(output.contains("--ca-file no-such-file (or ROLLCALL_CA_FILE)"), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ctl_accepts_utf16_csv_and_cidr_networks() {
    let cluster = PROFILE.start_with(1, &["access.anonymous=false"]).await;
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let file = dir.path().join("users.csv");
    let table = "Our users\r\n\r\nUser name;Password;Comment\r\neve;s3cret;of the plant\r\n";
    let utf16: Vec<u8> = "\u{feff}".encode_utf16().chain(table.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    std::fs::write(&file, utf16).expect("failed to write file");
    let output = cluster.ctl(0, &["users", "import", &file.display().to_string()], "").await;
    assert!(output.status.success(), "{output:?}");

    let eve = ClientOptions::v5("device").credentials("eve", "s3cret");
    let wait_for_reason = async |expected| {
        until("the CONNACK has the expected reason code", PROFILE.revocation_deadline(), || async {
            let reason =
                RawClient::try_connect(cluster.nodes[0].mqtt(), &eve).await.expect("no CONNACK received").1.reason;
            if reason == expected { Ok(()) } else { Err(format!("{reason:?}")) }
        })
        .await;
    };
    wait_for_reason(ReasonCode::Success).await;
    let output = cluster.ctl(0, &["block-rules", "set", "here", "--ip", "127.0.0.0/8"], "").await;
    assert!(output.status.success(), "{output:?}");
    wait_for_reason(ReasonCode::Banned).await;
    assert_eq!(delete(&cluster, "block-rules/here").await, StatusCode::NO_CONTENT);
    wait_for_reason(ReasonCode::Success).await;
    for invalid_ip in ["127.0.0.300", "nonsense"] {
        let rule = serde_json::json!({ "ip": invalid_ip });
        assert_eq!(put(&cluster, "block-rules/none", rule).await, StatusCode::UNPROCESSABLE_ENTITY, "{invalid_ip}");
    }
}

/// Runs `rollcall ctl` with the words of `line`, asserts its exit code, and returns its standard output and error.
async fn ctl_text(cluster: &TestCluster, line: &str, exit_code: i32) -> String {
    let output = cluster.ctl(0, &line.split(' ').collect::<Vec<_>>(), "s3cret\n").await;
    assert_eq!(output.status.code(), Some(exit_code), "{line}: {output:?}");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn usual_spellings_work_and_exit_codes_do_not_depend_on_json() {
    let cluster = PROFILE.start(1).await;
    let _pump = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump-7")).await;
    ctl_text(&cluster, "sinks add archive --file", 0).await;
    for (line, exit_code, expected) in [
        ("sessions list --online", 0, "pump-7"),
        ("sessions --offline", 0, "no sessions found"),
        ("session list", 0, "pump-7"),
        ("session show pump-7", 0, "MQTT 5.0"),
        ("sessions get pump-7", 0, "MQTT 5.0"),
        ("node ls", 0, "node-0"),
        ("users add eve", 0, "eve was created"),
        ("clients list", 0, "`rollcall ctl sessions` lists connected clients (1 online)"),
        ("bridges", 0, "no bridges yet"),
        ("metrics cluster_nodes", 0, "did you mean rollcall_cluster_nodes?"),
        ("session nobody", 1, "presence --search"),
        ("presence nobody", 1, "404"),
        ("kick nobody", 1, "presence --search"),
        ("clients show pump-7", 1, "rollcall ctl session CLIENT_ID"),
        ("users delete nobody", 1, "404"),
        ("sessions --node node-9", 1, "the nodes are node-0"),
        ("bridges rm archive", 1, "not a bridge"),
        ("sinks check backend --webhook http://127.0.0.1:1/", 1, "the connection test failed"),
        ("events --reason takenover", 2, "takeovered"),
        ("session pump-7 pump-8", 2, "one client id"),
        ("sessions --offline list", 2, "go after the command"),
    ] {
        let output = ctl_text(&cluster, line, exit_code).await;
        assert!(output.contains(expected), "{line}: {output}");
        ctl_text(&cluster, &format!("--json {line}"), exit_code).await;
    }
    assert_eq!(ctl_text(&cluster, "bridges list --json", 0).await, "", "other sinks are not bridges");

    for client_id in ["list", "show"] {
        let _client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5(client_id)).await;
        let session = ctl_text(&cluster, &format!("session {client_id} --json"), 0).await;
        let session: Value = serde_json::from_str(&session).expect("expected one session");
        assert_eq!(session["clientid"], client_id);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn top_names_each_culprit_and_viewers_see_no_topics() {
    let settings = ["http.token=adm1n", "http.viewer_token=v1ewer", "inbox.max_messages=5"];
    let cluster = PROFILE.start_with(1, &settings).await;
    let node = cluster.nodes[0].mqtt();
    let mut absent = RawClient::connect(node, &ClientOptions::v5("absent").persistent()).await;
    absent.subscribe("plant/#", QoS::AtLeastOnce).await;
    absent.disconnect().await;
    let mut flooder = RawClient::connect(node, &ClientOptions::v5("flooder")).await;
    flooder.publish_all((0..20).map(|_| new_publish("plant/7", "on", QoS::AtLeastOnce))).await;
    let _first = RawClient::connect(node, &ClientOptions::v5("twin")).await;
    let _second = RawClient::connect(node, &ClientOptions::v5("twin")).await;

    let expected_rows = ["flooder 20 100 %", "absent 5 100 %", "absent 15 100 %", "twin 1 100 %", "plant/7 20 100 %"];
    until("top lists all culprits", HANG_TIMEOUT, || async {
        let output = ctl_text(&cluster, "--token adm1n top", 0).await;
        let words = output.split_whitespace().collect::<Vec<_>>().join(" ");
        if expected_rows.iter().all(|row| words.contains(row)) { Ok(()) } else { Err(output) }
    })
    .await;
    let session = ctl_text(&cluster, "--token adm1n session absent", 0).await;
    assert!(session.contains("15 dropped: inbox_full") && session.contains("setting: inbox.max_messages"), "{session}");
    let subscribers = ctl_text(&cluster, "--token adm1n subscriptions --topic plant/7", 0).await;
    assert!(subscribers.contains("absent"), "{subscribers}");

    let summary = ctl_text(&cluster, "--token v1ewer top", 0).await;
    assert!(summary.contains("flooder") && !summary.contains("plant/7"), "{summary}");
    let refused = ctl_text(&cluster, "--token v1ewer top topics", 1).await;
    assert!(refused.contains("this needs the role operator"), "{refused}");
}

#[tokio::test]
async fn completions_and_manual_pages_cover_new_commands() {
    let script = run_rollcall(&["completions", "bash"]).await;
    assert!(String::from_utf8_lossy(&script.stdout).contains("takeovers"), "{script:?}");
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    assert!(run_rollcall(&["man", &dir.path().display().to_string()]).await.status.success());
    let page = std::fs::read_to_string(dir.path().join("rollcall-ctl.1")).expect("failed to read manual page");
    assert!(page.contains("bridges") && dir.path().join("rollcall-ctl-top-clients.1").exists(), "{page}");
}
