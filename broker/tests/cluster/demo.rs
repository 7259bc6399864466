//! `rollcall dev --demo`: its fleet is healthy, survives the loss of a node, and starts again on the same data.

use std::path::Path;
use std::process::Stdio;

use rollcall_testkit::binary::rollcall_binary;
use rollcall_testkit::client::HANG_TIMEOUT;
use rollcall_testkit::external::RunningProgram;
use rollcall_testkit::http::ApiClient;
use rollcall_testkit::ports;
use rollcall_testkit::wait::until;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

const TOKEN: &str = "demo-t0ken";
/// The clients that are never offline on purpose are more than this.
const MIN_ONLINE: u64 = 270;
/// Runs the program in a shell. An overloaded node answers 503, and the guide says to ask again.
const ROLLCALL_FUNCTION: &str = r#"rollcall() {
    for attempt in $(seq 30); do
        if "$PROGRAM" "$@" 2>errors; then cat errors >&2; return; fi
        grep -q ' 503: ' errors || break
        sleep 1
    done
    cat errors >&2
    return 1
}"#;

/// Starts `rollcall dev --demo` on nine ports from `first_port`. Returns it with the process id of node-2.
async fn start_demo(dir: &Path, first_port: u16) -> (RunningProgram, Pid) {
    let mut dev = tokio::process::Command::new(rollcall_binary());
    dev.args(["dev", "--demo", "--set", &format!("http.token={TOKEN}"), "--data-dir"]).arg(dir);
    for (flag, offset) in [("--mqtt-port", 0), ("--http-port", 3), ("--rpc-port", 6)] {
        dev.arg(flag).arg((first_port + offset).to_string());
    }
    dev.stdin(Stdio::null()).kill_on_drop(true);
    let mut dev = RunningProgram::start(dev);
    let row = dev.wait_for_line("node-2  127.0.0.1", HANG_TIMEOUT).await;
    let pid = row.rsplit(' ').next().and_then(|pid| Pid::from_raw(pid.parse().ok()?)).expect("the row has no pid");
    dev.wait_for_line("ready: 3 nodes", HANG_TIMEOUT).await;
    (dev, pid)
}

async fn stop_demo(mut dev: RunningProgram) {
    let pid = dev.child.id().and_then(|id| Pid::from_raw(id as i32)).expect("process has exited");
    kill_process(pid, Signal::TERM).expect("failed to send SIGTERM");
    let status = tokio::time::timeout(2 * HANG_TIMEOUT, dev.child.wait()).await.expect("dev does not stop");
    assert!(status.expect("failed to wait for exit").success());
}

/// Waits until the response to `path` satisfies `condition`.
async fn wait_for(api: &ApiClient, path: &str, condition: impl Fn(&Value) -> bool) {
    until(path, HANG_TIMEOUT, || async {
        let response = api.get(path).await?;
        if condition(&response) { Ok(()) } else { Err(response.to_string()) }
    })
    .await;
}

/// Runs every command of the presence guide as it is written.
async fn assert_presence_guide_runs(dir: &Path, http_port: u16) {
    let guide = include_str!("../../../docs/guides/presence.md");
    let blocks = guide.split("```sh\n").skip(1).filter_map(|block| block.split("```").next());
    let script = format!("{ROLLCALL_FUNCTION}\n{}", blocks.collect::<String>());
    let mut shell = tokio::process::Command::new("sh");
    shell.args(["-ec", &script]).current_dir(dir).env("PROGRAM", rollcall_binary()).env("ROLLCALL_TOKEN", TOKEN);
    let output = shell.env("ROLLCALL_URL", format!("http://127.0.0.1:{http_port}")).output().await.expect("no shell");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    for expected in
        ["north-7 is offline", "north-7 was online", "node: simulated", "north: 2 clients", "retired north-7"]
    {
        assert!(printed.contains(expected), "{expected:?} is missing in {printed}");
    }
}

async fn assert_export_applies_to_an_empty_cluster(demo: &ApiClient) {
    let export = demo.get("document").await.expect("failed to export");
    assert!(["presence_groups", "shared_groups", "sinks"].iter().all(|kind| export[kind].is_object()), "{export}");
    assert_eq!(export["tenants"].as_object().map(|tenants| tenants.len()), Some(2), "{export}");
    // An export leaves out the passwords.
    let mut document = export.clone();
    for user in document["users"].as_object_mut().expect("no users").values_mut() {
        user["password"] = "demo".into();
    }
    let empty = crate::PROFILE.start(1).await;
    let output = empty.ctl(0, &["apply", "-f", "-"], &document.to_string()).await;
    assert!(output.status.success(), "{output:?}");
    assert_eq!(empty.nodes[0].api().get("document").await.expect("failed to export"), export);
}

fn count(value: &Value) -> u64 {
    value.as_u64().unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demo_fleet_is_healthy_and_survives_node_loss_and_restart() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let first_port = ports::reserve_consecutive(9);
    let api = ApiClient::new(first_port + 3).with_token(TOKEN);
    let (dev, node_2) = start_demo(dir.path(), first_port).await;
    wait_for(&api, "cluster?hash=false", |cluster| count(&cluster["connections"]) > MIN_ONLINE).await;
    wait_for(&api, "presence?flapping=true&limit=1", |list| count(&list["count"]) > 0).await;
    wait_for(&api, "presence-groups/trucks", |group| count(&group["online"]) > 0 && count(&group["offline"]) > 0).await;
    wait_for(&api, "sessions/truck-005", |truck| truck["online"] == false && count(&truck["queue"]["messages"]) > 0)
        .await;
    wait_for(&api, "shared-groups/billing", |group| group["online"] == 3).await;
    wait_for(&api, "sinks/event-archive", |sink| count(&sink["position"]["delivered"]) > 0).await;
    wait_for(&api, "retained?filter=meters/%2B/status&limit=1", |list| list["items"][0].is_object()).await;
    wait_for(&api, "top/clients", |top| top["items"][0]["clientid"] == "lyon-gateway-02").await;
    wait_for(&api, "cluster?hash=false", |cluster| cluster["warnings"][0].is_null()).await;

    assert_export_applies_to_an_empty_cluster(&api).await;
    assert_presence_guide_runs(dir.path(), first_port + 3).await;

    kill_process(node_2, Signal::KILL).expect("failed to kill node-2");
    wait_for(&api, "nodes", |nodes| {
        let survivors = nodes["items"].as_array().into_iter().flatten().filter(|node| node["name"] != "node-2");
        survivors.map(|node| count(&node["connections"])).sum::<u64>() > MIN_ONLINE
    })
    .await;
    stop_demo(dev).await;

    let (dev, _) = start_demo(dir.path(), first_port).await;
    wait_for(&api, "top/clients", |top| top["items"][0]["clientid"] == "lyon-gateway-02").await;
    wait_for(&api, "cluster?hash=false", |cluster| count(&cluster["connections"]) > MIN_ONLINE).await;
    stop_demo(dev).await;
}
