"""The rendered chart with parent charts, update tools, OpenShift, Istio and the clouds' object storage."""

import json
import shutil
import tempfile
import unittest
from pathlib import Path

import counted
import helm_python as helm
from chart import CHART, NAMESPACE, canonical, render, value_sets

DIGEST = "sha256:" + "0123456789abcdef" * 4
PUBLIC_KEYS = ["age1" + "q" * 58, "age1" + "z" * 58]
# Values with which the chart renders all pods that need no cluster to look at.
ALL_PODS = {"backup": {"enabled": True}, "apply": {"document": "{}"}, "config": {"cluster": {"shards": 4}}}


def pods(manifests):
    """Returns the metadata and the spec of every pod, by the name of the object that defines it."""
    found = {}
    for manifest in manifests.all:
        name = manifest["metadata"]["name"]
        match manifest["kind"]:
            case "Pod":
                found[name] = manifest
            case "StatefulSet" | "Job":
                found[name] = manifest["spec"]["template"]
            case "CronJob":
                found[name] = manifest["spec"]["jobTemplate"]["spec"]["template"]
    return found


def variables(pod):
    return pod["spec"]["containers"][0]["env"]


def render_as_dependency(values):
    """Renders a parent chart that has `values` in its own values.yaml."""
    dependency = {"name": "rollcall", "version": "*", "condition": "rollcall.enabled"}
    parent = {"apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": [dependency]}
    with tempfile.TemporaryDirectory() as folder:
        shutil.copytree(CHART, Path(folder, "charts", "rollcall"))
        Path(folder, "Chart.yaml").write_text(json.dumps(parent))
        Path(folder, "values.yaml").write_text(json.dumps(values))
        return render(chart=Path(folder))


class Tools(unittest.TestCase):
    def test_namespace_that_looks_like_a_number_or_a_boolean_stays_text(self):
        for namespace in ["2027", "no"]:
            found = {manifest["metadata"].get("namespace") for manifest in render(ALL_PODS, namespace=namespace).all}
            self.assertEqual(found, {namespace})

    def test_release_name_that_looks_like_a_number_stays_text(self):
        for manifest in render({"fullnameOverride": "mqtt"}, name="2027").all:
            self.assertEqual(manifest["metadata"]["labels"]["app.kubernetes.io/instance"], "2027")

    def test_a_parent_chart_enables_the_chart_and_passes_its_globals(self):
        manifests = render_as_dependency({"global": {"domain": "example.com"}, "rollcall": {"enabled": True}})
        self.assertEqual(canonical(manifests.all), canonical(render().all))

    def test_any_tag_gives_a_valid_version_label(self):
        for image, reference, version in [
            ({"tag": f"1.2.3@{DIGEST}"}, f"rollcall:1.2.3@{DIGEST}", "1.2.3"),
            ({"tag": f"1.2.3@sha256:{'f' * 64}", "digest": DIGEST}, f"rollcall@{DIGEST}", "1.2.3"),
            ({"tag": "a" * 62 + "-long"}, "rollcall:" + "a" * 62 + "-long", "a" * 62),
        ]:
            manifests = render({"image": image, **ALL_PODS})
            self.assertEqual({pod["spec"]["containers"][0]["image"] for pod in pods(manifests).values()}, {reference})
            labels = {manifest["metadata"]["labels"]["app.kubernetes.io/version"] for manifest in manifests.all}
            self.assertEqual(labels, {version})

    def test_extra_variables_replace_those_of_the_chart(self):
        own = variables(render().nodes())
        pod_fields = [variable for variable in own if variable["name"].startswith("POD_")]
        extra = [{"name": "RACK", "value": "a"}]
        extra += [{"name": variable["name"], "value": "$(RACK)"} for variable in own if variable not in pod_fields]
        given = [{"name": "RACK", "value": "overridden"}, *extra, *pod_fields]
        self.assertEqual(variables(render({"extraEnv": given}).nodes()), pod_fields + extra)

    def test_a_variable_that_names_the_node_cannot_be_changed(self):
        with self.assertRaisesRegex(helm.HelmError, "the chart sets POD_NAME"):
            render({"extraEnv": [{"name": "POD_NAME", "value": "a"}]})


