"""Failovers between distant members. A relay in front of each delays all traffic."""

import argparse
import asyncio
import contextlib
import signal
import statistics
import time
import urllib.request
from pathlib import Path

from clusters import MEMBERS, Command, Plumeria, addresses

ONE_WAY_S = 0.04
# Members behave differently during the first second of a view.
SETTLE_S = 2
FAILOVER_MAX_S = 30


class Distant(Plumeria):
    """The members know only each other's relays."""

    def __init__(self, data: Path, programs: Path) -> None:
        super().__init__(data, programs, secure=True)
        self.ports, self.metrics = addresses(MEMBERS), addresses(MEMBERS)

    def command(self, member: int) -> Command:
        own = [
            f"--listen={self.ports[member]}",
            f"--metrics-listen={self.metrics[member]}",
        ]
        return [*super().command(member), *own]

    def serves_as_primary(self, member: int) -> bool:
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://{self.metrics[member]}/metrics") as page:
            lines = page.read().decode().splitlines()
        return {"plumeria_serving 1", 'plumeria_role{role="primary"} 1'} <= set(lines)

    def wait_for_successor(self) -> None:
        end = time.monotonic() + FAILOVER_MAX_S
        survivors = set(range(MEMBERS)) - {self.primary}
        while not any(map(self.serves_as_primary, survivors)):
            if time.monotonic() > end:
                raise RuntimeError("no member has replaced the primary")
            time.sleep(0.005)


async def delay(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
    def write(data: bytes) -> None:
        if not sink.is_closing():
            sink.write(data)

    later = asyncio.get_running_loop().call_later
    with contextlib.suppress(OSError):
        while data := await source.read(1 << 16):
            later(ONE_WAY_S, write, data)
    later(ONE_WAY_S, sink.close)


async def relay(front: str, back: str) -> asyncio.Server:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # Simulate the TCP handshake. Only a refused connection is not delayed.
        try:
            await asyncio.sleep(2 * ONE_WAY_S)
            answers, questions = await asyncio.open_connection(*back.split(":"))
            await asyncio.gather(delay(reader, questions), delay(answers, writer))
        except OSError, asyncio.CancelledError:
            writer.close()

    host, port = front.split(":")
    return await asyncio.start_server(serve, host, int(port))


async def failover_ms(programs: Path, how: signal.Signals) -> float:
    """Time from the signal until another member of a fresh cluster takes over."""
    cluster = Distant(programs, programs)
    relays = [
        await relay(*pair)
        for pair in zip(cluster.endpoints, cluster.ports, strict=True)
    ]
    with contextlib.ExitStack() as stack:
        for server in relays:
            stack.callback(server.close)
        await asyncio.to_thread(stack.enter_context, cluster)
        await asyncio.sleep(SETTLE_S)
        began = time.monotonic()
        cluster.members[cluster.primary].send_signal(how)
        if how == signal.SIGKILL:
            # The host of a dead member refuses connections.
            relays[cluster.primary].close()
        await asyncio.to_thread(cluster.wait_for_successor)
        return (time.monotonic() - began) * 1000


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench/run distant")
    parser.add_argument(
        "programs",
        type=Path,
        nargs="+",
        help="directories with lock-server and lockctl, which take turns",
    )
    parser.add_argument("--rounds", type=int, default=9)
    arguments = parser.parse_args()
    for how in signal.SIGKILL, signal.SIGSTOP:
        times: dict[Path, list[float]] = {
            directory: [] for directory in arguments.programs
        }
        for directory in arguments.programs * arguments.rounds:
            times[directory].append(asyncio.run(failover_ms(directory.resolve(), how)))
        for directory, own in times.items():
            median, worst = statistics.median(own), max(own)
            print(
                f"{how.name}, {directory}: median {median:.0f} ms, worst {worst:.0f} ms"
            )


if __name__ == "__main__":
    main()
