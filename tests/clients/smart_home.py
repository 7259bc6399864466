"""The first minute of a smart home, without its pauses: PORT PORT PORT, one node for each program.

Home Assistant and Frigate use Paho, Zigbee2MQTT uses MQTT.js. The libraries are called as these programs call them by default.
"""

import json
import os
import socket
import subprocess
import sys
import threading
import uuid
from pathlib import Path

import paho.mqtt.client as mqtt

PORTS = [int(port) for port in sys.argv[1:]]
LAMPS = 600
SNAPSHOTS = {f"frigate/{camera}/person/snapshot": os.urandom(1 << 20) for camera in ("door", "yard", "garage")}
# Home Assistant waits so many seconds for an acknowledgement, and puts so many topics into one SUBSCRIBE.
PATIENCE, PER_SUBSCRIBE = 10, 500


class OverEthernet(mqtt.Client):
    """With the huge segments of loopback, the node's socket would take several megabytes at once. On a real network it does not."""

    def _create_socket_connection(self):
        connection = socket.socket()
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1460)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 128 << 10)
        connection.connect((self.host, self.port))
        return connection


class Program:
    def __init__(self, port, client_id, will, protocol=mqtt.MQTTv311):
        self.last, self.retained, self.granted, self.changed = {}, set(), {}, threading.Condition()
        self.client = OverEthernet(mqtt.CallbackAPIVersion.VERSION2, client_id, protocol=protocol, reconnect_on_failure=False)
        self.client.will_set(**will)
        self.client.on_message, self.client.on_subscribe = self.on_message, self.on_subscribe
        self.client.connect("127.0.0.1", port, 60)
        self.client.loop_start()

    def on_message(self, client, userdata, message):
        with self.changed:
            self.last[message.topic] = message.payload
            if message.retain:
                self.retained.add(message.topic)
            self.changed.notify()

    def on_subscribe(self, client, userdata, number, reasons, properties):
        with self.changed:
            self.granted[number] = not any(reason.is_failure for reason in reasons)
            self.changed.notify()

    def until(self, what, holds):
        with self.changed:
            assert self.changed.wait_for(holds, PATIENCE), f"{what}: not among {len(self.last)} topics"

    def sees(self, expected):
        for topic, payload in expected.items():
            self.until(topic, lambda: self.last.get(topic) == payload)

    def subscribe(self, *filters):
        for start in range(0, len(filters), PER_SUBSCRIBE):
            _, number = self.client.subscribe([(one, 0) for one in filters[start : start + PER_SUBSCRIBE]])
            self.until("SUBACK", lambda: self.granted.get(number))

    def crash(self):
        self.client.socket().shutdown(socket.SHUT_RDWR)


def start_home_assistant(port, protocol):
    home = Program(port, uuid.uuid4().hex[:22], {"topic": "homeassistant/status", "payload": "offline"}, protocol)
    for component in ("sensor", "light", "device"):
        home.subscribe(f"homeassistant/{component}/+/config")
        home.subscribe(f"homeassistant/{component}/+/+/config")
    return home


def discover(home):
    home.until("discovery", lambda: len(home.last) == LAMPS)
    lamps = [json.loads(config) for config in home.last.values()]
    states = [lamp["state_topic"] for lamp in lamps]
    home.subscribe(*states, "zigbee2mqtt/bridge/state", "zigbee2mqtt/bridge/devices", "$SYS/broker/uptime")
    home.subscribe(*SNAPSHOTS, "frigate/available", "frigate/door/detect/state")
    home.client.publish("homeassistant/status", "online")
    home.sees({"zigbee2mqtt/bridge/state": b'{"state":"online"}'} | dict.fromkeys(states, b'{"state":"OFF"}'))
    home.until("devices and uptime", lambda: {"zigbee2mqtt/bridge/devices", "$SYS/broker/uptime"} <= home.retained)
    assert len(json.loads(home.last["zigbee2mqtt/bridge/devices"])) == LAMPS
    home.client.publish(lamps[0]["command_topic"], '{"state":"ON"}')
    home.sees({states[0]: b'{"state":"ON"}'})


home = start_home_assistant(PORTS[0], mqtt.MQTTv311)
zigbee = subprocess.Popen(["node", Path(__file__).with_name("smart_home_zigbee.js"), str(PORTS[1]), str(LAMPS)])
try:
    # The time that Node.js takes to start is not the broker's.
    with home.changed:
        assert home.changed.wait_for(lambda: home.last, 120), "Zigbee2MQTT has published nothing"
    discover(home)

    frigate = Program(PORTS[2], "frigate", {"topic": "frigate/available", "payload": "offline", "qos": 1, "retain": True})
    frigate.subscribe("frigate/#")
    cameras = {"frigate/available": b"online", **SNAPSHOTS, "frigate/door/detect/state": b"ON"}
    # A tablet is busy for a moment: while the lock is held, it reads nothing.
    tablet = Program(PORTS[2], "tablet", {"topic": "tablet"})
    tablet.subscribe("frigate/#")
    with tablet.changed:
        for topic, payload in cameras.items():
            frigate.client.publish(topic, payload, retain=True)
            frigate.sees({topic: payload})
    home.sees(cameras)
    tablet.sees(cameras)
    home.client.publish("frigate/door/detect/set", "OFF")
    frigate.sees({"frigate/door/detect/set": b"OFF"})

    # After a restart, on another node, Home Assistant finds everything among the retained messages.
    frigate.subscribe("homeassistant/status")
    home.crash()
    frigate.sees({"homeassistant/status": b"offline"})
    home = start_home_assistant(PORTS[1], mqtt.MQTTv5)
    discover(home)
    home.sees(cameras)
    assert cameras.keys() <= home.retained
finally:
    zigbee.kill()

frigate.crash()
wills = {"zigbee2mqtt/bridge/state": b'{"state":"offline"}', "frigate/available": b"offline"}
home.sees(wills)
late = Program(PORTS[0], "late", {"topic": "late"})
late.subscribe(*wills)
late.sees(wills)
