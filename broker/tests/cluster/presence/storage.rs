//! The history outlives the events, and survives restarts, damage, new nodes, backups and an upgrade.

use std::path::PathBuf;

use futures_util::future::join_all;
use rollcall_testkit::access::delete;
use rollcall_testkit::wait::Deadline;

use super::*;
use crate::backup::{back_up, combined_output, restore, wipe_disks};

/// Settings under which the event log and the Raft log soon lose their beginnings.
const SHORT_LOGS: [&str; 2] = ["events.max_stored=1000", "cluster.snapshot_threshold=64KiB"];

fn history_dir(cluster: &TestCluster, node: usize) -> PathBuf {
    cluster.nodes[node].spec.data_dir.join("presence")
}

/// Emits events until the first segment of every running node's event log is deleted.
async fn push_out_first_events(cluster: &TestCluster) {
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("busy")).await;
    for _ in 0..600 {
        client.subscribe("a", QoS::AtMostOnce).await;
        client.unsubscribe("a").await;
    }
    let first_segment = |node: usize| {
        let files = std::fs::read_dir(cluster.nodes[node].spec.data_dir.join("events")).expect("no event log");
        let stems = files.filter_map(|file| file.ok()?.path().file_stem()?.to_str()?.parse::<u64>().ok());
        stems.min()
    };
    let deadline = Deadline::after(HANG_TIMEOUT);
    while (0..cluster.nodes.len()).any(|node| cluster.nodes[node].is_running() && first_segment(node) == Some(1)) {
        assert!(deadline.next_poll().await, "the first events are still stored");
        client.subscribe("a", QoS::AtMostOnce).await;
        client.unsubscribe("a").await;
    }
    client.disconnect().await;
}

/// Waits until a node has the same intervals of a client as `expected`.
async fn wait_for_intervals(cluster: &TestCluster, node: usize, client_id: &str, expected: &Value) {
    until(&format!("node {node} has the history of {client_id}"), HANG_TIMEOUT, || async {
        let history = cluster.nodes[node].api().get(&format!("presence/{client_id}/history")).await?;
        if history["intervals"] == *expected { Ok(()) } else { Err(history.to_string()) }
    })
    .await;
}

async fn intervals_of_visit(cluster: &TestCluster, client_id: &str) -> Value {
    visit(cluster, 0, client_id).await;
    let api = cluster.nodes[0].api();
    wait_for_record(&api, client_id, |record| record["online"] == false).await;
    get(&api, &format!("presence/{client_id}/history")).await["intervals"].take()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_outlives_its_events_and_reaches_lagging_damaged_and_restored_nodes() {
    let mut cluster = PROFILE.start_with(3, &SHORT_LOGS).await;
    cluster.nodes[2].kill();
    until("the other nodes accept clients", HANG_TIMEOUT, || async {
        if cluster.leader().await == 2 { Err("the killed node is still the leader") } else { Ok(()) }
    })
    .await;
    let intervals = intervals_of_visit(&cluster, "early").await;
    push_out_first_events(&cluster).await;

    cluster.nodes[2].spawn();
    wait_for_intervals(&cluster, 2, "early", &intervals).await;

    cluster.kill_all();
    std::fs::write(history_dir(&cluster, 1).join("history.redb"), [7; 10_000]).expect("failed to damage the history");
    cluster.nodes.iter_mut().for_each(|node| node.spawn());
    for node in 0..3 {
        wait_for_intervals(&cluster, node, "early", &intervals).await;
    }
    assert!(history_dir(&cluster, 1).join("damaged.redb").exists());

    cluster.wait_until_all_ready().await;
    let file = cluster.scratch_path("backup");
    let backed_up = back_up(&cluster, 1, &file).await;
    assert!(backed_up.status.success(), "{}", combined_output(&backed_up));
    wipe_disks(&mut cluster);
    let restored = restore(&cluster.nodes[0].spec, &file).await;
    assert!(restored.status.success(), "{}", combined_output(&restored));
    cluster.nodes.iter_mut().for_each(|node| node.spawn());
    for node in 0..3 {
        wait_for_intervals(&cluster, node, "early", &intervals).await;
    }
}

#[apply(simulated!)]
async fn node_without_history_starts_from_its_remaining_events_and_says_so() {
    let mut cluster = PROFILE.start_with(1, &SHORT_LOGS).await;
    let early = intervals_of_visit(&cluster, "early").await;
    RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("kept").persistent()).await.disconnect().await;
    push_out_first_events(&cluster).await;
    let late = intervals_of_visit(&cluster, "late").await;
    cluster.kill_all();
    std::fs::remove_dir_all(history_dir(&cluster, 0)).expect("failed to remove the history");
    cluster.nodes[0].spawn();

    wait_for_intervals(&cluster, 0, "late", &late).await;
    let api = cluster.nodes[0].api();
    assert_eq!(client_ids(&get(&api, "presence").await), ["busy", "kept", "late"]);
    assert_eq!(get_text(&api, &format!("presence?at={}", early[0]["connected_at"])).await.0, 410);

    cluster.kill_all();
    std::fs::write(history_dir(&cluster, 0).join("history.redb"), [7; 10_000]).expect("failed to damage the history");
    cluster.nodes[0].spawn();
    wait_for_intervals(&cluster, 0, "late", &late).await;
    assert!(api.metric("rollcall_presence_cut_timestamp_seconds").await > 0.0);
    assert!(get_text(&api, "cluster?hash=false").await.1.contains("no other node has replaced it"));
}

