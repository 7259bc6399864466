//! Tests of when the roster replica notifies its observer, and of its feature level check.

use bytes::Bytes;
use parking_lot::Mutex;
use rollcall_proto::client_id::{ClientId, ClientIdBuf};
use rollcall_proto::packet::QoS;
use rollcall_proto::topic::TopicNameBuf;
use rollcall_schema::ids::{LogIndex, LogTime, NodeEpoch, NodeId};
use rollcall_schema::roster::{
    Claim, NodeUp, RaiseLevel, Release, RosterCommand, SessionWill, SubscribeCommand, Subscription,
    SubscriptionOptions, UnsubscribeCommand, roster_command,
};
use rollcall_state::message::to_body;
use rollcall_state::roster::level::{MAX_SUPPORTED_LEVEL, MIN_LEVEL, raise_commands};
use rollcall_storage::{EventLog, EventLogOptions};
use rollcall_util::watch::WatchExt as _;
use tempfile::TempDir;

use super::*;

const ME: NodeId = NodeId(1);
const EPOCH: NodeEpoch = NodeEpoch(1);

#[derive(Default)]
struct WillRecorder(Mutex<Vec<Arc<Message>>>);

impl ClusterObserver for WillRecorder {
    fn on_will(&self, message: Arc<Message>, _: Option<Qos0Connections>) {
        self.0.lock().push(message);
    }
}

impl WillRecorder {
    fn topics(&self) -> Vec<String> {
        self.0.lock().iter().map(|message| message.topic.to_string()).collect()
    }
}

struct ReplicaFixture {
    replica: RosterReplica,
    wills: Arc<WillRecorder>,
    index: u64,
    now: u64,
    _dir: TempDir,
}

impl ReplicaFixture {
    fn new() -> ReplicaFixture {
        let dir = TempDir::new().unwrap();
        let wills = Arc::new(WillRecorder::default());
        let log = EventLog::open(dir.path(), EventLogOptions::default()).unwrap();
        let replica = RosterReplica::new(ME, EventFeed::new(log, 100, 100));
        replica.set_observer(Arc::<WillRecorder>::downgrade(&wills));
        ReplicaFixture { replica, wills, index: 0, now: 1_000, _dir: dir }
    }

    /// Creates a replica that has applied its own `NodeUp` and raised the level, and so has an epoch.
    fn with_node_up() -> ReplicaFixture {
        let mut fixture = ReplicaFixture::new();
        fixture.register(7);
        let commands = raise_commands(fixture.replica.roster().level(), MIN_LEVEL);
        for (number, command) in (1..).zip(commands) {
            assert!(!fixture.replica.is_up(), "the level is too low to serve");
            fixture.replica.pending.start(EPOCH, number, Vec::new());
            fixture.apply(EPOCH, number, command);
        }
        assert_eq!(fixture.replica.epoch().get(), EPOCH);
        fixture
    }

    fn register(&mut self, boot_id: u64) {
        self.replica.pending.start(NodeEpoch(0), boot_id, Vec::new());
        let up = NodeUp { boot_id, name: "me".into(), ..NodeUp::default() };
        self.apply(NodeEpoch(0), boot_id, roster_command::Kind::NodeUp(up));
    }

    fn apply(&mut self, node_epoch: NodeEpoch, number: u64, kind: roster_command::Kind) {
        self.index += 1;
        let batch = RosterBatch {
            node: ME.0,
            node_epoch: node_epoch.0,
            number,
            commands: vec![RosterCommand { kind: Some(kind) }],
            ..RosterBatch::default()
        };
        self.replica.apply(LogIndex(self.index), LogTime(self.now), &batch.encode_to_vec().into()).unwrap();
        self.replica.mark_applied(LogIndex(self.index));
    }

    /// Applies a claim with a will and its release, which publishes the will.
    fn connect_and_drop(&mut self, client_id: &str, expires_in_ms: Option<u64>) {
        let message = Message {
            topic: TopicNameBuf::from_validated(format!("gone/{client_id}")),
            payload: Bytes::from_static(b"gone"),
            qos: QoS::AtLeastOnce,
            retain: false,
            properties: None,
            publisher: ClientIdBuf::from_validated(client_id),
            expires_at: None,
            retained_index: 0,
            recipient: None,
            username: "".into(),
        };
        let will = SessionWill { message: to_body(&message), expires_in_ms, ..SessionWill::default() };
        let claim = Claim { client_id: client_id.into(), will: Some(will), ..Claim::default() };
        let number = self.index * 2;
        self.apply(EPOCH, number, roster_command::Kind::Claim(claim));
        let epoch = self.replica.roster().sessions().get(ClientId::from_validated(client_id)).unwrap().epoch;
        let release = Release { client_id: client_id.into(), epoch: epoch.0, ..Release::default() };
        self.apply(EPOCH, number + 1, roster_command::Kind::Release(release));
    }
}

