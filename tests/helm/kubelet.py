"""Pods without Kubernetes: what a kubelet and a container runtime do with a rendered pod, on one Linux machine, as root.

Each pod has its own network address, the image's root read-only, its volumes mounted there, the user and the environment that its
manifest says, its probes asked and its end as its manifest has it. Objects are in a real API server. All of it lives in the network
and mount namespace of the process that uses this, and ends with it.
"""
import itertools
import json
import shutil
import subprocess
import threading
import time
import urllib.error
import urllib.request
import uuid
from pathlib import Path

from api_server import ApiServer
from chart import NAMESPACE, environment

DOMAIN = f"{NAMESPACE}.svc.cluster.local"
BRIDGE = "10.77.0.1"
ACCOUNT = "var/run/secrets/kubernetes.io/serviceaccount"
# For the pod of a Job.
SOON = 60
# Between two looks at a container.
LOOK = 0.05
# A container that ends again is started again after this; the first time at once.
BACKOFF = 10


def run(*command):
    subprocess.run([str(part) for part in command], check=True, stdout=subprocess.DEVNULL)


class Kubelet:
    """The machine: its network, its volumes, and the manifests that pods refer to."""

    def __init__(self, folder, image):
        self.folder, self.image = Path(folder), image
        self.manifests = None
        self.pods = []
        self.folder.mkdir()
        self.hosts = self.folder / "hosts"
        self.hosts.write_text("127.0.0.1 localhost\n")
        self.numbers = itertools.count(2)
        # Named networks are mounted below /run.
        run("mount", "-t", "tmpfs", "run", "/run")
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "pods", "type", "bridge")
        run("ip", "address", "add", f"{BRIDGE}/16", "dev", "pods")
        run("ip", "link", "set", "pods", "up")
        self.server = ApiServer(BRIDGE)

    def apply(self, manifests):
        """As Helm does it: hooks first, then the manifests. Pods that run find other contents in their volumes soon."""
        event = "pre-upgrade" if self.manifests else "pre-install"
        self.manifests = self.manifests or manifests
        self.server.apply([m for m in manifests.all if m["kind"] in ("ServiceAccount", "Role", "RoleBinding")])
        for job in manifests.hooks(event):
            self.run_once(job["metadata"]["name"], job["spec"]["template"])
        self.manifests = manifests
        self.server.apply([m for m in manifests.all if m["kind"] in ("Secret", "StatefulSet")])
        for pod in self.pods:
            pod.project_volumes()

    def run_once(self, name, template):
        """A pod that has to succeed; what it says."""
        pod = Pod(self, name, {"metadata": {"labels": {}}, **template})
        pod.join(SOON)
        said = Path(pod.log.name).read_text()
        pod.clean_up()
        assert pod.exit_code == 0, f"{name}: {said}"
        return said.strip()

    def network(self, name):
        """A network of its own for a pod, with an address that none had before."""
        number = next(self.numbers)
        address = f"10.77.{number // 256}.{number % 256}"
        run("ip", "netns", "add", name)
        run("ip", "link", "add", f"pod{number}", "type", "veth", "peer", "name", "eth0", "netns", name)
        run("ip", "link", "set", f"pod{number}", "master", "pods", "up")
        run("ip", "-n", name, "address", "add", f"{address}/16", "dev", "eth0")
        for link in ("lo", "eth0"):
            run("ip", "-n", name, "link", "set", link, "up")
        return address

    def name_hosts(self):
        """What cluster DNS knows: pods by their headless Service, ready or not; other Services by one pod that is ready."""
        lines = ["127.0.0.1 localhost"]
        lines += [f"{pod.address} {pod.name}.{pod.subdomain}.{DOMAIN}" for pod in self.pods if pod.subdomain]
        for service in self.manifests.all:
            if service["kind"] == "Service" and (pods := self.endpoints(service)):
                lines.append(f"{pods[0].address} {service['metadata']['name']}.{DOMAIN}")
        # In place: it is mounted into every pod.
        self.hosts.write_text("\n".join(lines) + "\n")

    def endpoints(self, service):
        selector = service["spec"]["selector"].items()
        return [pod for pod in self.pods if selector <= pod.labels.items() and pod.is_ready and not pod.terminating]


