"""A bad week in an hour: pods with little memory and small volumes go through the same overloads again and again.

soak.gnuplot plots the lines of the output that begin with `sample`.
"""

import gc
import json
import re
import shutil
import sys
import threading
import time
from typing import NamedTuple

import paho.mqtt.publish
from chart import RELEASE
from devices import Publisher, Subscriber
from soak_devices import BulkPublisher, BulkSubscriber, leave_together

from cluster import ClusterTest, needs_node, until

DURATION_SECONDS = 3_600
# With one shard, two of them have no replica.
POD_COUNT = 5
DEVICE_COUNT = 150
VISITORS_PER_ROUND = 300
PAYLOAD_BYTES = 64 << 10
FIRMWARE_PARTS = 48
# Twice what a node keeps in memory, and less than is published in a round.
QUEUE_SIZE = "256MiB"
JOBS_PER_ROUND = 5_000
# The space of delivered messages returns within a minute.
REST_SECONDS = 70
SAMPLE_INTERVAL_SECONDS = 5
MAX_GROWTH = 1.15
# `cluster.snapshot_threshold` and one segment.
MAX_RESTING_LOG_BYTES = 96 << 20
FORBIDDEN_LOG_LINES = "declaring it down|does not speak TLS|lease expired"


class ResourceUse(NamedTuple):
    memory_mib: int
    disk_mib: int
    descriptors: int
    series: int


def sum_of(series, name):
    return sum(float(line.rpartition(" ")[2]) for line in series if line.startswith(name))


