//! Records the interfaces, the data and a backup of a release in `tests/released/`.
//!
//! The program opens the data of the previous release and adds to it, so the result is that of a cluster that has been through
//! every upgrade.

use std::fs;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::Args;
use rollcall_chaos::api::Method;
use rollcall_chaos::clock::SkewedClock;
use rollcall_proto::packet::QoS;
use rollcall_state::roster::level::MAX_SUPPORTED_LEVEL;
use rollcall_testkit::access::{put, wait_for_disconnect_event};
use rollcall_testkit::binary::workspace_root;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::external::{command, run_successfully};
use rollcall_testkit::released::{
    BACKUP_FILE, BATCH_SIZE, DATA_ARCHIVE, DATA_LISTS, DOWNTIME_SECS, RecordedRelease, TENANT_CLIENT_ID,
    TENANT_PASSWORD, releases_dir, run_rollcall, start_recorded_nodes, subcommands_and_flags, wait_for_level,
};
use rollcall_testkit::wait::until;
use serde_json::{Map, json};

/// With these, the new messages are in the log, in a snapshot, and spilled to disk.
const SMALL_LIMITS: [&str; 2] = ["inbox.max_memory=1MiB", "cluster.snapshot_threshold=1MiB"];
/// These make all features available at once.
const FEATURE_SETTINGS: [&str; 3] =
    ["cluster.finalize_after=0s", "listeners.tcp.delayed_publishing=true", "delayed.max_delay=3000d"];
const MESSAGE_COUNT: usize = 1_000;
const MESSAGE_BYTES: usize = 4_096;
/// The delay of the messages that must still wait in every later release.
const LONG_DELAY_SECS: u64 = 3_000 * 24 * 3_600;
/// The lists that are recorded in addition to those of the previous release.
const ADDED_LISTS: [&str; 3] = ["receipts", "tenants", "delayed?filter=later/%23"];
/// The files that [`record_interfaces`] writes, apart from the directory `help`.
const INTERFACE_FILES: [&str; 5] =
    ["openapi.json", "config.toml", "config.schema.json", "events.schema.json", "metrics.md.txt"];

