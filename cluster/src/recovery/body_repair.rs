//! Verifies the files of message bodies in the background, and repairs damaged ones.
//!
//! A body has the same id on every replica, so a repair needs only what is unreadable and still in use. It searches the
//! damaged file itself, asks the other replicas, and replays the local log. What none of these has is given up.

mod discard;
mod replay;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rollcall_schema::ids::NodeId;
use rollcall_schema::node::{ReadBodiesReply, ReadBodiesRequest};
use rollcall_util::retry::Backoff;
use tokio::time::{Instant, sleep, timeout};

use super::scrub::PASS_INTERVAL;
use crate::consensus::group_labels::group_name;
use crate::consensus::groups::{RaftGroup, RaftGroups};
use crate::node::blocking::run_blocking;
use crate::node::config::ClusterNodeConfig;
use crate::replica::RosterReplica;
use crate::replica::shard::ShardReplica;
use crate::shard::ShardRouter;
use crate::transport::peers::PeerConnections;
use discard::{LossEvidence, LossTracker, discard_bodies};
use replay::rebuild_bodies;

/// The name under which damage to body files is reported.
const BODY_FILES_LABEL: &str = "the message store";
/// The first pause between two attempts to repair. It doubles up to [`MAX_RETRY_INTERVAL`].
const FIRST_RETRY_INTERVAL: Duration = Duration::from_millis(100);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// A reply ends with the body that reaches this size.
const MAX_REPLY_BYTES: usize = 4 << 20;
const READ_BODIES_TIMEOUT: Duration = Duration::from_secs(10);

/// Answers another replica's request for bodies.
pub(crate) async fn serve_bodies(replica: Arc<ShardReplica>, ids: Vec<u64>) -> io::Result<ReadBodiesReply> {
    // This comes first, so that the reply cannot claim to be past a body which arrives during the read.
    let next_body_id = replica.shard().bodies().next_id();
    let found = run_blocking(move || replica.read_bodies(&ids, MAX_REPLY_BYTES)).await??;
    let (ids, bodies) = found.into_iter().unzip();
    Ok(ReadBodiesReply { ids, bodies, next_body_id })
}

/// Verifies one file after the other at `disk.scrub_rate`, for ever.
pub(crate) async fn scrub_body_files(config: Arc<ClusterNodeConfig>, groups: Arc<RaftGroups>) {
    let storage = groups.bodies();
    let mut previous: Option<PathBuf> = None;
    loop {
        if previous.is_none() {
            sleep(PASS_INTERVAL).await;
        }
        let file = storage.store.next_file(previous.as_deref());
        previous = file.as_ref().map(|file| file.path().to_owned());
        let Some(file) = file else { continue };
        let size_bytes = file.size_bytes();
        if let Err(error) = run_blocking(move || file.verify()).await.flatten() {
            tracing::debug!(%error, "failed to verify a file of messages");
            storage.report_read_error(&error);
        }
        sleep(Duration::from_secs_f64(size_bytes as f64 / config.scrub_bytes_per_second as f64)).await;
    }
}

/// The state of the search for the live bodies that one file has lost.
struct BodySearch {
    /// The size of each body that has not been found yet, by id.
    missing: BTreeMap<u64, usize>,
    found: BTreeMap<u64, Bytes>,
}

impl BodySearch {
    fn add(&mut self, bodies: impl IntoIterator<Item = (u64, Bytes)>) {
        for (id, body) in bodies {
            if self.missing.get(&id) == Some(&body.len()) {
                self.missing.remove(&id);
                self.found.insert(id, body);
            }
        }
    }
}

/// The task that replaces each damaged file once a read has found it.
pub(crate) struct BodyRepairTask {
    config: Arc<ClusterNodeConfig>,
    replica: Arc<RosterReplica>,
    groups: Arc<RaftGroups>,
    peers: PeerConnections,
    shards: Arc<ShardRouter>,
    losses: LossTracker,
}

impl BodyRepairTask {
    pub(crate) fn new(
        config: Arc<ClusterNodeConfig>,
        replica: Arc<RosterReplica>,
        groups: Arc<RaftGroups>,
        peers: PeerConnections,
        shards: Arc<ShardRouter>,
    ) -> Self {
        BodyRepairTask { config, replica, groups, peers, shards, losses: LossTracker::default() }
    }

    pub(crate) async fn run(mut self) {
        let groups = self.groups.clone();
        loop {
            let mut backoff = Backoff::new(FIRST_RETRY_INTERVAL, MAX_RETRY_INTERVAL);
            while let Some(path) = groups.bodies().store.find_damaged() {
                groups.damage().record_damage(BODY_FILES_LABEL, format_args!("{} is damaged", path.display()));
                let mut has_progressed = false;
                for group in groups.all() {
                    has_progressed |= self.repair_group(&group).await;
                }
                if has_progressed {
                    backoff.reset();
                }
                sleep(backoff.next_delay()).await;
            }
            for replica in groups.all().iter().filter_map(|group| groups.shard(group.group_id)) {
                replica.clear_partial_repairs();
            }
            self.losses = LossTracker::default();
            groups.damage().record_repair(BODY_FILES_LABEL);
            // The first round comes without a notification, because the start has marked the truncated files.
            groups.bodies().damage_found.notified().await;
        }
    }

