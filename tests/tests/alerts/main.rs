//! The alert rules and dashboards that are shipped: they name what is there, and every alert fires when its cause is.
//! Needs Prometheus, which `cargo xtask` installs, and root.

mod causes;
mod files;
#[path = "../cluster/network.rs"]
mod network;
mod notifications;

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use rollcall_chaos::clock::SkewedClock;
use rollcall_chaos::disk::{InjectedErrno, DiskOperation, SmallDisk, FaultyDisk, damage};
use rollcall_chaos::net::LinkCondition;
use rollcall_tests::authority::TestCa;
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::patience::until;
use rollcall_tests::ports;
use rollcall_tests::prometheus::{Prometheus, alerts_file, minutes_to_seconds};

/// The longest `for` and all ranges but one are ten minutes, here seconds, one after the other.
const FIRING_TIMEOUT: Duration = Duration::from_secs(40);

async fn wait_for_alerts(prometheus: &Prometheus, alerts: &[&str]) {
    until(&format!("{alerts:?} fire"), FIRING_TIMEOUT, || async {
        let fired = prometheus.fired_alerts().await?;
        let missing: Vec<_> = alerts.iter().filter(|name| !fired.contains(**name)).collect();
        if missing.is_empty() { Ok(()) } else { Err(format!("{missing:?} do not, {fired:?} do")) }
    })
    .await;
}

/// Two environments, of which each preloads a library.
fn merge_preload_envs(one: Vec<(String, String)>, other: Vec<(String, String)>) -> Vec<(String, String)> {
    let preloaded =
        |env: &[(String, String)]| env.iter().find(|(key, _)| key == "LD_PRELOAD").map(|(_, path)| path.clone());
    let both: Vec<String> = [preloaded(&one), preloaded(&other)].into_iter().flatten().collect();
    let rest = one.into_iter().chain(other).filter(|(key, _)| key != "LD_PRELOAD");
    rest.chain([("LD_PRELOAD".into(), both.join(":"))]).collect()
}

