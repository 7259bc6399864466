//! The command line in a terminal, driven by scripts that compare its output with the documentation.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, UNIX_EPOCH};

use rollcall_chaos::clock::SkewedClock;
use rollcall_testkit::binary::{read_source, rollcall_binary, workspace_root};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::external::{clients_dir, command, python, run_bench, run_successfully};
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::time::timeout;

/// How long a test script may run before it counts as hung. The longest one runs every command of `ctl`, which takes
/// over 90 s on a busy machine.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs a non-interactive Python script with `input` on its standard input, and asserts that it succeeds.
async fn assert_script_passes(script: &str, arguments: &[&Path], input: &str) {
    let mut script = {
        let mut program = Command::new(python());
        program.arg(clients_dir().join(script)).args(arguments).kill_on_drop(true);
        program.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        program.spawn().expect("`cargo xtask` installs the Python clients")
    };
    script.stdin.take().expect("stdin is piped").write_all(input.as_bytes()).await.expect("failed to write to script");
    let output = timeout(SCRIPT_TIMEOUT, script.wait_with_output())
        .await
        .expect("script timed out")
        .expect("failed to wait for exit");
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{out}\n{err}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn getting_started_guide_works_as_written() {
    assert_script_passes(
        "guide.py",
        &[rollcall_binary(), &workspace_root().join("docs/tutorials/getting-started.md")],
        "",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn presence_guide_works_as_written() {
    /// 2026-01-01, before the history that the script creates.
    const START_UNIX_SECS: i64 = 1_767_225_600;
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let clock = SkewedClock::for_data_dir(&dir.path().join("node"));
    clock.set_offset(START_UNIX_SECS - UNIX_EPOCH.elapsed().expect("system clock is before 1970").as_secs() as i64);
    let cluster =
        TestCluster::start_customized(1, &["presence.retention=90d"], |spec| spec.env.extend(clock.env())).await;
    let spec = &cluster.nodes[0].spec;
    let clock_env: BTreeMap<_, _> = clock.env().into_iter().collect();
    let input = json!({ "folder": dir.path(), "mqtt": spec.mqtt_port, "http": spec.http_port, "clock": clock_env });
    let guide = workspace_root().join("docs/guides/presence.md");
    assert_script_passes("presence_guide.py", &[rollcall_binary(), &guide], &input.to_string()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shared_subscriptions_guide_works_as_written() {
    let cluster = TestCluster::start(1).await;
    let spec = &cluster.nodes[0].spec;
    let input = json!({ "mqtt": spec.mqtt_port, "http": spec.http_port });
    let guide = workspace_root().join("docs/guides/shared-subscriptions.md");
    assert_script_passes("shared_subscriptions_guide.py", &[rollcall_binary(), &guide], &input.to_string()).await;
}

/// Returns the pages that the manual lists as tutorials and how-to guides, relative to `docs`.
fn guide_pages() -> Vec<String> {
    let summary = read_source(Path::new("docs/SUMMARY.md"));
    let (_, from_tutorials) = summary.split_once("# Tutorials").expect("the manual has no tutorials");
    let (guides, _) = from_tutorials.split_once("# Reference").expect("the manual has no reference");
    guides.split("](").skip(1).filter_map(|link| Some(link.split_once(')')?.0.to_owned())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn examples_in_the_manual_print_what_it_shows() {
    /// Pages whose commands need a setup of their own. The tests above run them, as do `tests/server_guide.py`,
    /// `tests/recovery_machines.py` and `tests/helm/test_recovery.py`.
    const TESTED_ELSEWHERE: [&str; 5] = [
        "tutorials/getting-started.md",
        "guides/presence.md",
        "guides/recovery.md",
        "tutorials/server.md",
        "guides/shared-subscriptions.md",
    ];
    let pages = guide_pages();
    assert!(pages.len() > 20, "only {pages:?} were found");
    for page in pages.iter().map(String::as_str).chain(["reference/api.md", "reference/policies.md"]) {
        let path = workspace_root().join("docs").join(page);
        let mut arguments = vec![rollcall_binary(), &path, Path::new("console"), Path::new("http")];
        if !TESTED_ELSEWHERE.contains(&page) {
            arguments.push(Path::new("sh"));
        } else if !read_source(&path).contains("```console") {
            continue;
        }
        assert_script_passes("manual_examples.py", &arguments, "").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn presence_example_takes_token_reports_errors_and_counts_only_clients() {
    let cluster = TestCluster::start_with(1, &["http.token=adm1n", "presence.grace=1s"]).await;
    let spec = &cluster.nodes[0].spec;
    let input = json!({ "mqtt": spec.mqtt_port, "http": spec.http_port, "token": "adm1n" });
    let example = workspace_root().join("docs/presence.py");
    assert_script_passes("presence_example.py", &[rollcall_binary(), &example], &input.to_string()).await;
}

/// Validates the cluster's events against `docs/events.schema.json`.
async fn assert_events_match_schema(cluster: &TestCluster) {
    let events = cluster.nodes[0].api().events_after(0).await;
    let kinds: std::collections::BTreeSet<&str> = events.iter().filter_map(|event| event["event"].as_str()).collect();
    assert!(kinds.len() >= 7, "{kinds:?}");
    let file = cluster.scratch_path("events.json");
    std::fs::write(&file, json!(events).to_string()).expect("failed to write file");
    let mut validator = command("node", &[]);
    validator
        .arg(clients_dir().join("events_schema.js"))
        .arg(workspace_root().join("docs/events.schema.json"))
        .arg(file);
    run_successfully(validator).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_output_matches_docs_and_every_route_has_a_command() {
    let settings = ["device_http.url=https://firmware.example.org", "listeners.tcp.delayed_publishing=true"];
    let cluster = TestCluster::start_with(3, &settings).await;
    let dir: PathBuf = cluster.scratch_path("terminal");
    std::fs::create_dir(&dir).expect("failed to create directory");
    let ports =
        |port_of: fn(&rollcall_testkit::node::TestNode) -> u16| cluster.nodes.iter().map(port_of).collect::<Vec<_>>();
    let rpc = |node: &rollcall_testkit::node::TestNode| {
        let bind = node.spec.setting("cluster.rpc_bind").expect("missing setting");
        bind.rsplit(':').next().and_then(|port| port.parse().ok()).expect("failed to parse address")
    };
    let input = json!({
        "folder": dir,
        "mqtt": ports(|node| node.spec.mqtt_port),
        "http": ports(|node| node.spec.http_port),
        "rpc": cluster.nodes.iter().map(rpc).collect::<Vec<u16>>(),
    });
    assert_script_passes(
        "commands.py",
        &[rollcall_binary(), &workspace_root().join("docs/reference/commands.md")],
        &input.to_string(),
    )
    .await;
    assert_events_match_schema(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bench_command_accounts_for_every_message() {
    let cluster = TestCluster::start(3).await;
    let takeover_report = run_bench(&cluster, &["takeover", "--clients", "100"]).await;
    assert_eq!(takeover_report["clients"], 100, "{takeover_report}");
    for (shape, qos, copies) in [("pairs", "0", 1), ("fan-in", "1", 1), ("fan-out", "2", 5)] {
        let load = ["publish", "--shape", shape, "--qos", qos, "--clients", "5", "--time", "1s"];
        let report = run_bench(&cluster, &load).await;
        let published = report["published"].as_u64().expect("expected a number");
        assert!(published > 0, "{report}");
        assert_eq!(report["received"], published * copies, "{report}");
        if shape == "pairs" {
            let mut forwarded = 0.0;
            for node in &cluster.nodes {
                forwarded += node.api().metric("rollcall_messages_forwarded_total").await;
            }
            assert!(forwarded >= published as f64, "{forwarded} of {published}: no pair is on one node");
        }
    }
    let queued = run_bench(&cluster, &["queue", "--sessions", "10", "--messages", "50"]).await;
    assert_eq!((queued["messages"].as_u64(), queued["lost"].as_u64()), (Some(500), Some(0)), "{queued}");
    let left = cluster.nodes[0].api().sessions("bench").await;
    assert!(left.is_empty(), "{left:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bench_fleet_commands_count_every_operation_and_leave_no_sessions() {
    let cluster = TestCluster::start(3).await;
    let pids: Vec<String> = cluster.nodes.iter().map(|node| node.pid().to_string()).collect();
    let fleet = "fleet --publishers 40 --rate 2.5 --warm-up 100ms --time 100ms";
    for (load, field, expected) in [
        (format!("{fleet} --shape pairs --persistent"), "received", 20),
        (format!("{fleet} --shape shared --subscribers 3"), "received", 20),
        (format!("{fleet} --shape broadcast --subscribers 3 --retain --qos 2"), "received", 60),
        ("visit --sensors 3".to_owned(), "visits", 3),
        ("visit --sensors 3 --pipelined".to_owned(), "visits", 3),
        ("subscribe --clients 2 --packets 20".to_owned(), "subscriptions", 40),
        ("publish --clients 3 --topics 10 --time 100ms".to_owned(), "lost", 0),
        ("connect --clients 5 --rate 100".to_owned(), "clients", 5),
    ] {
        let load = format!("{load} --broker-pid {}", pids.join(","));
        let report = run_bench(&cluster, &load.split(' ').collect::<Vec<_>>()).await;
        assert_eq!(report[field], expected, "{load}: {report}");
        assert!(report["broker_cpu_us_each"].is_number(), "{load}: {report}");
        let publishes = load.starts_with("fleet") || load.starts_with("publish");
        assert_eq!(report["puback_p50_ms"].as_f64().is_some_and(|ms| ms > 0.0), publishes, "{load}: {report}");
    }
    let left = cluster.nodes[0].api().sessions("bench-consumer").await;
    assert!(left.is_empty(), "{left:?}");
}
