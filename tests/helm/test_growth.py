"""A default cluster with a backlog grows, gets more replicas, loses two pods and shrinks, while clients publish."""

import contextlib
import json
import os
import signal
import sys
import time
from pathlib import Path

from chart import RELEASE
from devices import INFLIGHT, Publisher, Subscriber
from soak_devices import BulkPublisher, BulkSubscriber, leave_together

from cluster import DISKS, ClusterTest, needs_node, until

OFFLINE_DEVICE_COUNT = 128
# For 1 GiB in all.
MESSAGES_PER_DEVICE = 128
PAYLOAD_BYTES = 64 << 10
STREAM_COUNT = 12
PUBLISH_INTERVAL_SECONDS = 0.1
MAX_ACK_SECONDS = 2


class BacklogPublisher(BulkPublisher):
    """Sends each message to the next device."""

    def work(self):
        while self.sent < self.target and len(self.numbers) < INFLIGHT:
            self.sent += 1
            payload = str(self.sent).encode().ljust(self.payload_bytes)
            topic = f"{self.topic}/{(self.sent - 1) % OFFLINE_DEVICE_COUNT}"
            self.numbers[self.mqtt.publish(topic, payload, qos=1).mid] = self.sent


class TimedPublisher(Publisher):
    """Records the longest wait for a PUBACK or PUBCOMP."""

    def __init__(self, topic, service, qos):
        self.qos = qos
        self.sent_at = {}
        self.slowest_seconds = 0
        super().__init__(topic, service)

    def work(self):
        if self.is_done or time.monotonic() < self.next or len(self.numbers) >= INFLIGHT:
            return
        self.next = time.monotonic() + PUBLISH_INTERVAL_SECONDS
        self.sent += 1
        self.sent_at[self.sent] = time.monotonic()
        self.numbers[self.mqtt.publish(self.topic, str(self.sent), qos=self.qos).mid] = self.sent

    def published(self, _client, _userdata, mid, _reason, _properties):
        waited = time.monotonic() - self.sent_at.pop(self.numbers.pop(mid))
        self.slowest_seconds = max(self.slowest_seconds, waited)


class Qos2Subscriber(Subscriber):
    def begin(self):
        if not self.is_subscribed:
            self.mqtt.subscribe(self.topic, qos=2)


def report(text):
    print(f"\n  {text}", end="", file=sys.stderr)


def kill_container(container_id):
    """Ends the processes of a container without a drain."""
    lists = Path("/sys/fs/cgroup").rglob(f"*{container_id}*/cgroup.procs")
    pids = {int(pid) for processes in lists for pid in processes.read_text().split()}
    assert pids and 0 not in pids, f"container {container_id} has the processes {pids}"
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


