//! Wills on their way to everyone: the roster's leader fires those that are due, has retained ones committed by their
//! shards, brings published ones into inboxes, and forgets those that everyone has. Each step can be repeated.

use std::sync::Arc;
use std::time::Duration;

use rollcall_proto::ids::{GroupId, LogIndex, LogTime};
use rollcall_proto::message::Message;
use rollcall_proto::schema::roster::{DeliveredWills, DropWills, FireWills, MatchWills, WillId, command};
use rollcall_proto::schema::shard::{self, Enqueue, Origin, OriginKind, Retain, ShardTargets};
use rollcall_state::message::{from_body, with_nonce, with_retained_at};
use rollcall_state::roster::PendingWill;
use rollcall_state::roster::level::LAST_WORD;
use rollcall_state::targets::{Gathering, add};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::cluster::durable::nonce_for;
use crate::consensus::leader_service::LeaderService;
use crate::consensus::propose::Proposals;
use crate::consensus::unavailable::Unavailable;
use crate::node::config::Config;
use crate::replica::Replica;
use crate::shard::Shards;

/// Between two looks at what is due.
const LOOK: Duration = Duration::from_millis(100);
/// Wills of one command.
const BATCH: usize = 1_000;

pub(crate) struct Executor {
    pub config: Arc<Config>,
    pub replica: Arc<Replica>,
    pub leader_service: Arc<LeaderService>,
    pub proposals: Proposals,
    pub shards: Arc<Shards>,
    pub barrier: watch::Receiver<LogIndex>,
}

impl Executor {
    pub(crate) async fn run(self) {
        // The term this node has led in, and the last will that is in all inboxes it is for.
        let mut term = 0;
        let mut delivered = 0;
        let mut pace = self.replica.pace(LOOK);
        loop {
            let has_work = self.replica.roster().has_undelivered_wills();
            // Somebody who comes back may wait for the will that was left.
            tokio::select! {
                () = pace.next_look(has_work) => {}
                () = self.replica.wills_fired() => {}
            }
            match self.leader_service.leading() {
                Some(leading) if leading == term => {}
                Some(leading) => (term, delivered) = (leading, self.replica.roster().wills_delivered()),
                None => continue,
            }
            let now = self.replica.clock().now();
            if let Err(error) = self.carry(now, &mut delivered).await {
                tracing::warn!(%error, "wills have to wait");
            }
        }
    }

    async fn carry(&self, now: LogTime, delivered: &mut u64) -> Result<(), Unavailable> {
        self.fire_due(now).await?;
        self.commit_retained().await?;
        self.fill_inboxes(delivered).await?;
        self.tell_delivered(*delivered).await?;
        self.drop_delivered(*delivered).await
    }

    async fn fire_due(&self, now: LogTime) -> Result<(), Unavailable> {
        // The log's time may be behind: what it does not find due is due at a later look.
        let wills = self.replica.roster().due_wills(now, BATCH);
        if wills.is_empty() {
            return Ok(());
        }
        self.proposals.ask(command::Kind::FireWills(FireWills { wills })).await.map(|_| ())
    }

    /// A retained message is matched only after its shard has committed it.
    async fn commit_retained(&self) -> Result<(), Unavailable> {
        let firing: Vec<Arc<PendingWill>> = self.replica.roster().firing().take(BATCH).cloned().collect();
        if firing.is_empty() {
            return Ok(());
        }
        let mut answers = Vec::with_capacity(firing.len());
        for will in firing {
            let Some(message) = from_body(will.will.message.clone(), None) else { continue };
            let shard = self.replica.roster().shard_of(&message.topic);
            let retain = Retain {
                message: will.will.message.clone(),
                expires_in: will.will.expires_in,
                origin: Some(origin_of(&will)),
                limits: self.config.retained_limits_of(&self.replica.roster()),
            };
            answers.push((will.id(), self.shards.retain(shard, retain, 0)));
        }
        let mut wills = Vec::with_capacity(answers.len());
        let mut turns = Vec::with_capacity(answers.len());
        for (id, answer) in answers {
            match answer.await {
                Ok(answer) => {
                    wills.push(WillId { retained_at: answer.index.0, ..id });
                    turns.extend(answer.turn);
                }
                // Those who are subscribed get it all the same.
                Err(Unavailable::TooManyRetained) => wills.push(id),
                Err(error) => return Err(error),
            }
        }
        let matched = self.proposals.ask(command::Kind::MatchWills(MatchWills { wills })).await?;
        let mut barrier = self.barrier.clone();
        let longest = self.config.route_lease;
        tokio::spawn(async move {
            // Until every node has given them to its clients; who is out of touch longer has no say.
            drop(timeout(longest, barrier.wait_for(|index| *index >= matched.index)).await);
            drop(turns);
        });
        Ok(())
    }

