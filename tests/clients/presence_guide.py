"""Runs the commands of docs/guides/presence.md, and compares their output with the guide's.

    presence_guide.py PROGRAM DOCUMENT < {"folder": ..., "mqtt": port, "http": port, "clock": {variable: value}}

The node is new. It has the guide's retention, and an adjustable clock that is set to January 2026. The script moves the
clock forward to create two months of history. The commands use that clock too."""

import csv
import http.server
import json
import os
import queue
import re
import struct
import subprocess
import sys
import threading
import time
from datetime import datetime
from pathlib import Path

import paho.mqtt.client as mqtt

TIMEOUT_SECS = 60
PROGRAM = Path(sys.argv[1]).resolve()
GUIDE = Path(sys.argv[2]).read_text()
NODE = json.load(sys.stdin)
FOLDER = Path(NODE["folder"])
ENVIRONMENT = {
    **os.environ,
    **NODE["clock"],
    "PATH": f"{FOLDER}:{os.environ['PATH']}",
    "ROLLCALL_URL": f"http://127.0.0.1:{NODE['http']}",
    # One hour ahead of UTC, so that a local time that is taken for UTC gives a wrong answer.
    "TZ": "CET-1",
}
webhook_events = queue.Queue()


class WebhookHandler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        webhook_events.put(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self.do_OPTIONS()

    def do_OPTIONS(self):
        self.send_response(204)
        self.send_header("WebHook-Allowed-Origin", "*")
        self.end_headers()

    def log_message(self, *_):
        pass


def shell(script):
    command = ["bash", "-euo", "pipefail", "-c", script]
    result = subprocess.run(command, cwd=FOLDER, env=ENVIRONMENT, capture_output=True, text=True, timeout=TIMEOUT_SECS)
    assert result.returncode == 0 and not result.stderr, result
    return result.stdout


def set_clock(local_time):
    offset_secs = datetime.fromisoformat(f"{local_time}+01:00").timestamp() - time.time()
    # Write in place, because the node has the file mapped.
    with open(NODE["clock"]["CLOCK_OFFSET"], "r+b") as file:
        file.write(struct.pack("q", int(offset_secs) + 2))


def wait_for_record(client_id, condition):
    deadline = time.monotonic() + TIMEOUT_SECS
    command = f"rollcall ctl --json presence {client_id} 2>/dev/null || true"
    while not ((record := shell(command)) and condition(json.loads(record))):
        assert time.monotonic() < deadline, f"unexpected record of {client_id}: {record}"
        time.sleep(0.05)


def send_connect(client_id, password):
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id=client_id)
    client.username_pw_set("pump", password)
    client.connect("127.0.0.1", NODE["mqtt"], keepalive=3600)
    return client


def connect(client_id):
    client = send_connect(client_id, "secret")
    wait_for_record(client_id, lambda record: record["online"])
    return client


def cut_connection(client, client_id):
    client.socket().close()
    wait_for_record(client_id, lambda record: not record["online"])


def create_history():
    """north-7 is online for all of February and north-8 for half of it. Returns north-8, which is online again."""
    shell("echo secret | rollcall ctl users set pump")
    set_clock("2026-01-20 08:00")
    north_7 = connect("north-7")
    north_8 = connect("north-8")
    set_clock("2026-02-15 00:00")
    cut_connection(north_8, "north-8")
    set_clock("2026-03-09 14:30")
    cut_connection(north_7, "north-7")
    set_clock("2026-03-10 09:00")
    north_8 = connect("north-8")
    refused = send_connect("north-7", "wrong")
    wait_for_record("north-7", lambda record: record["last_refusal"])
    refused.socket().close()
    return north_8


def normalize(line):
    """Removes what depends on the speed of the test and on its ports."""
    line = re.sub(r"(\d\d:\d\d):\d\d", r"\1", line)
    line = re.sub(r"\d+\.\d+(?= %)", lambda number: f"{float(number[0]):.1f}", line)
    return re.sub(r"[\d.]{7,}:\d+", "ADDRESS", line).rstrip()


def run_guide(webhook_url):
    """Runs each `sh` block. A `text` block after it has lines of its output, and an ellipsis for omitted ones."""
    blocks = re.findall(r"^```sh\n(.*?)^```\n(?:\n```text\n(.*?)^```)?", GUIDE, re.M | re.S)
    assert sum(1 for _, expected in blocks if expected) >= 3, "the guide's examples were not found"
    for script, expected in blocks:
        # The grace is counted in log time, which the clock does not affect.
        output = shell(script.replace("--grace 5m", "--grace 1s").replace("http://127.0.0.1:9000/", webhook_url))
        lines = iter(normalize(line) for line in output.splitlines())
        for line in expected.splitlines():
            assert line.strip() == "…" or normalize(line) in lines, f"{script}\ndoes not print\n{line}\nbut\n{output}"


def read_uptimes(report):
    return {row["clientid"]: round(float(row["uptime"]), 2) for row in csv.DictReader(report.splitlines())}


def main():
    (FOLDER / "rollcall").symlink_to(PROGRAM)
    webhook = http.server.HTTPServer(("127.0.0.1", 0), WebhookHandler)
    threading.Thread(target=webhook.serve_forever, daemon=True).start()
    north_8 = create_history()
    shell("rollcall ctl presence groups set north --client-id 'north-*'")
    last_month = shell("rollcall ctl presence uptime north --since 'last month' --until 'this month' --csv")
    assert read_uptimes(last_month) == {"north-7": 1, "north-8": 0.5}, last_month
    run_guide(f"http://127.0.0.1:{webhook.server_port}/")
    assert read_uptimes((FOLDER / "north.csv").read_text()) == {"north-7": 0.6, "north-8": 0}

    event = webhook_events.get(timeout=TIMEOUT_SECS)
    assert (event["type"], event["data"]["clientid"]) == ("Rollcall.MQTTClientOnline", "north-8"), event
    cut_connection(north_8, "north-8")
    event = webhook_events.get(timeout=TIMEOUT_SECS)
    assert (event["type"], event["data"]["reason"]) == ("Rollcall.MQTTClientOffline", "tcp_closed"), event


main()
