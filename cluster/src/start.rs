//! Starts a node: opens its storage, builds its components and spawns their background tasks.

mod components;
mod peer_versions;
mod unavailable;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use rollcall_schema::ids::{GroupId, LogIndex, NodeEpoch, NodeId};
use rollcall_storage::{DataDir, RaftLog};
use rollcall_util::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::interceptor::InterceptedService;
use tracing::Instrument as _;

use crate::consensus::group_environment::RaftGroupEnvironment;
use crate::consensus::group_labels::group_span;
use crate::consensus::groups::{RaftGroup, RaftGroupError, RaftGroups};
use crate::consensus::heartbeat::HeartbeatSender;
use crate::consensus::leader_service::LeaderService;
use crate::consensus::lease::NodeLeases;
use crate::consensus::lease_renewer::LeaseRenewer;
use crate::consensus::link_health::LinkHealth;
use crate::consensus::peer_server::PeerService;
use crate::consensus::propose::BatchProposer;
use crate::consensus::raft::build_config;
use crate::consensus::roster_queue::{RosterClient, RosterQueue};
use crate::consensus::snapshotter::SnapshotScheduler;
use crate::consensus::vote_guard::VoteGuard;
use crate::handle::commands::RosterCommands;
use crate::handle::{
    Cluster, ClusterParts, ClusterStatus, DelayedMessages, FileExchange, Inboxes, Members, NodeLifecycle, Registry,
    RetainedStore, Sessions, SharedQueues, Tenants,
};
use crate::membership::bootstrap::{ClusterBootstrap, peers_hash};
use crate::membership::join::JoinHandler;
use crate::membership::link_monitor::LinkMonitor;
use crate::membership::low_disk::LowDiskTask;
use crate::membership::maintenance::{MaintenanceTask, fence_on_lease_expiry, wait_for_presence_grace};
use crate::membership::outage_log::OutageLogger;
use crate::membership::placement::{PlacementController, PlannerState, RosterMembership, ShardManager};
use crate::membership::time_sync::TimeSync;
use crate::membership::upgrade::FeatureLevelUpgrader;
use crate::membership::watchdog::DiskWatchdog;
use crate::node::config::ClusterNodeConfig;
use crate::node::damage::DamageTracker;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::node::downtime::DowntimeClock;
use crate::node::supervisor::{NodeFailure, Supervisor};
use crate::node::tls::{NodeTlsContext, NodeTlsError};
use crate::presence::heartbeat::PresenceHeartbeat;
use crate::presence::indexer::PresenceIndexer;
use crate::recovery::body_repair::{BodyRepairTask, scrub_body_files};
use crate::recovery::repair::{REPLICATED_DATA_LABEL, RepairTask, set_aside_if_replicated};
use crate::recovery::scrub::{DiskScrubber, EVENT_LOG_LABEL};
use crate::recovery::second_cluster::{OtherClusterWatcher, discard_second_cluster};
use crate::recovery::state_check::{MAX_CONCURRENT_HASH_REQUESTS, StateChecker};
use crate::recovery::stored_data::{DiskError, NodeStorage, ReplicatedStores, StoredData, io_error_in};
use crate::recovery::survey::SurveyTask;
use crate::replica::RosterReplica;
use crate::replica::feed::EventFeed;
use crate::replica::observer::ClusterObserver;
use crate::replica::presence_history::PresenceHistory;
use crate::replica::retained_watermarks::RetainedWatermarks;
use crate::service::NodeService;
use crate::shard::ShardRouter;
use crate::shard::environment::ShardEnvironment;
use crate::shard::serve::ReplicaServer;
use crate::shard::tenant_storage::TenantStorage;
use crate::shard::wills::WillPublisher;
use crate::shared_group::dispatcher::SharedGroupDispatchers;
use crate::shared_group::link::SharedGroupLinks;
use crate::transport::addresses::AddressBook;
use crate::transport::forward::direct::serve_direct_links;
use crate::transport::forward::{InboundLinks, OutboundLinks};
use crate::transport::identity::check_recipient_header;
use crate::transport::log_once::LogOnce;
use crate::transport::outdated::OLDEST_PEER_VERSION;
use crate::transport::peers::{MAX_RPC_MESSAGE_BYTES, PeerConnections};
use crate::transport::protocol;
use crate::transport::rpc::node_server::NodeServer;
use crate::transport::socket::{IncomingConnections, NodeSocket, accept};
use components::{ClusterComponents, DiskComponents, with_components};
use peer_versions::{check_peer_versions, record_served_level_when_up};
use unavailable::reject_requests;

