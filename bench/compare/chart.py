"""Draws the README's chart from the table of libraries in the page Performance.

`bench/run compare` calls it. As a program, it draws the chart from the page as it is.
"""

import re
from html import escape
from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"
PAGE = DOCS / "reference/performance.md"
PICTURE = DOCS / "pictures/libraries.svg"

TITLE = "Locks acquired and released per second"
# Lengths in pixels.
LABEL_WIDTH, PANEL_WIDTH, BAR_WIDTH_MAX = 115, 145, 88
HEAD_HEIGHT, ROW_HEIGHT, BAR_HEIGHT = 76, 22, 14
STYLE = """
text { fill: #24292f } .dim { fill: #57606a } .head { font-weight: 600 }
rect { fill: #8c959f } .ours { fill: #0969da } path { stroke: #24292f }
@media (prefers-color-scheme: dark) {
text { fill: #e6edf3 } .dim { fill: #9198a1 } path { stroke: #e6edf3 }
}
"""


def cells(page: str) -> list[list[str]]:
    """The head of the table, and a row for each library."""
    table = page.split("<!-- libraries -->")[1].split("<!-- end of libraries -->")[0]
    lines = [line for line in table.splitlines() if line.startswith("| ")]
    return [line.strip("| ").split(" | ") for line in lines]


def numbers(cell: str) -> list[float]:
    """The median, followed by its range if the cell has one."""
    return [float(it.replace(",", "")) for it in re.findall(r"[\d,.]+", cell)]


def text(x: float, y: int, content: str, style: str = "") -> str:
    attribute = f' class="{style}"' if style else ""
    return f'<text{attribute} x="{x:.0f}" y="{y}">{escape(content)}</text>'


def draw(page: str) -> str:
    """An SVG picture with a panel for each library, and a bar for each system.

    A line across the end of a bar shows the range of its rounds.
    """
    (_, *systems), *rows = cells(page)
    lines = [HEAD_HEIGHT + ROW_HEIGHT * number for number in range(len(systems))]
    shapes = [text(0, 14, f"{TITLE}. Each language has its own scale.", "head")]
    shapes += [text(0, y, name) for y, name in zip(lines, systems, strict=True)]
    for number, (library, *figures) in enumerate(rows):
        x = LABEL_WIDTH + PANEL_WIDTH * number
        workers, _, peer = library.removesuffix(")").partition(" (")
        shapes += [text(x, 40, workers), text(x, 56, f"Valkey: {peer}", "dim")]
        scale = BAR_WIDTH_MAX / max(max(numbers(figure)) for figure in figures)
        for y, name, figure in zip(lines, systems, figures, strict=True):
            widths = [scale * rate for rate in numbers(figure)]
            style = ' class="ours"' if name.startswith("Plumeria") else ""
            size = f'width="{widths[0]:.1f}" height="{BAR_HEIGHT}"'
            shapes.append(f'<rect{style} x="{x}" y="{y - BAR_HEIGHT + 3}" {size}/>')
            least, most = x + min(widths), x + max(widths)
            shapes.append(f'<path d="M{least:.1f} {y - 4}H{most:.1f}"/>')
            shapes.append(text(most + 4, y, figure.split()[0]))
    box = f"0 0 {LABEL_WIDTH + PANEL_WIDTH * len(rows)} {lines[-1] + 10}"
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="{box}" role="img" '
        'font-family="system-ui, sans-serif" font-size="12">'
    )
    parts = [head, f"<title>{TITLE}</title>", f"<style>{STYLE}</style>", *shapes]
    return "\n".join([*parts, "</svg>\n"])


if __name__ == "__main__":
    PICTURE.write_text(draw(PAGE.read_text()))
