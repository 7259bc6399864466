"""Runs a cluster on loopback, and reads what each node uses and what it has charged."""

import asyncio
import contextlib
import os
import re
import socket
import subprocess
import tempfile
import time
from pathlib import Path

MIB = 1 << 20
MAX_MEMORY_BYTES = 256 * MIB
# With this, the events may take 16 MiB of the disk.
MAX_STORED_EVENTS = 4096
# Only catches hangs.
TIMEOUT_SECONDS = 90
POLL_INTERVAL_SECONDS = 0.05


class Node:
    def __init__(self, directory, name):
        self.name = name
        self.directory = directory / name
        self.mqtt_port, self.tenant_port, self.http_port, self.rpc_port = unused_ports(4)
        self.process = None

    def start(self, program, peers, *, cgroup=None, settings=(), environment=None):
        own_settings = [
            f"node.name={self.name}",
            f"node.data_dir={self.directory}",
            f"node.max_memory={MAX_MEMORY_BYTES // MIB}MiB",
            f"listeners.tcp.bind=127.0.0.1:{self.mqtt_port}",
            "listeners.tcp.delayed_publishing=true",
            f"listeners.tenant.bind=127.0.0.1:{self.tenant_port}",
            "listeners.tenant.tenant=acme",
            "listeners.tenant.delayed_publishing=true",
            f"http.bind=127.0.0.1:{self.http_port}",
            f"cluster.rpc_bind=127.0.0.1:{self.rpc_port}",
            "cluster.peers=" + ",".join(f"127.0.0.1:{peer.rpc_port}" for peer in peers),
        ]
        command = [program, "serve", *(f"--set={setting}" for setting in [*own_settings, *settings])]
        if cgroup:
            command = ["sh", "-c", 'echo $$ > "$0/cgroup.procs" && exec "$@"', cgroup, *command]
        with self.log_path.open("a") as log:
            self.process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                env=os.environ | (environment or {}),
            )

    @property
    def log_path(self):
        return self.directory.with_suffix(".log")

    def is_running(self):
        return self.process.poll() is None

    def read_allocator(self):
        """Returns the allocated bytes, and their peak since the last call."""
        print(file=self.process.stdin, flush=True)
        current, peak = self.process.stdout.readline().split()
        return int(current), int(peak)

    def resident_bytes(self):
        return int(Path(f"/proc/{self.process.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE")

    def anonymous_bytes(self):
        """Returns the resident memory without the program's file, as the node measures it."""
        return int(re.search(r"RssAnon:\s+(\d+) kB", Path(f"/proc/{self.process.pid}/status").read_text())[1]) << 10

    def worker_cpu_seconds(self):
        """Returns the CPU time of the runtime's first worker thread. Its blocking threads are started later."""
        threads = sorted(Path(f"/proc/{self.process.pid}/task").iterdir(), key=lambda thread: int(thread.name))
        worker = next(thread for thread in threads if (thread / "comm").read_text().startswith("tokio"))
        return int((worker / "schedstat").read_text().split()[0]) / 1e9

    def disk_bytes(self, part=""):
        total = 0
        for path in (self.directory / part).rglob("*"):
            with contextlib.suppress(FileNotFoundError):
                total += path.stat().st_size
        return total

    async def request(self, method, target, body=b"", content_type="application/json", max_seconds=TIMEOUT_SECONDS):
        """Returns the status and as much of the response as has arrived in time. A stream is read for a moment."""
        reader, writer = await asyncio.open_connection("127.0.0.1", self.http_port)
        head = f"{method} {target} HTTP/1.0\r\nhost: 127.0.0.1\r\ncontent-type: {content_type}\r\n"
        writer.writelines([f"{head}content-length: {len(body)}\r\n\r\n".encode(), body])
        response = bytearray()
        with contextlib.suppress(TimeoutError, OSError):
            async with asyncio.timeout(max_seconds) as deadline:
                while chunk := await reader.read(MIB):
                    if not response and b"content-length" not in chunk.partition(b"\r\n\r\n")[0]:
                        deadline.reschedule(min(deadline.when(), asyncio.get_running_loop().time() + 0.3))
                    response += chunk
        writer.transport.abort()
        return int(response[9:12] or 0), bytes(response.partition(b"\r\n\r\n")[2])

    async def metrics(self):
        """Returns the value of each series, by its name with its labels."""
        _, text = await self.request("GET", "/metrics")
        return {name: float(value) for name, value in re.findall(r"^(rollcall_\S+) (\S+)$", text.decode(), re.M)}

    async def is_ready(self):
        assert self.is_running(), f"{self.name} has exited"
        with contextlib.suppress(OSError):
            return (await self.request("GET", "/readyz"))[0] == 200
        return False


@contextlib.asynccontextmanager
async def running_cluster(program, *, cgroups=None, **options):
    """Yields three nodes that are ready. With `cgroups`, each runs in a new memory cgroup in that directory."""
    with tempfile.TemporaryDirectory(prefix="rollcall-costs-") as directory, contextlib.ExitStack() as cleanup:
        nodes = [Node(Path(directory), f"node-{number}") for number in range(3)]
        for node in nodes:
            cgroup = cleanup.enter_context(memory_cgroup(cgroups)) if cgroups else None
            node.start(program, nodes, cgroup=cgroup, **options)
            cleanup.callback(node.process.wait)
            cleanup.callback(node.process.kill)
        try:
            for node in nodes:
                await wait_until(f"{node.name} is ready", node.is_ready)
            yield nodes
        except BaseException:
            for node in nodes:
                print(f"The end of the log of {node.name}:", *node.log_path.read_text().splitlines()[-10:], sep="\n")
            raise


@contextlib.contextmanager
def memory_cgroup(parent):
    path = Path(tempfile.mkdtemp(prefix="rollcall-costs-", dir=parent))
    try:
        limit = path / "memory.max" if (path / "memory.max").exists() else path / "memory.limit_in_bytes"
        limit.write_text(str(MAX_MEMORY_BYTES))
        yield path
    finally:
        path.rmdir()


def unused_ports(count):
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [server.getsockname()[1] for server in servers]


async def wait_until(description, condition):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not await condition():
        assert time.monotonic() < deadline, f"timed out waiting until {description}"
        await asyncio.sleep(POLL_INTERVAL_SECONDS)
