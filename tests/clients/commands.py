"""Runs every `rollcall ctl` command at a terminal, compares what it prints with docs/reference/commands.md, and finds out whether every route of
the HTTP interface was asked for.

    commands.py PROGRAM DOCUMENT < {"folder": …, "mqtt": [ports], "http": [ports], "rpc": [ports]}

The cluster has three nodes and is new. With UPDATE set, the document is written anew."""

import json
import os
import re
import shlex
import socket
import subprocess
import sys
import threading
import time
import urllib.request
from pathlib import Path

import paho.mqtt.client as mqtt

from terminal import Terminal

PROGRAM, DOCUMENT = sys.argv[1], Path(sys.argv[2])
CLUSTER = json.load(sys.stdin)
FOLDER = Path(CLUSTER["folder"])

FILES = {
    "users.csv": "username,password\npump-1,one\npump-2,two\n",
    "mosquitto.conf": "listener 1883\nallow_anonymous true\npassword_file passwd\nlog_dest syslog\n",
    "passwd": f"meter:$7$101${'A' * 16}${'A' * 86}==\n",
    "limits.yaml": "limits:\n  max_connections: 200000\n",
    "pump.json": '{"attributes": {"type": "pump"}}',
    "pumps.json": '{"query": "attributes.type = \'pump\'"}',
    "own.json": '{"templates": ["plant/${client.name}/#"]}',
    "may.json": '{"client_group": "pumps", "topic_space": "own", "permission": "Publisher"}',
    "devices.csv": "DeviceName,DeviceSecret\nvalve-1,6b1f4d3c2a5e4f60a7b8c9d0e1f2a3b4\nvalve 2,\n",
    "valve-2.0.bin": "a new firmware\n" * 1000,
}


class Step:
    """One command. `typed` answers its questions, `max_lines` lines of it are shown, `code` is how it ends."""

    def __init__(self, line, typed=(), max_lines=30, code=0, before=None):
        self.line, self.typed, self.max_lines, self.code, self.before = line, typed, max_lines, code, before


def ctl(line, **more):
    return Step(f"rollcall ctl {line}", **more)


def registration_proof(code):
    """What an authority has to show: a certificate for the code, issued by it."""
    openssl("req -new -newkey rsa:2048 -nodes -keyout proof.key -out proof.csr -subj", f"/CN={code}")
    openssl("x509 -req -in proof.csr -CA plant-ca.pem -CAkey plant-ca.key -set_serial 9 -days 30 -out proof.pem")


def openssl(line, *more):
    subprocess.run(["openssl", *line.split(), *more], cwd=FOLDER, check=True, capture_output=True)


def wait_for(path, condition):
    deadline = time.monotonic() + 30
    while not condition(response := json.load(urllib.request.urlopen(f"http://127.0.0.1:{CLUSTER['http'][0]}/api/v1/{path}"))):
        assert time.monotonic() < deadline, f"{path} still responds with {response}"
        time.sleep(0.05)


def wait_for_items(path, count):
    wait_for(path, lambda response: len(response["items"]) >= count)


def publish_readings():
    """Publishes four messages, and waits until the rankings have counted them."""
    for client_id in ("pump-8", "pump-8", "pump-8", "valve-1"):
        CLIENTS[client_id].publish(f"plant/8/{client_id}", "21.5", qos=1).wait_for_publish(10)
    for ranking in ("top/clients", "top/clients?by=messages_out", "top/topics"):
        wait_for(ranking, lambda response: response["total"] == 4)
    wait_for("top/clients?by=queued", lambda response: not response["items"])


def publish_delayed():
    """Publishes two delayed messages, and notes their ids by those that the document has instead."""
    for seconds, topic in ((3600, "plant/7/set"), (7200, "plant/8/set")):
        CLIENTS["valve-1"].publish(f"$delayed/{seconds}/{topic}", "off", qos=1).wait_for_publish(10)
    with urllib.request.urlopen(f"http://127.0.0.1:{CLUSTER['http'][0]}/api/v1/delayed") as response:
        first, second = json.load(response)["items"]
    DELAYED_IDS.update({"19b2c3d4e5f-1": first["id"], "19b2c743cdf-2": second["id"]})


