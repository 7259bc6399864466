//! During an incident, health, the gauges, `ctl status` and the page agree with the sockets that are open, and the levels
//! in the log follow the situation.

use std::net::SocketAddr;
use std::time::Duration;

use reqwest::Method;
use rollcall_testkit::browser::BrowserScript;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::http::ApiError;
use rollcall_testkit::node::TestNode;
use rollcall_testkit::sockets::count_accepted_sockets;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::PROFILE;

const CLIENTS: usize = 12;
const STAGE_TIMEOUT: Duration = Duration::from_secs(90);

/// What operators must be told at one stage.
struct Stage {
    name: &'static str,
    health: &'static str,
    /// `None` without a majority. No client is connected then, and otherwise all are.
    tolerated_failures: Option<usize>,
}

impl Stage {
    fn healthy(name: &'static str) -> Self {
        Stage { name, health: "Serving", tolerated_failures: Some(1) }
    }

    fn online(&self) -> Option<usize> {
        self.tolerated_failures.map(|_| CLIENTS)
    }
}

/// Stays connected to any node that accepts it.
async fn run_device(number: usize, nodes: Vec<SocketAddr>) {
    let options = ClientOptions::v5(format!("device-{number}"));
    for node in nodes.iter().cycle().skip(number) {
        if let Ok((mut client, _)) = RawClient::try_connect(*node, &options).await {
            client.is_closed_within(Duration::from_secs(3_600)).await;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Returns the rest of the first line that starts with `label`, as a number.
fn number_after(text: &str, label: &str) -> Option<usize> {
    text.lines().find_map(|line| line.strip_prefix(label)?.trim_start_matches([':', ' ']).parse().ok())
}

/// Returns what a node reports, and what it should.
async fn actual_and_expected(cluster: &TestCluster, index: usize, stage: &Stage) -> Result<[Value; 2], ApiError> {
    let node = &cluster.nodes[index];
    let response = node.api().request(Method::GET, "/metrics", None).await?;
    let metrics = response.text().await?;
    let health = node.api().get("cluster").await?["health"].take();
    let status = String::from_utf8_lossy(&cluster.ctl(index, &["status"], "").await.stdout).into_owned();
    let actual = json!({
        "health": health["text"],
        "ctl has the health": status.starts_with(stage.health),
        "sockets": number_after(&metrics, "rollcall_live_connections{listener=\"tcp\"}"),
        "online": [number_after(&metrics, "rollcall_cluster_connections"), number_after(&status, "Online")],
        "tolerated": [
            health["tolerated_failures"],
            number_after(&metrics, "rollcall_cluster_tolerated_failures"),
            number_after(&status, "Tolerated failures"),
        ],
    });
    let expected = json!({
        "health": stage.health,
        "ctl has the health": true,
        "sockets": count_accepted_sockets(node.spec.mqtt_port),
        "online": vec![stage.online(); 2],
        "tolerated": vec![stage.tolerated_failures; 3],
    });
    Ok([actual, expected])
}

/// Waits until all running nodes report the stage, and then until the page of the first node does.
async fn compare(cluster: &TestCluster, page: &mut BrowserScript, stage: Stage) {
    until(stage.name, STAGE_TIMEOUT, || async {
        let open: usize = cluster.nodes.iter().map(|node| count_accepted_sockets(node.spec.mqtt_port)).sum();
        if open != stage.online().unwrap_or(0) {
            return Err(format!("{open} sockets are open"));
        }
        for index in (0..cluster.nodes.len()).filter(|index| cluster.nodes[*index].is_running()) {
            let [actual, expected] = actual_and_expected(cluster, index, &stage).await?;
            if actual != expected {
                return Err(format!("node-{index} reports {actual}, not {expected}"));
            }
        }
        Ok(())
    })
    .await;
    let online = stage.online().map_or("–".to_owned(), |count| count.to_string());
    let tolerance = stage.tolerated_failures.map(|count| if count == 0 { "no node" } else { "1 node" });
    let shown = json!({ "name": stage.name, "health": stage.health, "online": online, "tolerance": tolerance });
    page.send_line(&shown.to_string()).await;
    assert!(page.next_request().await.is_some(), "the page does not show {shown}");
}

/// Returns the messages that a node has logged at `level`.
fn logged(node: &TestNode, level: &str) -> Vec<String> {
    let lines = node.log_lines("\"timestamp\"");
    assert!(!lines.is_empty() && lines.iter().all(|line| line.matches("\"level\":").count() == 1), "{lines:?}");
    let entries = lines.iter().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    entries.filter(|entry| entry["level"] == level).map(|entry| entry["message"].to_string()).collect()
}

/// Returns how often the nodes have warned that one of them is lagging.
fn count_lag_warnings(cluster: &TestCluster) -> usize {
    cluster.nodes.iter().flat_map(|node| logged(node, "WARN")).filter(|message| message.contains("lagging")).count()
}

async fn wait_for_log(cluster: &TestCluster, level: &str, text: &str) {
    until(&format!("the log has {level} {text}"), HANG_TIMEOUT, || async {
        let messages: Vec<String> = cluster.nodes.iter().flat_map(|node| logged(node, level)).collect();
        messages.iter().any(|message| message.contains(text)).then_some(()).ok_or(messages.join("\n"))
    })
    .await;
}

/// Waits until the last node has archived a minute. Charts keep one point per minute across a restart, and that of the
/// current minute is still replaced by later samples.
async fn wait_for_archived_minute(cluster: &TestCluster) {
    until("a minute is archived", STAGE_TIMEOUT, || async {
        let chart = cluster.nodes[0].api().get("activity?span=6h").await?;
        chart["items"][2]["at"][0].as_u64().ok_or(chart.to_string())
    })
    .await;
}

async fn stop(cluster: &mut TestCluster, index: usize) {
    cluster.nodes[index].terminate();
    cluster.nodes[index].wait_for_exit(STAGE_TIMEOUT).await;
}

async fn start(cluster: &mut TestCluster, index: usize) {
    cluster.nodes[index].spawn();
    cluster.wait_until_ready(index).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_see_the_truth_at_each_stage_of_an_incident() {
    let mut cluster = PROFILE.start(3).await;
    let addresses: Vec<SocketAddr> = cluster.nodes.iter().map(TestNode::mqtt).collect();
    let _devices: JoinSet<()> = (0..CLIENTS).map(|number| run_device(number, addresses.clone())).collect();
    let mut page = BrowserScript::start("page_incident.js", &cluster, &[cluster.nodes[0].api().base()]);
    page.next_request().await.expect("the page has not opened");
    compare(&cluster, &mut page, Stage::healthy("start")).await;

    wait_for_archived_minute(&cluster).await;
    let lag_warnings = count_lag_warnings(&cluster);
    stop(&mut cluster, 2).await;
    let first_stop_ms = rollcall_util::clock::wall_ms();
    let health = "One node is out of service, no more may fail";
    compare(&cluster, &mut page, Stage { name: "drain", health, tolerated_failures: Some(0) }).await;

    start(&mut cluster, 2).await;
    for index in [1, 0] {
        stop(&mut cluster, index).await;
        start(&mut cluster, index).await;
    }
    compare(&cluster, &mut page, Stage::healthy("rolling restart")).await;
    for node in &cluster.nodes {
        assert_eq!(logged(node, "ERROR"), [""; 0], "{}", node.spec.name);
    }
    assert_eq!(count_lag_warnings(&cluster), lag_warnings, "a restart was reported as lag");
    let chart = cluster.nodes[0].api().get("activity?span=1h").await.expect("failed to get the activity");
    assert!(chart["items"][2]["at"][0].as_u64().is_some_and(|at| at < first_stop_ms), "{chart}");

    cluster.nodes[1].kill();
    let health = "One node is down, no more may fail";
    compare(&cluster, &mut page, Stage { name: "crash", health, tolerated_failures: Some(0) }).await;
    wait_for_log(&cluster, "WARN", "declaring it down").await;

    cluster.nodes[2].kill();
    let health = "No majority: nobody can connect to this node";
    compare(&cluster, &mut page, Stage { name: "lost majority", health, tolerated_failures: None }).await;
    wait_for_log(&cluster, "ERROR", "reaches no majority").await;

    cluster.nodes[1].spawn();
    cluster.nodes[2].spawn();
    compare(&cluster, &mut page, Stage::healthy("return of the majority")).await;
    wait_for_log(&cluster, "INFO", "the majority is back").await;
    page.send_line("null").await;
    page.finish(17).await;
}
