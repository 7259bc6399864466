"""A real Kubernetes API server on this machine. It checks and keeps objects; nothing runs pods, unless whoever uses it does.

Needs the programs that `cargo xtask helm` installs into `.kubernetes`.
"""
import base64
import json
import shutil
import socket
import ssl
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from pathlib import Path

import helm_python as helm
import yaml

from chart import NAMESPACE

PROGRAMS = Path(__file__).with_name(".kubernetes") / "bin"
ADMIN = "administrator"
# On a busy machine.
STARTED = 60


def free_ports(count):
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [one.getsockname()[1] for one in sockets]
    for one in sockets:
        one.close()
    return ports


class ApiServer:
    """From its start to its end, at `address` and a port of its own. With `controllers`, Jobs and StatefulSets make pods."""

    def __init__(self, address="127.0.0.1", controllers=False):
        self.folder = Path(tempfile.mkdtemp())
        self.address = address
        store, peers, self.port, unused = free_ports(4)
        self.url = f"https://{address}:{self.port}"
        self.processes = []
        (self.folder / "tokens").write_text(f"{ADMIN},{ADMIN},{ADMIN},system:masters\n")
        self.key = self.folder / "accounts.key"
        subprocess.run(["openssl", "genrsa", "-out", self.key, "2048"], check=True, capture_output=True)
        url = f"http://127.0.0.1:{store}"
        peer = f"http://127.0.0.1:{peers}"
        self.start(
            "etcd", data_dir="data", unsafe_no_fsync=True, listen_client_urls=url, advertise_client_urls=url,
            listen_peer_urls=peer, initial_advertise_peer_urls=peer, initial_cluster=f"default={peer}",
        )
        self.start(
            "kube-apiserver", etcd_servers=url, bind_address=address, advertise_address=address, secure_port=self.port,
            cert_dir="certificates", token_auth_file="tokens", authorization_mode="RBAC", endpoint_reconciler_type="none",
            service_account_issuer="https://kubernetes.default.svc", service_account_key_file=self.key,
            service_account_signing_key_file=self.key, service_cluster_ip_range="10.96.0.0/16,fd00:10:96::/112",
        )
        self.authority = self.folder / "certificates" / "apiserver.crt"
        self.wait()
        self.kubeconfig = self.folder / "kubeconfig"
        self.kubeconfig.write_text(json.dumps(self.access()))
        if controllers:
            self.start(
                "kube-controller-manager", kubeconfig=self.kubeconfig, service_account_private_key_file=self.key,
                root_ca_file=self.authority, use_service_account_credentials=True, leader_elect=False, secure_port=unused,
                bind_address="127.0.0.1", cert_dir="controllers",
                controllers="job-controller,statefulset-controller,serviceaccount-controller,garbage-collector-controller",
            )
        # Pods have to follow the strictest rules that Kubernetes has for them.
        rules = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        metadata = {"name": NAMESPACE, "labels": rules}
        self.apply([{"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}])
        self.apply([{"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}}])

    def start(self, program, **options):
        flags = [f"--{name.replace('_', '-')}={str(of).lower() if isinstance(of, bool) else of}" for name, of in options.items()]
        with (self.folder / f"{program}.log").open("wb") as log:
            self.processes.append(subprocess.Popen([PROGRAMS / program, *flags], cwd=self.folder, stdout=log, stderr=log))

    def wait(self):
        def is_ready():
            assert all(process.poll() is None for process in self.processes), self.logs()
            try:
                return self.authority.exists() and self.request("GET", "/readyz") == b"ok"
            except OSError:
                return False

        until("the API server is ready", is_ready)

    def logs(self):
        return "\n".join("\n".join(log.read_text().splitlines()[-5:]) for log in self.folder.glob("*.log"))

    def access(self):
        cluster = {"name": "one", "cluster": {"server": self.url, "certificate-authority": str(self.authority)}}
        context = {"name": "one", "context": {"cluster": "one", "user": "one", "namespace": NAMESPACE}}
        user = {"name": "one", "user": {"token": ADMIN}}
        return {"clusters": [cluster], "contexts": [context], "current-context": "one", "users": [user]}

    def helm(self):
        """A connection for rendering with `lookup`."""
        return helm.Config(kubeconfig_content=json.dumps(self.access()), namespace=NAMESPACE, storage_driver="memory")

    def stop(self):
        for process in reversed(self.processes):
            process.terminate()
            process.wait()
        shutil.rmtree(self.folder)

    # --- objects

    def request(self, method, path, body=None, form="application/json"):
        headers = {"Authorization": f"Bearer {ADMIN}", "Content-Type": form}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, headers, method=method)
        with urllib.request.urlopen(request, timeout=10, context=ssl.create_default_context(cafile=self.authority)) as answer:
            return answer.read()

    def get(self, plural, name="", group="api/v1"):
        """An object, or all; `None` if there is none."""
        try:
            return json.loads(self.request("GET", f"/{group}/namespaces/{NAMESPACE}/{plural}/{name}".rstrip("/")))
        except urllib.error.HTTPError as error:
            if error.code != 404:
                raise
            return None

    def secret(self, name):
        """The values of a Secret; none if it is not there."""
        found = self.get("secrets", name) or {}
        return {key: base64.b64decode(value) for key, value in found.get("data", {}).items()}

    def apply(self, manifests, *options):
        """As `kubectl apply --server-side`; what the server does not know is refused."""
        text = yaml.safe_dump_all(manifests)
        told = self.kubectl("apply", "--server-side", "--force-conflicts", "--validate=strict", "--filename=-", *options, input=text)
        assert told.returncode == 0, told.stderr
        return told.stderr

    def kubectl(self, *arguments, **how):
        command = [PROGRAMS / "kubectl", f"--kubeconfig={self.kubeconfig}", *arguments]
        return subprocess.run(command, capture_output=True, text=True, **how)

    # --- what a pod gets

    def environment(self):
        return {"KUBERNETES_SERVICE_HOST": self.address, "KUBERNETES_SERVICE_PORT": str(self.port)}

    def write_account(self, name, folder):
        """What is mounted into the pods of a service account."""
        path = f"/api/v1/namespaces/{NAMESPACE}/serviceaccounts/{name}/token"
        token = json.loads(self.request("POST", path, {"spec": {}}))["status"]["token"]
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "token").write_text(token)
        (folder / "namespace").write_text(NAMESPACE)
        (folder / "ca.crt").write_bytes(self.authority.read_bytes())


def until(what, holds):
    end = time.monotonic() + STARTED
    while not holds():
        assert time.monotonic() < end, f"{what}: not within {STARTED} s"
        time.sleep(0.1)
