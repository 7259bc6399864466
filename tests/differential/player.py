"""Plays a script against a broker, and records what each client receives after each burst."""

import asyncio
import contextlib
from dataclasses import replace

import wire
from wire import Answer, Message

# An extra client that subscribes to everything. It shows when a will or a QoS 0 message has taken effect.
OBSERVER = "observer"
# Only catches hangs.
TIMEOUT_SECONDS = 20
SPLIT_PAUSE_SECONDS = 0.002
# How long the end of a script waits for messages that should not come.
QUIET_SECONDS = 0.1
CLOSED = Answer("CLOSED")
PINGRESP = Answer("PINGRESP")


class Connection:
    def __init__(self, reader, writer, version, prefix):
        self.writer = writer
        self.version = version
        self.prefix = prefix
        self.received = []
        self.unacknowledged = []
        self.is_closed = False
        self.changed = asyncio.Event()
        self.reading = asyncio.create_task(self.read(reader))

    @classmethod
    async def open(cls, port, version, prefix):
        return cls(*await asyncio.open_connection("127.0.0.1", port), version, prefix)

    async def read(self, reader):
        with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                self.record(await wire.read_packet(reader, self.version))
        self.is_closed = True
        self.record(CLOSED)

    def record(self, item):
        if isinstance(item, Message):
            item = replace(item, topic=item.topic.removeprefix(self.prefix))
            if item.qos:
                self.unacknowledged.append(("PUBACK" if item.qos == 1 else "PUBREC", item.packet_id))
        elif item.kind == "PUBREL":
            self.unacknowledged.append(("PUBCOMP", item.packet_id))
            item = replace(item, packet_id=0)
        self.received.append(item)
        self.changed.set()

    async def wait_for(self, condition):
        """Also returns when the connection ends, or after the timeout. The comparison then shows what is missing."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(TIMEOUT_SECONDS):
                while not self.is_closed and not condition():
                    self.changed.clear()
                    await self.changed.wait()

    async def send_burst(self, burst):
        for start, end in zip([0, *burst.splits], [*burst.splits, len(burst.data)], strict=True):
            await asyncio.sleep(SPLIT_PAUSE_SECONDS if start else 0)
            self.writer.write(burst.data[start:end])
        if burst.half_closes:
            self.writer.write_eof()
        await self.wait_for(lambda: not burst.ends_connection and self.received.count(PINGRESP) >= burst.ping_count)

    async def round_trip(self, data=b""):
        """Sends `data` and waits until the broker has handled it."""
        if self.is_closed:
            return
        start = len(self.received)
        self.writer.write(data + wire.PINGREQ)
        await self.wait_for(lambda: PINGRESP in self.received[start:])
        self.received[start:] = [item for item in self.received[start:] if item != PINGRESP]

    async def acknowledge_all(self):
        while self.unacknowledged and not self.is_closed:
            acks = b"".join(wire.ack(*ack) for ack in self.unacknowledged)
            self.unacknowledged = []
            await self.round_trip(acks)

    async def catch_up(self, expected):
        """Waits for as many messages as the reference broker has sent, and for the end if it has closed."""
        if CLOSED in expected:
            await self.wait_for(lambda: False)
        await self.wait_for(lambda: count_messages(self.received) >= count_messages(expected))
        await self.round_trip()

    def take_received(self):
        received = self.received
        self.received = []
        return received


def count_messages(items):
    return sum(isinstance(item, Message) for item in items)


async def play(script, prefix, ports, reference=None):
    """Returns for each burst, and for the quiet time at the end, what each connection has received.

    A broker that handles one packet after another has sent everything before it answers a PINGREQ. Any other broker is
    given time to send as many messages as are in `reference`, the result of the same script on such a broker.
    """
    observer = await Connection.open(ports[0], wire.V311, prefix)
    hello = wire.connect(wire.V311, (prefix + OBSERVER).replace("/", "-"), True, None)
    await observer.round_trip(hello + wire.subscribe(wire.V311, 1, [(prefix + "#", 0)]))
    observer.take_received()
    connections = {OBSERVER: observer}
    current = {}
    transcript = []
    try:
        for number, burst in enumerate(script):
            if burst.connects_to is not None:
                current[burst.client] = name = f"client {burst.client} from burst {number}"
                connections[name] = await Connection.open(ports[burst.connects_to % len(ports)], burst.version, prefix)
            await connections[current[burst.client]].send_burst(burst)
            expected = reference[number] if reference else {}
            await asyncio.gather(*(each.catch_up(expected.get(name, [])) for name, each in connections.items()))
            if burst.is_acknowledged:
                await asyncio.gather(*(each.acknowledge_all() for each in connections.values()))
            transcript.append({name: each.take_received() for name, each in connections.items()})
        await asyncio.sleep(QUIET_SECONDS)
        transcript.append({name: each.take_received() for name, each in connections.items()})
        return transcript
    finally:
        for connection in connections.values():
            connection.reading.cancel()
            connection.writer.close()
