"""`helm upgrade` of a degraded cluster."""

import time

from chart import RELEASE

from cluster import ClusterTest, until

# Longer than a pod takes to stop if it does not wait: `preStopSeconds`, a drain without clients, and the status update.
NORMAL_STOP_SECONDS = 8


class DegradedUpgrade(ClusterTest):
    def schedule(self, ordinal):
        """Lets a pod start. Until then it is pending, as if its volume could not be attached."""
        patch = '--patch={"spec": {"schedulingGates": null}}'
        self.kubectl("patch", "pod", self.pod(ordinal).name, "--type=merge", patch)

    def assert_majority_serves(self):
        """Stores a retained message, which needs a majority."""
        self.ctl("publish", "--retain", "state", "serving", ordinal=1)

    def pod_template(self):
        return self.get("statefulset", RELEASE)["spec"]["template"]

    def test_degraded_upgrade_is_refused_and_keeps_the_majority_if_overridden(self):
        # With this timeout, only the return of pod 0 can end the wait of pod 2 during the test.
        self.install("--set=config.drain.timeout=30m", "--set=podSpec.schedulingGates[0].name=test")
        for ordinal in range(3):
            self.schedule(ordinal)
        self.wait_for_rollout()
        self.wait_for_nodes()
        template = self.pod_template()
        last = self.pod(2)
        self.kubectl("delete", "pod", "rollcall-0")

        # An upgrade that restarts no pod needs no override.
        self.upgrade("--set=config.session.receive_maximum=7", "--dry-run=server")
        # The override of an earlier revision, which Helm reuses with the other values, has no effect.
        refusal = self.upgrade("--set=image.tag=next", "--set=allowDegradedUpgrade=1", succeeds=False)
        self.assertIn("(not ready: rollcall-0)", refusal)
        self.assertIn("--set allowDegradedUpgrade=2", refusal)
        self.assertEqual(self.pod_template(), template)
        self.assertFalse(last.is_terminating)
        self.assert_majority_serves()

        self.upgrade("--set=image.tag=next", "--set=allowDegradedUpgrade=2")
        until("the controller deletes pod 2 while pod 0 is down", lambda: last.is_terminating)
        time.sleep(NORMAL_STOP_SECONDS)
        self.assertIsNone(last.exit_code, "pod 2 has stopped although the majority needs it")
        self.assert_majority_serves()

        # The replacement of pod 2 stays pending, so pods 0 and 1 have to form the majority.
        self.schedule(0)
        until("pod 2 stops once pod 0 is back", lambda: last.is_deleted)
        self.assertEqual(last.exit_code, 0)
        self.assert_majority_serves()
