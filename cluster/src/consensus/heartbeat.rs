//! The one timer of all Raft groups. Each node tells every other one which groups it leads there, and hears which of them follow
//! it. While all members of an idle group hear of each other in this way, Raft itself is silent: an idle node has one heartbeat
//! for every other node, however many groups it is in. A group that is in use has Raft's own heartbeats besides, which compare
//! the logs.
//!
//! Nothing is decided by it. openraft's timer, which looks five times as often, runs only where no leader is known to be alive: an
//! election begins with it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use rollcall_proto::ids::{GroupId, NodeId};
use rollcall_proto::schema::node::{AppendRequest, Heartbeat, Led, append_reply};
use rollcall_proto::time::BootTime;
use tokio::time::timeout;

use super::groups::{Groups, RaftGroup};
use super::liveness::Members;
use crate::node::clock::{boottime, next_tick};
use crate::transport::peers::Peers;

/// Between two looks while this node is the only member of all its groups.
const ALONE: Duration = Duration::from_secs(1);

/// Groups by number, each with the term that its leader leads in.
type Terms = BTreeSet<(GroupId, u64)>;

/// What is to be sent now.
#[derive(Default)]
struct Round {
    /// The groups that this node leads, by the other nodes that are in them, with their addresses.
    led: BTreeMap<NodeId, (String, Terms)>,
    /// Those that need Raft's own heartbeat.
    awake: Vec<Arc<RaftGroup>>,
    /// Whether another node leads a group, or nobody does.
    waits: bool,
}

pub(crate) struct Heartbeats {
    groups: Arc<Groups>,
    peers: Peers,
    every: Duration,
    /// For as long as `cluster.election`, at least, an answer counts.
    patience: Duration,
    /// What each node has answered last, and when that answer arrived.
    answers: Mutex<BTreeMap<NodeId, (BootTime, Terms)>>,
}

impl Heartbeats {
    pub(crate) fn new(groups: Arc<Groups>, peers: Peers, every: Duration, patience: Duration) -> Arc<Self> {
        Arc::new(Heartbeats { groups, peers, every, patience, answers: Mutex::default() })
    }

    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            let now = boottime();
            let mut round = Round::default();
            for group in self.groups.all() {
                self.look(group, now, &mut round);
            }
            self.answers.lock().retain(|node, _| round.led.contains_key(node));
            let is_alone = round.led.is_empty() && !round.waits;
            for (node, (address, terms)) in round.led {
                tokio::spawn(self.clone().send(node, address, terms));
            }
            let beats = round.awake.iter().map(async |group| group.raft.trigger().heartbeat().await);
            // Where Raft is too busy to take one, the next will do.
            let _ = timeout(self.every, join_all(beats)).await;
            next_tick(if is_alone { ALONE } else { self.every }).await;
        }
    }

    fn look(&self, group: Arc<RaftGroup>, now: BootTime, round: &mut Round) {
        group.update_candidacy();
        let metrics = group.raft.metrics();
        let metrics = metrics.borrow_watched();
        let term = metrics.current_term;
        let leads = metrics.state == ServerState::Leader;
        group.raft.runtime_config().tick(!leads && !group.liveness.is_led(term, now));
        if !leads {
            round.waits = true;
            return;
        }
        let me = self.groups.me();
        let membership = metrics.membership_config.membership();
        let others: BTreeMap<_, _> = membership.nodes().filter(|(node, _)| **node != me).collect();
        if others.is_empty() {
            return;
        }
        if group.liveness.is_handed_over(term) || !membership.voter_ids().any(|voter| voter == me) {
            // Somebody else has to be elected: nobody is told that this leader is alive.
            round.awake.push(group.clone());
            return;
        }
        let answers = self.answers.lock();
        let mut followers = BTreeSet::new();
        for (node, member) in others {
            let (_, terms) = round.led.entry(*node).or_insert_with(|| (member.rpc_address.clone(), Terms::new()));
            terms.insert((group.number, term));
            let follows =
                |(at, terms): &(BootTime, Terms)| now < *at + self.patience && terms.contains(&(group.number, term));
            if answers.get(node).is_some_and(follows) {
                followers.insert(*node);
            }
        }
        let all = membership.nodes().map(|(node, _)| *node).collect();
        let members = Members { all, voters: membership.get_joint_config() };
        let is_followed = group.liveness.count(me, &members, &followers, now);
        if !(is_followed && group.liveness.is_idle(self.patience, now)) {
            round.awake.push(group.clone());
        }
    }

    async fn send(self: Arc<Self>, node: NodeId, address: String, terms: Terms) {
        let Ok(trunk) = self.peers.trunk(&self.groups.addresses().of_member(node, &address)) else { return };
        let led = terms.iter().map(|(group, term)| Led { group: group.0, term: *term }).collect();
        let heartbeat = Some(Heartbeat { from: self.groups.me().0, led });
        let request = AppendRequest { to: node.0, heartbeat, ..AppendRequest::default() };
        let Ok(Ok(reply)) = timeout(2 * self.patience, trunk.ask(request)).await else { return };
        if let Some(append_reply::Result::Follows(follows)) = reply.result {
            let followed: Terms = follows.led.iter().map(|led| (led.group(), led.term)).collect();
            for (group, term) in &followed {
                self.groups.get(*group).inspect(|group| group.answered.note_arrival(node, *term));
            }
            self.answers.lock().insert(node, (boottime(), followed));
        }
    }
}

/// Another node's heartbeat has come: returns those of the groups that follow it here.
pub(crate) fn follow(groups: &Groups, heartbeat: &Heartbeat) -> Vec<Led> {
    let from = heartbeat.from();
    let now = boottime();
    let follows = |led: &&Led| {
        let Some(group) = groups.get(led.group()) else { return false };
        let metrics = group.raft.metrics();
        let is_leader = {
            let metrics = metrics.borrow_watched();
            metrics.current_leader == Some(from) && metrics.current_term == led.term && metrics.running_state.is_ok()
        };
        let relies = is_leader && group.liveness.rely(led.term, now);
        if relies {
            group.raft.runtime_config().tick(false);
        }
        relies
    };
    heartbeat.led.iter().filter(follows).copied().collect()
}
