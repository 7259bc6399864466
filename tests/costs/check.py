"""Sends generated inputs to three nodes, and fails if one costs more than the nodes have charged for it.

`docs/design/testing.md` describes the method.
"""

import argparse
import asyncio
import contextlib
import itertools
import json
import random
import re
import sys
import threading
import time

import mqtt
import packets
import routes
from bystander import Bystander
from nodes import MAX_MEMORY_BYTES, MAX_STORED_EVENTS, MIB, running_cluster, wait_until

# What any input may take beyond its charge: the caches and the queues, which have limits of their own.
WORKING_MEMORY_BYTES = 56 * MIB
# The log allocates its files ahead.
WORKING_DISK_BYTES = 144 * MIB
# A message is written to the log and to a file, and a broadcast has copies.
DISK_BYTES_PER_SENT_BYTE = 4
# Twice their limit, because only whole files are deleted.
MAX_EVENT_BYTES = 32 * MIB
# For a build without optimization, which takes about ten times as long as a release.
MAX_CPU_SECONDS_WITHOUT_YIELD = 2
MAX_BYSTANDER_DELAY_SECONDS = 1
# A node is killed at this size, before it can harm the machine.
MAX_RESIDENT_BYTES = 4 * MAX_MEMORY_BYTES
# The counting allocator is the system's, which keeps freed pages. The next input must not begin under memory pressure.
MAX_RESIDENT_BYTES_BEFORE_CASE = MAX_MEMORY_BYTES * 2 // 3

# Buffers are charged only for a moment, and a missed charge would look like a cost without one.
CHARGE_POLL_SECONDS = 0.1
CHARGE_SERIES = re.compile(r'rollcall_state_used_bytes|rollcall_memory_used.*"(stored_messages|client_buffers)"')

# Inputs that a node once could not afford.
KNOWN_CASES = [
    "SUBSCRIBE: filter count + username",
    "SUBSCRIBE: clients + filter count",
    "wildcard SUBSCRIBE: filter count",
    "SUBSCRIBE: filter length + repeated",
    "retained PUBLISH: repeated + topic length",
    "SUBSCRIBE to many groups: filter count",
    "SUBSCRIBE to one filter: clients + filter count",
    "UNSUBSCRIBE: filter count + one character",
    "PUBLISH with alias: clients + topic length",
    "POST /api/v1/publish: body unknown items",
    "POST /api/v1/import: body items items",
]


async def charged_bytes(node):
    return sum(value for series, value in (await node.metrics()).items() if CHARGE_SERIES.match(series))


class Observer:
    """Watches one node while a case runs."""

    def __init__(self, node):
        self.node = node
        self.longest_cpu_seconds = 0

    async def start(self):
        self.charged_before = self.peak_charged = await charged_bytes(self.node)
        self.disk_before = self.node.disk_bytes()
        self.allocated_before, _ = self.node.read_allocator()
        self.client = await mqtt.Client.open(self.node.mqtt_port, mqtt.connect(f"observer-{self.node.name}".encode()))
        await self.client.expect(mqtt.CONNACK)
        self.cpu_seconds_at_ping = self.node.worker_cpu_seconds()
        self.tasks = [asyncio.create_task(watch()) for watch in (self.ping, self.watch_charges, self.limit_memory)]

    async def ping(self):
        """The node has one worker thread, so a PINGRESP waits until all other tasks have yielded."""
        with contextlib.suppress(OSError):
            while True:
                await self.client.ping()
                self.record_cpu_time()
                await asyncio.sleep(0.05)

    def record_cpu_time(self):
        cpu_seconds = self.node.worker_cpu_seconds()
        self.longest_cpu_seconds = max(self.longest_cpu_seconds, cpu_seconds - self.cpu_seconds_at_ping)
        self.cpu_seconds_at_ping = cpu_seconds

    async def watch_charges(self):
        with contextlib.suppress(OSError):
            while True:
                await asyncio.sleep(CHARGE_POLL_SECONDS)
                self.peak_charged = max(self.peak_charged, await charged_bytes(self.node))

    async def limit_memory(self):
        while self.node.is_running():
            if self.node.resident_bytes() > MAX_RESIDENT_BYTES:
                self.node.process.kill()
            await asyncio.sleep(0.05)

    async def finish(self, case):
        """Returns what the case has cost this node, and in what it has exceeded its charge."""
        for task in self.tasks:
            task.cancel()
        self.client.close()
        if not self.node.is_running():
            return "", [f"{self.node.name} has exited, or was killed at {MAX_RESIDENT_BYTES // MIB} MiB"]
        self.record_cpu_time()
        memory = self.node.read_allocator()[1] - self.allocated_before
        with contextlib.suppress(TimeoutError, OSError):
            self.peak_charged = max(self.peak_charged, await asyncio.wait_for(charged_bytes(self.node), 2))
        charged = self.peak_charged - self.charged_before + case.charged_bytes
        max_disk = DISK_BYTES_PER_SENT_BYTE * case.sent_bytes + charged + WORKING_DISK_BYTES
        costs = [
            ("MiB of memory", memory / MIB, (charged + WORKING_MEMORY_BYTES) / MIB),
            # A charge without a limit protects nothing.
            ("MiB in all", (self.allocated_before + memory) / MIB, MAX_MEMORY_BYTES / MIB),
            ("MiB of disk", (self.node.disk_bytes() - self.disk_before) / MIB, max_disk / MIB),
            ("MiB of events", self.node.disk_bytes("events") / MIB, MAX_EVENT_BYTES / MIB),
            ("s without a yield", self.longest_cpu_seconds, MAX_CPU_SECONDS_WITHOUT_YIELD),
        ]
        faults = [f"{self.node.name}: {cost:.1f} {unit}, above {most:.1f}" for unit, cost, most in costs if cost > most]
        return ", ".join(f"{cost:.1f} of {most:.0f} {unit}" for unit, cost, most in costs), faults


