//! Reloading token files, and the keys for stored secrets.

use reqwest::StatusCode;
use rollcall_testkit::access::{delete, put, wait_for_warnings};
use serde_json::json;

use super::ReloadFixture;

/// Writes a file for a key, and returns its path as a TOML value.
fn write_file_of(fixture: &ReloadFixture, key: &str, text: &str) -> String {
    let path = fixture.cluster.scratch_path(key);
    std::fs::write(&path, text).expect("failed to write file");
    json!(path).to_string()
}

pub(super) async fn check_token_file_keys(fixture: &mut ReloadFixture) {
    let keys = ["http.token_file", "http.operator_token_file", "http.viewer_token_file", "http.metrics_token_file"];
    fixture.api = fixture.cluster.nodes[0].api().with_token("token-0");
    // Each role may use one route fewer than the one before.
    let paths = ["document?password_hashes=true", "top/topics", "document"];
    for (rank, key) in keys.into_iter().enumerate() {
        let path = write_file_of(fixture, key, &format!("\u{feff}# rotated\r\nother-{rank}\r\n\r\ntoken-{rank} \r\n"));
        fixture.set(&[(key, &path)]).await;
        let api = fixture.cluster.nodes[0].api().with_token(&format!("token-{rank}"));
        for (index, path) in paths.iter().enumerate() {
            let is_forbidden = api.get(path).await.map(drop).map_err(|error| error.to_string().contains("403"));
            assert_eq!(is_forbidden, if index < rank { Err(true) } else { Ok(()) }, "{key}, {path}");
        }
    }
    for invalid in ["", "two words", "token-2"] {
        write_file_of(fixture, keys[0], invalid);
        assert_eq!(fixture.reload().await.0, StatusCode::UNPROCESSABLE_ENTITY, "{invalid}");
    }
    fixture.unset(&keys).await;
    fixture.api = fixture.cluster.nodes[0].api();
}

pub(super) async fn check_secrets_keys(fixture: &mut ReloadFixture) {
    let [first, second, third] = ["1", "2", "3"].map(|digit| digit.repeat(32));
    let path = write_file_of(fixture, "key", &first);
    fixture.set(&[("node.secrets_key_file", &path)]).await;
    assert!(put(&fixture.cluster, "sinks/sealed", json!({ "type": "pull", "secret": "hush" })).await.is_success());
    write_file_of(fixture, "key", &second);
    assert_eq!(fixture.reload().await.0, StatusCode::UNPROCESSABLE_ENTITY, "the sink needs the first key");
    wait_for_warnings(&fixture.api, "drift", &["reload was refused"]).await;

    write_file_of(fixture, "key", &first);
    let [second, third] = [second, third].map(|key| json!(key).to_string());
    for (key, previous) in
        [(&second, ("node.previous_secrets_key_file", &path)), (&third, ("node.previous_secrets_key", &second))]
    {
        fixture.set(&[("node.secrets_key", key), (previous.0, previous.1)]).await;
        wait_for_warnings(&fixture.api, "settings_differ", &[]).await;
        fixture.unset(&[previous.0]).await;
    }
    assert!(delete(&fixture.cluster, "sinks/sealed").await.is_success());
}
