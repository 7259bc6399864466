//! Operator roles and the audit log, and managing users, policies and block rules with `rollcall ctl`.

use std::process::Output;

use reqwest::Method;
use rollcall_access::Account;
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::PROFILE;

#[apply(simulated!)]
async fn tokens_grant_only_their_role_and_changes_are_audited_once() {
    let tokens = ["http.token=adm1n", "http.viewer_token=v1ewer", "http.metrics_token=scr4per"];
    let cluster = PROFILE.start_with(1, &tokens).await;
    let node = &cluster.nodes[0];
    let limits = json!({ "max_connections": 9_876_543_210_u64 });
    let requests = [
        (Method::GET, "/healthz", None, [200; 5]),
        (Method::GET, "/metrics", None, [401, 401, 200, 200, 200]),
        (Method::GET, "/api/v1/sessions", None, [401, 401, 403, 200, 200]),
        (Method::GET, "/api/v1/backup", None, [401, 401, 403, 403, 200]),
        (Method::GET, "/api/v1/messages?filter=a", None, [401, 401, 403, 403, 200]),
        (Method::PUT, "/api/v1/limits", Some(&limits), [401, 401, 403, 403, 200]),
        (Method::DELETE, "/api/v1/users/no%20body", None, [401, 401, 403, 403, 404]),
    ];
    let presented_tokens = [None, Some("wr0ng"), Some("scr4per"), Some("v1ewer"), Some("adm1n")];
    let mut expected = Vec::new();
    for (method, path, body, statuses) in requests {
        for ((token, status), role) in
            presented_tokens.iter().zip(statuses).zip(["none", "none", "metrics", "viewer", "admin"])
        {
            let api = token.map_or_else(|| node.api(), |token| node.api().with_token(token));
            let response = api.request(method.clone(), path, body).await.expect("HTTP request failed");
            assert_eq!(response.status(), status, "{method} {path} with {token:?}");
            if status == 403 {
                let problem: Value = response.json().await.expect("invalid problem JSON");
                let needed = if path.ends_with("sessions") { "http.viewer_token" } else { "http.token" };
                assert!(problem["detail"].as_str().is_some_and(|detail| detail.ends_with(needed)), "{problem}");
            }
            if method != Method::GET || path.ends_with("backup") {
                expected.push(json!([role, method.as_str(), path, status]));
            }
        }
    }
    let record = until("the audit log is written", HANG_TIMEOUT, || async {
        let lines = node.log_lines("\"audit\"");
        if lines.len() >= expected.len() { Ok(lines) } else { Err(lines.join("\n")) }
    });
    let entries = record.await.into_iter().map(|line| {
        let line: Value = serde_json::from_str(&line).expect("log line is not valid JSON");
        assert_eq!((&line["target"], &line["level"]), (&json!("audit"), &json!("INFO")), "{line}");
        assert!(line["peer"].as_str().is_some_and(|peer| peer.starts_with("127.0.0.1:")), "{line}");
        json!([line["role"], line["method"], line["path"], line["status"]])
    });
    assert_eq!(entries.collect::<Vec<_>>(), expected);
    for secret in ["adm1n", "wr0ng", "scr4per", "v1ewer", "9876543210"] {
        assert_eq!(node.log_lines(secret), [""; 0], "neither tokens nor bodies are logged");
    }
}

/// Asserts that a command has succeeded, and returns its standard output.
fn success_stdout(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

async fn connack_reason(cluster: &TestCluster, options: &ClientOptions) -> ReasonCode {
    RawClient::try_connect(cluster.nodes[0].mqtt(), options).await.expect("no CONNACK received").1.reason
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ctl_manages_users_policies_and_block_rules() {
    let cluster = PROFILE.start_with(1, &["access.anonymous=false", "access.default=deny"]).await;
    let ctl = async |arguments: &[&str], input: &str| cluster.ctl(0, arguments, input).await;
    assert_eq!(success_stdout(&ctl(&["users", "set", "eve"], "first\n").await), "eve was created\n");
    assert_eq!(success_stdout(&ctl(&["users", "set", "eve", "--scram"], "second\n").await), "eve was changed\n");
    let hashed = json!(Account::with_password("of pump 1", false).expect("failed to hash password"));
    let hash = hashed["password_hash"].as_str().expect("missing password hash");
    let file = cluster.scratch_path("users.csv");
    std::fs::write(&file, format!("username,password\npump-1,{hash}\n\"pump-2\",\"a,b\"\n"))
        .expect("failed to write file");
    let path = file.display().to_string();
    assert_eq!(
        success_stdout(&ctl(&["users", "import", &path], "").await),
        "2 users were imported\n  pump-1\n  pump-2\nline 1 was read as the names of the columns\n"
    );
    assert_eq!(success_stdout(&ctl(&["users", "list"], "").await), "USERNAME\neve\npump-1\npump-2\n");
    let refused = ctl(&["users", "import", "-"], "good,good\nbad,$argon2id$nonsense\n").await;
    let stderr = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(
        !refused.status.success() && stderr.contains("-, line 2: ") && stderr.contains("nothing was imported"),
        "{stderr}"
    );

    let own =
        ["policies", "set", "own", "--effect", "allow", "--action", "connect,pub,sub", "--resource", "${Username}/#"];
    assert_eq!(success_stdout(&ctl(&own, "").await), "own was created\n");
    let policy = success_stdout(&ctl(&["policies", "show", "own", "--json"], "").await);
    assert_eq!(success_stdout(&ctl(&["policies", "set", "copy", "--from", "-"], &policy).await), "copy was created\n");
    let policies = success_stdout(&ctl(&["policies", "list"], "").await);
    assert!(policies.contains("own   0         allow   connect, pub, sub  ${Username}/#"), "{policies}");
    assert_eq!(success_stdout(&ctl(&["policies", "remove", "own"], "").await), "own was removed\n");
    for (user, password) in [("eve", "second"), ("pump-1", "of pump 1"), ("pump-2", "a,b")] {
        let mut client =
            RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("device").credentials(user, password)).await;
        assert_eq!(client.subscribe(&format!("{user}/in"), QoS::AtLeastOnce).await, ReasonCode::GrantedQoS1);
        let published = ctl(&["publish", &format!("{user}/in")], "hello").await;
        assert_eq!(
            (success_stdout(&published).as_str(), &*client.next_message(HANG_TIMEOUT).await.payload),
            ("published\n", &b"hello"[..])
        );
    }
    assert_eq!(
        connack_reason(&cluster, &ClientOptions::v5("device").credentials("eve", "first")).await,
        ReasonCode::BadUserNameOrPassword
    );

    let pumps = ["block-rules", "set", "pumps", "--username", "pump-*", "--lasts", "1h"];
    assert_eq!(success_stdout(&ctl(&pumps, "").await), "pumps was created\n");
    until("the blocked clients are refused", HANG_TIMEOUT, || async {
        let code = connack_reason(&cluster, &ClientOptions::v5("device").credentials("pump-2", "a,b")).await;
        if code == ReasonCode::Banned { Ok(()) } else { Err(format!("{code:?}")) }
    })
    .await;
    assert_eq!(success_stdout(&ctl(&["block-rules", "remove", "pumps"], "").await), "pumps was removed\n");
    assert_eq!(success_stdout(&ctl(&["users", "remove", "eve"], "").await), "eve was removed\n");
    let missing = ctl(&["users", "remove", "eve"], "").await;
    assert!(!missing.status.success() && String::from_utf8_lossy(&missing.stderr).contains("404"), "{missing:?}");
}
