"""Runs one node on loopback for the scripts in this directory, and fills it with an entry of each kind."""

import contextlib
import json
import os
import socket
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from dataclasses import dataclass
from pathlib import Path

import paho.mqtt.client as mqtt

TOKEN = "openapi-admin-token"
# The name of the node, of the connected client, and of each entry that `populate` creates.
NAME = "example"
# Only catches hangs.
TIMEOUT_SECONDS = 60
POLL_INTERVAL_SECONDS = 0.05

ENTRIES = {
    "users": {"password": "secret"},
    "policies": {"effect": "allow", "actions": ["pub", "sub"], "resources": ["plant/#"], "match": "within"},
    "block-rules": {"client_id": "stolen-*"},
    "clients": {"attributes": {"type": "pump", "floor": 2}},
    "client-groups": {"query": 'attributes.type = "pump"'},
    "topic-spaces": {"templates": ["plant/#"]},
    "permission-bindings": {"client_group": NAME, "topic_space": NAME, "permission": "Publisher"},
    "presence-groups": {"client_id": "*", "grace": "1s"},
    "shared-groups": {"filter": "plant/#", "strategy": "client", "max_bytes": "1MiB"},
    "sinks": {"type": "file", "messages": ["plant/#"], "keep": 10},
    "products": {"product_secret": "secret"},
    f"products/{NAME}/devices": {"device_secret": "secret"},
    f"products/{NAME}/firmware": b"firmware image",
    "campaigns": {"product_key": NAME, "version": NAME},
}


@dataclass
class Node:
    directory: Path
    url: str
    mqtt_port: int

    def request(self, method, path, body=None):
        """Sends JSON or bytes to `/api/v1/PATH`, and returns the parsed response. An error status raises."""
        is_json = isinstance(body, dict)
        headers = {
            "authorization": f"Bearer {TOKEN}",
            "content-type": "application/json" if is_json else "application/octet-stream",
        }
        data = json.dumps(body).encode() if is_json else body
        request = urllib.request.Request(f"{self.url}/api/v1/{path}", data, headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS) as response:
                return json.loads(response.read() or "null")
        except urllib.error.HTTPError as error:
            raise AssertionError(f"{method} {path}: {error.read().decode()}") from None

    def save_document(self):
        """Saves the OpenAPI document in the node's temporary directory, and returns its path."""
        path = self.directory / "openapi.json"
        path.write_text(json.dumps(self.request("GET", "openapi.json")))
        return path


@contextlib.contextmanager
def running_node():
    """Starts `$ROLLCALL_BIN`, and yields the node once it is ready. Fails if it has exited or panicked meanwhile."""
    mqtt_port, http_port, rpc_port, device_port = unused_ports(4)
    with tempfile.TemporaryDirectory(prefix="rollcall-openapi-") as name:
        directory = Path(name)
        settings = {
            "node.name": NAME,
            "node.data_dir": directory / "data",
            "listeners.tcp.bind": f"127.0.0.1:{mqtt_port}",
            "http.bind": f"127.0.0.1:{http_port}",
            "http.token": TOKEN,
            "cluster.rpc_bind": f"127.0.0.1:{rpc_port}",
            "cluster.claim_timeout": "20s",
            "device_http.bind": f"127.0.0.1:{device_port}",
        }
        command = [os.environ["ROLLCALL_BIN"], "serve", *(f"--set={key}={value}" for key, value in settings.items())]
        log = directory / "node.log"
        with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
            try:
                node = Node(directory, f"http://127.0.0.1:{http_port}", mqtt_port)
                wait_until("the node is ready", lambda: is_ready(node))
                yield node
                assert process.poll() is None, "the node has exited"
                assert "panicked" not in log.read_text(), "the node has panicked"
            except BaseException:
                print("The end of the node's log:", *log.read_text().splitlines()[-20:], sep="\n")
                raise
            finally:
                process.kill()


@contextlib.contextmanager
def populated_node():
    """Yields a node with registry entries, a retained message, an online client and an offline one with a queue."""
    with running_node() as node:
        for collection, body in ENTRIES.items():
            node.request("PUT", f"{collection}/{NAME}", body)
        disconnect(connect(node, "offline"))
        wait_until("the client is offline", lambda: not node.request("GET", "sessions/offline")["online"])
        client = connect(node, NAME)
        properties = {"content_type": "application/json", "user_properties": [{"name": "unit", "value": "bar"}]}
        message = {"topic": "plant/7/pressure", "payload": "4.2", "retain": True, "properties": properties}
        node.request("POST", "publish", message)
        try:
            yield node
        finally:
            disconnect(client)


def connect(node, client_id):
    """Connects a persistent session, and returns its client once it has subscribed."""
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id, clean_session=False)
    acknowledgements = []
    client.on_subscribe = lambda *arguments: acknowledgements.append(arguments)
    client.connect("127.0.0.1", node.mqtt_port)
    client.subscribe("plant/#", qos=1)
    client.loop_start()
    wait_until(f"{client_id} has subscribed", lambda: acknowledgements)
    return client


def disconnect(client):
    client.disconnect()
    client.loop_stop()


def is_ready(node):
    try:
        urllib.request.urlopen(f"{node.url}/readyz", timeout=TIMEOUT_SECONDS).close()
    except OSError:
        return False
    return True


def unused_ports(count):
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [server.getsockname()[1] for server in servers]


def wait_until(description, condition):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {description}"
        time.sleep(POLL_INTERVAL_SECONDS)
