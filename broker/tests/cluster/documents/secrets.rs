//! Secrets and revocations outlast mistakes in a document, and stay hidden.

use rustls::version::TLS13;

use super::*;
use crate::certificates::lifecycle::{start_with_certificate_registry, try_connect_device};

fn user_from(variable: &str, password: Option<&str>) -> Value {
    match password {
        None => json!({ "users": { "ann": { "password": { "env": variable } } } }),
        Some(password) => json!({
            "users": { "ann": { "password": password } },
            "$references": { "users/ann": { "password": { "env": variable } } },
        }),
    }
}

#[apply(simulated!)]
async fn unset_variable_keeps_only_the_secret_that_came_from_it() {
    let cluster = PROFILE.start(1).await;
    changes_of(&cluster, "", &json!({ "users": { "ann": { "password": "literal" } } })).await;
    assert_eq!(changes_of(&cluster, "", &user_from("ANY", None)).await, [""; 0], "no reference is recorded yet");
    assert_eq!(changes_of(&cluster, "", &user_from("V1", Some(PASSWORD))).await, ["update users/ann"]);
    for same in [user_from("V1", None), json!({ "users": { "ann": {} } })] {
        assert_eq!(changes_of(&cluster, "", &same).await, [""; 0]);
        assert_eq!(get(&cluster, "document").await, user_from("V1", None));
    }
    let as_hash = json!({ "users": { "ann": { "password_hash": { "env": "V2" } } } });
    for misspelt in [user_from("V2", None), as_hash] {
        for query in ["", "force=true", "owner=other"] {
            let (status, problem) = apply(&cluster, query, &misspelt).await;
            assert!(status.is_client_error() && problem.to_string().contains("came from the variable V1"), "{problem}");
        }
        let (_, report) = post(&cluster, 0, "diff", &misspelt).await;
        assert!(report["warnings"].to_string().contains("V2 is not set"), "{report}");
    }
    assert_eq!(changes_of(&cluster, "", &user_from("V2", Some(PASSWORD))).await, [""; 0], "only the variable is new");
    assert_eq!(changes_of(&cluster, "", &user_from("V2", None)).await, [""; 0]);
    assert_eq!(connack_reason(&cluster, 0, &user_options("ann")).await, ReasonCode::Success);

    put(&cluster, "users/ann", json!({ "password": "by-hand" })).await;
    assert_eq!(get(&cluster, "document").await, user_from("ROLLCALL_USERS_ANN_PASSWORD", None));
    assert_eq!(changes_of(&cluster, "", &user_from("V3", None)).await, [""; 0], "it came from no variable");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_has_no_reference_that_stands_for_another_secret_or_is_missing() {
    let cluster = PROFILE.start(1).await;
    for (name, reference) in [
        ("ann", json!({ "env": "SAME" })),
        ("bob", json!({ "env": "SAME" })),
        ("eve", json!({ "file": "/no/such/file" })),
    ] {
        let document = json!({
            "users": { name: { "password_hash": BCRYPT_HASH } },
            "$references": { format!("users/{name}"): { "password_hash": reference } },
        });
        changes_of(&cluster, &format!("owner={name}"), &document).await;
    }
    let export = ctl(&cluster, "export", "", 0).await;
    assert_eq!(export.matches("env: ROLLCALL_USERS_").count(), 3, "{export}");
    assert!(!ctl(&cluster, "apply -f -", &export, 0).await.contains("secrets"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn path_of_a_url_that_is_given_by_reference_is_hidden_and_still_called() {
    let cluster = PROFILE.start_with(1, &[&format!("node.secrets_key={}", "k".repeat(32))]).await;
    let (sender, mut paths) = tokio::sync::mpsc::channel(100);
    let hook = axum::routing::post(async move |uri: axum::http::Uri| drop(sender.try_send(uri.path().to_owned())));
    let server = rollcall_testkit::http::spawn_http_server(axum::Router::new().route("/hush", hook)).await;
    let url_file = cluster.scratch_path("url");
    std::fs::write(&url_file, format!("http://{server}/hush")).unwrap();
    let document = json!({ "sinks": { "hook": { "type": "webhook", "url": { "file": url_file } } } });
    let mut shown = ctl(&cluster, "diff -f -", &document.to_string(), 1).await;
    shown += &ctl(&cluster, "apply -f -", &document.to_string(), 0).await;
    ctl(&cluster, "diff -f -", &document.to_string(), 0).await;

    // As a client of the API sends it that does not say where the URL came from.
    let resolved = json!({ "sinks": { "hook": { "type": "webhook", "url": format!("http://{server}/hush") } } });
    assert_eq!(changes_of(&cluster, "", &resolved).await, [""; 0]);
    // As the live page does when an operator edits a sink.
    let edited = json!({ "type": "webhook", "url": get(&cluster, "sinks/hook").await["url"], "mode": "native" });
    assert_eq!(put(&cluster, "sinks/hook", edited.clone()).await, StatusCode::NO_CONTENT);
    assert_eq!(put(&cluster, "sinks/copy", edited).await, StatusCode::UNPROCESSABLE_ENTITY);
    for action in ["hook/pause", "hook/resume"] {
        call_sink_api(&cluster, Method::POST, action, json!({})).await.unwrap();
    }
    let _client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump")).await;
    assert_eq!(tokio::time::timeout(HANG_TIMEOUT, paths.recv()).await.unwrap().unwrap(), "/hush");
    for path in ["sinks", "sinks/hook", "document", "audit"] {
        shown += &get(&cluster, path).await.to_string();
    }
    assert!(!shown.contains("hush") && shown.contains(&format!("http://{server}/…")), "{shown}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn authority_that_is_removed_and_applied_again_keeps_its_revocations() {
    let dir = tempfile::tempdir().unwrap();
    let server = TestCa::new(dir.path(), "server");
    let (cluster, addresses) = start_with_certificate_registry(&server.issue("node")).await;
    let ca = TestCa::new(dir.path(), "plant");
    let devices = ["first", "second", "good"].map(|name| ca.issue(name));
    let admitted = async || {
        let mut admitted = Vec::new();
        for device in &devices {
            admitted.push(
                try_connect_device(addresses[0], &server.client_config(&TLS13, Some(device)), "pump").await.is_ok(),
            );
        }
        admitted
    };
    let pem = std::fs::read_to_string(ca.ca_certificate_path("plant")).unwrap();
    let without_list = json!({ "authorities": { "plant": { "certificate": pem, "automatic_activation": true } } });
    let mut with_old_list = without_list.clone();
    with_old_list["authorities"]["plant"]["crl"] = ca.revocation_list_pem(&[&devices[0]]).into();
    changes_of(&cluster, "", &with_old_list).await;
    assert_eq!(admitted().await, [false, true, true]);
    let path =
        format!("ca-certificates/{}", get(&cluster, "ca-certificates").await["items"][0]["sn"].as_str().unwrap());
    put(&cluster, &format!("{path}/crl"), json!({ "crl": ca.revocation_list_pem(&[&devices[0], &devices[1]]) })).await;
    for (is_pruned, document) in [(false, &without_list), (true, &with_old_list), (true, &without_list)] {
        if is_pruned {
            changes_of(&cluster, "prune=true", &json!({ "clients": { "other": {} } })).await;
        } else {
            delete(&cluster, &path).await;
        }
        assert_eq!(admitted().await, [false; 3]);
        changes_of(&cluster, "", document).await;
        assert_eq!(admitted().await, [false, false, true]);
    }
}
