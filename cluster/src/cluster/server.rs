//! What this node answers to the others.

use std::io;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::{Stream, StreamExt as _};
use openraft::raft::{TransferLeaderRequest, VoteRequest};
use prost::Message as _;
use rollcall_proto::ids::{GroupId, LogIndex, NodeId, Seq};
use rollcall_proto::schema::node::{self as wire, confirm_reply, propose_reply};
use rollcall_rpc::node_server::Node;
use rollcall_state::roster::level::LEVEL;
use rollcall_storage::Snapshots;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::cluster::files;
use crate::consensus::context::NodeContext;
use crate::consensus::groups::{Groups, RaftGroup};
use crate::consensus::leader_service::{LeaderService, Logged};
use crate::consensus::lease::Leases;
use crate::consensus::log_writer::NotLeader;
use crate::consensus::raft::machine::SnapshotFile;
use crate::consensus::raft::receive::Receiver;
use crate::consensus::raft::wire::{from_log_id, from_vote, to_log_id, to_snapshot_meta, to_vote};
use crate::consensus::raft::{LogId, Snapshot, TypeConfig};
use crate::membership::join::Admission;
use crate::node::away::Away;
use crate::node::blocking::blocking;
use crate::node::clock::wall_ms;
use crate::node::config::Config;
use crate::node::space::Space;
use crate::recovery::backup::part::take_part;
use crate::recovery::survey;
use crate::replica::Replica;
use crate::replica::feed::EventFeed;
use crate::shard::serve::{serve_inbox, serve_retained};
use crate::shard::{ShardReplica, Shards};
use crate::transport::forward::Received;
use crate::transport::log_once::LogOnce;
use crate::transport::peers::Peers;
use crate::transport::protocol::PROTOCOL;

/// Messages that may wait in a stream of answers.
const AHEAD: usize = 64;
/// Events in one piece.
const EVENTS_CHUNK: usize = 1_000;

type Replies<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send + 'static>>;

pub(crate) struct Server {
    pub config: Arc<Config>,
    pub peers_hash: u64,
    pub groups: Arc<Groups>,
    pub replica: Arc<Replica>,
    pub leader_service: Arc<LeaderService>,
    pub admission: Admission,
    pub received: Arc<Received>,
    pub leases: Arc<Leases>,
    pub peers: Peers,
    pub drain_asked: watch::Sender<bool>,
    pub context: Arc<NodeContext>,
    pub told: LogOnce,
    pub away: Arc<Away>,
    pub shards: Arc<Shards>,
    pub space: Arc<Space>,
}

#[tonic::async_trait]
impl Node for Server {
    async fn hello(&self, request: Request<wire::HelloRequest>) -> Result<Response<wire::HelloReply>, Status> {
        let asked = request.into_inner();
        if let Err(why) = self.is_of_us(&asked) {
            if self.told.is_new(&asked.name, &why) {
                tracing::warn!(node = asked.name, why, "another node was refused");
            }
            return Err(Status::failed_precondition(why));
        }
        let roster = self.group(GroupId::ROSTER)?;
        let formed = roster.raft.is_initialized().await.map_err(internal)?;
        Ok(Response::new(wire::HelloReply {
            cluster: self.config.cluster_name.clone(),
            node: self.replica.me().0,
            name: self.config.node_name.clone(),
            protocol: PROTOCOL,
            formed,
            peers_hash: self.peers_hash,
            rpc_address: self.config.rpc_advertise.clone(),
            member: roster.member(asked.node()).is_some(),
            removed: self.replica.roster().was_removed(asked.node()),
        }))
    }

    async fn survey(&self, request: Request<wire::SurveyRequest>) -> Result<Response<wire::SurveyReply>, Status> {
        let asked = request.into_inner();
        if asked.cluster != self.config.cluster_name || asked.node() == self.replica.me() {
            return Err(Status::failed_precondition("the caller is no other node of this cluster"));
        }
        Ok(Response::new(survey::answer(&self.context, asked).await))
    }

