"""Makes legal MQTT inputs in which one or two fields are at their maximum.

Each kind of input is a function that asks an `Extremes` for its sizes. The fields that it asks for are its fields, so a
new one is covered as soon as it is used.
"""

import asyncio
import contextlib
import functools
import itertools
from dataclasses import dataclass

import mqtt
from nodes import MIB

# The default `max_packet_size`, less room for the other fields.
MAX_PACKET_BYTES = 2 * MIB - (200 << 10)
MAX_STRING_BYTES = 65_000
MAX_SUBSCRIPTIONS = 49_000
# Repetitions and further clients stop at this volume.
MAX_CASE_BYTES = 64 * MIB
MAX_CASE_SECONDS = 6
MAX_REPETITIONS = 2_000
RETAINED_TOPIC_COUNT = 10_000


class Extremes:
    """Answers with the maximum for the chosen fields, and with a usual value for the others."""

    def __init__(self, chosen):
        self.chosen = chosen
        self.seen = {}

    def pick(self, field, usual, maximum):
        self.seen[field] = None
        return maximum if field in self.chosen else usual

    def text(self, field, usual=0, maximum=MAX_STRING_BYTES):
        return b"x" * self.pick(field, usual, maximum)

    def property(self, field, identifier):
        text = self.text(field)
        return bytes([identifier]) + mqtt.string(text) if text else b""

    def user_properties(self, field):
        text = self.text(f"{field} length", 0, MAX_STRING_BYTES)
        pair = bytes([mqtt.USER_PROPERTY]) + mqtt.string(b"") + mqtt.string(text)
        return pair * self.pick(f"{field} count", 1 if text else 0, MAX_PACKET_BYTES // 2 // len(pair))

    def topic_suffix(self, field, max_levels):
        levels = b"/" * self.pick(f"{field} levels", 0, max_levels)
        return levels + self.text(f"{field} length", 0, MAX_STRING_BYTES - len(levels))

    def message_properties(self, prefix):
        return (
            self.property(f"{prefix}content type", mqtt.CONTENT_TYPE)
            + self.property(f"{prefix}response topic", mqtt.RESPONSE_TOPIC)
            + self.property(f"{prefix}correlation data", mqtt.CORRELATION_DATA)
            + self.user_properties(f"{prefix}user property")
        )

    def filters(self, pattern, max_count):
        """Each filter has its number in place of an `N` in the pattern."""
        suffix = self.topic_suffix("filter", 120) if b"N" in pattern else b""
        count = self.pick("filter count", 1, min(max_count, MAX_PACKET_BYTES // (len(pattern + suffix) + 8)))
        return [pattern.replace(b"N", b"%x" % number) + suffix for number in range(count)]


def client_id(extremes, client):
    return (b"costly-%d-" % client + extremes.text("client id", 0, 128))[:128]


def connect(extremes, client, properties=b"", **options):
    properties += bytes([mqtt.TOPIC_ALIAS_MAXIMUM]) + mqtt.two_bytes(65_535)
    is_persistent = extremes.pick("persistent", False, True)
    username = extremes.text("username")
    name = client_id(extremes, client)
    return mqtt.connect(name, is_persistent=is_persistent, username=username, properties=properties, **options)


def connect_with_all_fields(extremes, client):
    will = mqtt.property_block(extremes.message_properties("will "))
    will += mqtt.string(b"will/" + extremes.topic_suffix("will topic", MAX_STRING_BYTES))
    will += mqtt.string(extremes.text("will payload"))
    properties = extremes.user_properties("user property")
    if data := extremes.property("authentication data", mqtt.AUTHENTICATION_DATA):
        properties += bytes([mqtt.AUTHENTICATION_METHOD]) + mqtt.string(b"SCRAM-SHA-256") + data
    return connect(extremes, client, properties, will=will, password=extremes.text("password"))


def packet_id(number):
    return number % 65_535 + 1


def publish(start, *, retain=False, has_alias=False):
    def make(extremes, client, number):
        properties = extremes.message_properties("")
        topic = start + b"%d/%d" % (client, number) + extremes.topic_suffix("topic", MAX_STRING_BYTES)
        if has_alias:
            properties += bytes([mqtt.TOPIC_ALIAS]) + mqtt.two_bytes(number % 32 + 1)
            topic = topic if number < 32 else b""
        payload = extremes.text("payload", 1, MAX_PACKET_BYTES - len(properties))
        return mqtt.publish(topic, payload, packet_id(number), retain=retain, properties=properties)

    return make


def same_for_all_clients(make):
    """Makes a packet once instead of for each client. A long list of filters takes a fraction of a second."""
    cached = functools.lru_cache(maxsize=4)(make)
    return lambda extremes, _client, number: cached(extremes, number)


def subscribe(pattern, max_count=20_000):
    @same_for_all_clients
    def make(extremes, number):
        properties = extremes.user_properties("user property")
        # Other options make an event even of a filter that the session has.
        filters = extremes.filters(pattern, max_count)
        return mqtt.subscribe(filters, packet_id(number), qos=number % 2, properties=properties)

    return make


@same_for_all_clients
def unsubscribe(extremes, number):
    properties = extremes.user_properties("user property")
    filters = extremes.filters(b"N", MAX_PACKET_BYTES)
    if extremes.pick("one character", False, True):
        filters = [b"x"] * (len(filters) * 8 // 3)
    return mqtt.unsubscribe(filters, packet_id(number), properties=properties)


def with_reason(kind, *, flags=0, has_packet_id=True, code=0):
    def make(extremes, _client, number):
        properties = extremes.property("reason string", mqtt.REASON_STRING) + extremes.user_properties("user property")
        head = mqtt.two_bytes(packet_id(number)) if has_packet_id else b""
        return mqtt.packet(kind, head + bytes([code]) + mqtt.property_block(properties), flags)

    return make


def ping(_extremes, _client, _number):
    return mqtt.packet(mqtt.PINGREQ)


@dataclass(frozen=True)
class InputKind:
    name: str
    make_packet: object
    make_connect: object = connect
    # How often the packet is sent if repetition is not among the chosen fields.
    usual_count: int = 1
    # The client subscribes to this first, and so receives its own messages.
    own_filter: bytes = b""


KINDS = [
    InputKind("CONNECT", ping, connect_with_all_fields),
    InputKind("PUBLISH", publish(b"costly/"), own_filter=b"costly/%d/#"),
    InputKind("retained PUBLISH", publish(b"costly/", retain=True)),
    InputKind("delayed PUBLISH", publish(b"$delayed/1/costly/")),
    InputKind("PUBLISH with alias", publish(b"costly/", has_alias=True), usual_count=40, own_filter=b"costly/%d/#"),
    InputKind("SUBSCRIBE", subscribe(b"N")),
    InputKind("wildcard SUBSCRIBE", subscribe(b"+/+/N")),
    InputKind("shared SUBSCRIBE", subscribe(b"$share/costly/N")),
    InputKind("SUBSCRIBE to many groups", subscribe(b"$share/N/costly", MAX_SUBSCRIPTIONS)),
    InputKind("SUBSCRIBE to one filter", subscribe(b"+", MAX_SUBSCRIPTIONS)),
    InputKind("UNSUBSCRIBE", unsubscribe),
    InputKind("PUBACK", with_reason(mqtt.PUBACK)),
    InputKind("PUBREC", with_reason(mqtt.PUBREC)),
    InputKind("PUBREL", with_reason(mqtt.PUBREL, flags=2)),
    InputKind("PUBCOMP", with_reason(mqtt.PUBCOMP)),
    InputKind("DISCONNECT", with_reason(mqtt.DISCONNECT, has_packet_id=False)),
    InputKind("AUTH", with_reason(mqtt.AUTH, has_packet_id=False, code=0x19)),
    InputKind("PINGREQ", ping),
]


class PacketCase:
    """One kind of input with its chosen fields, which one or many clients send once or many times."""

    charged_bytes = 0

    def __init__(self, kind, chosen, volume=1):
        self.kind = kind
        self.volume = volume
        self.group = kind.name
        self.name = f"{kind.name}: {' + '.join(sorted(chosen))}"
        self.extremes = Extremes(chosen)
        self.clients = []

    def plan(self):
        """Returns whether the clients belong to a tenant, their number, and how many packets each sends."""
        extremes, kind = self.extremes, self.kind
        connect_bytes = len(kind.make_connect(extremes, 0))
        packet_bytes = len(kind.make_packet(extremes, 0, 0))
        client_bytes = connect_bytes + kind.usual_count * packet_bytes
        client_count = extremes.pick("clients", 1, min(200, max(1, MAX_CASE_BYTES // client_bytes)))
        max_count = self.volume * min(MAX_REPETITIONS, MAX_CASE_BYTES // packet_bytes) // client_count
        count = extremes.pick("repeated", kind.usual_count, max(kind.usual_count, max_count))
        self.sent_bytes = client_count * (connect_bytes + count * packet_bytes)
        return extremes.pick("tenant", False, True), client_count, count

    async def send(self, node):
        is_tenant, self.client_count, count = self.plan()
        self.port = node.tenant_port if is_tenant else node.mqtt_port
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self.volume * MAX_CASE_SECONDS):
                await asyncio.gather(*(self.run_client(number, count) for number in range(self.client_count)))

    async def run_client(self, number, count):
        # The server may refuse the client, or close its connection.
        with contextlib.suppress(OSError):
            client = await mqtt.Client.open(self.port, self.kind.make_connect(self.extremes, number))
            self.clients.append(client)
            await client.expect(mqtt.CONNACK)
            if self.kind.own_filter:
                await client.send(mqtt.subscribe([self.kind.own_filter % number], 1, qos=0))
            for repetition in range(count):
                await client.send(self.kind.make_packet(self.extremes, number, repetition))
                await asyncio.sleep(0)
            await client.ping()

    async def undo(self, node):
        """Deletes the sessions and the retained messages."""
        while self.clients:
            self.clients.pop().close()
        await asyncio.gather(*(self.end_session(number) for number in range(self.client_count)))
        if self.kind.name == "retained PUBLISH":
            prefix = "%24tenant/acme/" if self.port == node.tenant_port else ""
            status, body = await node.request("DELETE", f"/api/v1/retained?filter={prefix}costly/%23")
            assert status == 200, f"failed to delete the retained messages: {status} {body}"

    async def end_session(self, number):
        with contextlib.suppress(OSError):
            client = await mqtt.Client.open(self.port, mqtt.connect(client_id(self.extremes, number)))
            with contextlib.closing(client):
                await client.expect(mqtt.CONNACK)


def one_or_two(fields):
    return [set(chosen) for count in (1, 2) for chosen in itertools.combinations(fields, count)]


def all_cases(volume):
    """`volume` multiplies the repetitions of each case, and its time."""
    cases = []
    for kind in KINDS:
        usual = PacketCase(kind, set())
        usual.plan()
        cases += [PacketCase(kind, chosen, volume) for chosen in one_or_two(usual.extremes.seen)]
    return cases


async def retain_ordinary_topics(node):
    """Gives wildcard filters something to search."""
    client = await mqtt.Client.open(node.mqtt_port, mqtt.connect(b"sites"))
    with contextlib.closing(client):
        await client.send(mqtt.publish(b"sites", b"all", packet_id(0), retain=True))
        for number in range(RETAINED_TOPIC_COUNT):
            await client.send(mqtt.publish(b"site/%d/state" % number, b"on", packet_id(number), retain=True))
        await client.ping()