    /// Replaces the damaged files that a group uses. Returns whether it has replaced any.
    async fn repair_group(&mut self, group: &RaftGroup) -> bool {
        let Some(replica) = self.groups.shard(group.group_id) else { return false };
        let mut has_replaced = false;
        let mut from = 0;
        while let Some(ids) = replica.next_damaged_range(from) {
            from = ids.start + 1;
            match self.repair_file(group, &replica, ids).await {
                Ok(()) => has_replaced = true,
                Err(error) => {
                    let group = group_name(group.group_id);
                    tracing::warn!(group, %error, "failed to repair a file of messages; will retry");
                }
            }
        }
        // The damaged file is deleted once the snapshot no longer refers to it.
        if (has_replaced || from == 0) && self.snapshot_has_damaged_file(group) {
            // This fails only if the shard has moved away, or the node is stopping.
            let _ = group.raft.trigger().snapshot().await;
        }
        has_replaced
    }

    fn snapshot_has_damaged_file(&self, group: &RaftGroup) -> bool {
        let listed = group.snapshots.latest().and_then(|snapshot| snapshot.body_files);
        let files = listed.and_then(|listed| self.groups.bodies().store.set_of(&listed).ok());
        files.is_some_and(|files| files.ranges(u64::MAX).any(|(_, file)| file.is_damaged()))
    }

    async fn repair_file(&mut self, group: &RaftGroup, replica: &Arc<ShardReplica>, ids: Range<u64>) -> io::Result<()> {
        let first_id = ids.start;
        let reader = replica.clone();
        let mut search = run_blocking(move || {
            let mut search = BodySearch { missing: reader.unreadable_bodies(ids), found: BTreeMap::new() };
            search.add(reader.salvage_bodies(&search.missing)?);
            io::Result::Ok(search)
        })
        .await??;
        let next_body_ids = self.fetch(group, &mut search).await;
        if !search.missing.is_empty() {
            search.add(rebuild_bodies(group, search.missing.clone()).await?);
        }
        // The rewrite may have to wait for lost bodies or for disk space. Deliveries need not.
        replica.keep_fetched(&search.found);
        if !search.missing.is_empty() {
            self.give_up_if_lost(replica, first_id, search.missing.into_keys().collect(), next_body_ids).await?;
        }
        let _file_guard = group.file_lock.lock().await;
        let replica = replica.clone();
        run_blocking(move || replica.repair_file(first_id, &search.found)).await?
    }

    /// Gives up the missing bodies of the file that begins at `first_id`, or fails with the reason to wait. `next_body_ids`
    /// is the result of [`Self::fetch`].
    async fn give_up_if_lost(
        &mut self,
        replica: &Arc<ShardReplica>,
        first_id: u64,
        missing_ids: BTreeSet<u64>,
        next_body_ids: Option<BTreeMap<NodeId, u64>>,
    ) -> io::Result<()> {
        let count = missing_ids.len();
        let Some(mut lagging_replicas) = next_body_ids else {
            return Err(io::Error::other(format!(
                "{count} of its messages may be on a replica that does not respond: start that node, or remove it"
            )));
        };
        // A file that someone has moved may come back intact.
        if let Some(path) = replica.path_of_missing_file(first_id) {
            return Err(io::Error::other(format!(
                "no other replica has sent {count} of its messages, and {} does not exist: bring it back, or create it \
                 empty to give them up",
                path.display()
            )));
        }
        lagging_replicas.retain(|_, next_body_id| missing_ids.last() >= Some(next_body_id));
        let evidence = LossEvidence { missing_ids: missing_ids.clone(), lagging_replicas };
        if !self.losses.confirms((replica.shard_id(), first_id), evidence, Instant::now()) {
            return Err(io::Error::other(format!(
                "no other replica has sent {count} of its messages, which are given up unless one does so soon"
            )));
        }
        discard_bodies(&self.config, &self.replica, &self.shards, replica, missing_ids).await
    }

    /// Asks all other members for the missing bodies, until it has all or none sends more. If they have all answered the last
    /// request without a body, returns the next body id of each.
    async fn fetch(&self, group: &RaftGroup, search: &mut BodySearch) -> Option<BTreeMap<NodeId, u64>> {
        'request: while !search.missing.is_empty() {
            let ids: Vec<u64> = search.missing.keys().copied().collect();
            let others = self.other_members(group);
            let mut replies: FuturesUnordered<_> =
                others.iter().map(async |node| (*node, self.request(group, *node, &ids).await)).collect();
            let mut next_body_ids = BTreeMap::new();
            while let Some((node, reply)) = replies.next().await {
                let Some(reply) = reply else { continue };
                search.add(reply.ids.into_iter().zip(reply.bodies));
                if search.missing.len() < ids.len() {
                    continue 'request;
                }
                next_body_ids.insert(node, reply.next_body_id);
            }
            return (next_body_ids.len() == others.len()).then_some(next_body_ids);
        }
        None
    }

    /// Returns the members that may have a body. One that was removed while it is down will never answer, and the shard
    /// cannot replace it until the damage is repaired.
    fn other_members(&self, group: &RaftGroup) -> Vec<NodeId> {
        let members = group.members();
        let roster = self.replica.roster();
        let is_gone = |node: NodeId| {
            roster.nodes().was_removed(node)
                || (roster.nodes().is_down(node) && roster.nodes().get(node).is_some_and(|record| record.leaving))
        };
        members.into_keys().filter(|node| *node != self.replica.node_id() && !is_gone(*node)).collect()
    }

    async fn request(&self, group: &RaftGroup, node: NodeId, ids: &[u64]) -> Option<ReadBodiesReply> {
        let mut client = self.peers.dedicated_client(node, &group.address_of(node)?).ok()?;
        let request = ReadBodiesRequest { to: node.0, shard: group.group_id.0, ids: ids.to_vec() };
        Some(timeout(READ_BODIES_TIMEOUT, client.read_bodies(request)).await.ok()?.ok()?.into_inner())
    }
}
