"""Releases in a real Kubernetes API server, as Helm installs and upgrades them. Jobs run for real, on this machine.

Usage: test_releases.py PROGRAM; PROGRAM is a built `rollcall`.
"""
import base64
import json
import subprocess
import sys
import tempfile
import threading
import time
import unittest
from pathlib import Path

import counted
from api_server import PROGRAMS, ApiServer, until
from chart import CHART, NAMESPACE, RELEASE, environment, render, value_sets

PROGRAM = Path(sys.argv[1]).resolve()
CUSTOM = ("cert-manager.io/", "gateway.networking.k8s.io/", "monitoring.coreos.com/")
KINDS = "statefulsets,jobs,cronjobs,pods,secrets,configmaps,services,networkpolicies,poddisruptionbudgets,serviceaccounts,roles,rolebindings"
SECRETS = ["rollcall-http", "rollcall-listeners", "rollcall-nodes"]
# What the values in `ci` expect to be there.
AROUND = [
    {"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": "important"}, "value": 1000},
    *({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}} for name in ("broker", "installer")),
]
# How the chart made its Secrets before a Job did.
EARLIER = """{{- $ca := genCA "earlier" 3650 }}
{{- range $name, $host := dict "nodes" "*.rollcall-nodes.mqtt.svc.cluster.local" "listeners" "rollcall.mqtt.svc" }}
{{- $issued := genSignedCert $host nil (list $host) 3650 $ca }}
---
apiVersion: v1
kind: Secret
metadata: { name: rollcall-{{ $name }} }
data:
  ca.crt: {{ b64enc $ca.Cert }}
  ca.key: {{ b64enc $ca.Key }}
  tls.crt: {{ b64enc $issued.Cert }}
  tls.key: {{ b64enc $issued.Key }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata: { name: rollcall-http }
data: { token: {{ randAlphaNum 40 | b64enc }} }
"""


class Machine(threading.Thread):
    """Runs the pods of Jobs, as a kubelet would. Others wait for ever."""

    def __init__(self, server, folder):
        super().__init__(daemon=True)
        self.server, self.folder = server, folder
        self.is_over, self.said = False, []
        self.start()

    def run(self):
        while not self.is_over:
            for pod in self.server.get("pods")["items"]:
                if "job-name" in pod["metadata"]["labels"] and pod["status"]["phase"] == "Pending":
                    self.run_pod(pod)
            time.sleep(0.1)

    def run_pod(self, pod):
        account = self.folder / pod["metadata"]["name"]
        self.server.write_account(pod["spec"]["serviceAccountName"], account)
        container, = pod["spec"]["containers"]
        env = {**environment(container, {}, self.server.secret), **self.server.environment()}
        command = [PROGRAM, *container["args"], "--service-account", account]
        told = subprocess.run(command, env=env, capture_output=True, text=True)
        self.said += told.stdout.splitlines() + told.stderr.splitlines()
        path = f"/api/v1/namespaces/{NAMESPACE}/pods/{pod['metadata']['name']}/status"
        phase = "Failed" if told.returncode else "Succeeded"
        self.server.request("PATCH", path, {"status": {"phase": phase}}, "application/merge-patch+json")


