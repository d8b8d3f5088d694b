"""Formats the results of `bench/run features` as Markdown."""

import math
import statistics
from collections.abc import Iterator
from dataclasses import dataclass, field

from feature_cases import CASES
from feature_workers import LIBRARIES, OURS
from report import markdown, short

GAPS_SHOWN = 8
HEADINGS = {
    "http": "HTTP",
    "lockctl": "`lockctl`",
    "etcd": "etcd",
    "postgresql": "PostgreSQL",
}


@dataclass
class Cell:
    """Each round's time for a feature, and for the plain acquire just before it."""

    ns: list[float] = field(default_factory=list)
    plain_ns: list[float] = field(default_factory=list)
    failure: str = ""

    @property
    def cost(self) -> float:
        return math.nan if self.failure else statistics.median(self.ns)

    @property
    def ratio(self) -> float:
        return (
            math.nan if self.failure else self.cost / statistics.median(self.plain_ns)
        )


# Keyed by case, size and interface.
Results = dict[str, dict[int, dict[str, Cell]]]
# A value for each interface, which is NaN after a failure.
Values = dict[str, float]


def number(value: float) -> str:
    if math.isnan(value):
        return "failed"
    return f"{value:,.0f}" if value >= 100 else f"{value:.{3 if value >= 1 else 2}g}"


def shown(cell: Cell) -> str:
    if cell.failure:
        return "timed out" if cell.failure.startswith("timed out") else "failed"
    scale, unit = (1e6, "ms") if cell.cost >= 1e6 else (1e3, "µs")
    return f"{number(cell.cost / scale)} {unit} ({number(cell.ratio)} ×)"


def title(key: str, size: int) -> str:
    return CASES[key].title.format(f"{size:,}")


def ends(results: Results, key: str) -> Iterator[tuple[str, Cell, Cell]]:
    """Each interface's results for its smallest and largest sizes."""
    rows = list(results.get(key, {}).values())
    for interface in rows[0] if rows else ():
        small, *larger = (row[interface] for row in rows if interface in row)
        if larger:
            yield interface, small, larger[-1]


def growth(results: Results, key: str) -> Values:
    """Compares ratios to a plain acquire, because the load can change between sizes.

    CPU time does not depend on that load.
    """
    return {
        interface: large.cost / small.cost
        if key == "cpu"
        else large.ratio / small.ratio
        for interface, small, large in ends(results, key)
    }


def values_with_peer(row: dict[str, Cell], peer: str) -> Values:
    """lockctl starts a process per step, so it is only compared with etcdctl."""
    ours = ["lockctl"] if peer == "etcdctl" else [*LIBRARIES, "http"]
    return {i: row[i].cost / row[peer].cost for i in ours if i in row and peer in row}


def costs(results: Results, interfaces: list[str]) -> Iterator[list[str]]:
    for key, sizes in results.items():
        for size, row in sizes.items():
            cells = [shown(row[i]) if i in row else "" for i in interfaces]
            yield [title(key, size), *cells]
        if factors := growth(results, key):
            cells = [number(factors[i]) if i in factors else "" for i in interfaces]
            yield [f"*{key}: large / small*", *cells]


def published(results: Results) -> str:
    """Just the times, for the manual. etcdctl shares lockctl's column."""
    columns = {i: i.title() for i in LIBRARIES} | HEADINGS
    rows = []
    for key, sizes in results.items():
        for size, row in sizes.items():
            times = {i: short(cell.cost / 1e3) for i, cell in row.items()}
            if peer := times.get("etcdctl"):
                times["lockctl"] += f" (etcdctl: {peer})"
            rows.append([title(key, size), *(times.get(i, "") for i in columns)])
    return markdown(["µs", *columns.values()], rows)


def goals(results: Results) -> Iterator[tuple[str, float, Values]]:
    """Each goal's name, its upper limit and its results."""
    plain, free = (results.get(key, {}).get(1, {}) for key in ("plain", "try-free"))
    yield "free try / plain", 1.2, {i: cell.ratio for i, cell in free.items()}
    yield "shared lock with / without a writer", 2, growth(results, "try-writer")
    added = {
        i: (many.cost - one.cost) / 1e6 for i, one, many in ends(results, "watches")
    }
    yield "p99 delay that the most watches add, in ms", 10, added
    yield "CPU time on a busy / quiet host", 1.3, growth(results, "cpu")
    yield "`lockctl run` / `etcdctl lock`", 0.5, values_with_peer(plain, "etcdctl")
    for key in results:
        if key not in ("try-writer", "watches", "cpu"):
            yield f"{key}: large / small", 2, growth(results, key)


def judged(results: Results) -> Iterator[list[str]]:
    for name, limit, values in goals(results):
        if ours := {i: value for i, value in values.items() if i in OURS}:
            # A comparison with NaN is false, so a failure misses the goal.
            missed = [f"{i} {number(v)}" for i, v in ours.items() if not v <= limit]
            worst = number(max(ours.values()))
            verdict = f"**missed:** {', '.join(missed)}" if missed else f"met: {worst}"
            yield [name, str(limit), verdict]


def worst(rows: dict[str, Values]) -> str:
    """Lists the rows with the highest values, each with its worst interface."""
    gaps = []
    for name, values in rows.items():
        if found := [(v, i) for i, v in values.items() if i in OURS and v > 0]:
            gaps.append((*max(found), name))
    gaps.sort(reverse=True)
    return "\n".join(f"- {n}: {number(v)} × in {i}" for v, i, n in gaps[:GAPS_SHOWN])


def report(results: Results, interfaces: list[str]) -> str:
    rows = {title(k, s): row for k in results for s, row in results[k].items()}
    ratios = {n: {i: cell.ratio for i, cell in row.items()} for n, row in rows.items()}
    sections = {
        "Time per operation, and its ratio to a plain acquire": markdown(
            ["case", *interfaces], list(costs(results, interfaces))
        ),
        "Goals": markdown(["goal", "at most", "result"], list(judged(results))),
        "Slowest beside a plain acquire": worst(ratios),
        "Slowest beside etcd": worst(
            {name: values_with_peer(row, "etcd") for name, row in rows.items()}
        ),
        "Slowest beside PostgreSQL, whose locks are not replicated or durable": worst(
            {name: values_with_peer(row, "postgresql") for name, row in rows.items()}
        ),
        "Failures": "\n".join(
            f"- {name}, {interface}: {cell.failure}"
            for name, row in rows.items()
            for interface, cell in row.items()
            if cell.failure
        ),
    }
    return "".join(
        f"\n## {head}\n\n{text}\n" for head, text in sections.items() if text
    )
