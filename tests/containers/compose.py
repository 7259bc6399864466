"""Runs examples/production/compose.yaml with Docker Compose and podman.

Usage: isolated.sh python3 compose.py PROGRAM; PROGRAM is a built `rollcall`.

Nothing is pulled: the images of HAProxy and Prometheus are made of Debian's programs, which have the same versions.
"""

import os
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
HOME = Path.home()
CLUSTER = HOME / "my-cluster"
SOCKET = Path("/run/podman.sock")
TIMEOUT_SECONDS = 180
# The owner of the keys. It is neither root nor the image's user.
OPERATOR = "1234:1234"
PODMAN_CONFIGURATION = """
[containers]
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
apparmor_profile = "unconfined"
log_driver = "k8s-file"

[network]
network_config_dir = "/run/networks"

[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
"""
MQTT = "-h localhost -p 8883 --cafile certs/ca.pem -q 1 -t plant/pump-1/reading"
DASHBOARD = f"mosquitto_sub {MQTT} -c -i dashboard -u dashboard -P secret-3 -W {TIMEOUT_SECONDS}"


def run(*command, cwd=HOME):
    return subprocess.run(command, cwd=cwd, check=True, stdout=subprocess.PIPE, text=True, timeout=600).stdout


def shell(commands):
    """Runs commands in the tutorial's terminal."""
    return run("bash", "-ec", f". ./env.sh; CONTAINER_USER={OPERATOR}; {commands}", cwd=CLUSTER)


def until(what, condition):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"{what}: not within {TIMEOUT_SECONDS} s"
        time.sleep(1)


def import_program(program, image, *options):
    """Makes an image of one of this machine's programs and its libraries."""
    archive = HOME / "program.tar"
    files = [program, *re.findall(r"(/\S+) \(0x", run("ldd", program))]
    run("tar", "--create", "--dereference", f"--file={archive}", "--directory=/", *(file[1:] for file in files))
    run("podman", "import", "--quiet", "--change=ENV PATH=/usr/sbin:/usr/bin", *options, archive, image)


def start_podman(program):
    configuration = HOME / "containers.conf"
    configuration.write_text(PODMAN_CONFIGURATION)
    run(ROOT / "tests/containers/images.sh", program, HOME / "images")
    os.environ.update(CONTAINERS_CONF=str(configuration), STORAGE_DRIVER="vfs", DOCKER_HOST=f"unix://{SOCKET}")
    run("podman", "load", "--quiet", "--input=images/rollcall.tar")
    run("podman", "tag", "rollcall:next", "docker.io/library/rollcall")
    import_program("/usr/sbin/haproxy", "docker.io/library/haproxy:2.6")
    import_program("/usr/bin/prometheus", "docker.io/prom/prometheus:v2.42.0", '--change=ENTRYPOINT ["prometheus"]')
    # It ends with isolated.sh.
    subprocess.Popen(["podman", "system", "service", "--time=0", f"unix://{SOCKET}"], cwd=HOME)
    until("podman listens", SOCKET.exists)


def follow_first_step(program):
    (HOME / "examples").symlink_to(ROOT / "examples")
    (HOME / "bin").mkdir()
    shutil.copy(program, HOME / "bin/rollcall")
    os.environ["PATH"] = f"{HOME / 'bin'}:{os.environ['PATH']}"
    first_step = (ROOT / "docs/tutorials/production.md").read_text().split("\n## ")[1]
    run("bash", "-ec", "\n".join(re.findall(r"^\$ (.*)", first_step, re.M)))
    run("chown", "--recursive", OPERATOR, CLUSTER)


def wait_for_cluster():
    wait = f"wait --nodes 3 --replicas 3 --timeout {TIMEOUT_SECONDS}s"
    shell(f"for n in 11 12 13; do rollcall ctl --url https://127.0.0.$n:8443 {wait}; done; rollcall ctl {wait}")


def publish(reading):
    shell(f"mosquitto_pub {MQTT} -i pump-1 -u pump-1 -P secret-1 -m {reading}")


def check_example():
    shell("docker-compose up -d")
    wait_for_cluster()
    shell("rollcall ctl users import users.csv")
    shell("rollcall ctl policies set connect --priority 10 --effect allow --action connect")
    shell("rollcall ctl policies set plant --priority 20 --effect allow --action pub,sub --resource 'plant/#'")
    query = "promtool query instant http://127.0.0.1:9095 'sum(up)' || true"
    until("Prometheus reaches three nodes", lambda: "=> 3 " in shell(query))
    shell(f"{DASHBOARD} -E")
    publish(1)

    shell("docker-compose restart --timeout 45 node-1")
    wait_for_cluster()
    assert "drained" in shell("docker-compose logs node-1 2>&1"), "the node was killed instead of drained"
    publish(2)

    shell("docker-compose down; docker-compose up -d")
    wait_for_cluster()
    received = shell(f"{DASHBOARD} -C 2").split()
    assert received == ["1", "2"], received


def main():
    assert os.getppid() == 1 and os.uname().nodename == "node", "run this through isolated.sh"
    program = Path(sys.argv[1]).resolve()
    start_podman(program)
    follow_first_step(program)
    try:
        check_example()
    except (AssertionError, subprocess.SubprocessError):
        print(shell("docker-compose logs --tail=15"))
        raise
    print("test result: ok. 1 passed; 0 failed")


if __name__ == "__main__":
    main()
