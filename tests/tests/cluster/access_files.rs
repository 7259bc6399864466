//! Users and permissions from files: what they mean, and how changes reach all nodes.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use rollcall_proto::reason::ReasonCode;
use rollcall_tests::access::{BCRYPT, PASSWORD, from_windows, greeted, is_let_in, is_warned, user};
use rollcall_tests::client::{Options, RawClient, SOON};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::node::NodeSpec;
use rollcall_tests::patience::until;

use crate::PROFILE;

fn lines(names: &[&str]) -> String {
    names.iter().map(|name| format!("{name}:{BCRYPT}\n")).collect()
}

fn file_of(spec: &NodeSpec) -> PathBuf {
    spec.log.with_extension("users")
}

/// As Kubernetes changes a mounted Secret: a link is pointed to a new file.
fn mount(path: &Path, names: &[&str]) {
    let file = path.with_extension(rand::random::<u64>().to_string());
    let link = path.with_extension("link");
    fs::write(&file, lines(names))
        .and_then(|()| symlink(&file, &link))
        .and_then(|()| fs::rename(&link, path))
        .expect("a file");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_deleted_from_one_node_s_file_is_gone_everywhere_and_no_stale_or_broken_file_changes_that() {
    let mut cluster = PROFILE
        .start_changed(3, &["access.anonymous=false"], |spec| {
            mount(&file_of(spec), &["bob", "alice"]);
            spec.settings.push(format!("access.users_file={}", file_of(spec).display()));
        })
        .await;
    let files: Vec<_> = cluster.nodes.iter().map(|node| file_of(&node.spec)).collect();
    let mut alice = RawClient::connect(cluster.nodes[0].mqtt(), &user("alice")).await;
    let mut bobs = Vec::new();
    for node in &cluster.nodes {
        bobs.push(RawClient::connect(node.mqtt(), &Options::v5(&node.spec.name).user("bob", PASSWORD)).await);
    }
    // The first line alone would be a good file, but without alice.
    let mut writer = File::create(&files[1]).expect("a file");
    writer.write_all(lines(&["bob"]).as_bytes()).expect("a line");
    is_warned(&cluster, &["still writing"]).await;
    writer.write_all(&lines(&["alice"]).as_bytes()[..30]).expect("half a line");
    drop(writer);
    is_warned(&cluster, &["node-1.users: line 2"]).await;
    fs::write(&files[1], "").expect("a file");
    is_warned(&cluster, &["it is empty"]).await;

    mount(&files[1], &["alice"]);
    for bob in &mut bobs {
        bob.closed(PROFILE.revocation_deadline()).await;
    }
    is_warned(&cluster, &["node-0 differs", "node-2 differs"]).await;

    // One stale file is edited, and the other is mounted anew by a node that restarts.
    mount(&files[0], &["bob", "alice", "carol"]);
    cluster.nodes[2].kill();
    mount(&files[2], &["bob", "alice"]);
    cluster.nodes[2].spawn();
    cluster.ready(2).await;
    fs::remove_file(&files[2]).expect("it was there");
    is_warned(&cluster, &["node-0 differs", "No such file"]).await;
    for node in 0..3 {
        is_let_in(&cluster, node, &Options::v5("again").user("alice", PASSWORD)).await;
        assert_eq!(greeted(&cluster, node, &user("bob")).await, ReasonCode::BadUserNameOrPassword);
    }
    mount(&files[0], &["alice"]);
    fs::write(&files[2], from_windows(&lines(&["alice"]))).expect("a file");
    is_warned(&cluster, &[]).await;

    // A node that is up to date may go back to an earlier file.
    mount(&files[2], &["bob", "alice"]);
    is_let_in(&cluster, 0, &user("bob")).await;
    alice.ping().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broken_file_stops_only_the_first_start_and_a_file_s_users_go_with_its_setting() {
    let mut cluster = TestCluster::spawn_changed(1, &["access.anonymous=false"], |spec| {
        fs::write(file_of(spec), "alice:hunter2\n").expect("a file");
        spec.settings.push(format!("access.users_file={}", file_of(spec).display()));
    });
    let file = file_of(&cluster.nodes[0].spec);
    let node = &mut cluster.nodes[0];
    assert!(!node.ended(SOON).await.success());
    assert!(!node.log_lines("node-0.users: line 1").is_empty() && node.log_lines("hunter2").is_empty());
    mount(&file, &["alice"]);
    let is_logged = async |cluster: &TestCluster, part: &str| {
        until(part, SOON, || async { cluster.nodes[0].log_lines(part).pop().ok_or_else(String::new) }).await
    };
    node.spawn();
    is_logged(&cluster, "now in force").await;
    cluster.nodes[0].kill();
    fs::write(&file, "alice").expect("a file");
    cluster.nodes[0].spawn();
    cluster.ready(0).await;
    is_let_in(&cluster, 0, &user("alice")).await;
    cluster.nodes[0].kill();
    cluster.nodes[0].spec.settings.pop();
    cluster.nodes[0].spawn();
    is_logged(&cluster, "no longer in force").await;
    assert_eq!(greeted(&cluster, 0, &user("alice")).await, ReasonCode::BadUserNameOrPassword);
}
