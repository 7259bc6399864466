"""MQTT clients that write down what was acknowledged and what came. They connect again wherever their Service sends them."""
import threading
import time

import paho.mqtt.client as mqtt

# Between two messages of one publisher, in seconds.
PACE = 0.2
INFLIGHT = 20


class Device(threading.Thread):
    """A client with a session that stays. `service` is a host and a port, and `connects` is how often it was there before."""

    def __init__(self, name, service, connects=0):
        super().__init__(name=name, daemon=True)
        self.service = service
        self.mqtt = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id=name, clean_session=False)
        self.mqtt.max_inflight_messages_set(INFLIGHT)
        self.mqtt.on_connect = self.connected
        self.connects, self.sessions_lost, self.closed_doors = connects, 0, 0
        self.leaving = False

    def connected(self, _client, _userdata, flags, reason, _properties):
        if reason.is_failure:
            return
        self.sessions_lost += self.connects > 0 and not flags.session_present
        self.connects += 1
        self.begin()

    def run(self):
        while not self.leaving:
            try:
                self.mqtt.connect(*self.service, keepalive=10)
                while not self.leaving and self.mqtt.loop(0.1) == mqtt.MQTT_ERR_SUCCESS:
                    # What is sent before the CONNACK would overtake what was not acknowledged.
                    if self.mqtt.is_connected():
                        self.work()
            except OSError:
                self.closed_doors += 1
                time.sleep(0.1)
        self.mqtt.disconnect()

    def leave(self):
        self.leaving = True
        self.join()

    def begin(self):
        pass

    def work(self):
        pass


class Publisher(Device):
    def __init__(self, topic, service):
        super().__init__(f"publisher-{topic}", service)
        self.topic = topic
        self.sent, self.numbers, self.acknowledged = 0, {}, set()
        self.is_done, self.next = False, 0
        self.mqtt.on_publish = self.published
        self.start()

    def work(self):
        if self.is_done or time.monotonic() < self.next or len(self.numbers) >= INFLIGHT:
            return
        self.next = time.monotonic() + PACE
        self.sent += 1
        self.numbers[self.mqtt.publish(self.topic, str(self.sent), qos=1).mid] = self.sent

    def published(self, _client, _userdata, mid, _reason, _properties):
        self.acknowledged.add(self.numbers.pop(mid))


class Subscriber(Device):
    """`earlier` is the same client, which had left."""

    def __init__(self, topic, service, earlier=None, name=None):
        super().__init__(name or f"subscriber-{topic}", service, earlier.connects if earlier else 0)
        self.topic, self.received = topic, earlier.received if earlier else []
        self.mqtt.on_message = lambda _client, _userdata, message: self.received.append(int(message.payload))
        self.is_subscribed = earlier is not None
        self.mqtt.on_subscribe = self.subscribed
        self.start()

    def subscribed(self, *_):
        self.is_subscribed = True

    def begin(self):
        if not self.is_subscribed:
            self.mqtt.subscribe(self.topic, qos=1)