CLIENTS = {}
CODE = {}
DELAYED_IDS = {}

SECTIONS = [
    ("Cluster", [
        ctl("status"), ctl("nodes"), ctl("health"), ctl("wait --nodes 3 --replicas 3"), ctl("activity"), ctl("limits"),
        ctl("node log node-1 --search listening --last 1"), ctl("node config node-1 --changed"),
        ctl("limits --max-connections 100000"), ctl("reload"), ctl("reload --all"), ctl("rebalance"), ctl("metrics rollcall_cluster_nodes"),
        ctl("upgrade"), ctl("upgrade finalize"),
        ctl("shards", max_lines=0), ctl("shards set --count auto --replicas 3", max_lines=0),
        ctl("change 17", code=1),
        ctl("openapi", max_lines=0), Step("rollcall backup --out monday.rollcall"),
    ]),
    ("Documents", [
        ctl("export"), ctl("export --schema", max_lines=0), ctl("diff -f limits.yaml", code=1), ctl("apply -f limits.yaml --prune"),
    ]),
    ("Top clients and topics", [
        ctl("top", before=publish_readings), ctl("top clients --by messages_out"), ctl("top topics --by bytes"),
    ]),
    ("Delayed messages", [
        ctl("delayed", before=publish_delayed), ctl("delayed list 'plant/8/#'"), ctl("delayed cancel 19b2c3d4e5f-1"), ctl("delayed cancel --filter 'plant/#'"),
    ]),
    ("Clients and events", [
        ctl("sessions"), ctl("sessions --search pump --online"), ctl("session pump-7"), ctl("session pump-0", code=1),
        ctl("subscriptions --client pump-7"), ctl("subscriptions --topic plant/8/set"), ctl("problems"),
        ctl("sessions messages pump-7"), ctl("sessions cancel pump-7 1-1", code=1),
        ctl("receipts set --topics 'cmd/#'"), ctl("receipts"), ctl("receipts off"),
        ctl("publish plant/7/set on"), ctl("publish plant/7/mode auto --retain"), ctl("messages 'plant/#' --retained --count 1"), ctl("retained list 'plant/#'"),
        ctl("retained clear 'plant/#'"), ctl("kick pump-7"), ctl("kick pump-8 valve-1"), ctl("packets pump-8 --for 1s", max_lines=0),
        ctl("events --client-id pump-7 --reason kicked --last 1"), ctl("events --event client.subscribed"),
        ctl("reasons", max_lines=9), ctl("audit --last 3"),
    ]),
    ("Presence", [
        ctl("presence groups set pumps --client-id 'pump-*' --grace 5m", before=lambda: wait_for_items("presence?online=true", 3)),
        ctl("presence groups list"),
        ctl("presence groups show pumps"), ctl("presence"), ctl("presence --group pumps --offline"), ctl("presence --online --count"),
        ctl("presence pump-9"), ctl("presence show pump-7"), ctl("presence history pump-7"),
        ctl("presence uptime pumps --since 1s --points 2"), ctl("presence uptime pumps --since 1s --csv", max_lines=1),
        ctl("events --since 1h --event client.online --client-id pump-7", before=lambda: wait_for_items("events?event=client.online", 2)),
        ctl("presence outages"), ctl("presence retire pump-9"), ctl("presence groups remove pumps"),
    ]),
    ("Shared subscriptions", [
        ctl("shared-groups set workers --filter 'jobs/#' --strategy client"), ctl("shared-groups"),
        ctl("shared-groups show workers", max_lines=0), ctl("shared-groups messages workers"), ctl("shared-groups dead-letters workers"),
        ctl("shared-groups retry workers"), ctl("shared-groups discard workers"), ctl("shared-groups purge workers"), ctl("shared-groups delete workers"),
    ]),
    ("Users and policies", [
        ctl("users set ann", typed=("secret\r", "secret\r")), ctl("users import users.csv"), ctl("users list"), ctl("users list --never-connected"),
        ctl("users show ann"), ctl("users remove ann"),
        ctl("policies set own --effect allow --action publish,subscribe --resource 'plant/${Username}/#'"), ctl("policies list"),
        ctl("policies show own"), ctl("access settings"), ctl("access check pump-7 publish plant/pump-7/state --username pump-7"), ctl("policies remove own"),
        ctl("block-rules set noisy --client-id 'pump-*' --dry-run"), ctl("block-rules set noisy --client-id 'test-*'"), ctl("block-rules list"), ctl("block-rules show noisy"),
        ctl("block-rules remove noisy"),
        ctl("clients set pump-7 --from pump.json"), ctl("clients list"), ctl("clients disable pump-7"),
        ctl("clients enable pump-7"), ctl("clients show pump-7"),
        ctl("clients groups set pumps --from pumps.json"), ctl("clients groups list"), ctl("clients groups show pumps"),
        ctl("clients spaces set own --from own.json"), ctl("clients spaces list"), ctl("clients spaces show own"),
        ctl("clients bindings set may --from may.json"), ctl("clients bindings list"), ctl("clients bindings show may"),
        ctl("clients bindings remove may"), ctl("clients spaces remove own"), ctl("clients groups remove pumps"),
        ctl("clients remove pump-7"),
    ]),
    ("Tenants", [
        ctl("tenants set acme --max-connections 100 --max-queued-bytes 64MiB"), ctl("tenants"), ctl("tenants show acme", max_lines=3),
        ctl("--tenant acme publish --retain state on"), ctl("--tenant acme retained list"), ctl("tenants remove acme --purge"),
    ]),
    ("Device certificates", [
        ctl("authorities code"),
        ctl("authorities add plant-ca.pem --proof proof.pem", before=lambda: registration_proof(CODE["code"])),
        ctl("authorities list"), ctl("authorities show 01"), ctl("certs add valve.pem --ca 01"), ctl("certs list"),
        ctl("certs activate 02"), ctl("certs show 02"), ctl("certs deactivate 02"), ctl("certs revoke 02"),
        ctl("certs remove 02"), ctl("authorities crl 01 revoked.pem"), ctl("authorities deactivate 01"),
        ctl("authorities activate 01"), ctl("authorities remove 01"),
    ]),
    ("Sinks", [
        ctl("sinks set backend --webhook http://127.0.0.1:9/events --mode batch"),
        ctl("sinks list", before=lambda: wait_for_node_of("backend")), ctl("sinks show backend"),
        ctl("sinks dead-letters backend"), ctl("sinks retry backend"), ctl("sinks discard backend"),
        ctl("sinks pause backend"), ctl("sinks resume backend"), ctl("sinks remove backend"),
        ctl("sinks check audit --file"), ctl("sinks set audit --file"), ctl("sinks test audit"), ctl("sinks replay audit --after 0"), ctl("sinks remove audit"),
        ctl("sinks try hot --condition 'payload > 80' --transform 'payload + 273.15' --topic alarms --payload 85"),
    ]),
    ("Bridges", [
        ctl("bridges set cloud --remote mqtt://127.0.0.1:9 --topics 'sensors/# out 1'"), ctl("bridges pause cloud"),
        ctl("bridges list", max_lines=0), ctl("bridges resume cloud"), ctl("bridges remove cloud"),
    ]),
    ("Alibaba devices and firmware", [
        ctl("products set a1Valve --registration open", typed=("Xk29dLmQ7v\r",)),
        ctl("products list"), ctl("products show a1Valve"),
        ctl("devices add a1Valve valve-0"), ctl("devices import a1Valve devices.csv", code=1), ctl("devices list a1Valve"),
        ctl("devices show a1Valve valve-0"), ctl("devices call a1Valve valve-0 open", code=1),
        ctl("devices disable a1Valve valve-0"), ctl("devices remove a1Valve valve-0"),
        ctl("ota upload a1Valve 2.0 valve-2.0.bin"), ctl("ota firmware a1Valve"), ctl("ota firmware a1Valve 2.0"),
        ctl("ota start spring --product a1Valve --version 2.0 --percent 10 --no-wait"), ctl("ota pause spring"),
        ctl("ota watch spring"), ctl("ota resume spring"), ctl("ota list"), ctl("ota show spring"), ctl("ota devices spring"),
        ctl("ota cancel spring"), ctl("ota forget spring"), ctl("ota remove a1Valve 2.0"),
        ctl("devices remove a1Valve valve-1"), ctl("products remove a1Valve"),
    ]),
    ("Import", [Step("rollcall import mosquitto mosquitto.conf --url $ROLLCALL_URL")]),
    ("Errors", [
        ctl("kick nobody", code=1), ctl("sesions", code=2), ctl("events --reason takenover", code=2), ctl("--watch kick pump-7", code=1),
        ctl("--url http://127.0.0.1:1 nodes", code=1), Step("rollcall bench --to 127.0.0.1:1 connect", code=1),
    ]),
    ("Draining and removing nodes", [ctl("drain node-2"), ctl("node remove node-2")]),
]