class Growth(ClusterTest):
    def queue_backlog(self):
        service = self.mqtt_address()
        self.devices = [BulkSubscriber(f"jobs/{n}", service, f"device-{n}") for n in range(OFFLINE_DEVICE_COUNT)]
        until("the devices have subscribed", lambda: all(device.is_subscribed for device in self.devices))
        leave_together(self.devices)
        producer = BacklogPublisher("jobs", service, PAYLOAD_BYTES)
        producer.target = OFFLINE_DEVICE_COUNT * MESSAGES_PER_DEVICE
        until("the backlog is queued", producer.has_finished)
        producer.leave()

    def start_streams(self):
        service = self.mqtt_address()
        self.subscribers = [Qos2Subscriber(f"{n}-readings", service) for n in range(STREAM_COUNT)]
        until("all have subscribed", lambda: all(subscriber.is_subscribed for subscriber in self.subscribers))
        self.publishers = [TimedPublisher(f"{n}-readings", service, 1 + n % 2) for n in range(STREAM_COUNT)]
        self.addCleanup(leave_together, self.subscribers + self.publishers)

    def resize(self, nodes, replicas):
        """Upgrades the release, and waits until all shards are in their places."""
        started_at = time.monotonic()
        self.upgrade(f"--set=replicaCount={nodes},config.cluster.replicas={replicas}", "--wait", "--timeout=10m")

        def has_settled():
            shards = json.loads(self.ctl("--json", "shards"))
            holders = [shard["nodes"] for shard in shards["items"]]
            has_all = len(set().union(*holders)) == nodes and all(len(names) == replicas for names in holders)
            return has_all and shards["progress"] is None

        until(f"{nodes} nodes have {replicas} replicas", has_settled, 2)
        report(f"{nodes} nodes after {time.monotonic() - started_at:.0f} s:\n{self.ctl('shards')}")

    def shares_on_disk(self):
        """Returns the size of each volume's files of messages, in percent of the backlog."""
        folders = DISKS.glob(f"{self.namespace}-*/**/bodies")
        # Files are deleted meanwhile, which du reports and then ignores.
        sizes = [int(self.execute("du", "-sb", folder, succeeds=None).stdout.split()[0]) for folder in folders]
        return [100 * size // (OFFLINE_DEVICE_COUNT * MESSAGES_PER_DEVICE * PAYLOAD_BYTES) for size in sizes]

    def assert_streams_flow(self):
        streams = [(subscriber, publisher.sent + 1) for subscriber, publisher in self.streams()]
        until("each stream delivers a new message", lambda: all(new in to.received for to, new in streams))

    def streams(self):
        return zip(self.subscribers, self.publishers, strict=True)

    def lose_two_pods(self):
        node = self.get("pod", f"{RELEASE}-0")["spec"]["nodeName"]
        self.kubectl("cordon", node)
        self.addCleanup(self.kubectl, "uncordon", node)
        lost = [self.pod(1), self.pod(2)]
        for pod in lost:
            kill_container(pod.container["containerID"].rpartition("/")[2])
        self.kubectl("delete", "pods", *(pod.name for pod in lost), "--now")
        self.assert_streams_flow()
        self.kubectl("uncordon", node)
        self.wait_for_nodes(6)
        self.kubectl("wait", f"statefulset/{RELEASE}", "--for=jsonpath={.status.readyReplicas}=6", "--timeout=5m")

    def assert_everything_arrives(self):
        for publisher in self.publishers:
            publisher.is_done = True
        until("all readings have arrived", lambda: all(by.sent in to.received for to, by in self.streams()))
        for subscriber, publisher in self.streams():
            received = subscriber.received if publisher.qos == 2 else list(dict.fromkeys(subscriber.received))
            self.assertEqual(received, list(range(1, publisher.sent + 1)), publisher.name)
        self.devices = [device.resume() for device in self.devices]
        self.addCleanup(leave_together, self.devices)
        until("the backlog has arrived", lambda: all(len(to.received) >= MESSAGES_PER_DEVICE for to in self.devices))
        for first, device in enumerate(self.devices, 1):
            self.assertEqual(device.received, [first + n * OFFLINE_DEVICE_COUNT for n in range(MESSAGES_PER_DEVICE)])
        report(f"{sum(publisher.sent for publisher in self.publishers)} readings and the backlog have arrived\n")

    @needs_node
    def test_storage_follows_the_number_of_pods(self):
        self.install(
            "--set=config.cluster.shards=auto,config.inbox.max_bytes=16MiB",
            "--set=services.mqtt.type=NodePort,http.token.enabled=false",
            "--wait",
        )
        self.queue_backlog()
        self.start_streams()

        self.resize(nodes=6, replicas=3)
        until("each pod stores half", lambda: [35 <= share <= 65 for share in self.shares_on_disk()] == [True] * 6, 2)
        self.assert_streams_flow()
        slowest = max(publisher.slowest_seconds for publisher in self.publishers)
        report(f"the pods store {self.shares_on_disk()} %, and the slowest acknowledgement took {slowest:.2f} s")
        with self.subTest("clients hardly notice"):
            self.assertLessEqual(slowest, MAX_ACK_SECONDS)
            self.assertEqual({client.connects for client in self.publishers + self.subscribers}, {1})

        self.resize(nodes=6, replicas=5)
        self.lose_two_pods()
        self.resize(nodes=3, replicas=3)
        self.assert_everything_arrives()