/// Writes the program's interfaces, data directories and a backup to tests/released/, for every later version to be tested against.
#[derive(Debug, Args)]
pub struct RecordArgs {
    /// The name of the new directory. The default is the current commit.
    name: Option<String>,
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(arguments: RecordArgs) -> ExitCode {
    match record(arguments).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn record(arguments: RecordArgs) -> anyhow::Result<()> {
    let name = match arguments.name {
        Some(name) => name,
        None => current_commit().await?,
    };
    let is_valid = name.chars().all(|character| character.is_ascii_alphanumeric() || ".-".contains(character));
    ensure!(is_valid, "the name {name:?} may have only letters, digits, dots and hyphens");
    let destination = releases_dir().join(&name);
    ensure!(!destination.exists(), "{} exists, and a recorded release never changes", destination.display());

    let previous = RecordedRelease::latest();
    // The release appears only when it is complete. Until then it is one level deeper, where no test looks.
    let staging = tempfile::tempdir_in(releases_dir())?;
    let output = staging.path().join(&name);
    fs::create_dir_all(output.join("help"))?;
    record_interfaces(&output).await?;
    record_data(&name, &previous, &output).await?;
    fs::rename(output, &destination)?;
    remove_interfaces(&previous.dir)?;
    println!("Recorded {}", destination.display());
    Ok(())
}

async fn current_commit() -> anyhow::Result<String> {
    let mut git = command("git", &["describe", "--always", "--dirty", "--exclude=*", "--abbrev=7"]);
    git.current_dir(workspace_root());
    let commit = String::from_utf8(run_successfully(git).await.stdout)?.trim().to_owned();
    ensure!(!commit.ends_with("-dirty"), "there are uncommitted changes: commit them, or give the release a name");
    Ok(commit)
}

async fn record_interfaces(output: &Path) -> anyhow::Result<()> {
    let document = TestCluster::start(1).await.nodes[0].api().get("openapi.json").await?;
    fs::write(output.join("openapi.json"), format!("{document:#}\n"))?;
    fs::write(output.join("config.toml"), run_rollcall(&["config", "--set", "node.name=node-0"]).await)?;
    fs::write(output.join("config.schema.json"), run_rollcall(&["config", "--schema"]).await)?;
    fs::copy(workspace_root().join("docs/events.schema.json"), output.join("events.schema.json"))?;
    fs::copy(workspace_root().join("docs/reference/metrics.md"), output.join("metrics.md.txt"))?;

    let mut pending = vec!["rollcall".to_owned()];
    while let Some(line) = pending.pop() {
        let arguments: Vec<_> = line.split(' ').skip(1).chain(["--help"]).collect();
        let help = run_rollcall(&arguments).await;
        let subcommands =
            subcommands_and_flags(&help).into_iter().filter(|name| !name.starts_with('-') && *name != "help");
        pending.extend(subcommands.map(|name| format!("{line} {name}")));
        let name = line.trim_start_matches("rollcall ").replace(' ', "-");
        fs::write(output.join(format!("help/{name}.txt")), help)?;
    }
    Ok(())
}

fn remove_interfaces(release_dir: &Path) -> anyhow::Result<()> {
    for name in INTERFACE_FILES {
        fs::remove_file(release_dir.join(name))?;
    }
    Ok(fs::remove_dir_all(release_dir.join("help"))?)
}

async fn record_data(name: &str, previous: &RecordedRelease, output: &Path) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let clock = SkewedClock::for_data_dir(&dir.path().join("nodes"));
    clock.set_offset(previous.clock_offset_secs());
    let settings = [&SMALL_LIMITS[..], &FEATURE_SETTINGS].concat();
    let archive = previous.dir.join(DATA_ARCHIVE);
    let mut cluster = start_recorded_nodes(&archive, dir.path(), &[0, 1, 2], &settings, &clock.env()).await;
    wait_for_level(&cluster.nodes, MAX_SUPPORTED_LEVEL).await;
    let release = format!("release-{name}");
    // A release that stores a new kind of data adds one of that kind here.
    add_group_backlog(&cluster, &release).await?;
    add_receipts(&cluster, &release).await?;
    add_tenant(&cluster, &release).await?;
    split_a_shard(&cluster).await?;
    // Last, because some of these must not be due before the nodes are killed.
    add_delayed_messages(&cluster, &release).await;

    let api = cluster.nodes[0].api();
    let previous_lists = previous.lists.as_object().context("expected an object of lists by path")?;
    let mut lists = Map::new();
    for path in previous_lists.keys().map(String::as_str).chain(ADDED_LISTS) {
        lists.insert(path.to_owned(), api.get(path).await?);
    }
    record_backup(&cluster, &output.join(BACKUP_FILE)).await?;
    cluster.kill_all();
    for node in &cluster.nodes {
        replace_boot_id(&node.spec.data_dir)?;
    }
    fs::write(output.join(DATA_LISTS), format!("{:#}\n", json!(lists)))?;
    let mut tar = command("tar", &["--owner=0", "--group=0", "-cJf"]);
    tar.arg(output.join(DATA_ARCHIVE)).arg("-C").arg(dir.path()).args(cluster.nodes.iter().map(|node| &node.spec.name));
    run_successfully(tar).await;
    Ok(())
}

async fn record_backup(cluster: &TestCluster, output: &Path) -> anyhow::Result<()> {
    let backup = cluster.scratch_path("backup").display().to_string();
    run_rollcall(&["backup", "--url", cluster.nodes[0].api().base(), "--out", &backup]).await;
    let compressed = run_successfully(command("xz", &["--stdout", &backup])).await.stdout;
    Ok(fs::write(output, compressed)?)
}

/// Makes the data look as if it came from another machine. Within one boot, a node measures its downtime by the monotonic clock,
/// which the tests do not set back.
fn replace_boot_id(data_dir: &Path) -> anyhow::Result<()> {
    let path = data_dir.join("clock");
    let checkpoint = fs::read_to_string(&path)?;
    let (times, _boot_id) = checkpoint.rsplit_once(' ').context("invalid clock checkpoint")?;
    Ok(fs::write(path, format!("{times} recorded\n"))?)
}

/// Leaves an offline session that never expires, with a subscription to `topic`.
async fn add_session(cluster: &TestCluster, options: ClientOptions, topic: &str) {
    let options = ClientOptions { session_expiry: Some(u32::MAX), ..options.persistent() };
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
    client.subscribe(topic, QoS::AtLeastOnce).await;
    client.disconnect().await;
}

async fn publish_batch(publisher: &mut RawClient, topic: &str) {
    let message = |number: usize| new_publish(topic, number.to_string(), QoS::AtLeastOnce);
    publisher.publish_all((0..BATCH_SIZE).map(message)).await;
}

/// Declares a group, and stores messages for it in this version's format.
async fn add_group_backlog(cluster: &TestCluster, name: &str) -> anyhow::Result<()> {
    let status = put(cluster, &format!("shared-groups/{name}"), json!({ "filter": name })).await;
    ensure!(status.is_success(), "failed to declare the group {name}: {status}");
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5(name)).await;
    let message = |number| new_publish(name, format!("{number:MESSAGE_BYTES$}"), QoS::AtLeastOnce);
    publisher.publish_all((0..MESSAGE_COUNT).map(message)).await;
    publisher.disconnect().await;
    wait_for_disconnect_event(cluster, name).await;
    Ok(())
}

