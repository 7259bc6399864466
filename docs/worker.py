"""One worker of a pool that reads a shared subscription. Start as many as you need. Needs paho-mqtt 2."""

import argparse
import signal
import sys
import time
from collections import deque
from threading import Event

from paho.mqtt.client import Client, ConnectFlags, MQTTMessage
from paho.mqtt.enums import CallbackAPIVersion, MQTTErrorCode, MQTTProtocolVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.reasoncodes import ReasonCode

# How many unacknowledged messages the broker sends ahead. The rest of the backlog stays available to other workers.
RECEIVE_MAXIMUM = 10
POLL_INTERVAL_SECS = 0.2
RECONNECT_DELAY_SECS = 1


def handle(message: MQTTMessage) -> None:
    """Processes one message, which may be a duplicate. An exception ends the worker, and the message is redelivered."""
    # One write for each line, so that the output of several workers does not interleave.
    sys.stdout.write(f"{message.topic} {message.payload.decode(errors='replace')}\n")
    sys.stdout.flush()


class Connection:
    """One connection with a clean session and a client id that the broker assigns.

    It is never reused: after a reconnect, the packet id of an old message would acknowledge a different one.
    """

    def __init__(self, subscription: str) -> None:
        self.subscription = subscription
        self.received: deque[MQTTMessage] = deque()
        self.unsubscribed = Event()
        self.client = Client(CallbackAPIVersion.VERSION2, protocol=MQTTProtocolVersion.MQTTv5, manual_ack=True)
        self.client.on_connect = self.on_connect
        self.client.on_subscribe = self.on_subscribe
        self.client.on_unsubscribe = lambda *_: self.unsubscribed.set()
        # Paho would delay an acknowledgement from this callback until the next message has been handled.
        self.client.on_message = lambda _client, _data, message: self.received.append(message)

    def on_connect(self, client: Client, _data: object, _flags: ConnectFlags, reason: ReasonCode, _: object) -> None:
        if reason.is_failure:
            raise ConnectionError(f"the broker refused the connection: {reason}")
        client.subscribe(self.subscription, qos=1)

    def on_subscribe(self, _client: Client, _data: object, _id: int, reasons: list[ReasonCode], _: object) -> None:
        if reasons[0].is_failure:
            raise ConnectionError(f"the broker refused the subscription: {reasons[0]}")
        print(f"subscribed to {self.subscription}", file=sys.stderr)

    def run(self, host: str, port: int, stop: Event) -> None:
        """Handles messages until `stop` is set, and then finishes those that the broker has already sent."""
        properties = Properties(PacketTypes.CONNECT)  # type: ignore[no-untyped-call]
        properties.ReceiveMaximum = RECEIVE_MAXIMUM
        self.client.connect(host, port, clean_start=True, properties=properties)
        self.handle_until(stop)
        self.client.unsubscribe(self.subscription)
        self.handle_until(self.unsubscribed)
        self.client.disconnect()

    def handle_until(self, done: Event) -> None:
        while not done.is_set():
            if self.client.loop(POLL_INTERVAL_SECS) != MQTTErrorCode.MQTT_ERR_SUCCESS:
                raise ConnectionError("the connection was lost")
            while self.received:
                message = self.received.popleft()
                handle(message)
                self.client.ack(message.mid, message.qos)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("subscription", help="$share/NAME/FILTER")
    parser.add_argument("--host", default="127.0.0.1")
    parser.add_argument("--port", type=int, default=1883)
    arguments = parser.parse_args()

    stop = Event()
    for signal_number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(signal_number, lambda *_: stop.set())
    while not stop.is_set():
        try:
            Connection(arguments.subscription).run(arguments.host, arguments.port, stop)
        except OSError as error:
            print(f"reconnecting: {error}", file=sys.stderr)
            time.sleep(RECONNECT_DELAY_SECS)


if __name__ == "__main__":
    main()
