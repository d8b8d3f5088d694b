"""Formats the results of `bench/run network` as Markdown."""

from collections.abc import Callable, Iterator

from chart import PAGE
from feature_report import HEADINGS
from feature_workers import LIBRARIES, OURS
from report import filled, markdown, short
from round_trip_cases import CASES, PEERS, QUEUEING
from slow_network import CLIENT, DATABASE, MEMBER

BASE, FLUSH = "base", "flush"
README = PAGE.parents[2] / "README.md"
NAMES = HEADINGS | {"zookeeper": "ZooKeeper", "valkey": "Valkey, durable"}

# The time in ms, keyed by what was slowed down: nothing, the flush or a link.
Cell = dict[str, float]
# The interface, and whether it uses TLS.
Column = tuple[str, bool]
Results = dict[str, dict[Column, Cell]]


def time_of(cell: Cell) -> str:
    return short(cell[BASE])


def counter(added_ms: float, places: int) -> Callable[[Cell], str]:
    def counts(cell: Cell) -> str:
        def count(slower: str) -> str:
            return f"{max(0, (cell[slower] - cell[BASE]) / added_ms):.{places}f}"

        text = "/".join(map(count, (CLIENT, MEMBER, FLUSH)))
        return f"{text} + {count(DATABASE)}" if DATABASE in cell else text

    return counts


def table(
    corner: str,
    results: Results,
    columns: dict[Column, str],
    show: Callable[[Cell], str],
) -> str:
    rows = [
        [CASES[key].title, *(show(row[it]) if it in row else "" for it in columns)]
        for key, row in results.items()
    ]
    return markdown([corner, *columns.values()], rows)


def columns_of(interfaces: tuple[str, ...], has_tls: bool) -> dict[Column, str]:
    return {(it, has_tls): NAMES.get(it, it.title()) for it in interfaces}


def goals(results: Results) -> Iterator[list[str]]:
    """Each goal limits the ratio between the times of two cases."""
    quotients = [
        *(("again", it, "again", "valkey", 1.0) for it in LIBRARIES),
        *(("again", it, "again", "etcd", 1 / 1.3) for it in LIBRARIES),
        *(("eight", "go", "eight", peer, 0.5) for peer in QUEUEING),
        *(("done", it, "acquire", it, 1.2) for it in OURS),
        ("crowd", "go", "done", "go", 2.0),
    ]
    for key, interface, other_key, other, limit in quotients:
        ours = results.get(key, {}).get((interface, False))
        theirs = results.get(other_key, {}).get((other, False))
        if ours and theirs:
            ratio = ours[BASE] / theirs[BASE]
            name = f"{key} in {interface} / {other_key} in {other}"
            verdict = "met" if ratio <= limit else "**missed**"
            yield [name, f"{limit:.2f}", f"{ratio:.2f}", verdict]


def printed(results: Results, added_ms: float) -> str:
    plain = columns_of((*OURS, *PEERS, "postgresql"), False)
    tables = []
    for suffix, columns in (("", plain), (", TLS", columns_of(OURS, True))):
        if any(column in row for row in results.values() for column in columns):
            tables.append(table(f"ms{suffix}", results, columns, time_of))
            counts = counter(added_ms, 1)
            tables.append(table(f"counts{suffix}", results, columns, counts))
    tables.append(markdown(["goal", "at most", "result", ""], list(goals(results))))
    return "\n\n".join(tables)


def headlines(results: Results, about: str) -> str:
    def compared(key: str, peers: tuple[str, ...]) -> str:
        row = results[key]
        names = NAMES | {"valkey": "durable Valkey"}
        others = ", ".join(f"{names[p]} {time_of(row[p, False])} ms" for p in peers)
        return f"{time_of(row['go', False])} ms ({others})"

    return "\n".join(
        [
            f"{about} All clients are in Go.\n",
            f"- Acquiring a lock with a new name takes {compared('acquire', PEERS)}.",
            f"- A loop that acquires and releases one uncached lock takes "
            f"{compared('again', PEERS)} per turn. Only Plumeria's client does not "
            "wait for its release.",
            f"- If eight processes want one lock, it changes hands every "
            f"{compared('eight', QUEUEING)}.",
        ]
    )


def publish(results: Results, added_ms: float, about: str) -> None:
    peers = columns_of((*PEERS, "postgresql"), False)
    everything = columns_of(OURS, False) | peers
    some = {("go", False): "Go", ("go", True): "Go, TLS"}
    some |= columns_of(("http", "lockctl"), False) | peers
    # The `crowd` case is CPU-bound on this machine, which hides the added delays.
    counted = {key: row for key, row in results.items() if key != "crowd"}
    texts = {
        "network": f"{about}\n\n{table('ms', results, everything, time_of)}",
        "counts": table("counts", counted, some, counter(added_ms, 0)),
    }
    PAGE.write_text(filled(PAGE, texts))
    README.write_text(filled(README, {"network": headlines(results, about)}))
    print(f"Wrote {PAGE} and {README}.")
