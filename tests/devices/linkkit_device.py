"""A device by the Python SDK of Alibaba Cloud's IoT platform, over TLS.

Usage: linkkit_device.py PORT PRODUCT DEVICE SECRET CA_FILE FOLDER
Says what happens, one line each: it connects, follows a topic of its own and publishes there, answers what it is asked,
reports its version, logs in a device behind it, and fetches the firmware that it is told of.
"""
import ssl
import sys
import threading
import time

from linkkit import linkkit

SOCKET_IN_USE = threading.Lock()


def one_at_a_time(call):
    def locked(*arguments):
        with SOCKET_IN_USE:
            return call(*arguments)

    return locked


# The SDK uses its TLS socket from two threads at once, which OpenSSL does not allow. On a busy machine that damages a record now
# and then, and the SDK goes on to handle its last message for ever.
ssl.SSLSocket.send = one_at_a_time(ssl.SSLSocket.send)
ssl.SSLSocket.recv = one_at_a_time(ssl.SSLSocket.recv)

port, product, name, secret, ca, folder = sys.argv[1:]
device = linkkit.LinkKit("cn-shanghai", product, name, secret)
with open(ca, encoding="ascii") as file:
    device.config_mqtt(port=int(port), endpoint="127.0.0.1", cadata=file.read(), check_hostname=False)
own = f"/{product}/{name}/user/own"
# A device that reaches the broker through this one.
BEHIND = [product, "behind", "secret-of-behind"]


def say(*words):
    print(*words, flush=True)


def on_connect(_session, code, _data):
    say("connected", code)
    device.subscribe_rrpc_topic("/user/ask")
    device.subscribe_topic(own)


def on_subscribe(_id, granted, _data):
    say("subscribed", *granted)
    device.publish_topic(own, "hello")
    device.ota_report_version(None, "1.0")


def on_message(topic, payload, _qos, _data):
    say("message", topic, payload.decode())
    device.gateway_add_subdev_topo([BEHIND])


def on_question(number, _topic, payload, _qos, _data):
    device.thing_answer_rrpc(number, "linkkit heard " + payload.decode())


def on_firmware(_kind, version, size, url, method, sign, _module, _extra):
    fetched = device.download_ota_firmware(url, f"{folder}/{name}.bin", method, sign)
    say("firmware", version, size, fetched.name)
    device.ota_report_version(None, version)


device.on_connect = on_connect
device.on_gateway_add_subdev_topo_reply = lambda *_reply: device.gateway_login_subdev([BEHIND])
device.on_gateway_login_subdev_reply = lambda _id, code, data, *_more: say("behind", code, data[0]["deviceName"])
device.on_subscribe_topic = on_subscribe
device.on_topic_message = on_message
device.on_topic_rrpc_message = on_question
device.on_ota_message_arrived = on_firmware
device.connect_async()
time.sleep(60)
