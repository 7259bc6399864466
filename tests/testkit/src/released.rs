//! The recorded releases in `tests/released/`, and the checks of an upgraded cluster.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use serde_json::Value;

use crate::binary::{read_source, rollcall_binary, workspace_root};
use crate::cluster::TestCluster;
use crate::external::{command, run_successfully};
use crate::node::{READY_TIMEOUT, TestNode};
use crate::ports::RELEASED_DATA_PORTS;
use crate::wait::until;

/// The data directories of three killed nodes.
pub const DATA_ARCHIVE: &str = "data.tar.xz";
/// What their API had returned, by path.
pub const DATA_LISTS: &str = "data.json";
/// A backup of the same cluster.
pub const BACKUP_FILE: &str = "backup.xz";

/// The password of each recorded user that has a tenant.
pub const TENANT_PASSWORD: &str = "s3cret";
/// The client id of the offline session in each recorded tenant.
pub const TENANT_CLIENT_ID: &str = "valve";
/// How many messages wait for that session, and how many delayed messages are due while the recorded cluster is down.
pub const BATCH_SIZE: usize = 25;

/// The nodes' RPC ports, which are fixed because the stored roster names them.
const RPC_PORTS: [u16; 3] = [21_200, 21_201, 21_202];
/// The port that the stored webhook sink calls.
const WEBHOOK_PORT: u16 = 21_999;
/// For how long a recorded cluster seems to have been down when it is started.
pub const DOWNTIME_SECS: u64 = 300;

/// Returns `tests/released/`, or the directory that `ROLLCALL_TEST_RELEASES` names instead.
pub fn releases_dir() -> PathBuf {
    std::env::var_os("ROLLCALL_TEST_RELEASES").map_or_else(|| workspace_root().join("tests/released"), PathBuf::from)
}

/// Returns the sorted entries of a directory.
pub fn list_dir(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap_or_else(|error| panic!("failed to list {}: {error}", dir.display()));
    let mut paths: Vec<_> = entries.map(|entry| entry.expect("failed to read directory entry").path()).collect();
    paths.sort();
    paths
}

pub fn read_json(path: &Path) -> Value {
    serde_json::from_str(&read_source(path))
        .unwrap_or_else(|error| panic!("failed to parse {}: {error}", path.display()))
}

/// Runs the program under test, and returns its standard output.
pub async fn run_rollcall(arguments: &[&str]) -> String {
    let output = run_successfully(command(&rollcall_binary().display().to_string(), arguments)).await;
    String::from_utf8(output.stdout).expect("invalid UTF-8")
}

/// Returns the subcommands and flags that a help text lists.
pub fn subcommands_and_flags(help: &str) -> Vec<&str> {
    let mut found = Vec::new();
    let mut section = "";
    for line in help.lines().filter(|line| !line.is_empty()) {
        let indent = line.len() - line.trim_start().len();
        let words = line.split([' ', ',', '[', '=']).filter(|word| !word.is_empty());
        match (section, indent) {
            (_, 0) => section = line,
            ("Commands:", 2) => found.extend(words.take(1)),
            (_, 2 | 6) => found.extend(words.take_while(|word| word.starts_with('-'))),
            _ => {}
        }
    }
    found
}

/// What one release has recorded.
pub struct RecordedRelease {
    pub dir: PathBuf,
    /// The content of [`DATA_LISTS`].
    pub lists: Value,
}

impl RecordedRelease {
    /// Returns the releases that have the file `name`, the oldest first. There must be at least one.
    pub fn all_with(name: &str) -> Vec<Self> {
        let dirs = list_dir(&releases_dir()).into_iter().filter(|dir| dir.join(name).exists());
        let mut all: Vec<_> = dirs.map(|dir| Self { lists: read_json(&dir.join(DATA_LISTS)), dir }).collect();
        assert!(!all.is_empty(), "no release has {name}");
        all.sort_by_key(Self::last_event_secs);
        all
    }

    /// Returns the latest release, which is the only one whose interfaces are recorded.
    pub fn latest() -> Self {
        Self::all_with(DATA_ARCHIVE).pop().expect("there is at least one release")
    }

    fn last_event_secs(&self) -> u64 {
        let events = self.lists["events?after=0&limit=1000"]["items"].as_array();
        let times_ms = events.into_iter().flatten().filter_map(|event| event["timestamp"].as_u64());
        times_ms.max().expect("the release has no events") / 1_000
    }

    /// Returns the offset that sets a wall clock back to just after the recording. Without it, the sessions, events and
    /// history would expire as the release gets older.
    pub fn clock_offset_secs(&self) -> i64 {
        let now = UNIX_EPOCH.elapsed().expect("system clock is before 1970");
        (self.last_event_secs() + DOWNTIME_SECS) as i64 - now.as_secs() as i64
    }
}

/// Unpacks an archive of data directories into `dir`, and starts the program under test on those of the nodes `indexes`. This
/// needs `tar` and `xz`.
pub async fn start_recorded_nodes(
    archive: &Path,
    dir: &Path,
    indexes: &[usize],
    settings: &[&str],
    env: &[(String, String)],
) -> TestCluster {
    for port in RPC_PORTS.into_iter().chain([WEBHOOK_PORT]) {
        assert!(RELEASED_DATA_PORTS.contains(&port), "another test may reserve port {port}");
        TcpListener::bind(("127.0.0.1", port)).unwrap_or_else(|error| panic!("port {port} must be free: {error}"));
    }
    let mut tar = command("tar", &["-xJf"]);
    tar.arg(archive).arg("-C").arg(dir);
    run_successfully(tar).await;

    TestCluster::start_customized(indexes.len() as u16, settings, |spec| {
        let position: usize = spec.name.trim_start_matches("node-").parse().expect("invalid node name");
        let index = indexes[position];
        spec.name = format!("node-{index}");
        spec.data_dir = dir.join(&spec.name);
        spec.env.extend_from_slice(env);
        spec.settings.push(format!("node.name={}", spec.name));
        spec.settings.push(format!("node.data_dir={}", spec.data_dir.display()));
        spec.settings.push(format!("cluster.rpc_bind=127.0.0.1:{}", RPC_PORTS[index]));
        spec.set_peers(&RPC_PORTS);
    })
    .await
}

/// Returns the cluster's feature level, according to `node`.
pub async fn feature_level(node: &TestNode) -> u32 {
    let status = node.api().get("cluster?hash=false").await.expect("failed to get the cluster status");
    status["level"].as_u64().expect("the status has no level") as u32
}

/// Waits until all of `nodes` report the feature level `expected`.
pub async fn wait_for_level(nodes: &[TestNode], expected: u32) {
    for node in nodes {
        until(&format!("{} is at level {expected}", node.spec.name), READY_TIMEOUT, || async {
            let level = feature_level(node).await;
            if level == expected { Ok(()) } else { Err(level) }
        })
        .await;
    }
}

/// Waits until all of `nodes` report the same applied index and state hash for every Raft group.
pub async fn wait_for_identical_states(nodes: &[TestNode]) {
    until("all nodes have the same states", READY_TIMEOUT, || async {
        let mut states = Vec::new();
        for node in nodes {
            let status = node.api().get("cluster?hash=true").await?;
            let groups = status["groups"].as_array().ok_or("no groups")?;
            let state = |group: &Value| (group["applied"].as_u64(), group["state_hash"].to_string());
            states.push(groups.iter().map(state).collect::<Vec<_>>());
        }
        states.iter().all(|state| *state == states[0]).then_some(()).ok_or(format!("{states:?}"))
    })
    .await;
}
