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

use rollcall_chaos::clock::Clock;
use rollcall_chaos::disk::{Errno, Operation, SmallDisk, Trouble, damage};
use rollcall_chaos::net::Condition;
use rollcall_tests::authority::Authority;
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::patience::until;
use rollcall_tests::ports;
use rollcall_tests::prometheus::{Prometheus, alerts_file, in_seconds};

/// The longest `for` and all ranges but one are ten minutes, here seconds, one after the other.
const FIRING: Duration = Duration::from_secs(40);

async fn fire(prometheus: &Prometheus, alerts: &[&str]) {
    until(&format!("{alerts:?} fire"), FIRING, || async {
        let fired = prometheus.fired().await?;
        let missing: Vec<_> = alerts.iter().filter(|name| !fired.contains(**name)).collect();
        if missing.is_empty() { Ok(()) } else { Err(format!("{missing:?} do not, {fired:?} do")) }
    })
    .await;
}

/// Two environments, of which each preloads a library.
fn together(one: Vec<(String, String)>, other: Vec<(String, String)>) -> Vec<(String, String)> {
    let preloaded =
        |env: &[(String, String)]| env.iter().find(|(key, _)| key == "LD_PRELOAD").map(|(_, path)| path.clone());
    let both: Vec<String> = [preloaded(&one), preloaded(&other)].into_iter().flatten().collect();
    let rest = one.into_iter().chain(other).filter(|(key, _)| key != "LD_PRELOAD");
    rest.chain([("LD_PRELOAD".into(), both.join(":"))]).collect()
}

/// First Prometheus loses a target, then the node with the failed disk loses data, and then the cluster its majority.
async fn lose_nodes(cluster: &mut TestCluster, prometheus: &Prometheus, leader: usize, sick: usize) {
    prometheus.find(&cluster.nodes[..2]);
    fire(prometheus, &["RollcallNodeMissing"]).await;
    prometheus.find(&cluster.nodes);
    assert!(!prometheus.fired().await.expect("an answer").contains("RollcallNoLeader"), "only a target was missing");
    cluster.nodes[sick].kill();
    Trouble::over(&cluster.nodes[sick].spec.data_dir).end();
    damage::truncate_log(&cluster.nodes[sick].spec.data_dir).expect("a log");
    cluster.nodes[sick].spawn();
    fire(prometheus, &["RollcallDataDamaged"]).await;
    cluster.nodes[sick].kill();
    cluster.nodes[leader].kill();
    fire(prometheus, &["RollcallDown", "RollcallNoLeader", "RollcallNoService"]).await;
    prometheus.find(&[]);
    fire(prometheus, &["RollcallNoTargets"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_alert_fires_when_its_cause_is_there() {
    let folder = tempfile::tempdir().expect("a folder");
    let soon = Duration::from_secs(3 * 86_400);
    let identity = Authority::new(folder.path(), "ca").issue_for("node", soon);
    let clocks = Mutex::new(Vec::new());
    let disks = Mutex::new(Vec::new());
    let (mut cluster, net) = network::start(|spec| {
        disks.lock().expect("nobody panicked").push(SmallDisk::mount(&spec.data_dir, 400).expect("this runs as root"));
        let clock = Clock::beside(&spec.data_dir);
        spec.env = together(Trouble::over(&spec.data_dir).env(), clock.env());
        clocks.lock().expect("nobody panicked").push(clock);
        let tls = [
            "type=tls".to_owned(),
            format!("bind=127.0.0.1:{}", ports::consecutive(1)),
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
    let prometheus = Prometheus::start(&cluster, &in_seconds(&rules), None).await;
    assert_eq!(prometheus.fired().await, Ok(BTreeSet::new()), "nothing is wrong yet");
    files::assert_runbooks_open(&cluster.nodes[0], &rules).await;

    causes::pile_up(&cluster).await;
    let leader = cluster.leader().await;
    let [well, sick] = cluster.others(leader)[..] else { panic!("three nodes") };
    let staying = causes::stay(cluster.nodes[well].mqtt()).await;
    clocks.lock().expect("nobody panicked")[sick].set(600);
    let trouble = Trouble::over(&cluster.nodes[sick].spec.data_dir);
    trouble.slow_down(Duration::from_millis(150));
    net.set_pair(well, sick, Condition::CUT);
    let few_files = causes::few_files(&cluster.nodes[well]).await;
    let led = cluster.nodes[leader].mqtt();
    let busy = [causes::are_refused(led), causes::read_nothing(led), causes::fill_a_queue(led)];
    let silent = causes::fall_silent(led);
    fire(&prometheus, &["RollcallKeepAliveTimeouts"]).await;
    drop(silent);
    causes::limit_connections(&cluster.nodes[leader]).await;
    causes::give_to_nobody(&cluster.nodes[leader]).await;
    fire(&prometheus, &["RollcallDiskSlow", "RollcallPeerSilent", "RollcallFenced", "RollcallCertificateExpiring"])
        .await;
    fire(&prometheus, &["RollcallConnectionsRefused", "RollcallEventsMissing", "RollcallMessagesDropped"]).await;
    fire(&prometheus, &["RollcallClockWrong"]).await;
    fire(&prometheus, &["RollcallSinkFailing", "RollcallDeadLetters", "RollcallSinkFilling"]).await;
    fire(&prometheus, &["RollcallConnectionsNearLimit", "RollcallFilesNearLimit"]).await;
    drop(few_files);
    net.heal();
    disks[well].fill(150 << 20);
    fire(&prometheus, &["RollcallDiskFilling"]).await;
    disks[well].fill(50 << 20);
    fire(&prometheus, &["RollcallDiskLow"]).await;

    // Nothing is stored while a disk is low, and the failing node would lack nothing.
    disks[well].empty();
    trouble.hang();
    fire(&prometheus, &["RollcallDiskStalled"]).await;
    trouble.begin(Operation::Sync, Errno::Io);
    fire(&prometheus, &["RollcallDiskFailed", "RollcallNotReady", "RollcallReplicaBehind"]).await;
    files::assert_dashboards_show_something(&prometheus).await;
    drop((staying, busy));

    lose_nodes(&mut cluster, &prometheus, leader, sick).await;
    let all: BTreeSet<String> = files::alerts(&rules).into_iter().collect();
    assert_eq!(prometheus.fired().await, Ok(all), "an alert that nothing here causes");
}