class Pod(threading.Thread):
    """One pod with one container, from its start to its end."""

    def __init__(self, kubelet, name, template, subdomain=None, volumes=(), **fields):
        super().__init__(name=name, daemon=True)
        self.kubelet, self.subdomain = kubelet, subdomain
        self.spec, self.labels = template["spec"], template["metadata"]["labels"]
        self.container = self.spec["containers"][0]
        self.folder = kubelet.folder / name
        self.root = self.folder / "root"
        self.claims = {claim["metadata"]["name"] for claim in volumes}
        self.address = kubelet.network(name)
        uid = str(uuid.uuid4())
        self.fields = {"metadata.name": name, "metadata.uid": uid, "status.podIP": self.address, **fields}
        self.log = self.folder.with_suffix(".log").open("ab")
        self.is_ready, self.terminating, self.was_killed = False, False, False
        self.restarts = 0
        self.process = None
        self.exit_code = None
        self.mount()
        kubelet.pods.append(self)
        kubelet.name_hosts()
        self.start()

    # --- its file system

    def mount(self):
        self.root.mkdir(parents=True)
        run("mount", "--bind", self.kubelet.image, self.root)
        self.project_volumes()
        for place in ("proc", "dev"):
            run("mount", "--rbind", f"/{place}", self.root / place)
        run("mount", "--bind", self.kubelet.hosts, self.root / "etc/hosts")
        for mount in self.container.get("volumeMounts", []):
            at = self.root / mount["mountPath"].lstrip("/")
            at.mkdir(parents=True, exist_ok=True)
            run("mount", "--bind", self.volume(mount["name"]), at)
            if mount.get("readOnly"):
                run("mount", "-o", "remount,bind,ro", at)
        if self.spec["automountServiceAccountToken"]:
            account = self.folder / "account"
            self.kubelet.server.write_account(self.spec["serviceAccountName"], account)
            (self.root / ACCOUNT).mkdir(parents=True, exist_ok=True)
            run("mount", "--bind", account, self.root / ACCOUNT)
        if self.container["securityContext"]["readOnlyRootFilesystem"]:
            run("mount", "-o", "remount,bind,ro", self.root)

    def volume(self, name):
        """The folder of a volume. A claim's outlives the pod."""
        folder = self.kubelet.folder / "claims" / f"{name}-{self.name}" if name in self.claims else self.folder / name
        if not folder.exists():
            folder.mkdir(parents=True)
            group = self.spec["securityContext"]["fsGroup"]
            shutil.chown(folder, 0, group)
            folder.chmod(0o2775)
        return folder

    def project_volumes(self):
        """Files of ConfigMaps and Secrets, all exchanged at once by way of a link, as the kubelet does it."""
        for volume in self.spec.get("volumes", []):
            if "projected" not in volume:
                continue
            folder = self.volume(volume["name"])
            data = folder / f"..{time.monotonic_ns()}"
            for path, contents in self.projected(volume["projected"]["sources"]):
                file = data / path
                file.parent.mkdir(parents=True, exist_ok=True)
                file.write_bytes(contents)
                shutil.chown(file, 0, self.spec["securityContext"]["fsGroup"])
                file.chmod(volume["projected"]["defaultMode"])
            (folder / "..new").symlink_to(data.name)
            (folder / "..new").rename(folder / "..data")
            for entry in data.iterdir():
                if not (folder / entry.name).exists():
                    (folder / entry.name).symlink_to(f"..data/{entry.name}")

    def projected(self, sources):
        for source in sources:
            (kind, of), = source.items()
            data = self.kubelet.server.secret(of["name"]) if kind == "secret" else self.kubelet.manifests.data("ConfigMap", of["name"])
            for item in of.get("items") or [{"key": key, "path": key} for key in data]:
                yield item["path"], data[item["key"]]

    # --- its container

    def command(self):
        """The image's entry point with the manifest's arguments, as the manifest's user, who can never be more."""
        security = {**self.spec["securityContext"], **self.container["securityContext"]}
        assert not security["allowPrivilegeEscalation"] and security["capabilities"]["drop"] == ["ALL"]
        user = f"--userspec={security['runAsUser']}:{security['runAsGroup']}"
        enter = ["ip", "netns", "exec", self.name, "setpriv", "--no-new-privs"]
        return [*enter, "chroot", user, f"--groups={security['fsGroup']}", self.root, "/usr/bin/rollcall", *self.container["args"]]

    def spawn(self):
        known = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", **self.kubelet.server.environment()}
        env = {**known, **environment(self.container, self.fields, self.kubelet.server.secret)}
        self.process = subprocess.Popen(self.command(), env=env, stdin=subprocess.DEVNULL, stdout=self.log, stderr=self.log)

    def run(self):
        while True:
            self.spawn()
            self.watch()
            self.exit_code = self.process.wait()
            self.become(False)
            if self.terminating or self.spec.get("restartPolicy") == "Never":
                return
            if self.restarts:
                time.sleep(BACKOFF)
            self.restarts += 1

    def watch(self):
        """Asks the probes until the container has ended. Liveness and readiness wait for the first success of startup."""
        probes = {kind: Probe(self, f"{kind}Probe") for kind in ("startup", "readiness", "liveness")}
        while self.process.poll() is None:
            time.sleep(LOOK)
            if not probes["startup"].has_succeeded:
                if probes["startup"].look() is False:
                    self.process.kill()
                continue
            if (ready := probes["readiness"].look()) is not None:
                self.become(ready)
            if probes["liveness"].look() is False:
                self.process.kill()

    def become(self, ready):
        if ready != self.is_ready:
            self.is_ready = ready
            self.kubelet.name_hosts()

    def terminate(self):
        """As after `kubectl delete pod`. Whoever has to be killed took longer than it may."""
        began = time.monotonic()
        self.terminating = True
        self.kubelet.name_hosts()
        hook = self.container.get("lifecycle", {}).get("preStop")
        if hook:
            time.sleep(hook["sleep"]["seconds"])
        self.process.terminate()
        try:
            self.process.wait(self.spec["terminationGracePeriodSeconds"] - (time.monotonic() - began))
        except subprocess.TimeoutExpired:
            self.was_killed = True
            self.process.kill()
        self.join()
        self.clean_up()

    def clean_up(self):
        self.kubelet.pods.remove(self)
        self.kubelet.name_hosts()
        run("umount", "--recursive", "--lazy", self.root)
        run("ip", "netns", "delete", self.name)
        shutil.rmtree(self.folder)


