"""Prints what the devices of a product send, and whether they are online. Needs paho-mqtt 2.

    device_messages.py HOST PORT PRODUCT [NAME]

It replaces a client of Alibaba Cloud's server-side subscription (AMQP). Run as many as you like, each with a NAME of its own:
every message of a device reaches one of them. While all are offline, messages wait in the group's queue.
"""
import sys

import paho.mqtt.client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

host, port, product, name = (*sys.argv[1:], "backend-1")[:4]


def on_connect(client, _data, _flags, _reason, _properties):
    shared = [f"/{product}/+/user/#", f"/sys/{product}/+/thing/event/#"]
    own = [f"/as/mqtt/status/{product}/#"]  # each subscriber gets these
    client.subscribe([(f"$share/backend/{topic}", 1) for topic in shared] + [(topic, 1) for topic in own])


def on_message(client, _data, message):
    print(message.topic, message.payload.decode(errors="replace"), flush=True)
    client.ack(message.mid, message.qos)  # only now: a message that was not handled comes again


client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, name, protocol=mqtt.MQTTv5, manual_ack=True)
client.on_connect, client.on_message = on_connect, on_message
session = Properties(PacketTypes.CONNECT)
session.SessionExpiryInterval = 7 * 24 * 3600
client.connect(host, int(port), clean_start=False, properties=session)
client.loop_forever()
