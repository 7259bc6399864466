//! From a configuration to a running node.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use futures_util::future::BoxFuture;
use rollcall_proto::ids::{GroupId, LogIndex, NodeEpoch, NodeId};
use rollcall_rpc::node_server::NodeServer;
use rollcall_storage::DataDir;
use rollcall_util::supervisor::NodeFailure;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::interceptor::InterceptedService;

use super::{Cluster, Inner, StartError};
use crate::cluster::server::Server;
use crate::consensus::context::NodeContext;
use crate::consensus::follow::Follower;
use crate::consensus::groups::{Ground, Groups, RaftGroup};
use crate::consensus::heartbeat::Heartbeats;
use crate::consensus::leader_service::LeaderService;
use crate::consensus::lease::Leases;
use crate::consensus::propose::{Proposals, Proposer, RosterQueue};
use crate::consensus::reach::Reach;
use crate::consensus::snapshotter::Snapshotter;
use crate::consensus::vote_guard::VoteGuard;
use crate::membership::housekeeper::{Housekeeper, watch_fence};
use crate::membership::join::Admission;
use crate::membership::member::{Formation, peers_hash};
use crate::membership::placement::{Planner, ShardManager};
use crate::membership::timekeeper::{Timekeeper, wait_for_downtime};
use crate::membership::upgrade::Upgrade;
use crate::membership::watchdog::Watchdog;
use crate::node::away::Away;
use crate::node::config::Config;
use crate::node::damage::DamageReport;
use crate::node::disk::Disk;
use crate::node::tls::Tls;
use crate::recovery::repair::{LOST_DATA, Repairer, discard_if_replicated};
use crate::recovery::scrub::Scrubber;
use crate::recovery::survey::Surveyor;
use crate::replica::feed::EventFeed;
use crate::replica::newest::Newest;
use crate::replica::spill::Spill;
use crate::replica::{Observer, Replica};
use crate::shard::Shards;
use crate::shard::wills::Executor;
use crate::transport::addresses::Addresses;
use crate::transport::forward::{Links, Received};
use crate::transport::log_once::LogOnce;
use crate::transport::peers::{MAX_MESSAGE, Peers};
use crate::transport::protocol;
use crate::transport::relay::Relay;
use crate::transport::wiring::{Wire, accept};

/// Questions of one node that it may have taken back before this one looks at them, so many that a node that stood still keeps its
/// connections to others.
const TAKEN_BACK: usize = 65_536;

