//! The sink for PostgreSQL.

use std::time::Duration;

use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::forwarding::{
    NumberedLoad, SINK_TIMEOUT, TestPostgres, check_sink, kill_node_of_sink, set_sink, wait_for_sink,
};
use rollcall_testkit::wait::until;
use serde_json::json;

use crate::{ctl_sinks, env_or, merge_json, publish, read_or_empty, request_test_delivery};

#[tokio::test(flavor = "multi_thread")]
async fn rows_are_written_once_in_order_with_publish_time_after_an_outage() {
    // An outage must not produce dead letters, even with a single attempt.
    let (mut cluster, mut postgres) =
        tokio::join!(TestCluster::start_with(3, &["sinks.max_attempts=1"]), TestPostgres::start());
    postgres.sql("CREATE TABLE readings (n serial, message_id text UNIQUE, position int8, time timestamptz, client_id text, payload text)").await;
    let set =
        ["set", "db", "--postgres", &postgres.url(), "--password", "--table", "readings", "--messages", "meters/#"];
    ctl_sinks(&cluster, &set, TestPostgres::PASSWORD).await;
    let outage = Duration::from_secs(env_or("OUTAGE_SECONDS", 3));
    let load = NumberedLoad { messages: 1_000 * (outage.as_secs() + 3), duration: outage + Duration::from_secs(3) };
    let publishing = load.publish(&cluster);
    wait_for_sink(&cluster, "db", |sink| sink["position"]["delivered"].as_u64() > Some(0)).await;

    postgres.stop().await;
    tokio::time::sleep(outage).await;
    publishing.await.expect("publisher task failed");
    let waiting =
        wait_for_sink(&cluster, "db", |sink| sink["lag"].as_u64() > Some(0) && sink["last_error"].is_string()).await;
    kill_node_of_sink(&mut cluster, "db").await;
    postgres.start_server().await;

    let rows = || async { load.verify(&postgres.sql("SELECT client_id, payload FROM readings ORDER BY n").await) };
    assert_eq!(until("every row is there", SINK_TIMEOUT, rows).await, 0, "duplicates");
    let steps = "SELECT DISTINCT position - lag(position, 1, 0) OVER (ORDER BY n) FROM readings";
    assert_eq!(postgres.sql(steps).await, ["1"], "the order holds across publishers, too");
    assert_eq!(postgres.sql("SELECT max(time) < pg_postmaster_start_time() FROM readings").await, ["t"]);
    wait_for_sink(&cluster, "db", |sink| sink["lag"] == 0 && sink["last_error"].is_null() && sink["dead_letters"] == 0)
        .await;
    println!(
        "{} rows, in order and each once; {} waited for up to {} s",
        load.messages, waiting["lag"], waiting["lag_seconds"]
    );
}

