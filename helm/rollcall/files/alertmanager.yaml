# Alertmanager: one cause, one notification. This is a whole configuration, but for the receivers: say there how people are reached
# (https://prometheus.io/docs/alerting/latest/configuration/#receiver). If you have a configuration already, take over `group_by` and
# `inhibit_rules`. The Helm chart can install the latter (`metrics.alertmanagerConfig`).
route:
  receiver: today
  # All alerts of one cluster come together.
  group_by: [namespace, job]
  routes:
    - matchers: [severity = "critical"]
      receiver: now
      group_wait: 30s
      # What becomes worse must not wait for the usual five minutes.
      group_interval: 1m
receivers:
  - name: now
  - name: today

inhibit_rules:
  # If nobody is served, everything else is a cause or a consequence. The runbook of the alert leads to the causes.
  - source_matchers: ['alertname =~ "RollcallNoTargets|RollcallNoService"']
    target_matchers: ['alertname =~ "Rollcall.+"']
    equal: [namespace, job]
  # Without a leader, nodes wait, and so do their clients.
  - source_matchers: ['alertname = "RollcallNoLeader"']
    target_matchers: ['alertname =~ "Rollcall(NotReady|Fenced|PeerSilent|ReplicaBehind|MessagesDropped|ConnectionsRefused|EventsMissing|GroupOffline)"']
    equal: [namespace, job]
  # A node whose disk has failed does nothing any more.
  - source_matchers: ['alertname = "RollcallDiskFailed"']
    target_matchers: ['alertname =~ "Rollcall(DiskLow|DiskFilling|DiskSlow|DiskStalled|NotReady|Fenced|PresenceBehind)"']
    equal: [namespace, job, instance]
  # The others miss a node that is not there.
  - source_matchers: ['alertname =~ "Rollcall(DiskFailed|Down|NodeMissing|NotReady)"']
    target_matchers: ['alertname =~ "Rollcall(PeerSilent|ReplicaBehind)"']
    equal: [namespace, job]
  # A disk that is almost full can make any node refuse messages.
  - source_matchers: ['alertname = "RollcallDiskLow"']
    target_matchers: ['alertname = "RollcallMessagesDropped"', 'reason = "disk_low"']
    equal: [namespace, job]
