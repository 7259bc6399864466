"""The procedures of docs/guides/recovery.md, as tests read and run them."""
import re
from pathlib import Path

DOCUMENT = Path(__file__).resolve().parents[1] / "docs" / "guides" / "recovery.md"
KUBERNETES, MACHINES = "On Kubernetes", "On machines"


def procedures(form):
    """By heading: the commands of one form, each block with what it is to print."""
    found, heading, current = {}, "", ""
    parts = re.split(r"^(```(?:sh|text)\n.*?^```\n)", DOCUMENT.read_text(), flags=re.M | re.S)
    for part in parts:
        if part.startswith("```sh\n"):
            for line in part[6:-4].splitlines()[:-1]:
                assert line.endswith((" &&", " |", " \\")), f"{heading}: the procedure would go on if this fails: {line}"
            if current.startswith(form):
                found.setdefault(heading, []).append([part[6:-4], ""])
        elif part.startswith("```text\n"):
            if current.startswith(form):
                found[heading][-1][1] = part[8:-4]
        else:
            for title, label in re.findall(r"^###? (.*)$|^\*\*(On .*?)\*\*", part, re.M):
                heading, current = (title, "") if title else (heading, label)
    return found


def complaint(expected, seen):
    """The first line that was not printed, or not in this order. `…` stands for anything."""
    for line in expected.splitlines():
        match = re.search(".*?".join(re.escape(part) for part in line.split("…")), seen)
        if not match:
            return line
        seen = seen[match.end() :]
    return None


def is_refused(expected):
    """Whether the commands are to end with an error."""
    return expected.rstrip().split("\n")[-1].startswith("rollcall: ")