/// How many requests a peer may cancel before this node has accepted them. It is high so that a node that was paused
/// does not close the connections of its peers when it resumes.
const MAX_PENDING_RESET_STREAMS: usize = 65_536;

/// Why [`Cluster::open`] failed.
#[derive(Debug, thiserror::Error)]
pub enum ClusterStartError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("{key} {address} cannot be bound: {source}; free the port, or set {key} to another")]
    Bind { key: &'static str, address: String, source: io::Error },
    #[error("cluster.heartbeat_interval and cluster.election_timeout do not fit together: {0}")]
    InvalidTiming(String),
    #[error(transparent)]
    Group(#[from] RaftGroupError),
    #[error("cluster.tls: {0}")]
    Tls(#[from] NodeTlsError),
    #[error(
        "the node at {address} runs a version before {OLDEST_PEER_VERSION}, so nothing was changed: stop all nodes, or upgrade \
         to {OLDEST_PEER_VERSION} first"
    )]
    OutdatedPeer { address: String },
}

/// A node that has opened its data, but has not joined its cluster or served another node yet. The broker is built on
/// [`Self::cluster`], and then passed to [`Self::start`].
#[must_use]
pub struct OpenedCluster {
    pub cluster: Cluster,
    spawn_remaining_tasks: Box<dyn FnOnce() + Send>,
}

impl OpenedCluster {
    /// Serves the other nodes, and joins the cluster in the background: see [`NodeLifecycle::readiness`].
    pub fn start(self, observer: Weak<dyn ClusterObserver>) -> Cluster {
        self.cluster.replica().set_observer(observer);
        (self.spawn_remaining_tasks)();
        self.cluster
    }
}

