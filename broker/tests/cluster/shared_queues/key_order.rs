//! With the strategies `client` and `topic`, the messages of a key are with one member at a time, in order.

use std::collections::VecDeque;

use rollcall_proto::packet::{Publish, QoS};
use rollcall_testkit::client::{RawClient, next_message_of_any};
use rollcall_testkit::cluster::TestCluster;
use serde_json::json;

use super::NO_ACK_TIMEOUT;
use super::group::{
    TestGroup, ack_until_received, expect_and_ack, expect_without_ack, number_of, user_property, with_window,
};
use crate::PROFILE;

/// Message number `n` has the key `n % KEY_COUNT`.
const KEY_COUNT: usize = 5;
/// How many messages a member of a [`CheckedPool`] leaves unacknowledged. Its window is larger.
const HELD_MESSAGES: usize = 2;

async fn start_cluster() -> TestCluster {
    PROFILE.start_with(3, &[NO_ACK_TIMEOUT, "shared.strategy=topic"]).await
}

#[apply(simulated!)]
async fn order_per_client_holds_while_members_and_publishers_move() {
    assert_order_holds_while_members_and_publishers_move(&start_cluster().await, "client").await;
}

#[apply(simulated!)]
async fn order_per_topic_holds_while_members_and_publishers_move() {
    assert_order_holds_while_members_and_publishers_move(&start_cluster().await, "topic").await;
}

/// Members that acknowledge late, and check every delivery for order and exclusivity.
#[derive(Default)]
struct CheckedPool {
    members: Vec<RawClient>,
    /// The unacknowledged messages of each member, oldest first.
    held: Vec<VecDeque<Publish>>,
    /// How many messages of each key were acknowledged.
    acknowledged: [usize; KEY_COUNT],
}

impl CheckedPool {
    fn add(&mut self, member: RawClient) {
        self.members.push(member);
        self.held.push(VecDeque::new());
    }

    /// Closes the oldest member's connection, after the broker has read its acknowledgements.
    async fn crash_oldest(&mut self) {
        self.members.remove(0).ping().await;
        self.held.remove(0);
    }

    /// Receives until `total` messages are acknowledged or held.
    async fn receive_until(&mut self, total: usize) {
        while self.acknowledged.iter().sum::<usize>() + self.held.iter().flatten().count() < total {
            let (member, message) = next_message_of_any(&mut self.members).await;
            self.check_delivery(member, number_of(&message));
            // The key of a retried message waits for its acknowledgement.
            let kept = if user_property(&message, "delivery-count").is_some() { 0 } else { HELD_MESSAGES };
            self.held[member].push_back(message);
            while self.held[member].len() > kept {
                let oldest = self.held[member].pop_front().expect("the member holds messages");
                self.acknowledged[number_of(&oldest) % KEY_COUNT] += 1;
                self.members[member].acknowledge(oldest).await;
            }
        }
    }

    fn check_delivery(&self, member: usize, number: usize) {
        let key = number % KEY_COUNT;
        let client_id = self.members[member].client_id();
        let held_by =
            |member: usize| self.held[member].iter().filter(|held| number_of(held) % KEY_COUNT == key).count();
        let other_holder = (0..self.members.len()).find(|&other| other != member && held_by(other) > 0);
        assert_eq!(other_holder, None, "{client_id} got {number} while another member held its key");
        let expected = (self.acknowledged[key] + held_by(member)) * KEY_COUNT + key;
        assert_eq!(number, expected, "{client_id} got a message out of order");
    }
}

async fn assert_order_holds_while_members_and_publishers_move(cluster: &TestCluster, strategy: &str) {
    const ROUNDS: usize = 6;
    const MESSAGES_PER_ROUND: usize = 8 * KEY_COUNT;
    let group = TestGroup::declared(cluster, strategy, json!({ "strategy": strategy })).await;
    let mut pool = CheckedPool::default();
    for round in 0..ROUNDS {
        let options = group.options(&format!("member-{round}"));
        let options = if round % 2 == 0 { options } else { options.persistent() };
        pool.add(group.join(round, with_window(&options, 4)).await);

        let end = (round + 1) * MESSAGES_PER_ROUND;
        for key in 0..KEY_COUNT {
            // What is not the key is the same for all keys, and changes in every round.
            let [client, level] = if strategy == "client" { [key, round] } else { [round, key] };
            let mut publisher = group.connect(round + key, &group.options(&format!("device-{client}"))).await;
            let numbers = (round * MESSAGES_PER_ROUND + key..end).step_by(KEY_COUNT);
            publisher.publish_all(numbers.map(|n| group.message(&level.to_string(), n, QoS::AtLeastOnce))).await;
            publisher.disconnect().await;
        }
        // Leave a backlog for the next member.
        pool.receive_until(end - MESSAGES_PER_ROUND / 2).await;
        if pool.members.len() == 3 {
            pool.crash_oldest().await;
        }
    }
    pool.receive_until(ROUNDS * MESSAGES_PER_ROUND).await;
}

/// The group is not declared, so its strategy is `shared.strategy`.
#[apply(simulated!)]
async fn stuck_key_does_not_block_other_keys() {
    let cluster = start_cluster().await;
    const BACKLOG: usize = 1_500;
    let group = TestGroup::new(&cluster, "stuck");
    let mut stuck = group.join(0, with_window(&group.options("stuck").persistent(), 2)).await;
    group.publish_on("stuck", 0..BACKLOG).await;
    expect_without_ack(&mut stuck, 0..2).await;

    let mut working = group.join(1, &group.options("working")).await;
    let others = BACKLOG..BACKLOG + KEY_COUNT;
    for number in others.clone() {
        group.publish_on(&number.to_string(), number..number + 1).await;
    }
    assert_eq!(ack_until_received(&mut working, others).await.len(), KEY_COUNT, "the stuck key has moved");
    drop(stuck);
    expect_and_ack(&mut working, 0..BACKLOG).await;
}

#[apply(simulated!)]
async fn qos_2_message_is_in_flight_alone() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "alone", json!({})).await;
    for number in 0..2 {
        group.publish_message(group.message("first-key", number, QoS::ExactlyOnce)).await;
    }
    let mut member = group.join_at(0, &group.options("member").persistent(), QoS::ExactlyOnce).await;
    let held = expect_without_ack(&mut member, 0..1).await.remove(0);
    group.publish_on("second-key", 2..3).await;
    expect_and_ack(&mut member, [2]).await;
    member.acknowledge(held).await;
    expect_and_ack(&mut member, [1]).await;
}
