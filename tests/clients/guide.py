"""Does what docs/tutorials/getting-started.md says, command by command, in a network of its own where its ports are free.

    guide.py PROGRAM DOCUMENT"""

import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from pathlib import Path

PROGRAM, DOCUMENT = Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve()
# They go on until somebody ends them.
ENDLESS = ("cargo run", "mosquitto_sub")


def enter_network():
    """Runs this once more, where nobody else is."""
    as_root = [] if os.geteuid() == 0 else ["--map-root-user"]
    inside = "ip link set lo up && exec \"$0\" \"$@\""
    os.execvp("unshare", ["unshare", "--net", *as_root, "sh", "-c", inside, sys.executable, *sys.argv, "inside"])


def until(what, look, patience=30):
    end = time.monotonic() + patience
    while not look():
        assert time.monotonic() < end, f"{what}: not in {patience} s"
        time.sleep(0.1)


def is_subscribed():
    try:
        with urllib.request.urlopen("http://127.0.0.1:8080/api/v1/sessions/pump-7") as session:
            return b'"filter"' in session.read()
    except urllib.error.HTTPError:  # it is not there yet
        return False


def follow(folder):
    # As if it had been built there.
    (folder / "target/debug").mkdir(parents=True)
    (folder / "target/debug/rollcall").symlink_to(PROGRAM)
    running, path = [], os.environ["PATH"]

    def begin(line):
        words = shlex.split(line.replace("cargo run --", "target/debug/rollcall"))
        log = folder / f"{len(running)}.log"
        process = subprocess.Popen(["stdbuf", "-oL", *words], cwd=folder, stdout=log.open("w"), stderr=subprocess.STDOUT)
        running.append((process, log))
        return log

    try:
        for block in re.findall(r"^```sh\n(.*?)^```", DOCUMENT.read_text(), re.M | re.S):
            if block.startswith(ENDLESS):
                log = begin(block.strip())
                if block.startswith("cargo"):
                    until("the cluster is ready", lambda: "ready: 3 nodes" in log.read_text())
                    with urllib.request.urlopen("http://127.0.0.1:8080/") as page:
                        assert b"/page.js" in page.read(), "the live page is missing"
                else:
                    until("the device is subscribed", is_subscribed)
                continue
            environment = {**os.environ, "PATH": f"{folder}/target/debug:{path}"}
            ran = subprocess.run(["bash", "-euo", "pipefail", "-c", block], cwd=folder, env=environment, capture_output=True, text=True, timeout=60)
            print(ran.stdout)
            assert ran.returncode == 0, f"{block}\n{ran.stdout}\n{ran.stderr}"
        got = running[1][1].read_text()
        assert "plant/7/set on" in got and "plant/7/set off" in got, f"the device got {got!r}"
        running[0][0].send_signal(signal.SIGINT)
        assert running[0][0].wait(60) == 0, running[0][1].read_text()
    finally:
        for process, _ in running:
            process.kill()


if sys.argv[-1] == "inside":
    with tempfile.TemporaryDirectory(prefix="rollcall-guide-") as scratch:
        follow(Path(scratch))
else:
    enter_network()