#[test]
fn will_is_delivered_when_its_entry_is_applied() {
    let mut fixture = ReplicaFixture::with_node_up();
    fixture.connect_and_drop("x", Some(5_000));
    let wills = fixture.wills.0.lock().clone();
    assert_eq!((wills[0].topic.as_str(), wills[0].publisher.as_str(), wills.len()), ("gone/x", "x", 1));
    let remaining_ms = wills[0].expires_at.unwrap().since(boottime()).as_millis();
    assert!((4_000..=5_000).contains(&remaining_ms), "its lifetime starts now on the local clock: {remaining_ms}");
}

#[test]
fn undecodable_will_is_skipped() {
    let mut fixture = ReplicaFixture::with_node_up();
    let will = SessionWill { message: Bytes::from_static(&[0xff]), ..SessionWill::default() };
    let claim = Claim { client_id: "x".into(), will: Some(will), ..Claim::default() };
    fixture.apply(EPOCH, fixture.index * 2, roster_command::Kind::Claim(claim));
    fixture.apply(
        EPOCH,
        2,
        roster_command::Kind::Release(Release { client_id: "x".into(), epoch: 1, ..Release::default() }),
    );
    assert!(fixture.wills.topics().is_empty());
    fixture.connect_and_drop("y", None);
    assert_eq!(fixture.wills.topics(), ["gone/y"]);
}

#[test]
fn log_replay_after_restart_delivers_no_wills() {
    let mut fixture = ReplicaFixture::new();
    fixture.apply(
        NodeEpoch(0),
        7,
        roster_command::Kind::NodeUp(NodeUp { boot_id: 7, name: "me".into(), ..NodeUp::default() }),
    );
    fixture.connect_and_drop("x", None);
    assert_eq!(fixture.replica.roster().wills().last_number(), 1);
    assert!(fixture.wills.topics().is_empty());
}

#[test]
fn observer_hears_of_a_snapshot_also_while_the_node_is_not_up() {
    #[derive(Default)]
    struct SnapshotRecorder(Mutex<Vec<bool>>);

    impl ClusterObserver for SnapshotRecorder {
        fn on_roster_replaced(&self, is_up: bool) {
            self.0.lock().push(is_up);
        }
    }

    let dir = TempDir::new().unwrap();
    let log = EventLog::open(dir.path(), EventLogOptions::default()).unwrap();
    let replica = RosterReplica::new(ME, EventFeed::new(log, 100, 100));
    let recorder = Arc::new(SnapshotRecorder::default());
    replica.set_observer(Arc::<SnapshotRecorder>::downgrade(&recorder));
    replica.install_roster(Roster::default(), WillRecipients::default(), LogIndex(9));
    assert_eq!(*recorder.0.lock(), [false, false], "once at the start, and once for the snapshot");
}

#[test]
fn snapshot_delivers_only_missed_wills() {
    let mut fixture = ReplicaFixture::with_node_up();
    let mut ahead = ReplicaFixture::with_node_up();
    for other in [&mut fixture, &mut ahead] {
        other.connect_and_drop("known", None);
    }
    ahead.connect_and_drop("missed", Some(5_000));
    ahead.now += 2_000;
    ahead.connect_and_drop("missed-too", None);
    let roster = ahead.replica.roster().clone();
    fixture.replica.install_roster(roster.clone(), WillRecipients::default(), LogIndex(ahead.index));
    assert_eq!(fixture.wills.topics(), ["gone/known", "gone/missed", "gone/missed-too"]);
    let remaining_ms = fixture.wills.0.lock()[1].expires_at.unwrap().since(boottime()).as_millis();
    assert!((2_000..=3_000).contains(&remaining_ms), "its age in log time is subtracted: {remaining_ms}");
    fixture.replica.install_roster(roster, WillRecipients::default(), LogIndex(ahead.index));
    assert_eq!(fixture.wills.topics().len(), 3, "each will is delivered once");
}