impl Cluster {
    /// Opens the disk, binds the port and starts this node's part; it joins in the background, see
    /// [`Self::readiness`].
    ///
    /// # Errors
    /// [`StartError`]; nothing on disk was changed then.
    pub fn start(config: Config, observer: Arc<dyn Observer>) -> BoxFuture<'static, Result<Cluster, StartError>> {
        // An `async fn` is compiled in each crate that awaits it. Boxed, openraft is compiled here, and only once.
        Box::pin(Self::open_and_join(config, observer))
    }

    async fn open_and_join(config: Config, observer: Arc<dyn Observer>) -> Result<Cluster, StartError> {
        let listener = bind(&config).await?;
        let tls = config.tls.as_ref().map(Tls::load).transpose()?;
        let (listener, disk) = match Disk::open(&config) {
            Ok(disk) => (listener, disk),
            Err(error) => {
                // With a closed port, the others know at once that this node is not there.
                drop(listener);
                discard_if_replicated(&config, &Peers::new(config.rpc_timeout, tls.clone()), error).await?;
                (bind(&config).await?, Disk::open(&config)?)
            }
        };
        if let Some(tls) = tls.clone() {
            config.supervisor.spawn("node certificate", tls.keep_fresh(config.meters.certificate_expiry.clone()));
        }
        let wires = accept(listener, tls.clone(), config.rpc_timeout, &config.supervisor);
        Self::start_on(config, disk, tls, wires, observer).await
    }

    /// On a disk that is open, with the connections that other nodes make.
    pub(crate) async fn start_on(
        config: Config,
        disk: Disk,
        tls: Option<Arc<Tls>>,
        wires: ReceiverStream<io::Result<Wire>>,
        observer: Arc<dyn Observer>,
    ) -> Result<Cluster, StartError> {
        let config = Arc::new(config);
        let Disk { data_dir, log, snapshots, events, bodies, files, space } = disk;
        let space = Arc::new(space);
        let budget = config.inbox_memory / u64::from(config.shards.max(1));
        let spill = Spill::new(bodies, budget, log.clone(), config.meters.spilled.clone(), space.clone());
        let log_sync = config.meters.log_sync.clone();
        log.on_sync(move |took| log_sync.record(took));
        let feed = EventFeed::new(events, config.event_memory, config.event_retention);
        let replica = Arc::new(Replica::new(NodeId(data_dir.node_id()), feed, observer));
        let peers = Peers::new(config.rpc_timeout, tls);
        let raft_config = crate::consensus::raft::config(&config.cluster_name, config.heartbeat, config.election)
            .map_err(|error| StartError::Timing(error.to_string()))?;
        let groups = Groups::new(Ground {
            me: replica.me(),
            log,
            snapshots: data_dir.snapshots(),
            peers: peers.clone(),
            rpc_address: config.rpc_advertise.clone(),
            raft_config,
            clock: replica.clock().clone(),
            addresses: Addresses::new(replica.clone(), config.node_timeout),
            vote_guard: VoteGuard::default(),
            damage: DamageReport::default(),
            supervisor: config.supervisor.clone(),
        });
        if data_dir.repair_marker().is_set() {
            groups.damage().found(LOST_DATA, "it was discarded or rolled back, and is not complete yet");
            groups.vote_guard().begin_repair();
        }
        let away = Arc::new(Away::look(data_dir.path(), !groups.has_files(GroupId::ROSTER)));
        let roster = groups.start_roster(replica.clone()).await?;
        let leader_service =
            Arc::new(LeaderService::new(groups.clone(), roster.clone(), replica.clone(), config.route_lease));
        let leases = Arc::new(Leases::new(config.route_lease, config.lease));
        let context = Arc::new(NodeContext {
            config,
            replica,
            groups,
            leader_service,
            peers,
            leases,
            files: Arc::new(files),
            relay: Relay::default(),
            space,
            disk_health: watch::Sender::default(),
            instance: rand::random::<u64>() | 1,
        });
        let (may_come_up, surveyed) = watch::channel(false);
        context.config.supervisor.spawn("survey", Surveyor { context: context.clone(), snapshots, may_come_up }.run());
        Ok(Self::assemble(context, &roster, data_dir, spill, wires, away, surveyed))
    }

    fn assemble(
        context: Arc<NodeContext>,
        roster: &Arc<RaftGroup>,
        data_dir: DataDir,
        spill: Arc<Spill>,
        wires: ReceiverStream<io::Result<Wire>>,
        away: Arc<Away>,
        may_come_up: watch::Receiver<bool>,
    ) -> Cluster {
        let NodeContext { config, replica, groups, leader_service, peers, leases, space, .. } = &*context;
        let links = Links::new(config.clone(), replica.clone(), peers.clone());
        let (waiting, proposals) = RosterQueue::open(config.clone(), replica.clone());
        let proposer = Proposer::new(&context, GroupId::ROSTER, waiting);
        let shards = Shards::new(context.clone());
        let barrier = watch::Sender::new(LogIndex(0));
        let drain_asked = watch::Sender::new(false);
        watch_disk(&context, &shards, &data_dir);
        let reach = Reach::default();
        let inner = Inner {
            config: config.clone(),
            replica: replica.clone(),
            leases: leases.clone(),
            links,
            leader_service: leader_service.clone(),
            proposals: proposals.clone(),
            barrier: barrier.subscribe(),
            groups: groups.clone(),
            shards: shards.clone(),
            readiness_poll: tokio::sync::Mutex::default(),
            draining: AtomicBool::new(false),
            caught_up: watch_catching_up(&context, shards.clone(), &away),
            drain_asked: drain_asked.clone(),
            context: context.clone(),
            reach: reach.clone(),
            newest: Newest::new(config.node_timeout),
            _data_dir: data_dir,
        };
        let server = Server {
            config: config.clone(),
            peers_hash: peers_hash(&config.peers),
            groups: groups.clone(),
            replica: replica.clone(),
            leader_service: leader_service.clone(),
            admission: Admission { context: context.clone(), group: roster.clone(), proposals: proposals.clone() },
            drain_asked: drain_asked.clone(),
            context: context.clone(),
            told: LogOnce::default(),
            received: Arc::new(Received::default()),
            leases: leases.clone(),
            peers: peers.clone(),
            away: away.clone(),
            shards: shards.clone(),
            space: space.clone(),
        };
        let supervisor = config.supervisor.clone();
        supervisor.spawn("node server", serve(server, wires));
        supervisor.spawn("clock note", away.clone().keep_noting(replica.clock().clone()));
        arrive(&context, roster, proposer, drain_asked, may_come_up);
        keep_in_touch(&context, reach.clone(), barrier.clone());
        let housekeeper = housekeeper(&context, roster, &proposals, &reach, away);
        supervisor.spawn("housekeeper", housekeeper.run());
        let executor = Executor {
            config: config.clone(),
            replica: replica.clone(),
            leader_service: leader_service.clone(),
            proposals: proposals.clone(),
            shards: shards.clone(),
            barrier: barrier.subscribe(),
        };
        supervisor.spawn("wills", executor.run());
        supervisor.spawn("shard manager", ShardManager::new(context.clone(), shards, spill, proposals).run());
        Cluster { inner: Arc::new(inner) }
    }
}

