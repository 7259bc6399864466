//! The list of conditions that need attention. Health, `rollcall ctl`, the live page and the alert rules all follow it.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Defines [`WarningKind`] from rows of `Variant: name, summary, runbook, [alerts];`.
macro_rules! warning_kinds {
    ($($kind:ident: $name:literal, $summary:literal, $runbook:literal, [$($alert:literal),+];)*) => {
        /// The kind of problem that a cluster warning reports, from the most severe to the least.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
        #[serde(rename_all = "snake_case")]
        #[schema(as = About)]
        pub enum WarningKind {
            $($kind),*
        }

        impl WarningKind {
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// Returns the value of `about` in the API and in the metrics.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$kind => $name),* }
            }

            /// Returns the health summary of a cluster whose worst warning is of this kind.
            pub fn summary(self) -> &'static str {
                match self { $(Self::$kind => $summary),* }
            }

            /// Returns the path of the page that says what to do.
            pub fn runbook(self) -> &'static str {
                match self { $(Self::$kind => concat!("/docs/", $runbook)),* }
            }

            /// Returns the names of the shipped Prometheus alerts that fire if the condition lasts.
            pub fn alerts(self) -> &'static [&'static str] {
                match self { $(Self::$kind => &[$(concat!("Rollcall", $alert)),+]),* }
            }
        }
    };
}