class OpenShift(unittest.TestCase):
    def test_no_pod_asks_for_an_id_and_all_stay_restricted(self):
        values = {**value_sets()["openshift"], **ALL_PODS}
        nulls = {"podSecurityContext": {"runAsUser": None, "runAsGroup": None, "fsGroup": None}, **ALL_PODS}
        for manifests in [render(values), render_as_dependency({"rollcall": values}), render(nulls)]:
            self.assertEqual(len(pods(manifests)), 8)
            self.assertNotRegex(canonical(manifests.all), '"(runAsUser|runAsGroup|fsGroup)"')
            for pod in pods(manifests).values():
                self.assertTrue(pod["spec"]["securityContext"]["runAsNonRoot"])
                self.assertEqual(pod["spec"]["securityContext"]["seccompProfile"], {"type": "RuntimeDefault"})
                self.assertEqual(pod["spec"]["containers"][0]["securityContext"]["capabilities"], {"drop": ["ALL"]})


def is_selected(peer, namespace, labels):
    """Returns whether a peer of a NetworkPolicy selects a pod."""
    if "ipBlock" in peer:
        return False
    own_namespace = {"matchLabels": {"kubernetes.io/metadata.name": NAMESPACE}}
    if peer.get("namespaceSelector", own_namespace)["matchLabels"] != {"kubernetes.io/metadata.name": namespace}:
        return False
    return peer.get("podSelector", {}).get("matchLabels", {}).items() <= labels.items()


def is_allowed(manifests, direction, port, namespace, labels):
    """Returns whether the nodes' policy allows `ingress` from a pod, or `egress` to it."""
    for rule in manifests.get("NetworkPolicy", "rollcall")["spec"][direction]:
        peers = rule.get("from") or rule.get("to")
        has_peer = not peers or any(is_selected(peer, namespace, labels) for peer in peers)
        if has_peer and {"port": port} in rule["ports"]:
            return True
    return False


class Istio(unittest.TestCase):
    def test_every_pod_asks_for_a_native_sidecar_unless_the_values_differ(self):
        name = "sidecar.istio.io/nativeSidecar"
        opt_out = {"podAnnotations": {name: "false"}, "jobs": {"podAnnotations": {name: "false"}}}
        for values, expected in [({}, "true"), (opt_out, "false")]:
            found = {pod["metadata"]["annotations"][name] for pod in pods(render({**ALL_PODS, **values})).values()}
            self.assertEqual(found, {expected})

    def test_nodes_and_jobs_reach_the_nodes_through_the_tunnel(self):
        manifests = render({**value_sets()["bank"], **ALL_PODS})
        for pod in pods(manifests).values():
            self.assertTrue(is_allowed(manifests, "ingress", 15008, NAMESPACE, pod["metadata"]["labels"]))
        self.assertTrue(is_allowed(manifests, "egress", 15008, NAMESPACE, manifests.nodes()["metadata"]["labels"]))
        self.assertFalse(is_allowed(manifests, "egress", 15008, "other", {}))

    def test_the_tunnel_does_not_bypass_a_restriction(self):
        ambient = value_sets()["ambient"]
        peers = ambient["networkPolicy"]["mqttFrom"]
        for values, namespace, expected in [
            ({}, "other", True),
            ({"tls": {"nodes": {"source": "off"}}}, "other", False),
            ({"tls": {"nodes": {"source": "certManager"}}}, "other", False),
            ({"networkPolicy": {"httpFrom": peers}}, "other", False),
            ({"networkPolicy": {"mqttFrom": peers}}, "gateways", False),
            (ambient, "gateways", True),
            (ambient, "other", False),
        ]:
            self.assertEqual(is_allowed(render(values), "ingress", 15008, namespace, {}), expected, values)

    def test_the_tunnel_is_not_opened_to_nodes_without_tls(self):
        with self.assertRaisesRegex(Exception, "could act as nodes"):
            render({**value_sets()["ambient"], "tls": {"nodes": {"source": "off"}}})

    def test_probes_sidecar_metrics_and_the_control_plane_pass_a_strict_policy(self):
        manifests = render(value_sets()["bank"])
        rules = manifests.get("NetworkPolicy", "rollcall")["spec"]["ingress"]
        (http,) = (rule for rule in rules if {"port": "http"} in rule["ports"])
        self.assertIn({"ipBlock": {"cidr": "169.254.7.127/32"}}, http["from"])
        self.assertTrue(is_allowed(manifests, "ingress", 15020, "monitoring", {}))
        self.assertFalse(is_allowed(manifests, "ingress", 15020, "other", {}))
        self.assertTrue(is_allowed(manifests, "egress", 15012, "istio-system", {"app": "istiod"}))
        self.assertFalse(is_allowed(manifests, "egress", 15012, "other", {"app": "istiod"}))


