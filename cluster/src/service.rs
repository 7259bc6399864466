//! The server side of the gRPC service between nodes. The requests are documented in `cluster/schema/proto/node.proto`.

use std::io;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::{Stream, StreamExt as _};
use openraft::raft::{TransferLeaderRequest, VoteRequest};
use prost::Message as _;
use rollcall_schema::ids::{GroupId, LogIndex, LogTime, NodeId, Seq};
use rollcall_schema::node as wire;
use rollcall_schema::roster::NodeRecord;
use rollcall_state::delayed::DELAYED_SHARD;
use rollcall_storage::{FileStore, is_unreadable_content};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::consensus::admission::admit_snapshot;
use crate::consensus::group_labels::group_name;
use crate::consensus::groups::{RaftGroup, RaftGroups};
use crate::consensus::leader_rpc::serve_follower;
use crate::consensus::leader_service::LeaderService;
use crate::consensus::lease::NodeLeases;
use crate::consensus::local_status::LocalStatus;
use crate::consensus::peer_server::{PeerService, serve_peer};
use crate::consensus::raft::machine::SnapshotFile;
use crate::consensus::raft::wire::{decode_log_id, decode_snapshot_meta, decode_vote, encode_log_id, encode_vote};
use crate::consensus::raft::{LogId, RaftSnapshot, TypeConfig};
use crate::handle::files;
use crate::membership::join::JoinHandler;
use crate::node::blocking::run_blocking;
use crate::node::config::ClusterNodeConfig;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::node::low_disk::{NoRoom, ReplicaAdmission};
use crate::node::task::spawn_boxed;
use crate::presence::transfer::serve_history;
use crate::recovery::backup::part::serve_backup;
use crate::recovery::body_repair::serve_bodies;
use crate::recovery::{state_check, survey};
use crate::replica::RosterReplica;
use crate::replica::feed::EventFeed;
use crate::replica::presence_history::PresenceHistory;
use crate::replica::snapshot_import::SnapshotImport;
use crate::shard::ShardRouter;
use crate::shard::delayed::listing::serve_delayed_messages;
use crate::shard::inbox_lanes::serve_inbox_lanes;
use crate::shard::serve::{ReplicaServer, serve_retained};
use crate::shard::tenant_storage::serve_tenant_storage;
use crate::shared_group::dispatcher::SharedGroupDispatchers;
use crate::shared_group::inspect::{serve_group_depths, serve_group_messages};
use crate::tenants::TenantRates;
use crate::transport::forward::InboundLinks;
use crate::transport::identity;
use crate::transport::log_once::LogOnce;
use crate::transport::peers::PeerConnections;
use crate::transport::protocol::PROTOCOL_VERSION;
use crate::transport::relay::RelayService;
use crate::transport::rpc::node_server::Node;

/// How many responses a streaming call buffers.
const RESPONSE_BUFFER_SIZE: usize = 64;
/// The maximum number of events in one response of the `Events` stream.
const MAX_EVENTS_PER_CHUNK: usize = 1_000;

/// The methods below name this type instead of `Self::…Stream`, each use of which takes the compiler over a second to resolve.
type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send + 'static>>;

/// Why a node that introduces itself cannot be a peer of this one.
#[derive(Debug, thiserror::Error)]
enum IncompatiblePeer {
    #[error(
        "this node belongs to cluster {local:?}, the caller ({caller}) to {remote:?}: correct cluster.name or cluster.peers"
    )]
    ClusterName { local: String, caller: String, remote: String },
    #[error(
        "this node speaks node protocol {PROTOCOL_VERSION}, the caller ({caller}) {remote}: run compatible versions"
    )]
    ProtocolVersion { caller: String, remote: u32 },
}