/// Starts the tasks for heartbeats, pings and leases.
fn keep_in_touch(context: &Arc<NodeContext>, reach: Reach, barrier: watch::Sender<LogIndex>) {
    let NodeContext { config, replica, groups, leader_service, peers, leases, .. } = &**context;
    let supervisor = &config.supervisor;
    let heartbeats = Heartbeats::new(groups.clone(), peers.clone(), config.heartbeat, config.election);
    supervisor.spawn("heartbeats", heartbeats.run());
    supervisor.spawn("pings", reach.clone().keep(context.clone()));
    let announcing = leader_service.clone();
    supervisor.spawn("barrier", async move { announcing.run().await });
    supervisor.spawn("fence", watch_fence(leases.clone(), replica.clone(), config.meters.fences.clone()));
    supervisor.spawn("stop on failure", stop_on_failure(context.clone()));
    let follower = Follower {
        config: config.clone(),
        replica: replica.clone(),
        leader_service: leader_service.clone(),
        peers: peers.clone(),
        leases: leases.clone(),
        reach,
        disk_health: context.disk_health.subscribe(),
        barrier,
    };
    supervisor.spawn("leases", follower.run());
}

fn housekeeper(
    context: &Arc<NodeContext>,
    roster: &Arc<RaftGroup>,
    proposals: &Proposals,
    reach: &Reach,
    away: Arc<Away>,
) -> Housekeeper {
    let NodeContext { config, replica, groups, leader_service, space, .. } = &**context;
    Housekeeper {
        config: config.clone(),
        replica: replica.clone(),
        leader_service: leader_service.clone(),
        proposals: proposals.clone(),
        snapshotter: Snapshotter::new(groups.clone(), space.clone(), config.snapshot_after),
        planner: Planner::new(context.clone(), roster.clone(), proposals.clone()),
        upgrade: Upgrade::new(context.clone(), roster.clone(), proposals.clone()),
        timekeeper: Timekeeper {
            replica: replica.clone(),
            group: roster.clone(),
            proposals: proposals.clone(),
            reach: reach.clone(),
            away,
            calendar: leader_service.calendar().clone(),
        },
    }
}

