"""The chart's alert rules, evaluated by promtool every 30 s, as the Prometheus Operator does."""

import json
import re
import subprocess
import tempfile
import tomllib
import unittest
from pathlib import Path

import counted
from chart import NAMESPACE, render

OWN = {"namespace": NAMESPACE, "job": "rollcall-http", "pod": "rollcall-0"}
# A node with every fault at once. Each series has its first value and its growth per second.
FAULTS = {
    "up": (1, 0),
    'up{instance="b"}': (0, 0),
    "process_open_fds": (99, 0),
    "process_max_fds": (100, 0),
    "rollcall_build_info": (1, 0),
    "rollcall_ready": (0, 0),
    "rollcall_cluster_nodes": (3, 0),
    'rollcall_raft_leader{group="roster"}': (0, 0),
    "rollcall_disk_failed": (1, 0),
    "rollcall_damaged_parts": (1, 0),
    "rollcall_memory_pressure": (2, 0),
    "rollcall_disk_low": (1, 0),
    'rollcall_disk_low{instance="c"}': (0, 0),
    'rollcall_disk_free_bytes{instance="c"}': (10_000, -1),
    'rollcall_disk_reserve_bytes{instance="c"}': (100, 0),
    "rollcall_fences_total": (0, 1),
    "rollcall_peer_unanswered_total": (0, 1),
    "rollcall_peer_clock_ahead_seconds": (9, 0),
    "rollcall_raft_follower_lag_entries": (5000, 0),
    "rollcall_log_sync_waiting_seconds": (9, 0),
    'rollcall_log_sync_seconds_bucket{le="1"}': (0, 1),
    'rollcall_log_sync_seconds_bucket{le="+Inf"}': (0, 1),
    'rollcall_messages_dropped_total{reason="client_slow"}': (0, 2),
    'rollcall_client_disconnected_total{reason="keepalive_timeout"}': (0, 1),
    "rollcall_live_connections": (100, 0),
    'rollcall_group_clients{group="north",state="online"}': (2400, -1),
    'rollcall_group_clients{group="north",state="offline"}': (0, 1),
    'rollcall_client_refused_total{reason="go_away"}': (0, 2),
    "rollcall_cluster_connections": (99, 0),
    "rollcall_cluster_connections_limit": (100, 0),
    "rollcall_cert_expiry_timestamp_seconds": (86_400, 0),
    "rollcall_refusal_events_dropped_total": (0, 1),
    "rollcall_presence_lag_events": (500, 0),
    "rollcall_events_seq": (0, 1),
    "rollcall_presence_cut_timestamp_seconds": (1, 0),
    "rollcall_sink_failing": (1, 0),
    "rollcall_sink_queue_ratio": (1, 0),
    "rollcall_sink_dead_letters": (1, 0),
    'rollcall_shared_group_oldest_age_seconds{instance="c"}': (0, 1),
    "rollcall_shared_dead_letters_total": (0, 1),
    'rollcall_health_warnings{about="drift"}': (1, 0),
}
FAULT_SECONDS = 2400


def release(monitor=None, rules=None, **values):
    metrics = {"serviceMonitor": {"enabled": True, **(monitor or {})}, "rules": {"enabled": True, **(rules or {})}}
    return render({"replicaCount": 1, "metrics": metrics, **values})


def selector(labels, metric=""):
    return metric + "{" + ",".join(f'{name}="{value}"' for name, value in labels.items()) + "}"


def faulty_cluster(labels, interval_seconds):
    """Returns the values of FAULTS by series, for a cluster with these labels."""
    series = {}
    for fault, (first, growth) in FAULTS.items():
        own_labels = {"instance": "a", **labels, **dict(re.findall(r'(\w+)="(.*?)"', fault))}
        values = f"{first}{growth * interval_seconds:+}x{FAULT_SECONDS // interval_seconds}"
        series[selector(own_labels, fault.split("{")[0])] = values
    return series


class AlertTest(unittest.TestCase):
    def assert_query(self, manifests, series, interval_seconds, at_seconds, query, expected):
        """Asserts that the query returns 1 for each of the `expected` label sets, and nothing else."""
        samples = [{"labels": selector(labels), "value": 1} for labels in expected]
        test = {
            "interval": f"{interval_seconds}s",
            "input_series": [{"series": name, "values": values} for name, values in series.items()],
            "promql_expr_test": [{"expr": query, "eval_time": f"{at_seconds}s", "exp_samples": samples}],
        }
        tests = {"rule_files": ["rules.json"], "evaluation_interval": "30s", "tests": [test]}
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "rules.json").write_text(json.dumps(manifests.get("PrometheusRule")["spec"]))
            Path(folder, "tests.json").write_text(json.dumps(tests))
            command = ["promtool", "test", "rules", "tests.json"]
            result = subprocess.run(command, cwd=folder, capture_output=True, text=True)
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)

    def assert_fired(self, manifests, series, interval_seconds, until_seconds, alerts):
        query = 'group by (alertname) (last_over_time(ALERTS{alertstate="firing"}[1d]))'
        expected = [{"alertname": alert} for alert in alerts]
        self.assert_query(manifests, series, interval_seconds, until_seconds, query, expected)