/// Applies a document that turns receipts on, and queues a command that asks for one.
async fn add_receipts(cluster: &TestCluster, name: &str) -> anyhow::Result<()> {
    let topic = format!("commands/{name}");
    let document = json!({ "receipts": { "topics": ["commands/#"] } });
    let response =
        cluster.nodes[0].api().request(Method::POST, "/api/v1/document/apply?owner=team", Some(&document)).await?;
    ensure!(response.status().is_success(), "failed to apply the document: {}", response.text().await?);

    let device_id = format!("{name}-device");
    add_session(cluster, ClientOptions::v5(&device_id), &topic).await;
    let backend_id = format!("{name}-backend");
    let mut backend = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5(&backend_id)).await;
    backend.publish(&topic, b"open", QoS::AtLeastOnce).await;
    backend.disconnect().await;
    wait_for_disconnect_event(cluster, &device_id).await;
    wait_for_disconnect_event(cluster, &backend_id).await;
    Ok(())
}

/// Declares a tenant with a quota and a user, and queues messages for one of its clients.
async fn add_tenant(cluster: &TestCluster, name: &str) -> anyhow::Result<()> {
    let status = put(cluster, &format!("tenants/{name}"), json!({ "max_connections": 10 })).await;
    ensure!(status.is_success(), "failed to declare the tenant {name}: {status}");
    let status = put(cluster, &format!("users/{name}"), json!({ "password": TENANT_PASSWORD, "tenant": name })).await;
    ensure!(status.is_success(), "failed to create the user {name}: {status}");

    let login = |client_id: &str| ClientOptions::v5(client_id).credentials(name, TENANT_PASSWORD);
    add_session(cluster, login(TENANT_CLIENT_ID), "settings").await;
    let mut backend = RawClient::connect(cluster.nodes[0].mqtt(), &login("backend")).await;
    publish_batch(&mut backend, "settings").await;
    backend.disconnect().await;
    for client_id in [TENANT_CLIENT_ID, "backend"] {
        wait_for_disconnect_event(cluster, &format!("$tenant/{name}/{client_id}")).await;
    }
    Ok(())
}

/// Publishes one batch of messages that become due while the recorded cluster is down, and one that keeps waiting.
async fn add_delayed_messages(cluster: &TestCluster, name: &str) {
    let subscriber_id = format!("{name}-timer");
    add_session(cluster, ClientOptions::v5(&subscriber_id), &format!("soon/{name}")).await;
    let publisher_id = format!("{name}-scheduler");
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5(&publisher_id)).await;
    publish_batch(&mut publisher, &format!("$delayed/{}/soon/{name}", DOWNTIME_SECS / 2)).await;
    publish_batch(&mut publisher, &format!("$delayed/{LONG_DELAY_SECS}/later/{name}")).await;
    publisher.disconnect().await;
    wait_for_disconnect_event(cluster, &subscriber_id).await;
    wait_for_disconnect_event(cluster, &publisher_id).await;
}

/// Adds one shard, which shares its parent's files of messages.
async fn split_a_shard(cluster: &TestCluster) -> anyhow::Result<()> {
    let api = cluster.nodes[0].api();
    let count = api.get("shards").await?["count"].as_u64().context("the shards have no count")? + 1;
    let status = put(cluster, "shards", json!({ "count": count })).await;
    ensure!(status.is_success(), "failed to request {count} shards: {status}");
    until("the shard has split", HANG_TIMEOUT, || async {
        let shards = api.get("shards").await?;
        let is_complete = shards["items"].as_array().is_some_and(|items| items.len() as u64 == count);
        if is_complete && shards["progress"].is_null() { Ok(()) } else { Err(shards.to_string()) }
    })
    .await;
    Ok(())
}