/// Handles the gRPC requests of other nodes.
pub(crate) struct NodeService {
    pub config: Arc<ClusterNodeConfig>,
    /// The hash of this node's `cluster.peers`, which must be equal on all initial members.
    pub peers_hash: u64,
    pub groups: Arc<RaftGroups>,
    pub replica: Arc<RosterReplica>,
    pub leader_service: Arc<LeaderService>,
    pub join_handler: JoinHandler,
    pub inbound_links: Arc<InboundLinks>,
    pub leases: Arc<NodeLeases>,
    pub peers: PeerConnections,
    pub drain_requested: watch::Sender<bool>,
    pub files: Arc<FileStore>,
    pub presence: Arc<PresenceHistory>,
    pub relay: RelayService,
    pub disk_space: Arc<DiskSpaceMonitor>,
    pub admission: Arc<ReplicaAdmission>,
    pub replica_server: Arc<ReplicaServer>,
    pub local_status: Arc<LocalStatus>,
    pub peer_service: Arc<PeerService>,
    pub log_once: LogOnce,
    /// Limits how many states are hashed for other nodes at the same time.
    pub hash_permits: Semaphore,
    pub shards: Arc<ShardRouter>,
    pub tenant_rates: Arc<TenantRates>,
    pub group_dispatchers: Arc<SharedGroupDispatchers>,
}

#[tonic::async_trait]
impl Node for NodeService {
    async fn hello(&self, request: Request<wire::HelloRequest>) -> Result<Response<wire::HelloReply>, Status> {
        let request = request.into_inner();
        if let Err(error) = self.check_caller(&request) {
            let reason = error.to_string();
            if self.log_once.is_new(&request.name, &reason) {
                tracing::warn!(node = request.name, reason, "rejected hello from incompatible node");
            }
            return Err(Status::failed_precondition(reason));
        }
        let roster = self.group(GroupId::ROSTER)?;
        let formed = roster.raft.is_initialized().await.map_err(internal_error)?;
        let is_member = roster.member(request.node()).is_some();
        let state = self.replica.roster();
        // A node that has been removed keeps the members of that time, and no longer speaks for the cluster.
        let stays = state.nodes().get(self.replica.node_id()).is_some_and(|node| !node.leaving);
        let (at_caller_address, others): (Vec<&NodeRecord>, Vec<_>) = state
            .nodes()
            .iter()
            .filter(|node| node.id != request.node && !state.nodes().was_removed(node.id()))
            .partition(|node| node.rpc_address == request.rpc_address);
        let predecessor = at_caller_address.first().filter(|_| stays);
        let witnesses = others.iter().filter(|_| predecessor.is_some());
        Ok(Response::new(wire::HelloReply {
            cluster: self.config.cluster_name.clone(),
            node: self.replica.node_id().0,
            name: self.config.node_name.clone(),
            protocol_version: PROTOCOL_VERSION,
            formed,
            peers_hash: self.peers_hash,
            rpc_address: self.config.rpc_advertise.clone(),
            is_member,
            was_removed: state.nodes().was_removed(request.node()),
            is_awaited_survivor: state
                .nodes()
                .named(&request.name)
                .is_some_and(|node| node.epoch == 0 && !node.leaving),
            has_predecessor: predecessor.is_some(),
            predecessor_name: predecessor.map(|node| node.name.clone()),
            member_addresses: witnesses.map(|node| node.rpc_address.clone()).collect(),
            cluster_id: state.cluster_id(),
            has_quorum: self.leases.has_recent_quorum_contact(),
            feature_level: state.level(),
        }))
    }

    async fn survey(&self, request: Request<wire::SurveyRequest>) -> Result<Response<wire::SurveyReply>, Status> {
        let request = request.into_inner();
        if request.cluster != self.config.cluster_name || request.node() == self.replica.node_id() {
            return Err(Status::failed_precondition("the caller is not another node of this cluster"));
        }
        let Self { config, replica, groups, leases, peers, .. } = self;
        Ok(Response::new(survey::handle_survey(config, replica, groups, leases, peers, request).await))
    }

