//! The client views of the live page, in a browser.

use std::collections::HashMap;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use rollcall_proto::packet::QoS;
use rollcall_tests::client::{ClientOptions, RawClient};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::external::{RunningProgram, clients_dir, command};
use tokio::time::timeout;

use crate::page::send_line;

/// Maximum time between two lines of the script's output.
const SCRIPT_LINE_TIMEOUT: Duration = Duration::from_secs(40);
/// Time between two messages of the client whose packets are captured.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(300);

fn pump_options(client_id: &str) -> ClientOptions {
    ClientOptions::v5(client_id).persistent().credentials("fleet-north", "hush-hush")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_views_support_search_packet_capture_and_bulk_actions() {
    let cluster = TestCluster::start(3).await;
    for number in 0..60 {
        let client = ClientOptions::v5(format!("burst-{number}")).persistent();
        RawClient::connect(cluster.nodes[number % 3].mqtt(), &client).await.disconnect().await;
    }
    let mut clients = HashMap::new();
    for client_id in ["pump-7", "pump-8"] {
        clients
            .insert(client_id.to_owned(), RawClient::connect(cluster.nodes[1].mqtt(), &pump_options(client_id)).await);
    }
    let mut script = command("node", &[]);
    script.arg(clients_dir().join("page_clients.js")).arg(cluster.scratch_path("browser")).stdin(Stdio::piped());
    script.arg(cluster.nodes[0].api().base()).args(std::env::var_os("PICTURES").as_deref().map(Path::new));
    let mut script = RunningProgram::start(script);
    let mut script_input = script.child.stdin.take().expect("stdin is piped");
    let mut errors = Vec::new();
    let mut check_count = 0;
    loop {
        let waiting_since = Instant::now();
        let line = loop {
            if let Ok(line) = timeout(PUBLISH_INTERVAL, script.next_line(SCRIPT_LINE_TIMEOUT)).await {
                break line;
            }
            assert!(waiting_since.elapsed() < SCRIPT_LINE_TIMEOUT, "timed out waiting for script output");
            if let Some(client) = clients.get_mut("pump-7") {
                // Publishing fails once the script has blocked the client.
                client.try_publish("plant/7/temperature", b"21 degrees").await;
            }
        };
        println!("{line}");
        match line.split_once(' ').unwrap_or((&line, "")) {
            ("leave", client_id) => {
                drop(clients.remove(client_id));
                send_line(&mut script_input, "done").await;
            }
            ("return", client_id) => {
                let mut client = RawClient::connect(cluster.nodes[2].mqtt(), &pump_options(client_id)).await;
                client.subscribe("plant/7/#", QoS::AtMostOnce).await;
                clients.insert(client_id.to_owned(), client);
                send_line(&mut script_input, "done").await;
            }
            ("complaint", what) => errors.push(what.to_owned()),
            ("seen", _) => check_count += 1,
            _ => break,
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
    assert!(check_count >= 19, "the script made only {check_count} checks");
}
