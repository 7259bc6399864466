//! A document does what it says, or is refused.

use super::*;

/// An entry with the placeholder `FIELD`, and the lines that must not pass for a missing field there.
const WIDENING_FIELDS: &[(&str, &[&str])] = &[
    (
        "policies: {x: {effect: allow, actions: [pub], FIELD}}",
        &[
            "username:",
            "username: ~",
            "username: NULL",
            "username: ''",
            "username: ' '",
            "client_id:",
            "ip:",
            "ip: ''",
            "resources:",
            "resources: []",
            "listeners: []",
            "qos: []",
            "anonymous:",
            "retain:",
            "match:",
            "priority:",
            "Username: a",
        ],
    ),
    (
        "block_rules: {x: {FIELD}}",
        &[
            "username:",
            "username: ''",
            "client_id: ' '",
            "username: \"eve\\n\"",
            "username: eve\u{a0}",
            "ip: 10.0.0.1, expires_at: 1893456000",
        ],
    ),
    (
        "clients: {x: {FIELD}}",
        &[
            "certificate:",
            "certificate: {}",
            "state:",
            "attributes: {site: }",
            "attributes: {site: 12_34}",
            "attributes: {site: True}",
        ],
    ),
    (
        "users: {ann: {FIELD}}",
        &["password:", "password: ''", "password_hash:", "password: “hush”", "password: \"hush\\n\""],
    ),
    (
        "users: {ann: {password: FIELD}}",
        &[
            "'{env: hush}'",
            "'{file: hush}'",
            "'{{ .Values.hush }}'",
            "'<no value>'",
            "'$PUMP_PASSWORD'",
            "12_34",
            "0x1F",
            "1e3",
            "True",
            "'{ENV: hush}'",
            "'{{ env.hush }}-a'",
        ],
    ),
    ("presence_groups: {x: {client_id: '*', FIELD}}", &["username:"]),
    (
        "sinks: {x: {type: webhook, url: 'http://127.0.0.1:9', FIELD}}",
        &[
            "messages: []",
            "types: []",
            "client_id_prefix:",
            "client_id_prefix: ''",
            "subject_begins_with:",
            "subject_ends_with: ''",
            "condition:",
            "transform:",
            "ca:",
            "secret: ''",
            "secret: a,hush",
            "headers: {key: a,hush}",
            "headers: {key: ''}",
            "headers: {key: 'Bearer $TOKEN'}",
            "headers: {key: 12_34}",
            "headers: {key: 'Bearer {env: hush}'}",
            "headers: {key: 'Bearer {{ .Values.hush }}'}",
        ],
    ),
    (
        "FIELD",
        &[
            "users: {4711: {password: a}, '4711': {password: hush}}",
            "clients: {PUMP: {state: Enabled}}",
            "clients: {pump: }",
            "{users: {ann: {}}, clients: }",
        ],
    ),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blank_value_or_placeholder_is_refused_and_changes_nothing() {
    let cluster = PROFILE.start(1).await;
    changes_of(
        &cluster,
        "",
        &json!({ "users": { "ann": { "password_hash": BCRYPT_HASH } }, "clients": { "pump": { "state": "Disabled" } } }),
    )
    .await;
    let before = get(&cluster, "document?password_hashes=true").await;
    for (template, lines) in WIDENING_FIELDS {
        for line in *lines {
            let field = if line.ends_with(':') { format!("{line} ") } else { (*line).to_owned() };
            let document = format!("\u{feff}{}\r\n", template.replace("FIELD", &field));
            let error = ctl(&cluster, "apply -f - --prune", &document, 1).await;
            assert!(
                error.starts_with("standard input:1") || error.contains(" standard input:1"),
                "{document}: {error}"
            );
            assert!(!error.contains("hush"), "{document}: {error}");
        }
    }
    assert_eq!(get(&cluster, "document?password_hashes=true").await, before);
}

#[apply(simulated!)]
async fn null_keeps_its_meaning_in_a_put_for_limits_and_for_secrets() {
    let cluster = PROFILE.start(1).await;
    let policy = json!({ "effect": "allow", "actions": ["pub"], "username": null, "resources": [] });
    assert_eq!(put(&cluster, "policies/all", policy).await, StatusCode::CREATED);
    assert_eq!(put(&cluster, "block-rules/old", json!({ "username": "", "expires_at": 5 })).await, StatusCode::CREATED);
    assert_eq!(changes_of(&cluster, "", &get(&cluster, "document").await).await, [""; 0], "an export always applies");

    let document = |limit: Value, secret: Value| {
        json!({
            "limits": { "max_connections": limit },
            "sinks": { "hook": { "type": "webhook", "url": "http://127.0.0.1:9", "secret": secret, "enabled": false } },
            "presence_groups": { "all": { "client_id": "*", "grace": null } },
        })
    };
    changes_of(&cluster, "", &document(json!(5), json!("hush"))).await;
    let (_, report) = apply(&cluster, "", &document(Value::Null, Value::Null)).await;
    assert_eq!(report["warnings"][0]["detail"], "grace: it has no value: give a value, or leave the field out");
    assert_eq!(get(&cluster, "limits").await["max_connections"], Value::Null);
    assert_eq!(get(&cluster, "sinks/hook").await["secret"], Value::Null);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_error_shows_a_password_that_looks_like_a_number() {
    let cluster = PROFILE.start(1).await;
    for password in
        ["4711", "4711.5", "4711e999", "4711e-999", "47114711471147114711471147114711", "-4711", "!!float 4711x"]
    {
        let error = ctl(&cluster, "apply -f -", &format!("users:\n  ann:\n    password: {password}"), 1).await;
        assert!(!error.contains("711"), "{password}: {error}");
    }
    let body = json!({ "password": 4711 });
    let response = cluster.nodes[0].api().request(Method::PUT, "/api/v1/users/ann", Some(&body)).await.unwrap();
    let problem = response.text().await.unwrap();
    assert!(problem.contains("put the value in quotes") && !problem.contains("4711"), "{problem}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diff_shows_the_fields_of_a_new_entry_and_what_nobody_owns() {
    let cluster = PROFILE.start(1).await;
    put(&cluster, "block-rules/by-hand", json!({ "client_id": "x" })).await;
    let document =
        "users: {ann: {password: hush}}\npolicies: {all: {effect: allow, actions: [pub], client_id: '{{ .id }}'}}";
    let output = ctl(&cluster, "diff -f -", document, 1).await;
    for part in [
        "+ policies/all\n    actions: [\"pub\"]\n",
        "template that was not rendered",
        "block_rules that nobody owns: by-hand\n",
    ] {
        assert!(output.contains(part) && !output.contains("hush"), "{part}: {output}");
    }
}