    async fn hash_state(
        &self,
        request: Request<wire::HashStateRequest>,
    ) -> Result<Response<wire::HashStateReply>, Status> {
        let request = request.into_inner();
        self.check_recipient(request.to())?;
        let group = self.group(request.group())?;
        let _permit = self.hash_permits.try_acquire().map_err(|_| Status::resource_exhausted("too many requests"))?;
        let hashed = state_check::hash_state_at(&group, LogTime(request.log_time_ms)).await;
        hashed.map(|(reply, _)| Response::new(reply)).ok_or_else(|| Status::unavailable("failed to capture the state"))
    }

    async fn read_bodies(
        &self,
        request: Request<wire::ReadBodiesRequest>,
    ) -> Result<Response<wire::ReadBodiesReply>, Status> {
        let request = request.into_inner();
        self.check_recipient(NodeId(request.to))?;
        let replica = self.groups.shard(GroupId(request.shard));
        let replica = replica.ok_or_else(|| Status::unavailable("the shard is not on this node"))?;
        serve_bodies(replica, request.ids).await.map(Response::new).map_err(internal_error)
    }

    async fn join(&self, request: Request<wire::JoinRequest>) -> Result<Response<wire::JoinReply>, Status> {
        self.join_handler.join(request.into_inner()).await.map(Response::new)
    }

    async fn ping(&self, request: Request<wire::PingRequest>) -> Result<Response<wire::PingReply>, Status> {
        let request = request.into_inner();
        self.check_recipient(request.to())?;
        if request.probe_disk {
            self.groups.log_store(GroupId::ROSTER).probe_disk().await.map_err(internal_error)?;
        }
        request.links.iter().for_each(|report| self.groups.links().record_report(report));
        Ok(Response::new(wire::PingReply { padding: request.padding, ..self.local_status.ping_reply() }))
    }

    async fn send_away(
        &self,
        request: Request<wire::SendAwayRequest>,
    ) -> Result<Response<wire::SendAwayReply>, Status> {
        let wire::SendAwayRequest { node, targets } = request.into_inner();
        self.check_recipient(NodeId(node))?;
        let destinations = targets.into_iter().map(|to| (to.address, to.count)).collect();
        self.replica.observer().redirect_clients(destinations);
        Ok(Response::new(wire::SendAwayReply {}))
    }

    async fn drain(&self, request: Request<wire::DrainRequest>) -> Result<Response<wire::DrainReply>, Status> {
        self.check_recipient(request.into_inner().node())?;
        self.drain_requested.send_replace(true);
        Ok(Response::new(wire::DrainReply {}))
    }

    async fn take_over(
        &self,
        request: Request<wire::TakeOverRequest>,
    ) -> Result<Response<wire::TakeOverReply>, Status> {
        let request = request.into_inner();
        self.check_recipient(request.node())?;
        let release = match self.replica.observer().take_over(request.connection) {
            Some(release_receiver) => release_receiver.await.ok(),
            None => None,
        };
        Ok(Response::new(wire::TakeOverReply { release }))
    }

    type AppendStream = ResponseStream<wire::PeerReply>;

    async fn append(
        &self,
        request: Request<Streaming<wire::PeerRequest>>,
    ) -> Result<Response<ResponseStream<wire::PeerReply>>, Status> {
        // Before the survey, leaders must not learn what this node lacks. They would forget what it had acknowledged,
        // and the survey needs that to detect lost data.
        self.groups.vote_guard().wait_for_first_survey().await;
        Ok(Response::new(Box::pin(serve_peer(self.peer_service.clone(), request.into_inner()).map(Ok))))
    }