#[tokio::test]
async fn templates_fill_columns_over_tls_and_invalid_row_is_dead_lettered() {
    let (cluster, postgres) = tokio::join!(TestCluster::start(1), TestPostgres::start());
    postgres.sql(r#"CREATE TABLE "My Table" (n serial, "Room" varchar(9), celsius numeric, raw bytea); CREATE TABLE events (topic text, payload jsonb)"#).await;
    let columns = json!({ "Room": "${Topic.2}", "celsius": "${Payload.t}", "raw": "${Payload}" });
    let server =
        json!({ "type": "postgres", "url": postgres.url(), "secret": TestPostgres::PASSWORD, "table": "events" });
    for (change, expected_error) in [
        (json!({ "secret": "wrong" }), "password authentication failed"),
        (json!({ "url": format!("{}?sslmode=verify-full", postgres.url()) }), "UnknownIssuer"),
        (json!({ "table": "nothing" }), "does not exist"),
        (json!({ "columns": columns }), "has no column Room"),
    ] {
        let sink = merge_json(&server, change);
        let (ok, detail) = check_sink(&cluster, "events", &sink).await;
        assert!(!ok && detail.contains(expected_error), "{detail}");
        set_sink(&cluster, "events", sink).await;
        let refusal = request_test_delivery(&cluster, "events").await.expect_err(expected_error).to_string();
        assert!(refusal.contains(expected_error), "{refusal}");
    }
    let (ok, detail) = check_sink(&cluster, "events", &merge_json(&server, json!({ "secret": "…" }))).await;
    assert!(ok, "{detail}");
    let plain = format!("{}?sslmode=disable", postgres.url());
    set_sink(&cluster, "events", merge_json(&server, json!({ "client_id_prefix": "pump", "url": plain }))).await;
    let rooms = json!({ "table": "\"My Table\"", "columns": columns, "messages": ["rooms/#"], "ca": read_or_empty(postgres.ca_path()) });
    set_sink(&cluster, "rooms", merge_json(&server, rooms)).await;
    let messages: [(&str, &[u8]); 4] = [
        ("rooms/a'); --", br#"{"t":1.10}"#),
        ("rooms/far too long", b"{}"),
        ("rooms/b", br#"{"t":"warm"}"#),
        ("rooms/c", &[0, 255]),
    ];
    publish(&cluster, &messages).await;
    wait_for_sink(&cluster, "rooms", |sink| sink["dead_letters"] == 2 && sink["position"]["delivered"] == 2).await;
    let rows = r#"SELECT "Room", celsius, length(raw) FROM "My Table" ORDER BY n"#;
    assert_eq!(postgres.sql(rows).await, ["a'); -- 1.10 10", "c NULL 2"]);
    assert_eq!(postgres.sql("SELECT count(*) FROM pg_stat_ssl WHERE ssl").await, ["1"]);

    postgres.sql(r#"ALTER TABLE "My Table" ALTER "Room" TYPE text"#).await;
    ctl_sinks(&cluster, &["retry", "rooms"], "").await;
    wait_for_sink(&cluster, "rooms", |sink| sink["dead_letters"] == 1 && sink["position"]["delivered"] == 3).await;
    assert_eq!(postgres.sql(rows).await[2..], ["far too long NULL 2"]);
    wait_for_sink(&cluster, "events", |sink| sink["position"]["delivered"] == 2).await;
    let events = postgres.sql("SELECT split_part(topic, '/', 2) FROM events ORDER BY payload->'seq'").await;
    assert_eq!(events, ["client_connected", "client_disconnected"]);
}

#[tokio::test]
async fn viewer_does_not_see_value_rejected_by_database() {
    let settings = ["http.token=adm1n", "http.viewer_token=v1ewer"];
    let (cluster, postgres) = tokio::join!(TestCluster::start_with(1, &settings), TestPostgres::start());
    postgres.sql("CREATE TABLE salaries (amount numeric)").await;
    let admin = cluster.nodes[0].api().with_token("adm1n");
    let sink = json!({
        "type": "postgres", "url": postgres.url(), "secret": TestPostgres::PASSWORD, "table": "salaries",
        "columns": { "amount": "${Payload}" }, "messages": ["pay/#"],
    });
    admin.request(reqwest::Method::PUT, "/api/v1/sinks/db", Some(&sink)).await.expect("HTTP request failed");
    publish(&cluster, &[("pay/ann", b"a fortune")]).await;
    until("the admin sees the database's error", SINK_TIMEOUT, || async {
        let outcome = admin.get("sinks/db/dead-letters").await?["items"][0]["outcome"].to_string();
        if outcome.contains("a fortune") { Ok(()) } else { Err(outcome) }
    })
    .await;
    let viewer = cluster.nodes[0].api().with_token("v1ewer");
    for path in ["sinks", "sinks/db", "sinks/db/dead-letters", "cluster"] {
        let details = viewer.get(path).await.expect("HTTP request failed").to_string();
        assert!(!details.contains("fortune"), "{path}: {details}");
    }
}

#[tokio::test]
async fn number_for_a_time_column_is_unix_time_or_a_dead_letter() {
    let (cluster, postgres) = tokio::join!(TestCluster::start(1), TestPostgres::start());
    postgres
        .sql("CREATE DOMAIN moment AS timestamptz; CREATE TABLE times (a moment, b timestamp, c date, d time)")
        .await;
    let sink = json!({
        "type": "postgres", "url": postgres.url(), "secret": TestPostgres::PASSWORD, "table": "times", "messages": ["t"],
        "columns": { "a": "${Payload}", "b": "${Payload}", "c": "${Payload}", "d": "${Payload}" },
    });
    set_sink(&cluster, "times", sink).await;
    let messages: [(&str, &[u8]); 3] = [("t", b"1771280101"), ("t", b"120101"), ("t", b"1771280101000")];
    publish(&cluster, &messages).await;
    wait_for_sink(&cluster, "times", |sink| sink["position"]["delivered"] == 2 && sink["dead_letters"] == 1).await;
    let is_right = "SELECT a = '2026-02-16 22:15:01Z' AND b = '2026-02-16 22:15:01' AND c + d = b FROM times";
    assert_eq!(postgres.sql(is_right).await, ["t", "t"]);
}
