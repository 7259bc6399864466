//! A client id has one owner (P1), however often and wherever it connects again.

use std::sync::Arc;

use rand::Rng;
use rollcall_proto::reason::ReasonCode;
use rollcall_tests::client::{Options, RawClient, SOON};
use rollcall_tests::events::{assert_alternating, of_client, short};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::PROFILE;

const IDS: usize = PROFILE.size(30, 200);
const RECONNECTS: usize = PROFILE.size(8, 20);
/// Connects under way at one moment.
const AT_ONCE: usize = 60;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_id_that_reconnects_anywhere_has_one_connection_and_an_alternating_history() {
    let cluster = PROFILE.start(3).await;
    let addresses: Vec<_> = cluster.nodes.iter().map(|node| node.mqtt()).collect();
    let permits = Arc::new(Semaphore::new(AT_ONCE));
    let mut tasks = JoinSet::new();
    for id in 0..IDS {
        let addresses = addresses.clone();
        let permits = Arc::clone(&permits);
        tasks.spawn(async move {
            let options = Options::v5(format!("owner-{id}"));
            let mut connections = Vec::new();
            for _ in 0..=RECONNECTS {
                let _permit = permits.acquire().await.expect("the semaphore stays open");
                let node = addresses[rand::rng().random_range(0..addresses.len())];
                connections.push(RawClient::connect(node, &options).await);
            }
            connections
        });
    }
    // They stay open until the sessions have been counted.
    let mut newest = Vec::new();
    for mut connections in tasks.join_all().await {
        let mut last = connections.pop().expect("it connected");
        last.ping().await;
        for mut older in connections {
            let goodbye = older.closed(SOON).await.expect("5.0 clients are told why");
            assert_eq!(goodbye.reason, ReasonCode::SessionTakenOver);
        }
        newest.push(last);
    }
    let sessions = cluster.nodes[1].api().sessions("owner-").await;
    assert_eq!(sessions.len(), IDS);
    assert!(sessions.iter().all(|session| session["online"] == true), "a session without its connection");
    let events = cluster.agreed_events().await;
    assert_eq!(newest.len(), IDS);
    assert_alternating(&events);
    for id in 0..IDS {
        let history: Vec<String> = of_client(&events, &format!("owner-{id}")).iter().map(short).collect();
        let mut expected = ["client.connected", "client.disconnected(takeovered)"].repeat(RECONNECTS);
        expected.push("client.connected");
        assert_eq!(history, expected, "owner-{id}");
    }
}