    /// Live sessions were given it as it was matched; persistent ones find it in their inboxes, once.
    async fn fill_inboxes(&self, delivered: &mut u64) -> Result<(), Unavailable> {
        let matched: Vec<Arc<PendingWill>> =
            self.replica.roster().matched_after(*delivered).take(BATCH).cloned().collect();
        let mut answers = Vec::new();
        for will in &matched {
            let Some(message) = from_body(will.will.message.clone(), None) else { continue };
            for ShardTargets { shard, targets } in self.targets(&message) {
                let body = with_retained_at(&will.will.message, will.retained_at);
                let enqueue = Enqueue {
                    message: with_nonce(&body, nonce_for(&self.replica, &targets)),
                    targets,
                    expires_in: will.will.expires_in,
                    origin: Some(origin_of(will)),
                    copy_as_of: 0,
                };
                answers.push(self.shards.submit(GroupId(shard), shard::command::Kind::Enqueue(enqueue)));
            }
        }
        for answer in answers {
            answer.await?;
        }
        if let Some(last) = matched.last() {
            *delivered = last.number;
        }
        Ok(())
    }

    async fn tell_delivered(&self, up_to: u64) -> Result<(), Unavailable> {
        let is_news = {
            let roster = self.replica.roster();
            roster.level() >= LAST_WORD && roster.wills_delivered() < up_to
        };
        if !is_news {
            return Ok(());
        }
        self.proposals.ask(command::Kind::DeliveredWills(DeliveredWills { up_to })).await.map(|_| ())
    }

    fn targets(&self, message: &Message) -> Vec<ShardTargets> {
        let mut gathering = Gathering::default();
        let mut shared = Vec::new();
        self.replica.routes().for_each_match(&message.topic, |route| {
            gathering.add(route);
            let members = route.shared.values().filter_map(|group| group.of_will(message));
            shared.extend(members.filter_map(|(client_id, member)| member.target(client_id, message)));
        });
        let roster = self.replica.roster();
        let mut targets = gathering.finish(|client_id| roster.shard_of(client_id)).of(message);
        for target in shared {
            add(&mut targets, roster.shard_of(&target.client_id), target);
        }
        targets
    }

    /// A node that has not applied a match for `cluster.node_timeout` has no lease from after it: its connections are
    /// closed, and nobody there misses the will if a snapshot takes it past the match.
    async fn drop_delivered(&self, delivered: u64) -> Result<(), Unavailable> {
        let longest = self.config.node_timeout.as_millis() as u64;
        let numbers: Vec<u64> = {
            let roster = self.replica.roster();
            let old = roster
                .matched_after(0)
                .take_while(|will| will.number <= delivered && will.matched_at.after(longest) <= roster.time());
            old.take(BATCH).map(|will| will.number).collect()
        };
        if numbers.is_empty() {
            return Ok(());
        }
        self.proposals.ask(command::Kind::DropWills(DropWills { numbers })).await.map(|_| ())
    }
}

fn origin_of(will: &PendingWill) -> Origin {
    Origin {
        kind: OriginKind::Will.into(),
        client_id: will.client_id.to_string(),
        incarnation: 0,
        number: will.epoch.0,
    }
}