class Releases(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.server = ApiServer(controllers=True)
        cls.addClassCleanup(cls.server.stop)
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.folder = Path(folder.name)

    def setUp(self):
        self.machine = Machine(self.server, self.folder)

    def tearDown(self):
        self.machine.is_over = True
        self.machine.join()
        self.server.kubectl("delete", "--all", "--force", KINDS)

    def helm(self, *arguments, values=None):
        command = [PROGRAMS / "helm", *arguments, f"--namespace={NAMESPACE}", f"--kubeconfig={self.server.kubeconfig}"]
        text = json.dumps(values or {})
        told = subprocess.run([*command, *(["--values=-"] if values else [])], input=text, capture_output=True, text=True)
        self.assertEqual(told.returncode, 0, f"{told.stderr}{self.machine.said}")

    def secrets(self):
        return {name: (self.server.get("secrets", name) or {}).get("data") for name in SECRETS}

    def verify(self, secret, host):
        """What openssl says of a certificate."""
        with tempfile.TemporaryDirectory() as folder:
            for name, contents in self.secrets()[secret].items():
                (Path(folder) / name).write_bytes(base64.b64decode(contents))
            check = ["openssl", "verify", "-x509_strict", "-CAfile", "ca.crt", "-verify_hostname", host, "tls.crt"]
            return subprocess.run(check, cwd=folder, capture_output=True, text=True).stdout

    def test_the_server_accepts_every_value_set_and_warns_of_nothing(self):
        self.server.apply(AROUND)
        for name, values in value_sets().items():
            with self.subTest(values=name):
                manifests = [manifest for manifest in render(values).all if not manifest["apiVersion"].startswith(CUSTOM)]
                # A pod is refused without its account, even if nothing is to be kept.
                self.server.apply([manifest for manifest in [*AROUND, *manifests] if manifest["kind"] == "ServiceAccount"])
                warning = self.server.apply(manifests, "--dry-run=server")
                # The strictest rules know no exception for ports of the host.
                self.assertIn("hostPort", warning) if name == "edge" else self.assertEqual(warning, "")

    def test_a_job_makes_what_pods_need_and_an_upgrade_keeps_it(self):
        self.helm("install", RELEASE, CHART)
        first = self.secrets()
        self.assertEqual([sorted(first[name]) for name in SECRETS], [["metrics", "token", "viewer"], *[["ca.crt", "ca.key", "tls.crt", "tls.key"]] * 2])
        self.assertIn("OK", self.verify("rollcall-nodes", "rollcall-7.rollcall-nodes.mqtt.svc.cluster.local"))
        self.assertIn("OK", self.verify("rollcall-listeners", "rollcall.mqtt.svc"))
        self.helm("upgrade", RELEASE, CHART)
        self.assertEqual(first, self.secrets())
        # Nobody keeps the right to read them.
        for plural, group in (("roles", "apis/rbac.authorization.k8s.io/v1"), ("jobs", "apis/batch/v1")):
            self.assertEqual(self.server.get(plural, group=group)["items"], [], plural)

        self.helm("upgrade", RELEASE, CHART, values={"tls": {"listeners": {"dnsNames": ["mqtt.example.com"]}}})
        after = self.secrets()["rollcall-listeners"]
        self.assertEqual(first["rollcall-listeners"]["ca.crt"], after["ca.crt"])
        self.assertIn("OK", self.verify("rollcall-listeners", "mqtt.example.com"))
        self.helm("uninstall", RELEASE)
        self.assertEqual(after, self.secrets()["rollcall-listeners"], "clients still trust it when the release comes back")
        self.helm("install", RELEASE, CHART)

    def test_an_upgrade_from_a_chart_that_made_the_secrets_itself_keeps_them(self):
        earlier = self.folder / "earlier"
        (earlier / "templates").mkdir(parents=True)
        (earlier / "Chart.yaml").write_text((CHART / "Chart.yaml").read_text())
        (earlier / "templates" / "secrets.yaml").write_text(EARLIER)
        self.helm("install", RELEASE, earlier)
        before = self.secrets()
        self.helm("upgrade", RELEASE, CHART)
        after = self.secrets()
        self.assertEqual(before["rollcall-nodes"], after["rollcall-nodes"])
        self.assertEqual(before["rollcall-http"]["token"], after["rollcall-http"]["token"])
        self.assertEqual(before["rollcall-listeners"]["ca.key"], after["rollcall-listeners"]["ca.key"])
        # It has more names now, from the same authority.
        self.assertIn("OK", self.verify("rollcall-listeners", "rollcall.mqtt.svc.cluster.local"))

    def test_the_first_sync_of_argo_cd_works_and_so_does_kubectl_apply(self):
        # Argo CD runs hooks of upgrades, too, before there is anything else.
        is_hook = lambda manifest: "helm.sh/hook" in manifest["metadata"].get("annotations", {})
        for values, chosen in (({}, is_hook), ({}, bool), ({"replicaCount": 5, "jobs": {"podLabels": {"changed": "yes"}}}, bool)):
            # As `helm template --skip-tests` prints them.
            self.server.apply([manifest for manifest in render(values).all if chosen(manifest) and manifest["kind"] != "Pod"])
            jobs = lambda: self.server.get("jobs", group="apis/batch/v1")["items"]
            until("all Jobs are done", lambda: all(job["status"].get("succeeded") for job in jobs()))
            self.assertTrue(all(self.secrets().values()))
        self.assertEqual([line for line in self.machine.said if "no node has to leave" in line], [
            "rollcall has 0 pods and will have 3: no node has to leave",
            "rollcall has 5 pods and will have 5: no node has to leave",
        ])

    def test_a_new_release_asks_for_credentials_and_one_that_did_not_stays_as_it_is(self):
        closed, how = "access.anonymous = false", {"is_upgrade": True, "is_install": False}
        first, said = render(), render({"config": {"access": {"anonymous": True}}})
        self.assertIn(closed, first.toml())
        self.assertIn("rollcall ctl users set", first.notes)
        with self.server.helm() as cluster:
            for before, stays_closed in ((first, True), (said, True), (without(render(), closed), False)):
                self.server.apply([before.get("ConfigMap")])
                after = render(cluster=cluster, **how)
                self.assertEqual(closed in after.toml(), stays_closed)
                self.assertEqual("config.access.anonymous" in after.notes, not stays_closed)

    def test_where_helm_sees_that_no_pod_goes_it_starts_no_job_for_that(self):
        scales_down = lambda manifests: any("scale-down" in job["metadata"]["name"] for job in manifests.hooks("pre-upgrade"))
        self.server.apply([render({"replicaCount": 5}).get("StatefulSet")])
        with self.server.helm() as cluster:
            for count, is_fewer in ((3, True), (5, False), (7, False), (1, True)):
                self.assertEqual(scales_down(render({"replicaCount": count}, cluster=cluster, is_upgrade=True, is_install=False)), is_fewer)

    def test_an_upgrade_does_not_raise_the_disruption_budget_for_replicas_that_may_not_exist(self):
        five = {"replicaCount": 5, "config": {"cluster": {"replicas": 5}}}
        with self.server.helm() as cluster:
            for before, after, expected in [
                ({"replicaCount": 5}, five, 1),
                ({**five, "replicaCount": 3}, five, 1),
                ({**five, "replicaCount": 2}, five, 1),
                ({"replicaCount": 5}, {**five, "podDisruptionBudget": {"maxUnavailable": 2}}, 2),
                (five, five, 2),
                (five, {**five, "replicaCount": 2}, 0),
            ]:
                self.server.apply([render(before).get("PodDisruptionBudget")])
                upgraded = render(after, cluster=cluster, is_upgrade=True, is_install=False)
                self.assertEqual(upgraded.get("PodDisruptionBudget")["spec"]["maxUnavailable"], expected, (before, after))


def without(release, line):
    """As if an earlier chart had installed it."""
    configuration = release.get("ConfigMap", "rollcall")
    configuration["data"]["rollcall.toml"] = release.toml().replace(line, "")
    return release


counted.main()
