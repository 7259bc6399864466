"""The pace of restarts, with a StatefulSet controller that ignores `minReadySeconds` (up to 1.33) and a DNS cache."""

import socket
import struct
import time
from typing import NamedTuple

from chart import RELEASE

from cluster import NODE_ADDRESS, ClusterTest, needs_node, until

MIN_READY_SECONDS = 6
DNS_CACHE_SECONDS = 30


class DnsRecord(NamedTuple):
    address: str | None
    ttl: int


def resolve(name):
    """Asks the cluster's DNS server for the only A record of a name."""
    header = struct.pack("!6H", 1, 0x0100, 1, 0, 0, 0)
    labels = b"".join(bytes([len(label)]) + label.encode() for label in [*name.split("."), ""])
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.settimeout(30)
        server.sendto(header + labels + struct.pack("!2H", 1, 1), (NODE_ADDRESS, 53))
        response = server.recv(512)
    record_counts = struct.unpack("!3H", response[6:12])
    if record_counts != (1, 0, 0):
        return DnsRecord(None, 0)
    ttl, _, address = struct.unpack("!IH4s", response[-10:])
    return DnsRecord(socket.inet_ntoa(address), ttl)


class RollingUpdate(ClusterTest):
    def assert_serves_before_next_is_deleted(self, new, following):
        last_failure_at = time.monotonic()

        def is_deleted():
            nonlocal last_failure_at
            asked_at = time.monotonic()
            if not self.is_serving(new):
                last_failure_at = asked_at
            return following.is_terminating

        until(f"{following.name} is deleted", is_deleted)
        self.assertGreaterEqual(time.monotonic() - last_failure_at, MIN_READY_SECONDS, new.name)

    @needs_node
    def test_next_pod_is_deleted_only_after_the_new_one_has_served_for_min_ready_seconds(self):
        self.install("--wait")
        old = [self.pod(ordinal) for ordinal in range(3)]
        self.upgrade("--set=image.tag=next", f"--set=minReadySeconds={MIN_READY_SECONDS}")

        self.assert_serves_before_next_is_deleted(self.wait_for_replacement(old[2]), old[1])

        # A version that crashes soon after its start must hold the update back.
        crashing = self.wait_for_replacement(old[1])
        until("pod 1 serves", lambda: self.is_serving(crashing))
        time.sleep(MIN_READY_SECONDS / 3)
        container = crashing.container["containerID"].removeprefix("containerd://")
        self.execute("ctr", "--namespace=k8s.io", "tasks", "kill", "--signal=SIGKILL", container)
        self.assert_serves_before_next_is_deleted(crashing, old[0])

        self.wait_for_rollout()

    def test_pod_without_a_volume_gets_its_replicas_before_the_next_is_deleted(self):
        # Copying this many shards takes longer than any of the fixed waits.
        self.install("--set=persistence.enabled=false,config.cluster.shards=16,config.drain.timeout=2s", "--wait")
        old = self.pod(1)
        self.kubectl("rollout", "restart", "statefulset", RELEASE)
        self.wait_for_replacement(old)
        self.wait_for_nodes(ordinal=2)

    @needs_node
    def test_restarted_pod_rejoins_while_dns_still_has_its_old_address(self):
        self.install("--wait")
        self.wait_for_nodes()
        old = self.pod(1)
        name = f"{old.name}.{RELEASE}-nodes.{self.namespace}.svc.cluster.local"
        until("the record has just been cached", lambda: resolve(name) == (old.address, DNS_CACHE_SECONDS))
        self.kubectl("delete", "pod", old.name)
        new = self.wait_for_replacement(old)
        until("the new pod is ready", lambda: new.is_ready)
        self.assertNotEqual(new.address, old.address)
        self.assertEqual(resolve(name).address, old.address, "the pod was ready only after the record had expired")