/// First Prometheus loses a target, then the node with the failed disk loses data, and then the cluster its majority.
async fn cause_node_loss_alerts(cluster: &mut TestCluster, prometheus: &Prometheus, leader: usize, sick: usize) {
    prometheus.set_targets(&cluster.nodes[..2]);
    wait_for_alerts(prometheus, &["RollcallNodeMissing"]).await;
    prometheus.set_targets(&cluster.nodes);
    assert!(!prometheus.fired_alerts().await.expect("an answer").contains("RollcallNoLeader"), "only a target was missing");
    cluster.nodes[sick].kill();
    FaultyDisk::for_data_dir(&cluster.nodes[sick].spec.data_dir).heal();
    damage::truncate_log(&cluster.nodes[sick].spec.data_dir).expect("a log");
    cluster.nodes[sick].spawn();
    wait_for_alerts(prometheus, &["RollcallDataDamaged"]).await;
    cluster.nodes[sick].kill();
    cluster.nodes[leader].kill();
    wait_for_alerts(prometheus, &["RollcallDown", "RollcallNoLeader", "RollcallNoService"]).await;
    prometheus.set_targets(&[]);
    wait_for_alerts(prometheus, &["RollcallNoTargets"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_alert_fires_on_its_cause() {
    let folder = tempfile::tempdir().expect("a folder");
    let soon = Duration::from_secs(3 * 86_400);
    let identity = TestCa::new(folder.path(), "ca").issue_with_validity("node", soon);
    let clocks = Mutex::new(Vec::new());
    let disks = Mutex::new(Vec::new());
    let (mut cluster, net) = network::start(|spec| {
        disks.lock().expect("nobody panicked").push(SmallDisk::mount(&spec.data_dir, 400).expect("this runs as root"));
        let clock = SkewedClock::for_data_dir(&spec.data_dir);
        spec.env = merge_preload_envs(FaultyDisk::for_data_dir(&spec.data_dir).env(), clock.env());
        clocks.lock().expect("nobody panicked").push(clock);
        let tls = [
            "type=tls".to_owned(),
            format!("bind=127.0.0.1:{}", ports::reserve_consecutive(1)),
            format!("tls.cert={}", identity.cert.display()),
            format!("tls.key={}", identity.key.display()),
        ];
        spec.settings.extend(tls.map(|setting| format!("listeners.tls.{setting}")));
        let once = ["events.refusal_burst=1", "events.refusal_rate=1", "sinks.attempts=1", "sinks.max_messages=1"];
        spec.settings.push("node.exit_delay=1h".to_owned());
        spec.settings.extend(once.map(str::to_owned));
    })
    .await;
    // They go before the folder that they are in.
    let disks = disks.into_inner().expect("nobody panicked");
    let rules = std::fs::read_to_string(alerts_file()).expect("the rules are there");
    let prometheus = Prometheus::start(&cluster, &minutes_to_seconds(&rules), None).await;
    assert_eq!(prometheus.fired_alerts().await, Ok(BTreeSet::new()), "nothing is wrong yet");
    files::assert_runbooks_are_served(&cluster.nodes[0], &rules).await;

    causes::fill_disabled_sink(&cluster).await;
    let leader = cluster.leader().await;
    let [well, sick] = cluster.others(leader)[..] else { panic!("three nodes") };
    let staying = causes::connect_idle_clients(cluster.nodes[well].mqtt()).await;
    clocks.lock().expect("nobody panicked")[sick].set_offset(600);
    let trouble = FaultyDisk::for_data_dir(&cluster.nodes[sick].spec.data_dir);
    trouble.slow_down(Duration::from_millis(150));
    net.set_pair(well, sick, LinkCondition::CUT);
    let few_files = causes::lower_file_limit(&cluster.nodes[well]).await;
    let led = cluster.nodes[leader].mqtt();
    let busy = [causes::cause_refused_connections(led), causes::cause_dropped_messages(led), causes::cause_shard_writes(led)];
    let silent = causes::cause_keep_alive_timeouts(led);
    wait_for_alerts(&prometheus, &["RollcallKeepAliveTimeouts"]).await;
    drop(silent);
    causes::limit_connections(&cluster.nodes[leader]).await;
    causes::add_unreachable_sink(&cluster.nodes[leader]).await;
    wait_for_alerts(&prometheus, &["RollcallDiskSlow", "RollcallPeerSilent", "RollcallFenced", "RollcallCertificateExpiring"])
        .await;
    wait_for_alerts(&prometheus, &["RollcallConnectionsRefused", "RollcallEventsMissing", "RollcallMessagesDropped"]).await;
    wait_for_alerts(&prometheus, &["RollcallClockWrong"]).await;
    wait_for_alerts(&prometheus, &["RollcallSinkFailing", "RollcallDeadLetters", "RollcallSinkFilling"]).await;
    wait_for_alerts(&prometheus, &["RollcallConnectionsNearLimit", "RollcallFilesNearLimit"]).await;
    drop(few_files);
    net.heal();
    disks[well].fill(150 << 20);
    wait_for_alerts(&prometheus, &["RollcallDiskFilling"]).await;
    disks[well].fill(50 << 20);
    wait_for_alerts(&prometheus, &["RollcallDiskLow"]).await;

    // Nothing is stored while a disk is low, and the failing node would lack nothing.
    disks[well].remove_filler();
    trouble.hang();
    wait_for_alerts(&prometheus, &["RollcallDiskStalled"]).await;
    trouble.inject_error(DiskOperation::Sync, InjectedErrno::Io);
    wait_for_alerts(&prometheus, &["RollcallDiskFailed", "RollcallNotReady", "RollcallReplicaBehind"]).await;
    files::assert_panels_have_data(&prometheus).await;
    drop((staying, busy));

    cause_node_loss_alerts(&mut cluster, &prometheus, leader, sick).await;
    let all: BTreeSet<String> = files::alert_names(&rules).into_iter().collect();
    assert_eq!(prometheus.fired_alerts().await, Ok(all), "an alert that nothing here causes");
}
