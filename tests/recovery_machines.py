"""Does what docs/guides/recovery.md says for machines, command by command, on copies of this system that are gone afterwards.

    recovery_machines.py PACKAGE [--short]     as root; PACKAGE is what `packaging/deb` has built

With --short, it stops after the lost disk and the lost majority.
"""
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from recovery import MACHINES, complaint, is_refused, procedures

NAMES = ["a", "b", "c"]
# These join for the last part.
MORE_NAMES = ["d", "e"]
BASE = "10.78.0"
CONFIGURATION = """
[node]
name = "{name}"
data_dir = "/var/lib/rollcall"

[cluster]
peers = {peers}
rpc_bind = "0.0.0.0:7400"
rpc_advertise = "{name}.example.com:7400"
tls.ca = "/etc/rollcall/ca.pem"
tls.cert = "/etc/rollcall/node-{name}.example.com.pem"
tls.key = "/etc/rollcall/node-{name}.example.com.key"
tls.reload_interval = "1s"
shards = {shards}

[listeners.tcp]
bind = "0.0.0.0:1883"
"""
# There is no systemd here: the unit is started and stopped as it would be.
SYSTEMCTL = """#!/bin/bash
set -e
unit=/usr/lib/systemd/system/rollcall.service user=rollcall pid=/run/rollcall.pid
case "$*" in
  "start rollcall")
    install -d -o $user -g $user -m 750 /var/lib/rollcall
    setsid setpriv --reuid $user --regid $user --init-groups $(sed -n 's/^ExecStart=//p' $unit) </dev/null >>/var/log/rollcall.log 2>&1 &
    echo $! >$pid ;;
  "stop rollcall")
    [ -e $pid ] || exit 0
    kill "$(cat $pid)" 2>/dev/null || true
    # Nobody waits for it: its number stays.
    while readlink --quiet "/proc/$(cat $pid)/exe" >/dev/null; do /bin/sleep 0.1; done
    rm $pid ;;
  "restart rollcall")
    "$0" stop rollcall
    "$0" start rollcall ;;
  *) echo "systemctl $*: not here" >&2; exit 1 ;;
esac
"""
JOURNAL = "#!/bin/sh\nexec tail --lines=20 /var/log/rollcall.log\n"
# Nodes look at their certificates each second.
SLEEP = "#!/bin/sh\nexec /bin/sleep $(($1 / 20))\n"


def run(*command):
    subprocess.run([str(part) for part in command], check=True, stdout=subprocess.DEVNULL)


class Machine:
    """A copy of this system with a network address. What is written there reaches nothing else."""

    def __init__(self, scratch, number, below):
        self.name = [*NAMES, *MORE_NAMES][number]
        self.root, upper, work = (scratch / self.name / part for part in ("root", "upper", "work"))
        for folder in (self.root, upper, work):
            folder.mkdir(parents=True)
        run("mount", "-t", "overlay", "copy", "-o", f"lowerdir={below},upperdir={upper},workdir={work}", self.root)
        run("mount", "-t", "proc", "proc", self.root / "proc")
        run("mount", "--rbind", "/dev", self.root / "dev")
        run("mount", "-t", "tmpfs", "run", self.root / "run")
        run("ip", "netns", "add", self.name)
        run("ip", "link", "add", f"to-{self.name}", "type", "veth", "peer", "name", "eth0", "netns", self.name)
        run("ip", "link", "set", f"to-{self.name}", "master", "machines", "up")
        run("ip", "-n", self.name, "address", "add", f"{BASE}.{number + 1}/24", "dev", "eth0")
        for link in ("lo", "eth0"):
            run("ip", "-n", self.name, "link", "set", link, "up")

    def shell(self, commands, may_fail=False):
        enter = ["ip", "netns", "exec", self.name, "unshare", "--uts", "chroot", self.root]
        told = subprocess.run(
            [*enter, "bash", "-euo", "pipefail", "-c", f"hostname {self.name}\ncd /root\n{commands}"], text=True, stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        )
        log = self.root / "var/log/rollcall.log"
        said = "\n".join(log.read_text().splitlines()[-8:]) if log.exists() else ""
        assert (told.returncode == 0) != may_fail, f"{self.name}: {commands}\nended with {told.returncode}:\n{told.stdout}\n{said}"
        return told.stdout


