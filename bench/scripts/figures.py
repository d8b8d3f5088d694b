"""Tables and plots of the benchmarks. Uses only Python's standard library."""

import datetime
import json
import math
import re
import sys

WIDTH, HEIGHT, LEFT, RIGHT, TOP, BOTTOM = 860, 360, 64, 150, 44, 56


def read(path):
    """A run: the machine, and its rows."""
    lines = [json.loads(line) for line in path.read_text().splitlines()]
    return lines[0], lines[1:]


def when(machine):
    day = datetime.datetime.fromtimestamp(machine["unix_time_s"], datetime.timezone.utc)
    build = "optimised" if machine["optimised"] else "a debug build"
    return f"{day:%Y-%m-%d}, {machine['cores']} cores with a load of {machine['load']:.1f} before the run, Linux {machine['kernel']}, {build}"


def short(value):
    """The number with three significant digits."""
    digits = 2 - math.floor(math.log10(abs(value))) if value else 0
    return f"{round(value, digits):,.{max(0, digits)}f}"


def text(x, y, words, anchor="middle", size=12, colour="#333"):
    words = str(words).replace("&", "&amp;").replace("<", "&lt;")
    return f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}" font-size="{size}" fill="{colour}">{words}</text>'


def frame(title, parts, colours):
    """A picture with a title, and a legend with a colour for each name."""
    legend = []
    for place, name in enumerate(colours):
        y = TOP + 18 * place
        legend.append(f'<rect x="{WIDTH - RIGHT + 16}" y="{y}" width="12" height="12" fill="{colours[name]}"/>')
        legend.append(text(WIDTH - RIGHT + 34, y + 10, name, "start"))
    return "\n".join(
        [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" font-family="sans-serif">',
         f'<rect width="{WIDTH}" height="{HEIGHT}" fill="white"/>', text(LEFT, 24, title, "start", 15), *parts, *legend, "</svg>", ""])


def bars(title, groups, colours):
    """Times in ms on a scale of powers of ten. A group has two lines of text, and a time or None for each name."""
    times = [time for _, _, of in groups for time in of.values() if time]
    high, low = math.ceil(math.log10(max(times) * 1.01)), math.floor(math.log10(min(times)))
    bottom, span = HEIGHT - BOTTOM, HEIGHT - BOTTOM - TOP
    at = lambda value: bottom - span * (math.log10(value) - low) / (high - low)
    parts = []
    for power in range(low, high + 1):
        y = at(10.0 ** power)
        parts.append(f'<line x1="{LEFT}" y1="{y:.1f}" x2="{WIDTH - RIGHT}" y2="{y:.1f}" stroke="#ddd"/>')
        parts.append(text(LEFT - 8, y + 4, f"{10.0 ** power:g} ms" if power < 3 else f"{10.0 ** (power - 3):g} s", "end"))
    group = (WIDTH - RIGHT - LEFT) / len(groups)
    width = group * 0.8 / len(colours)
    for place, (first, second, of) in enumerate(groups):
        x = LEFT + group * (place + 0.1)
        parts.append(text(x + group * 0.4, bottom + 18, first))
        parts.append(text(x + group * 0.4, bottom + 34, second, size=11, colour="#777"))
        for number, (name, colour) in enumerate(colours.items()):
            if of.get(name):
                y = at(of[name])
                parts.append(f'<rect x="{x + number * width:.1f}" y="{y:.1f}" width="{width * 0.9:.1f}" height="{bottom - y:.1f}"'
                             f' fill="{colour}"><title>{name}: {short(of[name])} ms</title></rect>')
    return frame(title, parts, colours)


def into(page, name, words):
    """Replaces what stands between the page's markers of this name."""
    start, end = f"<!-- {name} -->", f"<!-- end of {name} -->"
    pattern = re.compile(re.escape(start) + ".*?" + re.escape(end), re.DOTALL)
    content = page.read_text()
    if not pattern.search(content):
        sys.exit(f"{page} has no place for {name}")
    page.write_text(pattern.sub(lambda _: f"{start}\n{words}\n{end}", content))
