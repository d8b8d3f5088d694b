"""Formats the results of `bench/run overload` as a table."""

import statistics
from collections.abc import Callable
from dataclasses import dataclass

from report import markdown


@dataclass(frozen=True)
class Load:
    """One run at a multiple of the capacity. Rates are clients per second."""

    multiple: int
    capacity: float
    admitted: float
    lost: int
    holders: int
    views: int


# The runs of each system.
Results = dict[str, list[Load]]
Figure = Callable[[Load], float]


def by_load_multiple(loads: list[Load], figure: Figure) -> dict[int, list[float]]:
    values: dict[int, list[float]] = {}
    for load in loads:
        values.setdefault(load.multiple, []).append(figure(load))
    return values


def summary(values: list[float], digits: int) -> str:
    """The median, and the range if there is one."""
    middle, least, most = (
        f"{pick(values):.{digits}f}" for pick in (statistics.median, min, max)
    )
    return middle if least == most else f"{middle} ({least} to {most})"


def table(results: Results) -> str:
    rows = []
    for system, loads in results.items():
        lost = by_load_multiple(loads, lambda it: it.lost)
        views = by_load_multiple(loads, lambda it: it.views)
        for multiple, admitted in by_load_multiple(
            loads, lambda it: it.admitted
        ).items():
            arriving = f"{multiple * loads[0].capacity:.1f}"
            cells = [summary(admitted, 1), summary(lost[multiple], 0)]
            name = f"{system}, {multiple} ×"
            rows.append([name, arriving, *cells, summary(views[multiple], 0)])
    head = ["load", "arrivals per second", "admitted per second", "locks lost"]
    return markdown([*head, "new views or terms"], rows)