class Intervals(AlertTest):
    def test_every_alert_fires_at_short_and_long_scrape_intervals(self):
        for seconds in (15, 240):
            with self.subTest(interval=seconds):
                manifests = release({"interval": f"{seconds}s"})
                rules = manifests.get("PrometheusRule")["spec"]["groups"][0]["rules"]
                alerts = {rule["alert"] for rule in rules if "alert" in rule} - {"RollcallNoTargets"}
                self.assert_fired(manifests, faulty_cluster(OWN, seconds), seconds, FAULT_SECONDS, alerts)

    def test_a_disk_failure_that_is_scraped_once_between_evaluations_fires(self):
        series = {selector(OWN, "up"): "1x20", selector(OWN, "rollcall_disk_failed"): "0x4 1 stale 0x14"}
        self.assert_fired(release(), series, 15, 240, ["RollcallDiskFailed"])

    def test_one_scrape_during_an_election_or_a_memory_peak_does_not_fire(self):
        series = {
            selector(OWN, "up"): "1x8",
            selector(OWN, "rollcall_raft_leader"): "1 1 0 1x5",
            selector(OWN, "rollcall_memory_pressure"): "0 0 3 0x5",
        }
        for seconds in (120, 240):
            with self.subTest(interval=seconds):
                self.assert_fired(release({"interval": f"{seconds}s"}), series, seconds, 8 * seconds, [])

    def test_a_longer_range_keeps_the_threshold_for_five_minutes(self):
        # The threshold is 15 timeouts in five minutes.
        for per_scrape, alerts in [(11, []), (13, ["RollcallKeepAliveTimeouts"])]:
            timeouts = selector({**OWN, "reason": "keepalive_timeout"}, "rollcall_client_disconnected_total")
            series = {
                selector(OWN, "up"): "1x5",
                selector(OWN, "rollcall_live_connections"): "100x5",
                timeouts: f"0+{per_scrape}x5",
            }
            self.assert_fired(release({"interval": "4m"}), series, 240, 1200, alerts)


