"""The clients of test_soak.py, which send and receive large numbered messages."""

import socket
import time

from devices import INFLIGHT, Publisher, Subscriber

NUMBER_BYTES = 10
# The receive buffer of a small device.
SMALL_BUFFER_BYTES = 8 << 10


class BulkPublisher(Publisher):
    """Publishes as fast as it can, until it has sent `target` messages."""

    def __init__(self, topic, service, payload_bytes):
        self.payload_bytes = payload_bytes
        self.target = 0
        super().__init__(topic, service)

    def work(self):
        while self.sent < self.target and len(self.numbers) < INFLIGHT:
            self.sent += 1
            payload = str(self.sent).encode().ljust(self.payload_bytes)
            self.numbers[self.mqtt.publish(self.topic, payload, qos=1).mid] = self.sent

    def has_finished(self):
        return len(self.acknowledged) == self.target


class BulkSubscriber(Subscriber):
    """With `seconds_per_message`, it is a slow device."""

    def __init__(self, topic, service, name, seconds_per_message=0, earlier=None):
        self.seconds_per_message = seconds_per_message
        super().__init__(topic, service, earlier, name)

    def run(self):
        self.mqtt.on_message = self.take
        if self.seconds_per_message:
            self.mqtt.on_socket_open = self.shrink_buffer
        super().run()

    def shrink_buffer(self, _client, _userdata, connection):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SMALL_BUFFER_BYTES)

    def take(self, _client, _userdata, message):
        self.received.append(int(message.payload[:NUMBER_BYTES]))
        time.sleep(self.seconds_per_message)

    def resume(self):
        """Returns the same client, connected again after it has left."""
        return BulkSubscriber(self.topic, self.service, self.name, self.seconds_per_message, self)


def leave_together(devices):
    for device in devices:
        device.leaving = True
    for device in devices:
        device.join()
