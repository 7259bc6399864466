//! The sink for PostgreSQL with restores, bad rows, changed tables and locks.

use rollcall_proto::packet::QoS;
use rollcall_testkit::binary::rollcall_binary;
use rollcall_testkit::client::{ClientOptions, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::external::{command, run_successfully};
use rollcall_testkit::forwarding::{SINK_TIMEOUT, TestPostgres, set_sink, wait_for_sink};
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::{merge_json, publish};

fn postgres_sink(postgres: &TestPostgres, table: &str) -> Value {
    json!({ "type": "postgres", "url": postgres.url(), "secret": TestPostgres::PASSWORD, "table": table, "messages": ["m"] })
}

async fn wait_for_query_result(postgres: &TestPostgres, query: &str, expected: &[&str]) {
    until(&format!("{query} gives {expected:?}"), SINK_TIMEOUT, || async {
        let rows = postgres.sql(query).await;
        (rows == expected).then_some(()).ok_or(format!("{rows:?}"))
    })
    .await;
}

/// Causes one message, one will and the events of a connection, all with `tag` as client id, and waits for their rows.
async fn write_tagged_rows(cluster: &TestCluster, postgres: &TestPostgres, tag: &str) {
    let mut connect = ClientOptions::v5(tag).will("m", tag.as_bytes()).to_packet();
    connect.will.as_mut().expect("missing will").qos = QoS::AtLeastOnce;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), connect).await;
    client.publish("m", tag.as_bytes(), QoS::AtLeastOnce).await;
    drop(client);
    for table in ["messages", "events"] {
        wait_for_query_result(postgres, &format!("SELECT count(*) FROM {table} WHERE client_id = '{tag}'"), &["2"])
            .await;
    }
}

#[tokio::test]
async fn message_ids_differ_between_clusters_and_after_restore() {
    let (mut cluster, other, postgres) =
        tokio::join!(TestCluster::start(1), TestCluster::start(1), TestPostgres::start());
    for table in ["messages", "events"] {
        postgres.sql(&format!("CREATE TABLE {table} (message_id text UNIQUE, client_id text)")).await;
    }
    for cluster in [&cluster, &other] {
        set_sink(cluster, "messages", postgres_sink(&postgres, "messages")).await;
        set_sink(cluster, "events", merge_json(&postgres_sink(&postgres, "events"), json!({ "messages": [] }))).await;
    }
    let program = rollcall_binary().display().to_string();
    let backup = cluster.scratch_path("backup").display().to_string();
    run_successfully(command(&program, &["backup", "--url", cluster.nodes[0].api().base(), "--out", &backup])).await;
    write_tagged_rows(&cluster, &postgres, "first").await;
    write_tagged_rows(&other, &postgres, "other").await;

    cluster.kill_all();
    std::fs::remove_dir_all(&cluster.nodes[0].spec.data_dir).expect("failed to remove data dir");
    let mut restore = command(&program, &["restore", &backup]);
    restore.args(cluster.nodes[0].spec.settings.iter().flat_map(|setting| ["--set", setting]));
    run_successfully(restore).await;
    cluster.nodes[0].spawn();
    cluster.wait_until_ready(0).await;
    write_tagged_rows(&cluster, &postgres, "restored").await;
}

