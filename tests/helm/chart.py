"""The chart, rendered as Helm does it."""
import base64
import json
from pathlib import Path

import helm_python as helm
import yaml

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "helm" / "rollcall"
NAMESPACE = "mqtt"
RELEASE = "rollcall"


def value_sets():
    """The defaults, and each set that is kept beside the chart, by name."""
    sets = {path.stem.removesuffix("-values"): yaml.safe_load(path.read_text()) for path in (CHART / "ci").iterdir()}
    return {"defaults": {}, **sets}


class Manifests:
    """What a release consists of."""

    def __init__(self, rendered):
        self.notes = next(text for path, text in rendered.items() if path.endswith("NOTES.txt"))
        yamls = (text for path, text in sorted(rendered.items()) if path.endswith(".yaml"))
        self.all = [manifest for text in yamls for manifest in yaml.load_all(text, yaml.CSafeLoader) if manifest]

    def find(self, kind, name=None):
        return next((m for m in self.all if m["kind"] == kind and name in (None, m["metadata"]["name"])), None)

    def get(self, kind, name=None):
        found = self.find(kind, name)
        assert found, f"there is no {kind} {name or ''}"
        return found

    def data(self, kind, name):
        """The contents of a ConfigMap or a Secret."""
        data = self.get(kind, name).get("data", {})
        return {key: base64.b64decode(value) if kind == "Secret" else value.encode() for key, value in data.items()}

    def hooks(self, event):
        """The Jobs that Helm runs then, in their order."""
        on = lambda job: job["metadata"].get("annotations", {})
        jobs = [job for job in self.all if job["kind"] == "Job" and event in on(job).get("helm.sh/hook", "").split(",")]
        return sorted(jobs, key=lambda job: int(on(job)["helm.sh/hook-weight"]))

    def nodes(self):
        """The pod template of the nodes."""
        return self.get("StatefulSet")["spec"]["template"]

    def toml(self):
        return self.data("ConfigMap", self.get("StatefulSet")["metadata"]["name"])["rollcall.toml"].decode()


def render(values=None, chart=CHART, cluster=None, **how):
    """Without a cluster `lookup` finds nothing."""
    options = {"name": RELEASE, "namespace": NAMESPACE, **how}
    with helm.Chart.load(chart) as loaded:
        if cluster is None:
            return Manifests(loaded.render(values or {}, **options))
        return Manifests(cluster.render(loaded, values or {}, **options))


def environment(container, fields, secret):
    """A container's variables, with references filled in as the kubelet does: `fields` by path, and the values of a `secret`."""
    found = {}
    for source in container.get("envFrom", []):
        found |= {name: value.decode() for name, value in secret(source["secretRef"]["name"]).items()}
    for variable in container.get("env", []):
        if "value" in variable:
            value = variable["value"]
            for name, known in found.items():
                value = value.replace(f"$({name})", known)
        elif reference := variable["valueFrom"].get("secretKeyRef"):
            values = secret(reference["name"])
            if reference.get("optional") and reference["key"] not in values:
                continue
            value = values[reference["key"]].decode()
        else:
            path = variable["valueFrom"]["fieldRef"]["fieldPath"]
            # A label that the pod does not have gives an empty value.
            value = fields.get(path, "") if path.startswith("metadata.labels[") else fields[path]
        found[variable["name"]] = value
    return found


def canonical(manifest):
    return json.dumps(manifest, sort_keys=True)