    async fn vote(&self, request: Request<wire::VoteRequest>) -> Result<Response<wire::VoteReply>, Status> {
        let request = request.into_inner();
        self.check_recipient(request.to())?;
        let group = self.group(request.group())?;
        self.reject_vote_without_log(&group)?;
        self.groups.vote_guard().wait_for_first_survey().await;
        let vote = decode_vote(request.vote).map_err(invalid_argument)?;
        if self.peers.outdated().contains(vote.leader_id.node_id) {
            return Err(Status::failed_precondition("the version of the candidate is too old"));
        }
        if !group.may_vote_for(vote.leader_id.node_id, request.last_log_id.as_ref().map(decode_log_id)) {
            return Err(Status::failed_precondition("the candidate may lack committed entries"));
        }
        if self.groups.vote_guard().contradicts(vote.leader_id.node_id) {
            return Err(Status::failed_precondition(
                "the candidate's log contradicts entries that this node has applied",
            ));
        }
        // Raft may not have heard from the leader of an idle group, but the node-level heartbeats show that it is
        // alive.
        if request.pre_vote && group.has_live_leader() {
            let vote = Some(encode_vote(&group.metrics().vote));
            return Ok(Response::new(wire::VoteReply { vote, granted: false, last_log_id: None }));
        }
        let mut rpc: VoteRequest<TypeConfig> = VoteRequest::new(vote, request.last_log_id.as_ref().map(decode_log_id));
        if request.leadership_transfer {
            rpc.leadership_transfer_from = Some(decode_vote(request.transfer_from).map_err(invalid_argument)?);
        }
        let response = if request.pre_vote { group.raft.pre_vote(rpc).await } else { group.raft.vote(rpc).await };
        let response = response.map_err(internal_error)?;
        Ok(Response::new(wire::VoteReply {
            vote: Some(encode_vote(&response.vote)),
            granted: response.vote_granted,
            last_log_id: response.last_log_id.as_ref().map(encode_log_id),
        }))
    }

    async fn transfer_leader(
        &self,
        request: Request<wire::TransferLeaderRequest>,
    ) -> Result<Response<wire::TransferLeaderReply>, Status> {
        let request = request.into_inner();
        self.check_recipient(request.to())?;
        if !self.local_status.may_lead() {
            return Ok(Response::new(wire::TransferLeaderReply { accepted: false }));
        }
        let from = decode_vote(request.from).map_err(invalid_argument)?;
        let rpc = TransferLeaderRequest::new(from, request.to(), request.last_log_id.as_ref().map(decode_log_id));
        let raft = &self.group(request.group())?.raft;
        let accepted = raft.handle_transfer_leader(rpc).await.map_err(internal_error)?.is_ok();
        Ok(Response::new(wire::TransferLeaderReply { accepted }))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<wire::SnapshotChunk>>,
    ) -> Result<Response<wire::SnapshotReply>, Status> {
        let mut chunks = request.into_inner();
        let mut first =
            chunks.message().await?.ok_or_else(|| Status::invalid_argument("the snapshot stream is empty"))?;
        let header = first.header.take().ok_or_else(|| Status::invalid_argument("the snapshot has no header"))?;
        let wire_meta = header.meta.clone().ok_or_else(|| Status::invalid_argument("the snapshot has no metadata"))?;
        self.check_recipient(header.to())?;
        self.groups.vote_guard().wait_for_first_survey().await;
        let vote = decode_vote(header.vote).map_err(invalid_argument)?;
        let meta = decode_snapshot_meta(&wire_meta).map_err(invalid_argument)?;
        let group = self.group(header.group())?;
        reject_conflicting_snapshot(&group, meta.last_log_id.as_ref())?;
        if !group.may_follow(&vote, meta.last_log_id.into_iter()) {
            return Err(Status::failed_precondition("the sender's log contradicts entries that this node has applied"));
        }
        let _permit = admit_snapshot(&self.groups, &self.admission, &self.disk_space, &header).await?;
        group.prepare_to_catch_up(&vote, meta.last_log_id);
        if group.group_id == GroupId::ROSTER {
            // Fetch the events first, because a snapshot on this disk implies that all earlier events are here too.
            self.fetch_events(vote.leader_id.node_id, &header.event_source_address, wire_meta.seq()).await?;
        }
        let index = meta.last_log_id.map_or(0, |id| id.index);
        let seq = wire_meta.seq;
        let length = header.size_bytes;
        let snapshots = group.snapshots.clone();
        let writer = run_blocking(move || snapshots.begin()).await.flatten().map_err(internal_error)?;
        let bodies = self.groups.shard(group.group_id).map(|replica| replica.begin_body_import(length));
        let import = SnapshotImport::new(writer, bodies);
        let received =
            receive_snapshot(import, first, chunks, LogIndex(index), length, wire_meta.encode_to_vec()).await;
        // The cause may be a damaged file of this replica.
        let file = received.inspect_err(|_| self.groups.bodies().damage_found.notify_one())?;
        let Some(file) = file else {
            // This node has taken a newer snapshot meanwhile, which covers everything in this one.
            return Ok(Response::new(wire::SnapshotReply { vote: Some(encode_vote(&group.metrics().vote)) }));
        };
        let installed = group.raft.install_full_snapshot(vote, RaftSnapshot { meta, snapshot: file }).await;
        tracing::info!(group = group_name(group.group_id), index, seq, "installed snapshot from leader");
        Ok(Response::new(wire::SnapshotReply { vote: Some(encode_vote(&installed.map_err(internal_error)?.vote)) }))
    }