impl Cluster {
    /// Opens the data directory, binds the RPC port and replays the logs.
    ///
    /// # Errors
    /// [`ClusterStartError`]. No stored data has been removed then.
    pub fn open(config: ClusterNodeConfig) -> BoxFuture<'static, Result<OpenedCluster, ClusterStartError>> {
        // An `async fn` is compiled in each crate that awaits it. Boxing the future compiles openraft only once, here.
        Box::pin(Self::bind_and_open(config))
    }

    async fn bind_and_open(config: ClusterNodeConfig) -> Result<OpenedCluster, ClusterStartError> {
        let listener = bind(&config)?;
        let tls = config.tls.as_ref().map(NodeTlsContext::load).transpose()?;
        let mut connections = accept(listener, tls.clone(), config.rpc_timeout, &config.supervisor);
        let peers = PeerConnections::new(&config, tls.clone());
        // Peers that start at the same time must not wait for this node's response.
        tokio::select! {
            biased;
            checked = Box::pin(check_peer_versions(&config, &peers)) => checked?,
            never = reject_requests(&mut connections, peers.callers()) => match never {},
        }
        let stored = StoredData::classify(&config)?;
        let stored = replace_unusable_data(&config, peers, &mut connections, stored).await?;
        let disk = match stored {
            StoredData::New(disk) => {
                tracing::info!(path = %config.data_dir.display(), "initialized a new data directory");
                disk
            }
            StoredData::Intact(disk) => disk,
            StoredData::Repairable { cause, .. } => return Err(cause.into()),
            StoredData::SecondCluster { former, .. } => {
                return Err(DiskError::SecondCluster { address: former.address }.into());
            }
            StoredData::NotOurs(error) => return Err(DiskError::from(error).into()),
        };
        if let Some(tls) = tls.clone() {
            let expiry = config.meters.certificate_expiry.clone();
            let reloader = tls.reload_periodically(expiry, config.meters.certificate_reload_failing.clone());
            config.supervisor.spawn("node certificate", reloader);
        }
        Self::open_roster(config, disk, tls, connections).await
    }

    /// Starts the roster on storage that is already open, with `connections` as the incoming connections of other nodes.
    async fn open_roster(
        config: ClusterNodeConfig,
        disk: NodeStorage,
        tls: Option<Arc<NodeTlsContext>>,
        connections: IncomingConnections,
    ) -> Result<OpenedCluster, ClusterStartError> {
        let config = Arc::new(config);
        let NodeStorage { data_dir, replicated, bodies, files, disk_space, former_cluster } = disk;
        let ReplicatedStores { log, had_end_mark, snapshot_indexes, events } = replicated;
        observe_log_syncs(&log, &config, disk_space.clone());
        let feed =
            EventFeed::new(events, config.max_cached_events, config.max_stored_events).on_disk(disk_space.clone());
        let replica = Arc::new(RosterReplica::new(NodeId(data_dir.node_id()), feed));
        let presence = Arc::new(PresenceHistory::new(replica.clone(), data_dir.presence_dir()));
        let peers = PeerConnections::new(&config, tls);
        let raft_config = build_config(&config.cluster_name, config.heartbeat_interval, config.election_timeout)
            .map_err(|error| ClusterStartError::InvalidTiming(error.to_string()))?;
        let groups = RaftGroups::new(RaftGroupEnvironment {
            me: replica.node_id(),
            log,
            snapshot_dir: data_dir.snapshots_dir(),
            bodies,
            peers: peers.clone(),
            rpc_address: config.rpc_advertise.clone(),
            raft_config,
            clock: replica.clock().clone(),
            addresses: AddressBook::new(replica.clone(), config.node_timeout),
            vote_guard: VoteGuard::default(),
            links: LinkHealth::new(replica.node_id(), &config),
            damage: DamageTracker::default(),
            supervisor: config.supervisor.clone(),
        });
        record_damage_found_at_startup(&groups, &data_dir, &replica, former_cluster.is_some());
        let downtime_clock = Arc::new(DowntimeClock::load(data_dir.path(), !groups.has_files(GroupId::ROSTER)));
        let roster = groups.start_roster(replica.clone()).await?;
        record_missing_end_mark(&groups, had_end_mark, &replica);
        let replayed_seq = replica.roster().seq();
        replica.feed().truncate_after(replayed_seq).map_err(|source| io_error_in(&config, source))?;
        let leader_service = Arc::new(LeaderService::new(
            groups.clone(),
            roster.clone(),
            replica.clone(),
            downtime_clock.clone(),
            config.route_lease,
        ));
        let files = Arc::new(files);
        let repair_marker = data_dir.repair_marker();
        let disk = DiskComponents { files, presence, downtime_clock, disk_space, repair_marker, former_cluster };
        let node = ClusterComponents::new(config, replica, groups, leader_service, peers, disk);
        let (may_register, surveyed) = watch::channel(false);
        let survey = with_components!(node, SurveyTask {
            config, replica, groups, peers, leases, repair_marker;
            instance_id: node.local_status.instance_id,
            snapshot_indexes,
            may_register,
        });
        node.config.supervisor.spawn("survey", survey.run());
        Ok(Self::assemble(node, &roster, data_dir, connections, surveyed))
    }

    /// Builds the remaining components around the running roster group, and spawns the tasks that need no broker.
    fn assemble(
        node: ClusterComponents,
        roster: &Arc<RaftGroup>,
        data_dir: DataDir,
        connections: IncomingConnections,
        may_register: watch::Receiver<bool>,
    ) -> OpenedCluster {
        let (queue, proposals) = RosterQueue::open(node.config.clone(), node.replica.clone(), node.leases.clone());
        let proposer = BatchProposer::new(&node.leader_access, GroupId::ROSTER, queue);
        let shard_environment = with_components!(
            node,
            ShardEnvironment {
                config,
                replica,
                groups,
                peers,
                leases,
                disk_space,
                admission,
                local_status,
                leader_access
            }
        );
        let shards = ShardRouter::new(Arc::new(shard_environment));
        let barrier = watch::Sender::new(LogIndex(0));
        let drain_requested = watch::Sender::new(false);
        spawn_disk_tasks(&node, &shards);
        let group_dispatchers = SharedGroupDispatchers::new(
            node.config.clone(),
            node.replica.clone(),
            shards.clone(),
            node.peer_monitor.clone(),
        );
        let commands = with_components!(node, RosterCommands {
            config, replica;
            proposals: proposals.clone(),
            barrier: barrier.subscribe(),
        });
        let lifecycle = with_components!(node, NodeLifecycle {
            config, replica, groups, leader_service, peers, leases, presence, disk_health, local_status;
            commands,
            caught_up: spawn_catch_up(&node, shards.clone()),
            draining: AtomicBool::new(false),
            readiness_poll: tokio::sync::Mutex::default(),
        });
        let cluster = Cluster::from_parts(&node, lifecycle, &shards, &group_dispatchers, &drain_requested, data_dir);
        let join_handler = with_components!(node, JoinHandler {
            config, replica, peers;
            group: roster.clone(),
            proposals: proposals.clone(),
        });
        let server = build_node_service(&node, join_handler, &shards, group_dispatchers, &drain_requested);
        let supervisor = &node.config.supervisor;
        let checkpoints =
            node.downtime_clock.clone().write_checkpoints(node.replica.clock().clone(), node.replica.epoch());
        supervisor.spawn("clock checkpoints", checkpoints);
        spawn_liveness_tasks(&node, barrier.clone());
        supervisor.spawn("maintenance", build_maintenance_task(&node, roster, &proposals).run());
        spawn_will_publisher(&node, &proposals, &cluster, &barrier);
        spawn_presence_tasks(&node, &proposals);
        let shard_manager = with_components!(node, ShardManager {
            config, replica, groups, peers, leases, disk_space, admission, repair_marker, leader_access;
            shards,
            proposals,
            retry_at: BTreeMap::new(),
            absent: BTreeSet::new(),
        });
        supervisor.spawn("shard manager", shard_manager.run());
        let roster = roster.clone();
        let spawn_remaining_tasks = Box::new(move || {
            spawn_servers(server, connections);
            spawn_join_tasks(&node, &roster, proposer, drain_requested, may_register);
        });
        OpenedCluster { cluster, spawn_remaining_tasks }
    }

    fn from_parts(
        node: &ClusterComponents,
        lifecycle: NodeLifecycle,
        shards: &Arc<ShardRouter>,
        group_dispatchers: &Arc<SharedGroupDispatchers>,
        drain_requested: &watch::Sender<bool>,
        data_dir: DataDir,
    ) -> Self {
        let commands = lifecycle.commands.clone();
        let inboxes = with_components!(node, Inboxes { config, replica, groups; shards: shards.clone() });
        let sessions = with_components!(node, Sessions {
            config, replica, peers, disk_space, session_expiry_max, peer_monitor, state_budget;
            commands: commands.clone(),
            inboxes: inboxes.clone(),
        });
        let watermarks = RetainedWatermarks::new(node.config.node_timeout);
        let retained = with_components!(node, RetainedStore {
            config, replica;
            shards: shards.clone(),
            watermarks,
        });
        let delayed = with_components!(node, DelayedMessages { config, replica, disk_space; shards: shards.clone() });
        let group_links = SharedGroupLinks::new(
            node.config.clone(),
            node.replica.clone(),
            node.groups.clone(),
            node.leader_access.clone(),
            &node.peers,
            group_dispatchers.clone(),
        );
        let shared_queues = with_components!(node, SharedQueues {
            config, replica;
            shards: shards.clone(),
            group_links,
            backlog_estimates: Default::default(),
        });
        let tenants = Tenants {
            storage: Arc::new(TenantStorage::new(node.config.clone(), node.replica.clone(), shards.clone())),
            rates: node.tenant_rates.clone(),
            event_budgets: parking_lot::Mutex::default(),
            last_refusal: tokio::sync::Mutex::default(),
        };
        let members = with_components!(node, Members {
            config, replica, groups, peers, disk_space, relay;
            commands: commands.clone(),
            drain_requested: drain_requested.clone(),
        });
        let files = with_components!(node, FileExchange { replica, peers, files });
        let status = with_components!(node, ClusterStatus {
            config, replica, groups, leader_service, peers, leases, disk_space, admission, disk_health,
            other_cluster, local_status, peer_monitor;
            links: OutboundLinks::new(node.config.clone(), node.replica.clone(), node.peers.clone()),
        });
        let registry = with_components!(node, Registry {
            config, state_budget, replica, groups, peers, leader_access;
            commands,
        });
        let parts = with_components!(node, ClusterParts {
            config, replica, leases, presence, disk_space, leader_access;
            sessions: Arc::new(sessions),
            registry, inboxes, retained, delayed, shared_queues, tenants, members, files, lifecycle, status,
            _data_dir: data_dir,
        });
        Cluster { inner: Arc::new(parts) }
    }
}

