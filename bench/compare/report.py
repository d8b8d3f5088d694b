"""Turns the results into tables for the docs, and into verdicts on the goals."""

import math
import re
import statistics
from collections.abc import Iterator
from pathlib import Path

import cases
from cases import ALONE, ETCD, FORMER, OURS, REPLICAS, SAFE, SECURE
from workers import Values

# The rounds of each column.
Columns = dict[str, list[Values]]
# The rows of each part.
Parts = dict[str, dict[str, Columns]]

# Part, row, metric, our column, the other column, and the limit on their ratio. A rate
# must reach its limit, and a time must not exceed it.
GOALS = [
    ("server", cases.MINIMAL, "rate", OURS, SAFE, 1.45),
    ("server", cases.MINIMAL, "primary_us", OURS, ALONE, 1.75),
    ("server", cases.MINIMAL, "primary_us", SECURE, cases.FORMER_SECURE, 0.8),
    *(
        ("libraries", row, "rate", OURS, other, 1.5)
        for other in (SAFE, REPLICAS)
        for row in cases.LIBRARIES.values()
    ),
    ("former", cases.LOCKCTL, "acquire_us", OURS, FORMER, 1.1),
    ("former", cases.LOCKCTL, "rate", OURS, FORMER, 0.9),
    ("former", cases.TEAMS, "rate", OURS, FORMER, 0.9),
]


def median(rounds: list[Values], figure: str) -> float:
    return statistics.median(values[figure] for values in rounds)


def overall(rounds: list[Values], figure: str) -> float:
    """The metric's value across all rounds."""
    # Each round's percentile includes the steps of the earlier rounds.
    if figure == "p99_ms":
        return rounds[-1][figure]
    return median(rounds, figure)


def with_range(values: list[float]) -> str:
    """The median, followed by the minimum and the maximum."""
    middle = short(statistics.median(values))
    return f"{middle} ({short(min(values))} to {short(max(values))})"


def ratios(ours: list[Values], other: list[Values], figure: str) -> list[float]:
    return [a[figure] / b[figure] for a, b in zip(ours, other, strict=True)]


def short(value: float) -> str:
    """Formats the number with three significant digits."""
    digits = 2 - math.floor(math.log10(value)) if value else 0
    return f"{round(value, digits):,.{max(0, digits)}f}"


def verdicts(parts: Parts) -> Iterator[str]:
    for part, row, figure, ours, other, limit in GOALS:
        what = f"{row}: {figure} of {ours} / {other}"
        columns = parts.get(part, {}).get(row, {})
        if other not in columns:
            yield f"not measured  {what}"
            continue
        each = ratios(columns[ours], columns[other], figure)
        ratio = statistics.median(each)
        is_met = ratio >= limit if figure == "rate" else ratio <= limit
        spread = f"{min(each):.2f} to {max(each):.2f} in {len(each)} rounds"
        verdict = "met" if is_met else "MISSED"
        yield f"{verdict:12}  {what} = {ratio:.2f} ({spread}), goal {limit:.2f}"


def markdown(head: list[str], rows: list[list[str]]) -> str:
    lines = [f"| {' | '.join(cells)} |" for cells in (head, *rows)]
    return "\n".join([lines[0], "|---|" + "---:|" * (len(head) - 1), *lines[1:]])


def table(title: str, rows: dict[str, Columns], figure: str) -> str:
    head = list(next(iter(rows.values())))
    cells = [
        [name, *(short(overall(row[c], figure)) if c in row else "" for c in head)]
        for name, row in rows.items()
    ]
    return markdown([title, *head], cells)


def rates_with_ranges(title: str, rows: dict[str, Columns]) -> str:
    """A table that also shows the noise."""
    head = list(next(iter(rows.values())))
    cells = [
        [name, *(with_range([it["rate"] for it in row[c]]) for c in head)]
        for name, row in rows.items()
    ]
    return markdown([title, *head], cells)


def sections(about: str, parts: Parts) -> dict[str, str]:
    """The text to insert at each marker in the docs."""
    figures = ("rate", "primary_us", "servers_us")
    server = [
        [name, *(short(median(rounds, figure)) for figure in figures)]
        for name, rounds in parts["server"][cases.MINIMAL].items()
        if not name.startswith(FORMER)
    ]
    cached = {n: 1e6 / median(r[OURS], "rate") for n, r in parts["cached"].items()}
    libraries = rates_with_ranges("acquisitions per second", parts["libraries"])
    single = parts["services"][cases.SINGLE]
    use = {c: f"{short(1e3 / median(r, 'rate'))} ms" for c, r in single.items()}
    killed, hung = (
        {c: f"{short(median(r, 'gap_ms'))} ms" for c, r in parts["failover"][k].items()}
        for k in (cases.KILLED, cases.HUNG)
    )
    summary = [
        f"{about.partition(' Peers:')[0]} Each result is the median of several "
        "rounds.\n",
        f"- Acquiring and releasing a lock takes {use[OURS]}, compared with "
        f"{use[ETCD]} for etcd. A single Valkey server takes {use[ALONE]}, but "
        "loses its locks if it crashes. Unlike their clients, Plumeria's does not "
        "wait for a release to be acknowledged.",
        f"- If the lock is cached, it takes from {short(min(cached.values()))} to "
        f"{short(max(cached.values()))} µs, depending on the language.",
        f"- If the primary's host hangs or dies, a client waits {hung[OURS]}, compared "
        f"with {hung[ETCD]} for etcd. If only its process is killed, the waits are "
        f"{killed[OURS]} and {killed[ETCD]}. Both systems use their default timeouts, "
        "with no load balancer.",
    ]
    server_head = [
        "system",
        "acquisitions per second",
        "primary, µs",
        "all servers, µs",
    ]
    return {
        "figures": "\n".join(summary),
        "run": about,
        "libraries": libraries,
        "cached": markdown(["", *cached], [["µs", *map(short, cached.values())]]),
        "services": table("acquisitions per second", parts["services"], "rate"),
        "latency": table("99th percentile latency, ms", parts["services"], "p99_ms"),
        "failover": table("ms without a grant", parts["failover"], "gap_ms"),
        "server": markdown(server_head, server),
    }


def filled(page: Path, texts: dict[str, str]) -> str:
    """Returns the page with each text inserted between its named markers."""
    content = page.read_text()
    for name, text in texts.items():
        begin, end = f"<!-- {name} -->", f"<!-- end of {name} -->"
        if not (old := re.search(f"{begin}.*?{end}", content, re.DOTALL)):
            raise SystemExit(f"{page} lacks the markers {begin} and {end}")
        content = content.replace(old[0], f"{begin}\n{text}\n{end}")
    return content