class Scope(AlertTest):
    def test_rules_neither_alert_nor_record_for_other_clusters(self):
        constant_job = {"relabelings": [{"targetLabel": "job", "replacement": "mqtt"}]}
        copied_job = {"relabelings": [{"targetLabel": "job", "sourceLabels": ["__meta_kubernetes_pod_label_app"]}]}
        same_namespace = {"targetLabel": "namespace", "sourceLabels": ["__meta_kubernetes_namespace"]}
        for name, manifests, job in [
            ("ServiceMonitor", release(), "rollcall-http"),
            ("constant job", release(constant_job), "mqtt"),
            ("copied job", release(copied_job), "any"),
            ("copied namespace", release({"relabelings": [same_namespace]}), "rollcall-http"),
            ("own scrape configuration", release({"enabled": False}), "any"),
            ("given labels", release({"enabled": False}, {"targetLabels": {**OWN, "job": "given"}}), "given"),
        ]:
            with self.subTest(name):
                own = {**OWN, "job": job}
                series = faulty_cluster(own, 120)
                neighbour = {"namespace": NAMESPACE, "job": "rollcall-two-http", "pod": "rollcall-two-0"}
                for other in [neighbour, {**own, "namespace": "other"}]:
                    series |= faulty_cluster(other, 120)
                    # What the rules of that release record.
                    cluster = {"namespace": other["namespace"], "job": other["job"]}
                    series[selector(cluster, "rollcall:expected_nodes")] = "9x10"
                    series[selector({**cluster, "group": "south"}, "rollcall:group_online:baseline")] = "99x10"
                written = '{__name__=~"ALERTS|rollcall:group_(clients:median|online:expected|disconnects:per_hour)"}'
                expected = [{"namespace": NAMESPACE, "job": job}]
                self.assert_query(manifests, series, 120, 360, f"group by (namespace, job) ({written})", expected)

    def test_every_selector_is_limited_to_the_release(self):
        for rule in release().get("PrometheusRule")["spec"]["groups"][0]["rules"]:
            # Whatever is left without limited selectors, label lists and functions must be an operator.
            rest = re.sub(r'[\w:]+\{job="rollcall-http",namespace="mqtt".*?\}|#.*', "", rule["expr"])
            rest = re.sub(r"\b(by|on|ignoring) \(.*?\)|\w+\(", "", rest)
            words = set(re.findall(r"\b[A-Za-z_][\w:]*", rest))
            self.assertLessEqual(words, {"and", "or", "unless", "offset", "count", "group", "max", "quantile", "sum"})

    def test_series_without_kubernetes_labels_still_raise_alerts(self):
        series = {'rollcall_disk_failed{job="static"}': "1x2"}
        self.assert_fired(release({"enabled": False}), series, 15, 30, ["RollcallDiskFailed"])
        dropped = {"relabelings": [{"action": "labeldrop", "regex": "namespace|pod"}]}
        series = {'rollcall_disk_failed{job="rollcall-http"}': "1x20"}
        self.assert_fired(release(dropped), series, 15, 300, ["RollcallDiskFailed"])

    def test_metric_relabelings_silence_no_alert(self):
        new_job = {"targetLabel": "job", "replacement": "mqtt"}
        for rules, labels in [
            ([new_job], {**OWN, "job": "mqtt"}),
            ([new_job, {"targetLabel": "pod", "replacement": "all"}], {**OWN, "job": "mqtt", "pod": "all"}),
            ([{"action": "labeldrop", "regex": "namespace|pod"}], {"job": "rollcall-http"}),
        ]:
            manifests = release({"metricRelabelings": rules})
            series = {selector(OWN, "up"): "1x2", selector(labels, "rollcall_disk_failed"): "1x2"}
            self.assert_fired(manifests, series, 15, 30, ["RollcallDiskFailed"])
            self.assertIn("may also judge other clusters", manifests.notes)

    def test_relabelings_with_an_unknown_result_silence_no_alert(self):
        series = {selector({**OWN, "job": "mqtt"}, metric): "1x2" for metric in ["up", "rollcall_disk_failed"]}
        for rule, labels in [
            ({"action": "labelmap", "regex": "__meta_kubernetes_pod_label_(.+)"}, {"job": "mqtt"}),
            ({"action": "labelmap", "regex": "__meta_kubernetes_pod_label_app", "replacement": "job"}, {"app": "mqtt"}),
            ({"targetLabel": "job", "replacement": "mqtt$1"}, {}),
        ]:
            manifests = release({"relabelings": [rule]}, podLabels=labels)
            self.assert_fired(manifests, series, 15, 30, ["RollcallDiskFailed"])

    def test_labels_that_match_nothing_are_reported_as_missing_targets(self):
        for labels in [{"job": "misspelt"}, {"cluster": "eu"}]:
            manifests = release(rules={"targetLabels": labels})
            self.assert_fired(manifests, {selector(OWN, "up"): "1x12"}, 15, 180, ["RollcallNoTargets"])

    def test_nodes_that_an_own_rule_expects_are_missed_without_the_service_monitor(self):
        series = {'rollcall:expected_nodes{job="rollcall"}': "3x12"}
        self.assert_fired(release({"enabled": False}), series, 15, 180, ["RollcallNoTargets"])

    def test_targets_are_expected_under_the_job_that_a_relabeling_gives_them(self):
        manifests = release({"relabelings": [{"targetLabel": "job", "replacement": "mqtt"}]})
        self.assert_fired(manifests, {}, 15, 180, ["RollcallNoTargets"])
        self.assert_fired(manifests, {selector({**OWN, "job": "mqtt"}, "up"): "1x12"}, 15, 180, [])


class ExitDelay(unittest.TestCase):
    def delay_and_threshold(self, manifests):
        probe = manifests.nodes()["spec"]["containers"][0]["livenessProbe"]
        return tomllib.loads(manifests.toml())["node"].get("exit_delay"), probe["failureThreshold"]

    def test_a_failed_node_outlasts_a_scrape_interval_and_the_kubelet_waits_for_it(self):
        for interval, expected in [("15s", ("40s", 6)), ("1m", ("70s", 8)), ("90500ms", ("101s", 12))]:
            manifests = release({"interval": interval})
            self.assertEqual(self.delay_and_threshold(manifests), expected)
            self.assertNotIn("RollcallDiskFailed", manifests.notes)

    def test_removed_values_mean_the_default_interval_of_the_operator(self):
        for monitor in [None, {"enabled": True, "interval": None}]:
            manifests = render({"metrics": {"serviceMonitor": monitor, "rules": {"enabled": True}}})
            self.assertEqual(self.delay_and_threshold(manifests), ("40s", 6))

    def test_common_intervals_restart_no_pod(self):
        self.assertEqual(render({"replicaCount": 1}).nodes(), release({"interval": "30s"}).nodes())

    def test_given_values_are_kept_and_the_notes_warn_if_they_are_too_short(self):
        for values, expected, warns in [
            ({"config": {"node": {"exit_delay": "0s"}}}, ("0s", 6), True),
            ({"config": {"node": {"exit_delay": "1h"}}}, ("1h", 6), False),
            ({"extraEnv": [{"name": "ROLLCALL__NODE__EXIT_DELAY", "value": "1m"}]}, (None, 6), False),
            ({"probes": {"liveness": {"failureThreshold": 2}}}, ("40s", 2), True),
        ]:
            manifests = release(**values)
            self.assertEqual(self.delay_and_threshold(manifests), expected)
            self.assertEqual("RollcallDiskFailed" in manifests.notes, warns, values)

    def test_the_notes_warn_of_an_interval_that_prometheus_cannot_bridge(self):
        self.assertIn("alerts are unreliable", release({"interval": "5m"}).notes)


if __name__ == "__main__":
    counted.main([])
