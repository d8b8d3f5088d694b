"""Compares the Java library with the Rust client and with Curator, using JMH.

Needs `mvn`, and `lock-server` and `lockctl` in PATH, both optimised. Plumeria and
ZooKeeper each get three server processes with their default durability, and keep their
data in the same temporary directory. Each client talks to the primary or leader.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
LIBRARY = HERE.parents[2] / "clients/java"
CLASS_PATH = f"{HERE}/target/plumeria-bench.jar:{HERE}/target/dependency/*"
# Each row has its key, its title, and the key and name of the figure that it is divided by.
ROWS = [
    ("rust_cached", "Rust client, cached, with the release", "", ""),
    ("cached", "Java client, cached, with the release", "rust_cached", "Rust client"),
    ("rust_new_name", "Rust client, a new name", "", ""),
    ("newName", "Java client, a new name", "rust_new_name", "Rust client"),
    ("curator", "Curator, after a release", "", ""),
    ("uncached", "Java client without caching, after a release", "curator", "Curator"),
]


def start_plumeria(stack: contextlib.ExitStack, folder: Path) -> str:
    """Returns the endpoints. The members end when their input is closed."""
    command = ["lock-server", "dev", "--base-port=0", "--control"]
    pipe, env = subprocess.PIPE, {**os.environ, "TMPDIR": str(folder)}
    cluster = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=env)
    stack.enter_context(cluster)
    assert cluster.stdout
    return cluster.stdout.readline().strip() or sys.exit("lock-server did not start")


def start_zookeeper(stack: contextlib.ExitStack, folder: Path) -> str:
    """Returns the address of the leader. The settings are those of ZooKeeper's sample."""
    with contextlib.ExitStack() as sockets:
        free = [socket.create_server(("127.0.0.1", 0)) for _ in range(9)]
        ports = [sockets.enter_context(each).getsockname()[1] for each in free]
    common = ["tickTime=2000", "initLimit=10", "syncLimit=5"]
    common += ["admin.enableServer=false", "clientPortAddress=127.0.0.1"]
    common += [f"server.{n}=127.0.0.1:{ports[3 + n]}:{ports[6 + n]}" for n in range(3)]
    for number, port in enumerate(ports[:3]):
        data = folder / f"zookeeper-{number}"
        data.mkdir()
        (data / "myid").write_text(str(number))
        settings = [*common, f"dataDir={data}", f"clientPort={port}"]
        (data / "zoo.cfg").write_text("\n".join(settings))
        command = ["java", "-Xmx1000m", "-cp", CLASS_PATH]
        command += ["org.apache.zookeeper.server.quorum.QuorumPeerMain"]
        server = stack.enter_context(subprocess.Popen([*command, data / "zoo.cfg"]))
        stack.callback(server.kill)
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        modes = [mode_of(port) for port in ports[:3]]
        if sorted(modes) == ["follower", "follower", "leader"]:
            return f"127.0.0.1:{ports[modes.index('leader')]}"
        time.sleep(0.2)
    sys.exit("ZooKeeper did not start")


def mode_of(port: int) -> str:
    """The role of a ZooKeeper server, or "" if it does not serve yet."""
    try:
        with socket.create_connection(("127.0.0.1", port), timeout=5) as server:
            server.sendall(b"srvr")
            return server.makefile().read().partition("Mode: ")[2].partition("\n")[0]
    except OSError:
        return ""


def jmh(folder: Path, benchmark: str, *options: str) -> float:
    """Runs one benchmark in a new JVM. Returns its median in µs."""
    results = folder / "jmh.json"
    command = ["java", "-cp", CLASS_PATH, "org.openjdk.jmh.Main", f"Locks.{benchmark}$"]
    command += ["-foe", "true", "-rf", "json", "-rff", str(results), *options]
    run = subprocess.run(command, capture_output=True, text=True, check=False)
    if run.returncode != 0:
        sys.exit(run.stdout + run.stderr)
    (result,) = json.loads(results.read_text())
    return float(result["primaryMetric"]["scorePercentiles"]["50.0"])


def one_round(folder: Path, options: list[str]) -> dict[str, float]:
    """Returns the figure of each row in µs. Rows that are compared run close in time."""
    figures = {"newName": jmh(folder, "newName", *options)}
    command = ["lockctl", "bench", "--json", "--config=/dev/null"]
    command += ["--clients=1", "--in-flight=1", "--tasks=1", "--duration=500ms"]
    rust = json.loads(subprocess.check_output(command))
    figures["rust_cached"] = rust["cached_ns"] / 1000
    figures["rust_new_name"] = rust["uncached_us"]["p50"]
    for benchmark in ["cached", "uncached", "curator"]:
        figures[benchmark] = jmh(folder, benchmark, *options)
    print({key: round(us, 3) for key, us in figures.items()}, file=sys.stderr)
    return figures


def main() -> None:
    """Prints a table of medians. Each ratio is the median of those within a round."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--quick", action="store_true", help="only check that everything works"
    )
    quick = parser.parse_args().quick
    for program in ["mvn", "java", "lock-server", "lockctl"]:
        if shutil.which(program) is None:
            sys.exit(f"{program} is not in PATH")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    build = ["mvn", "-q", "-B", "-Pbench", "-pl", ":plumeria-bench", "-am", "package"]
    subprocess.run(build, cwd=LIBRARY, stdout=sys.stderr, check=True)

    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        os.environ["LOCK_ENDPOINTS"] = start_plumeria(stack, folder)
        os.environ["ZOOKEEPER"] = start_zookeeper(stack, folder)
        if quick:
            rounds = [one_round(folder, ["-wi", "1"])]
        else:
            # Meanwhile, the JVMs of ZooKeeper compile their code.
            jmh(folder, "curator", "-t", "8", "-wi", "20")
            rounds = [one_round(folder, []) for _ in range(5)]

    print("| acquire | µs | ratio |\n|---|---:|---|")
    for key, title, base, peer in ROWS:
        time_us = statistics.median(figures[key] for figures in rounds)
        ratios = [figures[key] / figures[base] for figures in rounds if base]
        compared = f"{statistics.median(ratios):.2f} × {peer}" if base else ""
        print(f"| {title} | {time_us:.4g} | {compared} |")


if __name__ == "__main__":
    main()
