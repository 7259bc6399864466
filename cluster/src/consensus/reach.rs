//! Which of the other nodes this one reaches, and what time it is there: it asks each of them, again and again, for a sign of
//! life.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::ids::{LogTime, NodeEpoch, NodeId};
use rollcall_proto::schema::node::PingReply;
use rollcall_proto::time::BootTime;

use crate::consensus::context::NodeContext;
use crate::node::clock::{boottime, next_tick, wall_ms};

/// Questions per route lease: several may be lost before a node counts as apart.
const ASKS_PER_LEASE: u32 = 2;

/// After so much silence a node's route lease has ended. It counts from when the node last heard of a majority, which may have been
/// right before this one's next question.
pub(crate) fn end_of_lease(route_lease: Duration) -> Duration {
    route_lease + route_lease / ASKS_PER_LEASE
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Reach(Arc<Mutex<Heard>>);

#[derive(Debug, Default)]
struct Heard {
    /// When each other node that is up last answered.
    last: BTreeMap<(NodeId, NodeEpoch), BootTime>,
    /// Questions that each member has not answered.
    unanswered: BTreeMap<NodeId, u64>,
    clocks: BTreeMap<NodeId, Clocks>,
    /// The nodes that have last said that their disks are sick.
    sick_disks: BTreeSet<NodeId>,
}

/// Another node's clocks beside this one's, in milliseconds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clocks {
    /// By how much its count of the roster's time is ahead of this machine's time since boot, at least: where an answer took long, the
    /// log's time would run ahead by a guess.
    log: i64,
    /// By how much its wall clock is ahead of this one's.
    pub wall: i64,
}

impl Clocks {
    /// What it would say now of the roster's time.
    pub(crate) fn log_time(self) -> LogTime {
        LogTime((boottime().as_millis() as i64 + self.log).max(0) as u64)
    }

    /// Compares the clocks by an answer to a question sent at `asked`. The wall clock is estimated as if the answer was given half-way.
    fn of(reply: &PingReply, asked: BootTime) -> Option<Clocks> {
        let now = boottime();
        let half = (boottime().since(asked) / 2).as_millis() as i64;
        let is_told = reply.log_time != 0 && reply.wall != 0;
        is_told.then(|| Clocks {
            log: reply.log_time as i64 - now.as_millis() as i64,
            wall: reply.wall as i64 + half - wall_ms() as i64,
        })
    }
}

impl Reach {
    /// Those that have been silent for longer than `silence`.
    pub(crate) fn apart(&self, silence: Duration) -> Vec<NodeId> {
        let now = boottime();
        let heard = self.0.lock();
        heard.last.iter().filter(|(_, heard)| now > **heard + silence).map(|((node, _), _)| *node).collect()
    }

    /// How long another node has not answered, if it is up, and how many questions it has not answered in all.
    pub(crate) fn of(&self, node: NodeId) -> (Option<Duration>, u64) {
        let heard = self.0.lock();
        let last = heard.last.iter().find(|((of, _), _)| *of == node);
        let silence = last.map(|(_, last)| boottime().since(*last));
        (silence, heard.unanswered.get(&node).copied().unwrap_or_default())
    }

    /// As of its last answer.
    pub(crate) fn has_sick_disk(&self, node: NodeId) -> bool {
        self.0.lock().sick_disks.contains(&node)
    }

    /// As of its last answer.
    pub(crate) fn clocks_of(&self, node: NodeId) -> Option<Clocks> {
        self.0.lock().clocks.get(&node).copied()
    }

    pub(crate) async fn keep(self, context: Arc<NodeContext>) {
        loop {
            for (node, epoch, address) in self.others(&context) {
                tokio::spawn(self.clone().ask(context.clone(), node, epoch, address));
            }
            next_tick(context.config.route_lease / ASKS_PER_LEASE).await;
        }
    }

    /// The other nodes that are up. One that has just come up counts as heard.
    fn others(&self, context: &NodeContext) -> Vec<(NodeId, NodeEpoch, String)> {
        let roster = context.replica.roster();
        let others = roster.nodes().filter(|node| node.id() != context.replica.me());
        let current = others.filter(|node| roster.is_current(node.id(), node.epoch()));
        let found: Vec<_> = current.map(|node| (node.id(), node.epoch(), node.rpc_address.clone())).collect();
        let mut heard = self.0.lock();
        heard.unanswered.retain(|known, _| roster.node(*known).is_some());
        heard.clocks.retain(|known, _| roster.node(*known).is_some());
        heard.sick_disks.retain(|known| found.iter().any(|(node, ..)| node == known));
        drop(roster);
        heard.last.retain(|known, _| {
            let is_there = found.iter().any(|(node, epoch, _)| (*node, *epoch) == *known);
            if !is_there {
                // It says so anew when it is back.
                context.space.note(known.0, false);
            }
            is_there
        });
        for (node, epoch, _) in &found {
            heard.last.entry((*node, *epoch)).or_insert_with(boottime);
        }
        found
    }

    async fn ask(self, context: Arc<NodeContext>, node: NodeId, epoch: NodeEpoch, address: String) {
        let asked = boottime();
        let answer = context.peers.ping(node, &address, context.config.route_lease).await;
        let mut heard = self.0.lock();
        let Some(reply) = answer else {
            *heard.unanswered.entry(node).or_default() += 1;
            return;
        };
        if reply.sick_disk {
            heard.sick_disks.insert(node);
        } else {
            heard.sick_disks.remove(&node);
        }
        if let Some(clocks) = Clocks::of(&reply, asked) {
            heard.clocks.insert(node, clocks);
        }
        if let Some(last) = heard.last.get_mut(&(node, epoch)) {
            *last = boottime();
            context.space.note(node, reply.short_of_disk);
        }
    }
}