    // Despite its historical name, this RPC waits until a retained message of this node has been delivered.
    async fn turn(
        &self,
        request: Request<wire::OrderingPermitRequest>,
    ) -> Result<Response<wire::OrderingPermitReply>, Status> {
        let request = request.into_inner();
        let position = request.permit.ok_or_else(|| Status::invalid_argument("the request has no position"))?;
        self.check_recipient(position.node())?;
        self.shards.wait_for_permit_release(request.shard(), &position, None).await;
        Ok(Response::new(wire::OrderingPermitReply {}))
    }

    type FollowStream = ResponseStream<wire::LeaderUpdate>;

    async fn follow(
        &self,
        request: Request<Streaming<wire::FollowerReport>>,
    ) -> Result<Response<ResponseStream<wire::LeaderUpdate>>, Status> {
        if self.leader_service.leader_term().is_none() {
            return Err(Status::failed_precondition("this node does not lead"));
        }
        let (sender, replies) = mpsc::channel(RESPONSE_BUFFER_SIZE);
        spawn_boxed(serve_follower(self.leader_service.clone(), request.into_inner(), sender));
        Ok(Response::new(Box::pin(ReceiverStream::new(replies))))
    }

    type InboxStream = ResponseStream<wire::InboxChunk>;

    async fn inbox(
        &self,
        request: Request<Streaming<wire::ReadInboxRequest>>,
    ) -> Result<Response<ResponseStream<wire::InboxChunk>>, Status> {
        let mut requests = request.into_inner();
        let first = requests.message().await?.ok_or_else(|| Status::invalid_argument("the inbox stream is empty"))?;
        let open = first.open.ok_or_else(|| Status::invalid_argument("the first request does not name an inbox"))?;
        let (chunks, replies) = mpsc::channel(RESPONSE_BUFFER_SIZE);
        spawn_boxed(self.replica_server.clone().serve_inbox(open, requests, first.credit, chunks));
        Ok(Response::new(Box::pin(ReceiverStream::new(replies))))
    }

    type InboxesStream = ResponseStream<wire::InboxLaneReply>;

    async fn inboxes(
        &self,
        request: Request<Streaming<wire::InboxLaneRequest>>,
    ) -> Result<Response<ResponseStream<wire::InboxLaneReply>>, Status> {
        let (sender, replies) = mpsc::channel(RESPONSE_BUFFER_SIZE);
        spawn_boxed(serve_inbox_lanes(self.replica_server.clone(), request.into_inner(), sender));
        Ok(Response::new(Box::pin(ReceiverStream::new(replies))))
    }

    type RetainedStream = ResponseStream<wire::RetainedChunk>;

    async fn retained(
        &self,
        request: Request<wire::ReadRetainedRequest>,
    ) -> Result<Response<ResponseStream<wire::RetainedChunk>>, Status> {
        let request = request.into_inner();
        let replica = self.replica_server.shard(request.shard())?;
        tokio::select! {
            biased;
            error = self.replica_server.wait_until_disk_unhealthy(request.shard()) => Err(error),
            page = serve_retained(replica, request.clone()) => Ok(Response::new(Box::pin(tokio_stream::once(Ok(page?))))),
        }
    }

