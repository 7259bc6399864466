"""An MQTT 5.0 encoder that checks nothing, and a client that sends what it is given."""

import asyncio
import collections
import struct

CONNECT, CONNACK, PUBLISH, PUBACK, PUBREC, PUBREL, PUBCOMP = range(1, 8)
SUBSCRIBE, SUBACK, UNSUBSCRIBE, UNSUBACK, PINGREQ, PINGRESP, DISCONNECT, AUTH = range(8, 16)

CONTENT_TYPE, RESPONSE_TOPIC, CORRELATION_DATA, SESSION_EXPIRY = 0x03, 0x08, 0x09, 0x11
AUTHENTICATION_METHOD, AUTHENTICATION_DATA, REASON_STRING = 0x15, 0x16, 0x1F
TOPIC_ALIAS_MAXIMUM, TOPIC_ALIAS, USER_PROPERTY = 0x22, 0x23, 0x26

KEEP_ALIVE_SECONDS = 600


def varint(value):
    encoded = bytearray()
    while True:
        value, digit = divmod(value, 128)
        encoded.append(digit | 0x80 if value else digit)
        if not value:
            return bytes(encoded)


def two_bytes(value):
    return struct.pack(">H", value)


def string(data):
    return two_bytes(len(data)) + data


def property_block(properties):
    return varint(len(properties)) + properties


def packet(kind, body=b"", flags=0):
    return bytes([kind << 4 | flags]) + varint(len(body)) + body


def connect(client_id, *, is_persistent=False, properties=b"", will=b"", username=b"", password=b""):
    """`will` is the encoded properties, topic and payload."""
    flags = (0 if is_persistent else 0x02) | (0x0C if will else 0) | (0x80 if username else 0)
    flags |= 0x40 if password else 0
    if is_persistent:
        properties += bytes([SESSION_EXPIRY]) + struct.pack(">I", 3600)
    head = string(b"MQTT") + bytes([5, flags]) + two_bytes(KEEP_ALIVE_SECONDS) + property_block(properties)
    login = b"".join(string(part) for part in (username, password) if part)
    return packet(CONNECT, head + string(client_id) + will + login)


def publish(topic, payload, packet_id, *, retain=False, properties=b""):
    return packet(PUBLISH, string(topic) + two_bytes(packet_id) + property_block(properties) + payload, 0x02 | retain)


def subscribe(filters, packet_id, *, qos=1, properties=b""):
    listed = b"".join(string(topic_filter) + bytes([qos]) for topic_filter in filters)
    return packet(SUBSCRIBE, two_bytes(packet_id) + property_block(properties) + listed, 0x02)


def unsubscribe(filters, packet_id, *, properties=b""):
    listed = b"".join(map(string, filters))
    return packet(UNSUBSCRIBE, two_bytes(packet_id) + property_block(properties) + listed, 0x02)


class Client:
    """Reads all that the server sends, and keeps the latest packets of each type."""

    def __init__(self, reader, writer):
        self.reader = reader
        self.writer = writer
        self.received = collections.defaultdict(asyncio.Queue)
        self.reading = asyncio.create_task(self.read_packets())

    @classmethod
    async def open(cls, port, first_packet):
        client = cls(*await asyncio.open_connection("127.0.0.1", port))
        await client.send(first_packet)
        return client

    async def read_packets(self):
        try:
            while True:
                kind = (await self.reader.readexactly(1))[0] >> 4
                length = 0
                for shift in range(0, 28, 7):
                    digit = (await self.reader.readexactly(1))[0]
                    length |= (digit & 0x7F) << shift
                    if digit < 0x80:
                        break
                self.received[kind].put_nowait((await self.reader.readexactly(length))[:1024])
        except (asyncio.IncompleteReadError, OSError):
            for kind in range(CONNACK, AUTH + 1):
                self.received[kind].put_nowait(None)

    async def send(self, data):
        self.writer.write(data)
        await self.writer.drain()

    async def expect(self, kind):
        """Returns the start of the next packet of this type."""
        body = await self.received[kind].get()
        if body is None:
            raise ConnectionError("the server has closed the connection")
        return body

    async def ping(self):
        """Returns when all earlier packets have taken effect."""
        await self.send(packet(PINGREQ))
        await self.expect(PINGRESP)

    def close(self):
        self.reading.cancel()
        self.writer.transport.abort()