fn build_node_service(
    node: &ClusterComponents,
    join_handler: JoinHandler,
    shards: &Arc<ShardRouter>,
    group_dispatchers: Arc<SharedGroupDispatchers>,
    drain_requested: &watch::Sender<bool>,
) -> NodeService {
    let peer_service = with_components!(node, PeerService { config, groups, leader_service, admission, peer_monitor });
    let replica_server = with_components!(node, ReplicaServer { groups, replica, disk_health });
    with_components!(node, NodeService {
        config, replica, groups, leader_service, peers, leases, files, presence, relay, disk_space, admission,
        local_status, tenant_rates;
        peer_service: Arc::new(peer_service),
        replica_server: Arc::new(replica_server),
        peers_hash: peers_hash(&node.config.peers),
        join_handler,
        drain_requested: drain_requested.clone(),
        log_once: LogOnce::default(),
        hash_permits: Semaphore::new(MAX_CONCURRENT_HASH_REQUESTS),
        inbound_links: Arc::new(InboundLinks::default()),
        shards: shards.clone(),
        group_dispatchers,
    })
}

/// Sets data aside that the node must not serve, once its cluster can replace it. Returns what is stored then.
async fn replace_unusable_data(
    config: &ClusterNodeConfig,
    peers: PeerConnections,
    connections: &mut IncomingConnections,
    stored: StoredData,
) -> Result<StoredData, DiskError> {
    let callers = peers.callers();
    let replacing: BoxFuture<'_, Result<(), DiskError>> = match stored {
        StoredData::Repairable { data_dir, cause } => {
            Box::pin(set_aside_if_replicated(config, &peers, &callers, data_dir, cause))
        }
        StoredData::SecondCluster { data_dir, former } => {
            Box::pin(discard_second_cluster(config, &peers, &callers, data_dir, former))
        }
        StoredData::New(_) | StoredData::Intact(_) | StoredData::NotOurs(_) => return Ok(stored),
    };
    tokio::select! {
        replaced = replacing => replaced?,
        never = reject_requests(connections, callers.clone()) => match never {},
    }
    StoredData::classify(config)
}

