//! Tests of the shipped alert rules and dashboards: they use only existing metrics, and every alert fires on its cause.
//!
//! They need Prometheus, which `cargo xtask` installs, and root.

#![allow(clippy::disallowed_methods, reason = "tests run outside the node")]

mod causes;
mod files;
mod groups;
mod network;
mod notifications;

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use rollcall_admin::WarningKind;
use rollcall_chaos::clock::SkewedClock;
use rollcall_chaos::disk::{DiskOperation, FaultyDisk, InjectedErrno, SmallDisk, damage};
use rollcall_chaos::net::{FaultyNetwork, LinkCondition};
use rollcall_testkit::authority::{IssuedCertificate, TestCa};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::node::NodeSpec;
use rollcall_testkit::ports;
use rollcall_testkit::prometheus::{Prometheus, alerts_file, minutes_to_seconds};
use rollcall_testkit::wait::until;

/// How long an alert may take to fire.
///
/// The test scales the rules' minutes to seconds. The longest `for` clause is then 30 seconds.
/// A replica falls behind only after 1,000 commits in a row, which take long on a busy machine.
const FIRING_TIMEOUT: Duration = Duration::from_secs(300);

/// The alerts whose conditions need longer than this test keeps their cause, because only the rules run faster.
const ALERTS_AHEAD_OF_HEALTH: [&str; 8] = [
    "RollcallNoTargets",
    "RollcallNoLeader",
    "RollcallDiskFilling",
    "RollcallPeerSilent",
    "RollcallReplicaBehind",
    "RollcallGroupOffline",
    "RollcallPresenceBehind",
    "RollcallSharedGroupBacklog",
];

/// Speeds up `rules` like [`minutes_to_seconds`], and disables their clauses about recently started processes.
///
/// Every node of a test has started recently, so those clauses would report what happened before Prometheus started.
/// `rules.yaml` tests them.
fn accelerate_rules(rules: &str) -> String {
    minutes_to_seconds(rules).replace("process_start_time_seconds < ", "process_start_time_seconds < -")
}

/// Waits until each of these alerts has fired.
async fn wait_for_alerts(prometheus: &Prometheus, alerts: &[&str]) {
    until(&format!("{alerts:?} fire"), FIRING_TIMEOUT, || async {
        let fired = prometheus.fired_alerts().await?;
        let missing: Vec<_> = alerts.iter().filter(|name| !fired.contains(**name)).collect();
        if missing.is_empty() { Ok(()) } else { Err(format!("not firing: {missing:?}, firing: {fired:?}")) }
    })
    .await;
}

/// Merges two sets of environment variables that each preload a library.
fn merge_preload_envs(one: Vec<(String, String)>, other: Vec<(String, String)>) -> Vec<(String, String)> {
    let preloaded =
        |env: &[(String, String)]| env.iter().find(|(key, _)| key == "LD_PRELOAD").map(|(_, path)| path.clone());
    let both: Vec<String> = [preloaded(&one), preloaded(&other)].into_iter().flatten().collect();
    let rest = one.into_iter().chain(other).filter(|(key, _)| key != "LD_PRELOAD");
    rest.chain([("LD_PRELOAD".into(), both.join(":"))]).collect()
}

/// Adds a TLS listener with `identity`, and limits so low that little load exceeds them.
fn add_alert_settings(spec: &mut NodeSpec, identity: &IssuedCertificate) {
    let tls = [
        "type=tls".to_owned(),
        format!("bind=127.0.0.1:{}", ports::reserve_consecutive(1)),
        format!("tls.cert={}", identity.cert.display()),
        format!("tls.key={}", identity.key.display()),
    ];
    spec.settings.extend(tls.map(|setting| format!("listeners.tls.{setting}")));
    let low_limits =
        ["events.refusal_burst=1", "events.refusal_rate=1", "sinks.max_attempts=1", "sinks.max_messages=1"];
    spec.settings.extend(["node.exit_delay=1h", "presence.max_bytes=1MiB"].map(str::to_owned));
    spec.settings.extend(low_limits.map(str::to_owned));
}

