"""Draws the README's chart from the library table on the Performance page.

Called by `bench/run compare`. When run as a script, it draws the chart from the page's
current contents.
"""

from html import escape
from pathlib import Path

from cases import ALONE, OURS, SAFE

DOCS = Path(__file__).parents[2] / "docs"
PAGE = DOCS / "reference/performance.md"
PICTURE = DOCS / "pictures/libraries.svg"

TITLE = "Locks acquired and released per second"
# The columns that are drawn as bars, with their legend label and colour.
SYSTEMS = {
    OURS: ("Plumeria, three servers", "#0969da"),
    SAFE: ("Valkey, three durable servers", "#bc4c00"),
    ALONE: ("Valkey, one server in memory", "#8c959f"),
}
# Lengths in pixels.
WIDTH, LABEL_WIDTH, BAR_WIDTH_MAX, LEGEND_WIDTH = 720, 150, 510, 230
HEAD_HEIGHT, GROUP_HEIGHT, BAR_HEIGHT = 56, 62, 16
STYLE = """
text { fill: #24292f } .dim { fill: #57606a } .head { font-weight: 600 }
@media (prefers-color-scheme: dark) {
text { fill: #e6edf3 } .dim { fill: #9198a1 }
}
"""


def cells(page: str) -> list[list[str]]:
    """The table header, and a row for each library."""
    table = page.split("<!-- libraries -->")[1].split("<!-- end of libraries -->")[0]
    lines = [line for line in table.splitlines() if line.startswith("| ")]
    return [line.strip("| ").split(" | ") for line in lines]


def rate(cell: str) -> float:
    """The median, without the range that follows it."""
    return float(cell.split()[0].replace(",", ""))


def bar(x: float, y: int, width: float, colour: str) -> str:
    size = f'width="{width:.1f}" height="{BAR_HEIGHT - 2}"'
    return f'<rect x="{x}" y="{y - BAR_HEIGHT + 4}" {size} fill="{colour}"/>'


def text(x: float, y: int, content: str, style: str = "") -> str:
    attribute = f' class="{style}"' if style else ""
    return f'<text{attribute} x="{x:.0f}" y="{y}">{escape(content)}</text>'


def draw(page: str) -> str:
    """An SVG image with three bars for each library, all on the same scale."""
    names, *lines = cells(page)
    rows = {line[0]: dict(zip(names, line, strict=True)) for line in lines}
    scale = BAR_WIDTH_MAX / max(
        rate(row[it]) for row in rows.values() for it in SYSTEMS
    )
    shapes = [text(0, 14, TITLE, "head")]
    for place, (label, colour) in enumerate(SYSTEMS.values()):
        x = LEGEND_WIDTH * place
        shapes += [bar(x, 38, BAR_HEIGHT, colour), text(x + BAR_HEIGHT + 6, 38, label)]
    for number, (library, row) in enumerate(rows.items()):
        top = HEAD_HEIGHT + GROUP_HEIGHT * number + BAR_HEIGHT
        workers, _, peer = library.removesuffix(")").partition(" (")
        shapes.append(text(0, top + 8, workers))
        shapes.append(text(0, top + 24, f"Valkey: {peer}", "dim"))
        for place, (system, (_, colour)) in enumerate(SYSTEMS.items()):
            y, width = top + BAR_HEIGHT * place, scale * rate(row[system])
            shapes.append(bar(LABEL_WIDTH, y, width, colour))
            shapes.append(text(LABEL_WIDTH + width + 5, y, row[system].split()[0]))
    box = f"0 0 {WIDTH} {HEAD_HEIGHT + GROUP_HEIGHT * len(rows)}"
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="{box}" role="img" '
        'font-family="system-ui, sans-serif" font-size="12">'
    )
    parts = [head, f"<title>{TITLE}</title>", f"<style>{STYLE}</style>", *shapes]
    return "\n".join([*parts, "</svg>\n"])


if __name__ == "__main__":
    PICTURE.write_text(draw(PAGE.read_text()))
