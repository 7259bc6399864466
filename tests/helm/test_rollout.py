"""The pace of a rolling update, with a real StatefulSet controller that ignores `minReadySeconds` (up to 1.33).

Usage: test_rollout.py PROGRAM; PROGRAM is a built `rollcall`. Needs root, for its own network and mount namespaces.
"""

import os
import subprocess
import sys
import time
import unittest
import urllib.request
from pathlib import Path

import counted
import scratch
from api_server import until
from chart import CHART, RELEASE, ROOT
from kubernetes import Cluster

PROGRAM = Path(sys.argv[1]).resolve()
FOLDER = scratch.enter(PROGRAM, *sys.argv[2:])
MIN_READY_SECONDS = 6
HTTP_PORT = 8080
QUICK_VALUES = f"--values={CHART / 'ci' / 'quick-values.yaml'}"


def is_serving(pod):
    """Asks the node itself, whatever Kubernetes has concluded from its probes."""
    try:
        with urllib.request.urlopen(f"http://{pod.address}:{HTTP_PORT}/readyz", timeout=5):
            return True
    except OSError:
        return False


class RollingUpdate(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        image = FOLDER / "image"
        subprocess.run([ROOT / "packaging" / "rootfs", PROGRAM, image], check=True)
        cls.cluster = Cluster(FOLDER / "pods", image)
        cls.addClassCleanup(cls.cluster.server.stop)
        cls.env = {**os.environ, **cls.cluster.tools()}

    def tearDown(self):
        self.run_command("helm", "uninstall", RELEASE)
        until("all pods are gone", lambda: not self.cluster.server.get("pods")["items"])

    def run_command(self, *command):
        result = subprocess.run(command, env=self.env, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        self.assertEqual(result.returncode, 0, f"{command}: {result.stdout}")

    def wait_for_rollout(self):
        self.run_command("kubectl", "rollout", "status", "statefulset", RELEASE, "--timeout=120s")

    def pod(self, ordinal):
        return next((pod for pod in self.cluster.pods if pod.pod_name == f"{RELEASE}-{ordinal}"), None)

    def wait_for_replacement(self, ordinal, old):
        until(f"pod {ordinal} is replaced", lambda: self.pod(ordinal) not in (None, old))
        return self.pod(ordinal)

    def assert_serves_before_next_is_deleted(self, new, following):
        last_failure_at = time.monotonic()

        def is_deleted():
            nonlocal last_failure_at
            asked_at = time.monotonic()
            if not is_serving(new):
                last_failure_at = asked_at
            return following.terminating

        until(f"{following.pod_name} is deleted", is_deleted)
        self.assertGreaterEqual(time.monotonic() - last_failure_at, MIN_READY_SECONDS, new.pod_name)

    def test_next_pod_is_deleted_only_after_the_new_one_has_served_for_min_ready_seconds(self):
        self.run_command("helm", "install", RELEASE, CHART, QUICK_VALUES)
        self.wait_for_rollout()
        old = [self.pod(ordinal) for ordinal in range(3)]
        update = ["--set=image.tag=next", f"--set=minReadySeconds={MIN_READY_SECONDS}"]
        self.run_command("helm", "upgrade", RELEASE, CHART, QUICK_VALUES, *update)

        self.assert_serves_before_next_is_deleted(self.wait_for_replacement(2, old[2]), old[1])

        # A version that crashes soon after its start must hold the update back.
        crashing = self.wait_for_replacement(1, old[1])
        until("pod 1 serves", lambda: is_serving(crashing))
        time.sleep(MIN_READY_SECONDS / 3)
        crashing.process.kill()
        self.assert_serves_before_next_is_deleted(crashing, old[0])

        self.wait_for_rollout()

    def test_pod_without_a_volume_gets_its_replicas_before_the_next_is_deleted(self):
        # Copying this many shards takes longer than any of the fixed waits.
        settings = "--set=persistence.enabled=false,config.cluster.shards=16,config.drain.timeout=2s"
        self.run_command("helm", "install", RELEASE, CHART, QUICK_VALUES, settings)
        self.wait_for_rollout()
        old = self.pod(1)
        self.run_command("kubectl", "rollout", "restart", "statefulset", RELEASE)
        self.wait_for_replacement(1, old)
        ctl = ["kubectl", "exec", f"{RELEASE}-2", "--", "rollcall", "ctl"]
        self.run_command(*ctl, "wait", "--nodes=3", "--replicas=3", "--timeout=60s")


counted.main()