class Cluster:
    def __init__(self, scratch, package, shards):
        self.scratch = scratch
        self.shards = shards
        self.procedures, self.done = procedures(MACHINES), set()
        run("mount", "-t", "tmpfs", "run", "/run")
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "machines", "type", "bridge")
        run("ip", "link", "set", "machines", "up")
        self.below = self.install(scratch, package)
        self.machines = {}
        self.add(NAMES)
        self.machines["a"].shell("rollcall ctl wait --nodes 3 --replicas 3 && rollcall ctl limits --max-connections 77")

    def add(self, names):
        """Starts a node on each of these new machines. The first machine issues the certificates."""
        for name in names:
            machine = Machine(self.scratch, len(self.machines), self.below)
            self.machines[name] = machine
            self.machines["a"].shell(f"rollcall certs --folder /etc/rollcall node {name}.example.com")
            self.copy("a", "/etc/rollcall/ca.pem", name, "/etc/rollcall/ca.pem")
            self.give(name, "/etc/rollcall")
            peers = json.dumps([f"{peer}.example.com:7400" for peer in sorted({*NAMES, name})])
            (machine.root / "etc/rollcall/rollcall.toml").write_text(CONFIGURATION.format(name=name, peers=peers, shards=self.shards))
            machine.shell("systemctl start rollcall")

    @staticmethod
    def install(scratch, package):
        """This system with the package, as the machines share it."""
        root, upper, work = (scratch / "installed" / part for part in ("root", "upper", "work"))
        for folder in (root, upper, work):
            folder.mkdir(parents=True)
        run("mount", "-t", "overlay", "copy", "-o", f"lowerdir=/,upperdir={upper},workdir={work}", root)
        run("mount", "-t", "proc", "proc", root / "proc")
        run("mount", "--rbind", "/dev", root / "dev")
        shutil.copy(package, root / "root/rollcall.deb")
        run("chroot", root, "dpkg", "--install", "/root/rollcall.deb")
        for name, text in {"systemctl": SYSTEMCTL, "journalctl": JOURNAL, "sleep": SLEEP}.items():
            (root / "usr/local/bin" / name).write_text(text)
            (root / "usr/local/bin" / name).chmod(0o755)
        hosts = [f"{BASE}.{number + 1} {name}.example.com" for number, name in enumerate([*NAMES, *MORE_NAMES])]
        (root / "etc/hosts").write_text("\n".join(["127.0.0.1 localhost", *hosts, ""]))
        # A layer below others must not change any more.
        run("umount", "--recursive", "--lazy", root)
        return f"{upper}:/"

    def copy(self, name, source, other, target):
        """What the document's reader does with scp; the service may read it."""
        source, target = self.machines[name].root / source[1:], self.machines[other].root / target[1:]
        if source != target:
            shutil.copy(source, target)
        self.machines[other].shell(f"chgrp rollcall /{target.relative_to(self.machines[other].root)}")

    def give(self, name, folder):
        """Its certificate and key, from the machine that makes them."""
        for ending in ("pem", "key"):
            file = f"node-{name}.example.com.{ending}"
            self.copy("a", f"{folder}/{file}", name, f"/etc/rollcall/{file}")
            self.machines[name].shell(f"chmod 640 /etc/rollcall/{file}")

    def hand_out(self):
        """The files of the new authority, each to the machine that it is for."""
        for name in NAMES:
            for file in ("ca.pem", f"node-{name}.example.com.pem", f"node-{name}.example.com.key"):
                self.copy("a", f"/root/new/{file}", name, f"/root/new/{file}")
        self.machines["a"].shell("mkdir others; mv new/node-[bc]* others")

    def share_reports(self, survivors):
        for name in survivors:
            for other in survivors:
                self.copy(name, f"/root/report-{name}.json", other, f"/root/report-{name}.json")

    def collect_restore_reports(self):
        for name in self.machines:
            self.copy(name, f"/root/restore-{name}.json", "a", f"/root/restore-{name}.json")

    def distribute(self, *files):
        """Copies files in /root from the first machine to all."""
        for name in self.machines:
            for file in files:
                self.copy("a", f"/root/{file}", name, f"/root/{file}")

    def restore_shares(self, files, backup_arguments="/root/rollcall.backup"):
        """Follows the restore on all nodes, for a backup whose `files` are on the first machine."""
        blocks = self.procedures["Restore a backup"]
        blocks = [(commands.replace("/root/rollcall.backup", backup_arguments), expected) for commands, expected in blocks]
        everyone = "".join(self.machines)
        self.follow("Restore a backup", everyone, "a", blocks=blocks[:2], between=self.collect_restore_reports)
        self.distribute("nodes.jsonl", *files)
        self.follow("Restore a backup", everyone, everyone, blocks=blocks[2:4])
        commands, expected = blocks[4]
        self.follow("Restore a backup", "a", blocks=[(commands.replace("--nodes 3", f"--nodes {len(everyone)}"), expected), *blocks[5:]])

    def follow(self, heading, *who, between=lambda: None, blocks=None):
        """Each block of a procedure, on the machines that it is for. `between` the first two, files are copied."""
        blocks = blocks or self.procedures[heading]
        self.done.add(heading)
        assert len(blocks) == len(who), f"{heading} has {len(blocks)} blocks of commands"
        for (commands, expected), names in zip(blocks, who):
            for name in names:
                seen = self.machines[name].shell(commands, is_refused(expected))
                missing = complaint(expected, seen)
                assert not missing, f"{heading}: this was not printed: {missing}\n{seen}"
            between()
            between = lambda: None

    def is_whole(self):
        for machine in self.machines.values():
            machine.shell(f"rollcall ctl wait --nodes {len(self.machines)} --replicas 3 --timeout 5m")
            assert "77" in machine.shell("rollcall ctl limits"), "it has forgotten its limits"

    def destroy(self, name):
        """Its disk is gone, and the process that had it."""
        machine = self.machines[name]
        machine.shell('kill -9 "$(cat /run/rollcall.pid)"; find /var/lib/rollcall -mindepth 1 -delete')