INTRODUCTION = """# Commands

Each example is generated by running it (`UPDATE=1 cargo xtask clients`). `--json` prints JSON, `--watch` repeats a command every two seconds, and
`--url` selects the node. `rollcall help ctl` lists all options, `rollcall completions bash` prints shell completions, and `rollcall man FOLDER` writes
manual pages.
"""


class Recorder:
    """Passes connections on to a node, and notes what is asked for."""

    def __init__(self, port):
        self.port, self.asked = port, set()
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self):
        while True:
            client, _ = self.listener.accept()
            node = socket.create_connection(("127.0.0.1", self.port))
            threading.Thread(target=self.carry, args=(client, node, True), daemon=True).start()
            threading.Thread(target=self.carry, args=(node, client, False), daemon=True).start()

    def carry(self, source, to, is_asking):
        try:
            while piece := source.recv(1 << 16):
                if is_asking and (head := re.match(rb"([A-Z]+) (/[^ ?]*)[^ ]* HTTP/1.1\r\n", piece)):
                    self.asked.add((head[1].decode().lower(), head[2].decode()))
                to.sendall(piece)
            to.shutdown(socket.SHUT_WR)
        except OSError:
            pass  # one of them has gone, and the other notices


def names():
    """What is another one in every run, and what the document has instead."""
    ports = [(port, f"{18830 + node}") for node, port in enumerate(CLUSTER["mqtt"])]
    ports += [(port, f"{18080 + node}") for node, port in enumerate(CLUSTER["http"])]
    ports += [(port, f"{17400 + node}") for node, port in enumerate(CLUSTER["rpc"])]
    return [(rf"127\.0\.0\.1:{port}\b", f"127.0.0.1:{told}") for port, told in ports] + [
        *((rf"\b{actual}\b", documented) for documented, actual in DELAYED_IDS.items()),
        (r"(?<=the cluster holds 2 \()\d+", "96"),
        (r"127\.0\.0\.1:(?!1883[0-2]|1808[0-2]|1740[0-2])\d{5}\b", "127.0.0.1:50000"),
        (r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d", "2026-12-17 12:00:00"),
        (r"(?<=: )[0-9a-f]{64}\b|(?<=  )[0-9a-f]{64}\b", "3f7a…"),
        (r"(?<![0-9A-Za-z])[0-9a-f]{16}(?![0-9A-Za-z])", "5d41402abc4b2a76"),
        (r"(shown this once: |,)[0-9A-Za-z]{32}$", r"\g<1>8c7b6a5f4e3d2c1b0a9f8e7d6c5b4a39"),
        (re.escape(CODE.get("code", "no code")), "5d41402abc4b2a76b9719d911017c592"),
        (r"(?<=uptime )[\d.]+ %", "98.500 %"),
        (r"^((?:seq|time|sequence|Latest event|Log time): +).*", r"\g<1>42"),
        (r"^(Bytes (?:in|out): +).*", r"\g<1>120 B/s"),
        (r"(?<=:\d\d  )(\d+m )?\d+m?s(?=  )", "8s"),
        (r"(?<=monday\.rollcall: )[\d.]+", "2.38"),
        (r"(^nodes: |stored on )node-.*", r"\g<1>node-0, node-1, node-2"),
        (re.escape(str(FOLDER)), "."),
        (re.escape(str(FOLDER.parent)), "/var/lib/rollcall"),
    ]


# Of tables: whatever is in them.
MOVING = {"LEADER": "node-0", "TERM": "1", "APPLIED": "42", "MESSAGES_IN": "12/s", "MESSAGES_OUT": "34/s", "CPU": "2 %", "MEMORY": "61 MiB", "NODES": "node-0, node-1, node-2", "SEQ": "42", "MEAN_ONLINE": "2.0"}
MEMORY_USE = {"LIMIT": "512.0 MiB", "USED": "20.0 MiB", "STORED_MESSAGES": "0 B", "SESSIONS": "4.0 KiB", "CLIENT_BUFFERS": "0 B", "ROUTE_CACHE": "0 B", "OTHER": "20.0 MiB"}


def tidy(text):
    """The same in every run, with tables as wide as they are then."""
    text = re.sub(r"(?<=BEGIN CERTIFICATE-----\n)[^-]+", "MIIC…\n", text)
    lines = text.split("\n")
    for pattern, told in names():
        lines = [re.sub(pattern, told, line) for line in lines]
    tidied, at = [], 0
    while at < len(lines):
        head = re.split(r"  +", lines[at])
        if len(head) > 1 and all(re.fullmatch(r"[A-Z0-9_/]+", cell) for cell in head):
            rows = [head]
            moving = {} if "SHARE" in head else MOVING  # rankings count messages that the script has sent
            if "CPU" in head:  # a sample of activity can be a few seconds old
                moving = {**moving, "ONLINE": "1"}
            while at + 1 < len(lines) and "  " in lines[at + 1]:
                at += 1
                rows.append([(MEMORY_USE if "ROUTE_CACHE" in head else moving).get(column, cell) for column, cell in zip(head, re.split(r"  +", lines[at]))])
            widths = [max(len(row[column]) for row in rows if column < len(row)) for column in range(len(head))]
            tidied += ["  ".join(f"{cell:{width}}" for cell, width in zip(row, widths)).rstrip() for row in rows]
        else:
            tidied.append(lines[at])
        at += 1
    return "\n".join(tidied)


def run(step, url):
    if step.before:
        step.before()
    environment = {**os.environ, "ROLLCALL_URL": url, "TERM": "xterm", "TZ": "UTC"}
    words = shlex.split(step.line.replace("$ROLLCALL_URL", url))
    words = [DELAYED_IDS.get(word, word) for word in words]
    terminal = Terminal([PROGRAM, *words[1:]], FOLDER, environment)
    for keys in step.typed:
        seen = terminal.text()
        while terminal.text() == seen:
            assert terminal.read(5), f"{step.line}: it asks nothing"
        terminal.press(keys)
    code = terminal.end()
    text = terminal.text()
    assert code == step.code, f"{step.line}: it ended with {code}:\n{text}"
    if step.line.endswith("authorities code"):
        CODE["code"] = text.strip()
    if " sinks " in step.line:
        text = re.sub(r"node-\d", "node-0", text)  # any node may serve a sink
    lines = tidy(text).split("\n")
    shown = lines if len(lines) <= step.max_lines else [*lines[:step.max_lines], "…"]
    return "\n".join(line for line in [f"$ {step.line}", *shown] if line or shown != [""])


def connect(client_id, node, filter):
    """A persistent session, which comes back after its kick."""
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id=client_id, clean_session=False)
    ready = threading.Event()
    client.on_connect = lambda *_: client.subscribe(filter, 1)
    client.on_subscribe = lambda *_: ready.set()
    # A ping would change the byte counts in the output.
    client.connect("127.0.0.1", CLUSTER["mqtt"][node], keepalive=600)
    client.loop_start()
    assert ready.wait(10), f"{client_id} does not connect"
    return client


