"""The chart without a cluster: what it renders, and what it refuses.

Usage: test_chart.py PROGRAM; PROGRAM is a built `rollcall`, which has to accept every configuration.
"""
import json
import re
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import helm_python as helm
import kubernetes_validate
import yaml

import counted
from chart import CHART, ROOT, canonical, environment, render, value_sets

PROGRAM = Path(sys.argv[1]).resolve()
# The oldest that Chart.yaml allows, and the newest there are schemas of.
KUBERNETES = ["1.30", kubernetes_validate.latest_version()]
TOKENS = ("rollcall-http", "fleet-http", "operators", "tokens")
CUSTOM = ("cert-manager.io/", "gateway.networking.k8s.io/", "monitoring.coreos.com/")
ALERT = """groups:
  - name: rollcall
    rules:
      - alert: Down
        expr: up == 0
        annotations: { summary: "{{ $labels.instance }} has been down for {{ humanizeDuration $value }}" }
"""

# What is wrong, and what the refusal must say.
REFUSED = [
    ({"initialMembers": 4, "replicaCount": 5}, ["initialMembers", "1, 3, 5"]),
    ({"config": {"cluster": {"voters": 2}}}, ["/config/cluster/voters", "1, 3, 5, 7"]),
    ({"config": {"cluster": {"replicas": 4}}}, ["/config/cluster/replicas", "1, 3, 5, 7"]),
    ({"replicas": 3}, ["'replicas' not allowed"]),
    ({"config": {"node": {"reload": "1s"}}}, ["/config/node", "'reload' not allowed"]),
    ({"config": {"cluster": {"lesae": "7s"}}}, ["/config/cluster", "'lesae' not allowed"]),
    ({"config": {"cluster": {"peers": ["a:1"]}}}, ["/config/cluster", "'peers' not allowed"]),
    ({"config": {"cluster": {"lease": 7}}}, ["/config/cluster/lease", "got number, want string"]),
    ({"listeners": {"tls": {"prt": 1}}}, ["/listeners/tls", "'prt' not allowed"]),
    ({"listeners": {"more": {"type": "tcp"}}}, ["/listeners/more", "missing property 'port'"]),
    ({"listeners": {"tcp": {"port": 883}}}, ["/listeners/tcp/port", "1,024"]),
    ({"terminationGracePeriodSeconds": 20, "config": {"drain": {"timeout": "1m"}}}, ["a pod that stops needs 80 seconds, and has only 20"]),
    ({"backup": {"s3": {"url": "s3://backups/mqtt"}}}, ["/backup/s3/url"]),
    ({"initialMembers": 1}, ["initialMembers: 1 with replicaCount 3", "set initialMembers to 3"]),
    ({"services": {"mqtt": {"listeners": ["quic"]}}}, ['the listener "quic", which is not there']),
    ({"tls": {"nodes": {"source": "secret"}}}, ["tls.nodes.secretName: must name a Secret"]),
    ({"ingress": {"enabled": True, "paths": [{"path": "/", "to": "tls"}]}}, ['"tls" is neither http nor']),
]


