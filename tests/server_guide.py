"""Does what docs/tutorials/server.md says, command by command, on a copy of this system that is gone afterwards.

    server_guide.py PACKAGE DOCUMENT     as root, in namespaces of its own for the network, mounts and processes"""

import os
import pty
import re
import select
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

PACKAGE, DOCUMENT = Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve()
# What the document's reader types, in its order.
PASSWORDS = {"pump-7": "one", "dashboard": "two"}
# There is no systemd here: the unit is started as it would be.
SYSTEMCTL = """#!/bin/bash
set -e
[ "$*" = "enable --now rollcall" ]
unit=/usr/lib/systemd/system/rollcall.service
user=$(sed -n 's/^User=//p' $unit)
install -d -o "$user" -g "$user" -m 750 /var/lib/rollcall
setsid setpriv --reuid "$user" --regid "$user" --init-groups $(sed -n 's/^ExecStart=//p' $unit) </dev/null >/var/log/rollcall.log 2>&1 &
"""
CLIENT = "mosquitto_pub --cafile /etc/rollcall/ca.pem -h localhost -p 8883 -t a -m b"


def copy_of_this_system(scratch):
    """Everything is there, and nothing that is written reaches the system itself."""
    subprocess.run(["mount", "-t", "tmpfs", "copy", scratch], check=True)
    upper, work, root = (scratch / name for name in ("upper", "work", "root"))
    for folder in (upper, work, root):
        folder.mkdir()
    subprocess.run(["mount", "-t", "overlay", "copy", "-o", f"lowerdir=/,upperdir={upper},workdir={work}", root], check=True)
    subprocess.run(["mount", "-t", "proc", "proc", root / "proc"], check=True)
    subprocess.run(["mount", "--rbind", "/dev", root / "dev"], check=True)
    shutil.copy(PACKAGE, root / "root/rollcall.deb")
    (root / "usr/local/bin/systemctl").write_text(SYSTEMCTL)
    (root / "usr/local/bin/systemctl").chmod(0o755)
    return root


def at_a_terminal(commands, patience=120):
    """Their exit code, and what was seen. Questions are answered."""
    child, terminal = pty.fork()
    if child == 0:
        os.execvp("bash", ["bash", "-euo", "pipefail", "-c", commands])
    seen, answered, end = "", 0, time.monotonic() + patience
    while time.monotonic() < end:
        if not select.select([terminal], [], [], 0.1)[0]:
            continue
        try:
            seen += os.read(terminal, 1 << 16).decode(errors="replace")
        except OSError:  # nobody has it open any more
            return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), seen
        questions = re.findall(r"(?:password of \S+|repeat the password): ", seen)
        if len(questions) > answered:
            # Each user's is asked for twice.
            name = list(PASSWORDS)[answered // 2]
            # As a person does, who types when the terminal has stopped showing it.
            time.sleep(0.5)
            os.write(terminal, f"{PASSWORDS[name]}\r".encode())
            answered += 1
    raise AssertionError(f"it has not ended:\n{commands}\n{seen}")


def succeed(commands):
    code, seen = at_a_terminal(commands)
    print(seen, flush=True)
    log = Path("/var/log/rollcall.log")
    assert code == 0, f"{commands}\n{seen}\n{log.read_text() if log.exists() else ''}"
    return seen


def fails(client, why):
    code, seen = at_a_terminal(client)
    assert code != 0 and why in seen, f"{client}: {code}, {seen}"


def an_upgrade_keeps_the_configuration():
    """Earlier packages let in everybody: devices that count on it are not locked out by a new version."""
    configuration, old = Path("/etc/rollcall/rollcall.toml"), Path("/root/old")
    succeed("dpkg --purge rollcall")
    assert not configuration.exists()
    (old / "DEBIAN").mkdir(parents=True)
    (old / "etc/rollcall").mkdir(parents=True)
    (old / "etc/rollcall/rollcall.toml").write_text("# as it was\n")
    (old / "DEBIAN/conffiles").write_text(f"{configuration}\n")
    control = "Package: rollcall\nVersion: 0.0.9\nArchitecture: all\nMaintainer: Rollcall\nDescription: an earlier one\n"
    (old / "DEBIAN/control").write_text(control)
    succeed("dpkg-deb --root-owner-group --build old old.deb && dpkg --install old.deb && dpkg --install rollcall.deb")
    assert configuration.read_text() == "# as it was\n"
    assert configuration.stat().st_mode & 0o777 == 0o640, "it is nobody's business"


def main():
    subprocess.run("ip link set lo up && ip address add 10.20.0.1/32 dev lo", shell=True, check=True)
    with tempfile.TemporaryDirectory(prefix="rollcall-server-") as scratch:
        os.chroot(copy_of_this_system(Path(scratch)))
        os.chdir("/root")
        text = (DOCUMENT).read_text()
        blocks = re.findall(r"^```sh\n(.*?)^```", text, re.M | re.S)
        for block in blocks[:-1]:
            succeed(block)
        assert "plant/7/state on" in succeed(blocks[-1])
        # The others are kept out, and files with secrets are for who needs them.
        fails(CLIENT, "efused")
        fails(f"{CLIENT} -u pump-7 -P two", "efused")
        fails(f"{CLIENT} -u pump-7 -P one -A 10.20.0.1", "efused")
        modes = {name: oct(Path(f"/etc/rollcall/{name}").stat().st_mode & 0o777) for name in ("rollcall.toml", "listener.key", "ca.key")}
        assert modes == {"rollcall.toml": "0o640", "listener.key": "0o640", "ca.key": "0o600"}, modes
        assert "WARNING" not in succeed("rollcall ctl health")
        an_upgrade_keeps_the_configuration()


main()