def wait_for_node_of(sink):
    wait_for(f"sinks/{sink}", lambda response: "node" in response)


def watch(url):
    """The live view: what has to fit on 80 columns, and how it ends."""
    terminal = Terminal([PROGRAM, "top", "--url", url], FOLDER, {**os.environ, "TERM": "xterm", "TZ": "UTC"}, 24, 80)
    for words in ("Online                3", "node-2", "up", "MEMORY", " MiB", "Top clients", "Top topics", "client.subscribed", "pump-7"):
        terminal.until(words)
    newcomer = connect("pump-9", 0, "plant/9/#")
    terminal.until("pump-9")
    terminal.until("Online                4")
    newcomer.disconnect()
    terminal.press("q")
    assert terminal.end() == 0


def lose_terminal(url):
    """The live view ends with its terminal, even if SIGHUP does not end it."""
    command = ["sh", "-c", 'trap "" HUP; exec "$@"', "sh", PROGRAM, "top", "--url", url]
    terminal = Terminal(command, FOLDER, {**os.environ, "TERM": "xterm"}, 24, 80)
    try:
        terminal.until("Top clients")
        os.close(terminal.master)
        assert terminal.process.wait(60) == 1
    finally:
        terminal.process.kill()


# A link that the receiver of a webhook opens, and what browsers do to sign in.
OF_OTHERS = ["get /api/v1/sinks/{name}/validate", "get /api/v1/signin", "post /api/v1/signin", "delete /api/v1/signin"]