    async fn join(&self, request: Request<wire::JoinRequest>) -> Result<Response<wire::JoinReply>, Status> {
        self.admission.join(request.into_inner()).await.map(Response::new)
    }

    async fn ping(&self, request: Request<wire::PingRequest>) -> Result<Response<wire::PingReply>, Status> {
        let asked = request.into_inner();
        self.is_for_me(asked.to())?;
        if asked.probe_disk {
            self.groups.store(GroupId::ROSTER).probe().await.map_err(internal)?;
        }
        Ok(Response::new(wire::PingReply {
            level: LEVEL,
            fenced: !self.may_lead(),
            instance: self.context.instance,
            sick_disk: self.context.disk_health.borrow().is_sick,
            log_time: self.replica.clock().now().max(self.away.now()).0,
            wall: wall_ms(),
            short_of_disk: self.space.is_short(),
        }))
    }

    async fn send_away(
        &self,
        request: Request<wire::SendAwayRequest>,
    ) -> Result<Response<wire::SendAwayReply>, Status> {
        let wire::SendAwayRequest { node, destinations } = request.into_inner();
        self.is_for_me(NodeId(node))?;
        let destinations = destinations.into_iter().map(|to| (to.address, to.count)).collect();
        self.replica.observer().send_away(destinations);
        Ok(Response::new(wire::SendAwayReply {}))
    }

    async fn drain(&self, request: Request<wire::DrainRequest>) -> Result<Response<wire::DrainReply>, Status> {
        self.is_for_me(request.into_inner().node())?;
        self.drain_asked.send_replace(true);
        Ok(Response::new(wire::DrainReply {}))
    }

    async fn take_over(
        &self,
        request: Request<wire::TakeOverRequest>,
    ) -> Result<Response<wire::TakeOverReply>, Status> {
        let asked = request.into_inner();
        self.is_for_me(asked.node())?;
        let ended = match self.replica.observer().take_over(asked.connection) {
            Some(ending) => ending.await.ok(),
            None => None,
        };
        Ok(Response::new(wire::TakeOverReply { ended }))
    }

    type AppendStream = Replies<wire::AppendReply>;

    async fn append(
        &self,
        request: Request<Streaming<wire::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        // Until then, the leaders must not find out what this node lacks: they would forget what it had acknowledged.
        self.groups.vote_guard().surveyed().await;
        let (answers, replies) = mpsc::channel(AHEAD);
        tokio::spawn(Receiver::new(self.groups.clone(), answers).run(request.into_inner()));
        Ok(Response::new(Box::pin(ReceiverStream::new(replies))))
    }

    async fn vote(&self, request: Request<wire::VoteRequest>) -> Result<Response<wire::VoteReply>, Status> {
        let asked = request.into_inner();
        self.is_for_me(asked.to())?;
        let group = self.group(asked.group())?;
        self.refuse_empty_vote(&group)?;
        self.groups.vote_guard().surveyed().await;
        if !group.may_vote_for(asked.last.as_ref().map(to_log_id)) {
            return Err(Status::failed_precondition("the candidate may lack entries that this replica has lost"));
        }
        if asked.pre_vote && group.has_live_leader() {
            let vote = Some(from_vote(&group.metrics().vote));
            return Ok(Response::new(wire::VoteReply { vote, granted: false, last: None }));
        }
        let mut rpc: VoteRequest<TypeConfig> =
            VoteRequest::new(to_vote(asked.vote).map_err(invalid)?, asked.last.as_ref().map(to_log_id));
        rpc.leadership_transfer = asked.leadership_transfer;
        let voted = if asked.pre_vote { group.raft.pre_vote(rpc).await } else { group.raft.vote(rpc).await };
        let voted = voted.map_err(internal)?;
        Ok(Response::new(wire::VoteReply {
            vote: Some(from_vote(&voted.vote)),
            granted: voted.vote_granted,
            last: voted.last_log_id.as_ref().map(from_log_id),
        }))
    }