class Probe:
    """An HTTP probe with the defaults of Kubernetes."""

    def __init__(self, pod, kind):
        spec = pod.container.get(kind)
        self.has_succeeded, self.url = spec is None, None
        if spec:
            ports = {port["name"]: port["containerPort"] for port in pod.container["ports"]}
            self.url = f"http://{pod.address}:{ports[spec['httpGet']['port']]}{spec['httpGet']['path']}"
        spec = spec or {}
        self.period, self.timeout = spec.get("periodSeconds", 10), spec.get("timeoutSeconds", 1)
        self.threshold = spec.get("failureThreshold", 3)
        self.success_threshold = spec.get("successThreshold", 1)
        self.failures, self.successes = 0, 0
        self.next = time.monotonic() + spec.get("initialDelaySeconds", 0)

    def look(self):
        """True after as many successes in a row as it takes, False after as many failures, None in between."""
        if not self.url:
            return True
        if time.monotonic() < self.next:
            return None
        self.next = time.monotonic() + self.period
        try:
            with urllib.request.urlopen(self.url, timeout=self.timeout):
                self.failures, self.successes, self.has_succeeded = 0, self.successes + 1, True
                if self.successes >= self.success_threshold:
                    return True
                # The kubelet also probes out of turn when it syncs a pod that is not ready.
                if self.successes == 1:
                    self.next = time.monotonic()
                return None
        except (OSError, urllib.error.URLError):
            self.failures, self.successes = self.failures + 1, 0
            return False if self.failures >= self.threshold else None


def describe(pod):
    return json.dumps({"pod": pod.name, "ready": pod.is_ready, "restarts": pod.restarts, "exit": pod.exit_code})
