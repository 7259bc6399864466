"""Runs the commands of docs/guides/shared-subscriptions.md, and then scales, kills and stops its workers.

shared_subscriptions_guide.py PROGRAM DOCUMENT < {"mqtt": port, "http": port}
"""

import json
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from contextlib import ExitStack
from pathlib import Path

from documented_output import is_as_documented

TIMEOUT_SECS = 60
# Longer than the worker's POLL_INTERVAL_SECS.
PAUSE_SECS = 0.5
DEVICES = [f"device-{number}" for number in range(6)]
MESSAGES_PER_ROUND = 30
PROGRAM = Path(sys.argv[1]).resolve()
DOCUMENT = Path(sys.argv[2]).resolve()
GUIDE = DOCUMENT.read_text()
NODE = json.load(sys.stdin)
URL = f"http://127.0.0.1:{NODE['http']}"


def wait_until(description, condition):
    deadline = time.monotonic() + TIMEOUT_SECS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {description}"
        time.sleep(0.05)


def shell(script):
    script = script.replace("rollcall ctl", f"{shlex.quote(str(PROGRAM))} ctl")
    script = script.replace("mosquitto_pub", f"mosquitto_pub -h 127.0.0.1 -p {NODE['mqtt']}")
    command = ["bash", "-euo", "pipefail", "-c", script]
    environment = {**os.environ, "ROLLCALL_URL": URL}
    return subprocess.check_output(command, env=environment, text=True, timeout=TIMEOUT_SECS)


def get(path):
    with urllib.request.urlopen(URL + path, timeout=TIMEOUT_SECS) as response:
        return response.read().decode()


def wait_for_group(name, **fields):
    def has_fields():
        return fields.items() <= json.loads(get(f"/api/v1/shared-groups/{name}")).items()

    wait_until(f"{name} has {fields}", has_fields)


def wait_for_autoscaler_value(value):
    series = re.search(r"query: max\((.*)\)", GUIDE)[1]
    wait_until(f"{series} is {value}", lambda: f"{series} {value}" in get("/metrics").splitlines())


def publish_round(index):
    first = index * MESSAGES_PER_ROUND
    numbers = f"seq {first} {first + MESSAGES_PER_ROUND - 1}"
    shell("\n".join(f"{numbers} | mosquitto_pub -q 1 -i {device} -t telemetry/{device} -l" for device in DEVICES))


class WorkerPool:
    """Workers that append to one file, which therefore has the messages in the order of processing."""

    def __init__(self, command, cleanup):
        self.command = [sys.executable, *shlex.split(command)[1:], "--port", str(NODE["mqtt"])]
        self.cleanup = cleanup
        self.output = Path(cleanup.enter_context(tempfile.TemporaryDirectory())) / "output"

    def start_worker(self):
        with self.output.open("a") as output:
            worker = subprocess.Popen(self.command, cwd=DOCUMENT.parents[2], stdout=output)
        self.cleanup.callback(worker.kill)
        return worker

    def payloads(self, device):
        lines = (line.split() for line in self.output.read_text().splitlines())
        return [payload for topic, payload in lines if topic == f"telemetry/{device}"]


def stop(worker):
    worker.terminate()
    assert worker.wait(TIMEOUT_SECS) == 0


def stop_while_paused(worker):
    """Makes the signal arrive after the worker's wait for a message has timed out, as it can on a busy machine."""
    worker.send_signal(signal.SIGSTOP)
    time.sleep(PAUSE_SECS)
    worker.terminate()
    worker.send_signal(signal.SIGCONT)
    assert worker.wait(TIMEOUT_SECS) == 0


def exercise(pool):
    wait_for_autoscaler_value(1)
    first = pool.start_worker()
    wait_for_group("workers", online=1, queued=0)
    assert pool.payloads("pump-7") == ["21.5"]

    # A paused worker is sent messages that it never processes. They go to the other workers when it is killed.
    first.send_signal(signal.SIGSTOP)
    publish_round(0)
    others = [pool.start_worker(), pool.start_worker()]
    wait_for_group("workers", online=3)
    first.kill()

    publish_round(1)
    for worker in others:
        stop(worker)
    wait_for_group("workers", members=0)
    publish_round(2)
    last = pool.start_worker()
    wait_for_group("workers", online=1, queued=0, dropped=0)
    wait_for_autoscaler_value(0)
    stop_while_paused(last)

    expected = [str(number) for number in range(3 * MESSAGES_PER_ROUND)]
    for device in DEVICES:
        assert pool.payloads(device) == expected, f"{device}: {pool.payloads(device)}"


# The guide's worker with a keep alive of 10 s, which the long job outlasts, and a handler that has a bad day.
TROUBLED_WORKER = """
import functools, sys, time
sys.dont_write_bytecode = True
sys.path.insert(0, "docs")
import worker
worker.Client.connect = functools.partialmethod(worker.Client.connect, keepalive=10)
write, outage = worker.handle, iter(range(3))

def handle(message):
    if message.payload == b"poison":
        raise ValueError("unreadable")
    if message.payload == b"outage" and next(outage, None) is not None:
        raise ConnectionRefusedError("the database is down")
    if message.payload == b"long":
        time.sleep(16)
    write(message)

worker.handle = handle
worker.main()
"""


def survive_a_bad_day(cleanup):
    shell("rollcall ctl shared-groups set troubled --filter 'telemetry/#' --strategy client --max-deliveries 2")
    shell("printf '%s\\n' long poison outage last | mosquitto_pub -q 1 -i device -t telemetry/device -l")
    pool = WorkerPool(shlex.join(["python3", "-c", TROUBLED_WORKER, "$share/troubled/telemetry/#"]), cleanup)
    worker = pool.start_worker()
    wait_for_group("troubled", queued=0, dead_letters=1)
    # MQTT allows a byte order mark in a property, but paho cannot parse it.
    publish = "mosquitto_pub -V 5 -q 1 -i device -t telemetry/device"
    shell(f"{publish} -m unparsable -D publish user-property source '\ufeffa.csv'; {publish} -m next")
    wait_for_group("troubled", queued=0, dead_letters=2)
    stop(worker)
    assert pool.payloads("device") == ["long", "outage", "last", "next"], pool.payloads("device")


def main():
    scripts = re.findall(r"^```sh\n(.*?)^```", GUIDE, re.M | re.S)
    [worker_command] = [script for script in scripts if script.startswith("python3")]
    outputs = [shell(script) for script in scripts if script != worker_command]
    documented = re.search(r"^```text\n(.*?)^```", GUIDE, re.M | re.S)[1]
    assert is_as_documented(documented, outputs[0]), f"the guide has:\n{documented}\nnot:\n{outputs[0]}"
    wait_for_group("failed", declared=True, filter="$dead-letter/workers/#")
    with ExitStack() as cleanup:
        exercise(WorkerPool(worker_command, cleanup))
        survive_a_bad_day(cleanup)


main()