class Soak(ClusterTest):
    def install_small_pods(self):
        self.volumes = self.create_volumes(self.namespace, POD_COUNT, "1Gi")
        for folder in self.volumes:
            # A tmpfs would count as the pod's memory.
            self.execute("mkfs.ext4", "-q", "-m0", f"{folder}.img", "1G")
            self.execute("mount", "-o", "loop", f"{folder}.img", folder)
        self.install(
            f"--set=replicaCount={POD_COUNT},config.cluster.shards=1,resources.limits.memory=512Mi",
            f"--set=persistence.size=1Gi,persistence.storageClass={self.namespace}",
            "--set=services.mqtt.type=NodePort,preStopSeconds=5,http.token.enabled=false",
            # The event history grows up to this limit, which the first round then reaches.
            "--set=config.events.max_stored=1000",
            "--wait",
        )
        self.wait_for_nodes(POD_COUNT)
        self.assertEqual(sum_of(self.scrape(0), "rollcall_memory_limit_bytes"), 512 << 20)

    def start_clients(self):
        service = self.mqtt_address()
        self.ctl("shared-groups", "set", "workers", "--filter=jobs", f"--max-bytes={QUEUE_SIZE}")
        self.consumer = BulkSubscriber("$share/workers/jobs", service, "consumer")
        self.devices = [BulkSubscriber("firmware", service, f"device-{n}", 0.5) for n in range(DEVICE_COUNT)]
        self.bystander = Subscriber("readings", service)
        subscribers = [self.consumer, self.bystander, *self.devices]
        until("all have subscribed", lambda: all(subscriber.is_subscribed for subscriber in subscribers))
        leave_together([self.consumer, *self.devices])
        self.sensor = Publisher("readings", service)
        self.producer = BulkPublisher("jobs", service, PAYLOAD_BYTES)
        self.updater = BulkPublisher("firmware", service, PAYLOAD_BYTES)
        self.addCleanup(leave_together, [self.bystander, self.sensor, self.producer, self.updater])

    def scrape(self, ordinal):
        """Returns the series of a pod, or none while it restarts."""
        lines = self.api.lines(f"{self.pods.path}/{RELEASE}-{ordinal}:8080/proxy/metrics")
        return [line for line in lines if line.strip() and not line.startswith("#")]

    def measure(self, combine):
        """Measures all pods, and combines each of their figures with this function."""
        pods = [self.scrape(ordinal) for ordinal in range(POD_COUNT)]
        return ResourceUse(
            int(combine(sum_of(series, "rollcall_memory_used_bytes") for series in pods)) >> 20,
            combine(shutil.disk_usage(folder).used for folder in self.volumes) >> 20,
            int(combine(sum_of(series, "process_open_fds") for series in pods)),
            combine(map(len, pods)),
        )

    def measure_at_rest(self, round_number):
        """Returns the sums of all pods. The logs grow and are purged in cycles, so they have a limit of their own."""
        total = self.measure(sum)
        logs = [sum(file.stat().st_blocks * 512 for file in folder.rglob("raft-log/*")) for folder in self.volumes]
        print(f"\nround {round_number}: {total}, with {sum(logs) >> 20} MiB of logs", file=sys.stderr)
        with self.subTest(f"logs after round {round_number}"):
            self.assertTrue(all(0 < size <= MAX_RESTING_LOG_BYTES for size in logs), logs)
        return total._replace(disk_mib=total.disk_mib - (sum(logs) >> 20))

    def print_samples(self, started_at, stop):
        while not stop.wait(SAMPLE_INTERVAL_SECONDS):
            print(f"\nsample {(time.monotonic() - started_at) / 60:.2f}", *self.measure(max), end="", file=sys.stderr)

    def restart_pod(self, ordinal):
        old = self.pod(ordinal)
        self.kubectl("delete", "pod", old.name)
        new = self.wait_for_replacement(old)
        until("the new pod is ready", lambda: new.is_ready)
        self.wait_for_nodes(POD_COUNT)

    def churn(self, round_number):
        """Has clients and a sink come and go that never return."""
        sink = f"audit-{round_number}"
        self.ctl("sinks", "set", sink, "--messages=visitors/+", "--topic=audit")
        host, port = self.mqtt_address()
        for number in range(VISITORS_PER_ROUND):
            name = f"visitor-{round_number}-{number}"
            paho.mqtt.publish.single(f"visitors/{name}", "hello", qos=1, hostname=host, port=port, client_id=name)
        self.ctl("sinks", "remove", sink)

    def resume_devices(self):
        # Paho closes its last descriptors only when it is collected, and cannot use those above 1,023.
        gc.collect()
        self.devices = [device.resume() for device in self.devices]

    def run_round(self, number):
        readings_before = len(self.bystander.received)
        self.churn(number)
        self.resume_devices()
        self.updater.target += FIRMWARE_PARTS
        until("the firmware is published", self.updater.has_finished)
        # The devices leave in the middle, and the jobs push the rest of their firmware out of the memory.
        leave_together(self.devices)
        self.producer.target += JOBS_PER_ROUND
        until("the jobs are published", self.producer.has_finished)
        self.restart_pod(number % POD_COUNT)

        self.consumer = self.consumer.resume()
        self.resume_devices()
        parts = self.updater.acknowledged
        until("all have the firmware", lambda: all(parts <= set(device.received) for device in self.devices), 1)
        until("the queue is empty", lambda: self.group()["queued"] == 0, 2)
        leave_together([self.consumer, *self.devices])
        missing = len(self.producer.acknowledged - set(self.consumer.received))
        self.assertTrue(0 < missing <= self.group()["dropped"], f"{missing} jobs are missing: {self.group()}")
        self.assertGreater(len(self.bystander.received), readings_before)
        time.sleep(REST_SECONDS)

    def group(self):
        return json.loads(self.ctl("--json", "shared-groups", "show", "workers"))

    @needs_node
    def test_pods_survive_and_end_with_the_resources_of_the_first_round(self):
        self.install_small_pods()
        self.start_clients()
        started_at = time.monotonic()
        stop = threading.Event()
        self.addCleanup(stop.set)
        threading.Thread(target=self.print_samples, args=[started_at, stop], daemon=True).start()
        totals = []
        while len(totals) < 2 or time.monotonic() < started_at + DURATION_SECONDS:
            self.run_round(len(totals))
            totals.append(self.measure_at_rest(len(totals) + 1))

        self.sensor.is_done = True
        until("all readings have arrived", lambda: set(self.bystander.received) == set(range(1, self.sensor.sent + 1)))
        for pod in self.pods.all():
            with self.subTest(pod.name):
                self.assertEqual(pod.container["restartCount"], 0)
                self.assertIn(pod.exit_code, [None, 0])
                self.assertEqual([line for line in pod.log.splitlines() if re.search(FORBIDDEN_LOG_LINES, line)], [])
        for name, first, last in zip(ResourceUse._fields, totals[0], totals[-1], strict=True):
            with self.subTest(name):
                self.assertTrue(0 < last <= first * MAX_GROWTH, f"from {first} to {last}")