def parts(cluster, is_short):
    cluster.destroy("b")
    cluster.follow("A disk is lost", "b")
    cluster.is_whole()
    yield "a disk is lost"

    cluster.destroy("b")
    cluster.destroy("c")
    cluster.follow("One node survives", "a", "a", "bc", "a")
    cluster.is_whole()
    yield "the majority is lost"
    if is_short:
        return

    cluster.destroy("b")
    disks = [cluster.machines[name].root / "var/lib/rollcall" for name in "cb"]
    cluster.machines["c"].shell("systemctl stop rollcall")
    run("cp", "--archive", f"{disks[0]}/.", disks[1])
    cluster.machines["c"].shell("systemctl start rollcall")
    cluster.machines["b"].shell("systemctl stop rollcall; systemctl start rollcall; /bin/sleep 3")
    cluster.follow("A node does not join", "b")
    cluster.follow("A disk is lost", "b")
    cluster.is_whole()
    yield "a node has the disk of another one"

    cluster.follow("Go back to the previous version", "abc")
    cluster.is_whole()
    yield "another version is installed"

    for name in NAMES:
        cluster.machines[name].shell("rm -rf new && mkdir new")
    blocks = ["a", "abc", "abc", "abc"]
    cluster.follow("Replace the nodes' certificates", *blocks, between=cluster.hand_out)
    cluster.machines["b"].shell("systemctl restart rollcall")
    cluster.is_whole()
    assert not (cluster.machines["a"].root / "etc/rollcall/ca.key").exists(), "the old authority's key is still there"
    cluster.machines["a"].shell("cp new/ca.key /etc/rollcall/; rollcall certs --folder /etc/rollcall renew --all; systemctl restart rollcall")
    cluster.is_whole()
    yield "the nodes have another authority"

    first = cluster.machines["a"]
    first.shell("rollcall backup --out rollcall.backup; truncate --size=-1 rollcall.backup")
    cluster.follow("Restore a backup", "abc", blocks=cluster.procedures["Restore a backup"][:1], between=cluster.collect_restore_reports)
    for commands, _ in [*cluster.procedures["Restore a backup"][1:3], cluster.procedures["Restore on one node"][0]]:
        assert "cannot be restored" in first.shell(f"set +e\n{commands}", may_fail=True)
    cluster.is_whole()
    yield "a damaged backup stops no node"

    cluster.machines["c"].shell("rollcall backup --out /root/rollcall.backup && rollcall ctl limits --max-connections 1")
    cluster.copy("c", "/root/rollcall.backup", "a", "/root/rollcall.backup")
    cluster.follow("Restore on one node", "a", "bc", "abc", "a")
    cluster.is_whole()
    yield "a backup is restored on one node"

    first.shell("rollcall backup --out rollcall.backup && rollcall ctl limits --max-connections 1")
    cluster.destroy("b")
    cluster.restore_shares(["rollcall.backup"])
    cluster.is_whole()
    yield "each node restores its share of a backup"

    cluster.add(MORE_NAMES)
    cluster.is_whole()
    first.shell("for n in {1..20}; do rollcall ctl publish --retain state/$n kept; done")
    cluster.destroy("b")
    cluster.destroy("c")
    cluster.follow("Several nodes survive", "ade", "ade", "ade", "ade", "bc", "a", between=lambda: cluster.share_reports("ade"))
    cluster.is_whole()
    retained = cluster.machines["b"].shell("rollcall ctl retained list")
    assert retained.count("state/") == 20, retained
    yield "two disks of five are lost"

    first.shell('age-keygen -o key.txt && rollcall backup --out rollcall.backup.age --encrypt-to "$(age-keygen -y key.txt)"')
    first.shell("rollcall ctl limits --max-connections 1")
    cluster.restore_shares(["rollcall.backup.age", "key.txt"], "/root/rollcall.backup.age --identity /root/key.txt")
    cluster.follow("The backup is encrypted", "e")
    cluster.is_whole()
    retained = cluster.machines["e"].shell("rollcall ctl retained list")
    assert retained.count("state/") == 20, retained
    yield "five nodes restore an encrypted backup"
    assert cluster.done == set(cluster.procedures), set(cluster.procedures) - cluster.done


def main():
    package, scratch = Path(sys.argv[1]).resolve(), Path(sys.argv[-1])
    if os.getpid() != 1:
        # Mounts are gone with the processes, before anything is removed.
        scratch = tempfile.mkdtemp(prefix="rollcall-recovery-")
        own = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        code = subprocess.run([*own, sys.executable, __file__, package, *sys.argv[2:], scratch]).returncode
        os.rmdir(scratch)
        sys.exit(code)
    run("mount", "-t", "tmpfs", "scratch", scratch)
    began = time.monotonic()
    passed = 0
    is_short = "--short" in sys.argv
    for seen in parts(Cluster(scratch, package, shards=2 if is_short else 5), is_short):
        passed += 1
        print(f"{time.monotonic() - began:5.1f} s  {seen}", flush=True)
    print(f"test result: ok. {passed} passed; 0 failed", flush=True)


main()
