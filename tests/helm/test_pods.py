"""The life of the chart's pods, for real and without Kubernetes: they start, are updated one after the other, become more and fewer,
while devices publish to sessions that stay. What was acknowledged has to arrive.

Usage: test_pods.py PROGRAM [--short]; PROGRAM is a built `rollcall`, and --short leaves out scaling. As root: it makes a network of
its own, gone when it ends.
"""
import subprocess
import sys
import time
from pathlib import Path

import yaml

import scratch
from chart import CHART, ROOT, canonical, render
from devices import Publisher, Service, Subscriber
from kubelet import Kubelet, Pod, describe

SOON = 30
TOPICS = 8
# Every other subscriber is away while pods are restarted.
AWAY = range(0, TOPICS, 2)


def until(what, holds, limit=SOON):
    end = time.monotonic() + limit
    while not holds():
        assert time.monotonic() < end, f"{what}: not within {limit} s"
        time.sleep(0.05)


class Cluster:
    """A release, and the controllers that make pods of it."""

    def __init__(self, folder, image):
        self.kubelet = Kubelet(folder, image)
        self.manifests = None
        self.pods = []

    def apply(self, values, **how):
        """What pods make of it is for the others here."""
        self.manifests = render(values, **how)
        self.kubelet.apply(self.manifests)

    @property
    def spec(self):
        return self.manifests.get("StatefulSet")["spec"]

    def start_pod(self, ordinal):
        name = f"{self.manifests.get('StatefulSet')['metadata']['name']}-{ordinal}"
        index = {"metadata.labels['apps.kubernetes.io/pod-index']": str(ordinal)}
        return Pod(self.kubelet, name, self.spec["template"], self.spec["serviceName"], self.spec["volumeClaimTemplates"], **index)

    def scale(self):
        """All at once, as `podManagementPolicy: Parallel` has it."""
        assert self.spec["podManagementPolicy"] == "Parallel"
        count = self.spec["replicas"]
        gone, self.pods = self.pods[count:], self.pods[:count]
        self.pods += [self.start_pod(ordinal) for ordinal in range(len(self.pods), count)]
        for pod in gone:
            pod.terminate()
        self.wait()

    def update(self):
        """One after the other, the last first. Up to Kubernetes 1.33, the next goes as soon as one is ready."""
        for ordinal in reversed(range(len(self.pods))):
            self.pods[ordinal].terminate()
            assert not self.pods[ordinal].was_killed, f"{self.pods[ordinal].name} took longer than its grace period"
            self.pods[ordinal] = self.start_pod(ordinal)
            self.wait()

    def wait(self):
        for pod in self.pods:
            until(f"{pod.name} is ready", lambda pod=pod: pod.is_ready)


def life(cluster, values, with_scaling):
    """Yields what has been seen to work."""
    service = lambda: Service(cluster.kubelet, "rollcall", "tcp")
    cluster.apply(values)
    cluster.scale()
    test = cluster.manifests.get("Pod")
    yield f"three pods form a cluster; helm test: {cluster.kubelet.run_once(test['metadata']['name'], test)}"

    subscribers = [Subscriber(f"t{number}", service()) for number in range(TOPICS)]
    until("all have subscribed", lambda: all(subscriber.connects for subscriber in subscribers))
    publishers = [Publisher(f"t{number}", service()) for number in range(TOPICS)]
    until("messages flow", lambda: all(len(subscriber.received) > 5 for subscriber in subscribers))
    for number in AWAY:
        subscribers[number].leave()

    before = cluster.spec["template"]
    values["config"]["session"] = {"receive_maximum": 7}
    cluster.apply(values)
    assert canonical(before) == canonical(cluster.spec["template"]), "it needs no restart"
    logs = [Path(pod.log.name) for pod in cluster.pods]
    until("all pods have taken it up", lambda: all('"applied":"session.receive_maximum"' in log.read_text() for log in logs))
    yield "a key that may change reaches running pods"

    values["config"]["events"] = {"memory": 1_000}
    cluster.apply(values)
    assert canonical(before) != canonical(cluster.spec["template"]), "it needs a restart"
    cluster.update()
    assert not any(device.closed_doors for device in publishers + subscribers), "a pod ends before clients are kept from it"
    yield "a rolling update restarts pods one after the other, and no client is refused"

    if with_scaling:
        cluster.apply({**values, "replicaCount": 5})
        cluster.scale()
        yield "five pods"
        cluster.apply(values)
        cluster.scale()
        yield "three pods again; the others had left the cluster before"
    assert not any(pod.restarts for pod in cluster.pods), "nobody who stays has ended"

    for number in AWAY:
        subscribers[number] = Subscriber(f"t{number}", service(), subscribers[number])
    for publisher in publishers:
        publisher.is_done = True
    until("all is acknowledged", lambda: not any(publisher.numbers for publisher in publishers))
    for publisher, subscriber in zip(publishers, subscribers):
        missing = lambda: publisher.acknowledged - set(subscriber.received)
        until(f"{subscriber.name} has everything", lambda: not missing())
        first = list(dict.fromkeys(subscriber.received))
        assert first == sorted(first), f"{subscriber.name} got them out of order"
        assert not subscriber.sessions_lost, f"{subscriber.name} has lost its session"
    moves = sum(device.connects - 1 for device in publishers + subscribers)
    yield f"{sum(publisher.sent for publisher in publishers)} messages acknowledged, none lost, over {moves} reconnects"

    if with_scaling:
        cluster.apply({**values, "replicaCount": 5})
        cluster.scale()
        yield "pods that had left come back on their old volumes"
    logs = "".join(log.read_text() for log in cluster.kubelet.folder.glob("*.log"))
    assert "declaring it down" not in logs, "somebody was taken for dead"
    yield "no node was declared down"
    for device in publishers + subscribers:
        device.leave()


def main():
    program = Path(sys.argv[1]).resolve()
    folder = scratch.enter(program, *sys.argv[2:])
    passed, failed = 0, 0
    image = folder / "image"
    subprocess.run([ROOT / "packaging" / "rootfs", program, image], check=True)
    cluster = Cluster(folder / "pods", image)
    began = time.monotonic()
    try:
        values = yaml.safe_load((CHART / "ci" / "quick-values.yaml").read_text())
        for seen in life(cluster, values, with_scaling="--short" not in sys.argv):
            passed += 1
            print(f"{time.monotonic() - began:5.1f} s  {seen}", flush=True)
    except (AssertionError, OSError, subprocess.SubprocessError) as error:
        failed = 1
        print(f"{time.monotonic() - began:5.1f} s  FAILED: {error}")
        for pod in cluster.kubelet.pods:
            print(describe(pod), *Path(pod.log.name).read_text().splitlines()[-15:], sep="\n  ")
    print(f"test result: {'FAILED' if failed else 'ok'}. {passed} passed; {failed} failed", flush=True)
    sys.exit(failed)


main()
