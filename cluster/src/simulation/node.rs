//! One simulated node: its disk, its port, its cluster, and the listener by which clients come in.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_storage::{Pen, RaftLog, RaftLogOptions};
use tokio::sync::Notify;
use tokio::sync::mpsc::{self, UnboundedSender, unbounded_channel};
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use turmoil::net::TcpListener;

use super::broker::{Broker, Connections, Hello};
use super::disks::Syncs;
use super::{chance, clocks, disks};
use crate::cluster::Cluster;
use crate::node::config::Config;
use crate::node::disk::{self, Disk, DiskError};
use crate::recovery::repair::discard_if_replicated;
use crate::testing;
use crate::transport::peers::Peers;
use crate::transport::wiring::Wire;

const PORT: u16 = 7400;
/// Connections of other nodes that may wait.
const BACKLOG: usize = 16;
/// How long a disk takes to make durable what waits.
const SYNC: std::ops::Range<u64> = 100..4_000;

/// What a process would be to its clients: gone when it has crashed.
struct Listener {
    hellos: UnboundedSender<Hello>,
    broker: Arc<Broker>,
    /// Asks it to drain, as SIGTERM does.
    leave: Arc<Notify>,
}

/// The nodes that run, by their number.
#[derive(Clone, Default)]
pub(super) struct Listeners(Arc<Mutex<Vec<Option<Listener>>>>);

impl Listeners {
    pub(super) fn of(count: usize) -> Self {
        Listeners(Arc::new(Mutex::new((0..count).map(|_| None).collect())))
    }

    fn open(&self, node: usize, listener: Listener) {
        self.0.lock()[node] = Some(listener);
    }

    /// Nothing of the node may outlive it.
    pub(super) fn close(&self, node: usize) {
        if let Some(listener) = self.0.lock()[node].take() {
            listener.broker.forget();
        }
    }

    /// Whether the node is there at all.
    pub(super) fn enter(&self, node: usize, hello: Hello) -> bool {
        self.0.lock()[node].as_ref().is_some_and(|listener| listener.hellos.send(hello).is_ok())
    }

    pub(super) fn ask_to_leave(&self, node: usize) {
        if let Some(listener) = &self.0.lock()[node] {
            listener.leave.notify_one();
        }
    }

    /// It has crashed, or left.
    pub(super) fn is_gone(&self, node: usize) -> bool {
        self.0.lock()[node].is_none()
    }

    pub(super) fn broker(&self, node: usize) -> Option<Arc<Broker>> {
        self.0.lock()[node].as_ref().map(|listener| listener.broker.clone())
    }

    /// In words.
    pub(super) fn condition(&self, node: usize) -> String {
        let Some(broker) = self.broker(node) else { return "gone".into() };
        let cluster = broker.cluster();
        let groups = cluster.groups();
        let led: Vec<_> = groups.iter().map(|group| (group.leader, group.term, group.applied_index)).collect();
        let applied = *cluster.replica().applied().borrow();
        let roster = cluster.roster();
        let held: Vec<_> = roster.sessions().filter(|session| session.owner.is_some()).collect();
        let orphans: Vec<_> = roster.orphans().collect();
        format!(
            "{:?}, applied {applied}, leaders, terms and positions {led:?}, connected {held:?}, orphans {orphans:?}",
            cluster.readiness()
        )
    }

    /// And in touch: a lease from before a partition may still run.
    pub(super) fn is_ready(&self, node: usize) -> bool {
        self.0.lock()[node].as_ref().is_some_and(|listener| {
            let cluster = listener.broker.cluster();
            cluster.readiness().is_ok() && cluster.leases().may_route()
        })
    }
}

pub(super) fn name(node: usize) -> String {
    format!("node-{node}")
}

