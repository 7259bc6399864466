//! The first example of the manual's pages on Kafka, PostgreSQL, rules and database logins, with the address of a test server.

use std::path::Path;

use rollcall_testkit::binary::read_source;
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::forwarding::{SINK_TIMEOUT, TestKafka, TestPostgres, wait_for_sink};
use rollcall_testkit::import::LegacyHost;
use rollcall_testkit::wait::until;

fn first_block<'a>(page: &'a str, language: &str) -> &'a str {
    let (_, rest) = page.split_once(&format!("```{language}\n")).expect("the page has no such block");
    rest.split_once("```").expect("the block does not end").0
}

/// Runs the commands of the page's first `console` block with `url` in place of any URL, and compares their output.
async fn follow_example(cluster: &TestCluster, page: &str, url: &str, input: &str) {
    for example in first_block(page, "console").split("$ rollcall ctl ").skip(1) {
        let (command, expected) = example.split_once('\n').expect("the command has no line end");
        let words = command.split(' ').map(|word| if word.contains("://") { url } else { word.trim_matches('\'') });
        let output = cluster.ctl(0, &words.collect::<Vec<_>>(), input).await;
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{command}: {output:?}");
    }
}

#[tokio::test]
async fn kafka_example_writes_a_record() {
    let (cluster, kafka) = tokio::join!(TestCluster::start(1), TestKafka::start_builtin());
    follow_example(&cluster, &read_source(Path::new("docs/guides/kafka.md")), &kafka.url(), "").await;
    assert_eq!(kafka.wait_for_records("mqtt.plant", 1).await.len(), 1);
}

#[tokio::test]
async fn postgres_example_inserts_a_row() {
    let (cluster, postgres) = tokio::join!(TestCluster::start(1), TestPostgres::start());
    let page = read_source(Path::new("docs/guides/postgres.md"));
    postgres.sql(first_block(&page, "sql")).await;
    follow_example(&cluster, &page, &postgres.url(), TestPostgres::PASSWORD).await;
    until("the row is there", SINK_TIMEOUT, || async {
        let rows = postgres.sql("SELECT topic || ' ' || payload::text FROM readings").await;
        (rows == ["plant/7/rpm 900"]).then_some(()).ok_or(format!("{rows:?}"))
    })
    .await;
}

#[tokio::test]
async fn rule_example_stores_unix_time() {
    let (cluster, postgres) = tokio::join!(TestCluster::start(1), TestPostgres::start());
    let page = read_source(Path::new("docs/guides/rules.md"));
    let (_, recipe) = page.split_once("## Store Unix time").expect("the page has no such recipe");
    postgres.sql(first_block(recipe, "sql")).await;
    follow_example(&cluster, recipe, &postgres.url(), TestPostgres::PASSWORD).await;
    wait_for_sink(&cluster, "db", |sink| sink["position"]["delivered"] == 1).await;
    assert_eq!(postgres.sql("SELECT time = '2026-02-16 22:15:01.5Z' AND sender IS NULL FROM readings").await, ["t"]);
}

#[tokio::test]
async fn senml_example_stores_a_row_for_each_record() {
    let (cluster, postgres) = tokio::join!(TestCluster::start(1), TestPostgres::start());
    let page = read_source(Path::new("docs/guides/rules.md"));
    let (_, recipe) = page.split_once("## Store SenML").expect("the page has no such recipe");
    postgres.sql(first_block(recipe, "sql")).await;
    follow_example(&cluster, recipe, &postgres.url(), TestPostgres::PASSWORD).await;
    wait_for_sink(&cluster, "senml", |sink| sink["position"]["delivered"] == 1).await;
    let rows = postgres
        .sql("SELECT concat_ws(' ', extract(epoch FROM time)::int, name, value) FROM measurements ORDER BY id")
        .await;
    assert_eq!(rows, ["1771280100 pump-7:volts 229.5", "1771280095 pump-7:amps 2"]);
}

#[tokio::test]
async fn database_login_example_connects_a_device() {
    let postgres = TestPostgres::start().await;
    let page = read_source(Path::new("docs/guides/database-auth.md"));
    postgres.sql(first_block(&page, "sql")).await;
    let machine = LegacyHost::new();
    let config = first_block(&page, "toml").replace("postgres://mqtt@db.example.org/fleet", &postgres.url());
    machine.write("rollcall.toml", &config.replace("/etc/rollcall", "ROOT"));
    machine.write("database-password", &format!("{}\n", TestPostgres::PASSWORD));
    let settings = ["access.database.timeout=1m"];
    let cluster =
        TestCluster::start_customized(1, &settings, |spec| spec.file = Some(machine.path("rollcall.toml"))).await;
    let publish = page.lines().find_map(|line| line.strip_prefix("$ mosquitto_pub ")).expect("the page has no device");
    machine.run(&format!("mosquitto_pub -h 127.0.0.1 -p {} {publish}", cluster.nodes[0].mqtt().port())).await;
    let (_, check) = first_block(&page, "console").split_once("$ rollcall ctl access ").expect("the page has no check");
    let (arguments, expected) = check.split_once('\n').expect("the command has no line end");
    let arguments: Vec<_> = ["access"].into_iter().chain(arguments.split(' ')).collect();
    let output = cluster.ctl(0, &arguments, "").await;
    for line in expected.lines().filter(|line| *line != "…") {
        assert!(String::from_utf8_lossy(&output.stdout).contains(line), "{line}: {output:?}");
    }
}
