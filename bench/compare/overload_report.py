"""The table and the chart of `bench/run overload`."""

import statistics
from collections.abc import Callable
from dataclasses import dataclass

from chart import text
from report import markdown

TITLE = "Admissions and lost locks under overload"
# Lengths in pixels.
PANEL_WIDTH, PLOT_LEFT, PLOT_WIDTH = 330, 34, 270
PLOT_TOP, PLOT_HEIGHT, HEIGHT = 54, 150, 248
COLOURS = ("#0969da", "#bc4c00", "#8c959f", "#1a7f37")
STYLE = """
text { fill: #24292f } .dim { fill: #57606a } .head { font-weight: 600 }
.grid { stroke: #8c959f; opacity: 0.3 }
@media (prefers-color-scheme: dark) { text { fill: #e6edf3 } .dim { fill: #9198a1 } }
"""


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


def by_multiple(loads: list[Load], figure: Figure) -> dict[int, list[float]]:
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
        lost = by_multiple(loads, lambda it: it.lost)
        views = by_multiple(loads, lambda it: it.views)
        for multiple, admitted in by_multiple(loads, lambda it: it.admitted).items():
            arriving = f"{multiple * loads[0].capacity:.1f}"
            cells = [summary(admitted, 1), summary(lost[multiple], 0)]
            name = f"{system}, {multiple} ×"
            rows.append([name, arriving, *cells, summary(views[multiple], 0)])
    head = ["load", "arrivals per second", "admitted per second", "locks lost"]
    return markdown([*head, "new views or terms"], rows)


def panel(results: Results, figure: Figure, top: float, title: str) -> list[str]:
    """A line through the medians of each system, and a bar for each range."""
    series = [by_multiple(loads, figure) for loads in results.values()]
    multiples = list(series[0])
    step = PLOT_WIDTH / len(multiples)

    def y_of(value: float) -> int:
        return round(PLOT_TOP + PLOT_HEIGHT * (1 - value / top))

    shapes = [text(0, PLOT_TOP - 14, title, "head")]
    for value in (0, top / 2, top):
        line = f"M{PLOT_LEFT} {y_of(value)}h{PLOT_WIDTH}"
        shapes += [f'<path class="grid" d="{line}"/>']
        shapes += [text(4, y_of(value) + 4, f"{value:g}", "dim")]
    xs = [PLOT_LEFT + step * (number + 0.5) for number in range(len(multiples))]
    shapes += [
        text(x - 9, y_of(0) + 18, f"{it} ×")
        for x, it in zip(xs, multiples, strict=True)
    ]
    label = "arrivals, relative to the system's own capacity"
    shapes.append(text(PLOT_LEFT, y_of(0) + 36, label, "dim"))
    for shift, (values, colour) in enumerate(zip(series, COLOURS, strict=False)):
        points = []
        for centre, runs in zip(xs, values.values(), strict=True):
            # The systems are shifted a little, so that equal values stay visible.
            x, y = centre + 5 * shift - 2, y_of(statistics.median(runs))
            points.append(f"{x:.0f},{y}")
            bar = f"M{x:.0f} {y_of(min(runs))}V{y_of(max(runs))}"
            shapes.append(f'<path d="{bar}" stroke="{colour}"/>')
            shapes.append(f'<circle cx="{x:.0f}" cy="{y}" r="3" fill="{colour}"/>')
        style = f'fill="none" stroke="{colour}" stroke-width="2"'
        shapes.append(f'<polyline points="{" ".join(points)}" {style}/>')
    return shapes


def chart(results: Results) -> str:
    """An SVG picture with a panel for the admissions and one for the lost locks."""
    loads = [load for own in results.values() for load in own]
    top = 2 * (int(max(it.admitted for it in loads)) // 2 + 1)
    holders = loads[0].holders
    shapes = panel(results, lambda it: it.admitted, top, "Clients admitted per second")
    shapes.append(f'<g transform="translate({PANEL_WIDTH})">')
    shapes += panel(results, lambda it: it.lost, holders, f"Locks lost, of {holders}")
    shapes.append("</g>")
    for number, (system, colour) in enumerate(zip(results, COLOURS, strict=False)):
        x = 110 * number
        shapes.append(f'<circle cx="{x + 5}" cy="10" r="4" fill="{colour}"/>')
        shapes.append(text(x + 14, 14, system))
    head = (
        '<svg xmlns="http://www.w3.org/2000/svg" role="img" font-size="12" '
        f'viewBox="0 0 {2 * PANEL_WIDTH} {HEIGHT}" font-family="system-ui, sans-serif">'
    )
    parts = [head, f"<title>{TITLE}</title>", f"<style>{STYLE}</style>", *shapes]
    return "\n".join([*parts, "</svg>\n"])
