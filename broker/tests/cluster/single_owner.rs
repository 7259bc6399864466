//! A client id has one owner (P1), however often and wherever it connects again.

use std::sync::Arc;

use rand::Rng;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::events::{assert_alternating, event_summary, events_of_client};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::PROFILE;

const CLIENT_ID_COUNT: usize = PROFILE.size(30, 200);
const RECONNECTS_PER_ID: usize = PROFILE.size(8, 20);
const MAX_CONCURRENT_CONNECTS: usize = 60;

#[apply(simulated!)]
async fn reconnecting_client_id_has_one_connection_and_alternating_events() {
    let cluster = PROFILE.start(3).await;
    let addresses: Vec<_> = cluster.nodes.iter().map(|node| node.mqtt()).collect();
    let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_CONNECTS));
    let mut tasks = JoinSet::new();
    for id in 0..CLIENT_ID_COUNT {
        let addresses = addresses.clone();
        let permits = Arc::clone(&permits);
        tasks.spawn(async move {
            let options = ClientOptions::v5(format!("owner-{id}"));
            let mut connections = Vec::new();
            for _ in 0..=RECONNECTS_PER_ID {
                let _permit = permits.acquire().await.expect("semaphore is never closed");
                let node = addresses[rand::rng().random_range(0..addresses.len())];
                connections.push(RawClient::connect(node, &options).await);
            }
            connections
        });
    }
    // The newest connections stay open until the sessions have been counted.
    let mut newest = Vec::new();
    for mut connections in tasks.join_all().await {
        let mut last = connections.pop().expect("there is a connection");
        last.ping().await;
        for mut older in connections {
            let disconnect = older.wait_for_close(HANG_TIMEOUT).await.expect("closed without DISCONNECT");
            assert_eq!(disconnect.reason, ReasonCode::SessionTakenOver);
        }
        newest.push(last);
    }
    let sessions = cluster.nodes[1].api().sessions("owner-").await;
    assert_eq!(sessions.len(), CLIENT_ID_COUNT);
    assert!(sessions.iter().all(|session| session["online"] == true), "a session without its connection");
    let events = cluster.agreed_events().await;
    assert_eq!(newest.len(), CLIENT_ID_COUNT);
    assert_alternating(&events);
    for id in 0..CLIENT_ID_COUNT {
        let history: Vec<String> =
            events_of_client(&events, &format!("owner-{id}")).iter().map(event_summary).collect();
        let mut expected = ["client.connected", "client.disconnected(takeovered)"].repeat(RECONNECTS_PER_ID);
        expected.push("client.connected");
        assert_eq!(history, expected, "owner-{id}");
    }
}
