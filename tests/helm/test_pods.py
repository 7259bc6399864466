"""Pods are updated, added and removed while devices publish to persistent sessions. What was acknowledged arrives."""

import json
import socket

from chart import RELEASE
from devices import Publisher, Subscriber

from cluster import ClusterTest, until

TOPICS = 8
# Every other subscriber is offline while pods are restarted.
OFFLINE = range(0, TOPICS, 2)
# With the chart's own `preStopSeconds`, which has to be enough for kube-proxy.
SETTINGS = "--set=services.mqtt.type=NodePort,preStopSeconds=5"


def accepts_connections(address):
    with socket.socket() as probe:
        return probe.connect_ex(address) == 0


class Pods(ClusterTest):
    def start_devices(self):
        self.service = self.mqtt_address()
        until("the Service has endpoints", lambda: accepts_connections(self.service))
        self.publishers = []
        self.subscribers = [Subscriber(f"t{number}", self.service) for number in range(TOPICS)]
        self.addCleanup(self.stop_devices)
        until("all have subscribed", lambda: all(subscriber.is_subscribed for subscriber in self.subscribers))
        self.publishers = [Publisher(f"t{number}", self.service) for number in range(TOPICS)]
        until("messages flow", lambda: all(len(subscriber.received) > 5 for subscriber in self.subscribers))
        for number in OFFLINE:
            self.subscribers[number].leave()

    def stop_devices(self):
        for device in self.publishers + self.subscribers:
            device.leave()

    def assert_nothing_was_lost(self):
        for number in OFFLINE:
            self.subscribers[number] = Subscriber(f"t{number}", self.service, self.subscribers[number])
        for publisher in self.publishers:
            publisher.is_done = True
        until("all is acknowledged", lambda: not any(publisher.numbers for publisher in self.publishers))
        pairs = list(zip(self.publishers, self.subscribers, strict=True))
        until("all has arrived", lambda: all(source.acknowledged <= set(target.received) for source, target in pairs))
        for subscriber in self.subscribers:
            first_deliveries = list(dict.fromkeys(subscriber.received))
            self.assertEqual(first_deliveries, sorted(first_deliveries), subscriber.name)
            self.assertEqual(subscriber.sessions_lost, 0, subscriber.name)

    def assert_no_node_has_failed(self):
        for ordinal in range(3):
            self.assertEqual(self.pod(ordinal).container["restartCount"], 0)
            self.assertTrue(self.pod(ordinal).log)
        for pod in self.pods.all():
            self.assertNotIn("declaring it down", pod.log, pod.name)

    def assert_three_nodes_tolerate_a_failure(self):
        names = sorted(json.loads(line)["name"] for line in self.ctl("--json", "nodes").splitlines())
        self.assertEqual(names, [f"{RELEASE}-{ordinal}" for ordinal in range(3)])
        self.wait_for_nodes()
        self.assertRegex(self.ctl("status"), r"Tolerated failures: +1")

    def document_settings(self):
        self.kubectl("create", "secret", "generic", "passwords", "--from-literal=PASSWORD=hush")
        return ["--set=apply.secretName=passwords", "--set=apply.document.users.ann.password.env=PASSWORD"]

    def grow_to_five(self):
        self.upgrade("--set=replicaCount=5", "--wait")
        self.wait_for_nodes(5)

    def wait_for_three_pods(self):
        until("two pods are gone", lambda: not any(self.pods.current(f"{RELEASE}-{ordinal}") for ordinal in (3, 4)))

    def test_configuration_changes_and_a_rolling_update_lose_nothing(self):
        # Helm also waits for the claim of the backups, which is bound only once a pod uses it.
        self.install(SETTINGS, "--set=backup.enabled=true", *self.document_settings(), "--wait")
        self.assertEqual(self.ctl("users", "list").split()[1:], ["ann"])
        self.assertIn("the cluster is ready", self.helm("test", RELEASE, "--logs"))
        self.start_devices()
        old = [self.pod(ordinal) for ordinal in range(3)]

        self.upgrade("--set=config.session.receive_maximum=7")
        # A change to a pod makes the kubelet update its volumes now, instead of within a minute.
        self.kubectl("annotate", "pod", *(pod.name for pod in old), "refresh=now")
        until("all pods apply the key", lambda: all('"applied":"session.receive_maximum"' in pod.log for pod in old))
        self.assertFalse(any(pod.is_terminating for pod in old), "this key needs no restart")

        self.kubectl("patch", "secret", f"{RELEASE}-http", '--patch={"stringData": {"next": "a-new-token"}}')
        document = "--set-literal=apply.document=users: {no: {password: {env: PASSWORD}}}"
        self.upgrade("--set=config.events.cache_size=1000,http.token.extraKeys.admin=next", document)
        self.wait_for_rollout()
        for token in [[], ["--token=a-new-token"]]:
            self.assertEqual(self.ctl(*token, "users", "list").split()[1:], ["no"])
        self.assertEqual([pod.exit_code for pod in old], [0, 0, 0], "each pod stops within its grace period")
        refused = [device.name for device in self.publishers + self.subscribers if device.closed_doors]
        self.assertEqual(refused, [], "a pod has stopped while the Service still led to it")
        self.assert_nothing_was_lost()
        self.assert_no_node_has_failed()

    def test_scaling_by_upgrade_and_by_rollback_removes_the_nodes_and_loses_nothing(self):
        self.install(SETTINGS, "--wait")
        self.start_devices()
        self.grow_to_five()
        self.upgrade("--set=replicaCount=3")
        self.wait_for_three_pods()
        self.assert_three_nodes_tolerate_a_failure()

        # Unlike the one before, this revision has no pod to remove when it is installed.
        self.upgrade()
        # The removed nodes come back on their old volumes.
        self.grow_to_five()
        self.helm("rollback", RELEASE, "--wait")
        self.wait_for_three_pods()
        self.assert_three_nodes_tolerate_a_failure()
        self.assert_nothing_was_lost()
        self.assert_no_node_has_failed()

    def test_upgrade_first_removes_the_nodes_of_pods_that_were_deleted_without_the_hook(self):
        self.install("--set=config.cluster.shards=1", "--wait")
        self.grow_to_five()
        self.helm("rollback", RELEASE, "--no-hooks", "--wait")
        self.wait_for_three_pods()
        self.wait_for_rollout()
        self.assertIn(f"{RELEASE}-4", self.ctl("nodes"))
        # The hook has to use the port of the running pods.
        self.upgrade("--set=http.port=8081")
        self.wait_for_rollout()
        self.assert_three_nodes_tolerate_a_failure()