/// Turns true when this node has come up, its replicas have what it missed, and what has expired meanwhile counts as expired.
fn watch_catching_up(context: &NodeContext, shards: Arc<Shards>, away: &Away) -> watch::Receiver<bool> {
    let (told, caught_up) = watch::channel(false);
    let replica = context.replica.clone();
    let started_at = away.now();
    let max_wait = context.config.route_lease;
    context.config.supervisor.spawn("catching up", async move {
        if replica.epoch().wait_for(|epoch| *epoch != NodeEpoch(0)).await.is_ok() {
            tokio::join!(shards.catch_up(), wait_for_downtime(&replica, started_at, max_wait));
            told.send_replace(true);
        }
    });
    caught_up
}

/// Brings this node into its cluster; from then on its commands leave.
fn arrive(
    context: &NodeContext,
    roster: &RaftGroup,
    proposer: Proposer<RosterQueue>,
    drain_asked: watch::Sender<bool>,
    mut may_come_up: watch::Receiver<bool>,
) {
    let formation = Formation {
        config: context.config.clone(),
        raft: roster.raft.clone(),
        replica: context.replica.clone(),
        peers: context.peers.clone(),
        told: LogOnce::default(),
        drain_asked,
    };
    let supervisor = &context.config.supervisor;
    supervisor.spawn("removal", formation.clone().watch_removal());
    supervisor.spawn("roster proposer", async move {
        formation.run().await;
        // A copy of a running node must not come up: that would end the epoch of the real one.
        if may_come_up.wait_for(|may| *may).await.is_ok() {
            proposer.run().await;
        }
    });
}

async fn bind(config: &Config) -> Result<TcpListener, StartError> {
    TcpListener::bind(config.rpc_bind).await.map_err(|source| StartError::Bind {
        key: "cluster.rpc_bind",
        address: config.rpc_bind.to_string(),
        source,
    })
}

async fn serve(server: Server, wires: ReceiverStream<io::Result<Wire>>) {
    let service = NodeServer::new(server).max_decoding_message_size(MAX_MESSAGE).max_encoding_message_size(MAX_MESSAGE);
    let service = InterceptedService::new(service, protocol::check);
    let serving = tonic::transport::Server::builder()
        .initial_stream_window_size(4 << 20)
        .initial_connection_window_size(16 << 20)
        .http2_max_pending_accept_reset_streams(Some(TAKEN_BACK))
        .serve_with_incoming(service, wires);
    if let Err(error) = serving.await {
        tracing::error!(%error, "the node-to-node listener has failed");
    }
}

/// Starts the tasks that look after the disk.
fn watch_disk(context: &Arc<NodeContext>, shards: &Arc<Shards>, data_dir: &DataDir) {
    let supervisor = &context.config.supervisor;
    let log = context.groups.log().clone();
    let on_failure = supervisor.clone();
    log.on_failure(move |why| on_failure.fail(NodeFailure::Disk(why)));
    let writing_events = EventFeed::keep_writing(context.replica.clone());
    supervisor.spawn("event writer", async move { log.condemn("writing events", &writing_events.await) });
    let space = context.space.clone();
    supervisor.spawn("disk space", async move { space.keep().await });
    supervisor.spawn("disk watchdog", Watchdog(context.clone()).run());
    supervisor.spawn("scrubber", Scrubber::run(context.clone()));
    let repairer = Repairer { context: context.clone(), shards: shards.clone(), marker: data_dir.repair_marker() };
    supervisor.spawn("repair", repairer.run());
}

/// A node that has failed can no longer promise anything: it gives up its leases for good, closes its connections and leaves the
/// deciding to the others.
async fn stop_on_failure(context: Arc<NodeContext>) {
    context.config.supervisor.failed().await;
    context.leases.give_up_for_good();
    context.replica.observer().fenced();
    context.groups.shutdown().await;
}