#[test]
fn will_keeps_the_recipients_of_its_log_entry_also_in_a_snapshot() {
    let mut fixture = ReplicaFixture::with_node_up();
    let claim = Claim { client_id: "app".into(), session_expiry_secs: 60, ..Claim::default() };
    fixture.apply(EPOCH, fixture.index * 2, roster_command::Kind::Claim(claim));
    for (qos, device) in [(1, "stored"), (0, "live"), (2, "stored-again")] {
        let options = Some(SubscriptionOptions { qos, ..SubscriptionOptions::default() });
        let subscribe = SubscribeCommand {
            client_id: "app".into(),
            epoch: fixture.replica.roster().sessions().get(ClientId::from_validated("app")).unwrap().epoch.0,
            subscriptions: vec![Subscription { filter: "gone/#".into(), options }],
            ..SubscribeCommand::default()
        };
        fixture.apply(EPOCH, fixture.index * 2, roster_command::Kind::Subscribe(subscribe));
        fixture.connect_and_drop(device, None);
    }
    let message = fixture.wills.0.lock()[0].clone();
    let stored_and_live = |replica: &RosterReplica| -> Vec<_> {
        let recipients = replica.will_recipients();
        recipients.after(0).map(|will| (will.inboxes(&message).count(), will.qos0_sessions().count())).collect()
    };
    assert_eq!(stored_and_live(&fixture.replica), [(1, 0), (0, 1), (1, 0)]);

    let frozen = Arc::new(fixture.replica).freeze();
    let other = ReplicaFixture::new();
    let mut snapshot = Vec::new();
    frozen.write_to(&mut snapshot).unwrap();
    other.replica.restore(&mut &snapshot[..], LogIndex(99)).unwrap();
    assert_eq!(stored_and_live(&other.replica), [(1, 0), (0, 1), (1, 0)]);

    let mut of_older_version = Vec::new();
    other.replica.roster().write_to(&mut of_older_version).unwrap();
    other.replica.restore(&mut &of_older_version[..], LogIndex(99)).unwrap();
    assert_eq!(stored_and_live(&other.replica), [(1, 0); 3]);
}

#[test]
fn unknown_feature_level_stops_replica() {
    let fixture = ReplicaFixture::with_node_up();
    let raise = |level| RosterCommand { kind: Some(roster_command::Kind::RaiseLevel(RaiseLevel { level })) };
    let commands = (fixture.replica.roster().level() + 1..=MAX_SUPPORTED_LEVEL + 1).map(raise).collect();
    let batch = RosterBatch { node: ME.0, node_epoch: EPOCH.0, number: 100, commands, ..RosterBatch::default() };
    let refused =
        fixture.replica.apply(LogIndex(fixture.index + 1), LogTime(fixture.now), &batch.encode_to_vec().into());
    assert!(refused.unwrap_err().to_string().contains("start a newer version"));
    let mut ahead = Vec::new();
    fixture.replica.roster().write_to(&mut ahead).unwrap();
    let restored = ReplicaFixture::new().replica.restore(&mut &ahead[..], LogIndex(1));
    assert!(restored.unwrap_err().to_string().contains("start a newer version"));
}

#[test]
fn startup_snapshot_delivers_no_wills() {
    let mut ahead = ReplicaFixture::with_node_up();
    ahead.connect_and_drop("old", None);
    let mut fixture = ReplicaFixture::new();
    fixture.replica.install_roster(ahead.replica.roster().clone(), WillRecipients::default(), LogIndex(ahead.index));
    fixture.index = ahead.index;
    fixture.register(8);
    let roster = fixture.replica.roster().clone();
    fixture.replica.install_roster(roster, WillRecipients::default(), LogIndex(fixture.index));
    assert!(fixture.wills.topics().is_empty());
}

#[test]
fn end_of_a_connection_needs_no_barrier() {
    let mut fixture = ReplicaFixture::with_node_up();
    let mut needs_barrier = |kind| {
        fixture.apply(EPOCH, fixture.index, kind);
        fixture.replica.route_index() == LogIndex(fixture.index)
    };
    assert!(!needs_barrier(roster_command::Kind::Claim(Claim { client_id: "x".into(), ..Claim::default() })));
    let subscriptions = ["a", "b"].map(|filter| Subscription { filter: filter.into(), options: None }).into();
    let subscribe = SubscribeCommand { client_id: "x".into(), epoch: 1, subscriptions, ..Default::default() };
    assert!(needs_barrier(roster_command::Kind::Subscribe(subscribe)));
    let unsubscribe = UnsubscribeCommand { client_id: "x".into(), epoch: 1, filters: vec!["a".into()] };
    assert!(needs_barrier(roster_command::Kind::Unsubscribe(unsubscribe)));
    let release = Release { client_id: "x".into(), epoch: 1, ..Release::default() };
    assert!(!needs_barrier(roster_command::Kind::Release(release)));
}