    async fn transfer_leader(
        &self,
        request: Request<wire::TransferLeaderRequest>,
    ) -> Result<Response<wire::TransferLeaderReply>, Status> {
        let asked = request.into_inner();
        self.is_for_me(asked.to())?;
        if !self.may_lead() {
            return Ok(Response::new(wire::TransferLeaderReply { accepted: false }));
        }
        let from = to_vote(asked.from).map_err(invalid)?;
        let rpc = TransferLeaderRequest::new(from, asked.to(), asked.last.as_ref().map(to_log_id));
        let raft = &self.group(asked.group())?.raft;
        let accepted = raft.handle_transfer_leader(rpc).await.map_err(internal)?.is_ok();
        Ok(Response::new(wire::TransferLeaderReply { accepted }))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<wire::SnapshotChunk>>,
    ) -> Result<Response<wire::SnapshotReply>, Status> {
        let mut chunks = request.into_inner();
        let mut first = chunks.message().await?.ok_or_else(|| Status::invalid_argument("an empty snapshot"))?;
        let head = first.head.take().ok_or_else(|| Status::invalid_argument("a snapshot without a head"))?;
        let described =
            head.meta.clone().ok_or_else(|| Status::invalid_argument("a snapshot without a description"))?;
        self.is_for_me(head.to())?;
        self.groups.vote_guard().surveyed().await;
        let vote = to_vote(head.vote).map_err(invalid)?;
        let meta = to_snapshot_meta(&described).map_err(invalid)?;
        let group = self.group(head.group())?;
        refuse_forged(&group, meta.last_log_id.as_ref())?;
        if group.number == GroupId::ROSTER {
            // First: a snapshot on this disk means that every event before it is here too.
            self.fetch_events(&head.events_from, described.seq()).await?;
        }
        let index = meta.last_log_id.map_or(0, |id| id.index);
        let seq = described.seq;
        let length = head.length;
        let file = receive(&group.snapshots, first, chunks, LogIndex(index), length, described.encode_to_vec()).await?;
        let Some(file) = file else {
            // This node has made a newer one meanwhile, so it has all that this one holds.
            return Ok(Response::new(wire::SnapshotReply { vote: Some(from_vote(&group.metrics().vote)) }));
        };
        let installed = group.raft.install_full_snapshot(vote, Snapshot { meta, snapshot: file }).await;
        tracing::info!(group = group.number.0, index, seq, "took over a snapshot of another node");
        Ok(Response::new(wire::SnapshotReply { vote: Some(from_vote(&installed.map_err(internal)?.vote)) }))
    }

    async fn propose(&self, request: Request<wire::ProposeRequest>) -> Result<Response<wire::ProposeReply>, Status> {
        let asked = request.into_inner();
        let reply = match self.leader_service.log(asked.group(), asked.batch).await {
            Ok(Logged { index, outcomes, time, behind }) => wire::ProposeReply {
                result: Some(propose_reply::Result::Applied(index.0)),
                outcomes,
                time: time.0,
                behind,
            },
            Err(NotLeader(leader)) => {
                let result = Some(propose_reply::Result::NotLeader(wire::NotLeader::but(leader)));
                wire::ProposeReply { result, ..wire::ProposeReply::default() }
            }
        };
        Ok(Response::new(reply))
    }

    async fn turn(&self, request: Request<wire::TurnRequest>) -> Result<Response<wire::TurnReply>, Status> {
        let asked = request.into_inner();
        let turn = asked.turn.ok_or_else(|| Status::invalid_argument("a turn that is nobody's"))?;
        self.is_for_me(turn.node())?;
        self.shards.over(asked.shard(), &turn, None).await;
        Ok(Response::new(wire::TurnReply {}))
    }

    type FollowStream = Replies<wire::LeaderSays>;