class Rendered(unittest.TestCase):
    """Every value set, with rules and dashboards in the chart."""

    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.chart = Path(folder.name) / "rollcall"
        shutil.copytree(CHART, cls.chart)
        cls.alerts = cls.chart / "files" / "alerts.yaml"
        if not cls.alerts.exists():
            cls.alerts.write_text(ALERT)
        (cls.chart / "files" / "dashboards").mkdir(exist_ok=True)
        (cls.chart / "files" / "dashboards" / "test.json").write_text('{"title": "{{ instance }}"}')
        cls.sets = {name: render(values, cls.chart) for name, values in value_sets().items()}

    def test_every_manifest_is_what_kubernetes_takes(self):
        custom = []
        validated = set()
        for name, manifests in self.sets.items():
            for manifest in manifests.all:
                if manifest["apiVersion"].startswith(CUSTOM):
                    custom.append(manifest)
                    continue
                # Most manifests are the same in many sets.
                if canonical(manifest) in validated:
                    continue
                validated.add(canonical(manifest))
                for version in KUBERNETES:
                    with self.subTest(values=name, kind=manifest["kind"], kubernetes=version):
                        kubernetes_validate.validate(manifest, version, strict=True)
        kinds = {manifest["kind"] for manifest in custom}
        self.assertEqual(kinds, {"AlertmanagerConfig", "Certificate", "HTTPRoute", "Issuer", "PrometheusRule", "ServiceMonitor"})
        checker = Path(__file__).with_name("custom_resources.cjs")
        told = subprocess.run(["node", checker], input=json.dumps(custom), capture_output=True, text=True, check=True)
        self.assertEqual(told.stdout, "")

    def test_no_name_is_given_twice(self):
        for name, manifests in self.sets.items():
            names = [(manifest["kind"], manifest["metadata"]["name"]) for manifest in manifests.all]
            self.assertEqual(len(names), len(set(names)), name)

    def test_rendering_again_changes_nothing(self):
        for name, values in value_sets().items():
            self.assertEqual(canonical(self.sets[name].all), canonical(render(values, self.chart).all), name)

    def test_secrets_are_in_no_config_map(self):
        values = value_sets()["fleet"]
        access, fleet = values["config"]["access"], self.sets["fleet"]
        secrets = {
            "ROLLCALL__ACCESS__DATABASE__PASSWORD": access["database"]["password"],
            "ROLLCALL__ACCESS__HTTP__TOKEN": access["http"]["token"],
            "ROLLCALL__ACCESS__JWT__SECRET": access["jwt"]["secret"],
            "ROLLCALL__ACCESS__SAS__KEY": access["sas"]["key"],
            "ROLLCALL__BRIDGES__PLANT__PASSWORD": values["config"]["bridges"]["plant"]["password"],
            "ROLLCALL__NODE__SECRETS_KEY": values["config"]["node"]["secrets_key"],
        }
        self.assertEqual({name: value.decode() for name, value in fleet.data("Secret", "rollcall-config").items()}, secrets)
        others = canonical([manifest for manifest in fleet.all if manifest["kind"] != "Secret"])
        self.assertEqual([value for value in secrets.values() if value in others], [])
        self.assertIn("login.example.com", fleet.toml())

    def test_files_of_users_and_permissions_are_mounted_where_the_configuration_names_them(self):
        manifests = self.sets["secrets"]
        sources = manifests.nodes()["spec"]["volumes"][0]["projected"]["sources"]
        for source, name, key, kind in [("secret", "mqtt-users", "passwd", "users"), ("configMap", "mqtt-acl", "acl", "acl")]:
            self.assertIn({source: {"name": name, "items": [{"key": key, "path": f"access/{kind}"}]}}, sources)
            self.assertIn(f'access.{kind}_file = "/etc/rollcall/access/{kind}"', manifests.toml())
        self.assertIn("access.anonymous = false", manifests.toml())
        self.assertNotIn("_file", self.sets["defaults"].toml())

    def test_the_program_accepts_every_configuration(self):
        for name, manifests in self.sets.items():
            pod = manifests.nodes()["spec"]
            domain = f"{manifests.get('StatefulSet')['spec']['serviceName']}.mqtt.svc.cluster.local"
            for ordinal in (0, 7):
                host = f"{manifests.get('StatefulSet')['metadata']['name']}-{ordinal}"
                fields = {"metadata.name": host, "metadata.uid": "0-1", "status.podIP": "10.0.0.1"}
                fields["metadata.labels['apps.kubernetes.io/pod-index']"] = str(ordinal)
                # Those of the chart, and the tokens that a Job or somebody else makes.
                made = {key: f"s3cret-{key}".encode() for key in ("token", "viewer", "metrics", "http", "look", "admin")}
                secret = lambda name: manifests.data("Secret", name) if manifests.find("Secret", name) else made if name in TOKENS else {}
                env = environment(pod["containers"][0], fields, secret)
                with self.subTest(values=name, host=host), tempfile.NamedTemporaryFile("w") as file:
                    file.write(manifests.toml())
                    file.flush()
                    told = subprocess.run([PROGRAM, "config", "--config", file.name], env=env, capture_output=True, text=True)
                    self.assertEqual(told.returncode, 0, told.stderr)
                    self.assertIn(f'rpc_advertise = "{host}.{domain}:7400"', told.stdout)
                    self.assertIn(f'name = "{host}"', told.stdout)

    def test_dashboards_are_taken_as_they_are_and_alerts_with_their_links(self):
        watched = self.sets["watched"]
        alerts, nodes = watched.get("PrometheusRule")["spec"]["groups"]
        shipped = self.alerts.read_text().replace("http://127.0.0.1:8080/docs/runbooks", "https://wiki.example.com/rollcall")
        job = watched.get("Service", "rollcall-http")["metadata"]["name"]
        matchers = f'job="{job}",namespace="mqtt"'
        unlimited = [{**rule, "expr": rule["expr"].replace(f"{{{matchers}}}", "").replace(f"{matchers},", "")} for rule in alerts["rules"]]
        self.assertEqual([{**alerts, "rules": unlimited}], yaml.safe_load(shipped)["groups"])
        expected = {"record": "rollcall:expected_nodes", "expr": "vector(3)", "labels": {"namespace": "mqtt", "job": job}}
        self.assertEqual(nodes["rules"], [expected])
        self.assertEqual(watched.data("ConfigMap", "rollcall-dashboard-test"), {"test.json": b'{"title": "{{ instance }}"}'})

    def test_a_backup_without_keys_uses_the_role_of_a_service_account(self):
        for given, expected in [("", "rollcall"), ("backups", "backups")]:
            manifests = render({"backup": {"enabled": True, "s3": {"url": "s3://backups/", "serviceAccountName": given}}})
            pod = manifests.get("CronJob")["spec"]["jobTemplate"]["spec"]["template"]["spec"]
            self.assertEqual(pod["serviceAccountName"], expected)
            self.assertNotIn("envFrom", pod["containers"][0])

    def test_prometheus_names_nodes_by_their_pods_as_the_cluster_does(self):
        (endpoint,) = render({"metrics": {"serviceMonitor": {"enabled": True}}}).get("ServiceMonitor")["spec"]["endpoints"]
        self.assertEqual(endpoint["relabelings"], [{"sourceLabels": ["__meta_kubernetes_pod_name"], "targetLabel": "instance"}])

    def test_the_links_of_alerts_lead_to_where_the_nodes_are_reached(self):
        rules = {"metrics": {"rules": {"enabled": True}}}
        for values, address in [
            ({}, "http://127.0.0.1:8080"),
            ({"config": {"http": {"url": "https://mqtt.example.com/"}}}, "https://mqtt.example.com"),
        ]:
            (group,) = render({**rules, **values}).get("PrometheusRule")["spec"]["groups"]
            for alert in (rule for rule in group["rules"] if "alert" in rule):
                self.assertEqual(alert["annotations"]["runbook_url"], f"{address}/docs/runbooks#{alert['alert'].lower()}")

    def test_values_set_the_thresholds_of_the_group_alert(self):
        thresholds = {"ratio": 0.25, "minClients": 2000000, "for": "15m"}
        values = {"metrics": {"rules": {"enabled": True, "groupOffline": thresholds}}}
        (group,) = render(values).get("PrometheusRule")["spec"]["groups"]
        (shipped,) = render({"metrics": {"rules": {"enabled": True}}}).get("PrometheusRule")["spec"]["groups"]
        (changed,) = [rule for rule in group["rules"] if rule not in shipped["rules"]]
        self.assertEqual((changed["alert"], changed["for"]), ("RollcallGroupOffline", "15m"))
        self.assertRegex(changed["expr"], r"\* 0\.25 # ratio\s+>= 2000000 # minClients")

    def test_the_operator_holds_back_the_same_alerts_as_the_file_for_alertmanager(self):
        def matchers(rule, side):
            return [f'{m["name"]} {m["matchType"]} "{m["value"]}"' for m in rule[side]]

        shipped = yaml.safe_load((self.chart / "files" / "alertmanager.yaml").read_text())["inhibit_rules"]
        rules = self.sets["watched"].get("AlertmanagerConfig")["spec"]["inhibitRules"]
        rendered = [{"source_matchers": matchers(rule, "sourceMatch"), "target_matchers": matchers(rule, "targetMatch"), "equal": rule["equal"]} for rule in rules]
        self.assertEqual(rendered, shipped)

    def test_prometheus_shows_the_token_for_metrics_alone_where_there_is_one(self):
        def shown(values):
            manifests = render({"metrics": {"serviceMonitor": {"enabled": True}}, **values})
            shown = manifests.get("ServiceMonitor")["spec"]["endpoints"][0].get("authorization")
            return shown and shown["credentials"], manifests

        credentials, manifests = shown({})
        self.assertEqual(credentials, {"name": "rollcall-http", "key": "metrics"})
        made = manifests.hooks("pre-install")[0]["spec"]["template"]["spec"]["containers"][0]["args"]
        self.assertEqual(made[-2:], ["--tokens", "rollcall-http=token,viewer,metrics"])
        own = {"secretName": "own", "key": "http"}
        self.assertEqual(shown({"http": {"token": own}})[0], {"name": "own", "key": "http"})
        self.assertEqual(shown({"http": {"token": {**own, "metricsKey": "m"}}})[0], {"name": "own", "key": "m"})
        credentials, manifests = shown({"http": {"token": {"enabled": False}}})
        self.assertIsNone(credentials)
        self.assertIn("http.allow_unauthenticated = true", manifests.toml())

    def test_helm_lint_finds_nothing(self):
        for name, values in value_sets().items():
            report = helm.lint(self.chart, values, strict=True, kube_version="v1.30.0")
            found = [message for message in report["messages"] if message["severity"] > 1]
            self.assertEqual((found, report["errors"]), ([], []), name)

    def test_the_notes_name_what_is_risky(self):
        self.assertIn("persistence.enabled", self.sets["single"].notes)
        self.assertNotIn("access.anonymous", self.sets["secrets"].notes)


