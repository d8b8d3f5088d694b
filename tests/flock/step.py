"""The script step in which a trial ends. It succeeds, fails, or waits for a signal, depending on the ENDING variable.

It records every signal. After the first, it cleans up and then dies from that signal. `step NAME` is a bystander, which
only waits for a signal or for the main step to finish.
"""

import os
import signal
import sys
import time

SIGNALS = {signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM}


def append(path: str, line: str) -> None:
    with open(path, "a") as file:
        file.write(line + "\n")


def main(name: str = "step") -> int:
    awaited = {it for it in SIGNALS if signal.getsignal(it) != signal.SIG_IGN}
    signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
    ending, first = os.environ["ENDING"], None
    append(f"{name}.ready", "")
    if name != "step" or ending not in ("success", "failure"):
        while not first and not os.path.exists("go"):
            first = signal.sigtimedwait(awaited, 0.05)
        first = first or signal.sigtimedwait(awaited, 0)
    got, end = first, time.monotonic() + float(os.environ.get("CLEANUP", "0.15"))
    while got:
        append(f"signals/{name}", signal.Signals(got.si_signo).name)
        got = signal.sigtimedwait(awaited, max(0, end - time.monotonic()))
    append(f"out/{name}", "cleaned up" if first else "done")
    if name == "step":
        append("go", "")
    if first:
        signal.signal(first.si_signo, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, awaited)
        signal.raise_signal(first.si_signo)
    return int(os.environ.get("FAILURE", "128")) if (name, ending) == ("step", "failure") else 0


sys.exit(main(*sys.argv[1:]))