#[apply(simulated!)]
async fn departed_client_is_forgotten_after_the_retention_and_connected_one_is_not() {
    let cluster = PROFILE.start_with(1, &["presence.retention=1s"]).await;
    let _stays = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("stays")).await;
    visit(&cluster, 0, "leaves").await;
    until("only the connected client is known", HANG_TIMEOUT, || async {
        let page = cluster.nodes[0].api().get("presence").await?;
        if client_ids(&page) == ["stays"] { Ok(()) } else { Err(page.to_string()) }
    })
    .await;
}

/// Connects and disconnects 1,200 client ids with long usernames, each `rounds` times.
async fn fill_history(cluster: &TestCluster, prefix: &str, rounds: usize) {
    let username = "u".repeat(2_000);
    let visit_with_long_name = async |number: usize| {
        let options = ClientOptions::v5(format!("{prefix}-{number}")).username(&username);
        for _ in 0..rounds {
            RawClient::connect(cluster.nodes[0].mqtt(), &options).await.disconnect().await;
        }
    };
    for chunk in 0..40 {
        join_all((30 * chunk..30 * (chunk + 1)).map(visit_with_long_name)).await;
    }
}

#[apply(simulated!)]
async fn one_time_clients_and_then_the_oldest_history_are_dropped_near_the_size_limit() {
    let cluster = PROFILE.start_with(1, &["presence.max_bytes=1MiB"]).await;
    let api = cluster.nodes[0].api();
    for _ in 0..4 {
        visit(&cluster, 0, "early").await;
    }
    fill_history(&cluster, "once", 1).await;
    until("one-time clients are dropped", 2 * HANG_TIMEOUT, || async {
        let count = u64_field(&api.get("presence?limit=1").await?, "count");
        if count < 800 { Ok(()) } else { Err(count.to_string()) }
    })
    .await;
    assert_eq!(get_text(&api, "presence/early").await.0, 200);
    assert!(api.metric("rollcall_presence_cut_timestamp_seconds").await > 0.0);
    assert!(get_text(&api, "cluster?hash=false").await.1.contains(r#""about":"presence_cut""#));

    fill_history(&cluster, "often", 4).await;
    let deadline = Deadline::after(2 * HANG_TIMEOUT);
    while get_text(&api, "presence/early").await.0 != 404 {
        assert!(deadline.next_poll().await, "the first client is still known");
        // The size is measured again only after further events.
        visit(&cluster, 0, "late").await;
    }
    assert!(cluster.nodes[0].log_tail(usize::MAX).contains("raise presence.max_bytes"));
}

#[apply(simulated!)]
async fn leader_with_a_shorter_retention_deletes_nothing_and_is_named() {
    let mut cluster = PROFILE.start_with(1, &["presence.retention=1s"]).await;
    cluster.join(&["presence.retention=90d"]);
    cluster.wait_until_all_ready().await;
    let api = cluster.nodes[0].api();
    until("the difference is reported", HANG_TIMEOUT, || async {
        let (_, text) = get_text(&api, "cluster?hash=false").await;
        if text.contains("node-0 has 1s") { Ok(()) } else { Err(text) }
    })
    .await;
    visit(&cluster, 0, "pump").await;
    let left_at = u64_field(&wait_for_record(&api, "pump", |record| record["online"] == false).await, "since");
    wait_until_time(&api, left_at + 4_000).await;
    assert_eq!(get_text(&api, "presence/pump").await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_fails_without_the_history() {
    let mut cluster = PROFILE.start_with(1, &[]).await;
    cluster.kill_all();
    drop(std::fs::remove_dir_all(history_dir(&cluster, 0)));
    std::fs::write(history_dir(&cluster, 0), "").expect("failed to block the directory");
    cluster.nodes[0].spawn();
    cluster.wait_until_all_ready().await;
    let output = back_up(&cluster, 0, &cluster.scratch_path("backup")).await;
    assert!(!output.status.success() && combined_output(&output).contains("presence history"), "{output:?}");
}

#[apply(simulated!)]
async fn retired_client_leaves_the_history_and_the_file_of_every_node() {
    let cluster = PROFILE.start(3).await;
    let client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("sold-device")).await;
    visit(&cluster, 0, "kept-device").await;
    let wait_for_file = async |node, has_id| {
        until("the file is as expected", HANG_TIMEOUT, || async {
            let file =
                std::fs::read(history_dir(&cluster, node).join("history.redb")).map_err(|error| error.to_string())?;
            let found =
                ["sold-device", "kept-device"].map(|id| file.windows(id.len()).any(|window| window == id.as_bytes()));
            if found == [has_id, true] { Ok(()) } else { Err(format!("{found:?}")) }
        })
        .await;
    };
    join_all((0..3).map(|node| wait_for_file(node, true))).await;
    assert_eq!(delete(&cluster, "presence/sold-device").await, 409);
    client.disconnect().await;
    wait_for_record(&cluster.nodes[0].api(), "sold-device", |record| record["online"] == false).await;
    assert_eq!(delete(&cluster, "presence/sold-device").await, 204);
    for node in 0..3 {
        assert_eq!(client_ids(&get(&cluster.nodes[node].api(), "presence").await), ["kept-device"]);
        wait_for_file(node, false).await;
    }
    assert_eq!(delete(&cluster, "presence/sold-device").await, 404);
}

#[apply(simulated!)]
async fn expired_client_leaves_the_file_of_an_idle_node() {
    let cluster = PROFILE.start_with(1, &["presence.retention=1s"]).await;
    let client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("expired-device")).await;
    let wait_for_file = async |has_id: bool| {
        until("the file is as expected", 2 * HANG_TIMEOUT, || async {
            let file =
                std::fs::read(history_dir(&cluster, 0).join("history.redb")).map_err(|error| error.to_string())?;
            let is_found = String::from_utf8_lossy(&file).contains("expired-device");
            if is_found == has_id { Ok(()) } else { Err(format!("found: {is_found}")) }
        })
        .await;
    };
    wait_for_file(true).await;
    client.disconnect().await;
    wait_for_file(false).await;
}