/// Reports the damage with which the node has started, and starts the repairs.
fn record_damage_found_at_startup(
    groups: &RaftGroups,
    data_dir: &DataDir,
    replica: &RosterReplica,
    was_second_cluster: bool,
) {
    /// The name under which damage to the meta file is reported.
    const META_FILE_LABEL: &str = "the meta file";
    let damage = groups.damage();
    if data_dir.was_meta_corrected() {
        damage.record_damage(META_FILE_LABEL, "a bit has flipped");
        damage.record_repair(META_FILE_LABEL);
    }
    if was_second_cluster {
        damage.record_damage(REPLICATED_DATA_LABEL, "it was that of a second cluster, and is in set-aside/");
        damage.record_repair(REPLICATED_DATA_LABEL);
    }
    if data_dir.repair_marker().is_set() {
        damage.record_damage(REPLICATED_DATA_LABEL, "it was set aside or rolled back, and is not complete yet");
        groups.vote_guard().begin_repair();
    }
    if replica.feed().log().was_found_damaged() {
        damage.record_damage(EVENT_LOG_LABEL, "events were unreadable or missing at startup");
        damage.suspected.notify_one();
    }
}

/// Starts a repair if the log may have been truncated unnoticed. Call it after the roster's log has been replayed.
fn record_missing_end_mark(groups: &RaftGroups, had_end_mark: bool, replica: &RosterReplica) {
    if !had_end_mark && replica.roster().implies_log_end_mark() {
        groups.damage().record_damage(REPLICATED_DATA_LABEL, "raft-log/end is missing, so the log may be incomplete");
        groups.vote_guard().begin_repair();
    }
}

