//! Idle clients for the `mass` command. They run in child processes, so that thousands can be killed with one signal.

use std::io::Read;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::load::recorded::clean_connect;
use crate::mqtt::link::{ConnectionError, MqttConnection};
use crate::mqtt::wire::{ConnectPacket, MqttVersion};
use crate::sockets;

/// How many connects each client process has in progress at a time.
const MAX_CONCURRENT_CONNECTS: usize = 64;
/// The clients' keep alive: long enough that they never need to ping.
const KEEP_ALIVE_SECS: u16 = 3_600;
const CONNECT_ALL_TIMEOUT: Duration = Duration::from_secs(180);
const EXTRA_OPEN_FILES: u64 = 100;
const MAX_CONNECT_ATTEMPTS: usize = 5;
const READY_LINE: &str = "ready";

#[derive(Debug, Args)]
pub struct MassClientsArgs {
    /// The MQTT port to connect to.
    #[arg(long)]
    port: u16,
    /// The source address. Each process has its own, because one address has too few ports.
    #[arg(long)]
    source: Ipv4Addr,
    /// Number of clients.
    #[arg(long)]
    count: u32,
    /// The prefix of the client ids.
    #[arg(long)]
    prefix: String,
}

/// Runs the `mass-clients` command: connects all clients, prints `ready`, and keeps them connected until stdin closes.
///
/// # Errors
/// Fails if a client cannot connect.
pub async fn run(arguments: &MassClientsArgs) -> anyhow::Result<()> {
    sockets::raise_open_file_limit(u64::from(arguments.count) + EXTRA_OPEN_FILES)?;
    let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_CONNECTS));
    let mut connecting = JoinSet::new();
    for number in 0..arguments.count {
        let permits = Arc::clone(&permits);
        let source = arguments.source;
        let port = arguments.port;
        let connect = ConnectPacket {
            keep_alive_secs: KEEP_ALIVE_SECS,
            ..clean_connect(format!("{}{number}", arguments.prefix), MqttVersion::V5)
        };
        connecting.spawn(async move {
            let _permit = permits.acquire().await;
            for _ in 1..MAX_CONNECT_ATTEMPTS {
                if let Ok(link) = open(source, port, &connect).await {
                    return Ok(link);
                }
            }
            open(source, port, &connect).await.with_context(|| format!("{} failed to connect", connect.client_id))
        });
    }
    let mut links = Vec::new();
    while let Some(link) = connecting.join_next().await {
        links.push(link??);
    }
    println!("{READY_LINE}");
    // The parent holds the other end of stdin, so this process ends when the parent dies.
    let _ = tokio::task::spawn_blocking(|| std::io::stdin().read(&mut [0])).await;
    drop(links);
    Ok(())
}

async fn open(source: Ipv4Addr, port: u16, connect: &ConnectPacket) -> Result<MqttConnection, ConnectionError> {
    let stream = sockets::bind_to(source)?.connect(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).await?;
    stream.set_nodelay(true)?;
    Ok(MqttConnection::open(Box::new(stream), connect).await?.0)
}

/// The parent's handles of the client processes.
pub struct ClientProcesses {
    processes: Vec<Child>,
}

impl ClientProcesses {
    /// Starts `processes` child processes with `count` clients in total, and waits until all are connected.
    ///
    /// # Errors
    /// Fails if a process fails or takes too long.
    pub async fn start(port: u16, count: u32, processes: u8, prefix: &str) -> anyhow::Result<Self> {
        let program = std::env::current_exe().context("failed to locate this program")?;
        let mut clients = Self { processes: Vec::new() };
        let per_process = count / u32::from(processes);
        let remainder = count % u32::from(processes);
        for number in 0..processes {
            let count = per_process + u32::from(u32::from(number) < remainder);
            let mut command = Command::new(&program);
            command
                .arg("mass-clients")
                .args(["--port", &port.to_string(), "--source", &format!("127.0.0.{}", number + 2)])
                .args(["--count", &count.to_string(), "--prefix", &format!("{prefix}{number}-")])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .kill_on_drop(true);
            clients.processes.push(command.spawn().context("failed to start a client process")?);
        }
        for process in &mut clients.processes {
            let output = process.stdout.take().context("the client process has no stdout")?;
            let line = timeout(CONNECT_ALL_TIMEOUT, BufReader::new(output).lines().next_line()).await;
            match line {
                Ok(Ok(Some(line))) if line == READY_LINE => {}
                Ok(Ok(_) | Err(_)) => bail!("a client process failed"),
                Err(_) => bail!("not all clients are connected within {CONNECT_ALL_TIMEOUT:?}"),
            }
        }
        Ok(clients)
    }

    /// Sends SIGKILL to all processes.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.processes
            .iter_mut()
            .try_for_each(|process| process.start_kill().context("failed to kill a client process"))
    }
}