/// Everything shorter than by default by about the same, so that little happens in vain between two leases.
pub(super) fn config(node: usize, nodes: usize, root: &std::path::Path) -> Config {
    let address = |node: usize| format!("{}:{PORT}", name(node));
    Config {
        cluster_name: "simulated".into(),
        node_name: name(node),
        zone: Some(format!("zone-{node}")),
        data_dir: root.join(name(node)),
        peers: (0..nodes).map(address).collect(),
        rpc_advertise: address(node),
        mqtt_address: address(node),
        heartbeat: Duration::from_millis(60),
        election: Duration::from_millis(200),
        lease: Duration::from_millis(2_000),
        node_timeout: Duration::from_millis(2_800),
        claim_timeout: Duration::from_millis(1_500),
        rpc_timeout: Duration::from_millis(500),
        shards: 1,
        link_window: 64,
        // Small, so that nodes that were away are brought up to date by snapshots.
        snapshot_after: 8 << 10,
        reap_batch: 2,
        event_retention: 1_000_000,
        // Small, so that what waits for who does not take it goes to disk.
        inbox_memory: 1 << 10,
        disk_reserve: disks::SIZE,
        own_inbox_limits: Default::default(),
        inbox_limits: rollcall_proto::schema::shard::InboxLimits {
            max_messages: 1_000_000,
            max_bytes: 1 << 30,
            ..Default::default()
        },
        ..testing::config(Duration::from_millis(700))
    }
}

pub(super) struct Site {
    pub node: usize,
    pub config: Config,
    pub listeners: Listeners,
    /// The disk, a directory in memory.
    pub root: PathBuf,
}

impl Site {
    fn open_disk(&self) -> Result<(Disk, Pen), DiskError> {
        let data_dir = disk::data_dir(&self.config)?;
        let options = RaftLogOptions { segment_size: 256 << 10, ..RaftLogOptions::default() };
        let (log, pen) = RaftLog::open_by_hand(&data_dir.raft_log(), options)?;
        Ok((Disk::beside(&self.config, data_dir, log)?, pen))
    }

    /// From the start of the process until it is killed.
    pub(super) async fn run(self) -> turmoil::Result {
        clocks::belong_to(self.node);
        std::fs::create_dir_all(&self.root)?;
        let (disk, pen) = match self.open_disk() {
            Ok(opened) => opened,
            Err(error) => {
                discard_if_replicated(&self.config, &Peers::new(self.config.rpc_timeout, None), error).await?;
                self.open_disk()?
            }
        };
        tokio::spawn(keep_writing(self.node, disk.log.clone(), pen));
        let listener = TcpListener::bind(("0.0.0.0", PORT)).await?;
        let config = Config { supervisor: Default::default(), ..self.config };
        let connections = Connections::new();
        let cluster = Cluster::start_on(config, disk, None, accept(listener), connections.clone()).await?;
        let broker = Broker::new(cluster, connections);
        let (hellos, mut coming) = unbounded_channel::<Hello>();
        let leave = Arc::new(Notify::new());
        self.listeners.open(self.node, Listener { hellos, broker: broker.clone(), leave: leave.clone() });
        let leaving = leave.notified();
        tokio::pin!(leaving);
        loop {
            tokio::select! {
                biased;
                () = &mut leaving => break,
                Some(hello) = coming.recv() => drop(tokio::spawn(broker.clone().serve(hello))),
            }
        }
        drop(coming);
        if let Err(error) = broker.drain().await {
            tracing::debug!(%error, "a drain that nobody has confirmed");
        }
        broker.cluster().shutdown().await;
        self.listeners.close(self.node);
        std::future::pending().await
    }
}

fn accept(listener: TcpListener) -> ReceiverStream<io::Result<Wire>> {
    let (accepted, wires) = mpsc::channel(BACKLOG);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if accepted.send(super::wire(stream)).await.is_err() {
                return;
            }
        }
    });
    ReceiverStream::new(wires)
}

async fn keep_writing(node: usize, log: RaftLog, mut pen: Pen) {
    loop {
        let takes = SYNC.start + chance::draw() % (SYNC.end - SYNC.start);
        sleep(Duration::from_micros(takes)).await;
        match disks::syncs(node) {
            Syncs::Work => {}
            Syncs::Slow(delay) => sleep(delay).await,
            Syncs::Hang => continue,
            Syncs::Fail => log.condemn("syncing", &io::Error::other("a simulated error")),
        }
        pen.write();
    }
}