fn spawn_will_publisher(
    node: &ClusterComponents,
    proposals: &RosterClient,
    cluster: &Cluster,
    barrier: &watch::Sender<LogIndex>,
) {
    let will_publisher = with_components!(node, WillPublisher {
        config, replica, leader_service;
        proposals: proposals.clone(),
        shards: cluster.shards().clone(),
        tenant_storage: cluster.tenants().storage.clone(),
        barrier: barrier.subscribe(),
    });
    node.config.supervisor.spawn("wills", will_publisher.run().instrument(group_span(GroupId::ROSTER)));
}

fn spawn_presence_tasks(node: &ClusterComponents, proposals: &RosterClient) {
    let indexer = PresenceIndexer::new(
        node.config.clone(),
        node.groups.clone(),
        node.peers.clone(),
        node.disk_space.clone(),
        node.leader_service.clone(),
        node.presence.clone(),
        proposals.clone(),
    );
    node.config.supervisor.spawn("presence", indexer.run());
    let heartbeat = with_components!(node, PresenceHeartbeat {
        config, replica, leader_service, presence;
        proposals: proposals.clone(),
    });
    node.config.supervisor.spawn("presence heartbeat", heartbeat.run());
}

/// Spawns the tasks for heartbeats, pings, leases and the barrier.
fn spawn_liveness_tasks(node: &ClusterComponents, barrier: watch::Sender<LogIndex>) {
    let ClusterComponents { config, replica, groups, leader_service, peers, leases, peer_monitor, .. } = node;
    let supervisor = &config.supervisor;
    let heartbeats =
        HeartbeatSender::new(groups.clone(), peers.clone(), config.heartbeat_interval, config.election_timeout);
    supervisor.spawn("heartbeats", heartbeats.run());
    supervisor.spawn("tenant rates", node.tenant_rates.clone().run());
    supervisor.spawn("pings", peer_monitor.clone().run());
    let link_monitor = LinkMonitor::new(
        config.clone(),
        replica.clone(),
        groups.clone(),
        leader_service.clone(),
        peers.clone(),
        leases.clone(),
        peer_monitor.clone(),
    );
    supervisor.spawn("link monitor", link_monitor.run());
    let low_disk = with_components!(node, LowDiskTask {
        config, replica, groups, disk_space, admission, peer_monitor;
        announced: None,
    });
    supervisor.spawn("low disk", low_disk.run());
    let barrier_service = leader_service.clone();
    let announce_barrier = async move { barrier_service.run_barrier_announcer().await };
    supervisor.spawn("barrier", announce_barrier.instrument(group_span(GroupId::ROSTER)));
    supervisor.spawn("fence", fence_on_lease_expiry(config.clone(), replica.clone(), groups.clone(), leases.clone()));
    let outage_logger = with_components!(node, OutageLogger { config, replica, groups, leases, local_status });
    supervisor.spawn("outage log", outage_logger.run());
    let stopping = stop_on_failure(supervisor.clone(), replica.clone(), groups.clone(), leases.clone());
    supervisor.spawn("stop on failure", stopping);
    let lease_renewer = with_components!(node, LeaseRenewer {
        config, replica, leader_service, peers, leases;
        links: groups.links().clone(),
        disk_health: node.disk_health.subscribe(),
        barrier,
    });
    supervisor.spawn("leases", lease_renewer.run().instrument(group_span(GroupId::ROSTER)));
}

