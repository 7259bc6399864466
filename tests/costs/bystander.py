"""Ordinary clients that connect, subscribe and publish beside the generated inputs, and time each step."""

import asyncio
import contextlib
import itertools
import multiprocessing
import time

import mqtt

# Only catches hangs.
STEP_TIMEOUT_SECONDS = 60
# Enough to be a large request. An UNSUBSCRIBE needs no room in the state budget, which the inputs may fill.
GATEWAY_FILTERS = [b"gateway/%d" % number for number in range(1_500)]
PROCESSES = multiprocessing.get_context("spawn")


class Bystander:
    def __init__(self, ports):
        self.ports = ports
        self.longest_seconds = PROCESSES.Value("d")
        self.round_count = PROCESSES.Value("i")

    def start(self):
        """Returns a process that runs until a step fails. In a thread, the steps would wait while an input is made."""
        process = PROCESSES.Process(target=self.run_forever, daemon=True)
        process.start()
        return process

    def take_longest_seconds(self):
        """Returns the duration of the longest step since the last call."""
        with self.longest_seconds.get_lock():
            seconds = self.longest_seconds.value
            self.longest_seconds.value = 0
        return seconds

    def run_forever(self):
        asyncio.run(self.run())

    async def timed(self, step):
        started_at = time.monotonic()
        result = await asyncio.wait_for(step, STEP_TIMEOUT_SECONDS)
        with self.longest_seconds.get_lock():
            self.longest_seconds.value = max(self.longest_seconds.value, time.monotonic() - started_at)
        return result

    async def connect(self, port, client_id, **options):
        client = await mqtt.Client.open(port, mqtt.connect(client_id, **options))
        assert (await self.timed(client.expect(mqtt.CONNACK)))[1] == 0, "the bystander was refused"
        return client

    async def run(self):
        sender = await self.connect(self.ports[0], b"bystander-sender")
        for port in itertools.cycle(self.ports):
            with contextlib.closing(await self.connect(port, b"bystander", is_persistent=True)) as receiver:
                await receiver.send(mqtt.subscribe([b"bystander"], 1))
                assert (await self.timed(receiver.expect(mqtt.SUBACK)))[-1] == 1, "its subscription was refused"
                await sender.send(mqtt.unsubscribe(GATEWAY_FILTERS, 2))
                await self.timed(sender.expect(mqtt.UNSUBACK))
                for _ in range(10):
                    await sender.send(mqtt.publish(b"bystander", b"x", 1))
                    await self.timed(sender.expect(mqtt.PUBACK))
                    message = await self.timed(receiver.expect(mqtt.PUBLISH))
                    await receiver.send(mqtt.packet(mqtt.PUBACK, message[2 + len(b"bystander") :][:2]))
                    await asyncio.sleep(0.1)
                await receiver.send(mqtt.packet(mqtt.DISCONNECT))
            self.round_count.value += 1