def backup_pod(**backup):
    return pods(render({"backup": {"enabled": True, **backup}}))["rollcall-backup"]


class Backups(unittest.TestCase):
    def test_the_endpoint_applies_to_the_storage_and_not_to_sts(self):
        s3 = {"url": "s3://backups/", "endpoint": "https://s3.example.com", "region": "eu", "caSecretName": "ca"}
        pod = backup_pod(s3=s3)
        found = {variable["name"]: variable["value"] for variable in variables(pod) if "AWS_" in variable["name"]}
        expected = {"AWS_ENDPOINT_URL_S3": s3["endpoint"], "AWS_REGION": "eu", "AWS_CA_BUNDLE": "/backups/ca.crt"}
        self.assertEqual(found, expected)
        self.assertEqual(pod["spec"]["volumes"][0]["name"], "backups")

    def test_a_path_that_the_program_refuses_is_refused_before_the_upgrade(self):
        for url in ["s3://backups//daily/", "s3://backups/a/../"]:
            with self.assertRaisesRegex(Exception, "every backup would fail"):
                backup_pod(s3={"url": url})

    def test_every_cloud_gets_its_address_and_the_secret(self):
        for url in ["s3://backups/", "gs://backups/mqtt/", "az://backups/mqtt/"]:
            (container,) = backup_pod(s3={"url": url, "secretName": "keys"})["spec"]["containers"]
            self.assertEqual(container["args"][:3], ["backup", "--out", url])
            self.assertEqual(container["envFrom"], [{"secretRef": {"name": "keys"}}])

    def test_an_s3_endpoint_is_refused_for_other_clouds(self):
        with self.assertRaisesRegex(helm.HelmError, "only for s3://"):
            backup_pod(s3={"url": "az://backups/", "endpoint": "https://s3.example.com"})

    def test_only_the_backup_gets_its_labels_and_variables(self):
        found = pods(render(value_sets()["azure"]))
        for text in ["azure.workload.identity/use", "AZURE_STORAGE_ACCOUNT_NAME"]:
            self.assertEqual([name for name, pod in found.items() if text in canonical(pod)], ["rollcall-backup"])

    def test_extra_variables_replace_those_of_the_job(self):
        extra = [{"name": "AWS_REGION", "value": "us"}, {"name": "ROLLCALL_URL", "value": "http://example.com"}]
        pod = backup_pod(s3={"url": "s3://backups/", "region": "eu"}, extraEnv=extra)
        self.assertEqual([variable for variable in variables(pod) if variable["name"] != "ROLLCALL_TOKEN"], extra)

    def test_no_policy_keeps_the_job_from_the_storage_or_the_nodes(self):
        manifests = render({**value_sets()["bank"], "backup": value_sets()["azure"]["backup"]})
        labels = pods(manifests)["rollcall-backup"]["metadata"]["labels"]
        policies = [manifest["spec"] for manifest in manifests.all if manifest["kind"] == "NetworkPolicy"]
        self.assertEqual(
            [spec["policyTypes"] for spec in policies if is_selected(spec, NAMESPACE, labels)], [["Ingress"]]
        )
        self.assertTrue(is_allowed(manifests, "ingress", "http", NAMESPACE, labels))

    def test_backups_are_encrypted_to_every_key(self):
        for s3 in [{}, {"url": "gs://backups/"}]:
            args = backup_pod(encryptTo=PUBLIC_KEYS, s3=s3)["spec"]["containers"][0]["args"]
            self.assertEqual(args[-4:], ["--encrypt-to", PUBLIC_KEYS[0], "--encrypt-to", PUBLIC_KEYS[1]])

    def test_anything_but_a_public_key_is_refused_and_not_shown(self):
        private = "AGE-SECRET-KEY-1" + "X" * 58
        for keys, reason in [
            ([PUBLIC_KEYS[0], private], r"encryptTo\[1\] is a private key"),
            ([f"{PUBLIC_KEYS[0]}\n{private.lower()}"], "is a private key"),
            (["ssh-ed25519 " + "X" * 58], "is not an age public key"),
            ([PUBLIC_KEYS[0][:-1]], "is not an age public key"),
            ([""], "is not an age public key"),
            (private, "want array"),
        ]:
            with self.assertRaisesRegex(helm.HelmError, reason) as refusal:
                render({"backup": {"encryptTo": keys}})
            self.assertNotIn("XXXX", str(refusal.exception).upper())


if __name__ == "__main__":
    counted.main([])
