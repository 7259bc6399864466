//! The program of `docs/presence.py`, which keeps a table of who is online, beside everything else: no position may be left out, and
//! in the end its table has to be the cluster's.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use crate::cluster::Cluster;
use crate::load::visit::clean;
use crate::mqtt::link::Link;
use crate::mqtt::wire::Version;

const EXAMPLE: &str = include_str!("../../../docs/presence.py");
const WATCH: &str = include_str!("../../scripts/presence.py");
/// Clients that are there when the tables are compared.
const STAY: u16 = 5;
/// Until it has the last event: its next try, at the last node it asks.
const CAUGHT_UP: Duration = Duration::from_secs(40);
const LOOK: Duration = Duration::from_millis(200);

pub struct Presence {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    _folder: TempDir,
}

/// Client ids and epochs.
type Table = BTreeMap<String, u64>;

impl Presence {
    /// `None` where there is no Python.
    ///
    /// # Errors
    /// It cannot be written down.
    pub fn start(cluster: &Cluster) -> Result<Option<Self>, String> {
        let folder = tempfile::tempdir().map_err(|error| error.to_string())?;
        let watch = folder.path().join("watch.py");
        for (path, text) in [(&watch, WATCH), (&folder.path().join("presence.py"), EXAMPLE)] {
            std::fs::write(path, text).map_err(|error| error.to_string())?;
        }
        let urls = cluster.http_ports()[..cluster.size()]
            .iter()
            .map(|port| format!("http://127.0.0.1:{port}"))
            .collect::<Vec<_>>();
        let mut command = Command::new("python3");
        command.arg(&watch).arg(folder.path()).args(urls).env("no_proxy", "*");
        let Ok(mut child) = command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn() else {
            println!("chaos: left out here: docs/presence.py, as there is no python3");
            return Ok(None);
        };
        let output = child.stdout.take().ok_or("its output is not piped")?;
        Ok(Some(Self { child, lines: BufReader::new(output).lines(), _folder: folder }))
    }

    /// Compares its table with the cluster's, with a few clients online.
    ///
    /// # Errors
    /// They differ, or a position was left out.
    pub async fn judge(mut self, cluster: &Cluster) -> Result<(), String> {
        let mut staying = Vec::new();
        for (number, port) in (0..STAY).zip(cluster.mqtt_ports()[..cluster.size()].iter().cycle()) {
            let opened = async {
                let (stream, _) = Link::dial(*port).await?;
                Link::open(stream, &clean(format!("stays-{number}"), Version::V5)).await
            };
            staying.push(opened.await.map_err(|lost| format!("a client that stays: {lost:?}"))?);
        }
        let began = Instant::now();
        let outcome = loop {
            let told = self.table().await?;
            let there = online(cluster).await?;
            if told == there && there.len() == usize::from(STAY) {
                break Ok(());
            }
            if began.elapsed() > CAUGHT_UP {
                break Err(format!("docs/presence.py has {told:?}, the cluster {there:?}"));
            }
            tokio::time::sleep(LOOK).await;
        };
        for (link, _) in staying {
            link.leave().await;
        }
        outcome
    }

    async fn table(&mut self) -> Result<Table, String> {
        if let Some(status) = self.child.try_wait().map_err(|error| error.to_string())? {
            return Err(format!("docs/presence.py ended by {status}; it has said why"));
        }
        let pid = self.child.id().and_then(|id| Pid::from_raw(id as i32)).ok_or("it has ended")?;
        kill_process(pid, Signal::USR1).map_err(|error| error.to_string())?;
        let line = timeout(CAUGHT_UP, self.lines.next_line()).await.map_err(|_| "docs/presence.py says nothing")?;
        let line = line.map_err(|error| error.to_string())?.ok_or("docs/presence.py has ended")?;
        let told: Value = serde_json::from_str(&line).map_err(|error| format!("{line}: {error}"))?;
        let online = told["online"].as_object().ok_or_else(|| format!("no table in {told}"))?;
        Ok(online.iter().filter_map(|(client_id, epoch)| Some((client_id.clone(), epoch.as_u64()?))).collect())
    }
}

async fn online(cluster: &Cluster) -> Result<Table, String> {
    let page = cluster.get(0, "sessions?online=true&limit=1000").await?;
    let items = page["items"].as_array().ok_or_else(|| format!("no items in {page}"))?;
    let each = items.iter().map(|item| Some((item["clientid"].as_str()?.to_owned(), item["epoch"].as_u64()?)));
    each.collect::<Option<Table>>().ok_or_else(|| format!("no client ids in {page}"))
}
