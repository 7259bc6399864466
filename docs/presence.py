#!/usr/bin/env python3
"""Tracks which clients are online, and continues on another node when one fails.

Prints the seq and the number of online clients at the start and after each event. Errors go to standard error.
"""

import argparse
import contextlib
import http.client
import itertools
import json
import os
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from typing import Any

# Idle streams get a comment every 15 s, so a longer silence means that the node has failed.
READ_TIMEOUT_SECS = 30
RETRY_INTERVAL_SECS = 0.1
# The username of the sessions that the cluster opens for itself, such as those of sinks.
INTERNAL_USERNAME = "$sink"

# The epoch of each online client id.
OnlineTable = dict[str, int]


class ApiError(Exception):
    """An error response, or an error event in a stream."""

    def __init__(self, status: int, detail: str) -> None:
        super().__init__(f"{status}: {detail}")
        self.status = status


class FatalError(Exception):
    """An error that no retry can fix, such as a wrong token."""


def get(url: str, path: str, token: str | None, accept: str = "application/json") -> Any:
    request = urllib.request.Request(f"{url}/api/v1/{path}", headers={"Accept": accept})
    if token:
        request.add_unredirected_header("Authorization", f"Bearer {token}")
    try:
        return urllib.request.urlopen(request, timeout=READ_TIMEOUT_SECS)
    except urllib.error.HTTPError as error:
        detail = error.reason
        with error, contextlib.suppress(ValueError, LookupError, TypeError):
            detail = json.load(error)["detail"]
        raise ApiError(error.code, detail) from None


def list_online(url: str, token: str | None) -> tuple[OnlineTable, int]:
    """Returns the online clients, and the seq after which the events contain all later changes."""
    online: OnlineTable = {}
    seqs = []
    cursor = ""
    while True:
        with get(url, f"sessions?online=true&limit=1000{cursor}", token) as response:
            page = json.load(response)
        online |= {session["clientid"]: session["epoch"] for session in page["items"]}
        seqs.append(page["seq"])
        if not page["next"]:
            return online, min(seqs)
        cursor = "&cursor=" + urllib.parse.quote(page["next"])


def read_events(stream: Iterator[bytes]) -> Iterator[dict[str, Any]]:
    """Yields the events of a stream of server-sent events. It always ends with an exception."""
    is_error = False
    for line in stream:
        is_error = is_error or line.rstrip() == b"event: error"
        if line.startswith(b"data: "):
            data = json.loads(line.removeprefix(b"data: "))
            if is_error:
                raise ApiError(data["status"], data["detail"])
            yield data
    raise ConnectionError("the event stream ended")


def apply_event(online: OnlineTable, event: dict[str, Any]) -> None:
    """Applies a connect or disconnect. Other events, including client.online and client.offline, change nothing."""
    if event["event"] == "client.connected":
        # A client may send the internal username too, but only internal sessions have no listener address.
        is_internal = event["username"] == INTERNAL_USERNAME and not event["sockname"]
        if not is_internal:
            online[event["clientid"]] = max(event["epoch"], online.get(event["clientid"], 0))
    elif event["event"] == "client.disconnected" and online.get(event["clientid"]) == event["epoch"]:
        del online[event["clientid"]]


def presence(urls: list[str], token: str | None = None) -> Iterator[tuple[int, OnlineTable]]:
    """Yields the seq and the online clients at the start and after each event. It may raise FatalError."""
    online: OnlineTable | None = None
    seq = 0
    last_errors: dict[str, str] = {}
    for url in itertools.cycle(urls):
        try:
            if online is None:
                online, seq = list_online(url, token)
                yield seq, online
            with get(url, f"events?after={seq}", token, "text/event-stream") as stream:
                last_errors.pop(url, None)
                for event in read_events(stream):
                    apply_event(online, event)
                    seq = event["seq"]
                    yield seq, online
        except ApiError as error:
            message = f"{url}: {error}"
            if error.status == 410:  # The next events were deleted, so start again with the list.
                online = None
            elif error.status in (401, 403):
                raise FatalError(f"{message}; give http.viewer_token with --token or ROLLCALL_TOKEN") from None
            elif error.status in (400, 404):
                raise FatalError(f"{message}; is this the http.bind of a node?") from None
        except (OSError, http.client.HTTPException) as error:
            message = f"{url}: {error}"
        except (ValueError, LookupError, TypeError) as error:
            message = f"{url}: unexpected response: {error!r}"
        # A node that stays down is reported once.
        if last_errors.get(url) != message:
            print(f"{message}; retrying", file=sys.stderr)
            last_errors[url] = message
        time.sleep(RETRY_INTERVAL_SECS)


def parse_url(text: str) -> str:
    url = text if "://" in text else f"http://{text}"
    with contextlib.suppress(ValueError):
        parts = urllib.parse.urlsplit(url)
        if parts.scheme in ("http", "https") and parts.hostname and parts.port != 0 and " " not in url:
            return url.rstrip("/")
    raise argparse.ArgumentTypeError(f"{text!r} is not an address such as http://127.0.0.1:8080")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("urls", metavar="URL", nargs="+", type=parse_url, help="the HTTP address of a node")
    parser.add_argument("--token", help="http.viewer_token or http.token (default: $ROLLCALL_TOKEN)")
    arguments = parser.parse_args()
    token = (arguments.token or os.environ.get("ROLLCALL_TOKEN", "")).strip()
    try:
        for seq, online in presence(arguments.urls, token):
            print(seq, len(online), "online", flush=True)
    except FatalError as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        pass


if __name__ == "__main__":
    main()
