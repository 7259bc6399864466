//! `rollcall ctl` as people use it: with files as they have saved them, and with flags that are missing or wrong.

use std::process::Output;

use reqwest::StatusCode;
use rollcall_proto::reason::ReasonCode;
use rollcall_tests::access::{delete, put};
use rollcall_tests::binary::rollcall_binary;
use rollcall_tests::client::{ClientOptions, RawClient};
use rollcall_tests::external::command;
use rollcall_tests::patience::until;

use crate::PROFILE;

async fn run_rollcall(arguments: &[&str]) -> Output {
    command(&rollcall_binary().display().to_string(), arguments).output().await.expect("it runs")
}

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
    let told = run_rollcall(&[&["ctl", "--url", bare], &token[..], &["status"]].concat()).await;
    assert!(told.status.success(), "an address without http:// will do: {told:?}");
    let told = failure_stderr(&run_rollcall(&["ctl", "--url", &url, "status"]).await);
    assert!(told.contains("give the node's http.token with --token"), "{told}");
    let told = failure_stderr(&run_rollcall(&["ctl", "--url", &url, "--token", "wrong", "status"]).await);
    assert!(told.contains("is this the node's http.token"), "{told}");
    let told = failure_stderr(&run_rollcall(&["ctl", "--url", "https://127.0.0.1:1", "--ca-file", "no-such-file", "status"]).await);
    assert!(told.contains("--ca-file no-such-file"), "{told}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ctl_accepts_utf16_csv_and_cidr_networks() {
    let cluster = PROFILE.start_with(1, &["access.anonymous=false"]).await;
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("users.csv");
    let table = "Our users\r\n\r\nUser name;Password;Comment\r\neve;s3cret;of the plant\r\n";
    let utf16: Vec<u8> = "\u{feff}".encode_utf16().chain(table.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    std::fs::write(&file, utf16).expect("it is written");
    let told = cluster.ctl(0, &["users", "import", &file.display().to_string()], "").await;
    assert!(told.status.success(), "{told:?}");

    let eve = ClientOptions::v5("device").credentials("eve", "s3cret");
    let greeted = async |wanted| {
        until("the client is met as the rules say", PROFILE.revocation_deadline(), || async {
            let said = RawClient::try_connect(cluster.nodes[0].mqtt(), &eve).await.expect("a CONNACK").1.reason;
            if said == wanted { Ok(()) } else { Err(format!("{said:?}")) }
        })
        .await;
    };
    greeted(ReasonCode::Success).await;
    let told = cluster.ctl(0, &["block-rules", "set", "here", "--ip", "127.0.0.0/8"], "").await;
    assert!(told.status.success(), "{told:?}");
    greeted(ReasonCode::Banned).await;
    assert_eq!(delete(&cluster, "block-rules/here").await, StatusCode::NO_CONTENT);
    greeted(ReasonCode::Success).await;
    for nobody in ["127.0.0.300", "nonsense"] {
        let rule = serde_json::json!({ "ip": nobody });
        assert_eq!(put(&cluster, "block-rules/none", rule).await, StatusCode::UNPROCESSABLE_ENTITY, "{nobody}");
    }
}