    async fn follow(
        &self,
        request: Request<Streaming<wire::FollowUp>>,
    ) -> Result<Response<Self::FollowStream>, Status> {
        if self.leader_service.leading().is_none() {
            return Err(Status::failed_precondition("this node does not lead"));
        }
        let (says, replies) = mpsc::channel(AHEAD);
        tokio::spawn(serve_follower(self.leader_service.clone(), request.into_inner(), says));
        Ok(Response::new(Box::pin(ReceiverStream::new(replies))))
    }

    async fn confirm(&self, request: Request<wire::ConfirmRequest>) -> Result<Response<wire::ConfirmReply>, Status> {
        let (result, members) = match self.leader_service.confirm(request.into_inner().group()).await {
            Ok((index, members)) => (confirm_reply::Result::Index(index.0), members),
            Err(NotLeader(leader)) => (confirm_reply::Result::NotLeader(wire::NotLeader::but(leader)), Vec::new()),
        };
        Ok(Response::new(wire::ConfirmReply {
            result: Some(result),
            members: members.into_iter().map(|member| member.0).collect(),
        }))
    }

    type InboxStream = Replies<wire::InboxChunk>;

    async fn inbox(&self, request: Request<Streaming<wire::ReadInbox>>) -> Result<Response<Self::InboxStream>, Status> {
        let mut asks = request.into_inner();
        let first = asks.message().await?.ok_or_else(|| Status::invalid_argument("a reader that asks for nothing"))?;
        let open = first.open.ok_or_else(|| Status::invalid_argument("a reader that does not say of which inbox"))?;
        let replica = self.shard(open.shard())?;
        let outdated = self.when_outdated(open.shard());
        let (chunks, replies) = mpsc::channel(AHEAD);
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = outdated => {}
                () = serve_inbox(replica, open, asks, first.credit, chunks) => {}
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(replies))))
    }

    async fn retained(&self, request: Request<wire::ReadRetained>) -> Result<Response<wire::RetainedChunk>, Status> {
        let asked = request.into_inner();
        let replica = self.shard(asked.shard())?;
        tokio::select! {
            biased;
            () = self.when_outdated(asked.shard()) => Err(Status::unavailable("the disk of this node is slow")),
            page = serve_retained(replica, asked.clone()) => page.map(Response::new),
        }
    }

    type EventsStream = Replies<wire::EventsChunk>;

    async fn events(&self, request: Request<wire::EventsRequest>) -> Result<Response<Self::EventsStream>, Status> {
        let wire::EventsRequest { after, until } = request.into_inner();
        let context = self.context.clone();
        let chunks = futures_util::stream::try_unfold(after, move |after| {
            let replica = context.replica.clone();
            let groups = context.groups.clone();
            async move {
                if after >= until {
                    return Ok(None);
                }
                let read = blocking(move || replica.feed().read_raw(Seq(after), EVENTS_CHUNK)).await;
                let records =
                    read.flatten().inspect_err(|_| groups.damage().suspected.notify_one()).map_err(internal)?;
                let Some((last, _)) = records.last() else { return Ok(None) };
                let last = *last;
                let (seqs, records) = records.into_iter().unzip();
                Ok(Some((wire::EventsChunk { records, seqs }, last)))
            }
        });
        Ok(Response::new(Box::pin(chunks)))
    }

    type BackupStream = Replies<wire::BackupPart>;

    async fn backup(
        &self,
        request: Request<Streaming<wire::BackupStep>>,
    ) -> Result<Response<Self::BackupStream>, Status> {
        let mut steps = request.into_inner();
        let first = steps.message().await?.ok_or_else(|| Status::invalid_argument("a backup without a first step"))?;
        Ok(Response::new(Box::pin(take_part(self.group(first.group())?, steps))))
    }

    type FileStream = Replies<wire::FileChunk>;

    async fn file(&self, request: Request<wire::FileRequest>) -> Result<Response<Self::FileStream>, Status> {
        Ok(Response::new(Box::pin(files::serve(&self.context.files, &request.into_inner())?)))
    }

    async fn activity(&self, request: Request<wire::ActivityRequest>) -> Result<Response<wire::ActivityReply>, Status> {
        let wire::ActivityRequest { node, after, step } = request.into_inner();
        self.is_for_me(NodeId(node))?;
        Ok(Response::new(wire::ActivityReply { samples: self.replica.observer().activity(after, step) }))
    }

    type RelayStream = Replies<wire::RelayChunk>;

    async fn relay(&self, request: Request<wire::RelayRequest>) -> Result<Response<Self::RelayStream>, Status> {
        let wire::RelayRequest { node, path_and_query } = request.into_inner();
        self.is_for_me(NodeId(node))?;
        Ok(Response::new(Box::pin(self.context.relay.answer(path_and_query).await?)))
    }

    type ForwardStream = Replies<wire::ForwardAck>;

    async fn forward(
        &self,
        request: Request<Streaming<wire::ForwardFrame>>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        let mut frames = request.into_inner();
        let first = frames.message().await?.ok_or_else(|| Status::invalid_argument("a link without a beginning"))?;
        let open = first.open.ok_or_else(|| Status::invalid_argument("a link that does not say whose it is"))?;
        let (inbound, stream) = self.received.open(open);
        let replica = self.replica.clone();
        let acks = frames.map(move |frame| {
            let ack = inbound.lock().take(stream, frame?.messages, &replica);
            // Whoever still sends on this one must notice, and open another.
            ack.ok_or_else(|| Status::aborted("a later stream of this node has taken over"))
        });
        Ok(Response::new(Box::pin(acks)))
    }
}

