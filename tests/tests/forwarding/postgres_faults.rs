//! The sink for PostgreSQL with restores, bad rows, changed tables and locks.

use rollcall_proto::packet::QoS;
use rollcall_tests::binary::rollcall;
use rollcall_tests::client::{Options, RawClient};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::external::{command, succeed};
use rollcall_tests::forwarding::{PATIENCE, Postgres, set_sink, sink_when};
use rollcall_tests::patience::until;
use serde_json::{Value, json};

use crate::{publish, with};

fn sink(postgres: &Postgres, table: &str) -> Value {
    json!({ "type": "postgres", "url": postgres.url(), "secret": Postgres::PASSWORD, "table": table, "messages": ["m"] })
}

async fn rows_become(postgres: &Postgres, query: &str, expected: &[&str]) {
    until(&format!("{query} gives {expected:?}"), PATIENCE, || async {
        let rows = postgres.sql(query).await;
        (rows == expected).then_some(()).ok_or(format!("{rows:?}"))
    })
    .await;
}

/// One message, one will, and the events of a connection, each with this word in it.
async fn leave_traces(cluster: &TestCluster, postgres: &Postgres, word: &str) {
    let mut connect = Options::v5(word).will("m", word.as_bytes()).packet();
    connect.will.as_mut().expect("a will").qos = QoS::AtLeastOnce;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), connect).await;
    client.publish("m", word.as_bytes(), QoS::AtLeastOnce).await;
    drop(client);
    for table in ["messages", "events"] {
        rows_become(postgres, &format!("SELECT count(*) FROM {table} WHERE client_id = '{word}'"), &["2"]).await;
    }
}

#[tokio::test]
async fn ids_differ_between_clusters_and_after_a_restore() {
    let (mut cluster, other, postgres) = tokio::join!(TestCluster::start(1), TestCluster::start(1), Postgres::start());
    for table in ["messages", "events"] {
        postgres.sql(&format!("CREATE TABLE {table} (message_id text UNIQUE, client_id text)")).await;
    }
    for cluster in [&cluster, &other] {
        set_sink(cluster, "messages", sink(&postgres, "messages")).await;
        set_sink(cluster, "events", with(&sink(&postgres, "events"), json!({ "messages": [] }))).await;
    }
    let program = rollcall().display().to_string();
    let backup = cluster.scratch("backup").display().to_string();
    succeed(command(&program, &["backup", "--url", cluster.nodes[0].api().base(), "--out", &backup])).await;
    leave_traces(&cluster, &postgres, "first").await;
    leave_traces(&other, &postgres, "other").await;

    cluster.kill_all();
    std::fs::remove_dir_all(&cluster.nodes[0].spec.data_dir).expect("the disk is emptied");
    let mut restore = command(&program, &["restore", &backup]);
    restore.args(cluster.nodes[0].spec.settings.iter().flat_map(|setting| ["--set", setting]));
    succeed(restore).await;
    cluster.nodes[0].spawn();
    cluster.ready(0).await;
    leave_traces(&cluster, &postgres, "restored").await;
}

