"""Follows the pods of a namespace and their logs, which Kubernetes discards when a pod is deleted."""

import contextlib
import http.client
import json
import socket
import threading


class ApiProxy:
    """Reads the API through the socket of `kubectl proxy`. That is much cheaper than a `kubectl` for each poll."""

    def __init__(self, socket_path):
        self.socket_path = socket_path

    @contextlib.contextmanager
    def open(self, path):
        with contextlib.closing(http.client.HTTPConnection("localhost")) as connection:
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.connect(str(self.socket_path))
            connection.request("GET", path)
            yield connection.getresponse()

    def lines(self, path):
        """Yields the lines of a stream until it or the proxy ends."""
        with contextlib.suppress(OSError, http.client.HTTPException), self.open(path) as response:
            if response.status == http.client.OK:
                yield from (line.decode() for line in response if line.endswith(b"\n"))


class Pod:
    """The last known state of a pod. Its replacement has the same name, but is another object."""

    def __init__(self, manifest):
        self.manifest = manifest
        self.name = manifest["metadata"]["name"]
        self.is_deleted = False
        self.log = ""

    @property
    def container(self):
        return self.manifest["status"].get("containerStatuses", [{"state": {}, "ready": False}])[0]

    @property
    def address(self):
        return self.manifest["status"].get("podIP")

    @property
    def is_terminating(self):
        return "deletionTimestamp" in self.manifest["metadata"]

    @property
    def is_ready(self):
        return self.container["ready"] and not self.is_terminating

    @property
    def exit_code(self):
        return self.container["state"].get("terminated", {}).get("exitCode")


class PodWatch:
    """All pods that the namespace has had."""

    def __init__(self, api, namespace):
        self.api = api
        self.path = f"/api/v1/namespaces/{namespace}/pods"
        self.by_uid = {}
        threading.Thread(target=self.watch, daemon=True).start()

    def all(self):
        return list(self.by_uid.values())

    def current(self, name):
        return next((pod for pod in self.all() if pod.name == name and not pod.is_deleted), None)

    def watch(self):
        followed = set()
        for line in self.api.lines(f"{self.path}?watch=true&timeoutSeconds=7200"):
            event = json.loads(line)
            manifest = event["object"]
            pod = self.by_uid.setdefault(manifest["metadata"]["uid"], Pod(manifest))
            pod.manifest = manifest
            pod.is_deleted = event["type"] == "DELETED"
            container_id = pod.container.get("containerID")
            if container_id and container_id not in followed:
                followed.add(container_id)
                threading.Thread(target=self.follow_log, args=[pod], daemon=True).start()

    def follow_log(self, pod):
        for line in self.api.lines(f"{self.path}/{pod.name}/log?follow=true"):
            pod.log += line
