//! The recorded releases in `tests/released/`, each a directory with its interfaces and its data.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use serde_json::Value;

use crate::binary::{read_source, rollcall_binary, workspace_root};
use crate::cluster::TestCluster;
use crate::external::{command, run_successfully};
use crate::ports::RELEASED_DATA_PORTS;

/// The data directories of three killed nodes.
pub const DATA_ARCHIVE: &str = "data.tar.xz";
/// What their API had returned, by path.
pub const DATA_LISTS: &str = "data.json";
/// Their feature level, for releases whose level needs a finalized upgrade.
pub const DATA_LEVEL: &str = "level.txt";

/// The nodes' RPC ports, which are fixed because the stored roster names them.
const RPC_PORTS: [u16; 3] = [21_200, 21_201, 21_202];
/// The port that the stored webhook sink calls.
const WEBHOOK_PORT: u16 = 21_999;
/// For how long a recorded cluster seems to have been down when it is started.
const DOWNTIME_SECS: u64 = 3_600;

pub fn releases_dir() -> PathBuf {
    workspace_root().join("tests/released")
}

/// Returns the sorted entries of a directory.
pub fn list_dir(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap_or_else(|error| panic!("failed to list {}: {error}", dir.display()));
    let mut paths: Vec<_> = entries.map(|entry| entry.expect("failed to read directory entry").path()).collect();
    paths.sort();
    paths
}

/// Returns the file or directory `name` of each release that has it. There must be at least one.
pub fn released_files(name: &str) -> Vec<PathBuf> {
    let paths = list_dir(&releases_dir()).into_iter().map(|release| release.join(name));
    let found: Vec<_> = paths.filter(|path| path.exists()).collect();
    assert!(!found.is_empty(), "no release has {name}");
    found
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

/// The data that one release has written.
pub struct ReleasedData {
    pub archive: PathBuf,
    /// The content of [`DATA_LISTS`].
    pub lists: Value,
}

impl ReleasedData {
    /// Returns the data of all releases, the oldest first.
    pub fn load_all() -> Vec<Self> {
        let load = |archive: PathBuf| Self { lists: read_json(&archive.with_file_name(DATA_LISTS)), archive };
        let mut all: Vec<_> = released_files(DATA_ARCHIVE).into_iter().map(load).collect();
        all.sort_by_key(Self::last_event_secs);
        all
    }

    /// Returns the content of [`DATA_LEVEL`], if the release has it.
    pub fn recorded_level(&self) -> Option<u32> {
        let path = self.archive.with_file_name(DATA_LEVEL);
        path.exists().then(|| read_source(&path).trim().parse().expect("invalid feature level"))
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

    /// Unpacks the data into `dir`, and starts the program under test on it. This needs `tar` and `xz`.
    pub async fn start(&self, dir: &Path, settings: &[&str], env: &[(String, String)]) -> TestCluster {
        for port in RPC_PORTS.into_iter().chain([WEBHOOK_PORT]) {
            assert!(RELEASED_DATA_PORTS.contains(&port), "another test may reserve port {port}");
            TcpListener::bind(("127.0.0.1", port)).unwrap_or_else(|error| panic!("port {port} must be free: {error}"));
        }
        let mut tar = command("tar", &["-xJf"]);
        tar.arg(&self.archive).arg("-C").arg(dir);
        run_successfully(tar).await;

        let addresses = RPC_PORTS.map(|port| format!("127.0.0.1:{port}"));
        TestCluster::start_customized(3, settings, |spec| {
            let index: usize = spec.name.trim_start_matches("node-").parse().expect("invalid node name");
            spec.data_dir = dir.join(&spec.name);
            spec.env.extend_from_slice(env);
            spec.settings.push(format!("node.data_dir={}", spec.data_dir.display()));
            spec.settings.push(format!("cluster.rpc_bind={}", addresses[index]));
            spec.settings.push(format!("cluster.peers={}", addresses.join(",")));
        })
        .await
    }
}