#[tokio::test]
async fn bad_row_is_isolated_for_any_sqlstate_and_table_wide_error_drops_nothing() {
    let (cluster, postgres) = tokio::join!(TestCluster::start(1), TestPostgres::start());
    let schema = "CREATE EXTENSION ltree; CREATE TABLE places (n serial, payload ltree);
        CREATE TABLE forbidden (pattern lquery); INSERT INTO forbidden VALUES ('*.secret');
        CREATE FUNCTION guard() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF EXISTS (SELECT FROM forbidden WHERE NEW.payload ~ pattern) THEN RAISE 'no' USING ERRCODE = 'XX000'; END IF;
            RETURN NEW;
        END $$;
        CREATE TRIGGER guard BEFORE INSERT ON places FOR EACH ROW EXECUTE FUNCTION guard()";
    postgres.sql(schema).await;
    set_sink(&cluster, "db", postgres_sink(&postgres, "places")).await;
    let rows = "SELECT payload FROM places ORDER BY n";
    publish(&cluster, &[("m", b"a.one"), ("m", b"a.secret"), ("m", b"a.two"), ("m", b"a..syntax")]).await;
    wait_for_query_result(&postgres, rows, &["a.one", "a.two"]).await;
    wait_for_sink(&cluster, "db", |sink| sink["dead_letters"] == 2 && sink["position"]["failing_since"].is_null())
        .await;

    postgres.sql("UPDATE forbidden SET pattern = '*'").await;
    let failures = || async { cluster.nodes[0].api().metric("rollcall_sink_failures_total{sink=\"db\"}").await };
    let before = failures().await;
    publish(&cluster, &[("m", b"a.three"), ("m", b"a.four")]).await;
    until("both rows have been tried often", SINK_TIMEOUT, || async {
        (failures().await >= before + 7.0).then_some(()).ok_or("not yet".to_owned())
    })
    .await;
    wait_for_sink(&cluster, "db", |sink| {
        sink["position"]["error"].to_string().contains("XX000") && sink["lag_seconds"] != 0
    })
    .await;
    postgres.sql("DELETE FROM forbidden").await;
    wait_for_query_result(&postgres, rows, &["a.one", "a.two", "a.three", "a.four"]).await;
    wait_for_sink(&cluster, "db", |sink| sink["dead_letters"] == 2 && sink["position"]["delivered"] == 4).await;
}

#[tokio::test]
async fn values_follow_column_type_changes_and_sslmode_prefer_uses_tls() {
    let (cluster, postgres) = tokio::join!(TestCluster::start(1), TestPostgres::start());
    postgres.sql("CREATE TABLE meters (n serial, payload real)").await;
    let url = format!("{}?sslmode=prefer", postgres.url());
    set_sink(&cluster, "db", merge_json(&postgres_sink(&postgres, "meters"), json!({ "url": url }))).await;
    let rows = "SELECT payload FROM meters ORDER BY n";
    publish(&cluster, &[("m", b"1")]).await;
    wait_for_query_result(&postgres, rows, &["1"]).await;
    assert_eq!(postgres.sql("SELECT count(*) FROM pg_stat_ssl WHERE ssl").await, ["1"]);
    postgres.sql("ALTER TABLE meters ALTER payload TYPE numeric").await;
    publish(&cluster, &[("m", b"1234567.89")]).await;
    wait_for_query_result(&postgres, rows, &["1", "1234567.89"]).await;
    postgres.sql("ALTER TABLE meters ALTER payload TYPE text").await;
    publish(&cluster, &[("m", b"no number")]).await;
    wait_for_query_result(&postgres, rows, &["1", "1234567.89", "no number"]).await;
}

#[tokio::test]
async fn locked_table_leaks_no_connections_and_gets_each_row_once() {
    let (cluster, postgres) = tokio::join!(TestCluster::start_with(1, &["sinks.timeout=1s"]), TestPostgres::start());
    postgres.sql("CREATE TABLE readings (n serial, payload text)").await;
    set_sink(&cluster, "db", postgres_sink(&postgres, "readings")).await;
    let locker = postgres.client().await.expect("failed to connect");
    locker.batch_execute("BEGIN; LOCK readings").await.expect("failed to lock table");
    publish(&cluster, &[("m", b"once")]).await;
    until("several attempts have failed", SINK_TIMEOUT, || async {
        let failures = cluster.nodes[0].api().metric("rollcall_sink_failures_total{sink=\"db\"}").await;
        (failures >= 3.0).then_some(()).ok_or(failures.to_string())
    })
    .await;
    wait_for_query_result(
        &postgres,
        "SELECT count(*) <= 1 FROM pg_stat_activity WHERE application_name = 'rollcall'",
        &["t"],
    )
    .await;
    locker.batch_execute("COMMIT").await.expect("failed to release lock");
    wait_for_sink(&cluster, "db", |sink| sink["position"]["delivered"] == 1).await;
    assert_eq!(postgres.sql("SELECT payload FROM readings").await, ["once"]);
}
