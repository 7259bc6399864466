"""Encodes what a client sends in MQTT 3.1.1 and 5, and decodes what it receives."""

import struct
from dataclasses import dataclass, field

V311 = 4
V5 = 5
PINGREQ = b"\xc0\x00"
DISCONNECT = b"\xe0\x00"
# A PUBLISH with QoS 3.
MALFORMED = b"\x36\x05\x00\x01a\x00\x01"

PACKET_NAMES = {
    2: "CONNACK",
    3: "PUBLISH",
    4: "PUBACK",
    5: "PUBREC",
    6: "PUBREL",
    7: "PUBCOMP",
    9: "SUBACK",
    11: "UNSUBACK",
    13: "PINGRESP",
    14: "DISCONNECT",
}
ACK_HEADERS = {"PUBACK": 0x40, "PUBREC": 0x50, "PUBREL": 0x62, "PUBCOMP": 0x70}
SESSION_EXPIRY_PROPERTY = b"\x11" + struct.pack("!I", 600)


@dataclass(frozen=True)
class Answer:
    """Any packet but a PUBLISH, or the end of the connection (`CLOSED`)."""

    kind: str
    packet_id: int = 0
    codes: tuple = ()

    def __repr__(self):
        return " ".join([self.kind, *([f"#{self.packet_id}"] if self.packet_id else []), *map(hex, self.codes)])


@dataclass(frozen=True)
class Message:
    topic: str
    payload: str
    qos: int
    retain: bool
    dup: bool
    # Each server chooses its own.
    packet_id: int = field(compare=False)

    def __repr__(self):
        return f"{self.topic}={self.payload[:8]} q{self.qos}{' retain' * self.retain}{' dup' * self.dup}"


def packet(header, body):
    length = bytearray()
    remaining = len(body)
    while remaining > 127:
        length.append(remaining & 127 | 128)
        remaining >>= 7
    return bytes([header, *length, remaining]) + body


def text(value):
    return struct.pack("!H", len(value)) + value.encode()


def properties(version, content=b""):
    return bytes([len(content)]) + content if version == V5 else b""


def connect(version, client_id, is_clean, will):
    """`will` is a `Message` or `None`. The keep alive is off."""
    flags = 2 if is_clean else 0
    payload = text(client_id)
    if will:
        flags |= 4 | will.qos << 3 | will.retain << 5
        payload += properties(version) + text(will.topic) + text(will.payload)
    expiry = properties(version, b"" if is_clean else SESSION_EXPIRY_PROPERTY)
    return packet(0x10, text("MQTT") + bytes([version, flags, 0, 0]) + expiry + payload)


def publish(version, message):
    packet_id = struct.pack("!H", message.packet_id) if message.qos else b""
    body = text(message.topic) + packet_id + properties(version) + message.payload.encode()
    return packet(0x30 | message.dup << 3 | message.qos << 1 | message.retain, body)


def subscribe(version, packet_id, filters_and_options):
    filters = b"".join(text(topic_filter) + bytes([options]) for topic_filter, options in filters_and_options)
    return packet(0x82, struct.pack("!H", packet_id) + properties(version) + filters)


def unsubscribe(version, packet_id, filters):
    return packet(0xA2, struct.pack("!H", packet_id) + properties(version) + b"".join(map(text, filters)))


def ack(kind, packet_id):
    return packet(ACK_HEADERS[kind], struct.pack("!H", packet_id))


async def read_packet(reader, version):
    header = (await reader.readexactly(1))[0]
    length = 0
    for shift in (0, 7, 14, 21):
        byte = (await reader.readexactly(1))[0]
        length |= (byte & 127) << shift
        if byte < 128:
            break
    return decode(header, await reader.readexactly(length), version)


def skip_properties(body, version):
    """No packet in this test has more than 127 bytes of properties."""
    return body[1 + body[0] :] if version == V5 else body


def decode(header, body, version):
    kind = PACKET_NAMES[header >> 4]
    first_number = int.from_bytes(body[:2])
    if kind == "PUBLISH":
        qos = header >> 1 & 3
        topic = body[2 : 2 + first_number].decode()
        rest = body[2 + first_number :]
        packet_id = int.from_bytes(rest[:2]) if qos else 0
        payload = skip_properties(rest[2:] if qos else rest, version).decode()
        return Message(topic, payload, qos, bool(header & 1), bool(header & 8), packet_id)
    if kind in ACK_HEADERS:
        return Answer(kind, first_number, tuple(code for code in body[2:3] if code))
    if kind in ("SUBACK", "UNSUBACK"):
        return Answer(kind, first_number, tuple(skip_properties(body[2:], version)))
    return Answer(kind, 0, tuple(body[: 2 if kind == "CONNACK" else 1]))
