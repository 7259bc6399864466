"""Runs generated scripts against Mosquitto and against Rollcall on one and three nodes, and compares what clients see.

ROLLCALL_BIN is the broker. Any difference that `docs/reference/compatibility.md` does not list is a failure.
"""

import argparse
import asyncio
import collections
import contextlib
import sys
import tempfile
from pathlib import Path

import brokers
import compare
import player
import scripts

CONCURRENT_SEEDS = 12
MAX_REPORTS = 3
MANUAL_PAGE = Path(__file__).parents[2] / "docs/reference/compatibility.md"


def report(seed, cluster, script, number, name, expected, actual):
    lines = [f"seed {seed} differs on {cluster}; replay it with --first {seed} --count 1"]
    for index, burst in enumerate(script[: number + 1]):
        unacknowledged = "" if burst.is_acknowledged else " (nobody acknowledges)"
        lines.append(f"  burst {index}, client {burst.client}: {'; '.join(burst.description)}{unacknowledged}")
    return "\n".join([*lines, f"  {name} gets", f"    Mosquitto: {expected}", f"    Rollcall:  {actual}"])


def find_difference(script, reference, transcript, counts):
    """Returns the first difference that is not allowed, and counts the others."""
    for number, (expected_by_name, actual_by_name) in enumerate(zip(reference, transcript, strict=True)):
        for name, expected in expected_by_name.items():
            actual = actual_by_name[name]
            is_persistent = name != player.OBSERVER and script[int(name.split()[-1])].is_persistent
            allowed = compare.explain(expected, actual, is_persistent)
            if allowed is None:
                return number, name, expected, actual
            counts["packets compared"] += len(expected)
            counts.update(allowed)
    return None


async def run_seeds(seeds, mosquitto_port, clusters, counts, failures):
    for seed in seeds:
        if len(failures) >= MAX_REPORTS:
            return
        prefix = f"s{seed}/"
        script = scripts.generate(seed, prefix)
        reference = await player.play(script, prefix, [mosquitto_port])
        for cluster, ports in clusters.items():
            transcript = await player.play(script, prefix, ports, reference)
            if difference := find_difference(script, reference, transcript, counts):
                failures.append(report(seed, cluster, script, *difference))
                break
        counts["seeds"] += 1


async def run_concurrently(*arguments):
    await asyncio.gather(*(run_seeds(*arguments) for _ in range(CONCURRENT_SEEDS)))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--count", type=int, default=1_000)
    arguments = parser.parse_args()
    manual = MANUAL_PAGE.read_text()
    failures = [f"no row {title!r} in the manual" for title in compare.ALLOWED_DIFFERENCES if title not in manual]
    counts = collections.Counter()
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="differential-")))
        mosquitto_port = brokers.start_mosquitto(stack, directory)
        clusters = {f"{count} node(s)": brokers.start_rollcall(stack, directory, count) for count in (1, 3)}
        seeds = iter(range(arguments.first, arguments.first + arguments.count))
        asyncio.run(run_concurrently(seeds, mosquitto_port, clusters, counts, failures))
    print("\n\n".join(failures))
    for name, count in counts.most_common():
        print(f"{count:>9}  {name}")
    return 1 if failures or not counts["packets compared"] else 0


if __name__ == "__main__":
    sys.exit(main())
