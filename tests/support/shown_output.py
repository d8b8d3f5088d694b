"""Compares the output shown on a page with a command's actual output.

Numbers, durations, hexadecimal ids, host and user names, and column widths may differ.
"""

import re
import socket
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"
# Tests set USER to this name for the commands that they run.
USER = "reader"
DURATION = r"\b\d+(\.\d+)? ?(ns|µs|ms|s|min|m|h|days?|d)( \d+ ?(s|min|m|h))?\b"
NUMBER = r"\b[0-9a-f]{12,}\b|\d+(\.\d+)*"
# lockctl prints this line if a request takes more than a second, which any request can on a busy machine.
WAIT_REPORT = "lockctl: waiting for "


def assert_shown(page: str, after: str, printed: str) -> None:
    """Asserts that `printed` contains the lines of `block_after` in order, possibly with other lines in between."""
    shown = block_after(page, after)
    remaining = iter(comparable(printed).splitlines())
    for line in comparable(shown).splitlines():
        if line.startswith("$ "):
            continue
        is_printed = any(matches(line, candidate) for candidate in remaining)
        assert is_printed, f"The output lacks: {line}\ndocs/{page}.md has:\n{shown}\nThe output is:\n{printed}"


def block_after(page: str, after: str) -> str:
    """Returns the first `text` block or quoted message that follows these words in docs/`page`.md."""
    parts = (DOCS / f"{page}.md").read_text().split(after)
    assert len(parts) == 2, f"docs/{page}.md has {after!r} {len(parts) - 1} times"
    found = re.search(r"^```text\n(.+?)^```|^> `(.+?)`$", parts[1], re.DOTALL | re.MULTILINE)
    assert found, f"docs/{page}.md has no output after {after!r}"
    return found[1] or found[2]


def comparable(output: str) -> str:
    # Any member in the table of `lockctl status` can be the primary.
    output = re.sub(r"  (primary|backup) +(?=yes)", "  <role>  ", output)
    # The end of a time span has a date only if the span includes midnight.
    output = re.sub(r" to \d{4}-\d\d-\d\d ", " to ", output)
    # A start in the history has a date if a record is from another day, and a tilde if it is an estimate.
    output = re.sub(r"(?m)^ *~?(\d{4}-\d\d-\d\d )?(?=\d\d:\d\d:\d\d )", "", output)
    # `matches` ignores such a line, but a block can be about it.
    return output.replace(WAIT_REPORT, "waiting for ")


def matches(shown: str, printed: str) -> bool:
    """Wherever the command has printed the name of this host or user, the page can have any name."""
    marked = re.sub(rf"\b{re.escape(socket.gethostname())}\b|\b{USER}(?=@)", "<name>", printed)
    pattern = re.escape(normalized(marked)).replace("<name>", r"\S+")
    return re.fullmatch(pattern, normalized(shown)) is not None


def normalized(output: str) -> str:
    output = re.sub(NUMBER, "<number>", re.sub(DURATION, "<duration>", output))
    lines = (" ".join(line.split()) for line in output.splitlines())
    return "\n".join(line for line in lines if line and not line.startswith(WAIT_REPORT))
