"""Checks the container image and the contents of the Debian package. `cargo xtask packaging` runs this.

Usage:
    package_checks.py image PROGRAM SBOM    as root; PROGRAM is a built `rollcall`, SBOM is from packaging/sbom
    package_checks.py deb PACKAGE           PACKAGE is from packaging/deb
"""

import errno
import gzip
import json
import os
import re
import subprocess
import sys
import tempfile
import time
import urllib.request
from datetime import datetime, timedelta
from pathlib import Path

PROJECT = Path(__file__).resolve().parent.parent
IMAGE_USER = 10001
START_TIMEOUT_SECONDS = 60
NAMESPACES = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]


def run(*command: str | Path) -> None:
    subprocess.run(command, cwd=PROJECT, check=True)


def check_loader_comes_from_base(program: Path, built: Path, work: Path) -> None:
    """Builds from a folder like that of packaging/base, whose loader differs from this machine's."""
    base = work / "base"
    run("cp", "--archive", built, base)
    for file in ("usr/lib/os-release", "var/lib/dpkg/status"):
        run("install", "-D", f"/{file}", base / file)
    (link,) = base.glob("lib*/ld-linux-*")
    (libraries,) = base.glob("lib/*-linux-gnu")
    loader = libraries / link.name
    loader.write_bytes(b"the loader of the base")
    # The link is absolute, as in Debian's package for amd64.
    link.unlink()
    link.symlink_to("/" / loader.relative_to(base))
    root = work / "from-base"
    run("packaging/rootfs", program, root, base)
    assert (root / link.relative_to(base)).read_bytes() == loader.read_bytes(), "the image has this machine's loader"


def check_time_zones(chroot: list[str | Path]) -> None:
    """Compares the time of a log line in two zones."""
    ctl = [*chroot, "/usr/bin/rollcall", "ctl"]
    node = json.loads(subprocess.check_output([*ctl, "--json", "nodes"]))["name"]

    def start_time(zone: str) -> datetime:
        command = [*ctl, "node", "log", node, "--search", "listening"]
        log = subprocess.check_output(command, env={**os.environ, "TZ": zone}, text=True)
        return datetime.fromisoformat(re.findall(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d", log)[0])

    offset = start_time("Asia/Shanghai") - start_time("UTC")
    assert offset == timedelta(hours=8), f"TZ=Asia/Shanghai is {offset} ahead of UTC"


def check_image(program: Path, sbom: Path, work: Path) -> None:
    """Builds the image, passes it through a registry, and runs what was pulled."""
    built = work / "built"
    pulled = work / "pulled"
    run("packaging/rootfs", program, built)
    check_loader_comes_from_base(program, built, work)
    run("install", "-D", "-m", "644", sbom, built / "usr/share/doc/rollcall/rollcall.cdx.json")
    with_loopback = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "-"]
    run(*with_loopback, sys.executable, "tests/image.py", built, pulled)

    files = [path for path in pulled.rglob("*") if path.is_file() and not path.is_symlink()]
    executables = [path.name for path in files if path.stat().st_mode & 0o111 and ".so" not in path.name]
    assert executables == ["rollcall"], f"the image must contain no other program: {executables}"
    print(f"the image has {len(files)} files, {sum(path.stat().st_size for path in files) >> 20} MiB", flush=True)
    run(*NAMESPACES, sys.executable, __file__, "serve", pulled)


def get(path: str) -> str:
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with without_proxy.open(f"http://127.0.0.1:8080{path}", timeout=START_TIMEOUT_SECONDS) as response:
        return response.read().decode()


def wait_until_ready(node: subprocess.Popen[bytes]) -> None:
    deadline = time.monotonic() + START_TIMEOUT_SECONDS
    while True:
        assert node.poll() is None, f"the node exited with {node.returncode}"
        try:
            print("healthz:", get("/healthz"), "readyz:", get("/readyz"), flush=True)
            return
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


def serve(root: Path) -> None:
    """Runs the image as a container runtime would: read-only and unprivileged."""
    assert os.getpid() == 1, "this mounts file systems, so it must run in its own namespaces"
    run("ip", "link", "set", "lo", "up")
    run("mount", "--bind", root, root)
    run("mount", "-t", "tmpfs", "-o", f"uid={IMAGE_USER},gid={IMAGE_USER},mode=700", "data", root / "var/lib/rollcall")
    run("mount", "-o", "remount,bind,ro", root)
    try:
        (root / "tmp/file").touch()
    except OSError as error:
        assert error.errno == errno.EROFS, error
    else:
        raise AssertionError("the root file system is writable")

    chroot = ["chroot", f"--userspec={IMAGE_USER}:{IMAGE_USER}", "--groups=", root]
    node = subprocess.Popen([*chroot, "/usr/bin/rollcall", "serve", "--config", "/etc/rollcall/rollcall.toml"])
    wait_until_ready(node)
    assert "/page.js" in get("/"), "the live page is missing"
    user = Path(f"/proc/{node.pid}").stat().st_uid
    assert user == IMAGE_USER, f"the node runs as user {user}"
    check_time_zones(chroot)
    node.terminate()
    assert node.wait() == 0, f"the node exited with {node.returncode} after SIGTERM"


def check_deb(package: Path, work: Path) -> None:
    """Checks the default configuration, the systemd unit and the manual page."""
    root = work / "deb"
    program = root / "usr/bin/rollcall"
    run("dpkg-deb", "--extract", package, root)
    configuration = root / "usr/share/rollcall/rollcall.toml"
    subprocess.run([program, "config", "--config", configuration], check=True, stdout=subprocess.DEVNULL)

    # systemd-analyze checks that the unit's program exists, so the path must point to the extracted one.
    unit = work / "rollcall.service"
    installed_unit = (root / "usr/lib/systemd/system/rollcall.service").read_text()
    unit.write_text(installed_unit.replace("/usr/bin/rollcall", str(program)))
    verified = subprocess.run(["systemd-analyze", "verify", "--man=no", unit], capture_output=True, text=True)
    # It also reports problems in the machine's other units.
    problems = [line for line in (verified.stdout + verified.stderr).splitlines() if "rollcall" in line]
    assert not problems, "\n".join(problems)

    manual = gzip.decompress((root / "usr/share/man/man1/rollcall-ctl.1.gz").read_bytes())
    assert b"sessions" in manual, "the manual page does not describe the commands"


def main() -> None:
    match sys.argv[1:]:
        case ["image", program, sbom]:
            with tempfile.TemporaryDirectory() as work:
                check_image(Path(program).resolve(), Path(sbom).resolve(), Path(work))
        case ["serve", root]:
            serve(Path(root))
        case ["deb", package]:
            with tempfile.TemporaryDirectory() as work:
                check_deb(Path(package).resolve(), Path(work))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