class Sender:
    """Runs the cases in a thread, so that the seconds in which an input is made do not delay the measurements."""

    def __init__(self, pages):
        self.pages = pages
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    async def run(self, step):
        await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(step, self.loop))

    async def send(self, case, node):
        await self.run(case.send(node))
        if isinstance(case, packets.PacketCase):
            for target in self.pages:
                await self.run(node.request("GET", target))

    async def undo(self, case, node):
        await self.run(case.undo(node))


async def measure(case, nodes, sender):
    observers = [Observer(node) for node in nodes]
    await asyncio.gather(*(observer.start() for observer in observers))
    started_at = time.monotonic()
    with contextlib.suppress(OSError):
        await sender.send(case, nodes[0])
    results = await asyncio.gather(*(observer.finish(case) for observer in observers))
    faults = [fault for _, faults in results for fault in faults]
    if not faults:
        await sender.undo(case, nodes[0])
    seconds = time.monotonic() - started_at
    print(f"{'FAILED' if faults else 'ok'} {case.name} ({seconds:.1f} s): {'; '.join(faults) or results[0][0]}")
    return not faults


async def all_cases_and_sender(node, volume):
    document = json.loads((await node.request("GET", "/api/v1/openapi.json"))[1])
    return packets.all_cases(volume) + routes.all_cases(document), Sender(routes.longest_pages(document))


def shuffle(cases, seed):
    """Returns the cases in a random order in which packet types and routes take turns, and so do those of each."""
    generator = random.Random(seed)

    def interleave(lists):
        return [case for round_ in itertools.zip_longest(*lists) for case in round_ if case]

    orders = []
    for kind in (packets.PacketCase, routes.RouteCase):
        groups = {}
        for case in generator.sample(cases, len(cases)):
            if isinstance(case, kind):
                groups.setdefault(case.group, []).append(case)
        orders.append(interleave(groups.values()))
    return interleave(orders)


def select(cases, arguments):
    if arguments.only:
        return [case for case in cases if re.search(arguments.only, case.name)]
    by_name = {case.name: case for case in cases}
    return [by_name[name] for name in KNOWN_CASES] + shuffle(cases, arguments.seed)[: arguments.count]


async def check_costs(arguments):
    remaining = None
    failure_count = 0
    options = {"settings": [f"events.max_stored={MAX_STORED_EVENTS}"], "environment": {"TOKIO_WORKER_THREADS": "1"}}
    while remaining is None or remaining:
        # After a failure, or once a node has grown, the next case gets a new cluster.
        async with running_cluster(arguments.program, **options) as nodes:
            if remaining is None:
                cases, sender = await all_cases_and_sender(nodes[0], arguments.volume)
                remaining = select(cases, arguments)
                assert remaining, "no case matches"
                print(f"{len(remaining)} of {len(cases)} cases")
            await packets.retain_ordinary_topics(nodes[0])
            while remaining:
                if not await measure(remaining.pop(0), nodes, sender):
                    failure_count += 1
                    break
                if any(node.anonymous_bytes() > MAX_RESIDENT_BYTES_BEFORE_CASE for node in nodes):
                    break
    return failure_count == 0


async def read_terms(node):
    return {series: term for series, term in (await node.metrics()).items() if series.startswith("rollcall_raft_term")}


async def check_endurance(arguments):
    async with running_cluster(arguments.program, cgroups=arguments.cgroups) as nodes:
        cases, sender = await all_cases_and_sender(nodes[0], arguments.volume)
        await packets.retain_ordinary_topics(nodes[0])
        await wait_until("the terms are known", lambda: read_terms(nodes[0]))
        terms = await read_terms(nodes[0])
        bystander = Bystander([node.mqtt_port for node in nodes])
        serving = bystander.start()
        end = time.monotonic() + arguments.endure
        longest_seconds = case_count = 0
        for case, node in zip(itertools.cycle(select(cases, arguments)), itertools.cycle(nodes)):
            if time.monotonic() > end:
                break
            await sender.send(case, node)
            await sender.undo(case, node)
            case_count += 1
            resident = max(node.resident_bytes() for node in nodes if node.is_running()) // MIB
            seconds = bystander.take_longest_seconds()
            print(f"{case.name}: the bystander waited {seconds:.2f} s, {resident} MiB resident")
            longest_seconds = max(longest_seconds, seconds)
            assert all(node.is_running() for node in nodes), "a node has exited or was killed"
            assert serving.is_alive(), "the bystander has failed"
        serving.kill()
        has_same_leaders = terms == await read_terms(nodes[0])
        print(f"{case_count} cases, {bystander.round_count.value} rounds of the bystander")
        print(f"longest delay: {longest_seconds:.2f} s, same leaders: {has_same_leaders}")
        return has_same_leaders and longest_seconds < MAX_BYSTANDER_DELAY_SECONDS


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="`rollcall-counted`, or with --endure `rollcall`")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, help="how many cases to run beside the known ones (default: all)")
    parser.add_argument("--only", help="run the cases whose names match this regular expression")
    parser.add_argument("--volume", type=int, default=1, help="repeat packets this many times as often, and as long")
    parser.add_argument("--endure", type=int, metavar="SECONDS", help="watch a bystander instead of the costs")
    parser.add_argument("--cgroups", help="with --endure: a directory in which to make a memory cgroup for each node")
    arguments = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    sys.exit(0 if asyncio.run((check_endurance if arguments.endure else check_costs)(arguments)) else 1)


if __name__ == "__main__":
    main()
