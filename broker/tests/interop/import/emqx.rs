//! An export of EMQX 5. Erlang's own Mnesia writes its tables (`tables.escript`).

use std::collections::BTreeSet;
use std::fs;

use rollcall_proto::packet::QoS::{AtLeastOnce, AtMostOnce, ExactlyOnce};
use rollcall_testkit::authority::TestCa;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::import::{
    ADMIN_TOKEN, LegacyHost, assert_contains_all, can_connect, section_under, upload_command,
};
use rollcall_testkit::tunnel;

fn client_options(client_id: &str, user: &str) -> ClientOptions {
    ClientOptions::v5(client_id).credentials(user, "secret")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imported_emqx_keeps_passwords_permissions_and_retained_messages() {
    let machine = LegacyHost::new();
    machine.write("tables.escript", include_str!("tables.escript"));
    machine.run("escript tables.escript").await;
    let authority = TestCa::new(&machine.path(""), "authority");
    let issued = authority.issue("localhost");
    let [cert, key] = [issued.cert, issued.key].map(|path| fs::read_to_string(path).expect("failed to read PEM"));
    let tls = format!("listeners.ssl.default.ssl_options {{certfile = {cert:?}, keyfile = \"\"\"~\n{key}~\"\"\"}}\n");
    machine.export_emqx("export", &(tls + include_str!("cluster.hocon")));

    let written = machine.write_configuration("emqx").await;
    assert_contains_all(section_under(&written.0, "TAKEN OVER"), &["users: 4", "block rules: 6", "\"8MiB\""]);
    assert_contains_all(section_under(&written.0, "DIFFERENT"), &["acl.conf:2", "acl.conf:3", "connect_rate = 500"]);
    let left_out = ["mysql", "tcp.tenant", "acceptors", "rules.alarm", "emqx_psk", "retired", "default password"];
    assert_contains_all(section_under(&written.0, "LEFT OUT"), &left_out);
    assert_contains_all(section_under(&written.0, "ALLOWS MORE"), &["^[0-9]+$", "wildcard_subscription"]);
    assert!(written.0.contains("cloud.example.org") && !written.0.contains("hunter2"));
    let mut cluster =
        machine.start(3, &["tls"], &[&format!("http.token={ADMIN_TOKEN}"), "http.operator_token=operator"]);
    let import = upload_command("emqx", &cluster, 1);
    assert_contains_all(&machine.run_expecting_error(&format!("{import} --token operator")).await, &["403"]);
    assert_contains_all(&machine.run(&import).await, &["users: 4 added", "1 expired"]);
    cluster.wait_until_all_ready().await;
    assert_permissions_match(&cluster).await;
    assert_retained_messages_match(&cluster).await;
    let node = &cluster.nodes[0];
    let tls =
        node.spec.setting("listeners.tls.bind").and_then(|bind| bind.parse().ok()).expect("failed to parse address");
    assert!(
        can_connect(
            tunnel::tls(tls, authority.client_config(&rustls::version::TLS13, None)).await,
            &client_options("c", "ann")
        )
        .await
    );
    for (key, status) in [("script", 200), ("retired", 401)] {
        let request = reqwest::Client::builder()
            .no_proxy()
            .build()
            .expect("failed to create client")
            .get(format!("{}/api/v5/nodes", node.api().base()));
        assert_eq!(request.basic_auth(key, Some("secret")).send().await.expect("HTTP request failed").status(), status);
    }

    machine.save_on_windows(&["export/cluster.hocon", "export/META.hocon"]);
    machine.run("tar czf emqx-export.tar.gz export").await;
    assert_eq!(machine.write_configuration("emqx").await, written);
    machine.run(&format!("rollcall ctl --url {} users remove bob", node.api().base())).await;
    let again = machine.run(&import).await;
    assert_eq!([again.matches(": 0 added").count(), again.matches("the cluster keeps").count()], [5, 0], "{again}");
    assert!(!can_connect(node.mqtt(), &client_options("c", "bob")).await);

    for (name, more) in [("pbkdf2", "mac_fun = sha, iterations = 100"), ("bcrypt", ""), ("plain", "")] {
        let hashing = format!("password_hash_algorithm {{name = {name}, {more}}}");
        let settings =
            format!("authentication = [{{mechanism = password_based, backend = built_in_database, {hashing}}}]");
        machine.export_emqx(name, &settings);
        machine.run(&import).await;
        assert!(can_connect(node.mqtt(), &client_options("c", name)).await, "{name}");
    }
}

async fn assert_permissions_match(cluster: &TestCluster) {
    let node = cluster.nodes[2].mqtt();
    let refused = [("c", "banned"), ("c", "gateway"), ("noisy*", "ann"), ("test-1", "ann")]
        .map(|(id, user)| client_options(id, user));
    for options in
        refused.into_iter().chain([ClientOptions::v5("c"), ClientOptions::v5("c").credentials("ann", "wrong")])
    {
        assert!(!can_connect(node, &options).await, "{} as {:?}", options.client_id, options.username);
    }
    for (id, user, topic, qos, is_allowed) in [
        ("noisy-not", "ann", "plant/7", AtLeastOnce, true),
        ("forgiven", "ann", "plant/7", ExactlyOnce, false),
        ("guest", "ann", "plant/7", AtLeastOnce, false),
        ("c", "bob", "plant/7", AtLeastOnce, false),
        ("c", "root", "plant/7", AtLeastOnce, true),
        ("c", "bob", "home/bob/lamp", AtLeastOnce, true),
        ("x", "bob", "home/bob/locked", AtLeastOnce, false),
        ("c", "bob", "home/ann/lamp", AtLeastOnce, false),
    ] {
        let reason =
            RawClient::connect(node, &client_options(id, user)).await.publish_with(new_publish(topic, "", qos)).await;
        assert_eq!(!reason.is_error(), is_allowed, "{id} as {user}: {topic}");
    }
    let mut ann = RawClient::connect(node, &client_options("c", "ann")).await;
    for (filter, is_allowed) in [("plant/+", true), ("plant/7", false), ("state/#", false), ("$events/#", false)] {
        assert_eq!(!ann.subscribe(filter, AtMostOnce).await.is_error(), is_allowed, "{filter}");
    }
}

async fn assert_retained_messages_match(cluster: &TestCluster) {
    let mut bob = RawClient::connect(cluster.nodes[0].mqtt(), &client_options("reader", "bob")).await;
    bob.subscribe("large", ExactlyOnce).await;
    let large = bob.next_message(HANG_TIMEOUT).await;
    assert!(large.retain && large.qos == AtLeastOnce && large.payload == [&[255; 70_000][..], b"end"].concat());
    let properties = large.properties.expect("missing properties");
    assert_eq!((properties.content_type.as_deref(), properties.user.len()), (Some("text/plain"), 1));
    assert!(matches!(properties.message_expiry, Some(2_000..=3_001)));
    bob.subscribe("state/#", AtMostOnce).await;
    let mut missing: BTreeSet<_> = (1..=1_000).map(|n| (format!("state/{n}"), n.to_string().into_bytes())).collect();
    while !missing.is_empty() {
        let message = bob.next_message(HANG_TIMEOUT).await;
        assert!(missing.remove(&(message.topic.to_string(), message.payload.to_vec())), "{message:?}");
    }
}