    type EventsStream = ResponseStream<wire::EventsChunk>;

    async fn events(
        &self,
        request: Request<wire::EventsRequest>,
    ) -> Result<Response<ResponseStream<wire::EventsChunk>>, Status> {
        let wire::EventsRequest { after_seq, until_seq, to } = request.into_inner();
        self.check_recipient(NodeId(to))?;
        let replica = self.replica.clone();
        let groups = self.groups.clone();
        let chunks = futures_util::stream::try_unfold(after_seq, move |after| {
            let replica = replica.clone();
            let groups = groups.clone();
            async move {
                if after >= until_seq {
                    return Ok(None);
                }
                let read = run_blocking(move || replica.feed().read_raw(Seq(after), MAX_EVENTS_PER_CHUNK)).await;
                let records = read.flatten().map_err(|error| {
                    groups.damage().suspected.notify_one();
                    if is_unreadable_content(&error) {
                        Status::data_loss(error.to_string())
                    } else {
                        internal_error(error)
                    }
                })?;
                let Some((last, _)) = records.last() else { return Ok(None) };
                let last = *last;
                let (seqs, records) = records.into_iter().unzip();
                Ok(Some((wire::EventsChunk { records, seqs }, last)))
            }
        });
        Ok(Response::new(Box::pin(chunks)))
    }

    type PresenceStream = ResponseStream<wire::PresenceChunk>;

    async fn presence(
        &self,
        request: Request<wire::PresenceRequest>,
    ) -> Result<Response<ResponseStream<wire::PresenceChunk>>, Status> {
        Ok(Response::new(Box::pin(serve_history(&self.presence, request.into_inner()).await?)))
    }

    type BackupStream = ResponseStream<wire::BackupPart>;

    async fn backup(
        &self,
        request: Request<Streaming<wire::BackupStep>>,
    ) -> Result<Response<ResponseStream<wire::BackupPart>>, Status> {
        let mut steps = request.into_inner();
        let first = steps.message().await?.ok_or_else(|| Status::invalid_argument("the backup stream is empty"))?;
        Ok(Response::new(Box::pin(serve_backup(self.group(first.group())?, steps))))
    }

    type FileStream = ResponseStream<wire::FileChunk>;

    async fn file(
        &self,
        request: Request<wire::FileRequest>,
    ) -> Result<Response<ResponseStream<wire::FileChunk>>, Status> {
        Ok(Response::new(Box::pin(files::serve_file(&self.files, &request.into_inner())?)))
    }

    async fn activity(&self, request: Request<wire::ActivityRequest>) -> Result<Response<wire::ActivityReply>, Status> {
        let wire::ActivityRequest { node, after_ms, step_ms } = request.into_inner();
        self.check_recipient(NodeId(node))?;
        Ok(Response::new(wire::ActivityReply { samples: self.replica.observer().activity(after_ms, step_ms) }))
    }

    type RelayStream = ResponseStream<wire::RelayChunk>;

    async fn relay(
        &self,
        request: Request<wire::RelayRequest>,
    ) -> Result<Response<ResponseStream<wire::RelayChunk>>, Status> {
        let wire::RelayRequest { node, path_and_query } = request.into_inner();
        self.check_recipient(NodeId(node))?;
        Ok(Response::new(Box::pin(self.relay.handle(path_and_query).await?)))
    }

    type ForwardStream = ResponseStream<wire::ForwardAck>;

    async fn forward(
        &self,
        request: Request<Streaming<wire::ForwardFrame>>,
    ) -> Result<Response<ResponseStream<wire::ForwardAck>>, Status> {
        let mut frames = request.into_inner();
        let first = frames.message().await?.ok_or_else(|| Status::invalid_argument("the link stream is empty"))?;
        let open = first.open.ok_or_else(|| Status::invalid_argument("the first frame does not identify the link"))?;
        let (inbound, stream) = self.inbound_links.open(open);
        let replica = self.replica.clone();
        let acks = frames.map(move |frame| {
            let ack = inbound.lock().receive(stream, frame?.messages, &replica);
            // Fail the stream, so that a sender that still uses it reconnects.
            ack.ok_or_else(|| Status::aborted("superseded by a newer stream of the same node"))
        });
        Ok(Response::new(Box::pin(acks)))
    }

