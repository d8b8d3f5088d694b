"""Produces the table and the plots for the recovery experiment."""

import math
from dataclasses import dataclass

from report import markdown, short

# The columns with the data directory in memory, and with the default settings.
IN_MEMORY, DEFAULT_MODE = "nvm, mapped", "nvm or full-ss"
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
    skipped_bytes: int | None
    use_seconds: float
    uses_per_second: float

    @property
    def case(self) -> str:
        return "cold cache" if self.is_cold else "warm cache"


def table(results: list[Result], has_slow_disks: bool) -> str:
    """A column for each system."""
    rows: dict[str, list[str]] = {}
    for it in results:
        name = f"{it.locks:,} locks, {it.case}, s"
        rows.setdefault(name, []).append(short(it.seconds))
    most = max(it.locks for it in results)
    largest = [it for it in results if it.locks == most and not it.is_cold]
    if has_slow_disks:
        rows["one acquisition, ms"] = [short(1e3 * it.use_seconds) for it in largest]
        rows["64 tasks, acquisitions per second"] = [
            short(it.uses_per_second) for it in largest
        ]
    else:
        rows[f"{most:,} locks, traffic, MB"] = [
            short(it.sent_bytes / 1e6) for it in largest
        ]
        rows[f"{most:,} locks, log skipped, MB"] = [
            "" if it.skipped_bytes is None else short(it.skipped_bytes / 1e6)
            for it in largest
        ]
    head = ["", *(it.system for it in largest)]
    return markdown(head, [[name, *cells] for name, cells in rows.items()])


def text(x: float, y: float, words: str, anchor: str, colour: str = "#222") -> str:
    style = f'text-anchor="{anchor}" fill="{colour}"'
    return f'<text x="{x:.0f}" y="{y:.0f}" {style}>{words}</text>'


def plot(results: list[Result]) -> str:
    """One plot for each cache state, with the same logarithmic axes."""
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
