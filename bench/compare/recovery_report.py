"""The tables and plots of the recovery experiment."""

import math
from collections.abc import Callable
from dataclasses import dataclass

from report import short

# The columns with the data directory in memory, and with the default settings.
IN_MEMORY, DEFAULT_MODE = "nvm, mapped", "nvm, disk"
COLOURS = ["#0072b2", "#56b4e9", "#009e73", "#e69f00", "#d55e00", "#777", "#cc79a7"]
# Size of a plot, and the space to its left and above it.
WIDTH, HEIGHT, MARGIN = 300, 190, 65


@dataclass(frozen=True)
class Result:
    """The restart with the median time, and the system's speed without a failure."""

    system: str
    locks: int
    is_cold: bool
    seconds: float
    sent_bytes: int
    skipped_entries: int | None
    use_seconds: float
    uses_per_second: float

    @property
    def case(self) -> str:
        return "cold cache" if self.is_cold else "warm cache"


def table(
    title: str,
    results: list[Result],
    row: Callable[[Result], str],
    value: Callable[[Result], float | None],
) -> str:
    rows: dict[str, dict[str, str]] = {}
    for result in results:
        figure = value(result)
        text = short(figure) if isinstance(figure, float) else str(figure)
        text = "" if figure is None else text
        rows.setdefault(row(result), {})[result.system] = text
    systems = list(dict.fromkeys(result.system for result in results))
    lines = [[title, *systems], ["---", *["---:"] * len(systems)]]
    lines += [[name, *cells.values()] for name, cells in rows.items()]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def tables(results: list[Result], has_slow_disks: bool) -> str:
    warm = [r for r in results if not r.is_cold]

    def size(result: Result) -> str:
        return f"{result.locks:,} locks"

    def case(result: Result) -> str:
        return f"{size(result)}, {result.case}"

    parts = [table("time until in sync, s", results, case, lambda r: r.seconds)]
    if has_slow_disks:
        one, many = "acquire and release, ms", "acquisitions per second"
        seconds, rate = 1e-3, 1.0
    else:
        parts += [
            table("traffic meanwhile, MB", warm, size, lambda r: r.sent_bytes / 1e6),
            table("skipped entries", warm, size, lambda r: r.skipped_entries),
        ]
        # `bench/run compare` measures the default mode and etcd on this disk.
        warm = [r for r in warm if r.system != "etcd"]
        default = next(r for r in warm if r.system == DEFAULT_MODE)
        one, many = "latency, relative", "acquisitions per second, relative"
        seconds, rate = default.use_seconds, default.uses_per_second
    parts += [
        table("one task", warm, lambda _: one, lambda r: r.use_seconds / seconds),
        table("64 tasks", warm, lambda _: many, lambda r: r.uses_per_second / rate),
    ]
    return "\n".join(parts)


def text(x: float, y: float, words: str, anchor: str, colour: str = "#222") -> str:
    style = f'text-anchor="{anchor}" fill="{colour}"'
    return f'<text x="{x:.0f}" y="{y:.0f}" {style}>{words}</text>'


def plot(results: list[Result]) -> str:
    """One plot for each state of the cache, with the same logarithmic axes."""
    sizes = sorted({result.locks for result in results})
    low = math.floor(math.log10(min(result.seconds for result in results)))
    high = math.floor(math.log10(max(result.seconds for result in results))) + 1
    systems = dict.fromkeys(result.system for result in results)
    colours = dict(zip(systems, COLOURS, strict=False))

    def x(locks: int) -> float:
        return (
            WIDTH * math.log(locks / sizes[0]) / (math.log(sizes[-1] / sizes[0]) or 1)
        )

    def y(seconds: float) -> float:
        return HEIGHT * (high - math.log10(seconds)) / (high - low)

    parts = [
        text(MARGIN + 100 * place, 20, system, "start", colour)
        for place, (system, colour) in enumerate(colours.items())
    ]
    for is_cold in (False, True):
        own = [r for r in results if r.is_cold == is_cold]
        left = MARGIN + is_cold * (WIDTH + MARGIN)
        parts += [f'<g transform="translate({left} {MARGIN})">']
        parts += [text(0, -12, f"Time until in sync, by locks: {own[0].case}", "start")]
        for seconds in (10.0**power for power in range(low, high + 1)):
            parts += [f'<path d="M0 {y(seconds):.0f}h{WIDTH}" stroke="#ddd"/>']
            parts += [text(-6, y(seconds) + 4, f"{seconds:g} s", "end")]
        for locks in sizes:
            label = f"{locks / 1e6:g} million" if locks >= 1e6 else f"{locks:,}"
            parts += [text(x(locks), HEIGHT + 16, label, "middle")]
        for system, colour in colours.items():
            points = (
                f"{x(r.locks):.0f},{y(r.seconds):.0f}"
                for r in own
                if r.system == system
            )
            style = f'fill="none" stroke="{colour}" stroke-width="2"'
            parts += [f'<polyline points="{" ".join(points)}" {style}/>']
        parts += ["</g>"]
    size = f'width="{2 * WIDTH + 3 * MARGIN}" height="{HEIGHT + MARGIN + 30}"'
    font = 'font-family="sans-serif" font-size="11"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} {font}>'
    return "\n".join([head, f'<rect {size} fill="white"/>', *parts, "</svg>\n"])