class Values(unittest.TestCase):
    def test_an_upgrade_without_the_new_defaults_is_told_how_to_get_them(self):
        with tempfile.TemporaryDirectory() as folder:
            chart = Path(folder) / "rollcall"
            shutil.copytree(CHART, chart)
            values = yaml.safe_load((chart / "values.yaml").read_text())
            del values["jobs"]
            (chart / "values.yaml").write_text(yaml.safe_dump(values))
            with self.assertRaisesRegex(helm.HelmError, "--reset-then-reuse-values"):
                render(chart=chart)

    def test_what_is_wrong_is_refused_with_its_name_and_what_is_right(self):
        for values, says in REFUSED:
            with self.subTest(values=values):
                with self.assertRaises(helm.HelmError) as refusal:
                    render(values)
                for text in says:
                    self.assertIn(text, str(refusal.exception))

    def test_what_the_documents_show_is_taken(self):
        shown = [text for path in (CHART / "README.md", *ROOT.glob("docs/**/*.md")) for text in re.findall(r"^```yaml\n(.*?)^```", path.read_text(), re.M | re.S)]
        # A Kubernetes manifest is not a file of values.
        shown = [text for text in shown if not text.startswith("apiVersion:")]
        self.assertTrue(shown)
        for text in shown:
            self.assertNotEqual(canonical(render(yaml.safe_load(text)).all), canonical(render().all), text)

    def test_pods_are_restarted_only_where_a_key_needs_it(self):
        before = render()
        for values, restarts in [
            ({"config": {"session": {"receive_maximum": 7}}}, False),
            ({"config": {"limits": {"max_connections": 7}}}, False),
            ({"listeners": {"tls": {"max_packet_size": "8KiB"}}}, False),
            ({"replicaCount": 5}, False),
            ({"config": {"inbox": {"max_messages": 7}}}, True),
            ({"listeners": {"tls": {"tls": {"reload_interval": "1m"}}}}, True),
            ({"image": {"tag": "2"}}, True),
            ({"config": {"access": {"jwt": {"secret": "one"}}}}, True),
        ]:
            after = render(values)
            self.assertEqual(canonical(before.nodes()) != canonical(after.nodes()), restarts, values)
            is_told = values.keys().isdisjoint(["image", "replicaCount"]) and "access" not in values.get("config", {})
            self.assertEqual(before.toml() != after.toml(), is_told, values)
        secret = lambda text: canonical(render({"config": {"access": {"jwt": {"secret": text}}}}).nodes())
        self.assertNotEqual(secret("one"), secret("other"))

    def test_a_pod_has_the_time_that_its_clients_need_to_leave(self):
        for values, grace, drain in [
            ({}, 50, "30s"),
            ({"config": {"limits": {"max_connections_per_node": 100_000}}}, 145, "125s"),
            ({"config": {"limits": {"max_connections_per_node": 100_000}, "drain": {"rate": 5_000}}}, 50, "30s"),
            ({"config": {"limits": {"max_connections": 40_000, "max_connections_per_node": "unlimited"}}}, 70, "50s"),
            ({"listeners": {name: {"max_connections": 12_000} for name in ("tcp", "tls", "ws", "wss")}}, 80, "60s"),
            ({"listeners": {"tcp": {"max_connections": 48_000}}}, 50, "30s"),
            ({"config": {"drain": {"timeout": "2m"}}, "preStopSeconds": 10}, 145, "2m"),
            ({"terminationGracePeriodSeconds": 600}, 600, "580s"),
        ]:
            manifests = render(values)
            self.assertEqual(manifests.nodes()["spec"]["terminationGracePeriodSeconds"], grace, values)
            self.assertIn(f'drain.timeout = "{drain}"', manifests.toml())

    def test_a_pod_is_ready_only_after_its_node_has_served_for_min_ready_seconds(self):
        for values, successes in [
            ({}, 7),
            ({"replicaCount": 2}, 7),
            ({"minReadySeconds": 11}, 8),
            ({"probes": {"readiness": {"periodSeconds": 30}}}, 3),
            ({"probes": {"readiness": {"periodSeconds": None}}, "minReadySeconds": 30}, 5),
            ({"minReadySeconds": 0}, 1),
            ({"replicaCount": 1}, 1),
        ]:
            probe = render(values).nodes()["spec"]["containers"][0]["readinessProbe"]
            self.assertEqual(probe.get("successThreshold", 1), successes, values)

    def test_the_disruption_budget_keeps_the_majority_of_every_group(self):
        def budget(pods, wanted=None, env=None, **cluster):
            variables = [{"name": f"ROLLCALL__CLUSTER__{key}", "value": value} for key, value in (env or {}).items()]
            values = {"replicaCount": pods, "config": {"cluster": cluster}, "extraEnv": variables}
            if wanted is not None:
                values["podDisruptionBudget"] = {"maxUnavailable": wanted}
            manifests = render(values)
            found = manifests.find("PodDisruptionBudget")
            return found and found["spec"]["maxUnavailable"]

        self.assertEqual([budget(pods) for pods in range(1, 8)], [None, 0, 1, 1, 1, 1, 1])
        self.assertEqual([budget(pods, replicas=5) for pods in range(2, 8)], [0, 1, 1, 2, 2, 2])
        self.assertEqual([budget(7, replicas=7, voters=voters) for voters in (1, 3, 5, 7)], [0, 1, 2, 3])
        self.assertEqual([budget(7, replicas=7), budget(3, replicas=1)], [2, 0])
        self.assertEqual([budget(5, env={key: "3"}, replicas=5) for key in ("REPLICAS", "VOTERS")], [1, 1])
        self.assertEqual([budget(5, wanted) for wanted in (0, 1, 2, "0%", "20%", "21%", "100%")], [0, 1, 1, 0, 1, 1, 1])
        self.assertEqual([budget(5, wanted, replicas=5) for wanted in (1, 3, "20%", "21%")], [1, 2, 1, 2])
        self.assertEqual(budget(2, 1), 0)

    def test_the_notes_explain_a_disruption_budget_that_blocks_drains_or_was_lowered(self):
        self.assertNotIn("podDisruptionBudget", render({"podDisruptionBudget": {"maxUnavailable": 1}}).notes)
        self.assertIn("No pod may be evicted", render({"replicaCount": 2}).notes)
        self.assertIn("is 1, not 2", render({"replicaCount": 5, "podDisruptionBudget": {"maxUnavailable": 2}}).notes)

    def test_messages_get_a_quarter_of_little_memory(self):
        for limit, memory in [("256Mi", "64MiB"), ("1Gi", None), ("500M", "119MiB"), (None, None)]:
            toml = render({"resources": {"limits": {"memory": limit} if limit else {}}}).toml()
            self.assertEqual(re.findall('inbox.max_memory = "(.*)"', toml), [memory] if memory else [], limit)
        own = {"resources": {"limits": {"memory": "256Mi"}}, "config": {"inbox": {"max_memory": "9MiB"}}}
        self.assertIn('inbox.max_memory = "9MiB"', render(own).toml())

    def test_events_name_the_pods_if_all_advertise_one_address(self):
        def names_nodes(values):
            return {"name": "ROLLCALL__EVENTS__NODE_FORMAT", "value": "name"} in render(values).nodes()["spec"]["containers"][0]["env"]

        shared = {"advertisedAddress": "mqtt.example.org:8883"}
        self.assertTrue(names_nodes(shared))
        self.assertFalse(names_nodes({}))
        self.assertFalse(names_nodes({**shared, "config": {"events": {"node_format": "address"}}}))

    def test_fewer_pods_than_once_formed_the_cluster_do_not_wait_for_the_others(self):
        container = render({"replicaCount": 1}).nodes()["spec"]["containers"][0]
        peers, = (variable["value"] for variable in container["env"] if variable["name"] == "ROLLCALL__CLUSTER__PEERS")
        self.assertEqual([peer.split(".")[0] for peer in peers.split(",")], ["rollcall-0", "$(POD_NAME)"])

    def test_a_job_applies_shards_and_replicas_and_no_pod_restarts(self):
        default = render({})
        changed = render({"replicaCount": 6, "config": {"cluster": {"shards": 4, "replicas": 5}}})
        self.assertEqual(canonical(default.nodes()), canonical(changed.nodes()))
        self.assertNotIn("cluster.shards", render({"replicaCount": 6}).toml())

        def options(manifests):
            jobs = manifests.hooks("post-upgrade")
            return [" ".join(job["spec"]["template"]["spec"]["containers"][0]["args"][4:]) for job in jobs]

        self.assertEqual([options(default), options(changed)], [[], ["--wait-for-nodes 6 --count 4 --replicas 5"]])

    def test_an_issuer_is_asked_only_for_names_that_it_knows(self):
        def names(listeners):
            values = {"tls": {"listeners": {"source": "certManager", **listeners}}}
            return render(values).get("Certificate", "rollcall-listeners")["spec"]["dnsNames"]

        issuer, outside = {"issuerRef": {"name": "public"}}, {"dnsNames": ["mqtt.example.com"]}
        self.assertEqual(names({**issuer, **outside}), ["mqtt.example.com"])
        self.assertIn("rollcall.mqtt.svc", names(issuer))
        self.assertIn("rollcall.mqtt.svc", names(outside))

    def test_what_follows_from_something_else_is_up_to_date(self):
        generate = [sys.executable, ROOT / "helm" / "generate", "--check", PROGRAM]
        told = subprocess.run(generate, capture_output=True, text=True)
        self.assertEqual(told.returncode, 0, told.stderr)


counted.main(sys.argv[2:])