    type ConsumeGroupStream = ResponseStream<wire::GroupAssignments>;

    async fn consume_group(
        &self,
        request: Request<Streaming<wire::GroupReport>>,
    ) -> Result<Response<ResponseStream<wire::GroupAssignments>>, Status> {
        let mut reports = request.into_inner();
        let first = reports.message().await?.ok_or_else(|| Status::invalid_argument("the group stream is empty"))?;
        let later = tokio_stream::StreamExt::map_while(reports, Result::ok).boxed();
        let assignments = self.group_dispatchers.connect(first, later)?;
        Ok(Response::new(Box::pin(ReceiverStream::new(assignments).map(Ok))))
    }

    async fn tenant_storage(
        &self,
        request: Request<wire::TenantStorageRequest>,
    ) -> Result<Response<wire::TenantStorageReply>, Status> {
        let request = request.into_inner();
        serve_tenant_storage(&*self.replica_server.shard(request.shard())?, &request).await.map(Response::new)
    }

    async fn delayed_messages(
        &self,
        request: Request<wire::DelayedMessagesRequest>,
    ) -> Result<Response<wire::DelayedMessagesReply>, Status> {
        serve_delayed_messages(self.replica_server.shard(DELAYED_SHARD)?, request.into_inner()).await.map(Response::new)
    }

    async fn tenant_demand(
        &self,
        request: Request<wire::TenantDemandRequest>,
    ) -> Result<Response<wire::TenantDemandReply>, Status> {
        Ok(Response::new(self.tenant_rates.demands(request.get_ref())))
    }

    async fn group_depths(
        &self,
        request: Request<wire::GroupDepthsRequest>,
    ) -> Result<Response<wire::GroupDepthsReply>, Status> {
        let request = request.into_inner();
        serve_group_depths(&*self.replica_server.shard(request.shard())?, &request).await.map(Response::new)
    }

    async fn group_messages(
        &self,
        request: Request<wire::GroupMessagesRequest>,
    ) -> Result<Response<wire::GroupMessagesReply>, Status> {
        let request = request.into_inner();
        serve_group_messages(&*self.replica_server.shard(request.shard())?, &request).await.map(Response::new)
    }
}

impl NodeService {
    /// Checks that the caller belongs to this cluster and speaks the same protocol version.
    fn check_caller(&self, request: &wire::HelloRequest) -> Result<(), IncompatiblePeer> {
        let caller = request.name.clone();
        if request.cluster != self.config.cluster_name {
            let local = self.config.cluster_name.clone();
            return Err(IncompatiblePeer::ClusterName { local, caller, remote: request.cluster.clone() });
        }
        if request.protocol_version != PROTOCOL_VERSION {
            return Err(IncompatiblePeer::ProtocolVersion { caller, remote: request.protocol_version });
        }
        Ok(())
    }

    /// Rejects a request that is meant for another node id.
    ///
    /// A node that has lost its disk comes back at the same address with a new id, and must not respond for its former
    /// self.
    fn check_recipient(&self, node: NodeId) -> Result<(), Status> {
        identity::check_recipient(node, self.replica.node_id())
    }

    fn group(&self, group_id: GroupId) -> Result<Arc<RaftGroup>, Status> {
        self.groups
            .get(group_id)
            .ok_or_else(|| Status::unavailable(format!("group {group_id} does not run on this node")))
    }

