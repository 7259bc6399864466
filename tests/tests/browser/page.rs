//! The overview and the session list of the live page, in a browser.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use futures_util::future::join_all;
use rollcall_proto::packet::QoS;
use rollcall_tests::client::{ClientOptions, RawClient};
use rollcall_tests::external::{RunningProgram, clients_dir, command, run_bench, run_successfully};
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::process::ChildStdin;
use tokio::time::interval;

use crate::PROFILE;

const ADMIN_TOKEN: &str = "let-me-in";

/// How long the page may take to show a change: five times the documented delay.
const UPDATE_DEADLINE: Duration = PROFILE.deadline(Duration::from_secs(5));

/// Maximum time between two lines of the script's output.
const SCRIPT_LINE_TIMEOUT: Duration = Duration::from_secs(90);

/// Writes a line to the standard input of the browser script.
pub async fn send_line(script: &mut ChildStdin, line: &str) {
    script.write_all(format!("{line}\n").as_bytes()).await.expect("failed to write to script");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overview_shows_live_changes_and_runs_operator_actions() {
    // The default claim timeout: the script waits for it to expire after the majority is lost.
    let mut cluster = PROFILE.start_with(3, &[&format!("http.token={ADMIN_TOKEN}"), "cluster.claim_timeout=5s"]).await;
    let mut script = command("node", &[]);
    script.arg(clients_dir().join("page.js")).arg(cluster.scratch_path("browser")).stdin(Stdio::piped());
    let mut script = RunningProgram::start(script);
    let mut script_input = script.child.stdin.take().expect("stdin is piped");
    let urls: Vec<String> = cluster.nodes.iter().map(|node| node.api().base().to_owned()).collect();
    send_line(&mut script_input, &json!({ "urls": urls, "token": ADMIN_TOKEN }).to_string()).await;
    let mut errors = Vec::new();
    let mut check_count = 0;
    let mut clients = Vec::new();
    loop {
        let line = script.next_line(SCRIPT_LINE_TIMEOUT).await;
        println!("{line}");
        let (action, rest) = line.split_once(' ').unwrap_or((&line, ""));
        match action {
            "connect" | "takeover" => {
                let node = &cluster.nodes[if action == "connect" { 1 } else { 2 }];
                let mut client = RawClient::connect(node.mqtt(), &ClientOptions::v5(rest)).await;
                client.subscribe("plant/7/#", QoS::AtLeastOnce).await;
                clients.push(client);
                send_line(&mut script_input, "done").await;
            }
            "burst" => {
                for number in 0..rest.parse().expect("expected a number") {
                    let client = ClientOptions::v5(format!("burst-{number}"));
                    RawClient::connect(cluster.nodes[0].mqtt(), &client).await.disconnect().await;
                }
                send_line(&mut script_input, "done").await;
            }
            "lose" | "restore" => {
                let node = &mut cluster.nodes[rest.parse::<usize>().expect("expected a number")];
                if action == "lose" {
                    node.kill()
                } else {
                    node.spawn()
                }
                send_line(&mut script_input, "done").await;
            }
            "seen" => {
                let (took, what) = rest.split_once(' ').expect("expected a duration and a description");
                let took: u64 = took.parse().expect("expected milliseconds");
                // Changes marked "at last" wait for a timeout of a client or node, so the deadline does not apply.
                if Duration::from_millis(took) > UPDATE_DEADLINE && !what.starts_with("at last") {
                    errors.push(format!("{what}: seen after {took} ms"));
                }
                check_count += 1;
            }
            "complaint" => errors.push(rest.to_owned()),
            _ => break,
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
    assert!(check_count > 10, "the script made only {check_count} checks");
}

/// Connects and disconnects clients forever, which causes a thousand events per second.
async fn churn_connections(node: SocketAddr) -> Infallible {
    let mut rounds = interval(Duration::from_millis(20));
    loop {
        rounds.tick().await;
        let clients = (0..10).map(async |number| {
            let client = ClientOptions::v5(format!("passer-{number}"));
            RawClient::connect(node, &client).await.disconnect().await;
        });
        join_all(clients).await;
    }
}

/// Searches many sessions on the page while events stream in, and checks the 95th percentile of the search time.
///
/// `SESSIONS=1000000` tests the documented scale. Without `SESSIONS`, the deadline is five times as long.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_are_found_within_deadline_at_scale() {
    let configured_count = std::env::var("SESSIONS").ok();
    let count = configured_count.as_deref().unwrap_or("10000");
    let deadline = PROFILE.deadline(Duration::from_millis(if configured_count.is_some() { 200 } else { 1_000 }));
    let cluster = PROFILE.start(1).await;
    let report = run_bench(&cluster, &["connect", "--clients", count, "--leave-sessions"]).await;
    println!("{report}");
    let mut script = command("node", &[]);
    script.arg(clients_dir().join("page_sessions.js")).arg(cluster.scratch_path("browser"));
    script.args([cluster.nodes[0].api().base(), count]);
    let output = tokio::select! {
        output = run_successfully(script) => output,
        never = churn_connections(cluster.nodes[0].mqtt()) => match never {},
    };
    let text = String::from_utf8_lossy(&output.stdout);
    println!("{text}");
    let took = text.lines().filter_map(|line| line.split_once(' ')?.0.parse().ok());
    let mut took: Vec<u64> = took.collect();
    took.sort_unstable();
    let p95 = Duration::from_millis(took[took.len() * 95 / 100]);
    assert!(took.len() >= 40 && p95 <= deadline, "p95 {p95:?}, the deadline is {deadline:?}: {took:?}");
}
