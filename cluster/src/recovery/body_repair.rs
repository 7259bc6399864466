//! Verifies the files of message bodies in the background, and repairs damaged ones with the bodies of other replicas.
//!
//! A body has the same id on every replica, so a repair fetches only what is lost and still needed. Nothing is ever given
//! up: if no replica has a body, its file stays damaged until the message leaves its queues.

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
use tokio::time::{sleep, timeout};

use super::scrub::PASS_INTERVAL;
use crate::consensus::context::NodeContext;
use crate::consensus::groups::{RaftGroup, group_name};
use crate::node::blocking::run_blocking;
use crate::replica::shard::ShardReplica;

/// The name under which damage to body files is reported.
const BODY_FILES_LABEL: &str = "the message store";
/// The first pause between two attempts to repair. It doubles up to [`MAX_RETRY_INTERVAL`].
const FIRST_RETRY_INTERVAL: Duration = Duration::from_millis(100);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// A reply ends with the body that reaches this size.
const MAX_REPLY_BYTES: usize = 4 << 20;
/// How many topics and queues the log names for the messages that cannot be repaired.
const MAX_NAMED_HOLDERS: usize = 10;
const READ_BODIES_TIMEOUT: Duration = Duration::from_secs(10);

/// Answers another replica's request for bodies.
pub(crate) async fn serve_bodies(replica: Arc<ShardReplica>, ids: Vec<u64>) -> io::Result<ReadBodiesReply> {
    let found = run_blocking(move || replica.read_bodies(&ids, MAX_REPLY_BYTES)).await??;
    let (ids, bodies) = found.into_iter().unzip();
    Ok(ReadBodiesReply { ids, bodies })
}

/// Verifies one file after the other at `disk.scrub_rate`, for ever.
pub(crate) async fn scrub_body_files(context: Arc<NodeContext>) {
    let storage = context.groups.bodies();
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
        sleep(Duration::from_secs_f64(size_bytes as f64 / context.config.scrub_bytes_per_second as f64)).await;
    }
}

/// The task that replaces each damaged file once a read has found it.
pub(crate) struct BodyRepairTask(pub Arc<NodeContext>);

impl BodyRepairTask {
    pub(crate) async fn run(self) {
        let groups = &self.0.groups;
        loop {
            groups.bodies().damage_found.notified().await;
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
            groups.damage().record_repair(BODY_FILES_LABEL);
        }
    }

    /// Replaces the damaged files that a group uses. Returns whether it has replaced any.
    async fn repair_group(&self, group: &RaftGroup) -> bool {
        let Some(replica) = self.0.groups.shard(group.group_id) else { return false };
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
        let files = listed.and_then(|listed| self.0.groups.bodies().store.set_of(&listed).ok());
        files.is_some_and(|files| files.ranges(u64::MAX).any(|(_, file)| file.is_damaged()))
    }

    async fn repair_file(&self, group: &RaftGroup, replica: &Arc<ShardReplica>, ids: Range<u64>) -> io::Result<()> {
        let first_id = ids.start;
        let reader = replica.clone();
        let lost = run_blocking(move || reader.unreadable_bodies(ids)).await?;
        let (fetched, have_all_replied) = self.fetch(group, &lost).await;
        let missing: BTreeSet<u64> = lost.into_keys().filter(|id| !fetched.contains_key(id)).collect();
        if !missing.is_empty() {
            replica.keep_fetched(&fetched);
            if have_all_replied {
                replica.mark_lost(&missing);
            }
            let count = missing.len();
            let shard = replica.shard().clone();
            let is_missing = move |id| missing.contains(&id);
            let (topics, inboxes) = run_blocking(move || shard.holders_of(is_missing, MAX_NAMED_HOLDERS)).await?;
            return Err(io::Error::other(format!(
                "no other replica has sent {count} of its messages, so this shard can be neither copied nor backed up. \
                 To give them up, replace the retained messages on {topics:?} and purge the queues {inboxes:?}"
            )));
        }
        let _file_guard = group.file_lock.lock().await;
        let replica = replica.clone();
        run_blocking(move || replica.repair_file(first_id, &fetched)).await?
    }

    /// Asks all other members for the bodies with these ids and sizes, until it has all or none sends more. Also
    /// returns whether every request was answered.
    async fn fetch(&self, group: &RaftGroup, wanted: &BTreeMap<u64, usize>) -> (BTreeMap<u64, Bytes>, bool) {
        let mut fetched = BTreeMap::new();
        let mut have_all_replied = true;
        while fetched.len() < wanted.len() {
            let count_before = fetched.len();
            let missing: Vec<u64> = wanted.keys().copied().filter(|id| !fetched.contains_key(id)).collect();
            let others = group.members().into_keys().filter(|node| *node != self.0.replica.node_id());
            let mut replies: FuturesUnordered<_> = others.map(|node| self.request(group, node, &missing)).collect();
            while fetched.len() == count_before {
                let Some(reply) = replies.next().await else { return (fetched, have_all_replied) };
                have_all_replied &= reply.is_some();
                let bodies = reply.into_iter().flat_map(|reply| reply.ids.into_iter().zip(reply.bodies));
                fetched.extend(bodies.filter(|(id, body)| wanted.get(id) == Some(&body.len())));
            }
        }
        (fetched, have_all_replied)
    }

    async fn request(&self, group: &RaftGroup, node: NodeId, ids: &[u64]) -> Option<ReadBodiesReply> {
        let mut client = self.0.peers.dedicated_client(node, &group.address_of(node)?).ok()?;
        let request = ReadBodiesRequest { to: node.0, shard: group.group_id.0, ids: ids.to_vec() };
        Some(timeout(READ_BODIES_TIMEOUT, client.read_bodies(request)).await.ok()?.ok()?.into_inner())
    }
}
