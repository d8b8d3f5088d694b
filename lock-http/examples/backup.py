"""Appends lines to backup.log while it holds the lock `backup`.

Usage: python3 backup.py [STEPS]. docs/http.md explains the rules that it follows.
"""

import itertools
import json
import os
import sys
import threading
import time
import urllib.request
from typing import Any

URL = os.environ.get("LOCK_URL", "http://127.0.0.1:7180")
# The service runs on this host, so requests must not go to a proxy.
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def now() -> float:
    """Seconds since the boot. Unlike time.monotonic(), this counts a suspension."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class Session:
    """A session with one lock."""

    def __init__(self, name: str) -> None:
        self.id = ""
        self.sequence = itertools.count(1)
        self.valid_until = 0.0
        self.closing = threading.Event()
        self.renewer = threading.Thread(target=self.keep_renewing, daemon=True)
        self.id = self.ask("POST", "session", {"name": name})["session"]

    def ask(self, method: str, path: str, body: object = None, timeout: int = 3) -> Any:
        """Sends a request. Raises an error unless it succeeds."""
        headers = {"Lock-Session": self.id, "Lock-Sequence": str(next(self.sequence))}
        data = None if body is None else json.dumps(body).encode()
        url = f"{URL}/v1/{path}"
        request = urllib.request.Request(url, data, headers, method=method)
        with OPENER.open(request, timeout=timeout) as answer:
            return json.load(answer)

    def acquire(self) -> int:
        """Returns the fencing token. Raises an error if the lock stays in use."""
        answer = self.ask("POST", "locks?name=backup&wait=5s", timeout=15)
        self.renew()
        self.renewer.start()
        return int(answer["locks"][0]["token"])

    def renew(self) -> None:
        sent = now()
        held = self.ask("PUT", "session")["held"]
        self.valid_until = sent + held[0]["valid_ms"] / 1000 if held else 0

    def keep_renewing(self) -> None:
        while not self.closing.wait(2):
            try:
                self.renew()
            except OSError as error:
                print(f"cannot renew: {error}", file=sys.stderr)

    def check(self) -> None:
        """Raises an error if the lock may belong to another program."""
        if now() >= self.valid_until:
            raise RuntimeError("the lock is lost")

    def close(self) -> None:
        self.closing.set()
        if self.renewer.is_alive():
            self.renewer.join()
        self.ask("DELETE", "session")


def main() -> None:
    steps = int(sys.argv[1]) if len(sys.argv) > 1 else 3
    session = Session("backup.py")
    try:
        token = session.acquire()
        print(f"I hold backup with token {token}", flush=True)
        for step in range(steps):
            session.check()
            with open("backup.log", "a", encoding="utf-8") as log:
                log.write(f"token {token}, step {step}\n")
            time.sleep(0.1)
        session.check()
    finally:
        session.close()


if __name__ == "__main__":
    main()
