"""Generates a script from a seed: bursts of pipelined packets from two or three clients, one burst at a time."""

import random
from dataclasses import dataclass, field, replace

import wire
from wire import Message

TOPICS = ["a/1", "a/2", "b/1", "b/2"]
# No two filters of one client overlap.
FILTER_SETS = [TOPICS, ["a/+", "b/1", "b/2"], ["a/1", "a/2", "b/#"], ["+/1", "+/2"], ["#"]]
# In the payload of each message that is published with QoS 2.
QOS_2_MARK = "!"
NO_LOCAL = 0x04
RETAIN_AS_PUBLISHED = 0x08
RETAINED_IF_NEW = 0x10
NO_RETAINED = 0x20


@dataclass
class Burst:
    """What one client sends without waiting."""

    client: int
    version: int
    # The node of a new connection. An earlier one of the same client is taken over.
    connects_to: int | None = None
    is_persistent: bool = False
    data: bytes = b""
    # The offsets at which the client pauses.
    splits: list = field(default_factory=list)
    ping_count: int = 0
    # Whether the client shuts its socket down for writing after the last byte.
    half_closes: bool = False
    ends_connection: bool = False
    # Whether all clients acknowledge their messages afterwards.
    is_acknowledged: bool = True
    description: list = field(default_factory=list)

    def add(self, description, data):
        self.description.append(description)
        self.data += data


class Device:
    """One client, with the habits of its firmware."""

    def __init__(self, number, rng, prefix):
        self.number = number
        self.rng = rng
        self.prefix = prefix
        self.version = rng.choice([wire.V311, wire.V5])
        self.is_persistent = rng.random() < 0.5
        self.filters = rng.choice(FILTER_SETS)
        # Mosquitto keeps the options of a subscription that is replaced, so they never change.
        v5_options = [0, 0, 0, 0, NO_LOCAL, RETAIN_AS_PUBLISHED, RETAINED_IF_NEW, NO_RETAINED]
        self.options = {name: rng.choice(v5_options) if self.version == wire.V5 else 0 for name in self.filters}
        self.max_packet_id = rng.choice([1, 1, 3, 60_000])
        self.is_online = False
        self.has_persistent_will = False
        self.message_count = 0

    def packet_id(self):
        return self.rng.randint(1, self.max_packet_id)

    def message(self):
        rng = self.rng
        self.message_count += 1
        padding = "." * rng.choice([0, 0, 0, 0, 200, 20_000])
        retain = rng.random() < 0.3
        qos = rng.choice([0, 0, 1, 1, 2])
        payload = f"{self.number}-{self.message_count}{QOS_2_MARK * (qos == 2)}{padding}"
        if retain and qos < 2 and rng.random() < 0.3:
            payload = ""
        return Message(rng.choice(TOPICS), payload, qos, retain, False, self.packet_id())

    def qualify(self, message):
        return replace(message, topic=self.prefix + message.topic)

    def burst(self):
        rng = self.rng
        burst = Burst(self.number, self.version, is_acknowledged=rng.random() < 0.8)
        # Mosquitto drops the will if a persistent session is taken over.
        if not self.is_online or (rng.random() < 0.08 and not self.has_persistent_will):
            self.connect(burst)
        actions = [self.publish] * 5 + [self.subscribe] * 3 + [self.unsubscribe, self.ping]
        for _ in range(rng.randint(1, 8)):
            rng.choice(actions)(burst)
        self.finish(burst)
        if rng.random() < 0.3:
            burst.splits = sorted(rng.randrange(len(burst.data)) for _ in range(rng.randint(1, 4)))
        return burst

    def connect(self, burst):
        burst.connects_to = self.rng.randrange(3)
        burst.is_persistent = self.is_persistent and self.rng.random() < 0.9
        will = None
        if self.rng.random() < 0.4:
            self.message_count += 1
            will = replace(self.message(), payload=f"will{self.number}-{self.message_count}")
        self.has_persistent_will = burst.is_persistent and will is not None
        client_id = f"{self.prefix}{self.number}".replace("/", "-")
        data = wire.connect(self.version, client_id, not burst.is_persistent, will and self.qualify(will))
        burst.add(f"CONNECT v{self.version}{' persistent' * burst.is_persistent} will={will}", data)

    def publish(self, burst):
        message = self.message()
        # A modem repeats what is not answered yet.
        copies = [message, replace(message, dup=True)] if message.qos and self.rng.random() < 0.15 else [message]
        for copy in copies:
            burst.add(f"PUBLISH #{copy.packet_id} {copy}", wire.publish(self.version, self.qualify(copy)))
        if message.qos == 2:
            for _ in range(self.rng.choice([1, 1, 1, 2])):
                burst.add(f"PUBREL #{message.packet_id}", wire.ack("PUBREL", message.packet_id))

    def some_filters(self):
        return self.rng.sample(self.filters, min(len(self.filters), self.rng.choice([1, 1, 2])))

    def subscribe(self, burst):
        filters = [(name, self.rng.randrange(3) | self.options[name]) for name in self.some_filters()]
        packet_id = self.packet_id()
        data = wire.subscribe(self.version, packet_id, [(self.prefix + name, options) for name, options in filters])
        burst.add(f"SUBSCRIBE #{packet_id} {[(name, hex(options)) for name, options in filters]}", data)

    def unsubscribe(self, burst):
        filters = self.some_filters()
        packet_id = self.packet_id()
        data = wire.unsubscribe(self.version, packet_id, [self.prefix + name for name in filters])
        burst.add(f"UNSUBSCRIBE #{packet_id} {filters}", data)

    def ping(self, burst):
        burst.ping_count += 1
        burst.add("PINGREQ", wire.PINGREQ)

    def finish(self, burst):
        ending = self.rng.choice(["stay"] * 10 + ["disconnect"] * 2 + ["close", "truncate", "malformed"])
        self.is_online = ending == "stay"
        burst.ends_connection = not self.is_online
        burst.half_closes = ending in ("close", "truncate")
        if ending == "stay":
            self.ping(burst)
        elif ending == "disconnect":
            burst.add("DISCONNECT", wire.DISCONNECT)
        elif ending == "malformed":
            burst.add("a malformed packet", wire.MALFORMED)
        elif ending == "truncate":
            data = wire.publish(self.version, self.qualify(self.message()))
            burst.add("part of a PUBLISH, FIN", data[: self.rng.randrange(1, len(data))])
        else:
            burst.add("FIN", b"")


def generate(seed, prefix):
    """All topics and client ids begin with `prefix`, so that scripts can run at the same time."""
    rng = random.Random(seed)
    devices = [Device(number, rng, prefix) for number in range(rng.choice([2, 3]))]
    return [rng.choice(devices).burst() for _ in range(rng.randint(4, 10))]
