//! What presence says about single devices: their last packet, their stale connections, their names, and ephemeral clients.

use rollcall_proto::packet::Connect;

use super::*;

#[apply(simulated!)]
async fn last_seen_is_the_last_packet_and_a_silent_connection_is_stale() {
    let cluster = PROFILE.start(2).await;
    let api = cluster.nodes[1].api();
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump")).await;
    let since = u64_field(&get(&api, "presence/pump").await, "since");
    wait_until_time(&api, since + 1_500).await;
    client.ping().await;
    let pinged_by = u64_field(&get(&api, "presence").await, "at");
    wait_until_time(&api, pinged_by + 2_500).await;
    let is_ping = |object: &Value| (since + 1_000..pinged_by + 1_000).contains(&u64_field(object, "last_seen"));
    let listed = get(&api, "presence").await["items"][0].take();
    assert!(is_ping(&listed) && is_ping(&get(&api, "presence/pump").await), "{listed}");

    let _replacement = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("pump")).await;
    let event = events_of_client(&cluster.agreed_events().await, "pump").remove(1);
    assert!(is_ping(&event) && event["detail"] == "stale connection", "{event}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_line_shows_that_a_connection_was_stale() {
    let cluster = PROFILE.start(1).await;
    let api = cluster.nodes[0].api();
    let _silent = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump")).await;
    wait_until_time(&api, u64_field(&get(&api, "presence/pump").await, "since") + 4_000).await;
    let _replacement = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump")).await;
    let shown = cluster.ctl(0, &["presence", "pump"], "").await;
    assert!(String::from_utf8_lossy(&shown.stdout).contains("takeovered (stale connection)"), "{shown:?}");
}

#[apply(simulated!)]
async fn registered_name_is_one_member_and_ephemeral_clients_are_none() {
    let cluster = PROFILE.start_with(1, &["presence.grace=1m"]).await;
    let api = cluster.nodes[0].api();
    assert!(put(&cluster, "users/pump", json!({ "password": PASSWORD })).await.is_success());
    assert!(put(&cluster, "clients/pump", json!({})).await.is_success());
    assert_eq!(put(&cluster, "presence-groups/all", json!({ "client_id": "*" })).await, 204);
    for client_id in ["sdk-1", "", "sdk-2"] {
        let options = ClientOptions::v5(client_id).credentials("pump", PASSWORD);
        RawClient::connect(cluster.nodes[0].mqtt(), &options).await.disconnect().await;
        visit(&cluster, 0, "").await;
    }
    until("one member is left", HANG_TIMEOUT, || async {
        let group = api.get("presence-groups/all").await?;
        let is_alone = client_ids(&api.get("presence?online=false").await?).len() == 1;
        if is_alone && group["online"] == 0 && group["offline"] == 1 { Ok(()) } else { Err(group.to_string()) }
    })
    .await;
    assert_eq!(get(&api, "presence/pump/history").await["intervals"].as_array().map(Vec::len), Some(3));
    assert_eq!(get(&api, "presence-groups/all/uptime").await["clients"], 1);
    assert_eq!(api.events_after(0).await.iter().filter(|event| event["event"] == "client.online").count(), 1);
}

#[apply(simulated!)]
async fn list_is_sorted_counted_by_reason_and_exported() {
    let cluster = PROFILE.start_with(1, &[]).await;
    let api = cluster.nodes[0].api();
    for (client_id, username) in [("=a", "2"), ("b", "3"), ("c", "1")] {
        RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5(client_id).username(username))
            .await
            .disconnect()
            .await;
        wait_for_record(&api, client_id, |record| record["online"] == false).await;
    }
    let first = get(&api, "presence?sort=username&descending=true&limit=2").await;
    assert_eq!((client_ids(&first), &first["reasons"]), (vec!["b", "=a"], &json!({ "normal": 3 })));
    let cursor = string_field(&first, "next");
    assert_eq!(client_ids(&get(&api, &format!("presence?sort=username&descending=true&cursor={cursor}")).await), ["c"]);
    assert_eq!(get_text(&api, &format!("presence?cursor={cursor}")).await.0, 400);
    let (_, csv) = get_text(&api, "presence?format=csv&limit=1&conflict=false").await;
    assert!(csv.lines().count() == 4 && csv.contains("\r\n\"'=a\",\"false\","), "{csv}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_client_without_a_keep_alive_is_probed_by_tcp() {
    /// The kind of timer that `/proc/net/tcp` shows for keep-alive.
    const KEEP_ALIVE_TIMER: &str = "02:";
    let cluster = PROFILE.start_with(1, &[]).await;
    let node = cluster.nodes[0].mqtt();
    for keep_alive in [0, 60] {
        let connect = Connect { keep_alive, ..ClientOptions::v311("tracker").to_packet() };
        let socket = RawClient::connect(node, connect).await.into_stream();
        let client_port = socket.local_addr().expect("no local address").port();
        let ends = format!(":{:04X} 0100007F:{client_port:04X} ", node.port());
        until("the socket has the expected timer", HANG_TIMEOUT, || async {
            let sockets = std::fs::read_to_string("/proc/net/tcp").expect("failed to read the sockets");
            let line = sockets.lines().find(|line| line.contains(&ends)).unwrap_or_default();
            let timer = line.split_whitespace().nth(5).unwrap_or_default();
            let expected = if keep_alive == 0 { KEEP_ALIVE_TIMER } else { "00:" };
            if timer.starts_with(expected) { Ok(()) } else { Err(line.to_owned()) }
        })
        .await;
    }
}