impl Server {
    fn is_of_us(&self, asked: &wire::HelloRequest) -> Result<(), String> {
        let ours = &self.config.cluster_name;
        if asked.cluster != *ours {
            return Err(format!(
                "this node belongs to cluster {ours:?}, the caller ({}) to {:?}: correct cluster.name or cluster.peers",
                asked.name, asked.cluster
            ));
        }
        if asked.protocol != PROTOCOL {
            return Err(format!(
                "this node speaks node protocol {PROTOCOL}, the caller ({}) {}: run compatible versions",
                asked.name, asked.protocol
            ));
        }
        Ok(())
    }

    fn may_lead(&self) -> bool {
        self.leases.may_keep_connections() && !self.groups.vote_guard().is_repairing()
    }

    /// Completes when readers should turn to another replica, because this one falls behind with its disk.
    fn when_outdated(&self, shard: GroupId) -> impl Future<Output = ()> + use<> {
        let has_others = self.replica.roster().placement(shard).is_some_and(|placement| placement.members.len() > 1);
        let mut health = self.context.disk_health.subscribe();
        async move {
            // An error means that the node has stopped.
            let _ = health.wait_for(|health| health.is_sick && has_others).await;
        }
    }

    /// Whoever has lost its disk comes back as another at the same address, and must not speak for what it was.
    fn is_for_me(&self, node: NodeId) -> Result<(), Status> {
        let other = "this is another node than the one that is meant";
        if node == self.replica.me() { Ok(()) } else { Err(Status::failed_precondition(other)) }
    }

    fn group(&self, number: GroupId) -> Result<Arc<RaftGroup>, Status> {
        self.groups.get(number).ok_or_else(|| Status::unavailable(format!("group {number} does not run on this node")))
    }

    fn shard(&self, number: GroupId) -> Result<Arc<ShardReplica>, Status> {
        self.groups.shard(number).ok_or_else(|| Status::unavailable(format!("shard {number} is not on this node")))
    }

    /// A replica that is new to a formed shard has forgotten what it may have acknowledged when it was one before: until
    /// its leader has reached it, it elects nobody.
    fn refuse_empty_vote(&self, group: &RaftGroup) -> Result<(), Status> {
        let formed = self.replica.roster().placement(group.number).is_some_and(|placement| placement.formed);
        if formed && !group.has_log() {
            return Err(Status::failed_precondition("this replica is new and has nothing to vote by"));
        }
        Ok(())
    }

