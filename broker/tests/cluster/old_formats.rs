//! Data directories of earlier versions open with all acknowledged data.
//!
//! `tests/data/format-N.tar.gz` is the data directory of a node that was killed while format N was the newest.

use std::fs::File;
use std::path::Path;

use flate2::read::GzDecoder;
use rollcall_proto::packet::{QoS, Version};
use rollcall_state::roster::level::MIN_LEVEL;
use rollcall_testkit::binary::workspace_root;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::assert_gap_free;
use rollcall_testkit::node::NodeSpec;
use tar::Archive;

use crate::PROFILE;

/// The newest data format. Formats are numbered from 1.
const LATEST_FORMAT: u32 = 2;
/// Each archived event log has at least this many events.
const MIN_EVENTS: usize = 270;

fn unpack_data_dir(format: u32, spec: &mut NodeSpec) {
    let archive = workspace_root().join(format!("tests/data/format-{format}.tar.gz"));
    std::fs::create_dir_all(&spec.data_dir).expect("failed to create directory");
    let file = File::open(archive).expect("failed to open archive");
    Archive::new(GzDecoder::new(file)).unpack(&spec.data_dir).expect("failed to unpack archive");
}

#[apply(simulated!)]
async fn every_earlier_data_format_opens_with_all_acknowledged_data() {
    let archive_count =
        std::fs::read_dir(workspace_root().join("tests/data")).expect("failed to list directory").count();
    assert_eq!(archive_count, LATEST_FORMAT as usize, "one directory of each format");
    for format in 1..=LATEST_FORMAT {
        let cluster = PROFILE.start_customized(1, &["cluster.name=old"], |spec| unpack_data_dir(format, spec)).await;
        let node = &cluster.nodes[0];
        let status = node.api().get("cluster").await.expect("failed to get the status");
        assert!(status["level"].as_u64() >= Some(MIN_LEVEL.into()), "the node is ready too early: {status}");
        let limits = node.api().get("limits").await.expect("failed to get limits");
        assert_eq!(limits["max_connections"], 1234);
        let events = node.api().events_after(0).await;
        assert_gap_free(&events);
        assert!(events.len() >= MIN_EVENTS, "{} events", events.len());

        let keeper = ClientOptions::new(Version::V5, "keeper").persistent();
        let (mut client, ack) = RawClient::try_connect(node.mqtt(), &keeper).await.expect("no CONNACK received");
        assert!(ack.session_present);
        for (topic, payload) in [("old/one", "first"), ("old/two", "second")] {
            let message = client.next_message(HANG_TIMEOUT).await;
            assert_eq!((&*message.topic, &*message.payload), (topic, payload.as_bytes()));
        }
        client.subscribe("kept/#", QoS::AtLeastOnce).await;
        assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, "retained");
    }
}

#[apply(simulated!)]
async fn unknown_data_format_is_refused_untouched() {
    let newer = |spec: &mut NodeSpec| {
        unpack_data_dir(LATEST_FORMAT, spec);
        let meta = spec.data_dir.join("meta");
        let text = std::fs::read_to_string(&meta)
            .expect("failed to access meta file")
            .replace(&format!("data format {LATEST_FORMAT}"), "data format 99");
        std::fs::write(&meta, text).expect("failed to access meta file");
    };
    let mut cluster = TestCluster::spawn_customized(1, &["cluster.name=old"], newer);
    let status = cluster.nodes[0].wait_for_exit(HANG_TIMEOUT).await;
    assert!(!status.success());
    assert!(cluster.nodes[0].log_tail(20).contains("format"), "{}", cluster.nodes[0].log_tail(20));
    let wal = cluster.nodes[0].spec.data_dir.join("raft-log/00000000000000000001.wal");
    assert!(Path::new(&wal).exists());
}
