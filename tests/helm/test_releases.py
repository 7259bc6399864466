"""What the API server accepts, what the chart looks up there, and what its Jobs do."""

import base64
import subprocess
import tempfile
from pathlib import Path

import helm_python as helm
from chart import CHART, RELEASE, render, value_sets

from cluster import ClusterTest, until

CUSTOM = ("cert-manager.io/", "gateway.networking.k8s.io/", "monitoring.coreos.com/")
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


class Releases(ClusterTest):
    def render(self, values=None, **options):
        return render(values, namespace=self.namespace, **options)

    def connect(self):
        """Returns a connection for rendering with `lookup`."""
        access = self.kubeconfig.read_text()
        return helm.Config(kubeconfig_content=access, namespace=self.namespace, storage_driver="memory")

    def secrets(self):
        return {secret["metadata"]["name"]: secret["data"] for secret in self.get("secrets", *SECRETS)["items"]}

    def verify(self, secret, host):
        """What openssl says of a certificate."""
        with tempfile.TemporaryDirectory() as folder:
            for name, contents in self.secrets()[secret].items():
                (Path(folder) / name).write_bytes(base64.b64decode(contents))
            check = ["openssl", "verify", "-x509_strict", "-CAfile", "ca.crt", "-verify_hostname", host, "tls.crt"]
            return subprocess.run(check, cwd=folder, capture_output=True, text=True).stdout

    def test_the_server_accepts_every_value_set_and_warns_of_nothing(self):
        self.apply(AROUND)
        for name, values in value_sets().items():
            with self.subTest(values=name):
                manifests = [
                    manifest for manifest in self.render(values).all if not manifest["apiVersion"].startswith(CUSTOM)
                ]
                # A pod is refused without its account, even if nothing is to be kept.
                self.apply([manifest for manifest in [*AROUND, *manifests] if manifest["kind"] == "ServiceAccount"])
                warning = self.apply(manifests, "--dry-run=server")
                # The strictest rules know no exception for ports of the host.
                self.assertIn("hostPort", warning) if name == "edge" else self.assertEqual(warning, "")

    def test_a_job_makes_what_pods_need_and_an_upgrade_keeps_it(self):
        self.helm("install", RELEASE, CHART)
        first = self.secrets()
        self.assertEqual(
            [sorted(first[name]) for name in SECRETS],
            [["metrics", "token", "viewer"], *[["ca.crt", "ca.key", "tls.crt", "tls.key"]] * 2],
        )
        self.assertIn(
            "OK", self.verify("rollcall-nodes", f"rollcall-7.rollcall-nodes.{self.namespace}.svc.cluster.local")
        )
        self.assertIn("OK", self.verify("rollcall-listeners", f"rollcall.{self.namespace}.svc"))
        self.helm("upgrade", RELEASE, CHART)
        self.assertEqual(first, self.secrets())
        # Nobody keeps the right to read them.
        self.assertEqual(self.get("roles,jobs")["items"], [])

        self.helm("upgrade", RELEASE, CHART, "--set=tls.listeners.dnsNames={mqtt.example.com}")
        after = self.secrets()["rollcall-listeners"]
        self.assertEqual(first["rollcall-listeners"]["ca.crt"], after["ca.crt"])
        self.assertIn("OK", self.verify("rollcall-listeners", "mqtt.example.com"))
        self.helm("uninstall", RELEASE)
        self.assertEqual(
            after, self.secrets()["rollcall-listeners"], "clients still trust it when the release comes back"
        )
        self.helm("install", RELEASE, CHART)

    def test_an_upgrade_from_a_chart_that_made_the_secrets_itself_keeps_them(self):
        earlier = self.folder / "earlier"
        (earlier / "templates").mkdir(parents=True)
        (earlier / "Chart.yaml").write_text((CHART / "Chart.yaml").read_text())
        (earlier / "templates" / "secrets.yaml").write_text(EARLIER.replace("mqtt", self.namespace))
        self.helm("install", RELEASE, earlier)
        before = self.secrets()
        self.helm("upgrade", RELEASE, CHART)
        after = self.secrets()
        self.assertEqual(before["rollcall-nodes"], after["rollcall-nodes"])
        self.assertEqual(before["rollcall-http"]["token"], after["rollcall-http"]["token"])
        self.assertEqual(before["rollcall-listeners"]["ca.key"], after["rollcall-listeners"]["ca.key"])
        # It has more names now, from the same authority.
        self.assertIn("OK", self.verify("rollcall-listeners", f"rollcall.{self.namespace}.svc.cluster.local"))

    def test_the_first_sync_of_argo_cd_works_and_so_does_kubectl_apply(self):
        # Argo CD runs hooks of upgrades, too, before there is anything else.
        changed = {"replicaCount": 5, "jobs": {"podLabels": {"changed": "yes"}}}
        for values, chosen in (({}, is_hook), ({}, bool), (changed, bool)):
            # As `helm template --skip-tests` prints them.
            manifests = [manifest for manifest in self.render(values).all if manifest["kind"] != "Pod"]
            self.apply(filter(chosen, manifests))
            self.kubectl("wait", "--for=condition=complete", "jobs", "--all", "--timeout=5m")
            self.assertTrue(all(self.secrets().values()))
        jobs = [pod for pod in self.pods.all() if "scale-down" in pod.name]
        until("their logs have arrived", lambda: all("\n" in pod.log for pod in jobs))
        first, second = (pod.log for pod in jobs)
        self.assertIn("rollcall has 0 pods and will have 3: no node has to leave", first)
        self.assertIn("rollcall has 5 pods and will have 5: no node has to leave", second)
        self.wait_for_rollout()

    def test_a_new_release_asks_for_credentials_and_one_that_did_not_stays_as_it_is(self):
        closed, how = "access.anonymous = false", {"is_upgrade": True, "is_install": False}
        first, said = self.render(), self.render({"config": {"access": {"anonymous": True}}})
        self.assertIn(closed, first.toml())
        self.assertIn("rollcall ctl users set", first.notes)
        with self.connect() as cluster:
            for before, stays_closed in ((first, True), (said, True), (without(self.render(), closed), False)):
                self.apply([before.get("ConfigMap")])
                after = self.render(cluster=cluster, **how)
                self.assertEqual(closed in after.toml(), stays_closed)
                self.assertEqual("config.access.anonymous" in after.notes, not stays_closed)

    def test_where_helm_sees_that_no_pod_goes_it_starts_no_job_for_that(self):
        self.apply([self.render({"replicaCount": 5}).get("StatefulSet")])
        with self.connect() as cluster:
            for count, is_fewer in ((3, True), (5, False), (7, False), (1, True)):
                self.assertEqual(
                    scales_down(
                        self.render({"replicaCount": count}, cluster=cluster, is_upgrade=True, is_install=False)
                    ),
                    is_fewer,
                )

    def test_an_upgrade_does_not_raise_the_disruption_budget_for_replicas_that_may_not_exist(self):
        five = {"replicaCount": 5, "config": {"cluster": {"replicas": 5}}}
        with self.connect() as cluster:
            for before, after, expected in [
                ({"replicaCount": 5}, five, 1),
                ({**five, "replicaCount": 3}, five, 1),
                ({**five, "replicaCount": 2}, five, 1),
                ({"replicaCount": 5}, {**five, "podDisruptionBudget": {"maxUnavailable": 2}}, 2),
                (five, five, 2),
                (five, {**five, "replicaCount": 2}, 0),
            ]:
                self.apply([self.render(before).get("PodDisruptionBudget")])
                upgraded = self.render(after, cluster=cluster, is_upgrade=True, is_install=False)
                self.assertEqual(
                    upgraded.get("PodDisruptionBudget")["spec"]["maxUnavailable"], expected, (before, after)
                )


def is_hook(manifest):
    return "helm.sh/hook" in manifest["metadata"].get("annotations", {})


def scales_down(manifests):
    return any("scale-down" in job["metadata"]["name"] for job in manifests.hooks("pre-upgrade"))


def without(release, line):
    """As if an earlier chart had installed it."""
    configuration = release.get("ConfigMap", "rollcall")
    configuration["data"]["rollcall.toml"] = release.toml().replace(line, "")
    return release