warning_kinds! {
    NoMajority: "no_majority", "No majority: nobody can connect to this node",
        "runbooks#rollcallfenced", ["NoService", "Fenced"];
    SecondCluster: "second_cluster", "Another cluster of the same name runs beside this one",
        "runbooks#two-clusters", ["NeedsAttention"];
    ShardWithoutMajority: "shard_without_majority", "Too many nodes are down: some clients cannot connect",
        "runbooks#rollcallnoleader", ["NoLeader"];
    NodeRejected: "node_rejected", "A node is kept out by a certificate",
        "guides/recovery#replace-the-nodes-certificates", ["NodeMissing"];
    NodeSilent: "node_silent", "One node is down",
        "runbooks#rollcalldown", ["Down", "NodeMissing"];
    NodeStopped: "node_stopped", "One node is out of service",
        "guides/operations#rolling-restart", ["Down", "NodeMissing"];
    NoLeader: "no_leader", "A Raft group has no leader: some clients cannot connect",
        "runbooks#rollcallnoleader", ["NoLeader"];
    DiskFailed: "disk_failed", "Serving, but the disk of a node has failed",
        "runbooks#rollcalldiskfailed", ["DiskFailed"];
    DiskStalled: "disk_stalled", "Serving, but the disk of a node hangs",
        "runbooks#rollcalldiskstalled", ["DiskStalled"];
    LinkStalled: "link_stalled", "Serving, but messages do not reach another node",
        "runbooks#rollcallpeersilent", ["NeedsAttention"];
    AuthenticationUnavailable: "authentication_unavailable", "Authentication is unavailable: some clients cannot connect",
        "runbooks#authentication-is-unavailable", ["NeedsAttention"];
    DiskSlow: "disk_slow", "Serving, but the disk of a node is very slow",
        "runbooks#rollcalldiskslow", ["DiskSlow"];
    NodeNotReady: "node_not_ready", "Serving, but a node accepts no clients",
        "runbooks#rollcallnotready", ["NotReady"];
    DataDamaged: "data_damaged", "Serving, but a file of a node is damaged",
        "runbooks#rollcalldatadamaged", ["DataDamaged"];
    DiskLow: "disk_low", "Serving, but the disk of a node is almost full",
        "runbooks#rollcalldisklow", ["DiskLow"];
    ShardWithoutRoom: "shard_without_room", "Serving, but no node has disk space for a missing replica",
        "runbooks#no-room-for-a-replica", ["NeedsAttention"];
    MemoryLow: "memory_low", "Serving, but a node is short of memory",
        "runbooks#rollcallmemorylow", ["MemoryLow"];
    StateFilling: "state_filling", "Serving, but sessions and retained topics are running out of memory",
        "runbooks#the-state-budget-is-filling", ["NeedsAttention"];
    CertificateExpired: "certificate_expired", "Serving, but a certificate has expired",
        "runbooks#rollcallcertificateexpiring", ["CertificateExpiring"];
    HandshakesFailing: "handshakes_failing", "Serving, but connections fail before MQTT begins",
        "runbooks#handshakes-fail", ["NeedsAttention"];
    SinkFailing: "sink_failing", "Serving, but a sink accepts nothing",
        "runbooks#rollcallsinkfailing", ["SinkFailing"];
    SinkFilling: "sink_filling", "Serving, but messages pile up for a sink",
        "runbooks#rollcallsinkfilling", ["SinkFilling"];
    SinkLagging: "sink_lagging", "Serving, but a sink is falling behind",
        "runbooks#rollcallsinkfilling", ["NeedsAttention"];
    DeadLetters: "dead_letters", "Serving, but a sink has dead letters",
        "runbooks#rollcalldeadletters", ["DeadLetters"];
    AccessFile: "access_file", "A users or ACL file is not active",
        "guides/access#when-files-differ", ["NeedsAttention"];
    GroupOffline: "group_offline", "Serving, but a large part of a presence group is offline",
        "runbooks#rollcallgroupoffline", ["GroupOffline"];
    ClientDropping: "client_dropping", "Serving, but a client loses messages",
        "runbooks#rollcallmessagesdropped", ["NeedsAttention"];
    ClientLagging: "client_lagging", "Serving, but a subscriber is falling behind",
        "runbooks#a-subscriber-falls-behind", ["NeedsAttention"];
    ClientIdShared: "client_id_shared", "Serving, but clients share a client id",
        "runbooks#shared-client-ids", ["NeedsAttention"];
    MessagesDropped: "messages_dropped", "Serving, but messages are dropped",
        "runbooks#rollcallmessagesdropped", ["MessagesDropped"];
    ConnectionsRefused: "connections_refused", "Serving, but many connections are refused",
        "runbooks#rollcallconnectionsrefused", ["ConnectionsRefused", "EventsMissing"];
    KeepAliveTimeouts: "keep_alive_timeouts", "Serving, but many clients time out",
        "runbooks#rollcallkeepalivetimeouts", ["KeepAliveTimeouts"];
    SharedGroupBacklog: "shared_group_backlog", "Serving, but a shared group is falling behind",
        "runbooks#rollcallsharedgroupbacklog", ["SharedGroupBacklog"];
    SharedDeadLetters: "shared_dead_letters", "Serving, but a shared group produces dead letters",
        "runbooks#rollcallshareddeadletters", ["SharedDeadLetters"];
    ForgottenSessions: "forgotten_sessions", "Serving, but many forgotten sessions collect messages",
        "runbooks#forgotten-sessions", ["NeedsAttention"];
    PrefixOff: "prefix_off", "Serving, but clients use $delayed/ or $queue/, which are off",
        "runbooks#delayed-or-queue-is-off", ["NeedsAttention"];
    DisallowedTopic: "disallowed_topic", "Serving, but a retained topic disconnects some subscribers",
        "runbooks#disallowed-characters-in-topics", ["NeedsAttention"];
    LinkUnreliable: "link_unreliable", "Serving, but a node often does not answer another",
        "runbooks#rollcallpeersilent", ["PeerSilent"];
    ReplicaBehind: "replica_behind", "Serving, but a replica is far behind",
        "runbooks#rollcallreplicabehind", ["ReplicaBehind"];
    ConnectionsNearLimit: "connections_near_limit", "Serving, but near the limit of connections",
        "runbooks#rollcallconnectionsnearlimit", ["ConnectionsNearLimit"];
    DelayedNearLimit: "delayed_near_limit", "Serving, but near the limit of delayed messages",
        "runbooks#too-many-delayed-messages", ["NeedsAttention"];
    FilesNearLimit: "files_near_limit", "Serving, but a node is near its limit of open files",
        "runbooks#rollcallfilesnearlimit", ["FilesNearLimit"];
    DiskFilling: "disk_filling", "Serving, but the disk of a node is filling up",
        "runbooks#rollcalldiskfilling", ["DiskFilling"];
    DiskTooSmall: "disk_too_small", "Serving, but full queues would not fit on the disk of a node",
        "runbooks#queues-exceed-the-disk", ["NeedsAttention"];
    CertificateInvalid: "certificate_invalid", "Serving, but new certificate files cannot be loaded",
        "runbooks#rollcallcertificateexpiring", ["NeedsAttention"];
    CertificateExpiring: "certificate_expiring", "Serving, but a certificate expires soon",
        "runbooks#rollcallcertificateexpiring", ["CertificateExpiring"];
    ClockWrong: "clock_wrong", "Serving, but the clocks of the nodes differ",
        "runbooks#rollcallclockwrong", ["ClockWrong"];
    DataRepaired: "data_repaired", "Serving, but a node had to repair its data",
        "runbooks#rollcalldatadamaged", ["DataDamaged"];
    PresenceBehind: "presence_behind", "Serving, but a node does not write its presence history",
        "runbooks#rollcallpresencebehind", ["PresenceBehind"];
    PresenceCut: "presence_cut", "Serving, but presence history was dropped early",
        "runbooks#rollcallpresencecut", ["PresenceCut"];
    PresenceRetention: "presence_retention", "Serving, but the nodes differ in presence.retention",
        "guides/presence#retention-and-limits", ["NeedsAttention"];
    SettingsDiffer: "settings_differ", "Serving, but the settings of the nodes differ",
        "runbooks#settings-differ", ["NeedsAttention"];
    Drift: "drift", "Serving, but the cluster differs from its files",
        "runbooks#drift", ["NeedsAttention"];
    ZoneAtRisk: "zone_at_risk", "Serving, but the loss of one zone would stop clients",
        "runbooks#zones", ["NeedsAttention"];
    PeersMissing: "peers_missing", "Serving, but a node lists no other in cluster.peers",
        "guides/operations#adding-and-removing-nodes", ["NeedsAttention"];
    OpenListener: "open_listener", "Serving, and open to everybody",
        "runbooks#rollcallneedsattention", ["NeedsAttention"];
    ClientIdUnbound: "client_id_unbound", "Serving, but a policy trusts an id that clients can choose",
        "guides/access#client-ids", ["NeedsAttention"];
    NameSpelling: "name_spelling", "Serving, but a device may log in under another spelling of its name",
        "guides/database-auth#using-your-own-tables", ["NeedsAttention"];
    TooFewShards: "too_few_shards", "Serving, but not every node can hold a shard",
        "guides/capacity#shards", ["NeedsAttention"];
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const ALERT_RULES: &str = include_str!("../../../helm/rollcall/files/alerts.yaml");

    #[test]
    fn every_alert_has_a_condition_and_every_condition_an_alert() {
        let shipped: BTreeSet<&str> =
            ALERT_RULES.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
        let listed = WarningKind::ALL.iter().flat_map(|kind| kind.alerts()).copied();
        // No node can know that Prometheus does not find it.
        assert_eq!(shipped, listed.chain(["RollcallNoTargets"]).collect());
    }

    #[test]
    fn general_alert_selects_the_conditions_without_their_own() {
        let general = WarningKind::ALL.iter().filter(|kind| kind.alerts() == ["RollcallNeedsAttention"]);
        let selectors = ALERT_RULES.split("rollcall_health_warnings{about=~\"").skip(1);
        let selected: BTreeSet<&str> = selectors.flat_map(|rest| rest.split('"').next().unwrap().split('|')).collect();
        assert_eq!(selected, general.map(|kind| kind.as_str()).collect());
    }

    #[test]
    fn manual_lists_every_condition_by_its_name_in_the_api_with_its_alerts() {
        let manual = include_str!("../../../docs/reference/health.md");
        for kind in WarningKind::ALL {
            assert_eq!(serde_json::json!(kind), kind.as_str());
            let row = manual.lines().find(|line| line.starts_with(&format!("| `{}` |", kind.as_str())));
            assert!(row.is_some_and(|row| kind.alerts().iter().all(|alert| row.contains(alert))), "{kind:?}");
        }
    }
}