    /// Rejects a vote request if this replica has an empty log although its shard is formed.
    ///
    /// The node may have been a member before and have forgotten entries that it acknowledged. So it does not vote
    /// until the leader has replicated to it. During a repair the vote guard decides instead, because it has compared the
    /// logs of all voters. A child's founder that has skipped the split has forgotten nothing, and may be needed to elect
    /// one that has the data.
    fn reject_vote_without_log(&self, group: &RaftGroup) -> Result<(), Status> {
        let formed = self.replica.roster().shards().placement(group.group_id).is_some_and(|placement| placement.formed);
        let is_founder = self.replica.is_up()
            && self.replica.roster().shards().founders_with(group.group_id, self.replica.node_id()).is_some();
        if formed && !is_founder && !group.has_log() && !self.groups.vote_guard().is_repairing() {
            return Err(Status::failed_precondition("this replica has no log yet and does not vote"));
        }
        Ok(())
    }

    /// Fetches the events up to `until` from the sender of a roster snapshot, and syncs them.
    ///
    /// The snapshot replaces log entries that this node never applied, so it could not generate their events. They must
    /// be durable before the snapshot is installed.
    async fn fetch_events(&self, from: NodeId, address: &str, until: Seq) -> Result<(), Status> {
        let after = self.replica.feed().last();
        if after < until {
            let mut client = self.peers.dedicated_client(from, address).map_err(internal_error)?;
            let request = wire::EventsRequest { after_seq: after.0, until_seq: until.0, to: from.0 };
            let mut chunks = client.events(request).await?.into_inner();
            while let Some(chunk) = chunks.message().await? {
                let records: Vec<_> = chunk.seqs.into_iter().zip(chunk.records).collect();
                self.with_feed_blocking(move |feed| feed.import(&records)).await?;
            }
            if self.replica.feed().last() < until {
                return Err(Status::unavailable("failed to fetch all events before the snapshot"));
            }
        }
        self.with_feed_blocking(EventFeed::sync).await
    }

    /// Runs an operation on the event log on a thread that may block.
    async fn with_feed_blocking(
        &self,
        change: impl FnOnce(&EventFeed) -> io::Result<()> + Send + 'static,
    ) -> Result<(), Status> {
        let replica = self.replica.clone();
        run_blocking(move || change(replica.feed())).await.map_err(internal_error)?.map_err(internal_error)
    }
}

/// Stores a snapshot stream, which is committed only if it is complete. Returns `None` if a newer
/// snapshot exists by then.
async fn receive_snapshot(
    mut writer: SnapshotImport,
    first: wire::SnapshotChunk,
    mut chunks: Streaming<wire::SnapshotChunk>,
    index: LogIndex,
    expected_bytes: u64,
    encoded_meta: Vec<u8>,
) -> Result<Option<SnapshotFile>, Status> {
    let mut length = 0;
    let mut next = Some(first);
    while let Some(chunk) = next {
        length += chunk.data.len() as u64;
        let writing = run_blocking(move || io::Write::write_all(&mut writer, &chunk.data).map(|()| writer));
        writer = writing.await.flatten().map_err(internal_error)?;
        next = chunks.message().await?;
    }
    if length != expected_bytes {
        return Err(Status::data_loss(format!("{length} of {expected_bytes} snapshot bytes were received")));
    }
    let finished = run_blocking(move || writer.finish(index.0, &encoded_meta)).await;
    let newest = finished.map_err(internal_error)?.map_err(internal_error)?;
    Ok((LogIndex(newest.index) == index).then(|| SnapshotFile::new(newest)))
}

/// Rejects a snapshot whose last entry contradicts the applied log. openraft would treat it as a broken invariant and
/// panic.
fn reject_conflicting_snapshot(group: &RaftGroup, last: Option<&LogId>) -> Result<(), Status> {
    match (group.metrics().last_applied, last) {
        (Some(applied), Some(last)) if last.index <= applied.index && *last > applied => {
            Err(Status::invalid_argument("the snapshot contradicts the committed log"))
        }
        _ => Ok(()),
    }
}

impl From<NoRoom> for Status {
    fn from(refusal: NoRoom) -> Self {
        Status::resource_exhausted(refusal.to_string())
    }
}

fn internal_error(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

fn invalid_argument(error: impl std::fmt::Display) -> Status {
    Status::invalid_argument(error.to_string())
}
