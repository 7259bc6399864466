//! An ACL file grants the same permissions as it does in Mosquitto.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;

use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::{
    BCRYPT_HASH, PASSWORD, may_publish, user_options, wait_for_file_warnings, with_windows_encoding,
};
use rollcall_testkit::bench::BenchBroker;
use rollcall_testkit::client::{ClientOptions, RawClient};

use crate::PROFILE;
use crate::access_hashes::write_mosquitto_password_file;

const ACL_FILE: &str = "\
# For clients without a username.
topic read public/#
topic read $end
user admin
topic #
topic $end
user alice
topic readwrite plant/#
topic deny plant/secret
topic write with a blank
topic read home/alice/locked
topic raw/%u/${Username}
pattern home/%u/#
pattern deny home/%u/locked
pattern deny public/%u
pattern write state/id-%c
pattern read news/+
pattern deny news/%u
pattern read $end
user a*
topic read star
user alice
topic deny news/late
topic read $end
";

const TOPICS: [&str; 16] = [
    "public/x",
    "plant",
    "plant/x",
    "plant/secret",
    "with a blank",
    "home/alice/x",
    "home/alice/locked",
    "home/bob/x",
    "home/bob/locked",
    "raw/%u/${Username}",
    "raw/alice/alice",
    "state/id-bob",
    "news/bob",
    "news/late",
    "star",
    "other",
];

/// Returns which topics each client can publish to, and which messages it receives through `#`.
async fn observe_permissions(broker: SocketAddr) -> BTreeSet<String> {
    let mut seen = BTreeSet::new();
    let mut admin = RawClient::connect(broker, &user_options("admin")).await;
    let publish_all = async |admin: &mut RawClient| {
        for topic in TOPICS.into_iter().chain(["$end"]) {
            admin.retain(topic, topic.as_bytes()).await;
        }
    };
    let all = [
        user_options("alice"),
        user_options("bob"),
        user_options("a*"),
        ClientOptions::v5("nobody"),
        ClientOptions::v5("a+").credentials("alice", PASSWORD),
    ];
    let all = all.map(|options| if options.client_id == "bob" { options } else { options.persistent() });
    for options in &all {
        let mut client = RawClient::connect(broker, &options.clone().will("other", b"gone")).await;
        for topic in TOPICS {
            if may_publish(&mut client, topic).await {
                seen.insert(format!("{} writes {topic}", options.client_id));
            }
        }
        client.publish("other", b"dropped", QoS::AtMostOnce).await;
        client.ping().await;
        client.disconnect().await;
    }
    publish_all(&mut admin).await;
    for options in &all {
        let mut read = async |client: &mut RawClient, how: &str| {
            let messages = client.messages_before(b"$end").await;
            seen.extend(messages.iter().map(|message| format!("{} reads {how} {}", options.client_id, message.topic)));
        };
        let mut client = RawClient::connect(broker, options).await;
        for filter in ["#", "$end"] {
            assert_eq!(client.subscribe(filter, QoS::AtLeastOnce).await, ReasonCode::GrantedQoS1);
        }
        read(&mut client, "retained").await;
        publish_all(&mut admin).await;
        read(&mut client, "live").await;
        client.disconnect().await;
        if !options.clean_start {
            publish_all(&mut admin).await;
            read(&mut RawClient::connect(broker, options).await, "queued").await;
        }
    }
    seen
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acl_file_grants_same_permissions_as_in_mosquitto() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let [users, acl] = ["passwd", "acl"].map(|name| dir.path().join(name));
    write_mosquitto_password_file(&users, &["admin", "alice", "bob", "a*"]).await;
    fs::write(&acl, ACL_FILE).expect("failed to write file");
    for path in [dir.path(), &users, &acl] {
        fs::set_permissions(path, Permissions::from_mode(0o755)).expect("failed to make file readable for Mosquitto");
    }
    let users_path = users.display();
    let acl_path = acl.display();
    let mosquitto = BenchBroker::mosquitto(&[
        &format!("password_file {users_path}"),
        &format!("acl_file {acl_path}"),
        "set_tcp_nodelay true",
        // Without a limit, some versions close the connection after a publish that they refuse.
        "max_queued_messages 1000",
    ])
    .await;
    let expected = observe_permissions(mosquitto.node(0)).await;
    assert!(expected.contains("alice reads queued plant/x") && !expected.contains("alice reads live plant/secret"));
    for path in [&users, &acl] {
        fs::write(path, with_windows_encoding(&fs::read_to_string(path).expect("failed to read file")))
            .expect("failed to write file");
    }
    let settings =
        [&format!("access.users_file={users_path}"), &format!("access.acl_file={acl_path}"), "access.deny_action=drop"];
    let cluster = PROFILE.start_with(1, &settings).await;
    assert_eq!(observe_permissions(cluster.nodes[0].mqtt()).await, expected);

    // Files in Rollcall's own formats replace them, and apply to connected clients too.
    let mut bob = RawClient::connect(cluster.nodes[0].mqtt(), &user_options("bob")).await;
    bob.subscribe("quiet", QoS::AtMostOnce).await;
    fs::write(&acl, "[policies.none]\neffect = 'deny'\nactions = ['write']\n").expect("failed to write file");
    wait_for_file_warnings(&cluster, &["acl: line 3"]).await;
    fs::write(&acl, with_windows_encoding("[policies.none]\neffect = 'deny'\nactions = ['pub', 'sub']\n"))
        .expect("failed to write file");
    bob.wait_for_close(PROFILE.revocation_deadline()).await;
    let mut alice = RawClient::connect(cluster.nodes[0].mqtt(), &user_options("alice")).await;
    fs::write(&users, format!("[users.root]\npassword_hash = '{BCRYPT_HASH}'\nsuperuser = true\n"))
        .expect("failed to write file");
    alice.wait_for_close(PROFILE.revocation_deadline()).await;
    assert!(may_publish(&mut RawClient::connect(cluster.nodes[0].mqtt(), &user_options("root")).await, "other").await);
}
