"""Runs the examples of a page of the manual as written, in a network namespace, and compares what they print.

manual_examples.py PROGRAM DOCUMENT LANGUAGE...

The languages name the kinds of blocks to run:
  console  Commands after `$ `, each followed by its output. Spacing, times and other long numbers may differ, and `…`
           stands for any text. A command that ends in `&` runs until the page is done. One that begins with `cd`
           or `.` sets the directory and the environment of those that follow.
  sh       A script that must succeed.
  http     A request that the server on port 9000 must get.

A block that begins with `# Needs` depends on something outside, and is skipped. But those of the operations guide
that need the cluster of the production tutorial run after that tutorial.
The examples run against `rollcall dev`, unless the first block starts a broker itself or copies the files for one.
"""

import os
import re
import subprocess
import sys
import tempfile
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from documented_output import is_as_documented

TIMEOUT_SECS = 90
PROGRAM = Path(sys.argv[1]).resolve()
PAGE = Path(sys.argv[2]).read_text()
LANGUAGES = sys.argv[3:]
REPOSITORY = Path(__file__).resolve().parents[2]
VARYING = r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|\d{4}-\d\d-\d\d[T ][\d:.]+Z?|\d{4,}"
# Commands that continue over several lines do so with a backslash or a here-document.
COMMAND = r"[^\n]*<<'END'\n.*?\nEND\n|.*?(?<!\\)\n"
LOCAL_HOSTS = "localhost,127.0.0.1,127.0.0.11,127.0.0.12,127.0.0.13,127.0.0.14"
NEEDS_TUTORIAL = "# Needs the cluster of the production tutorial"
requests = []


class Webhook(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"])).decode()
        requests.append(([self.requestline, *str(self.headers).splitlines()], body))
        self.send_response(204)
        self.end_headers()


def matches(documented, actual):
    return is_as_documented(re.sub(VARYING, "0", documented), re.sub(VARYING, "0", actual))


def wait_for(example, observe, is_expected):
    deadline = time.monotonic() + TIMEOUT_SECS
    while not is_expected(actual := observe()):
        assert time.monotonic() < deadline, f"the manual has:\n{example}\nbut the result is:\n{actual}"
        time.sleep(0.2)


def run(script):
    command = ["bash", "-euo", "pipefail", "-c", script]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=TIMEOUT_SECS)


def start(command):
    subprocess.Popen(["bash", "-c", command], stdout=subprocess.DEVNULL)


def update_environment(command):
    """Runs a silent command, and keeps the directory and the variables that it leaves."""
    ran = run(f"{command}env -0")
    assert ran.returncode == 0, f"the manual has:\n{command}\nbut it fails:\n{ran.stdout}"
    os.environ.update(variable.split("=", 1) for variable in ran.stdout.split("\0")[:-1])
    os.chdir(os.environ["PWD"])


def check_command(example):
    """Repeats the command until it prints what it should, because the previous one may take effect later."""
    command = re.match(COMMAND, example, re.DOTALL)[0]
    if command.endswith("&\n"):
        start(command)
    elif re.fullmatch(r"(cd|\.) \S+\n", example):
        update_environment(command)
    else:
        output = example.removeprefix(command)
        wait_for(example, lambda: run(command).stdout, lambda actual: matches(output, actual))


def check_script(script):
    ran = run(script)
    assert ran.returncode == 0, f"the manual has:\n{script}\nbut it fails:\n{ran.stdout}"


def check_request(example):
    head, _, body = example.partition("\n\n")

    def has_arrived(received):
        return any(set(head.splitlines()) <= set(lines) and matches(body, actual) for lines, actual in received)

    wait_for(example, requests.copy, has_arrived)


def find_blocks(page):
    blocks = re.findall(rf"^( *)```({'|'.join(LANGUAGES)})\n(.*?)^\1```", page, re.MULTILINE | re.DOTALL)
    return [(language, re.sub(f"(?m)^{indent}", "", block)) for indent, language, block in blocks]


def blocks_that_continue_the_tutorial():
    blocks = find_blocks((REPOSITORY / "docs/guides/operations.md").read_text())
    blocks = [(language, block) for language, block in blocks if block.startswith(NEEDS_TUTORIAL)]
    assert blocks, "the operations guide does not continue the tutorial"
    return blocks


def follow_page():
    blocks = find_blocks(PAGE)
    assert blocks, "the page has no examples"
    blocks = [(language, block) for language, block in blocks if not block.startswith("# Needs ")]
    if Path(sys.argv[2]).name == "production.md":
        blocks += blocks_that_continue_the_tutorial()
    if blocks and not re.search(r"rollcall (serve|import)|examples/production", blocks[0][1]):
        start("rollcall dev")
        check_command("rollcall ctl wait --nodes 3 --replicas 3\nthe cluster is ready")
    for language, block in blocks:
        if language == "http":
            check_request(block)
        elif language == "sh":
            check_script(block)
        else:
            for example in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
                check_command(example)


def main():
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    if "```http" in PAGE:
        threading.Thread(target=ThreadingHTTPServer(("127.0.0.1", 9000), Webhook).serve_forever, daemon=True).start()
    with tempfile.TemporaryDirectory(prefix="rollcall-manual-", ignore_cleanup_errors=True) as directory:
        os.chdir(directory)
        for name in ("docs", "examples"):
            Path(name).symlink_to(REPOSITORY / name)
        Path("bin").mkdir()
        Path("bin/rollcall").symlink_to(PROGRAM)
        os.environ.update(PATH=f"{directory}/bin:{os.environ['PATH']}:/usr/sbin", no_proxy=LOCAL_HOSTS, TZ="UTC")
        follow_page()


if os.getpid() == 1:
    main()
else:
    # As the first process of a PID namespace, the script takes all that it has started with it when it ends.
    as_root = [] if os.geteuid() == 0 else ["--map-root-user"]
    namespaces = ["--net", "--pid", "--mount-proc", "--kill-child", *as_root]
    os.execvp("unshare", ["unshare", *namespaces, sys.executable, os.path.abspath(__file__), *sys.argv[1:]])
