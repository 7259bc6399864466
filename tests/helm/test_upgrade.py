"""`helm upgrade` of a degraded cluster, with the real StatefulSet controller.

Usage: test_upgrade.py PROGRAM; PROGRAM is a built `rollcall`. Needs root, for its own network and mount namespaces.
"""

import os
import subprocess
import sys
import time
import unittest
from pathlib import Path

import counted
import scratch
from api_server import until
from chart import CHART, RELEASE, ROOT
from kubernetes import Cluster

PROGRAM = Path(sys.argv[1]).resolve()
FOLDER = scratch.enter(PROGRAM, *sys.argv[2:])
UPGRADE = ["helm", "upgrade", RELEASE, CHART, "--reset-then-reuse-values"]
# Longer than a pod takes to stop if it does not wait: `preStopSeconds`, and a drain without clients.
NORMAL_STOP_SECONDS = 4


class ClusterWithPendingPods(Cluster):
    """A cluster in which new pods with a name in `pending` do not start, as if their volumes could not be attached."""

    def __init__(self, folder, image):
        self.pending = set()
        super().__init__(folder, image)

    def has_disks(self, manifest):
        return manifest["metadata"]["name"] not in self.pending and super().has_disks(manifest)


class DegradedUpgrade(unittest.TestCase):
    def setUp(self):
        image = FOLDER / "image"
        subprocess.run([ROOT / "packaging" / "rootfs", PROGRAM, image], check=True)
        self.cluster = ClusterWithPendingPods(FOLDER / "pods", image)
        self.addCleanup(self.cluster.server.stop)
        self.env = {**os.environ, **self.cluster.tools()}

    def run_command(self, *command, succeeds=True):
        """Runs a command, checks its exit status and returns its output."""
        result = subprocess.run(command, env=self.env, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        self.assertEqual(result.returncode == 0, succeeds, f"{command}: {result.stdout}")
        return result.stdout

    def ctl(self, *arguments):
        return self.run_command("kubectl", "exec", "rollcall-1", "--", "rollcall", "ctl", *arguments)

    def assert_majority_serves(self):
        """Stores a retained message, which needs a majority."""
        self.ctl("publish", "--retain", "state", "serving")

    def pod_template(self):
        return self.cluster.server.get("statefulsets", RELEASE, "apis/apps/v1")["spec"]["template"]

    def node(self, name):
        return next(pod for pod in self.cluster.pods if pod.pod_name == name)

    def test_degraded_upgrade_is_refused_and_keeps_the_majority_if_overridden(self):
        values = CHART / "ci" / "quick-values.yaml"
        # With this timeout, only the return of pod 0 can end the wait of pod 2 during the test.
        self.run_command("helm", "install", RELEASE, CHART, f"--values={values}", "--set=config.drain.timeout=10m")
        self.run_command("kubectl", "rollout", "status", "statefulset", RELEASE, "--timeout=60s")
        self.ctl("wait", "--nodes=3", "--replicas=3")
        template = self.pod_template()
        last_node = self.node("rollcall-2")
        self.cluster.pending.add("rollcall-0")
        self.run_command("kubectl", "delete", "pod", "rollcall-0")

        # An upgrade that restarts no pod needs no override.
        self.run_command(*UPGRADE, "--set=config.session.receive_maximum=7", "--dry-run=server")
        # The override of an earlier revision, which Helm reuses with the other values, has no effect.
        refusal = self.run_command(*UPGRADE, "--set=image.tag=next", "--set=allowDegradedUpgrade=1", succeeds=False)
        self.assertIn("(not ready: rollcall-0)", refusal)
        self.assertIn("--set allowDegradedUpgrade=2", refusal)
        self.assertEqual(self.pod_template(), template)
        self.assertFalse(last_node.terminating)
        self.assert_majority_serves()

        self.run_command(*UPGRADE, "--set=image.tag=next", "--set=allowDegradedUpgrade=2")
        until("the controller deletes pod 2 while pod 0 is down", lambda: last_node.terminating)
        time.sleep(NORMAL_STOP_SECONDS)
        self.assertIsNone(last_node.exit_code, "pod 2 has stopped although the majority needs it")
        self.assert_majority_serves()

        # Pod 2 is not replaced, so pods 0 and 1 have to form the majority.
        self.cluster.pending = {"rollcall-2"}
        until("pod 2 stops once pod 0 is back", lambda: last_node.exit_code is not None)
        self.assertEqual(last_node.exit_code, 0)
        self.assert_majority_serves()


counted.main()
