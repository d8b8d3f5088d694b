"""Measures Plumeria beside Valkey, etcd and ZooKeeper. Run `bench/run build` first.

It prints each result and the verdicts on the goals. When all parts are measured with
one release build, it writes docs/reference/performance.md and the README's figures
and chart.
"""

import argparse
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import chart
import machine
import report
from cases import OURS, PARTS, Cases, Row
from machine import printed, version
from report import Columns, Parts

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
PROGRAMS, PEERS = TARGET / "bench/programs", TARGET / "peers"
# After one of these errors, the run continues with the next row or part.
FAILURES = (RuntimeError, OSError, ValueError, subprocess.SubprocessError)
# For each third-party client: a file in bench/libraries, and the text that precedes its
# version there.
CLIENTS = {
    "redis-py": ("python/requirements.txt", "=="),
    "node-redlock": ("node/packages.txt", "redlock@"),
    "redsync": ("go/worker/go.mod", "redsync/v4 v"),
    "Redisson": ("java/pom.xml", r">redisson</artifactId>\s*<version>"),
    "rslock": ("rust/Cargo.toml", 'rslock = { version = "='),
}


def describe() -> str:
    """The machine and the versions."""
    zookeeper = ("java", "-cp", PEERS / "zookeeper/*")
    peers = {
        "Valkey": version(printed(PEERS / "valkey/bin/valkey-server", "--version")),
        "etcd": version(printed(PEERS / "etcd37/etcd", "--version")),
        "ZooKeeper": version(printed(*zookeeper, "org.apache.zookeeper.Version")),
    }
    for name, (file, before) in CLIENTS.items():
        peers[name] = version((ROOT / "bench/libraries" / file).read_text(), before)
    names = ", ".join(f"{name} {number}" for name, number in peers.items())
    return f"{machine.describe(PROGRAMS)} Peers: {names}."


def is_close(columns: Columns) -> bool:
    """Whether another system's rate is within a factor of two of ours."""
    others = [rounds for name, rounds in columns.items() if not name.startswith(OURS)]
    each = [report.ratios(columns[OURS], rounds, "rate") for rounds in others]
    return any(0.5 < statistics.median(ratios) < 2 for ratios in each)


def measure(row: Row, rounds: int | None) -> Columns:
    least, most = (rounds, rounds) if rounds else row.rounds
    columns: Columns = {name: [] for name in row.columns}
    with ExitStack() as stack:
        trials = [(name, setup(stack)) for name, setup in row.columns.items()]
        for done in range(most):
            if done == least and not is_close(columns):
                break
            for name, trial in trials[:: -1 if done % 2 else 1]:
                columns[name].append(values := trial())
                figures = (f"{key} {report.short(v):>9}" for key, v in values.items())
                print(f"{done + 1:4}  {name:17}", *figures, sep="  ", flush=True)
    return columns


def has_measured(row: Row, rounds: int | None, rows: dict[str, Columns]) -> bool:
    try:
        rows[row.name] = measure(row, rounds)
    except FAILURES as error:
        print(f"FAILED: {error}", flush=True)
        rows.pop(row.name, None)
        return False
    return True


def run(options: argparse.Namespace, file: Path) -> bool:
    """Runs the benchmarks, saving after each row. Returns whether all succeeded."""
    if not (PROGRAMS / "build").exists():
        sys.exit(f"{PROGRAMS} is incomplete: run `bench/run build`")
    about, built = describe(), (PROGRAMS / "build").stat().st_mtime_ns
    print(f"{about}\nThe load is {os.getloadavg()[0]:.1f}.", flush=True)
    if options.former:
        print("The former version is ", end="", flush=True)
        subprocess.run([options.former / "lock-server", "--version"], check=True)
    saved = json.loads(file.read_text()) if file.exists() else {}
    if saved.get("built") != built:
        saved = {"built": built, "about": about, "parts": {}, "complete": {}}
    began = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="data-", dir=file.parent) as data:
        cases = Cases(PROGRAMS, PEERS, Path(data), options.former, options.quick)
        for part in options.parts:
            rows, failed = saved["parts"].setdefault(part, {}), False
            try:
                for row in getattr(cases, part)():
                    seconds = time.monotonic() - began
                    print(f"{seconds:.0f} s, {part}: {row.name}", flush=True)
                    failed |= not has_measured(row, options.rounds, rows)
                    file.write_text(json.dumps(saved))
            except FAILURES as error:
                print(f"FAILED: {error}", flush=True)
                failed = True
            saved["complete"][part] = not failed
            file.write_text(json.dumps(saved))
    print(f"{time.monotonic() - began:.0f} s. The results are in {file}.")
    return all(saved["complete"][part] for part in options.parts)


def publish(file: Path, is_shortened: bool) -> None:
    if not file.exists():
        sys.exit(f"{file} does not exist: run `bench/run compare`")
    saved = json.loads(file.read_text())
    parts: Parts = saved["parts"]
    print(*report.verdicts(parts), sep="\n")
    if missing := [p for p in PARTS if p != "former" and not saved["complete"].get(p)]:
        print(f"The pages stay as they are. This build lacks {', '.join(missing)}.")
        return
    texts = report.sections(saved["about"], parts)
    pages = {ROOT / "README.md": {"figures": texts.pop("figures")}}
    pages = {ROOT / "docs/reference/performance.md": texts, **pages}
    is_trial = is_shortened or "release build" not in saved["about"]
    for page, sections in pages.items():
        destination = file.with_name(page.name) if is_trial else page
        destination.write_text(report.filled(page, sections))
        print(f"Wrote {destination}.")
    picture = file.with_name(chart.PICTURE.name) if is_trial else chart.PICTURE
    picture.write_text(chart.draw(report.filled(chart.PAGE, texts)))
    print(f"Wrote {picture}.")


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench/run compare", description=__doc__)
    add = parser.add_argument
    add("--parts", default=",".join(PARTS), help="default: %(default)s")
    add("--rounds", type=int, help="for a trial; default: 3 to 11")
    add("--former", type=Path, help="directory with an earlier lock-server and lockctl")
    add(
        "--quick", action="store_true", help="one short round, into copies of the pages"
    )
    add("--saved", action="store_true", help="use the results of the last run")
    options = parser.parse_args()
    options.parts = options.parts.split(",")
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"there is no part {unknown.pop()!r}")
    if options.rounds is not None and options.rounds < 1:
        parser.error("--rounds must be at least 1")
    for name in ("lock-server", "lockctl") if options.former else ():
        if not (options.former / name).exists():
            parser.error(f"{options.former.resolve()} has no {name}")
    if options.quick:
        options.rounds = options.rounds or 1
    # The clusters' data is removed on the way out.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    file = TARGET / "bench" / ("trial.json" if options.rounds else "results.json")
    has_succeeded = options.saved or run(options, file)
    publish(file, options.rounds is not None)
    sys.exit(0 if has_succeeded else 1)


if __name__ == "__main__":
    main()