    /// The snapshot replaces entries whose events were never made here: they come from who sent it. They are durable
    /// before the snapshot counts, since no log is left to make them from again.
    async fn fetch_events(&self, from: &str, until: Seq) -> Result<(), Status> {
        let after = self.replica.feed().last();
        if after < until {
            let mut client = self.peers.own_client(from).map_err(internal)?;
            let mut chunks = client.events(wire::EventsRequest { after: after.0, until: until.0 }).await?.into_inner();
            while let Some(chunk) = chunks.message().await? {
                let records: Vec<_> = chunk.seqs.into_iter().zip(chunk.records).collect();
                self.on_feed(move |feed| feed.adopt(&records)).await?;
            }
            if self.replica.feed().last() < until {
                return Err(Status::unavailable("the events before the snapshot did not all come"));
            }
        }
        self.on_feed(EventFeed::sync).await
    }

    async fn on_feed(&self, change: impl FnOnce(&EventFeed) -> io::Result<()> + Send + 'static) -> Result<(), Status> {
        let replica = self.replica.clone();
        blocking(move || change(replica.feed())).await.map_err(internal)?.map_err(internal)
    }
}

/// Into a file of our own, finished only when every byte has come; `None` if a newer one is there by then.
async fn receive(
    snapshots: &Snapshots,
    first: wire::SnapshotChunk,
    mut chunks: Streaming<wire::SnapshotChunk>,
    index: LogIndex,
    expected: u64,
    described: Vec<u8>,
) -> Result<Option<SnapshotFile>, Status> {
    let snapshots = snapshots.clone();
    let mut writer = blocking(move || snapshots.begin()).await.flatten().map_err(internal)?;
    let mut length = 0;
    let mut next = Some(first);
    while let Some(chunk) = next {
        length += chunk.data.len() as u64;
        let writing = blocking(move || io::Write::write_all(&mut writer, &chunk.data).map(|()| writer));
        writer = writing.await.flatten().map_err(internal)?;
        next = chunks.message().await?;
    }
    if length != expected {
        return Err(Status::data_loss(format!("{length} of {expected} bytes of a snapshot came")));
    }
    let finished = blocking(move || writer.finish(index.0, &described)).await;
    let newest = finished.map_err(internal)?.map_err(internal)?;
    Ok((LogIndex(newest.index) == index).then(|| SnapshotFile::new(newest)))
}

/// openraft takes such a snapshot for a broken invariant and panics.
fn refuse_forged(group: &RaftGroup, last: Option<&LogId>) -> Result<(), Status> {
    match (group.metrics().last_applied, last) {
        (Some(applied), Some(last)) if last.index <= applied.index && *last > applied => {
            Err(Status::invalid_argument("a snapshot that contradicts what is committed here"))
        }
        _ => Ok(()),
    }
}

/// Until the follower goes or this node no longer leads.
async fn serve_follower(
    leader_service: Arc<LeaderService>,
    mut ups: Streaming<wire::FollowUp>,
    says: mpsc::Sender<Result<wire::LeaderSays, Status>>,
) {
    let mut barrier = leader_service.barrier();
    loop {
        let grant = tokio::select! {
            up = ups.message() => match up {
                Ok(Some(up)) => match up.ask {
                    Some(ask) => match leader_service.ask(&up).await {
                        Ok(index) => Some(wire::LeaseGrant { ask, index: index.0 }),
                        Err(_) if leader_service.leading().is_none() => return,
                        Err(_) => continue,
                    },
                    None => {
                        leader_service.report(up.node(), LogIndex(up.applied));
                        continue;
                    }
                },
                Ok(None) | Err(_) => return,
            },
            closed = barrier.changed() => {
                if closed.is_err() { return }
                None
            }
        };
        let said = wire::LeaderSays { barrier: barrier.borrow_and_update().0, grant };
        if says.send(Ok(said)).await.is_err() {
            return;
        }
    }
}

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

fn invalid(error: impl std::fmt::Display) -> Status {
    Status::invalid_argument(error.to_string())
}
