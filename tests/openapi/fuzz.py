"""Runs Schemathesis against a node with data, and fails if a response contradicts the OpenAPI document.

Run it in a new network namespace (`unshare --net`). Its arguments are passed to `schemathesis run`.
"""

import os
import socket
import subprocess
import sys
from pathlib import Path

from node import TOKEN, populated_node

DIRECTORY = Path(__file__).resolve().parent
# Removals come last, so that the other operations find the example entries.
SELECTIONS = ["--exclude-method=DELETE", "--include-method=DELETE"]


def main():
    if [name for _, name in socket.if_nameindex()] != ["lo"]:
        sys.exit("run this in a network namespace that has only loopback: `cargo xtask openapi/fuzz` does")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    schemathesis = [Path(sys.executable).with_name("schemathesis"), f"--config-file={DIRECTORY / 'schemathesis.toml'}"]
    environment = os.environ | {
        "PYTHONPATH": str(DIRECTORY),
        "SCHEMATHESIS_HOOKS": "fuzz_hooks",
    }
    with populated_node() as node:
        target = [node.save_document(), f"--url={node.url}", f"--header=Authorization: Bearer {TOKEN}"]
        for selection in SELECTIONS:
            command = [*schemathesis, "run", *target, selection, *sys.argv[1:]]
            subprocess.run(command, check=True, cwd=node.directory, env=environment)


if __name__ == "__main__":
    main()
