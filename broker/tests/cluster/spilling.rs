//! Messages that do not fit in memory are spilled to disk, and the spilled copy is never the only one.

use bytes::Bytes;
use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::wait::until;

use crate::PROFILE;

const MESSAGE_COUNT: u32 = 600;
const SESSION_COUNT: usize = 6;
const PAYLOAD_BYTES: usize = 8 << 10;

fn offline_session_options(index: usize) -> ClientOptions {
    ClientOptions::v5(format!("asleep-{index}")).persistent()
}

fn numbered_payload(number: u32) -> Bytes {
    let mut bytes = vec![number as u8; PAYLOAD_BYTES];
    bytes[..4].copy_from_slice(&number.to_be_bytes());
    bytes.into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spilled_messages_survive_loss_or_truncation_of_spill_files() {
    let settings = ["inbox.memory=1MiB", "inbox.max_messages=10000", "inbox.max_bytes=1GiB"];
    let mut cluster = PROFILE.start_with(3, &settings).await;
    for index in 0..SESSION_COUNT {
        let mut client = RawClient::connect(cluster.nodes[index % 3].mqtt(), &offline_session_options(index)).await;
        client.subscribe(&format!("to/{index}"), QoS::AtLeastOnce).await;
        client.disconnect().await;
    }
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    let message = |number| {
        new_publish(format!("to/{}", number as usize % SESSION_COUNT), numbered_payload(number), QoS::AtLeastOnce)
    };
    publisher.publish_all((0..MESSAGE_COUNT).map(message)).await;
    for node in 0..3 {
        until(&format!("node-{node} has spilled messages"), HANG_TIMEOUT, || async {
            let spilled = cluster.nodes[node].api().metric("rollcall_inbox_spilled_total").await;
            if spilled > 0.0 { Ok(()) } else { Err("not yet".to_owned()) }
        })
        .await;
    }
    // One node loses its spill files, and another finds them truncated.
    for node in [1, 2] {
        cluster.nodes[node].kill();
        let bodies = cluster.nodes[node].spec.data_dir.join("bodies");
        if node == 1 {
            std::fs::remove_dir_all(&bodies).expect("failed to remove directory");
        } else {
            truncate_files(&bodies);
        }
        cluster.nodes[node].spawn();
        cluster.wait_until_all_ready().await;
    }
    for index in 0..SESSION_COUNT {
        let node = cluster.nodes[1 + index % 2].mqtt();
        let (mut client, ack) =
            RawClient::try_connect(node, &offline_session_options(index)).await.expect("no CONNACK received");
        assert!(ack.session_present);
        for number in (0..MESSAGE_COUNT).filter(|number| *number as usize % SESSION_COUNT == index) {
            assert_eq!(
                client.next_message(HANG_TIMEOUT).await.payload,
                numbered_payload(number),
                "{number} to {index}"
            );
        }
        client.disconnect().await;
    }
}

/// Truncates every file below `dir` to half its length.
fn truncate_files(dir: &std::path::Path) {
    for item in std::fs::read_dir(dir).expect("failed to list directory") {
        let path = item.expect("failed to read directory entry").path();
        if path.is_dir() {
            truncate_files(&path);
        } else {
            let file = std::fs::File::options().write(true).open(&path).expect("failed to open file");
            file.set_len(file.metadata().expect("failed to read file metadata").len() / 2)
                .expect("failed to truncate file");
        }
    }
}
