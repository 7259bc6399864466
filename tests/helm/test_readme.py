"""The commands of the chart's README, with the chart's default values."""

import os
import pty
import re
import select
import subprocess

from chart import CHART, RELEASE

from cluster import TIMEOUT_SECONDS, ClusterTest


class Readme(ClusterTest):
    def shell(self, commands):
        return self.execute("bash", "-ec", commands).stdout

    def run_in_terminal(self, commands, password):
        """Types the password at every prompt."""
        terminal, device = pty.openpty()
        self.addCleanup(os.close, terminal)
        process = subprocess.Popen(["bash", "-ec", commands], env=self.env, stdin=device, stdout=device, stderr=device)
        self.enterContext(process)
        self.addCleanup(process.kill)
        os.close(device)
        output = b""
        while select.select([terminal], [], [], TIMEOUT_SECONDS)[0]:
            try:
                output += os.read(terminal, 4096)
            except OSError:
                # The command has closed the terminal.
                break
            if output.endswith(b": "):
                os.write(terminal, password + b"\r")
        self.assertEqual(process.wait(TIMEOUT_SECONDS), 0, output)

    def test_release_is_installed_used_scaled_and_deleted(self):
        blocks = re.findall(r"^```sh\n(.*?)^```", (CHART / "README.md").read_text(), re.M | re.S)
        install, create_user, delete = (block.replace(" mqtt", f" {self.namespace}") for block in blocks)
        self.assertIn("the cluster is ready", self.shell(install))
        self.run_in_terminal(create_user, b"a long password")
        self.assertIn("pump-7", self.ctl("users"))

        # The commands in the text.
        self.assertIn("replicaCount: 3", self.shell("helm show values helm/rollcall"))
        self.upgrade("--set=replicaCount=4,backup.enabled=true", "--wait")
        self.assertIn("spread evenly", self.ctl("rebalance"))
        self.helm("uninstall", RELEASE)
        self.assertEqual(len(self.get("pvc")["items"]), 5)

        self.shell(delete)
        left = self.kubectl("get", "pvc,secrets,pods", "--output=name").split()
        self.assertEqual(left, ["persistentvolumeclaim/rollcall-backup"])
