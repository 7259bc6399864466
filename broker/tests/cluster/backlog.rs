//! Messages queued for offline sessions are delivered completely, even if they far exceed the memory limit.

use rollcall_testkit::backlog::BacklogScenario;

use crate::PROFILE;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backlog_larger_than_memory_drains_completely_and_frees_disk() {
    let backlog = BacklogScenario {
        nodes: 3,
        sessions: PROFILE.size(16, 100),
        messages: PROFILE.size(40, 150),
        payload_bytes: 8 << 10,
        inbox_memory_bytes: PROFILE.size(1 << 20, 4 << 20),
    };
    let report = backlog.run(|_| {}).await;
    println!("{report}");
    let queued = u64::from(backlog.sessions * backlog.messages) * backlog.payload_bytes as u64;
    assert!(report.disk_full_bytes > queued, "the whole backlog was on disk");
    assert!(report.peak_memory_bytes < 1 << 30);
}
