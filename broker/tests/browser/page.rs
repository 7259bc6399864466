//! The overview and the session list of the live page, in a browser.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use rollcall_proto::packet::QoS;
use rollcall_testkit::browser::{BrowserScript, ScriptRequest, assert_within_deadline};
use rollcall_testkit::client::{ClientOptions, RawClient};
use rollcall_testkit::external::run_bench;
use rollcall_testkit::profile::TestProfile;
use serde_json::json;
use tokio::time::interval;

use crate::PROFILE;

const ADMIN_TOKEN: &str = "let-me-in";

/// How long the page may take to show a change: five times the documented delay.
const UPDATE_DEADLINE: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overview_shows_live_changes_and_runs_operator_actions() {
    // The default claim timeout: the script waits for it to expire after the majority is lost. Its change is proposed
    // only if no heartbeat is pending.
    let token = format!("http.token={ADMIN_TOKEN}");
    let mut cluster = PROFILE.start_with(3, &[&token, "cluster.claim_timeout=5s", "presence.precision=1h"]).await;
    let mut script = BrowserScript::start("page.js", &cluster, &[]);
    script.send_line(&json!({ "url": cluster.nodes[0].api().base(), "token": ADMIN_TOKEN }).to_string()).await;
    let mut clients = Vec::new();
    while let Some(ScriptRequest { action, argument }) = script.next_request().await {
        let number = || argument.parse::<usize>().expect("expected a number");
        match action.as_str() {
            "connect" | "takeover" => {
                let node = &cluster.nodes[if action == "connect" { 1 } else { 2 }];
                let mut client = RawClient::connect(node.mqtt(), &ClientOptions::v5(&argument)).await;
                client.subscribe("plant/7/#", QoS::AtLeastOnce).await;
                clients.push(client);
            }
            "burst" => {
                for index in 0..number() {
                    let client = ClientOptions::v5(format!("burst-{index}"));
                    RawClient::connect(cluster.nodes[0].mqtt(), &client).await.disconnect().await;
                }
            }
            "lose" => cluster.nodes[number()].kill(),
            "restore" => cluster.nodes[number()].spawn(),
            _ => panic!("unknown action {action}"),
        }
        script.send_line("done").await;
    }
    let report = script.finish(11).await;
    if PROFILE == TestProfile::Timing {
        // Changes marked "at last" wait for a timeout of a client or node, so the deadline does not apply.
        let updates = report.seen.iter().filter(|check| !check.description.starts_with("at last"));
        assert_within_deadline(updates, UPDATE_DEADLINE);
    }
}

/// Connects and disconnects ten clients in each round. It never returns, so that the caller decides when it ends.
///
/// The timing form causes a thousand events per second. The functional form causes a hundred, for at most 30 seconds.
async fn churn_connections(node: SocketAddr) -> Infallible {
    let mut rounds = interval(Duration::from_millis(PROFILE.size(200, 20)));
    for _ in 0..PROFILE.size(150, usize::MAX) {
        rounds.tick().await;
        let clients = (0..10).map(async |number| {
            let client = ClientOptions::v5(format!("passer-{number}"));
            RawClient::connect(node, &client).await.disconnect().await;
        });
        join_all(clients).await;
    }
    std::future::pending().await
}

/// Searches many sessions on the page while events stream in. The timing form checks the 95th percentile of the search
/// time.
///
/// `SESSIONS=1000000` tests the documented scale. Without `SESSIONS`, the deadline is five times as long.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_are_found_within_deadline_at_scale() {
    const SEARCHES_PER_ROUND: usize = 4;
    let configured_count = std::env::var("SESSIONS").ok();
    let count = configured_count.as_deref().unwrap_or(PROFILE.size("1000", "10000"));
    let rounds: usize = PROFILE.size(2, 12);
    let cluster = PROFILE.start(1).await;
    let bench_report = run_bench(&cluster, &["connect", "--clients", count, "--leave-sessions"]).await;
    println!("{bench_report}");
    let api = cluster.nodes[0].api();
    let script = BrowserScript::start("page_sessions.js", &cluster, &[api.base(), count, &rounds.to_string()]);
    let report = tokio::select! {
        report = script.finish(rounds * SEARCHES_PER_ROUND) => report,
        never = churn_connections(cluster.nodes[0].mqtt()) => match never {},
    };
    if PROFILE == TestProfile::Timing {
        let deadline = Duration::from_millis(if configured_count.is_some() { 200 } else { 1_000 });
        let mut durations: Vec<Duration> = report.seen.iter().map(|check| check.duration).collect();
        durations.sort_unstable();
        let p95 = durations[durations.len() * 95 / 100];
        assert!(p95 <= deadline, "p95 {p95:?}, the deadline is {deadline:?}: {durations:?}");
    }
}
