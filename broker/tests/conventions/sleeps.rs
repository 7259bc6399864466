//! Tests wait for conditions, not for time to pass.

use std::collections::BTreeMap;
use std::path::PathBuf;

use rollcall_testkit::binary::{read_source, rust_files};

/// The number of sleeps allowed in each file. Each is an input of its test, such as the length of an outage, or a
/// window of observation. None stands for "the broker should be done by now".
const ALLOWED_SLEEPS: &[(&str, usize)] = &[
    // The rate at which a disk fills.
    ("alerts/main.rs", 1),
    // The window in which a second notification would arrive.
    ("alerts/notifications.rs", 1),
    // The reconnect delay of devices.
    ("browser/page_incident.rs", 1),
    // The offset that makes a SUBSCRIBE race with a policy change.
    ("cluster/access.rs", 1),
    // An interval of the scrubber, the pace of a publisher, a quiet period, and the downtime of a follower.
    ("cluster/body_files.rs", 4),
    // The time for a cluster to settle, two pauses between visits, the pace of a publisher, and the offset of a race.
    ("cluster/commit_waits.rs", 5),
    // The latency of the simulated network.
    ("cluster/connect_attempts.rs", 1),
    // The pace of a publisher, the window in which sessions would end, and how long two clients are offline.
    ("cluster/forgotten_sessions.rs", 4),
    // The length of an outage.
    ("cluster/inbox_opening.rs", 1),
    // The downtime of a whole cluster.
    ("cluster/inboxes.rs", 1),
    ("cluster/delayed.rs", 2),
    // The lifetime of a message.
    ("cluster/receipts.rs", 4),
    // How long a file is away.
    ("cluster/lost_messages.rs", 1),
    // The lengths of partitions.
    ("cluster/partitions.rs", 6),
    // A window of measurement and a slow handshake, both only in the `timing` target.
    ("cluster/measurements.rs", 2),
    // The lengths of two outages.
    ("cluster/presence/outages.rs", 2),
    // The length of a pause, the time in it at which clients act, and the pace of reconnecting clients.
    ("cluster/presence/pauses.rs", 3),
    // Clients that reconnect slowly.
    ("cluster/membership.rs", 1),
    // The rate of a slow link.
    ("cluster/slow_devices.rs", 1),
    // The window in which a file would be rewritten.
    ("cluster/small_machines.rs", 1),
    // The lifetime of a message.
    ("cluster/top_clients.rs", 1),
    // How long nodes run a version or are down, windows in which the feature level would rise, and polling intervals.
    ("cluster/upgrades.rs", 10),
    // The length of a fault.
    ("forwarding/faults.rs", 1),
    // The schedule of kills.
    ("forwarding/kafka.rs", 1),
    // The length of an outage.
    ("forwarding/postgres.rs", 1),
    // The downtime of a whole cluster.
    ("released/data.rs", 1),
];

fn count_sleeps(text: &str) -> usize {
    let calls = text.match_indices('(').map(|(at, _)| &text[..at]);
    let names = calls.filter_map(|before| before.rsplit(|c: char| !c.is_alphanumeric() && c != '_').next());
    names.filter(|name| ["sleep", "sleep_until"].contains(name)).count()
}

#[test]
fn integration_tests_sleep_only_where_time_is_an_input() {
    let mut found = BTreeMap::new();
    for path in rust_files() {
        let Ok(name) = path.strip_prefix("broker/tests") else {
            continue;
        };
        let count = count_sleeps(&read_source(&path));
        if count > 0 {
            found.insert(name.to_owned(), count);
        }
    }
    let allowed: BTreeMap<PathBuf, usize> = ALLOWED_SLEEPS.iter().map(|(name, count)| (name.into(), *count)).collect();
    assert_eq!(found, allowed, "wait for a condition with `until`, or for a marker message");
}