/// Fills the disk of a healthy node, and then stalls and fails the disk of another one.
async fn cause_disk_alerts(prometheus: &Prometheus, disk: &SmallDisk, fault: &FaultyDisk) {
    let filling = async {
        for free_bytes in (150 << 20..250 << 20).rev().step_by(800 << 10) {
            disk.fill(free_bytes);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        () = wait_for_alerts(prometheus, &["RollcallDiskFilling"]) => {}
        () = filling => panic!("RollcallDiskFilling has not fired"),
    }
    disk.fill(50 << 20);
    wait_for_alerts(prometheus, &["RollcallDiskLow"]).await;

    // With one disk low and another failing, nothing would be stored, so the failing node could not fall behind.
    disk.remove_filler();
    fault.hang();
    wait_for_alerts(prometheus, &["RollcallDiskStalled"]).await;
    fault.inject_error(DiskOperation::Sync, InjectedErrno::Io);
    wait_for_alerts(prometheus, &["RollcallDiskFailed", "RollcallNotReady", "RollcallReplicaBehind"]).await;
}

/// Returns how often Prometheus has found `RollcallNoLeader` firing so far.
async fn no_leader_evaluations(prometheus: &Prometheus) -> u64 {
    let query = r#"sum(count_over_time(ALERTS{alertname="RollcallNoLeader",alertstate="firing"}[1h])) or vector(0)"#;
    let samples = prometheus.query(query).await.expect("HTTP request failed");
    samples[0]["value"][1].as_str().and_then(|count| count.parse().ok()).expect("the count is no number")
}

/// Removes a scrape target, corrupts the log of the node whose disk failed, and then kills a majority of the nodes.
/// One of those returns with too little memory.
async fn cause_node_loss_alerts(
    cluster: &mut TestCluster,
    net: &FaultyNetwork,
    prometheus: &Prometheus,
    leader: usize,
    faulty: usize,
) {
    // The alert waits only a second here, so it may have fired during the earlier faults, when a shard lost its leader.
    until("RollcallNoLeader has ended", FIRING_TIMEOUT, || async {
        let active = prometheus.query(r#"ALERTS{alertname="RollcallNoLeader"}"#).await.expect("HTTP request failed");
        if active.is_empty() { Ok(()) } else { Err(format!("{active:?}")) }
    })
    .await;
    let no_leader_before = no_leader_evaluations(prometheus).await;
    prometheus.set_targets(&cluster.nodes[..2]);
    wait_for_alerts(prometheus, &["RollcallNodeMissing"]).await;
    prometheus.set_targets(&cluster.nodes);
    assert_eq!(no_leader_evaluations(prometheus).await, no_leader_before, "only a target was missing");
    cluster.nodes[faulty].kill();
    FaultyDisk::for_data_dir(&cluster.nodes[faulty].spec.data_dir).heal();
    damage::truncate_log(&cluster.nodes[faulty].spec.data_dir).expect("failed to modify log files");
    cluster.nodes[faulty].spawn();
    net.register_process(faulty, cluster.nodes[faulty].pid());
    wait_for_alerts(prometheus, &["RollcallDataDamaged"]).await;
    cluster.nodes[faulty].kill();
    cluster.nodes[leader].kill();
    wait_for_alerts(prometheus, &["RollcallDown", "RollcallNoService"]).await;
    until("RollcallNoLeader fires", FIRING_TIMEOUT, || async {
        if no_leader_evaluations(prometheus).await > no_leader_before { Ok(()) } else { Err("not firing".to_owned()) }
    })
    .await;
    cluster.nodes[leader].spec.settings.push("node.max_memory=16MiB".to_owned());
    cluster.nodes[leader].spawn();
    wait_for_alerts(prometheus, &["RollcallMemoryLow"]).await;
    prometheus.set_targets(&[]);
    wait_for_alerts(prometheus, &["RollcallNoTargets"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_alert_fires_on_its_cause() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let validity = Duration::from_secs(3 * 86_400);
    let identity = TestCa::new(dir.path(), "ca").issue_with_validity("node", validity);
    let clocks = Mutex::new(Vec::new());
    let disks = Mutex::new(Vec::new());
    let (mut cluster, net) = network::start(|spec| {
        let disk = SmallDisk::mount(&spec.data_dir, 400).expect("mounting a small disk needs root");
        disks.lock().expect("mutex poisoned").push(disk);
        let clock = SkewedClock::for_data_dir(&spec.data_dir);
        spec.env = merge_preload_envs(FaultyDisk::for_data_dir(&spec.data_dir).env(), clock.env());
        clocks.lock().expect("mutex poisoned").push(clock);
        add_alert_settings(spec, &identity);
    })
    .await;
    // Declared after the cluster, so that the disks are unmounted before its directory is removed.
    let disks = disks.into_inner().expect("mutex poisoned");
    let blocking_file = causes::block_presence_history(&mut cluster, &net).await;
    let group = causes::connect_group(&cluster, &[cluster.leader().await]).await;
    let rules = std::fs::read_to_string(alerts_file()).expect("failed to read alert rules");
    let prometheus = Prometheus::start(&cluster, &accelerate_rules(&rules), None).await;
    assert_eq!(prometheus.fired_alerts().await.unwrap(), BTreeSet::new(), "no alert fires at the start");
    files::assert_runbooks_are_served(&cluster.nodes[0], &rules).await;

    causes::fill_disabled_sink(&cluster).await;
    causes::cause_unread_dead_letter(&cluster).await;
    let leader = cluster.leader().await;
    let [healthy, faulty] = cluster.others(leader)[..] else { panic!("expected three nodes") };
    let idle_clients = causes::connect_idle_clients(cluster.nodes[healthy].mqtt()).await;
    clocks.lock().expect("mutex poisoned")[faulty].set_offset(600);
    let fault = FaultyDisk::for_data_dir(&cluster.nodes[faulty].spec.data_dir);
    fault.slow_down(Duration::from_millis(150));
    net.set_pair(healthy, faulty, LinkCondition::CUT);
    let file_limit = causes::lower_file_limit(&cluster.nodes[healthy]).await;
    let leader_address = cluster.nodes[leader].mqtt();
    let loads = [
        causes::cause_refused_connections(leader_address),
        causes::cause_dropped_messages(leader_address),
        causes::cause_shard_writes(leader_address),
    ];
    let silent = causes::cause_keep_alive_timeouts(leader_address);
    wait_for_alerts(&prometheus, &["RollcallKeepAliveTimeouts"]).await;
    drop(silent);
    causes::limit_connections(&cluster.nodes[leader]).await;
    causes::add_unreachable_sink(&cluster.nodes[leader]).await;
    wait_for_alerts(
        &prometheus,
        &["RollcallDiskSlow", "RollcallPeerSilent", "RollcallFenced", "RollcallCertificateExpiring"],
    )
    .await;
    wait_for_alerts(&prometheus, &["RollcallConnectionsRefused", "RollcallEventsMissing", "RollcallMessagesDropped"])
        .await;
    wait_for_alerts(&prometheus, &["RollcallClockWrong", "RollcallPresenceBehind", "RollcallNeedsAttention"]).await;
    std::fs::remove_file(blocking_file).expect("failed to remove file");
    wait_for_alerts(&prometheus, &["RollcallSinkFailing", "RollcallDeadLetters", "RollcallSinkFilling"]).await;
    wait_for_alerts(&prometheus, &["RollcallConnectionsNearLimit", "RollcallFilesNearLimit"]).await;
    drop((file_limit, group));
    net.heal();
    cause_disk_alerts(&prometheus, &disks[healthy], &fault).await;
    wait_for_alerts(&prometheus, &["RollcallGroupOffline", "RollcallSharedGroupBacklog", "RollcallSharedDeadLetters"])
        .await;
    files::assert_panels_have_data(&prometheus).await;
    drop((idle_clients, loads));
    causes::fill_presence_history(cluster.nodes[healthy].mqtt()).await;
    wait_for_alerts(&prometheus, &["RollcallPresenceCut"]).await;

    cause_node_loss_alerts(&mut cluster, &net, &prometheus, leader, faulty).await;
    let all: BTreeSet<String> = files::alert_names(&rules).into_iter().collect();
    assert_eq!(prometheus.fired_alerts().await.unwrap(), all, "this test must trigger every alert");
    assert_health_has_agreed(&prometheus, &all).await;
}

/// Asserts that, for each of the `fired` alerts, some node has reported one of its health conditions.
async fn assert_health_has_agreed(prometheus: &Prometheus, fired: &BTreeSet<String>) {
    let mut unexplained: BTreeSet<&str> = fired.iter().map(String::as_str).collect();
    for kind in WarningKind::ALL {
        let query = format!("max_over_time(rollcall_health_warnings{{about=\"{}\"}}[1d]) > 0", kind.as_str());
        if !prometheus.query(&query).await.expect("the query has failed").is_empty() {
            unexplained.retain(|alert| !kind.alerts().contains(alert));
        }
    }
    unexplained.retain(|alert| !ALERTS_AHEAD_OF_HEALTH.contains(alert));
    assert_eq!(unexplained, BTreeSet::new(), "these alerts have fired without a health warning");
}
