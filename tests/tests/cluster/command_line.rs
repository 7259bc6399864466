//! `rollcall ctl` with real-world input: files as other programs save them, and missing or wrong flags.

use std::process::Output;

use reqwest::StatusCode;
use rollcall_proto::reason::ReasonCode;
use rollcall_tests::access::{delete, put};
use rollcall_tests::binary::rollcall_binary;
use rollcall_tests::client::{ClientOptions, RawClient};
use rollcall_tests::external::command;
use rollcall_tests::wait::until;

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
    let output = failure_stderr(
        &run_rollcall(&["ctl", "--url", "https://127.0.0.1:1", "--ca-file", "no-such-file", "status"]).await,
    );
    assert!(output.contains("--ca-file no-such-file"), "{output}");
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
