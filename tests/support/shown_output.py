"""Compares the output that a page shows with the output of a program.

Numbers, durations, hexadecimal ids, the names of host and user, and the widths of columns may differ.
"""

import re
import socket

# A test sets the variable USER of its programs to this name.
USER = "reader"
DURATION = r"\b\d+(\.\d+)? ?(µs|ms|s|m|h|d)( \d+[smh])?\b"
NUMBER = r"\b[0-9a-f]{12,}\b|\d+(\.\d+)*"
# lockctl prints this line if a request takes more than a second, which any request can on a busy machine.
WAIT_REPORT = "lockctl: waiting for "


def matches(shown: str, printed: str) -> bool:
    """Wherever the command has printed the name of this host or user, the page can have any name."""
    marked = re.sub(rf"\b{re.escape(socket.gethostname())}\b|\b{USER}(?=@)", "<name>", printed)
    pattern = re.escape(normalized(marked)).replace("<name>", r"\S+")
    return re.fullmatch(pattern, normalized(shown)) is not None


def normalized(output: str) -> str:
    output = re.sub(NUMBER, "<number>", re.sub(DURATION, "<duration>", output))
    lines = (" ".join(line.split()) for line in output.splitlines())
    return "\n".join(line for line in lines if line and not line.startswith(WAIT_REPORT))
