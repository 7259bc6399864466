# Alerts over the metrics of Rollcall (docs/reference/metrics.md): a plain rule file for Prometheus, ready for `rule_files`. docs/reference/runbooks.md
# says how to install it, what each alert means and what to do about it.
#
# critical: clients are being turned away, or messages held. warning: a spare is missing, or something goes wrong slowly.
# info: worth knowing. Clusters are told apart by their job, and by their namespace if they have one.
#
# The rules need a scrape at least every two minutes, and an evaluation at least every minute. Not every sample is evaluated, so an
# alert without `for` reads a range. `increase` misses what a process counted before its first scrape, so alerts on single events also
# read the counter of a process that started within the range.
# The chart limits every selector to its release, and lengthens ranges and `for` to fit its scrape interval (templates/_alerts.tpl).
groups:
  - name: rollcall
    rules:
      - alert: RollcallNoTargets
        # What Prometheus has scraped before, or is told to expect.
        expr: |
          group by (namespace, job) (last_over_time(rollcall_build_info[1d]) or rollcall:expected_nodes)
            unless on (namespace, job) up
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Prometheus finds no node of {{ $labels.job }}
          description: >-
            Either no node runs, or only the monitoring has lost them. Until it finds them again, no other alert can tell what is
            wrong with this cluster.
          runbook: docs/reference/runbooks.md#rollcallnotargets
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallnotargets
      - alert: RollcallNoService
        expr: |
          group by (namespace, job) (up and on (namespace, job) last_over_time(rollcall_build_info[1d]))
            unless on (namespace, job) rollcall_ready == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: No node of {{ $labels.job }} accepts connections
          description: Every node is down or not ready. New clients are refused, and messages to persistent sessions are held.
          runbook: docs/reference/runbooks.md#rollcallnoservice
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallnoservice
      - alert: RollcallNoLeader
        # A group is also without a leader if none of its members can be scraped. If only its leader cannot, the followers tell.
        expr: |
          (group by (namespace, job, group) (last_over_time(rollcall_raft_leader[1d])) and on (namespace, job) up == 1)
            unless on (namespace, job, group) rollcall_raft_leader == 1
            unless on (namespace, job, group) (
              count by (namespace, job, group) (rollcall_raft_following == 1) + 1
                > max by (namespace, job, group) (rollcall_raft_voters) / 2
            )
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Nobody leads {{ $labels.group }} of {{ $labels.job }}
          description: >-
            No node leads this Raft group with a majority behind it. Without the roster, nobody can connect. Without a shard,
            messages for its sessions have to wait.
          runbook: docs/reference/runbooks.md#rollcallnoleader
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallnoleader
      - alert: RollcallDiskFailed
        # The node exits soon after the failure, so there may be only one such sample.
        expr: max_over_time(rollcall_disk_failed[5m]) == 1
        labels: { severity: critical }
        annotations:
          summary: The disk of {{ $labels.instance }} has failed
          description: The node has closed its connections, and exits so that it is restarted.
          runbook: docs/reference/runbooks.md#rollcalldiskfailed
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcalldiskfailed
      - alert: RollcallDataDamaged
        expr: |
          max_over_time(rollcall_damaged_parts[5m]) > 0
            or time() - max_over_time(rollcall_damage_found_timestamp_seconds[60m]) < 60 * 60
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has found damaged or missing data on its disk"
          description: The node repairs it from memory or from the other nodes. Its disk may be failing, or was rolled back.
          runbook: docs/reference/runbooks.md#rollcalldatadamaged
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcalldatadamaged
      - alert: RollcallMemoryLow
        # The range is shorter than `for`, so that a single peak does not fire. It can be empty between two scrapes.
        expr: max_over_time(rollcall_memory_pressure[2m]) >= 2 or rollcall_memory_pressure >= 2
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is short of memory"
          description: It holds back its largest users, and may disconnect them and refuse new connections.
          runbook: docs/reference/runbooks.md#rollcallmemorylow
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallmemorylow
      - alert: RollcallDiskLow
        expr: max_over_time(rollcall_disk_low[2m]) == 1 or rollcall_disk_low == 1
        labels: { severity: critical }
        annotations:
          summary: The disk of {{ $labels.instance }} is almost full
          description: >-
            It stores no new messages until there is room. Publishes are refused or held back if their shard has no majority
            without it.
          runbook: docs/reference/runbooks.md#rollcalldisklow
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcalldisklow
      - alert: RollcallDiskFilling
        # The first pair of predictions finds steady growth, and the second pair growth in steps. After a single large
        # write, neither pair stays true long enough to fire. A failed scrape does not restart the wait.
        expr: >-
          last_over_time(rollcall_disk_low[5m]) == 0 and (
            predict_linear(rollcall_disk_free_bytes[60m], 12 * 3600) < last_over_time(rollcall_disk_reserve_bytes[5m])
            and predict_linear(rollcall_disk_free_bytes[20m], 12 * 3600) < last_over_time(rollcall_disk_reserve_bytes[5m])
          or
            predict_linear(rollcall_disk_free_bytes[120m], 12 * 3600) < last_over_time(rollcall_disk_reserve_bytes[5m])
            and predict_linear(rollcall_disk_free_bytes[120m] offset 120m, 12 * 3600) < last_over_time(rollcall_disk_reserve_bytes[5m])
          )
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: The disk of {{ $labels.instance }} will be almost full within twelve hours
          description: If it goes on filling at this rate, publishes will be refused or held back then.
          runbook: docs/reference/runbooks.md#rollcalldiskfilling
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcalldiskfilling
      - alert: RollcallDown
        expr: up == 0 and on (namespace, job) group by (namespace, job) (last_over_time(rollcall_build_info[1d]))
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: Prometheus cannot read the metrics of this node. Its clients are on the others, if it is down.
          runbook: docs/reference/runbooks.md#rollcalldown
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcalldown
      - alert: RollcallNodeMissing
        # The members that the cluster counts, or the nodes that Prometheus is told to expect.
        expr: |
          max by (namespace, job) (sum by (namespace, job, instance) (rollcall_cluster_nodes) or rollcall:expected_nodes)
            > count by (namespace, job) (up)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Prometheus does not find all nodes of {{ $labels.job }}
          description: There should be {{ $value }}. A node that it does not find may not run at all.
          runbook: docs/reference/runbooks.md#rollcallnodemissing
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallnodemissing
      - alert: RollcallNotReady
        expr: rollcall_ready == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs, but accepts no connections"
          description: It waits to join, has lost touch with the majority, is draining, or its disk has failed. `/readyz` says which.
          runbook: docs/reference/runbooks.md#rollcallnotready
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallnotready
      - alert: RollcallFenced
        expr: |
          increase(rollcall_fences_total[10m]) > 0
            or rollcall_fences_total > 0 and on (namespace, job, instance) time() - process_start_time_seconds < 10 * 60
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has closed all its connections"
          description: No majority had renewed its lease in time, so its clients had to go to other nodes.
          runbook: docs/reference/runbooks.md#rollcallfenced
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallfenced
      - alert: RollcallPeerSilent
        expr: increase(rollcall_peer_unanswered_total[10m]) > 15
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} often does not answer {{ $labels.instance }}"
          description: >-
            {{ $value | printf "%.0f" }} questions in ten minutes went without an answer: the network between the two is cut or loses
            much, or one of them is overloaded.
          runbook: docs/reference/runbooks.md#rollcallpeersilent
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallpeersilent
      - alert: RollcallClockWrong
        expr: max by (namespace, job, node) (abs(rollcall_peer_clock_ahead_seconds)) > 5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The clock of {{ $labels.node }} or of another node is wrong
          description: It and another node differ by {{ $value | humanizeDuration }}. Certificates, tokens and dates are judged by it.
          runbook: docs/reference/runbooks.md#rollcallclockwrong
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallclockwrong
      - alert: RollcallReplicaBehind
        expr: rollcall_raft_follower_lag_entries > 1000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} is behind in {{ $labels.group }}"
          description: It lacks {{ $value }} entries of the leader's log. Until it has them, the cluster cannot rely on this replica.
          runbook: docs/reference/runbooks.md#rollcallreplicabehind
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallreplicabehind
      - alert: RollcallDiskStalled
        expr: max_over_time(rollcall_log_sync_waiting_seconds[2m]) >= 3 or rollcall_log_sync_waiting_seconds >= 3
        labels: { severity: warning }
        annotations:
          summary: The disk of {{ $labels.instance }} hangs
          description: A sync has been waiting for {{ $value | humanizeDuration }}. The node accepts no new clients.
          runbook: docs/reference/runbooks.md#rollcalldiskstalled
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcalldiskstalled
      - alert: RollcallDiskSlow
        expr: |
          histogram_quantile(0.9, sum by (namespace, job, instance, le) (rate(rollcall_log_sync_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The disk of {{ $labels.instance }} is slow
          description: One sync in ten takes {{ $value | humanizeDuration }} or longer. Every connect and every durable message waits for syncs.
          runbook: docs/reference/runbooks.md#rollcalldiskslow
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcalldiskslow
      - alert: RollcallMessagesDropped
        expr: |
          sum by (namespace, job, instance, reason)
            (rate(rollcall_messages_dropped_total{reason!~"expired|offline|too_large|session_ended|cancelled|refused"}[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} drops messages: {{ $labels.reason }}"
          description: >-
            {{ $value | humanize }} messages a second do not reach their subscribers.
            `rollcall ctl top clients --by dropped` names the clients.
          runbook: docs/reference/runbooks.md#rollcallmessagesdropped
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallmessagesdropped
      - alert: RollcallKeepAliveTimeouts
        expr: |
          sum by (namespace, job, instance) (increase(rollcall_client_disconnected_total{reason="keepalive_timeout"}[5m]))
            - (sum by (namespace, job, instance) (increase(rollcall_client_timeouts_with_grace_total[5m]))
              or 0 * sum by (namespace, job, instance) (rollcall_live_connections))
            > 10 + 0.05 * sum by (namespace, job, instance) (rollcall_live_connections)
        labels: { severity: warning }
        annotations:
          summary: Many clients of {{ $labels.instance }} fall silent
          description: In five minutes, {{ $value | humanize }} connections ended because their clients had been silent for too long.
          runbook: docs/reference/runbooks.md#rollcallkeepalivetimeouts
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallkeepalivetimeouts
      - record: rollcall:group_clients:median
        # Every node reports the whole cluster. Nodes that are not ready may be outdated, and count only if there is no other.
        expr: |
          quantile by (namespace, job, group, state)
            (0.5, rollcall_group_clients unless on (namespace, job, instance) rollcall_ready == 0)
          or quantile by (namespace, job, group, state) (0.5, rollcall_group_clients)
      - record: rollcall:group_disconnects:per_hour
        expr: sum by (namespace, job, group) (rate(rollcall_group_disconnects_total[5m])) * 3600
      - record: rollcall:group_online:baseline
        # The mean number of online clients over a day. It is frozen while the alert fires, so that a long outage does not
        # become the baseline, and for another hour, which covers a restart of Prometheus.
        # A group that is mostly offline has none if its devices sleep: they wake up together, which makes the median low,
        # or their connections last less than an hour.
        expr: |
          (
            last_over_time(rollcall:group_online:baseline[60m])
              and on (namespace, job, group) last_over_time(ALERTS{alertname="RollcallGroupOffline",alertstate="firing"}[60m])
          ) or (
            avg_over_time(rollcall:group_clients:median{state="online"}[1d])
              > ignoring (state) avg_over_time(rollcall:group_clients:median{state="offline"}[1d])
          ) or (
            avg_over_time(rollcall:group_clients:median{state="online"}[1d])
              < ignoring (state) 2 * quantile_over_time(0.5, rollcall:group_clients:median{state="online"}[1d])
            unless quantile_over_time(0.5, rollcall:group_disconnects:per_hour[1d])
              > ignoring (state) avg_over_time(rollcall:group_clients:median{state="online"}[1d])
          )
      - record: rollcall:group_online:expected
        # The baseline, but at most the size of the group, whose definition may have changed.
        expr: |
          rollcall:group_clients:median{state="online"} + ignoring (state) rollcall:group_clients:median{state="offline"}
            < rollcall:group_online:baseline
          or rollcall:group_online:baseline
      - alert: RollcallGroupOffline
        # The chart replaces the two thresholds and the duration with `metrics.rules.groupOffline`.
        expr: |
          rollcall:group_online:expected - ignoring (state) rollcall:group_clients:median{state="online"}
            >= rollcall:group_online:expected * 0.4 # ratio
            >= 10 # minClients
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A large part of the group {{ $labels.group }} of {{ $labels.job }} went offline
          description: >-
            {{ $value | printf "%.0f" }} fewer clients than usual are online.
            `rollcall ctl presence --group {{ $labels.group }} --offline` lists the offline clients with their reasons.
          runbook: docs/reference/runbooks.md#rollcallgroupoffline
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallgroupoffline
      - alert: RollcallConnectionsRefused
        expr: |
          sum by (namespace, job, instance, reason) (rate(rollcall_client_refused_total{reason!="tcp_closed"}[5m])) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses clients: {{ $labels.reason }}"
          description: "{{ $value | humanize }} connections a second are refused for this reason."
          runbook: docs/reference/runbooks.md#rollcallconnectionsrefused
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallconnectionsrefused
      - alert: RollcallConnectionsNearLimit
        expr: |
          max by (namespace, job) (rollcall_cluster_connections)
            > 0.9 * max by (namespace, job) (rollcall_cluster_connections_limit)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} is near its limit of connections"
          description: "It has {{ $value }} connections, more than nine tenths of what it may hold. At the limit, new clients are refused."
          runbook: docs/reference/runbooks.md#rollcallconnectionsnearlimit
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallconnectionsnearlimit
      - alert: RollcallFilesNearLimit
        expr: process_open_fds > 0.9 * process_max_fds and on (namespace, job, instance) rollcall_build_info
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is near its limit of open files"
          description: It has {{ $value }} open, and each client needs one. At the limit, it can accept nobody.
          runbook: docs/reference/runbooks.md#rollcallfilesnearlimit
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallfilesnearlimit
      - alert: RollcallCertificateExpiring
        expr: rollcall_cert_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The certificate {{ $labels.cert }} of {{ $labels.instance }} expires soon
          description: It expires in {{ $value | humanizeDuration }}. From then on, clients or the other nodes refuse it.
          runbook: docs/reference/runbooks.md#rollcallcertificateexpiring
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallcertificateexpiring
      - alert: RollcallEventsMissing
        expr: |
          increase(rollcall_refusal_events_dropped_total[5m]) > 0
            or rollcall_refusal_events_dropped_total > 0 and on (namespace, job, instance) time() - process_start_time_seconds < 5 * 60
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.instance }} refuses too many connections to report each of them"
          description: "{{ $value | humanize }} refused connections have no event. The events of accepted clients are complete."
          runbook: docs/reference/runbooks.md#rollcalleventsmissing
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcalleventsmissing
      - alert: RollcallPresenceBehind
        # The oldest event that is missing from the history is more than five minutes old.
        expr: rollcall_presence_lag_events > delta(rollcall_events_seq[5m])
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not write its presence history"
          description: It lacks {{ $value }} events. Presence queries on this node may fail. Clients are not affected.
          runbook: docs/reference/runbooks.md#rollcallpresencebehind
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallpresencebehind
      - alert: RollcallPresenceCut
        expr: time() - max by (namespace, job) (max_over_time(rollcall_presence_cut_timestamp_seconds[60m])) < 60 * 60
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has dropped presence history before its retention"
          description: The history has reached presence.max_bytes, or its only copy was damaged. Clients are not affected.
          runbook: docs/reference/runbooks.md#rollcallpresencecut
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallpresencecut
      - alert: RollcallSinkFailing
        expr: max by (namespace, job, sink) (rollcall_sink_failing unless rollcall_sink_paused == 1) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The sink {{ $labels.sink }} of {{ $labels.job }} accepts no events"
          description: Its events wait in the event log for as long as that keeps them (`events.max_stored`).
          runbook: docs/reference/runbooks.md#rollcallsinkfailing
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallsinkfailing
      - alert: RollcallSinkFilling
        expr: max by (namespace, job, sink) (rollcall_sink_queue_ratio) > 0.25
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Messages pile up for the sink {{ $labels.sink }} of {{ $labels.job }}"
          description: More than a quarter of `sinks.max_messages` or `sinks.max_bytes` is used. Beyond the limit, messages are dropped.
          runbook: docs/reference/runbooks.md#rollcallsinkfilling
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallsinkfilling
      - alert: RollcallDeadLetters
        expr: max by (namespace, job, sink) (rollcall_sink_dead_letters) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Events for the sink {{ $labels.sink }} of {{ $labels.job }} were given up"
          description: "{{ $value }} are kept as dead letters until somebody sends them again or removes them."
          runbook: docs/reference/runbooks.md#rollcalldeadletters
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcalldeadletters
      - alert: RollcallSharedGroupBacklog
        # The oldest message keeps getting older. A large backlog that shrinks is fine, and a node that is not ready may be stale.
        expr: |
          max by (namespace, job, group) (
            (rollcall_shared_group_oldest_age_seconds > 30 and delta(rollcall_shared_group_oldest_age_seconds[5m]) > 0)
              unless on (namespace, job, instance) rollcall_ready == 0
          )
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The shared group {{ $labels.group }} of {{ $labels.job }} is falling behind
          description: Its oldest message has waited for {{ $value | humanizeDuration }}. A full queue drops messages.
          runbook: docs/reference/runbooks.md#rollcallsharedgroupbacklog
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallsharedgroupbacklog
      - alert: RollcallSharedDeadLetters
        expr: |
          sum by (namespace, job) (
            increase(rollcall_shared_dead_letters_total[10m]) > 0
              or rollcall_shared_dead_letters_total > 0 and on (namespace, job, instance) time() - process_start_time_seconds < 10 * 60
          )
        labels: { severity: warning }
        annotations:
          summary: Shared groups of {{ $labels.job }} produce dead letters
          description: Groups gave up on messages that no member acknowledged.
          runbook: docs/reference/runbooks.md#rollcallshareddeadletters
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallshareddeadletters
      - alert: RollcallNeedsAttention
        # The conditions of docs/reference/health.md that have no alert of their own.
        expr: |
          max by (namespace, job, about) (
            rollcall_health_warnings{about=~"link_stalled|authentication_unavailable|handshakes_failing|sink_lagging|access_file"}
              or rollcall_health_warnings{about=~"disk_too_small|shard_without_room|forgotten_sessions|disallowed_topic|settings_differ|drift"}
              or rollcall_health_warnings{about=~"prefix_off|delayed_near_limit|state_filling"}
              or rollcall_health_warnings{about=~"client_dropping|client_lagging|client_id_shared|certificate_invalid|presence_retention|zone_at_risk"}
              or rollcall_health_warnings{about=~"peers_missing|open_listener|client_id_unbound|name_spelling|too_few_shards|second_cluster"}
          ) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} needs attention: {{ $labels.about }}"
          description: "`rollcall ctl health` and the live page name the cause."
          runbook: docs/reference/runbooks.md#rollcallneedsattention
          runbook_url: http://127.0.0.1:8080/docs/runbooks#rollcallneedsattention