fn build_maintenance_task(
    node: &ClusterComponents,
    roster: &Arc<RaftGroup>,
    proposals: &RosterClient,
) -> MaintenanceTask {
    let ClusterComponents { config, replica, groups, peers, disk_space, .. } = node;
    let snapshotter =
        SnapshotScheduler::new(groups.clone(), disk_space.clone(), node.admission.clone(), config.snapshot_after_bytes);
    let roster_membership = with_components!(node, RosterMembership {
        config, replica, leader_service, peers;
        group: roster.clone(),
        proposals: proposals.clone(),
    });
    let planner = with_components!(node, PlacementController {
        config, replica, disk_space, admission, leader_access, peer_monitor;
        group: roster.clone(),
        proposals: proposals.clone(),
        roster_membership,
        state: PlannerState::default(),
    });
    let upgrade = FeatureLevelUpgrader::new(
        config.clone(),
        replica.clone(),
        groups.clone(),
        peers.clone(),
        roster.clone(),
        proposals.clone(),
    );
    let time_sync = with_components!(node, TimeSync {
        config, replica, leader_service, peers, downtime_clock, peer_monitor;
        group: roster.clone(),
    });
    with_components!(node, MaintenanceTask {
        config, replica, leader_service, session_expiry_max;
        proposals: proposals.clone(),
        sessions_ended_by_limit: 0,
        snapshotter, planner, upgrade, time_sync,
    })
}

/// Spawns a task that sets the returned flag once this node is up, its shard replicas have caught up, and a
/// configured `presence.grace` is in force.
fn spawn_catch_up(node: &ClusterComponents, shards: Arc<ShardRouter>) -> watch::Receiver<bool> {
    let (sender, caught_up) = watch::channel(false);
    let replica = node.replica.clone();
    let max_wait = node.config.route_lease;
    let has_grace = node.config.presence.settings.grace_ms > 0;
    node.config.supervisor.spawn("catching up", async move {
        if replica.epoch().wait_for(|epoch| *epoch != NodeEpoch(0)).await.is_ok() {
            let grace = async {
                if has_grace {
                    wait_for_presence_grace(&replica, max_wait).await;
                }
            };
            tokio::join!(shards.catch_up(), grace);
            sender.send_replace(true);
        }
    });
    caught_up
}

/// Spawns the tasks that join or form the cluster. Once this node is a member, the roster proposer starts.
fn spawn_join_tasks(
    node: &ClusterComponents,
    roster: &RaftGroup,
    proposer: BatchProposer<RosterQueue>,
    drain_requested: watch::Sender<bool>,
    mut may_register: watch::Receiver<bool>,
) {
    let bootstrap = ClusterBootstrap {
        config: node.config.clone(),
        raft: roster.raft.clone(),
        replica: node.replica.clone(),
        peers: node.peers.separate_pool(),
        callers: node.callers.clone(),
        former_members: node.former_cluster.iter().map(|former| former.address.clone()).collect(),
        is_repairing: node.groups.vote_guard().is_repairing(),
        log_once: LogOnce::default(),
        drain_requested,
    };
    let supervisor = &node.config.supervisor;
    supervisor.spawn("removal", bootstrap.clone().watch_removal().instrument(group_span(GroupId::ROSTER)));
    let join_and_propose = async move {
        bootstrap.run().await;
        // A duplicate of a running node must not register, because that would end the epoch of the original.
        if may_register.wait_for(|may| *may).await.is_ok() {
            proposer.run().await;
        }
    };
    supervisor.spawn("roster proposer", join_and_propose.instrument(group_span(GroupId::ROSTER)));
}

fn bind(config: &ClusterNodeConfig) -> Result<TcpListener, ClusterStartError> {
    TcpListener::bind(config.rpc_bind).map_err(|source| ClusterStartError::Bind {
        key: "cluster.rpc_bind",
        address: config.rpc_bind.to_string(),
        source,
    })
}

/// Spawns the tasks that serve the connections of other nodes.
fn spawn_servers(server: NodeService, IncomingConnections { grpc, links }: IncomingConnections) {
    let config = server.config.clone();
    let link_server = serve_direct_links(links, server.inbound_links.clone(), server.replica.clone(), config.clone());
    config.supervisor.spawn("link server", link_server);
    config.supervisor.spawn("node server", serve(server, grpc));
}

