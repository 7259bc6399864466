//! One simulated node: its configuration, its disk, its RPC port and its broker.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_storage::{ManualWriter, RaftLog, RaftLogOptions};
use tokio::sync::Notify;
use tokio::sync::mpsc::{self, UnboundedSender, unbounded_channel};
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use turmoil::net::TcpListener;

use super::broker::{ConnectionTable, SimBroker, SimConnect};
use super::disks::SyncMode;
use super::{clocks, disks, seeded_rng};
use crate::cluster::Cluster;
use crate::node::config::ClusterNodeConfig;
use crate::node::disk::{self, DiskError, NodeStorage};
use crate::recovery::repair::discard_if_replicated;
use crate::testing;
use crate::transport::peers::PeerConnections;
use crate::transport::socket::IncomingConnections;

const RPC_PORT: u16 = 7400;
/// The maximum number of connections from other nodes that can wait to be accepted.
const ACCEPT_BACKLOG: usize = 16;
/// The range of the time that one sync of the write-ahead log takes.
const SYNC_LATENCY_MICROS: std::ops::Range<u64> = 100..4_000;

/// The handles to a node while its process runs.
struct RunningNode {
    connects: UnboundedSender<SimConnect>,
    broker: Arc<SimBroker>,
    /// Makes the node drain and stop, as SIGTERM does.
    drain_signal: Arc<Notify>,
}

/// The nodes of a simulation, by index. A node's entry is `None` while it is not running.
#[derive(Clone, Default)]
pub(super) struct RunningNodes(Arc<Mutex<Vec<Option<RunningNode>>>>);

impl RunningNodes {
    pub(super) fn new(count: usize) -> Self {
        RunningNodes(Arc::new(Mutex::new((0..count).map(|_| None).collect())))
    }

    fn insert(&self, node: usize, running: RunningNode) {
        self.0.lock()[node] = Some(running);
    }

    /// Unregisters a node that has crashed or stopped, so that none of its state stays alive.
    pub(super) fn remove(&self, node: usize) {
        if let Some(running) = self.0.lock()[node].take() {
            running.broker.detach();
        }
    }

    /// Passes a new connection to a node. Returns false if the node is not running.
    pub(super) fn connect(&self, node: usize, connect: SimConnect) -> bool {
        self.0.lock()[node].as_ref().is_some_and(|running| running.connects.send(connect).is_ok())
    }

    pub(super) fn request_drain(&self, node: usize) {
        if let Some(running) = &self.0.lock()[node] {
            running.drain_signal.notify_one();
        }
    }

    /// Returns whether the node has crashed or stopped.
    pub(super) fn is_stopped(&self, node: usize) -> bool {
        self.0.lock()[node].is_none()
    }

    pub(super) fn broker(&self, node: usize) -> Option<Arc<SimBroker>> {
        self.0.lock()[node].as_ref().map(|running| running.broker.clone())
    }

    /// Describes the state of a node, for timeout messages.
    pub(super) fn describe(&self, node: usize) -> String {
        let Some(broker) = self.broker(node) else { return "not running".into() };
        let cluster = broker.cluster();
        let groups = cluster.groups();
        let leaders: Vec<_> = groups.iter().map(|group| (group.leader, group.term, group.applied_index)).collect();
        let applied = *cluster.replica().applied().borrow();
        let roster = cluster.roster();
        let connected: Vec<_> = roster.sessions().filter(|session| session.owner.is_some()).collect();
        let orphans: Vec<_> = roster.orphans().collect();
        format!(
            "{:?}, applied {applied}, leaders, terms and positions {leaders:?}, connected {connected:?}, orphans {orphans:?}",
            cluster.readiness()
        )
    }

    /// Returns whether the node is ready and has a route lease. Readiness alone could come from a lease granted before
    /// a partition.
    pub(super) fn is_ready(&self, node: usize) -> bool {
        self.0.lock()[node].as_ref().is_some_and(|running| {
            let cluster = running.broker.cluster();
            cluster.readiness().is_ok() && cluster.leases().may_route()
        })
    }
}

pub(super) fn node_name(node: usize) -> String {
    format!("node-{node}")
}

