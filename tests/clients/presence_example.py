"""Tests docs/presence.py against a node, and against a mock for failures that a node does not produce on demand.

    presence_example.py PROGRAM SCRIPT < {"mqtt": port, "http": port, "token": ...}

The node is new, requires the token, and has presence.grace set."""

import contextlib
import http.server
import json
import os
import queue
import socket
import subprocess
import sys
import threading
import time

import paho.mqtt.client as mqtt

TIMEOUT_SECS = 60
PROGRAM, SCRIPT = sys.argv[1:3]
NODE = json.load(sys.stdin)
URL = f"http://127.0.0.1:{NODE['http']}"
ENVIRONMENT = {**os.environ, "no_proxy": "*", "ROLLCALL_URL": URL, "ROLLCALL_TOKEN": ""}


@contextlib.contextmanager
def running(*arguments, **environment):
    """Runs the script, and yields a function that returns its next line of output or errors."""
    command = [sys.executable, SCRIPT, *arguments]
    process = subprocess.Popen(
        command, env=ENVIRONMENT | environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )
    lines = queue.Queue()
    threading.Thread(target=lambda: [lines.put(line.strip()) for line in process.stdout], daemon=True).start()
    try:
        yield lambda: lines.get(timeout=TIMEOUT_SECS)
    finally:
        process.kill()
        process.wait()


def ctl(*arguments):
    command = [PROGRAM, "ctl", "--token", NODE["token"], *arguments]
    return subprocess.check_output(command, env=ENVIRONMENT, text=True, timeout=TIMEOUT_SECS)


def wait_for_event(name, client_id):
    """Returns the seq of the client's first event with this name."""
    deadline = time.monotonic() + TIMEOUT_SECS
    while not (events := ctl("events", "--event", name, "--client-id", client_id)):
        assert time.monotonic() < deadline, f"no {name} of {client_id}"
        time.sleep(0.1)
    return json.loads(events.splitlines()[0])["seq"]


def assert_count_at(next_line, seq, count):
    while not (line := next_line()).startswith(f"{seq} "):
        assert line.endswith(" online"), line
    assert line == f"{seq} {count} online", line


def test_permanent_errors_end_the_script():
    for arguments, expected in [
        ([URL], "401"),
        ([URL, "--token", "wrong"], "ROLLCALL_TOKEN"),
        ([f"{URL}/wrong", "--token", NODE["token"]], "404"),
        ([URL.replace("http", "mqtt")], "is not an address"),
        (["http://127.0.0.1:port"], "is not an address"),
    ]:
        command = [sys.executable, SCRIPT, *arguments]
        result = subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, timeout=TIMEOUT_SECS)
        assert result.returncode != 0 and expected in result.stderr and "Traceback" not in result.stderr, result


def test_unreachable_node_is_reported_and_the_next_one_is_used():
    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        unreachable = f"http://127.0.0.1:{not_listening.getsockname()[1]}"
        with running(unreachable, URL, "--token", NODE["token"]) as next_line:
            assert (line := next_line()).startswith(unreachable) and "refused" in line, line
            assert (line := next_line()).endswith(" 0 online"), line


def test_internal_sessions_and_settled_events_are_not_counted():
    with running(URL, ROLLCALL_TOKEN=NODE["token"]) as next_line:
        assert (line := next_line()).endswith(" 0 online"), line
        ctl("sinks", "set", "archive", "--file", "--messages", "plant/#")
        assert_count_at(next_line, wait_for_event("client.connected", "$sink/archive"), 0)
        client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id="pump-7")
        client.username_pw_set("$sink")
        client.connect("127.0.0.1", NODE["mqtt"])
        assert_count_at(next_line, wait_for_event("client.online", "pump-7"), 1)
        client.socket().close()
        assert_count_at(next_line, wait_for_event("client.offline", "pump-7"), 0)


class DeletedEventsHandler(http.server.BaseHTTPRequestHandler):
    """A node with one client, whose streams fail because their events were deleted."""

    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        if self.path.startswith("/api/v1/sessions"):
            self.wfile.write(b'{"items": [{"clientid": "a", "epoch": 1}], "next": null, "seq": 7}')
        else:
            self.wfile.write(b'event: error\ndata: {"status": 410, "detail": "deleted"}\n\n')

    def log_message(self, *_):
        pass


def test_error_event_is_reported_and_the_list_is_read_again():
    with http.server.HTTPServer(("127.0.0.1", 0), DeletedEventsHandler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        with running(url) as next_line:
            lines = [next_line() for _ in range(3)]
        server.shutdown()
    assert lines == ["7 1 online", f"{url}: 410: deleted; retrying", "7 1 online"], lines


test_permanent_errors_end_the_script()
test_unreachable_node_is_reported_and_the_next_one_is_used()
test_error_event_is_reported_and_the_list_is_read_again()
test_internal_sessions_and_settled_events_are_not_counted()
