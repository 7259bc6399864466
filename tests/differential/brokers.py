"""Runs Mosquitto, and Rollcall on one and three nodes, on loopback."""

import contextlib
import getpass
import json
import os
import socket
import subprocess
import time
import urllib.request

# Only catches hangs.
TIMEOUT_SECONDS = 120
POLL_INTERVAL_SECONDS = 0.05
# Below the ports that the kernel gives to clients, and below those of the other tests.
PORTS = iter(range(11_000 + os.getpid() % 40 * 20, 12_000))


def free_port():
    for port in PORTS:
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port
    raise AssertionError("no free port")


def start(stack, command, log_path):
    process = subprocess.Popen(command, stdout=stack.enter_context(log_path.open("w")), stderr=subprocess.STDOUT)
    stack.callback(process.wait)
    stack.callback(process.kill)


def wait_until_succeeds(attempt, log_path):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError), attempt():
            return
        time.sleep(POLL_INTERVAL_SECONDS)
    raise AssertionError(f"the broker did not start:\n{log_path.read_text()}")


def start_mosquitto(stack, directory):
    """Returns its port."""
    port = free_port()
    config = directory / "mosquitto.conf"
    lines = [f"user {getpass.getuser()}", f"listener {port} 127.0.0.1", "allow_anonymous true", "set_tcp_nodelay true"]
    config.write_text("\n".join([*lines, "max_inflight_messages 1000", ""]))
    log_path = directory / "mosquitto.log"
    start(stack, [os.environ.get("MOSQUITTO", "/usr/sbin/mosquitto"), "-c", config], log_path)
    wait_until_succeeds(lambda: socket.create_connection(("127.0.0.1", port)), log_path)
    return port


def start_rollcall(stack, directory, node_count):
    """Returns the nodes' MQTT ports."""
    nodes = {f"node-{number}-of-{node_count}": [free_port() for _ in range(3)] for number in range(node_count)}
    peers = [f"127.0.0.1:{rpc_port}" for _, _, rpc_port in nodes.values()]
    for name, (mqtt_port, http_port, rpc_port) in nodes.items():
        settings = [
            f"node.name={name}",
            f"node.data_dir={directory / name}",
            f"listeners.tcp.bind=127.0.0.1:{mqtt_port}",
            f"http.bind=127.0.0.1:{http_port}",
            f"cluster.rpc_bind=127.0.0.1:{rpc_port}",
            f"cluster.peers={json.dumps(peers)}",
            # Other tests may load the machine, and an election would look like a difference.
            "cluster.election_timeout=2s",
            "cluster.route_lease=10s",
            "cluster.lease=30s",
            "cluster.node_timeout=60s",
        ]
        command = [os.environ["ROLLCALL_BIN"], "serve", *(f"--set={setting}" for setting in settings)]
        start(stack, command, directory / f"{name}.log")
    for name, (_, http_port, _) in nodes.items():
        url = f"http://127.0.0.1:{http_port}/readyz"
        wait_until_succeeds(lambda url=url: urllib.request.urlopen(url, timeout=5), directory / f"{name}.log")
    return [mqtt_port for mqtt_port, _, _ in nodes.values()]