/// Returns the configuration of a node. All timeouts are shortened by about the same factor, so that little simulated
/// time is idle.
pub(super) fn node_config(node: usize, nodes: usize, root: &std::path::Path) -> ClusterNodeConfig {
    let address = |node: usize| format!("{}:{RPC_PORT}", node_name(node));
    ClusterNodeConfig {
        cluster_name: "simulated".into(),
        node_name: node_name(node),
        zone: Some(format!("zone-{node}")),
        data_dir: root.join(node_name(node)),
        peers: (0..nodes).map(address).collect(),
        rpc_advertise: address(node),
        mqtt_address: address(node),
        heartbeat_interval: Duration::from_millis(60),
        election_timeout: Duration::from_millis(200),
        node_lease: Duration::from_millis(2_000),
        node_timeout: Duration::from_millis(2_800),
        claim_timeout: Duration::from_millis(1_500),
        rpc_timeout: Duration::from_millis(500),
        shards: 1,
        link_window: 64,
        // Small, so that nodes which were down catch up through snapshots.
        snapshot_after_bytes: 8 << 10,
        reap_batch_size: 2,
        max_stored_events: 1_000_000,
        // Small, so that the messages of slow subscribers are spilled to disk.
        inbox_memory_bytes: 1 << 10,
        disk_reserve_bytes: disks::DISK_BYTES,
        shared: Default::default(),
        internal_inbox_limits: Default::default(),
        inbox_limits: rollcall_proto::schema::shard::InboxLimits {
            max_messages: 1_000_000,
            max_bytes: 1 << 30,
            ..Default::default()
        },
        ..testing::test_config(Duration::from_millis(700))
    }
}

/// Everything needed to start the process of one simulated node.
pub(super) struct NodeProcess {
    pub node: usize,
    pub config: ClusterNodeConfig,
    pub running_nodes: RunningNodes,
    /// The node's data directory, which is on a RAM disk if there is one.
    pub data_dir: PathBuf,
}

impl NodeProcess {
    fn open_disk(&self) -> Result<(NodeStorage, ManualWriter), DiskError> {
        let data_dir = disk::open_data_dir(&self.config)?;
        let options = RaftLogOptions { segment_size_bytes: 256 << 10, ..RaftLogOptions::default() };
        let (log, writer) = RaftLog::open_manual(&data_dir.raft_log_dir(), options)?;
        Ok((NodeStorage::open_with_log(&self.config, data_dir, log)?, writer))
    }

    /// Runs the node from the start of its process until the simulation kills it.
    pub(super) async fn run(self) -> turmoil::Result {
        clocks::register_runtime(self.node);
        std::fs::create_dir_all(&self.data_dir)?;
        let (disk, writer) = match self.open_disk() {
            Ok(opened) => opened,
            Err(error) => {
                discard_if_replicated(&self.config, &PeerConnections::new(self.config.rpc_timeout, None), error)
                    .await?;
                self.open_disk()?
            }
        };
        tokio::spawn(run_log_writer(self.node, disk.log.clone(), writer));
        let listener = TcpListener::bind(("0.0.0.0", RPC_PORT)).await?;
        let config = ClusterNodeConfig { supervisor: Default::default(), ..self.config };
        let connections = ConnectionTable::new();
        let cluster =
            Cluster::start_on(config, disk, None, accept_rpc_connections(listener), connections.clone()).await?;
        let broker = SimBroker::new(cluster, connections);
        let (connects, mut incoming) = unbounded_channel::<SimConnect>();
        let drain_signal = Arc::new(Notify::new());
        self.running_nodes
            .insert(self.node, RunningNode { connects, broker: broker.clone(), drain_signal: drain_signal.clone() });
        let drain_requested = drain_signal.notified();
        tokio::pin!(drain_requested);
        loop {
            tokio::select! {
                biased;
                () = &mut drain_requested => break,
                Some(connect) = incoming.recv() => drop(tokio::spawn(broker.clone().serve(connect))),
            }
        }
        drop(incoming);
        if let Err(error) = broker.drain().await {
            tracing::debug!(%error, "drain was not confirmed");
        }
        broker.cluster().shutdown().await;
        self.running_nodes.remove(self.node);
        std::future::pending().await
    }
}

/// Returns the incoming connections. All of them go to the gRPC server, as on a version without direct links.
fn accept_rpc_connections(listener: TcpListener) -> IncomingConnections {
    let (accepted, sockets) = mpsc::channel(ACCEPT_BACKLOG);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if accepted.send(super::wrap_stream(stream)).await.is_err() {
                return;
            }
        }
    });
    IncomingConnections { grpc: ReceiverStream::new(sockets), links: mpsc::channel(1).1 }
}

/// Writes the node's write-ahead log with a random latency, subject to the current [`SyncMode`].
async fn run_log_writer(node: usize, log: RaftLog, mut writer: ManualWriter) {
    loop {
        let latency_micros =
            SYNC_LATENCY_MICROS.start + seeded_rng::next_u64() % (SYNC_LATENCY_MICROS.end - SYNC_LATENCY_MICROS.start);
        sleep(Duration::from_micros(latency_micros)).await;
        match disks::sync_mode(node) {
            SyncMode::Normal => {}
            SyncMode::Slow(delay) => sleep(delay).await,
            SyncMode::Hang => continue,
            SyncMode::Fail => log.mark_failed("syncing", &io::Error::other("a simulated error")),
        }
        writer.write_pending();
    }
}