/// Runs the gRPC server on the accepted connections.
async fn serve(server: NodeService, connections: ReceiverStream<io::Result<NodeSocket>>) {
    let me = server.replica.node_id();
    let callers = server.peers.callers();
    let check_headers = move |request| {
        let request = protocol::check_protocol_version(request)?;
        callers.record(request.metadata(), request.extensions().get::<Option<IpAddr>>().copied().flatten());
        check_recipient_header(request.metadata(), me)?;
        Ok(request)
    };
    let service = NodeServer::new(server)
        .max_decoding_message_size(MAX_RPC_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_RPC_MESSAGE_BYTES);
    let service = InterceptedService::new(service, check_headers);
    let serving = tonic::transport::Server::builder()
        .initial_stream_window_size(4 << 20)
        .initial_connection_window_size(16 << 20)
        .http2_max_pending_accept_reset_streams(Some(MAX_PENDING_RESET_STREAMS))
        .serve_with_incoming(service, connections);
    if let Err(error) = serving.await {
        tracing::error!(%error, "node RPC server failed");
    }
}

/// Reports each sync of the log to the metrics and to the monitor of the free space.
fn observe_log_syncs(log: &RaftLog, config: &ClusterNodeConfig, disk_space: Arc<DiskSpaceMonitor>) {
    let log_sync = config.meters.log_sync.clone();
    log.on_sync(move |took, bytes| {
        log_sync.record(took);
        disk_space.record_log_write(bytes);
    });
}

/// Spawns the tasks that write events, monitor the disk, and detect and repair corruption.
fn spawn_disk_tasks(node: &ClusterComponents, shards: &Arc<ShardRouter>) {
    let supervisor = &node.config.supervisor;
    let log = node.groups.log().clone();
    let on_failure = supervisor.clone();
    log.on_failure(move |reason| on_failure.fail(NodeFailure::Disk(reason)));
    let writing_events = EventFeed::run_backlog_writer(node.replica.clone());
    supervisor.spawn("event writer", async move { log.mark_failed("writing events", &writing_events.await) });
    let space = node.disk_space.clone();
    let groups = node.groups.clone();
    let replica = node.replica.clone();
    let unwritten_bytes = move || {
        let will_bytes = replica.roster().total_will_bytes();
        groups.unsaved_message_bytes() + groups.max_disk_bytes_for_wills(will_bytes)
    };
    supervisor.spawn("disk space", async move { space.run(unwritten_bytes).await });
    supervisor.spawn("level record", record_served_level_when_up(node.config.data_dir.clone(), node.replica.epoch()));
    let watchdog = with_components!(node, DiskWatchdog { config, replica, groups, peers, disk_health });
    supervisor.spawn("disk watchdog", watchdog.run());
    spawn_repair_tasks(node, shards);
}

/// Spawns the tasks that detect and repair corruption.
fn spawn_repair_tasks(node: &ClusterComponents, shards: &Arc<ShardRouter>) {
    let ClusterComponents { config, replica, groups, peers, .. } = node;
    let supervisor = &config.supervisor;
    supervisor.spawn("scrubber", DiskScrubber::run(config.clone(), replica.clone(), groups.clone(), peers.clone()));
    supervisor.spawn("body scrubber", scrub_body_files(config.clone(), groups.clone()));
    let body_repair =
        BodyRepairTask::new(config.clone(), replica.clone(), groups.clone(), peers.clone(), shards.clone());
    supervisor.spawn("body repair", body_repair.run());
    supervisor.spawn("body deletion", groups.bodies().clone().delete_unused_files());
    let other_clusters =
        with_components!(node, OtherClusterWatcher { config, replica, groups, peers, callers, leases, other_cluster });
    supervisor.spawn("other clusters", other_clusters.run());
    let state_checker = with_components!(node, StateChecker { config, replica, groups, peers, leases, repair_marker });
    supervisor.spawn("state check", state_checker.run());
    let repair = with_components!(node, RepairTask {
        replica, groups, repair_marker, leader_access;
        shards: shards.clone(),
    });
    supervisor.spawn("repair", repair.run());
}

/// Waits for a fatal failure, and then takes the node out of service: revokes its leases, closes its connections and
/// stops its Raft groups.
async fn stop_on_failure(
    supervisor: Supervisor,
    replica: Arc<RosterReplica>,
    groups: Arc<RaftGroups>,
    leases: Arc<NodeLeases>,
) {
    supervisor.wait_for_failure().await;
    leases.revoke_permanently();
    replica.observer().on_fenced();
    groups.shutdown().await;
}
