//! Helpers for tests of `rollcall import`: the files of the old broker, and the commands of the migration guide.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use tempfile::TempDir;
use tokio::process::Command;

use crate::binary::{rollcall_binary, workspace_root};
use crate::client::{ClientOptions, RawClient};
use crate::cluster::TestCluster;
use crate::external::{PROGRAM_TIMEOUT, command};
use crate::ports;
use crate::profile::TestProfile;

/// The admin token with which the commands of a [`LegacyHost`] run.
pub const ADMIN_TOKEN: &str = "the-token-of-the-administrator";

/// A temporary directory that stands for the file system of the old broker's host.
pub struct LegacyHost(TempDir);

impl Default for LegacyHost {
    fn default() -> Self {
        Self::new()
    }
}

impl LegacyHost {
    pub fn new() -> Self {
        Self(tempfile::tempdir().expect("failed to create temp dir"))
    }

    pub fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    /// Writes a file and creates its parent directories. `ROOT` in `text` is replaced by the host's directory.
    pub fn write(&self, path: &str, text: &str) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().expect("the path has no parent")).expect("failed to create the directory");
        fs::write(path, text.replace("ROOT", &self.0.path().display().to_string())).expect("failed to write the file");
    }

    pub fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).expect("failed to read the file")
    }

    /// Creates a command from a space-separated `line`, which runs in the host's directory.
    pub fn command(&self, line: &str) -> Command {
        let words: Vec<_> = line.split(' ').collect();
        let program = if words[0] == "rollcall" { rollcall_binary() } else { Path::new(words[0]) };
        let mut command = command(&program.display().to_string(), &words[1..]);
        command.current_dir(self.0.path()).env("ROLLCALL_TOKEN", ADMIN_TOKEN);
        command
    }

    /// Runs a command that must succeed, and returns its stdout.
    pub async fn run(&self, line: &str) -> String {
        // An import also waits for its cluster to start.
        let output = tokio::time::timeout(PROGRAM_TIMEOUT, self.command(line).output()).await;
        let output = output.expect("the command timed out").unwrap_or_else(|error| panic!("{line}: {error}"));
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("stdout is not UTF-8")
    }

    /// Runs a command that must exit with 1, and returns its stderr.
    pub async fn run_expecting_error(&self, line: &str) -> String {
        let output = self.command(line).output().await.expect("failed to run the command");
        let error = String::from_utf8(output.stderr).expect("stderr is not UTF-8");
        assert_eq!(output.status.code(), Some(1), "{line}: {error}");
        error
    }

    /// Spawns nodes with the imported configuration, each with its own ports. It does not wait until they are ready.
    pub fn start(&self, count: u16, more_listeners: &[&str], settings: &[&str]) -> TestCluster {
        TestCluster::spawn_customized(count, settings, |spec| {
            spec.file = Some(self.path("etc/rollcall/imported/rollcall.toml"));
            let bind = |name| format!("listeners.{name}.bind=127.0.0.1:{}", ports::reserve_consecutive(1));
            spec.settings.extend(more_listeners.iter().map(bind));
        })
    }

    /// Starts one node with the configuration in `out`, on the ports of the old broker, and waits until it is ready.
    pub async fn start_in_place(&self, settings: &[&str]) -> TestCluster {
        let file = self.path("out/rollcall.toml");
        let has_tcp_listener = self.read("out/rollcall.toml").contains("[listeners.tcp]");
        TestProfile::Functional
            .start_customized(1, settings, |spec| {
                spec.file = Some(file.clone());
                let own_port = format!("listeners.tcp.bind=127.0.0.1:{}", spec.mqtt_port);
                spec.settings.retain(|setting| !has_tcp_listener || *setting != own_port);
            })
            .await
    }

    /// Runs the first command of the migration guide into an empty directory. Returns its output and the files that it
    /// wrote.
    pub async fn write_configuration(&self, broker: &str) -> (String, BTreeMap<PathBuf, String>) {
        let dir = self.path("etc/rollcall/imported");
        let _ = fs::remove_dir_all(&dir);
        let printed = self.run(&documented_commands(broker)[0]).await;
        let files = fs::read_dir(dir).expect("the import created no directory").map(|entry| {
            let path = entry.expect("failed to list the imported files").path();
            assert_eq!(
                path.metadata().expect("failed to get the file's metadata").permissions().mode() & 0o777,
                0o600,
                "{path:?}"
            );
            (path.clone(), fs::read_to_string(path).expect("failed to read an imported file"))
        });
        (printed, files.collect())
    }

    /// Writes `settings` into `dir` and packs that directory as `emqx-export.tar.gz`.
    pub fn export_emqx(&self, dir: &str, settings: &str) {
        self.export_emqx_version(dir, "5.8.6", settings);
    }

    /// Like [`Self::export_emqx`], for another version of EMQX.
    pub fn export_emqx_version(&self, dir: &str, version: &str, settings: &str) {
        self.write(&format!("{dir}/META.hocon"), &format!("edition = ce\nversion = \"{version}\"\n"));
        self.write(&format!("{dir}/cluster.hocon"), settings);
        let file = fs::File::create(self.path("emqx-export.tar.gz")).expect("failed to create the archive");
        let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::fast()));
        archive.append_dir_all(dir, self.path(dir)).expect("failed to pack the directory");
        archive.into_inner().and_then(GzEncoder::finish).expect("failed to write the archive");
    }

    /// Rewrites files as Windows editors save them, alternating between UTF-8 and UTF-16.
    pub fn save_on_windows(&self, paths: &[&str]) {
        for (index, path) in paths.iter().enumerate() {
            let text = format!("\u{feff}{}\r\n", self.read(path).replace('\n', " \t\r\n"));
            let wide = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            fs::write(self.path(path), if index % 2 == 0 { text.into_bytes() } else { wide })
                .expect("failed to write the file");
        }
    }
}