#[tokio::test]
async fn a_bad_row_is_isolated_whatever_its_sqlstate_and_an_error_for_all_rows_gives_nothing_up() {
    let (cluster, postgres) = tokio::join!(TestCluster::start(1), Postgres::start());
    let schema = "CREATE EXTENSION ltree; CREATE TABLE places (n serial, payload ltree);
        CREATE TABLE forbidden (pattern lquery); INSERT INTO forbidden VALUES ('*.secret');
        CREATE FUNCTION guard() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF EXISTS (SELECT FROM forbidden WHERE NEW.payload ~ pattern) THEN RAISE 'no' USING ERRCODE = 'XX000'; END IF;
            RETURN NEW;
        END $$;
        CREATE TRIGGER guard BEFORE INSERT ON places FOR EACH ROW EXECUTE FUNCTION guard()";
    postgres.sql(schema).await;
    set_sink(&cluster, "db", sink(&postgres, "places")).await;
    let rows = "SELECT payload FROM places ORDER BY n";
    publish(&cluster, &[("m", b"a.one"), ("m", b"a.secret"), ("m", b"a.two"), ("m", b"a..syntax")]).await;
    rows_become(&postgres, rows, &["a.one", "a.two"]).await;
    sink_when(&cluster, "db", |sink| sink["dead_letters"] == 2 && sink["position"]["failing_since"].is_null()).await;

    postgres.sql("UPDATE forbidden SET pattern = '*'").await;
    let failures = || async { cluster.nodes[0].api().metric("rollcall_sink_failures_total{sink=\"db\"}").await };
    let before = failures().await;
    publish(&cluster, &[("m", b"a.three"), ("m", b"a.four")]).await;
    until("both rows have been tried often", PATIENCE, || async {
        (failures().await >= before + 7.0).then_some(()).ok_or("not yet".to_owned())
    })
    .await;
    sink_when(&cluster, "db", |sink| {
        sink["position"]["error"].to_string().contains("XX000") && sink["lag_seconds"] != 0
    })
    .await;
    postgres.sql("DELETE FROM forbidden").await;
    rows_become(&postgres, rows, &["a.one", "a.two", "a.three", "a.four"]).await;
    sink_when(&cluster, "db", |sink| sink["dead_letters"] == 2 && sink["position"]["delivered"] == 4).await;
}

#[tokio::test]
async fn values_get_the_type_that_a_column_has_now_and_prefer_uses_tls() {
    let (cluster, postgres) = tokio::join!(TestCluster::start(1), Postgres::start());
    postgres.sql("CREATE TABLE meters (n serial, payload real)").await;
    let url = format!("{}?sslmode=prefer", postgres.url());
    set_sink(&cluster, "db", with(&sink(&postgres, "meters"), json!({ "url": url }))).await;
    let rows = "SELECT payload FROM meters ORDER BY n";
    publish(&cluster, &[("m", b"1")]).await;
    rows_become(&postgres, rows, &["1"]).await;
    assert_eq!(postgres.sql("SELECT count(*) FROM pg_stat_ssl WHERE ssl").await, ["1"]);
    postgres.sql("ALTER TABLE meters ALTER payload TYPE numeric").await;
    publish(&cluster, &[("m", b"1234567.89")]).await;
    rows_become(&postgres, rows, &["1", "1234567.89"]).await;
    postgres.sql("ALTER TABLE meters ALTER payload TYPE text").await;
    publish(&cluster, &[("m", b"no number")]).await;
    rows_become(&postgres, rows, &["1", "1234567.89", "no number"]).await;
}

#[tokio::test]
async fn a_locked_table_piles_up_no_connections_and_gets_each_row_once() {
    let (cluster, postgres) = tokio::join!(TestCluster::start_with(1, &["sinks.timeout=1s"]), Postgres::start());
    postgres.sql("CREATE TABLE readings (n serial, payload text)").await;
    set_sink(&cluster, "db", sink(&postgres, "readings")).await;
    let locker = postgres.client().await.expect("a connection");
    locker.batch_execute("BEGIN; LOCK readings").await.expect("a lock");
    publish(&cluster, &[("m", b"once")]).await;
    until("several attempts have failed", PATIENCE, || async {
        let failures = cluster.nodes[0].api().metric("rollcall_sink_failures_total{sink=\"db\"}").await;
        (failures >= 3.0).then_some(()).ok_or(failures.to_string())
    })
    .await;
    rows_become(&postgres, "SELECT count(*) <= 1 FROM pg_stat_activity WHERE application_name = 'rollcall'", &["t"])
        .await;
    locker.batch_execute("COMMIT").await.expect("the lock ends");
    sink_when(&cluster, "db", |sink| sink["position"]["delivered"] == 1).await;
    assert_eq!(postgres.sql("SELECT payload FROM readings").await, ["once"]);
}