def missing(asked):
    """Routes of the document that no command has asked for."""
    with urllib.request.urlopen(f"http://127.0.0.1:{CLUSTER['http'][0]}/api/v1/openapi.json") as answer:
        paths = json.load(answer)["paths"]
    routes = [(method, path) for path, item in paths.items() for method in item if method in ("get", "put", "post", "delete")]
    fits = lambda path, asked: re.fullmatch(re.sub(r"\\\{\w+\\\}", "[^/]+", re.escape(path)), asked)
    unasked = [f"{method} {path}" for method, path in routes if not any(method == other and fits(path, of) for other, of in asked)]
    return [route for route in unasked if route not in OF_OTHERS]


def main():
    for name, text in FILES.items():
        (FOLDER / name).write_text(text)
    openssl("req -x509 -newkey rsa:2048 -nodes -keyout plant-ca.key -out plant-ca.pem -set_serial 1 -days 30 -subj", "/CN=Plant")
    openssl("req -new -newkey rsa:2048 -nodes -keyout valve.key -out valve.csr -subj", "/CN=valve-1")
    openssl("x509 -req -in valve.csr -CA plant-ca.pem -CAkey plant-ca.key -set_serial 2 -days 30 -out valve.pem")
    (FOLDER / "index.txt").write_text("")
    (FOLDER / "ca.cnf").write_text("[ca]\ndefault_ca=d\n[d]\ndatabase=index.txt\ndefault_md=sha256\ndefault_crl_days=30\n")
    openssl("ca -gencrl -config ca.cnf -keyfile plant-ca.key -cert plant-ca.pem -out revoked.pem")
    recorder = Recorder(CLUSTER["http"][0])
    for node, (client_id, filter) in enumerate({"pump-7": "plant/7/#", "pump-8": "plant/8/#", "valve-1": "plant/7/set"}.items()):
        CLIENTS[client_id] = connect(client_id, node, filter)
    watch(recorder.url)
    lose_terminal(f"http://127.0.0.1:{CLUSTER['http'][0]}")
    time.sleep(max(0, 6 - time.monotonic() + STARTED))  # two samples of activity
    told = INTRODUCTION
    for title, steps in SECTIONS:
        told += f"\n## {title}\n\n```console\n" + "\n\n".join(run(step, recorder.url) for step in steps) + "\n```\n"
    for client in CLIENTS.values():
        client.loop_stop()
    unasked = missing(recorder.asked)
    assert not unasked, f"no command asks for {unasked}"
    if os.environ.get("UPDATE"):
        DOCUMENT.write_text(told)
    written = DOCUMENT.read_text() if DOCUMENT.exists() else ""
    if written != told:
        import difflib
        print("\n".join(difflib.unified_diff(written.split("\n"), told.split("\n"), "docs/reference/commands.md", "now", lineterm="", n=1)))
        sys.exit("docs/reference/commands.md is not what the commands print: if it should be, UPDATE=1 cargo xtask clients")


STARTED = time.monotonic()
main()
