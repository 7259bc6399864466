//! Runs the documented example `docs/presence.py` during a run (P6).
//!
//! The script keeps a table of the online clients from the event stream. It must skip no `seq`, and its final table
//! must equal the cluster's.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use crate::cluster::ChaosCluster;
use crate::load::recorded::clean_connect;
use crate::mqtt::link::MqttConnection;
use crate::mqtt::wire::MqttVersion;

const PRESENCE_EXAMPLE: &str = include_str!("../../../docs/presence.py");
const WRAPPER_SCRIPT: &str = include_str!("../../scripts/presence.py");
/// How many clients are connected while the tables are compared.
const ONLINE_CLIENT_COUNT: u16 = 5;
/// How long the script may need to get the last event, including retries on all nodes.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A running Python process with the example script.
pub struct PresenceExampleProcess {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    _dir: TempDir,
}

/// The epoch of each online client id.
type OnlineTable = BTreeMap<String, u64>;

impl PresenceExampleProcess {
    /// Starts the script. Returns `None` if Python is not installed.
    ///
    /// # Errors
    /// Fails if the script cannot be written to a temporary directory.
    pub fn start(cluster: &ChaosCluster) -> anyhow::Result<Option<Self>> {
        let dir = tempfile::tempdir().context("failed to create a temp dir")?;
        let wrapper = dir.path().join("watch.py");
        for (path, text) in [(&wrapper, WRAPPER_SCRIPT), (&dir.path().join("presence.py"), PRESENCE_EXAMPLE)] {
            std::fs::write(path, text).with_context(|| format!("failed to write {}", path.display()))?;
        }
        let urls = cluster.api.ports[..cluster.size()]
            .iter()
            .map(|port| format!("http://127.0.0.1:{port}"))
            .collect::<Vec<_>>();
        let mut command = Command::new("python3");
        command.arg(&wrapper).arg(dir.path()).args(urls).env("no_proxy", "*");
        let Ok(mut child) = command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn() else {
            println!("chaos: left out here: docs/presence.py, as there is no python3");
            return Ok(None);
        };
        let output = child.stdout.take().context("docs/presence.py has no stdout")?;
        Ok(Some(Self { child, lines: BufReader::new(output).lines(), _dir: dir }))
    }

    /// Connects a few clients, and waits until the script's table equals the cluster's.
    ///
    /// # Errors
    /// Fails if the tables differ, or the script has exited because it missed an event.
    pub async fn compare_with_cluster(mut self, cluster: &ChaosCluster) -> anyhow::Result<()> {
        let mut connections = Vec::new();
        for (number, port) in (0..ONLINE_CLIENT_COUNT).zip(cluster.mqtt_ports()[..cluster.size()].iter().cycle()) {
            let opened = async {
                let (stream, _) = MqttConnection::dial(*port).await?;
                MqttConnection::open(stream, &clean_connect(format!("stays-{number}"), MqttVersion::V5)).await
            };
            connections.push(opened.await.context("failed to connect a client")?);
        }
        let started = Instant::now();
        let result = loop {
            let reported = self.read_table().await?;
            let actual = fetch_online_table(cluster).await?;
            if reported == actual && actual.len() == usize::from(ONLINE_CLIENT_COUNT) {
                break Ok(());
            }
            if started.elapsed() > CATCH_UP_TIMEOUT {
                break Err(anyhow!("docs/presence.py has {reported:?}, the cluster {actual:?}"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        for (link, _) in connections {
            link.disconnect().await;
        }
        result
    }

    /// Makes the script print its table, with SIGUSR1, and parses it.
    async fn read_table(&mut self) -> anyhow::Result<OnlineTable> {
        if let Some(status) = self.child.try_wait()? {
            bail!("docs/presence.py exited with {status}; its error is printed above");
        }
        let pid = self.child.id().and_then(|id| Pid::from_raw(id as i32)).context("docs/presence.py has exited")?;
        kill_process(pid, Signal::USR1).context("failed to signal docs/presence.py")?;
        let line = timeout(CATCH_UP_TIMEOUT, self.lines.next_line())
            .await
            .context("docs/presence.py did not print its table")?;
        let line = line?.context("docs/presence.py has exited")?;
        let reported: Value = serde_json::from_str(&line).with_context(|| format!("failed to parse {line:?}"))?;
        let online = reported["online"].as_object().with_context(|| format!("no table in {reported}"))?;
        Ok(online.iter().filter_map(|(client_id, epoch)| Some((client_id.clone(), epoch.as_u64()?))).collect())
    }
}

async fn fetch_online_table(cluster: &ChaosCluster) -> anyhow::Result<OnlineTable> {
    let page = cluster.api.get(0, "sessions?online=true&limit=1000").await?;
    let items = page["items"].as_array().with_context(|| format!("no items in {page}"))?;
    let entries = items.iter().map(|item| Some((item["clientid"].as_str()?.to_owned(), item["epoch"].as_u64()?)));
    entries.collect::<Option<OnlineTable>>().with_context(|| format!("no client ids in {page}"))
}