/// Returns the two commands for `broker` from the migration guide, with paths relative to the working directory.
pub fn documented_commands(broker: &str) -> [String; 2] {
    let guide = fs::read_to_string(workspace_root().join("docs/guides/migration.md"))
        .expect("failed to read docs/guides/migration.md");
    let lines = guide.lines().map(str::trim).filter(|line| line.starts_with(&format!("rollcall import {broker} ")));
    lines
        .map(|line| line.replace(" /", " "))
        .collect::<Vec<_>>()
        .try_into()
        .expect("the guide must have two commands for each broker")
}

/// Returns the guide's second command, which uploads the data, with the URL of `node`.
pub fn upload_command(broker: &str, cluster: &TestCluster, node: usize) -> String {
    let [_, line] = documented_commands(broker);
    assert!(line.ends_with("--url http://127.0.0.1:8080"), "{line}");
    line.replace("http://127.0.0.1:8080", cluster.nodes[node].api().base())
}

#[track_caller]
pub fn assert_contains_all(text: &str, parts: &[&str]) {
    parts.iter().for_each(|part| assert!(text.contains(part), "{part:?} is not in:\n{text}"));
}

/// Returns the paragraph of `printed` that starts with `heading`, or an empty string.
pub fn section_under<'a>(printed: &'a str, heading: &str) -> &'a str {
    printed.split("\n\n").find(|part| part.starts_with(heading)).unwrap_or_default()
}

/// Reserves a port on 127.0.0.1.
pub fn free_address() -> SocketAddr {
    ([127, 0, 0, 1], ports::reserve_consecutive(1)).into()
}

/// Returns whether `broker` accepts a client with these options.
pub async fn can_connect(broker: SocketAddr, options: &ClientOptions) -> bool {
    RawClient::try_connect(broker, options).await.is_ok_and(|(_, connack)| !connack.reason.is_error())
}
