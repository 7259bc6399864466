"""Makes an image, pushes it to a registry and pulls it again, and checks what people and scanners read in it.

    image.py ROOT FOLDER     ROOT is made by packaging/rootfs, with the SBOM in it; what was pulled is then in FOLDER

It needs Debian's buildah, docker-registry and skopeo, and a network namespace of its own."""

import json
import os
import subprocess
import sys
import tarfile
import tempfile
import time
import tomllib
import urllib.error
import urllib.request
from pathlib import Path

PROJECT = Path(__file__).resolve().parent.parent
REGISTRY = "127.0.0.1:5000"
BILL = "usr/share/doc/rollcall/rollcall.cdx.json"


def run(*command):
    return subprocess.run(command, cwd=PROJECT, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def start_registry(folder):
    storage = {"filesystem": {"rootdirectory": str(folder / "registry")}}
    configuration = {"version": 0.1, "storage": storage, "http": {"addr": REGISTRY}}
    (folder / "registry.yml").write_text(json.dumps(configuration))
    with open(folder / "registry.log", "w") as log:
        registry = subprocess.Popen(["docker-registry", "serve", folder / "registry.yml"], stdout=log, stderr=log)
    for _ in range(100):
        try:
            urllib.request.urlopen(f"http://{REGISTRY}/v2/", timeout=1).close()
            return registry
        except urllib.error.URLError:
            time.sleep(0.1)
    registry.kill()
    sys.exit((folder / "registry.log").read_text())


def blob(layout, digest):
    return layout / "blobs" / digest.replace(":", "/")


def read(layout, entry):
    return json.loads(blob(layout, entry["digest"]).read_text())


def image(layout):
    """What a tag of the layout names: an index of manifests, one for each architecture."""
    [index] = json.loads((layout / "index.json").read_text())["manifests"]
    return index


def check_configuration(configuration, architecture, version):
    found, package = configuration["config"], tomllib.loads((PROJECT / "broker/Cargo.toml").read_text())["package"]
    labels = {name.removeprefix("org.opencontainers.image."): text for name, text in found["Labels"].items()}
    created = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(int(run("git", "log", "-1", "--format=%ct"))))
    wanted = {
        "title": "Rollcall",
        "description": package["description"],
        "licenses": tomllib.loads((PROJECT / "Cargo.toml").read_text())["workspace"]["package"]["license"],
        "version": version,
        "revision": run("git", "rev-parse", "HEAD"),
        "created": created,
    }
    assert wanted.items() <= labels.items(), labels
    assert (configuration["architecture"], configuration["created"]) == (architecture, created), configuration
    assert (found["User"], found["StopSignal"], found["Entrypoint"]) == ("10001:10001", "SIGTERM", ["/usr/bin/rollcall"]), found
    assert list(found["Volumes"]) == ["/var/lib/rollcall"], found


def check_bill(bill, version):
    """The packages that the program is made of, and none of those that only build or test it."""
    assert bill["metadata"]["component"]["version"] == version
    packages = {entry["name"] for entry in bill["components"]}
    assert {"rollcall-proto", "tokio", "ring", "preact"} <= packages, packages
    assert not packages & {"rollcall-testkit", "divan", "serde_derive", "tonic-prost-build", "esbuild"}, packages
    listed = {entry["ref"] for entry in bill["dependencies"]}
    assert listed == {entry["bom-ref"] for entry in bill["components"]} | {bill["metadata"]["component"]["bom-ref"]}


def main(root, folder):
    architecture = run("dpkg", "--print-architecture")
    version = run(root / "usr/bin/rollcall", "--version").split()[1]
    with tempfile.TemporaryDirectory() as scratch:
        scratch = Path(scratch)
        made, again, pulled = scratch / "made", scratch / "again", scratch / "pulled"
        run("packaging/image", made, version, f"{architecture}={root}")
        os.utime(root / "usr/bin/rollcall")
        run("packaging/image", again, version, f"{architecture}={root}")
        assert image(made) == image(again), "the same folder gives two images"

        registry = start_registry(scratch)
        try:
            name = f"docker://{REGISTRY}/rollcall:{version}"
            run("skopeo", "copy", "--all", "--dest-tls-verify=false", f"oci:{made}:{version}", name)
            run("skopeo", "copy", "--all", "--src-tls-verify=false", name, f"oci:{pulled}:{version}")
        finally:
            registry.terminate()
            registry.wait()
        assert image(pulled) == image(made), "the registry has another image"

        [manifest] = read(pulled, image(pulled))["manifests"]
        manifest = read(pulled, manifest)
        check_configuration(read(pulled, manifest["config"]), architecture, version)
        [layer] = manifest["layers"]
        with tarfile.open(blob(pulled, layer["digest"])) as archive:
            archive.extractall(folder)
    bill = json.loads((folder / BILL).read_text())
    check_bill(bill, version)
    print(f"the image: {layer['size'] >> 20} MiB to pull, {len(bill['components'])} packages in its SBOM")


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
