//! `$queue/FILTER`, EMQX's short form of a shared subscription.

use rollcall_proto::packet::QoS;
use rollcall_testkit::access::wait_for_warnings;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, next_message_of_any};
use rollcall_testkit::cluster::TestCluster;

use crate::PROFILE;

async fn subscriber(cluster: &TestCluster, node: usize, options: &ClientOptions, filter: &str) -> RawClient {
    let mut client = RawClient::connect(cluster.nodes[node].mqtt(), options).await;
    assert!(!client.subscribe(filter, QoS::AtLeastOnce).await.is_error());
    client
}

#[apply(simulated!)]
async fn queue_filter_is_the_shared_subscription_of_the_group_queue() {
    let cluster = PROFILE.start_with(3, &["listeners.tcp.queue_subscriptions=true"]).await;
    let mut workers = [
        subscriber(&cluster, 0, &ClientOptions::v311("short"), "$queue/jobs/+").await,
        subscriber(&cluster, 1, &ClientOptions::v5("long"), "$share/$queue/jobs/+").await,
    ];
    let mut publisher = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("publisher")).await;
    let mut counts = [0, 0];
    for job in 0..10 {
        publisher.publish("jobs/1", &[job], QoS::AtLeastOnce).await;
        let (worker, message) = next_message_of_any(&mut workers).await;
        assert_eq!(message.payload, [job][..]);
        counts[worker] += 1;
    }
    assert_eq!(counts, [5, 5]);
    workers[0].unsubscribe("$queue/jobs/+").await;
    for job in 10..14 {
        publisher.publish("jobs/1", &[job], QoS::AtLeastOnce).await;
        assert_eq!(workers[1].next_message(HANG_TIMEOUT).await.payload, [job][..]);
    }
}

#[apply(simulated!)]
async fn prefix_is_an_ordinary_filter_by_default_and_health_names_the_setting_until_it_has_a_publisher() {
    let cluster = PROFILE.start(3).await;
    let mut worker = subscriber(&cluster, 0, &ClientOptions::v5("worker").persistent(), "$queue/jobs").await;
    wait_for_warnings(&cluster.nodes[2].api(), "prefix_off", &["listeners.tcp.queue_subscriptions"]).await;
    let mut publisher = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("publisher")).await;
    publisher.publish("jobs", b"other topic", QoS::AtLeastOnce).await;
    publisher.publish("$queue/jobs", b"job", QoS::AtLeastOnce).await;
    assert_eq!(worker.next_message(HANG_TIMEOUT).await.payload, "job");
    wait_for_warnings(&cluster.nodes[2].api(), "prefix_off", &[]).await;
}

#[apply(simulated!)]
async fn session_from_before_the_setting_is_reported_until_its_client_subscribes_again() {
    let cluster = PROFILE
        .start_customized(2, &[], |node| {
            if node.name.ends_with('1') {
                node.settings.push("listeners.tcp.queue_subscriptions=true".into());
            }
        })
        .await;
    let options = ClientOptions::v5("worker").persistent();
    subscriber(&cluster, 0, &options, "$queue/jobs").await.disconnect().await;
    let mut worker = RawClient::connect(cluster.nodes[1].mqtt(), &options).await;
    wait_for_warnings(&cluster.nodes[1].api(), "prefix_off", &["on node-0, node-1"]).await;
    worker.subscribe("$queue/jobs", QoS::AtLeastOnce).await;
    wait_for_warnings(&cluster.nodes[1].api(), "prefix_off", &[]).await;
}
